"""Limits on a store. The first letter of a job's id is its key, and `-` stands for a task without a limit."""

import random

import pytest

import openmessaging as oms
from openmessaging.broker.jobs.service import JobService
from openmessaging.model.jobs.types import JobOutcome, JobState, TaskLimit
from openmessaging.simulation.disk import SimulatedDisk
from tests.broker.jobs.client import GROUP, LEASE, QUEUE, call

SKIPPED = JobOutcome(JobState.CANCELLED, skipped=True)
ONE_A_MINUTE = {"starts": 1, "period_ms": 60_000}


async def send(jobs, ids, **headers):
    records = [call(each, "other" if each[0] == "-" else "add", key=each[0], **headers) for each in ids.split()]
    await jobs.driver.send([jobs.batch(*records)])


async def claimed(jobs, count=100):
    return " ".join(each.job_id for each in await jobs.claim(count))


async def restart(jobs, clock_jump=0):
    jobs.store.close()
    jobs.clock.jump(clock_jump)
    jobs.open()
    await jobs.join()


def wait(jobs):
    """Have a worker wait, and return a list that gets an item when it is woken."""
    woken = []
    assert jobs.subscription.poll(1, 1 << 20, lambda: woken.append(True)) == []
    return woken


@pytest.mark.parametrize("count", [1, 3, 9])
async def test_keys_take_turns_and_other_jobs_get_every_second(jobs, count):
    await send(jobs, "a1 a2 a3 b1 b2 c1 -1 -2 -3")
    await jobs.limit(concurrency=9)
    assert await jobs.driver.peek(QUEUE, GROUP, 3, 1 << 20)
    assert " ".join([await claimed(jobs, count) for _ in range(9 // count)]) == "a1 -1 b1 -2 c1 -3 a2 b2 a3"


async def test_a_limit_holds_for_running_jobs_until_it_is_removed(jobs):
    await send(jobs, "a1 a2 a3 b1")
    await jobs.start()
    await jobs.counts()
    await jobs.limit(concurrency=1)
    assert (await jobs.usage("a")).running == 1

    await jobs.finish(await jobs.start())
    assert await jobs.states() == {"a1": "running", "a2": "waiting", "a3": "waiting", "b1": "done"}

    await jobs.limit()
    assert await jobs.usage("a") is None
    assert await claimed(jobs) == "a2 a3"
    assert jobs.runner.engine.snapshot()[0] == 1


async def test_priorities_share_a_lane(jobs):
    await jobs.limit(concurrency=1)
    await send(jobs, "a1 b1")
    await send(jobs, "a2 a3", priority=9)
    assert await claimed(jobs) == "a2 b1"


async def test_a_job_that_waits_for_a_retry_frees_its_place_and_wakes_a_worker(jobs):
    await jobs.limit(concurrency=1)
    await send(jobs, "a1 a2 a3")
    first = await jobs.start()
    woken = wait(jobs)
    await jobs.finish(first, JobOutcome(JobState.RETRYING, delay=5))
    assert woken

    await jobs.finish(await jobs.start())
    jobs.clock.advance(5)
    assert await claimed(jobs) == "a1"


async def test_a_blocked_backlog_rests_until_its_next_start(jobs):
    await jobs.limit(**ONE_A_MINUTE)
    await send(jobs, "a1 a2")
    await jobs.work_off(2)
    logged = jobs.runner.storage.max_index()
    woken = wait(jobs)

    await jobs.limit(**ONE_A_MINUTE)
    await jobs.driver.declare_job_limits(QUEUE, GROUP, {"other": None})
    next_ms = (await jobs.usage("a")).next_start_ms
    assert next_ms - jobs.clock.now_ms() == 60_000
    assert (jobs.runner.next_due_ms(), jobs.runner.storage.max_index(), woken) == (next_ms, logged, [])

    jobs.clock.advance(60)
    jobs.maintain()
    assert woken
    assert await claimed(jobs) == "a2"


async def test_only_a_job_that_may_have_run_uses_up_a_start(jobs):
    await jobs.limit(**ONE_A_MINUTE)
    await send(jobs, "a0", expireTime=jobs.clock.now_ms() - 1)
    await send(jobs, "a1 a2")
    cancelled = await jobs.start()
    await restart(jobs)
    assert await jobs.finish(cancelled, SKIPPED) == "held"

    [without_slot] = await jobs.claim()
    jobs.subscription.release(without_slot.lease_id, None)
    interrupted = await jobs.start()
    jobs.subscription.release(interrupted.lease_id, None)
    assert await jobs.finish(cancelled, SKIPPED) == "lost"
    assert await claimed(jobs) == ""


@pytest.mark.parametrize("seed", range(5))
async def test_a_start_outlasts_a_power_cut(open_jobs, seed):
    disk = SimulatedDisk(random.Random(seed))
    jobs = await open_jobs("/store", disk=disk, segment_bytes=64 << 10).create()
    await jobs.limit(**ONE_A_MINUTE)
    await send(jobs, "a1 a2")
    await jobs.start()

    jobs.runner.job_index.close()
    jobs.runner.stop()
    disk.crash()
    jobs.open()
    assert await claimed(await jobs.join()) == ""


@pytest.mark.parametrize("while_closed", [False, True])
async def test_a_clock_that_is_set_back_does_not_lengthen_the_period(jobs, while_closed):
    await jobs.limit(**ONE_A_MINUTE)
    await send(jobs, "a1 a2")
    await jobs.work_off(1)
    if while_closed:
        await restart(jobs, -86_400)
    else:
        jobs.clock.jump(-86_400)

    for seconds in (59, 3):
        assert await claimed(jobs) == ""
        jobs.clock.advance(seconds)
    assert await claimed(jobs) == "a2"


async def test_a_shorter_period_holds_for_earlier_starts(jobs):
    await jobs.limit(starts=1, period_ms=86_400_000)
    await send(jobs, "a1 a2")
    await jobs.work_off(1)
    await jobs.limit(**ONE_A_MINUTE)
    assert await claimed(jobs) == ""
    jobs.clock.advance(62)
    assert await claimed(jobs) == "a2"


async def test_a_pause_and_the_groups_rate_still_hold(jobs):
    await jobs.limit(**ONE_A_MINUTE)
    await send(jobs, "a1 a2 b1")
    await jobs.driver.limit_group(QUEUE, GROUP, 1.0)
    await jobs.driver.pause_group(QUEUE, GROUP, True)
    assert await claimed(jobs) == ""

    await jobs.driver.pause_group(QUEUE, GROUP, False)
    for expected in ("a1", "b1", ""):
        assert await claimed(jobs) == expected
        jobs.clock.advance(1)


async def test_a_delayed_job_joins_its_lane_and_a_purge_frees_it(jobs):
    await jobs.limit(concurrency=1)
    await send(jobs, "a1", delayTime=1_000)
    await send(jobs, "a2")
    assert await claimed(jobs) == "a2"
    jobs.clock.advance(2)
    jobs.maintain()
    assert await claimed(jobs) == ""

    await jobs.driver.purge_queue(QUEUE)
    await send(jobs, "a3 a4")
    assert await claimed(jobs) == "a3"


async def test_a_message_that_was_unreadable_still_gets_its_lane(jobs, monkeypatch):
    await jobs.limit(concurrency=1)
    await send(jobs, "a1 a2")

    def fail(*_):
        raise oms.OMSRuntimeException(1501, "the disk has failed")

    with monkeypatch.context() as patch:
        patch.setattr(type(jobs.runner.storage), "read", fail)
        assert await claimed(jobs) == ""

    jobs.clock.advance(3 * LEASE)
    assert await claimed(jobs) == "a1"


async def test_a_limit_is_declared_and_kept_on_a_full_disk(open_jobs):
    disk = SimulatedDisk(random.Random(1), capacity_bytes=8 << 20)
    jobs = await open_jobs("/store", disk=disk, segment_bytes=64 << 10).create()
    await send(jobs, "a1 a2 a3")

    async def fill():
        while True:
            await jobs.driver.send([jobs.batch(call("x", body=bytes(20_000)), queue="default://other")])

    with pytest.raises(oms.OMSRuntimeException) as refusal:
        await fill()
    assert refusal.value.kind == "disk_full"

    await jobs.limit(**ONE_A_MINUTE)
    await jobs.finish(await jobs.start(), SKIPPED)
    assert await claimed(jobs) == "a2"


async def test_idle_keys_take_no_space(jobs):
    await jobs.limit(**ONE_A_MINUTE)
    await jobs.driver.send([jobs.batch(*[call(str(n), key=str(n)) for n in range(600)])])
    await jobs.work_off(600)
    jobs.clock.advance(62)
    assert await claimed(jobs) == ""

    limits = jobs.subscription.group.limits
    assert not any([limits.starts["add"].by_key, limits.refundable, limits.lanes.running, limits.lanes.unstarted])


@pytest.mark.parametrize("limit", [{"concurrency": -1}, {"starts": 1}, {"starts": 1, "period_ms": 1 << 63}])
async def test_an_invalid_limit_is_refused(jobs, limit):
    with pytest.raises(oms.OMSRuntimeException, match="invalid limit of add"):
        await jobs.limit(**limit)


async def test_an_earlier_node_prevents_only_real_limits(jobs):
    service = JobService(jobs.runner, lambda: ["c"])
    await service.declare_job_limits(QUEUE, GROUP, {"add": None})
    with pytest.raises(oms.OMSUnsupportException, match=r"limit of add .* earlier release: c"):
        await service.declare_job_limits(QUEUE, GROUP, {"add": TaskLimit(concurrency=1)})
