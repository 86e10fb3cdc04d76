"""The cost of asking a server about jobs, when it has few and when it has very many."""

import random
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any

import openmessaging as oms
from measurements.common import Table, cpu_seconds, main, resident_mb, run, scaled
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.jobs.call import JOB_ID, TASK, job_id_of
from openmessaging.model.jobs.operations import FinishedJob, JobConditions
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.jobs.types import TAGGED, EncodedValue, JobClaim, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.message import Record, partition_of_key
from openmessaging.model.spi import GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.runtime.positions import messages_of
from openmessaging.tasks.request import new_id
from openmessaging.testing.servers.oms import OmsServer

QUEUE = "default://tasks"
GROUP = "default"
PARTITIONS = 16
AT_ONCE = 100
REPEATS = 100
KEEP = 86_400.0
CALL = b'{"args":[7],"kwargs":{"greeting":"Hi"}}'
DONE = JobOutcome(JobState.DONE, EncodedValue(TAGGED, b'{"total":7}'))


def batch_of(queue: str, records: list[Record], partition: int | None = None) -> OutgoingBatch:
    """Encode messages for a driver."""
    now_ns = time.time_ns()
    batch = encode(records, shared=encode_shared({}), born_ms=now_ns // 10**6, producer_id=1, first_sequence=now_ns)
    return OutgoingBatch(queue, partition, batch)


def calls_of(ids: list[str]) -> OutgoingBatch:
    """The messages of jobs."""
    return batch_of(QUEUE, [Record(CALL, None, {TASK: "shop.greet", JOB_ID: each}) for each in ids])


async def fill(server: OmsServer, waiting: int, finished: int) -> tuple[list[str], float]:
    """Store jobs, and finish the first ones. Returns one id of each batch, and the server's most memory in MB."""
    async with oms.connect(server.url) as access_point:
        driver: Any = await access_point.get_driver()
        await driver.create_queue(f"{QUEUE}.{GROUP}{CANCELLATIONS}", 1, {"compact": True})
        await driver.create_queue(f"{QUEUE}.{GROUP}{NOTES}", PARTITIONS, {"compact": True})
        await driver.create_queue(f"{QUEUE}.{GROUP}{STATES}", PARTITIONS, {"retention": "keep", "retention_age": KEEP})
        subscription = await driver.subscribe(SubscriptionSpec(QUEUE, GROUP, GroupConfig(start="earliest")))

        samples = []
        most_mb = 0.0
        for sent in range(0, waiting + finished, AT_ONCE):
            ids = [new_id(QUEUE) for _ in range(AT_ONCE)]
            await driver.send([calls_of(ids)])
            samples.append(ids[0])
            if sent >= waiting:
                await finish_some(driver, subscription)

            if len(samples) % 20 == 1:  # The index must not fall behind by more than a call may take.
                await driver.count_jobs(QUEUE, GROUP)
                most_mb = max(most_mb, resident_mb(server.process.pid))

        counts = {each.state: each.count for each in await driver.count_jobs(QUEUE, GROUP)}
        assert counts == {JobState.WAITING: waiting, JobState.DONE: finished}, counts
        return samples, most_mb


async def finish_some(driver: Any, subscription: Any) -> None:
    """Do what a worker does, for one batch of jobs."""
    claims = [
        JobClaim(job_id_of(message), "shop.greet", delivery.lease_id, 0, message.offset or 0, 1, keep=KEEP)
        for delivery in await subscription.fetch(AT_ONCE, 1 << 20, 5.0)
        for message in messages_of([delivery])
    ]
    await driver.heartbeat_jobs(QUEUE, GROUP, [JobHeartbeat(each, "host:1", CALL) for each in claims])
    await driver.finish_jobs(QUEUE, GROUP, [FinishedJob(each, DONE) for each in claims])


async def enqueue_unique(driver: Any) -> None:
    """Enqueue a job with a unique key that is free."""
    job_id = digest = new_id(QUEUE)
    partition = partition_of_key(f"unique:{digest}", PARTITIONS)
    lock = batch_of(f"{QUEUE}.{GROUP}{NOTES}", [Record(b"{}", f"unique:{digest}/{job_id}")], partition)
    await driver.enqueue_jobs(QUEUE, GROUP, [lock, calls_of([job_id])], JobConditions(digest))


QUESTIONS: dict[str, Callable[[Any, str], Awaitable[object]]] = {
    "a lookup, ms": lambda driver, job_id: driver.get_job(QUEUE, GROUP, job_id),
    "the counts, ms": lambda driver, _: driver.count_jobs(QUEUE, GROUP),
    "the first page of 50, ms": lambda driver, _: driver.list_jobs(QUEUE, GROUP, None, None, 50),
    "a unique enqueue, ms": lambda driver, _: enqueue_unique(driver),
}


async def first_call_ms(url: str, question: str, job_id: str) -> float:
    """The time of a new connection's first call."""
    async with oms.connect(url) as access_point:
        driver = await access_point.get_driver()
        began = time.perf_counter()
        await QUESTIONS[question](driver, job_id)
        return (time.perf_counter() - began) * 1000


async def compare(few: OmsServer, many: OmsServer, waiting: int, finished: int) -> list[tuple[Any, ...]]:
    """Ask both servers in turn, so that both meet the same load of the machine."""
    few_ids, few_mb = await fill(few, 800, 200)
    many_ids, many_mb = await fill(many, waiting, finished)

    chance = random.Random(0)
    rows: list[tuple[Any, ...]] = []
    for question in QUESTIONS:
        few_ms = []
        many_ms = []
        for _ in range(REPEATS):
            few_ms.append(await first_call_ms(few.url, question, chance.choice(few_ids)))
            many_ms.append(await first_call_ms(many.url, question, chance.choice(many_ids)))
        rows.append((question, statistics.median(few_ms), statistics.median(many_ms)))

    few_mb = max(few_mb, resident_mb(few.process.pid))
    many_mb = max(many_mb, resident_mb(many.process.pid))
    rows.append(("the server's most memory, MB", few_mb, many_mb))
    rows.append(("its CPU for the whole run, s", cpu_seconds(few.process.pid), cpu_seconds(many.process.pid)))
    return rows


def measure(scale: float) -> list[Table]:
    waiting = scaled(1_000_000, scale, AT_ONCE)
    finished = scaled(200_000, scale, AT_ONCE)
    with OmsServer() as few, OmsServer() as many:
        rows = run(compare(few, many, waiting, finished))

    caption = f"Jobs on `oms serve`, synced. A time is the median of the first calls of {REPEATS} new connections."
    return [Table(caption, ("what", "1,000 jobs", f"{waiting:,} waiting and {finished:,} done"), rows)]


if __name__ == "__main__":
    main(measure)
