"""Checkpoints, debouncing and large changes, on one server and across the slots of a cluster."""

import asyncio

import pytest

from openmessaging.model.jobs.records import STATES
from openmessaging.model.jobs.table import Conflict, JobWrites, NoteWrite
from tests.drivers.redis.jobs.tables import GROUP, at_maxmemory, connected, id_of


@pytest.fixture(params=["redis_server", "small_cluster"])
def server(request, redis_server):
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("end", ["done", "cancelled"])
@connected
async def test_a_checkpoint_outlasts_a_retry_and_a_failure_but_not_the_end(jobs, end):
    worker = await jobs.worker()
    await jobs.send("a1")
    (job,) = await worker.claim(1, "w")
    await jobs.renew(job, checkpoint=b"first")
    await jobs.finish(job, "retrying", checkpoint=b"\xff\0")

    (job,) = await worker.claim(1, "w")
    await jobs.fail(job)
    assert await jobs.table.retry(jobs.queue, "a1", JobWrites(messages=[jobs.message("a1")]), "") is True

    (job,) = await worker.claim(1, "w")
    assert await jobs.table.checkpoint(jobs.queue, "a1") == b"\xff\0"
    await jobs.finish(job, end, checkpoint=b"late")
    assert await jobs.table.checkpoint(jobs.queue, "a1") == b""


@connected
async def test_a_checkpoint_needs_the_lease_but_no_room(jobs, client, queue):
    worker = await jobs.worker()
    await jobs.send("a1")
    (job,) = await worker.claim(1, "w")
    with at_maxmemory(client):
        assert await jobs.renew(job, checkpoint=b"held") == "held"

    client.xclaim(queue, GROUP, "another", 0, [job.receipt.entry])
    assert await jobs.renew(job, checkpoint=b"lost") == "lost"
    assert await jobs.table.checkpoint(jobs.queue, "a1") == b"held"

    await jobs.driver.purge_queue(jobs.queue)
    assert await jobs.table.checkpoint(jobs.queue, "a1") == b""


async def debounce(jobs, number):
    call = b'{"due_ms":%d}' % number
    lock = NoteWrite(jobs.queue, f"unique:burst/a{number}", b"1")
    writes = JobWrites([lock], [jobs.message(f"a{number}", call=call)])
    return await jobs.enqueue(writes, unique_key="burst", newest_call=call)


async def end_burst(jobs, job_id):
    lock = NoteWrite(jobs.queue, f"unique:run/{job_id}", b"1")
    writes = JobWrites([lock], deleted_notes=[NoteWrite(jobs.queue, f"unique:burst/{job_id}")])
    return await jobs.enqueue(writes, unique_key="run")


@pytest.mark.parametrize("is_shared", [False, True])
@connected
async def test_a_burst_leaves_its_newest_call_until_the_worker_ends_it(jobs, client, is_shared):
    if is_shared:
        await jobs.driver.create_queue(f"{jobs.queue}.{GROUP}{STATES}", 1, {})
    worker = await jobs.worker()
    assert await debounce(jobs, 1) is None
    assert await debounce(jobs, 2) == Conflict("a1")

    await worker.claim(1, "w")
    with at_maxmemory(client):
        assert await end_burst(jobs, "a1") is None
    assert await end_burst(jobs, "a1") == Conflict("a1")

    assert await debounce(jobs, 3) is None
    assert await end_burst(jobs, "a3") == Conflict("a1")
    assert await asyncio.gather(debounce(jobs, 4), debounce(jobs, 5)) == [Conflict("a3")] * 2

    row = await jobs.table.get(jobs.queue, "a1", 0)
    assert (row.call, row.due_ms) == (b'{"due_ms":2}', 2)


@connected
async def test_a_lock_whose_job_is_gone_swallows_no_call(jobs):
    await jobs.enqueue(JobWrites([NoteWrite(jobs.queue, "unique:burst/gone", b"1")]))
    assert await debounce(jobs, 1) is None
    assert await debounce(jobs, 2) == Conflict("a1")


@connected
async def test_the_jobs_of_a_large_change_get_their_rows_and_keep_a_cancellation(jobs, client):
    worker = await jobs.worker()
    await jobs.enqueue(JobWrites([NoteWrite(jobs.queue, "job:a1/waiting", b"{}", "mail")]))
    await jobs.table.cancel(jobs.queue, "a1")

    messages = [jobs.message(f"a{number}") for number in range(2_500)]
    await jobs.enqueue(JobWrites(messages=[*messages, jobs.message("urgent", priority=9)]))

    assert len(client.keys("*job-row/*")) == 2_501
    claimed = [(id_of(job), job.is_cancelled) for job in await worker.claim(3, "w")]
    assert claimed == [("urgent", False), ("a0", False), ("a1", True)]
