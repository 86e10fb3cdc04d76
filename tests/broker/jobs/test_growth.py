"""No hold of the store's lock takes longer because jobs have piled up, in whatever state.

Each scenario piles up `count` jobs, and yields the steps that are measured.
"""

import asyncio

import pytest
from msgspec.structs import replace

from openmessaging.broker.jobs import attempts, dropping, index, indexer
from openmessaging.model.message import Record
from openmessaging.storage import log
from tests.broker.jobs.client import CANCELLATIONS, DONE, FAILED, GROUP, KEEP, LETTERS, QUEUE, RETRYING
from tests.broker.lock_work import assert_bounded, lock_work

STEP = 20
OUTCOMES = {"retrying": replace(RETRYING, delay=10 * KEEP), "done": DONE, "failed": FAILED}


@pytest.fixture
def assert_bounded_steps(open_jobs, tmp_path, monkeypatch):
    for module in (attempts, dropping, index, indexer):
        monkeypatch.setattr(module, "STEP", STEP)

    # Reads take whole blocks of the log and of its index. With the real sizes, the small pile would not fill one.
    monkeypatch.setattr(log, "BLOCK_BYTES", 1024)
    monkeypatch.setattr("openmessaging.storage.index.BLOCK_ENTRIES", 8)

    def measure(scenario, count, *arguments):
        jobs = asyncio.run(open_jobs(tmp_path / str(count), flush="never").create())
        return [lock_work(jobs.runner, step) for step in scenario(jobs, count, *arguments)]

    def compare(scenario, *arguments):
        for small, large in zip(measure(scenario, 100, *arguments), measure(scenario, 400, *arguments), strict=True):
            assert_bounded(small, large)

    return compare


async def pile_up(jobs, count, kind):
    headers = {"delayTime": 86_400_000} if kind == "delayed" else {}
    for number in range(count):
        await jobs.send(str(number), **headers)
        if kind in OUTCOMES:
            await jobs.work_off(1, OUTCOMES[kind])
    jobs.runner.indexes.drain()


def lookups(jobs, count, kind):
    async def look(expected):
        assert sum((await jobs.counts()).values()) == expected
        await jobs.driver.list_jobs(QUEUE, GROUP, None, None, 10)
        await jobs.get("7")

    asyncio.run(pile_up(jobs, count, kind))
    yield lambda: asyncio.run(look(count))

    jobs.store.close()
    jobs.open()
    yield lambda: asyncio.run(look(count))

    asyncio.run(jobs.driver.purge_queue(LETTERS if kind == "failed" else QUEUE))
    jobs.clock.advance(2 * KEEP)
    yield lambda: asyncio.run(look(0))


@pytest.mark.parametrize("kind", ["waiting", "delayed", *OUTCOMES])
def test_lookups_also_after_a_restart_a_purge_and_the_expiry_of_results(assert_bounded_steps, kind):
    assert_bounded_steps(lookups, kind)


def drops(jobs, count, kind, how):
    async def drop():
        if how == "seek":
            await jobs.driver.seek_group(QUEUE, GROUP, "latest")
        else:
            await jobs.driver.purge_queue(QUEUE)
        assert (await jobs.get("7")).error

    asyncio.run(pile_up(jobs, count, kind))
    asyncio.run(jobs.counts())
    yield lambda: asyncio.run(drop())


@pytest.mark.parametrize(("kind", "how"), [("waiting", "purge"), ("delayed", "purge"), ("waiting", "seek")])
def test_dropping_jobs(assert_bounded_steps, kind, how):
    assert_bounded_steps(drops, kind, how)


def cancellations(jobs, count):
    async def cancel_many(last_id):
        # The ids repeat, because the measurement would take the doubling of a set for work.
        for job_id in [*(str(number % 50) for number in range(count)), last_id]:
            await jobs.driver.send([jobs.batch(Record(b"1", job_id), queue=CANCELLATIONS)])
        jobs.runner.indexes.drain()

    asyncio.run(jobs.send("first", "second"))
    first, second = asyncio.run(jobs.claim(2))
    statuses = []

    asyncio.run(cancel_many("first"))
    yield lambda: statuses.extend(asyncio.run(jobs.begin(first, second)))
    asyncio.run(cancel_many("other"))
    yield lambda: statuses.append(asyncio.run(jobs.finish(second)))
    assert statuses == ["cancelled", "held", "held"]


def test_a_worker_that_comes_after_many_cancellations(assert_bounded_steps):
    assert_bounded_steps(cancellations)
