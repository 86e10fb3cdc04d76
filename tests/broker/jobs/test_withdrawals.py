"""What withdrawing and hastening jobs does to our own store. `tests/tasks/test_store_operations.py` has the rules."""

import asyncio
import random

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging.model.jobs.operations import WithdrawnJob
from openmessaging.model.jobs.types import INTERRUPTED, JobHeartbeat, JobOutcome, JobState
from tests.broker.jobs.client import CANCELLED, GROUP, KEEP, QUEUE, RETRYING, Jobs, call
from tests.broker.jobs.test_operations import filled
from tests.broker.jobs.test_remote import guarded

LATER = replace(RETRYING, delay=600.0)
UNUSED = replace(CANCELLED, skipped=True)


async def withdraw(jobs, *ids, batches=()):
    withdrawn = [WithdrawnJob(each, JobState.CANCELLED, KEEP, list(batches)) for each in ids]
    return await jobs.driver.withdraw_jobs(QUEUE, GROUP, withdrawn)


async def claimed(jobs, count=1):
    return [claim.job_id for claim in await jobs.claim(count)]


async def restart(jobs):
    jobs.store.close()
    jobs.open()
    await jobs.join()


@pytest.mark.parametrize("has_limit", [False, True])
@pytest.mark.parametrize("seed", range(6))
async def test_every_job_that_was_not_withdrawn_runs_once_and_never_early(jobs, seed, has_limit):
    chance = random.Random(seed)
    if has_limit:
        await jobs.limit(concurrency=2)
    due_ms = {}
    ended = {}

    async def work():
        for claim in await jobs.claim(3):
            assert due_ms[claim.job_id] <= jobs.clock.now_ms()
            await jobs.begin(claim)
            if claim.attempt < 3 and chance.random() < 0.6:
                await jobs.finish(claim, LATER)
                due_ms[claim.job_id] = jobs.clock.now_ms() + 600_000
            else:
                await jobs.finish(claim)
                del due_ms[claim.job_id]
                ended[claim.job_id] = "done"

    for step in range(200):
        job_id = chance.choice([*due_ms, *list(ended)[-2:], "unknown"])
        action = chance.choice(["send"] * 4 + ["work"] * 3 + ["withdraw", "hasten", "hasten", "wait"])
        if action == "send":
            headers = chance.choice([{}, {}, {"priority": 9}, {"delayTime": 500_000}])
            await jobs.send(str(step), key=chance.choice("ab"), **headers)
            due_ms[str(step)] = jobs.clock.now_ms() + headers.get("delayTime", 0)
        elif action == "work":
            await work()
        elif action == "withdraw":
            assert await withdraw(jobs, job_id) == ["withdrawn" if job_id in due_ms else "over"]
            if due_ms.pop(job_id, None) is not None:
                ended[job_id] = "cancelled"
        elif action == "hasten":
            assert await jobs.driver.run_job_now(QUEUE, GROUP, job_id) == (job_id in due_ms)
            if job_id in due_ms:
                due_ms[job_id] = 0
        else:
            jobs.clock.advance(60)
            jobs.maintain()
        if step == 120:
            await restart(jobs)

    for _ in range(3):
        jobs.clock.advance(601)
        jobs.maintain()
        for _ in range(len(due_ms)):
            await work()
    assert not due_ms
    assert await claimed(jobs) == []
    assert await jobs.states() == ended


async def test_a_hastened_retry_with_a_limit_runs_at_once_and_not_again_at_its_old_time(jobs):
    await jobs.limit(concurrency=5)
    await jobs.send("a", key="k")
    await jobs.finish(await jobs.start(), LATER)

    assert await jobs.driver.run_job_now(QUEUE, GROUP, "a")
    await jobs.finish(await jobs.start(), replace(LATER, delay=1200.0))
    jobs.clock.advance(700)
    assert await claimed(jobs) == []
    jobs.clock.advance(700)
    assert await claimed(jobs) == ["a"]


async def test_retries_keep_their_turns_after_the_last_job_of_a_backlog_is_withdrawn(jobs):
    await jobs.send("retry")
    await jobs.finish(await jobs.start(), LATER)
    await jobs.send(*map(str, range(1_500)))
    assert await withdraw(jobs, "1499") == ["withdrawn"]

    assert await claimed(jobs) == ["0"]
    jobs.clock.advance(601)
    assert [*await claimed(jobs), *await claimed(jobs)] == ["retry", "1"]


async def test_a_delayed_job_that_another_group_shares_is_only_marked(jobs):
    other = await Jobs(jobs.driver, jobs.clock).create("other")
    await jobs.send("a", delayTime=60_000)
    assert await withdraw(jobs, "a") == ["deliverable"]

    jobs.clock.advance(61)
    jobs.maintain()
    assert await withdraw(jobs, "a") == ["withdrawn"]
    assert (await claimed(jobs), await claimed(other)) == ([], ["a"])


async def test_a_withdrawal_deletes_the_checkpoint(jobs):
    await jobs.send("a")
    claim = await jobs.start()
    await jobs.driver.heartbeat_jobs(QUEUE, GROUP, [JobHeartbeat(claim, checkpoint=b"5")])
    await jobs.finish(claim, LATER)

    assert await withdraw(jobs, "a") == ["withdrawn"]
    assert (await jobs.driver.list_job_notes(QUEUE, GROUP, "checkpoint")).total == 0


async def test_a_backlog_that_has_filled_the_disk_is_withdrawn(open_jobs):
    jobs, count = await filled(open_jobs)
    too_large = jobs.batch(*[call("next", body=bytes(1 << 20))] * 3)
    assert await withdraw(jobs, "0", batches=[too_large]) == ["deliverable"]
    assert (await jobs.get("0")).state == "cancelled"

    assert await withdraw(jobs, *map(str, range(count))) == ["withdrawn"] * count
    assert await claimed(jobs) == []


async def test_without_the_rights_for_its_batches_nothing_changes(jobs):
    await jobs.send("a", "b")
    foreign = jobs.batch(call("next"), queue="default://payroll")
    withdrawn = [WithdrawnJob("a", JobState.CANCELLED, KEEP), WithdrawnJob("b", JobState.CANCELLED, KEEP, [foreign])]

    with pytest.raises(oms.OMSSecurityException):
        await guarded(jobs, ["browse", "send"]).withdraw_jobs(QUEUE, GROUP, withdrawn)
    assert await jobs.states() == {"a": "waiting", "b": "waiting"}


@pytest.mark.parametrize(
    "withdrawn",
    [
        [WithdrawnJob("a", JobState.DONE, KEEP)],
        [WithdrawnJob("a", JobState.CANCELLED, float("nan"))],
        [WithdrawnJob("a", JobState.CANCELLED, KEEP)] * 1_001,
    ],
    ids=["state", "keep", "count"],
)
async def test_invalid_withdrawals_are_refused(jobs, withdrawn):
    await jobs.send("a")
    with pytest.raises(oms.OMSRuntimeException, match="1418"):
        await jobs.driver.withdraw_jobs(QUEUE, GROUP, withdrawn)
    assert await jobs.states() == {"a": "waiting"}


async def test_deadlines_outlast_a_restart(jobs):
    await jobs.send("a", body=b'{"ttl":60}')
    await jobs.send("odd", body=b'{"ttl":1e308}')
    assert await jobs.driver.list_expired_jobs(QUEUE, GROUP, 10) == []

    await restart(jobs)
    jobs.clock.advance(61)
    assert await jobs.driver.list_expired_jobs(QUEUE, GROUP, 10) == ["a"]


async def test_a_release_returns_its_turn_only_before_the_job_starts(jobs):
    await jobs.driver.limit_group(QUEUE, GROUP, 0.1)
    await jobs.send("a")
    [claim] = await jobs.claim()
    jobs.subscription.release(claim.lease_id, None)

    claim = await jobs.start()
    jobs.subscription.release(claim.lease_id, None)
    assert await claimed(jobs) == []


async def test_a_turn_is_not_returned_once_a_later_one_was_taken(jobs):
    await jobs.driver.limit_group(QUEUE, GROUP, 0.1)
    await jobs.send("a", "b", "c")
    [first] = await jobs.claim()
    jobs.clock.advance(10)
    await jobs.start()

    await jobs.finish(first, UNUSED)
    assert await claimed(jobs) == []


async def test_a_waiter_sees_the_interrupted_run_before_the_one_that_it_waits_for(jobs):
    await jobs.send("a")
    await jobs.finish(await jobs.start(), JobOutcome(JobState.WAITING, interrupted=True))
    claim = await jobs.start()

    job, _ = await asyncio.gather(jobs.get("a", 60), jobs.finish(claim))
    assert [each.error for each in job.attempts] == [INTERRUPTED, None]
