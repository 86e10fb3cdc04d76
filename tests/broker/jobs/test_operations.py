"""The operations on jobs, and the states that they lead to."""

import asyncio

import pytest
from msgspec.structs import replace

from openmessaging.model.dead_letter import only_for
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import JOIN, REQUEUES, job_id_of
from openmessaging.model.jobs.operations import FinishedJob, JobConditions
from openmessaging.model.jobs.records import LOCK_SECONDS, outcome_record, waiting_key
from openmessaging.model.jobs.types import EXPIRED, LOST, EncodedValue, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.message import Record
from openmessaging.runtime.aio.admin.dead_letters import Redrive, letters
from tests.broker.jobs.client import (
    CANCELLATIONS,
    CANCELLED,
    DONE,
    FAILED,
    GIVEN_BACK,
    GROUP,
    KEEP,
    LEASE,
    LETTERS,
    NOTES,
    QUEUE,
    RETRYING,
    Jobs,
    call,
)
from tests.broker.stores import CountingDisk, simulated


async def turns() -> None:
    """Let the other tasks run until they wait."""
    for _ in range(10):
        await asyncio.sleep(0)


async def test_a_job_from_its_send_to_the_end_of_its_result(jobs):
    await jobs.send("a", body=b'{"args":[1]}')
    job = await jobs.get("a")
    assert (job.state, job.task, job.call, job.enqueued_ms) == ("waiting", "add", b'{"args":[1]}', jobs.clock.now_ms())

    await jobs.finish(await jobs.start(), replace(RETRYING, delay=5))
    assert await jobs.states() == {"a": "retrying"}
    assert await jobs.claim() == []

    jobs.clock.advance(5)
    claim = await jobs.start()
    await jobs.driver.heartbeat_jobs(QUEUE, GROUP, [JobHeartbeat(claim, progress=EncodedValue("text", b"half"))])
    [row] = (await jobs.driver.list_jobs(QUEUE, GROUP, JobState.RUNNING, "add", 5)).jobs
    assert (row.attempt, row.worker, row.progress.data) == (2, "host:1", b"half")

    assert await jobs.finish(claim) == "held"
    job = await jobs.get("a")
    assert (job.state, job.value, [each.error for each in job.attempts]) == ("done", DONE.result, ["later", None])

    jobs.clock.advance(KEEP)
    assert await jobs.states() == {}


async def test_running_follows_the_lease_and_a_lost_claim_stores_nothing(jobs):
    await jobs.send("a")
    claim = await jobs.start()
    jobs.subscription.extend(claim.lease_id, 3 * LEASE)
    jobs.clock.advance(2 * LEASE)
    assert await jobs.states() == {"a": "running"}
    assert await jobs.driver.finish_jobs(QUEUE, "other", [FinishedJob(claim, DONE)]) == ["lost"]
    assert await jobs.finish(replace(claim, offset=1)) == "lost"

    jobs.clock.advance(LEASE)
    assert await jobs.begin(claim) == ["lost"]
    assert await jobs.finish(claim, DONE, jobs.batch(call("next"))) == "lost"
    assert await jobs.states() == {"a": "retrying"}
    assert (await jobs.get("a")).error == LOST


async def test_a_job_that_is_given_back_waits_and_keeps_its_attempt(jobs):
    await jobs.send("a")
    jobs.subscription.release((await jobs.start()).lease_id, None)
    job = await jobs.get("a")
    assert (job.state, job.attempts) == ("waiting", [])

    await jobs.finish(await jobs.start(), GIVEN_BACK)
    assert (await jobs.get("a")).error == "stopping"
    assert (await jobs.start()).attempt == 1


async def test_a_finish_is_one_entry_or_nothing(jobs):
    await jobs.send("a", "b")
    a, b = await jobs.claim(2)
    before = jobs.runner.storage.max_index()
    with pytest.raises(OMSRuntimeException, match="1405"):
        await jobs.finish(a, DONE, jobs.batch(call("next"), queue="missing://tasks"))

    ends = [FinishedJob(a, DONE, "", [jobs.batch(call("next"))]), FinishedJob(b, FAILED), FinishedJob(b, DONE)]
    assert await jobs.driver.finish_jobs(QUEUE, GROUP, ends) == ["held", "held", "lost"]
    assert jobs.runner.storage.durable_index() == before + 1
    assert not (jobs.directory / "jobs").exists()
    assert await jobs.states() == {"a": "done", "b": "failed", "next": "waiting"}
    books = jobs.runner.engine.group(QUEUE, GROUP).books
    assert (books.settled, books.dead) == (1, 1)


async def test_jobs_without_results_need_no_other_queue(open_jobs):
    jobs = await open_jobs().join()
    await jobs.send("a")
    [claim] = await jobs.claim(keep=None)
    assert (await jobs.begin(claim), await jobs.finish(claim)) == (["held"], "held")
    assert list(jobs.runner.engine.queues) == [QUEUE]
    with pytest.raises(OMSRuntimeException, match="keeps no results"):
        await jobs.get("a")


async def test_a_job_that_was_acknowledged_early_runs_until_its_record_lapses(jobs):
    await jobs.driver.delete_queue(NOTES)
    await jobs.driver.send([jobs.batch(Record(b"plain"))])
    claim = await jobs.start()
    jobs.subscription.ack(claim.lease_id, None)
    assert await jobs.states() == {claim.job_id: "running"}

    jobs.clock.advance(LEASE)
    assert await jobs.states() == {}
    await jobs.finish(replace(claim, lease_id=0))
    assert await jobs.states() == {claim.job_id: "done"}


async def test_expired_and_recalled_messages(jobs):
    await jobs.send("tried", "untried", expireTime=jobs.clock.now_ms() + 10_000)
    await jobs.send("delayed", delayTime=60_000)
    await jobs.finish(await jobs.start(), replace(RETRYING, delay=60))
    assert await jobs.counts() == {"retrying": 1, "waiting": 2}

    [delayed] = await jobs.driver.list_delayed(QUEUE, 5)
    await jobs.driver.cancel_delayed(QUEUE, delayed.message_id)
    jobs.clock.advance(10)
    assert await jobs.states() == {"tried": "failed"}
    assert (await jobs.get("tried")).error == f"{EXPIRED}, after: later"


async def test_a_moved_job_names_its_new_queue(jobs):
    await jobs.send("a")
    await jobs.finish(await jobs.start(), GIVEN_BACK)
    await jobs.finish(*await jobs.claim(), JobOutcome(JobState.FAILED, moved_to="default://other"))
    job = await jobs.get("a")
    assert (job.state, job.moved_to) == ("unknown", "default://other")


async def test_a_cancellation_outlasts_its_record_and_ends_with_the_job(jobs):
    await jobs.send("a")
    assert await jobs.driver.revoke_job(QUEUE, GROUP, "a")
    jobs.clock.advance(2 * KEEP)
    jobs.maintain()
    assert await jobs.states() == {"a": "cancelled"}

    [claim] = await jobs.claim()
    assert await jobs.begin(claim) == ["cancelled"]
    await jobs.finish(claim, CANCELLED)
    assert (await jobs.get("a")).attempts == []
    assert await jobs.begin(replace(claim, lease_id=0)) == ["held"]


async def test_failed_jobs_last_as_long_as_their_letters(jobs):
    await jobs.send(*"abcd")
    await jobs.work_off(4, FAILED)
    jobs.clock.advance(2 * KEEP)
    jobs.maintain()
    assert (await jobs.get("a")).call == b"{}"

    assert await jobs.driver.retry_job(QUEUE, GROUP, "c")
    assert not await jobs.driver.retry_job(QUEUE, GROUP, "c")
    await jobs.driver.delete_job(QUEUE, GROUP, "b")
    assert await jobs.states() == {"a": "failed", "c": "waiting", "d": "failed"}
    assert [job_id_of(each) for each in await letters(jobs.driver, QUEUE, GROUP)] == ["a", "d"]

    await Redrive(jobs.driver, None, lambda _: True, None, 1, 3).run(QUEUE, GROUP, None)
    await jobs.driver.purge_queue(LETTERS)
    assert await jobs.states() == {"a": "waiting", "c": "waiting"}


async def test_a_letter_that_names_another_queue_is_not_sent_there(jobs):
    letter = call("a")
    letter.properties["dead-letter.queue"] = "default://payroll"
    await jobs.driver.send([jobs.batch(letter, queue=LETTERS)])
    assert not await jobs.driver.retry_job(QUEUE, GROUP, "a")


async def test_an_id_is_free_once_its_records_are_gone(jobs):
    async def check():
        await jobs.driver.enqueue_jobs(QUEUE, GROUP, [], JobConditions(ids=["a"], queues=[QUEUE, "default://none"]))

    await jobs.send("a")
    with pytest.raises(OMSRuntimeException, match="there is a job a, which is waiting"):
        await check()

    await jobs.work_off(1)
    jobs.clock.advance(KEEP)
    with pytest.raises(OMSRuntimeException, match="over, but still on record"):
        await check()

    jobs.clock.advance(1)  # The records are past their retention now, although they are not trimmed yet.
    await check()
    await jobs.send("a")
    await jobs.start()
    assert (await jobs.get("a")).state == "running"


@pytest.mark.parametrize("holder", ["old", None])
async def test_the_lock_of_an_older_sender_holds_until_its_job_comes_or_it_is_stale(jobs, holder):
    await jobs.driver.send([jobs.note("unique:k/old")])
    await jobs.counts()
    sending = asyncio.create_task(jobs.send_unique("new"))
    await turns()
    if holder:
        await jobs.send(holder)
    else:
        jobs.clock.advance(LOCK_SECONDS)

    assert await sending == holder
    assert list((await jobs.driver.list_job_notes(QUEUE, GROUP, "unique:k")).offsets) == [f"unique:k/{holder or 'new'}"]


@pytest.mark.parametrize("operation", ["purge_queue", "delete_queue"])
async def test_nothing_waits_after_a_purge(jobs, operation):
    await jobs.send_unique("a")
    await jobs.start()
    await jobs.send("b", delayTime=5_000)
    await jobs.send("join", task=JOIN)
    await jobs.driver.send([jobs.note(waiting_key("c")), jobs.batch(Record(b"1", "x"), queue=CANCELLATIONS)])
    assert await jobs.states() == {"a": "running", "b": "waiting", "c": "waiting"}

    await getattr(jobs.driver, operation)(QUEUE)
    assert await jobs.states() == {}
    assert (await jobs.driver.describe_queue(CANCELLATIONS)).messages == 0
    assert await jobs.send_unique("d") is None


async def test_notes_come_in_pages(jobs):
    keys = [f"group:g/{number}" for number in range(1_100)]
    await jobs.driver.send([*map(jobs.note, keys), jobs.note(keys[0], b"")])
    first = await jobs.driver.list_job_notes(QUEUE, GROUP, "group:g")
    second = await jobs.driver.list_job_notes(QUEUE, GROUP, "group:g", max(first.offsets.values()))
    assert ([*first.offsets, *second.offsets], second.total) == (keys[1:], 1_099)


@pytest.mark.parametrize("end", ["finish", "older worker", "dead letter", "purge", "close"])
async def test_only_the_waiter_of_a_job_is_woken(jobs, end):
    await jobs.send("a")
    claim = await jobs.start()
    await jobs.send("b")
    await jobs.counts()
    waiter, other = (asyncio.create_task(jobs.get(each, 60)) for each in "ab")
    await turns()
    other_wakes = list(jobs.runner.job_waiters._wakes["b"])
    assert not waiter.done()

    if end == "finish":
        await jobs.finish(claim)
    elif end == "older worker":
        assert jobs.runner.send([jobs.record(outcome_record(claim, DONE))])
    elif end == "dead letter":
        jobs.subscription.reject(claim.lease_id, None, "no")
        jobs.runner.flush()
    elif end == "purge":
        await jobs.driver.purge_queue(QUEUE)
    else:
        jobs.store.close()

    assert "a" not in jobs.runner.job_waiters._wakes
    [answer] = await asyncio.gather(waiter, return_exceptions=True)
    if end == "close":
        assert answer.code == 1503
    elif end == "purge":
        assert answer.state == "unknown"
    else:
        assert answer.state == ("failed" if end == "dead letter" else "done")
        assert jobs.runner.job_waiters._wakes["b"] == other_wakes

    other.cancel()
    await asyncio.gather(other, return_exceptions=True)
    assert not jobs.runner.readers.waiting


async def test_a_start_and_a_wait_cost_no_sync_but_an_answer_is_durable(open_jobs):
    disk = CountingDisk()
    jobs = await open_jobs(disk=disk).create()
    await jobs.send("a")
    await jobs.counts()
    before = disk.syncs

    claim = await jobs.start()
    waiter = asyncio.create_task(jobs.get("a", 60))
    await turns()
    assert disk.syncs == before

    assert (await jobs.get("a")).state == "running"
    assert disk.syncs == before + 1
    await jobs.finish(claim)
    await waiter


async def filled(open_jobs):
    jobs = await open_jobs("/store", disk=simulated(4 << 20), segment_bytes=256 << 10).create()
    for number in range(1_000):
        try:
            await jobs.send(str(number), body=bytes(20_000))
        except OMSRuntimeException as failure:
            assert failure.kind == "disk_full"
            return jobs, number
    raise AssertionError("the disk does not fill")


async def test_a_backlog_that_has_filled_the_disk_is_worked_off(open_jobs):
    jobs, count = await filled(open_jobs)
    for _ in range(count):
        [claim] = await jobs.claim()
        assert await jobs.begin(claim, body=bytes(20_000)) == ["held"]
        assert await jobs.finish(claim) == "held"
    assert await jobs.counts() == {"done": count}


async def test_results_leave_the_room_that_a_purge_needs(open_jobs):
    jobs, _ = await filled(open_jobs)
    with pytest.raises(OMSRuntimeException, match="is full"):
        while True:
            await jobs.finish(await jobs.start(), replace(DONE, result=EncodedValue("bytes", bytes(20_000))))
    assert jobs.runner.local_log.room() > 190 << 10  # about what a segment holds

    await jobs.driver.purge_queue(QUEUE)
    for _ in range(3):
        jobs.maintain()
    await jobs.send("again", body=bytes(20_000))


@pytest.mark.parametrize(("failed_jobs", "kept"), [(10, True), (8_000, False)])
async def test_a_purge_of_a_full_disk_keeps_the_record_of_a_workflow_or_notes_its_loss(open_jobs, failed_jobs, kept):
    jobs = await open_jobs("/store", disk=simulated(8 << 20), segment_bytes=256 << 10).create()
    keys = ["workflow:watched/w.notes..z", *(f"workflow:w.failed-jobs/{at}.{'a' * 200}" for at in range(failed_jobs))]
    await jobs.driver.send([jobs.note(key) for key in keys])
    with pytest.raises(OMSRuntimeException, match="is full"):
        for number in range(1_000):
            await jobs.send(str(number), body=bytes(20_000))

    await jobs.driver.purge_queue(QUEUE)

    record = await jobs.driver.list_job_notes(QUEUE, GROUP, "workflow:w.failed-jobs", -1)
    losses = await jobs.driver.list_job_notes(QUEUE, GROUP, "workflow:purged", -1)
    assert (record.total, losses.total) == ((failed_jobs, 0) if kept else (0, 1))


@pytest.mark.parametrize("mark", [only_for(QUEUE, GROUP), {REQUEUES: 1}], ids=["marked", "copy-of-0.5.0"])
async def test_what_a_worker_sends_to_its_own_group_is_never_delivered_to_another(jobs, mark):
    other = await Jobs(jobs.driver, jobs.clock).create("other")
    await jobs.send("first")

    own = call("own")
    own.properties |= mark
    await jobs.finish(await jobs.start(), DONE, jobs.batch(own), jobs.batch(call("for-all")))

    assert await jobs.counts("other") == {"waiting": 2}
    assert [claim.job_id for claim in await other.claim(9)] == ["first", "for-all"]
    assert [claim.job_id for claim in await jobs.claim(9)] == ["own", "for-all"]
