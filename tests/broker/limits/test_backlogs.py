"""What a limit costs with many jobs or many keys."""

import tracemalloc

import pytest

from openmessaging.broker.limits import lanes
from tests.broker.jobs.client import call
from tests.broker.limits.test_claims import ONE_A_MINUTE, restart
from tests.broker.lock_work import assert_bounded, lock_work


async def pile_up(jobs, count, keys):
    records = [call(f"job-{n}", key=f"key-{n % keys}") for n in range(count)]
    await jobs.driver.send([jobs.batch(*records[at : at + 10]) for at in range(0, count, 10)])
    jobs.runner.indexes.drain()  # Maintenance does this in a store that has its thread.


def work_of_claim(jobs):
    def claim():
        while jobs.subscription.poll(1, 1 << 20, None) is None:
            pass

    return lock_work(jobs.runner, claim)


@pytest.mark.parametrize("restarts", [False, True])
async def test_other_keys_do_not_wait_for_a_backlog(jobs, restarts):
    await jobs.limit(concurrency=1_000)
    await pile_up(jobs, 25_000, keys=1)
    assert jobs.subscription.poll(1, 1 << 20, None) is None  # The others come while the backlog is being read.
    await jobs.driver.send([jobs.batch(call("other", key=str(n))) for n in range(100)])
    if restarts:
        await restart(jobs)

    claims = await jobs.claim(50) + await jobs.claim(51)
    assert [each.job_id for each in claims] == ["job-0"] + ["other"] * 100


async def test_a_fast_sender_does_not_hold_up_claims(jobs, monkeypatch):
    monkeypatch.setattr(lanes, "STEP", 10)
    await jobs.limit(concurrency=1)
    for _ in range(20):
        await pile_up(jobs, 20, keys=1)
        if jobs.subscription.poll(1, 1 << 20, None):
            return
    pytest.fail("no job was delivered")


async def test_a_waiting_job_takes_a_few_bytes(jobs):
    await jobs.limit(concurrency=1)
    await pile_up(jobs, 10_000, keys=1)

    tracemalloc.start()
    try:
        await jobs.claim()
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*openmessaging*limits*")])
    finally:
        tracemalloc.stop()
    assert 8 <= sum(each.size for each in held.traces) / 10_000 < 12


async def test_reading_a_backlog_takes_short_steps(open_jobs, tmp_path):
    async def work_with(count):
        jobs = await open_jobs(tmp_path / str(count)).create()
        await pile_up(jobs, count, keys=3)
        await jobs.limit(concurrency=1)
        jobs.runner.contents.keys(jobs.subscription.group.cursors[0].partition.id, 0, count)  # This fills the caches.
        return work_of_claim(jobs)

    assert_bounded(await work_with(1_500), await work_with(6_000))


async def test_no_step_grows_with_the_keys(open_jobs, tmp_path, monkeypatch):
    monkeypatch.setattr(lanes, "STEP", 100)

    async def work_with(keys):
        jobs = await open_jobs(tmp_path / str(keys)).create()
        await jobs.limit(**ONE_A_MINUTE)
        await pile_up(jobs, 2 * keys, keys)
        work = {"reading": work_of_claim(jobs), "claim": work_of_claim(jobs)}

        while await jobs.claim(keys):
            pass
        work["blocked"] = work_of_claim(jobs)
        work["snapshot"] = lock_work(jobs.runner, jobs.store.maintenance.snapshot)

        jobs.clock.advance(62)
        work["reopening"] = work_of_claim(jobs)
        return work

    few, many = await work_with(500), await work_with(2_000)
    for step in ("claim", "blocked", "snapshot"):
        assert_bounded(few[step], many[step])
    for step in ("reading", "reopening"):  # These add keys to dictionaries, which Python resizes in one call.
        assert many[step].lines < 1.5 * few[step].lines
