"""What withdrawing, hastening and expiring do to streams, on one server and across the slots of a cluster."""

import msgspec
import pytest

from openmessaging.model.jobs.records import STATES
from openmessaging.model.jobs.table import JobWithdrawal, JobWrites, NoteWrite
from openmessaging.model.jobs.types import EXPIRED, JobState, TaskLimit
from tests.drivers.redis.jobs.tables import GROUP, at_maxmemory, connected, expire_lease, id_of, kinds_of_keys

HOUR_MS = 3_600_000


@pytest.fixture(params=["redis_server", "small_cluster"])
def server(request, redis_server):
    return request.getfixturevalue(request.param)


async def withdraw(jobs, *ids, state=JobState.CANCELLED, keep_ms=HOUR_MS, writes=None):
    reason = EXPIRED if state is JobState.FAILED else None
    withdrawals = [JobWithdrawal(each, state, reason, keep_ms, writes or JobWrites()) for each in ids]
    return await jobs.table.withdraw(jobs.queue, GROUP, withdrawals)


async def adopt(jobs):
    await jobs.table.adopt(jobs.queue, GROUP, is_worker=False)


async def claimed(worker):
    return [id_of(job) for job in await worker.claim(1000, "w")]


def unread_by(client, queue, group):
    ((_, entries),) = client.xreadgroup(group, "reader", {queue: ">"})
    return [fields[b"task.id"].decode() for _, fields in entries]


def change_row(client, job_id, **fields):
    """Change a row as the scripts of 0.5.0 would. None removes a field."""
    (key,) = client.keys(f"*job-row/*/{job_id}")
    row = msgspec.msgpack.decode(client.hget(key, "row")) | fields
    client.hset(key, "row", msgspec.msgpack.encode({name: value for name, value in row.items() if value is not None}))


@connected
async def test_a_full_server_is_emptied_before_its_first_worker(jobs, client, queue):
    await adopt(jobs)
    await jobs.send("a1", "a2")
    await jobs.send("a3", delay_ms=HOUR_MS)

    with at_maxmemory(client):
        assert await withdraw(jobs, "a1", "a2", "a3", keep_ms=0) == ["withdrawn"] * 3

    assert client.xlen(queue) == 0
    assert client.xinfo_groups(queue) == []
    assert not kinds_of_keys(client) & {"row", "index", "timers", "delayed"}


@pytest.mark.parametrize("has_started", [False, True])
@connected
async def test_the_owner_reads_ahead_to_an_entry_that_another_group_needs(jobs, client, queue, has_started):
    await (jobs.worker() if has_started else adopt(jobs))
    ids = [f"a{number}" for number in range(450)]
    await jobs.send(*ids)
    client.xgroup_create(queue, "audit", "0")

    assert await withdraw(jobs, "a3", "a420", keep_ms=0) == ["withdrawn"] * 2

    assert await claimed(await jobs.worker()) == [each for each in ids if each not in ("a3", "a420")]
    assert unread_by(client, queue, "audit") == ids


@connected
async def test_a_delayed_message_goes_on_to_the_other_groups_alone(jobs, client, queue):
    worker = await jobs.worker()
    client.xgroup_create(queue, "audit", "0")
    await jobs.send("a1", delay_ms=1)
    assert await withdraw(jobs, "a1", keep_ms=0) == ["withdrawn"]

    while client.xlen(queue) == 0:
        assert await claimed(worker) == []

    assert unread_by(client, queue, "audit") == ["a1"]
    assert client.xpending(queue, GROUP)["pending"] == 0
    assert await jobs.table.get(jobs.queue, "a1", 0) is None


@connected
async def test_nothing_is_left_in_lanes_or_among_the_retries(jobs, client, queue):
    worker = await jobs.worker(mail=TaskLimit(by_key=True, concurrency=1))
    await jobs.send("a1", "a2", "a3", "b1")
    first, _ = await worker.claim(10, "w")
    await jobs.finish(first, "retrying", delay_ms=HOUR_MS)

    assert await withdraw(jobs, "a1", "a2", "a3", "b1") == ["withdrawn"] * 3 + ["deliverable"]

    assert not kinds_of_keys(client) & {"lanes", "round", "lane-timers"}
    assert client.keys("*retry/*") == []
    assert client.xpending(queue, GROUP)["pending"] == 1
    await jobs.send("a4")
    assert await claimed(worker) == ["a4"]


@connected
async def test_only_a_cancellation_ends_a_lapsed_lease(jobs, client, queue):
    worker = await jobs.worker(mail=TaskLimit(concurrency=1))
    await jobs.send("a1", call=b'{"ttl":0}')
    (job,) = await worker.claim(1, "w")
    expire_lease(client, queue, job)
    change_row(client, "a1", leased_until=0)

    assert await jobs.table.expired(jobs.queue, 10) == []
    assert await withdraw(jobs, "a1", state=JobState.FAILED) == ["deliverable"]
    assert await withdraw(jobs, "a1") == ["withdrawn"]
    assert await jobs.renew(job) == "lost"
    assert (await jobs.usage("")).running == 0


@connected
async def test_changes_reach_a_queue_in_another_slot_once(jobs):
    await adopt(jobs)
    await jobs.send("a1")
    other = f"{jobs.queue}-b"
    message = msgspec.structs.replace(jobs.message("next"), queue=other)
    writes = JobWrites([NoteWrite(jobs.queue, "workflow:w.failed/a1", b"{}")], [message])

    assert await withdraw(jobs, "a1", "a1", writes=writes) == ["withdrawn", "over"]

    assert (await jobs.driver.describe_queue(other)).messages == 1
    assert (await jobs.table.notes(jobs.queue, "workflow:w.failed", -1)).total == 1


@connected
async def test_beside_clients_that_emulate_a_job_is_only_marked(jobs):
    await jobs.driver.create_queue(f"{jobs.queue}.{GROUP}{STATES}", 1, {})
    worker = await jobs.worker()
    await jobs.send("a1", call=b'{"ttl":0}')

    assert await jobs.table.expired(jobs.queue, 10) == []
    assert await withdraw(jobs, "a1") == ["deliverable"]
    (job,) = await worker.claim(1, "w")
    assert job.is_cancelled


@connected
async def test_a_job_that_an_older_release_has_delayed_can_be_run_now(jobs, client):
    worker = await jobs.worker()
    await jobs.send("a1", "a2", "a3", delay_ms=HOUR_MS)
    change_row(client, "a2", timer=None)

    assert await jobs.table.run_now(jobs.queue, "a2")
    assert await claimed(worker) == ["a2"]


@pytest.mark.parametrize("was_read", [False, True])
@connected
async def test_a_job_that_a_plain_send_has_delayed_can_be_run_now(jobs, was_read):
    worker = await jobs.worker()
    message = jobs.message("a1")
    message.record.headers["delayTime"] = HOUR_MS
    await jobs.enqueue(JobWrites(messages=[message]))
    if was_read:
        assert await claimed(worker) == []

    assert await jobs.table.run_now(jobs.queue, "a1")
    assert await claimed(worker) == ["a1"]


@connected
async def test_the_deadline_of_a_job_that_an_older_release_has_ended_is_dropped(jobs, client):
    await adopt(jobs)
    await jobs.send("a1", "a2", call=b'{"ttl":0}')
    change_row(client, "a1", state="cancelled")

    assert await jobs.table.expired(jobs.queue, 10) == ["a2"]
    assert await withdraw(jobs, "a2", state=JobState.FAILED) == ["withdrawn"]
    assert "deadlines" not in kinds_of_keys(client)


@connected
async def test_no_key_is_left_of_marks_that_are_deleted_or_purged(jobs, client):
    await adopt(jobs)
    await jobs.send("a1")
    await jobs.enqueue(JobWrites([NoteWrite(jobs.queue, f"workflow:{each}.open-jobs/1", b"{}") for each in "ab"]))

    await jobs.enqueue(JobWrites(deleted_notes=[NoteWrite(jobs.queue, "workflow:a.open-jobs/1")]))
    assert len(client.keys("*job-marks/*")) == 1

    await jobs.driver.purge_queue(jobs.queue)
    assert not kinds_of_keys(client) & {"marks", "groups"}


@connected
async def test_a_turn_goes_back_only_until_a_later_one_is_taken(jobs, client):
    worker = await jobs.worker()
    await jobs.driver.limit_group(jobs.queue, GROUP, 0.001)
    await jobs.send("a1", "a2", "a3")

    (first,) = await worker.claim(3, "w")
    await jobs.finish(first, "cancelled", skipped=True)
    (second,) = await worker.claim(3, "w")

    (groups,) = client.keys("__oms:*groups/*")
    later = float(client.hget(groups, f"{GROUP}/turn")) + 1_000_000
    client.hset(groups, f"{GROUP}/turn", later)
    await jobs.finish(second, "cancelled", skipped=True)
    assert float(client.hget(groups, f"{GROUP}/turn")) == later


@connected
async def test_a_ttl_counts_from_a_due_time_in_the_year_9999(jobs):
    await adopt(jobs)
    await jobs.send("a1", call=b'{"ttl":0,"due_ms":253402214400000}', delay_ms=HOUR_MS)

    assert await jobs.table.expired(jobs.queue, 10) == []
