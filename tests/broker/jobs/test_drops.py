"""A job whose message is taken away says why and when, and no other job is ever said to be dropped."""

import asyncio
import shutil
from functools import partial

import pytest
from msgspec.structs import replace

from openmessaging.broker import full_disk
from openmessaging.broker.engine import Engine
from openmessaging.broker.jobs import dropping, drops
from openmessaging.broker.kafka import trimming
from openmessaging.broker.kafka.access import TopicAccess
from openmessaging.broker.maintenance.retention import EXPIRE_INTERVAL
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.jobs.drops import dropped_job, is_dropped
from openmessaging.model.jobs.operations import FinishedJob, JobConditions
from openmessaging.model.jobs.records import DROPS, waiting_key
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.broker.jobs.client import DONE, GROUP, KEEP, QUEUE, RETRYING, call
from tests.broker.jobs.test_operations import filled
from tests.waiting import ENDLESS, PATIENCE, until_async

LISTS = QUEUE + DROPS


@pytest.fixture(params=[3, dropping.STEP], ids=["in steps", "at once"])
def any_step(request, monkeypatch):
    monkeypatch.setattr(dropping, "STEP", request.param)


async def purge(jobs):
    await jobs.driver.purge_queue(QUEUE)


async def exceed_age(jobs):
    await jobs.driver.update_queue(QUEUE, {"retention_age": 1})
    jobs.clock.advance(EXPIRE_INTERVAL + 1)
    jobs.maintain()


async def exceed_size(jobs):
    await jobs.driver.update_queue(QUEUE, {"retention_bytes": 0})
    jobs.clock.advance(EXPIRE_INTERVAL + 1)
    jobs.maintain()


async def delete_records(jobs):
    [partition] = jobs.runner.engine.queue(QUEUE).partitions
    trimming.trim(jobs.runner, {partition: partition.visible}, DropReason.PURGED)


async def seek(jobs):
    await jobs.driver.seek_group(QUEUE, GROUP, "latest")


async def delete_group(jobs):
    await jobs.driver.subscribe(SubscriptionSpec(QUEUE, "other", GroupConfig("latest")))
    await jobs.driver.delete_group(QUEUE, GROUP)


async def delete_group_as_kafka_does(jobs):
    await jobs.driver.subscribe(SubscriptionSpec(QUEUE, "other", GroupConfig("latest")))
    TopicAccess(jobs.runner, tuple).change(None, partial(Engine.decide_delete_group, queue=QUEUE, name=GROUP))
    jobs.store.flush()


async def filter_out(jobs):
    await jobs.driver.update_queue(QUEUE, {"filter": "region = 'north'"})
    jobs.clock.advance(10)
    assert await jobs.claim(100) == []
    jobs.store.flush()


WAYS = {
    purge: "purged",
    exceed_age: "retention",
    exceed_size: "retention",
    delete_records: "purged",
    seek: "skipped",
    delete_group: "group_deleted",
    delete_group_as_kafka_does: "group_deleted",
    filter_out: "filtered",
}


def error_for(reason):
    return dropped_job("", None, reason, 0).error


def lose_index(jobs):
    jobs.store.close()
    shutil.rmtree(jobs.directory / "jobs", ignore_errors=True)
    jobs.open()


@pytest.mark.parametrize("drop", WAYS)
async def test_a_dropped_job_says_why_and_when_for_as_long_as_a_result_is_kept(jobs, any_step, drop):
    waiting = [str(number) for number in range(10)]
    await jobs.send("done", "retrying", *waiting)
    await jobs.work_off(1)
    await jobs.work_off(1, replace(RETRYING, delay=5))

    await drop(jobs)
    dropped_ms = jobs.clock.now_ms()
    counts = (await jobs.driver.describe_queue(QUEUE)).counts
    assert counts.dropped[WAYS[drop]] == 11

    for _ in range(2):
        jobs.clock.advance(1)
        for job_id in ("retrying", *waiting):
            job = await jobs.get(job_id, wait=ENDLESS)
            assert is_dropped(job)
            assert (job.error, job.ended_ms, job.task) == (error_for(WAYS[drop]), dropped_ms, "add")

        assert (await jobs.get("done")).state == "done"
        assert not is_dropped(await jobs.get("never"))
        lose_index(jobs)

    jobs.clock.advance(KEEP)
    jobs.maintain()
    for job_id in ("done", "retrying", "0"):
        assert not is_dropped(await jobs.get(job_id))
    assert (await jobs.driver.describe_queue(LISTS)).messages == 0


@pytest.mark.parametrize("drop", WAYS)
async def test_a_waiter_is_woken(jobs, drop):
    await jobs.send("a")
    waiter = asyncio.create_task(jobs.get("a", wait=ENDLESS))
    await until_async(lambda: jobs.runner.job_waiters.positions)

    await drop(jobs)
    assert (await asyncio.wait_for(waiter, PATIENCE)).error == error_for(WAYS[drop])


async def test_a_purge_lists_running_and_delayed_jobs_and_pending_steps(jobs, any_step):
    running = [f"running-{number}" for number in range(5)]
    steps = [f"step-{number}" for number in range(8)]
    await jobs.send(*running)
    claims = await jobs.claim(5)
    await jobs.begin(*claims)
    for number in range(5):
        await jobs.send(f"delayed-{number}", delayTime=60_000)
    await jobs.driver.send([jobs.note(waiting_key(each)) for each in (*steps, "ended")])
    await jobs.driver.send([jobs.note(waiting_key("ended"), b"")])

    assert await jobs.driver.purge_queue(QUEUE) == 10
    assert await jobs.finish(claims[0]) == "lost"
    for job_id in (*running, *steps, "delayed-0", "delayed-4"):
        assert (await jobs.get(job_id)).error == error_for("purged")
    assert not is_dropped(await jobs.get("ended"))
    assert (await jobs.driver.describe_queue(QUEUE)).counts.dropped == {"purged": 10}


async def test_a_job_that_ends_between_two_steps_is_not_listed(jobs, monkeypatch):
    monkeypatch.setattr(dropping, "STEP", 2)
    await jobs.send(*"abcdefgh")
    steps = dropping.steps(jobs.runner, lambda engine, now_ms: engine.decide_purge(now_ms, QUEUE))
    next(steps)

    [claim] = await jobs.claim(keep=None)
    assert await jobs.finish(claim) == "held"
    await purge(jobs)

    assert [each for each in "abcdefgh" if not is_dropped(await jobs.get(each))] == [claim.job_id]


async def test_an_expired_message_says_so_before_and_after_its_group_passes_it(jobs):
    await jobs.send("a", expireTime=jobs.clock.now_ms() + 1_000)
    jobs.clock.advance(2)
    assert (await jobs.get("a")).error == error_for("expired")

    assert await jobs.claim() == []
    lose_index(jobs)
    assert (await jobs.get("a")).error == error_for("expired")


async def test_an_expired_message_is_listed_beside_its_copy(jobs):
    await jobs.driver.update_queue(QUEUE, {"expired_queue": "late"})
    await jobs.send("a", expireTime=jobs.clock.now_ms() + 1_000)
    jobs.clock.advance(2)

    assert await jobs.claim() == []
    assert (await jobs.get("a")).error == error_for("expired")
    assert (await jobs.driver.describe_queue("default://late")).messages == 1


async def test_a_cancelled_delayed_message_is_listed(jobs):
    await jobs.send("a", delayTime=60_000)
    [delayed] = await jobs.driver.list_delayed(QUEUE, 1)

    assert await jobs.driver.cancel_delayed(QUEUE, delayed.message_id)
    assert (await jobs.get("a")).error == error_for("cancelled")


@pytest.mark.parametrize("drop", [purge, exceed_size])
async def test_jobs_are_listed_before_any_worker_has_started(open_jobs, any_step, drop):
    jobs = open_jobs()
    await jobs.send(*"abcdefgh")
    await drop(jobs)
    assert (await jobs.driver.get_job(QUEUE, None, "a")).error == error_for(WAYS[drop])

    await jobs.create("shop")
    assert (await jobs.driver.get_job(QUEUE, "shop", "h")).error == error_for(WAYS[drop])


async def test_a_queue_of_plain_messages_gets_no_lists(open_jobs):
    jobs = open_jobs()
    await jobs.driver.send([jobs.batch(Record(b"plain"))])
    await purge(jobs)
    await jobs.join()
    await jobs.driver.send([jobs.batch(Record(b"plain"))])
    await purge(jobs)

    assert await jobs.driver.list_queues("default") == [QUEUE]


async def test_only_the_group_that_has_lost_a_job_says_so(jobs):
    await jobs.send("a")
    await jobs.create("other")
    [claim] = await jobs.claim(keep=None)
    await jobs.driver.finish_jobs(QUEUE, "other", [FinishedJob(claim, DONE)])
    await purge(jobs)

    assert is_dropped(await jobs.get("a"))
    assert not is_dropped(await jobs.driver.get_job(QUEUE, "other", "a"))


@pytest.mark.parametrize("comes_back", ["by a seek", "with a new group", "under its id"])
async def test_a_job_that_runs_after_all_is_not_dropped_even_if_it_leaves_no_record(jobs, comes_back):
    await jobs.send("a")
    if comes_back == "by a seek":
        await seek(jobs)
        await jobs.driver.seek_group(QUEUE, GROUP, "earliest")
    elif comes_back == "with a new group":
        await delete_group(jobs)
        await jobs.join()
    else:
        await purge(jobs)
        await jobs.driver.enqueue_jobs(QUEUE, GROUP, [jobs.batch(call("a"))], JobConditions(ids=["a"]))

    assert (await jobs.get("a")).state == "waiting"
    await jobs.finish(*await jobs.claim(keep=None))
    assert not is_dropped(await jobs.get("a"))

    await jobs.driver.delete_group(QUEUE, GROUP)
    assert not is_dropped(await jobs.get("a"))


@pytest.mark.parametrize("drop", WAYS)
@pytest.mark.parametrize("goes_back", ["by a seek", "as a new group"])
async def test_a_done_job_is_not_dropped_with_the_message_that_its_group_has_gone_back_to(jobs, goes_back, drop):
    await jobs.send("done", "new")
    await jobs.work_off(1)
    jobs.clock.advance(KEEP / 2)
    if goes_back == "by a seek":
        await jobs.driver.seek_group(QUEUE, GROUP, "earliest")
    else:
        await jobs.driver.delete_group(QUEUE, GROUP)
        await jobs.join()

    await drop(jobs)
    jobs.clock.advance(KEEP * 0.75)
    jobs.maintain()
    assert not is_dropped(await jobs.get("done"))
    assert is_dropped(await jobs.get("new"))


@pytest.mark.parametrize("drop", [exceed_size, seek, filter_out])
async def test_a_dropped_job_frees_its_key_at_once_and_leaves_no_note(jobs, drop):
    await jobs.send_unique("a")
    await drop(jobs)

    assert (await jobs.driver.list_job_notes(QUEUE, GROUP, "unique:k", -1)).total == 0
    assert await jobs.send_unique("b") is None


async def test_steady_losses_keep_the_lists_and_their_index_within_a_bound(jobs, monkeypatch):
    monkeypatch.setattr(drops, "MAX_BYTES", 5_000)
    for round_number in range(20):
        await jobs.send(*[f"{round_number}-{number:030}" for number in range(50)])
        await exceed_size(jobs)
    await exceed_size(jobs)
    jobs.maintain()

    assert (await jobs.driver.describe_queue(LISTS)).messages <= 3
    assert jobs.runner.job_index._database._value("SELECT count(*) FROM drops") <= 150
    assert is_dropped(await jobs.get(f"19-{0:030}"))
    assert not is_dropped(await jobs.get(f"0-{0:030}"))


@pytest.mark.parametrize(("limit", "value"), [("MAX_STEPS", 2), ("MAX_SECONDS", 0)])
async def test_a_purge_ends_although_it_cannot_list_all(jobs, monkeypatch, caplog, limit, value):
    monkeypatch.setattr(dropping, "STEP", 1)
    monkeypatch.setattr(dropping, limit, value)
    await jobs.send(*map(str, range(100)))

    assert await jobs.driver.purge_queue(QUEUE) == 100
    assert await jobs.claim() == []
    assert "too many jobs to list" in caplog.text


async def test_messages_that_are_no_lists_are_passed_over(jobs):
    await jobs.send("a")
    await purge(jobs)
    for body in (b"", b"[]", b'{"jobs":{"x":[1]}}', b"\xff"):
        await jobs.driver.send([jobs.batch(Record(body), queue=LISTS)])

    assert is_dropped(await jobs.get("a"))


async def test_the_lists_may_use_the_reserve_of_a_full_disk(open_jobs, any_step):
    jobs, _ = await filled(open_jobs)
    await purge(jobs)
    assert is_dropped(await jobs.get("0"))


async def test_a_purge_goes_without_lists_if_results_have_used_up_the_reserve(open_jobs, any_step, caplog):
    jobs, _ = await filled(open_jobs)
    with pytest.MonkeyPatch.context() as no_reserve:
        no_reserve.setattr(full_disk, "has_room", lambda *_: False)
        no_reserve.setattr(drops, "_encode", lambda _: bytes(50_000))
        await purge(jobs)

    assert (await jobs.driver.describe_queue(QUEUE)).messages == 0
    assert "will be unknown" in caplog.text
