"""A checkpoint is fenced, durable, and kept for exactly as long as its job may run again."""

import random

import pytest
from msgspec.structs import replace

from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.types import JobHeartbeat
from openmessaging.simulation.disk import SimulatedDisk
from tests.broker.jobs.client import CANCELLED, DONE, FAILED, GIVEN_BACK, GROUP, KEEP, LETTERS, QUEUE, RETRYING, call


async def save(jobs, claim, checkpoint):
    [status] = await jobs.driver.heartbeat_jobs(QUEUE, GROUP, [JobHeartbeat(claim, checkpoint=checkpoint)])
    return status


async def load(jobs, job_id):
    return await jobs.driver.get_job_checkpoint(QUEUE, GROUP, job_id)


async def stored(jobs):
    return (await jobs.driver.list_job_notes(QUEUE, GROUP, "checkpoint")).total


async def start_and_save(jobs, job_id):
    await jobs.send(job_id)
    claim = await jobs.start()
    assert await save(jobs, claim, b"1") == "held"
    return claim


@pytest.mark.parametrize("outcome", [RETRYING, GIVEN_BACK, FAILED])
async def test_the_next_attempt_gets_it_and_the_earlier_one_cannot_replace_it(jobs, outcome):
    first = await start_and_save(jobs, "a/b")
    await jobs.finish(first, outcome)
    assert await save(jobs, first, b"2") == "lost"
    assert await load(jobs, "a/b") == b"1"
    assert await load(jobs, "a") == b""


async def test_it_stays_when_the_message_is_replaced_by_a_copy(jobs):
    claim = await start_and_save(jobs, "a")
    await jobs.finish(replace(claim, keep=None), DONE, jobs.batch(call("a")))
    assert await load(jobs, "a") == b"1"


@pytest.mark.parametrize("seed", range(5))
async def test_it_outlasts_a_power_cut(open_jobs, seed):
    disk = SimulatedDisk(random.Random(seed))
    await start_and_save(await open_jobs("/store", disk=disk).create(), "a")

    disk = disk.fork()
    disk.crash()
    assert await load(open_jobs("/store", disk=disk), "a") == b"1"


@pytest.mark.parametrize("outcome", [DONE, CANCELLED, FAILED])
async def test_it_is_deleted_with_its_job(jobs, outcome):
    await jobs.finish(await start_and_save(jobs, "a"), outcome)
    await jobs.driver.delete_job(QUEUE, GROUP, "a")
    assert await stored(jobs) == 0


async def test_those_of_vanished_jobs_are_swept_and_reach_no_new_job_with_the_same_id(jobs):
    for number in range(20):
        await jobs.finish(await start_and_save(jobs, f"gone-{number}"), FAILED)
    await jobs.driver.purge_queue(LETTERS)
    jobs.clock.advance(2 * KEEP)

    await jobs.driver.enqueue_jobs(QUEUE, GROUP, [jobs.batch(call("gone-19"))], JobConditions(ids=["gone-19"]))
    for _ in range(3):
        assert await load(jobs, "gone-19") == b""
    assert await stored(jobs) == 0
