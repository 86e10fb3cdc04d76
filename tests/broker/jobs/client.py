"""A sender and a worker in one, on any asyncio driver of our own broker."""

from __future__ import annotations

import itertools
from collections import Counter

from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.errors import unless_exists
from openmessaging.model.jobs.call import JOB_ID, KEY, TASK, job_id_of, redrives_of, task_name_of
from openmessaging.model.jobs.operations import FinishedJob, JobConditions
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import (
    EncodedValue,
    JobClaim,
    JobHeartbeat,
    JobOutcome,
    JobState,
    LimitUsage,
    TaskLimit,
)
from openmessaging.model.message import Record, partition_of_key
from openmessaging.model.spi import Backoff, GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.model.timing import Timing, pack_times
from openmessaging.runtime.positions import messages_of
from openmessaging.system import SystemClock

QUEUE = "default://tasks"
GROUP = "default"
STATES, NOTES, CANCELLATIONS = (f"{QUEUE}.{GROUP}.job-{name}" for name in ("states", "notes", "cancellations"))
LETTERS = f"{QUEUE}.{GROUP}.dead-letter"
KEEP = 3600.0
LEASE = 300.0
ATTEMPTS = 3
DONE = JobOutcome(JobState.DONE, EncodedValue("tagged", b"7"))
FAILED = JobOutcome(JobState.FAILED, error="no", exception="builtins.ValueError", traceback="line 1")
RETRYING = JobOutcome(JobState.RETRYING, error="later", exception="builtins.OSError")
CANCELLED = JobOutcome(JobState.CANCELLED)
GIVEN_BACK = JobOutcome(JobState.WAITING, error="stopping")


def driver_of(store) -> EmbeddedDriver:
    return EmbeddedDriver(BlockingEmbeddedDriver(store, lambda: None))


def call(job_id, task="add", body=b"{}", key=None, **headers) -> Record:
    properties = {TASK: task, JOB_ID: job_id}
    if key is not None:
        properties[KEY] = key
    return Record(body, None, properties, headers or None)


class Jobs:
    def __init__(self, driver, clock=None) -> None:
        self.driver = driver
        self.clock = clock or SystemClock()
        self._sequence = itertools.count(step=10_000)

    async def create(self, group=GROUP) -> Jobs:
        stem = f"{QUEUE}.{group}.job-"
        with unless_exists():
            await self.driver.create_queue(stem + "cancellations", 1, {"compact": True})
            await self.driver.create_queue(stem + "states", 4, {"retention": "keep", "retention_age": KEEP})
            await self.driver.create_queue(stem + "notes", 4, {"compact": True})
        return await self.join(group)

    async def join(self, group=GROUP) -> Jobs:
        config = GroupConfig("earliest", "none", LEASE, Backoff(initial=0, jitter=0, max_delivery=ATTEMPTS))
        self.subscription = await self.driver.subscribe(SubscriptionSpec(QUEUE, group, config, outside=True))
        return self

    def batch(self, *records, queue=QUEUE, partition=None) -> OutgoingBatch:
        now_ms = self.clock.now_ms()
        headers = records[0].headers or {}
        batch = encode(
            records,
            shared=encode_shared({}),
            born_ms=now_ms,
            producer_id=7,
            first_sequence=next(self._sequence),
            attributes=EXPIRES if "expireTime" in headers else 0,
        )
        dues = pack_times([now_ms + headers["delayTime"]]) if "delayTime" in headers else None
        timing = Timing(dues, "expireTime" in headers) if dues or "expireTime" in headers else None
        return OutgoingBatch(queue, partition, batch, headers.get("priority"), timing)

    def note(self, key, body=b"{}") -> OutgoingBatch:
        record = Record(body, key, {TASK: "add"} if body else None)
        return self.batch(record, queue=NOTES, partition=partition_of_key(subject_of(key), 4))

    def record(self, record) -> OutgoingBatch:
        return self.batch(record, queue=STATES, partition=partition_of_key(record.message_key, 4))

    async def send(self, *ids, **options) -> None:
        await self.driver.send([self.batch(*[call(each, **options) for each in ids])])

    async def send_unique(self, job_id, key="k") -> str | None:
        lock = f"unique:{key}/{job_id}"
        batches = [self.note(lock), self.batch(call(job_id, body=b'{"notes":["%s"]}' % lock.encode()))]
        return await self.driver.enqueue_jobs(QUEUE, GROUP, batches, JobConditions(key))

    async def claim(self, count=1, keep=KEEP) -> list[JobClaim]:
        claims = []
        for delivery in await self.subscription.fetch(count, 8 << 20, 0):
            for message in messages_of([delivery]):
                token = (delivery.lease_id, message.partition, message.offset, delivery.attempt)
                times = (message.get_header("bornTimestamp"), message.get_header("expireTime") or 0, keep)
                claims.append(JobClaim(job_id_of(message), task_name_of(message), *token, redrives_of(message), *times))
        return claims

    async def begin(self, *claims, body=b"{}") -> list[str]:
        return await self.driver.heartbeat_jobs(QUEUE, GROUP, [JobHeartbeat(each, "host:1", body) for each in claims])

    async def start(self) -> JobClaim:
        [claim] = await self.claim()
        assert await self.begin(claim) == ["held"]
        return claim

    async def finish(self, claim, outcome=DONE, *batches) -> str:
        [status] = await self.driver.finish_jobs(QUEUE, GROUP, [FinishedJob(claim, outcome, "why", list(batches))])
        return status

    async def work_off(self, count, outcome=DONE) -> None:
        claims = await self.claim(count)
        await self.begin(*claims)
        await self.driver.finish_jobs(QUEUE, GROUP, [FinishedJob(each, outcome) for each in claims])

    async def limit(self, **limit) -> None:
        """Declare the limit of the task `add`, which is by key unless stated. Without arguments, remove it."""
        declared = TaskLimit(**{"by_key": True, **limit}) if limit else None
        await self.driver.declare_job_limits(QUEUE, GROUP, {"add": declared})

    async def usage(self, key) -> LimitUsage | None:
        return await self.driver.get_job_limit_usage(QUEUE, GROUP, "add", key)

    async def get(self, job_id, wait=0.0):
        return await self.driver.get_job(QUEUE, GROUP, job_id, wait=wait)

    async def counts(self, group=GROUP) -> dict[str, int]:
        counts = Counter()
        for each in await self.driver.count_jobs(QUEUE, group):
            counts[each.state] += each.count
        return dict(counts)

    async def states(self) -> dict[str, str]:
        """The state of each job. Pages, counts and lookups must agree on it."""
        page = await self.driver.list_jobs(QUEUE, GROUP, None, None, 7)
        rows = page.jobs
        while page.more:
            page = await self.driver.list_jobs(QUEUE, GROUP, None, None, 7, before=rows[-1].cursor)
            rows += page.jobs

        assert await self.counts() == Counter(row.state for row in rows)
        for row in rows:
            assert (await self.get(row.id)).state == row.state, f"the list is wrong about {row.id}"
        return {row.id: row.state for row in rows}
