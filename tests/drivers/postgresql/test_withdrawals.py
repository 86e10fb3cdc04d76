"""What withdrawing, marks and deadlines do to the tables, beside other groups and open transactions."""

import asyncio

import pytest

from openmessaging.drivers.postgresql.jobs.codec import to_enqueue
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.table import JobWithdrawal, JobWrites, MessageWrite, NoteWrite
from openmessaging.model.jobs.types import JobState, TaskLimit
from openmessaging.model.spi import SubscriptionSpec
from tests.drivers.postgresql.jobs import GROUP, QUEUE, SPEC, id_of, message, open_jobs
from tests.drivers.postgresql.test_traps import transaction

HOUR_MS = 3_600_000
SUBJECT = "workflow:w.open"


async def withdraw(jobs, *job_ids, keep_ms=HOUR_MS):
    withdrawals = [JobWithdrawal(job_id, JobState.CANCELLED, None, keep_ms, JobWrites()) for job_id in job_ids]
    return await jobs.table.withdraw(QUEUE, GROUP, withdrawals)


async def send_and_withdraw(jobs, count):
    ids = [str(number) for number in range(count)]
    await jobs.send(*map(message, ids))
    for start in range(0, count, 200):
        assert set(await withdraw(jobs, *ids[start : start + 200])) == {"withdrawn"}


def delayed(job_id):
    return MessageWrite(QUEUE, message(job_id).record, HOUR_MS)


def marks(*names):
    return [NoteWrite(QUEUE, f"{SUBJECT}/{name}", b"{}") for name in names]


async def write(jobs, **writes):
    await jobs.table.enqueue(QUEUE, GROUP, [JobWrites(**writes)], JobConditions())


async def test_a_withdrawn_message_stays_hidden_after_its_id_is_used_again(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(message("ahead"), message("a", call=b'{"args":[1]}'))
        assert await withdraw(jobs, "a", keep_ms=0) == ["withdrawn"]
        await jobs.send(message("a", call=b'{"args":[2]}'))

        assert await jobs.claim() == ["ahead", "a"]
        assert jobs.claimed["a"].record.data == b'{"args":[2]}'

        await jobs.report("ahead")
        await jobs.report("a")
        sql("SELECT clean(%s)", QUEUE)
        assert sql("SELECT count(*) FROM job_tombstones") == [(0,)]


async def test_a_cancelled_job_that_a_worker_has_claimed_is_left_to_it(url):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"))
        await jobs.table.cancel(QUEUE, "a")
        await jobs.claim()

        assert await withdraw(jobs, "a") == ["deliverable"]


async def test_only_a_cancellation_ends_a_lapsed_lease(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"))
        await jobs.claim()
        sql("UPDATE deliveries SET visible_ms = 1")
        expiry = JobWithdrawal("a", JobState.FAILED, "too late", HOUR_MS, JobWrites())
        assert await withdraw(jobs, "a") == ["deliverable"]  # The last part of its lease has not passed.

        sql("UPDATE job_rows SET leased_until_ms = 1")
        assert await jobs.table.withdraw(QUEUE, GROUP, [expiry]) == ["deliverable"]
        assert await withdraw(jobs, "a", "a") == ["withdrawn", "over"]

        assert sql("SELECT count(*) FROM deliveries") == [(0,)]
        assert sql("SELECT count(*) FROM job_tombstones") == [(0,)]


async def test_delayed_and_retrying_messages_are_removed_at_once(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(message("retrying"), delayed("delayed"))
        await jobs.claim()
        await jobs.report("retrying", "retrying", delay_ms=HOUR_MS)

        assert await withdraw(jobs, "retrying", "delayed") == ["withdrawn"] * 2
        for table in ("pending", "deliveries", "job_waits", "job_tombstones"):
            assert sql(f"SELECT count(*) FROM {table}") == [(0,)], table


async def test_another_group_still_gets_a_delayed_message(url, sql):
    async with open_jobs(url) as jobs:
        other = await jobs.table.subscribe(SubscriptionSpec(QUEUE, "audit", SPEC.config))
        await jobs.send(delayed("a"))
        assert await withdraw(jobs, "a") == ["withdrawn"]

        sql("SELECT reschedule_message(queue, message_id, now_ms()) FROM pending")
        assert await jobs.claim() == []
        assert sql("SELECT jsonb_array_length(leased) FROM lease(%s, 'audit', 9, 1000, 1, false)", QUEUE) == [(1,)]
        await other.close()


async def test_a_plain_consumer_of_the_owner_gets_no_withdrawn_message(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"), message("b"))
        await withdraw(jobs, "b")

        assert sql("SELECT leased FROM lease(%s, %s, 9, 1000, 1, false)", QUEUE, GROUP) == [([[0, 0, 1]],)]


async def test_withdrawing_front_first_leaves_the_group_no_lag(url, sql):
    async with open_jobs(url) as jobs:
        await send_and_withdraw(jobs, 1500)

        assert sql("SELECT info->'lag' FROM describe_groups(%s, NULL) info", QUEUE) == [(0,)]


async def test_the_first_worker_begins_behind_what_was_withdrawn(url, sql):
    async with open_jobs(url) as jobs:
        sql("SELECT delete_group(%s, %s)", QUEUE, GROUP)
        await send_and_withdraw(jobs, 1500)
        assert sql("SELECT next_offset FROM job_fronts") == [(1500,)]

        await jobs.send(message("new"))
        source = await jobs.table.subscribe(SPEC)
        assert [id_of(job) for job in await source.claim(1, "host:1")] == ["new"]
        await source.close()


@pytest.mark.parametrize("first", [0, 1])
async def test_withdrawn_jobs_behind_a_limit_delay_no_later_one(url, sql, first):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": TaskLimit(concurrency=1)})
        ids = [str(number) for number in range(200)]
        await jobs.send(message("running"), *map(message, ids), message("later"))
        assert await jobs.claim() == ["running"]

        assert set(await withdraw(jobs, *ids[first:])) == {"withdrawn"}
        await jobs.report("running")
        for job_id in [*ids[:first], "later"]:
            assert await jobs.claim() == [job_id]
            await jobs.report(job_id)

        for table in ("deliveries", "job_lane_entries", "job_lanes", "job_places"):
            assert sql(f"SELECT count(*) FROM {table}") == [(0,)], table


async def test_beside_side_queues_a_job_is_only_cancelled(url, sql):
    async with open_jobs(url) as jobs:
        sql("SELECT add_queue(%s, 1, '{}')", f"{QUEUE}.{GROUP}.job-states")
        await jobs.send(message("a"))

        assert await withdraw(jobs, "a") == ["deliverable"]
        assert await jobs.claim() == ["a"]
        assert jobs.claimed["a"].is_cancelled


async def test_only_the_newest_claim_gives_its_turn_back(url, sql):
    async with open_jobs(url) as jobs:
        sql("UPDATE groups SET rate_limit = 0.001")
        await jobs.send(*map(message, "abcd"))
        assert await jobs.claim() == ["a"]
        await jobs.report("a", "cancelled", skipped=True)
        assert await jobs.claim() == ["b"]

        sql("UPDATE groups SET last_turn_ms = 0")
        assert await jobs.claim() == ["c"]
        await jobs.report("b", "cancelled", skipped=True)
        assert await jobs.claim() == []


async def test_an_open_transaction_with_marks_holds_up_nobody(url, dsn, schema):
    async with open_jobs(url) as jobs:
        await write(jobs, notes=marks("a"))
        request = to_enqueue(QUEUE, GROUP, [JobWrites(notes=marks("b", "c"))], JobConditions())

        async with transaction(dsn) as connection:
            await connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            await write(jobs, notes=marks("d"))
            await connection.execute(f"SELECT {schema}.enqueue_in_transaction($1)", request)
            await write(jobs, deleted_notes=marks("a"))
            assert (await jobs.table.notes(QUEUE, SUBJECT, -1)).total == 1

        assert (await jobs.table.notes(QUEUE, SUBJECT, -1)).total == 3


async def test_overlapping_writers_count_right_and_leave_nothing(url, sql):
    async with open_jobs(url) as jobs:
        names = range(100)
        await asyncio.gather(*(write(jobs, notes=marks(name)) for name in names))
        assert (await jobs.table.notes(QUEUE, SUBJECT, -1)).total == len(names)

        await asyncio.gather(*(write(jobs, deleted_notes=marks(name)) for name in names))
        sql("SELECT clean_jobs()")
        assert sql("SELECT count(*) FROM job_mark_counts") == [(0,)]


async def test_only_a_job_with_a_ttl_has_a_deadline_and_only_until_its_end(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(message("plain"), message("late", call=b'{"ttl":1}'))
        sql("SELECT clean_jobs()")
        assert sql("SELECT job_id FROM job_deadlines") == [("late",)]
        assert await jobs.table.expired(QUEUE, 10) == ["late"]

        await withdraw(jobs, "late")
        assert await jobs.table.expired(QUEUE, 10) == []
        sql("UPDATE job_deadlines SET review_ms = 1; SELECT clean_jobs()")
        assert sql("SELECT job_id FROM job_deadlines") == []


async def test_a_retrying_job_that_is_run_now_keeps_its_attempts(url):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"), delayed("b"))
        await jobs.claim()
        await jobs.report("a", "retrying", delay_ms=HOUR_MS)

        assert [await jobs.table.run_now(QUEUE, job_id) for job_id in "abc"] == [True, True, False]
        assert sorted(await jobs.claim()) == ["a", "b"]
        assert jobs.claimed["a"].attempt == 2


@pytest.mark.parametrize("limit", [None, TaskLimit(concurrency=8)], ids=["plain", "limited"])
async def test_a_job_goes_to_a_worker_or_is_withdrawn_but_never_both(url, limit):
    ids = [str(number) for number in range(300)]
    claimed = []
    withdrawn = []

    async def work(jobs):
        while len(claimed) + len(withdrawn) < len(ids):
            for job_id in await jobs.claim(3):
                claimed.append(job_id)
                await jobs.report(job_id)

    async def withdraw_all(jobs):
        for start in range(0, len(ids), 10):
            batch = ids[start : start + 10]
            statuses = await withdraw(jobs, *batch)
            withdrawn.extend(job_id for job_id, status in zip(batch, statuses, strict=True) if status == "withdrawn")

    async with open_jobs(url) as jobs, open_jobs(url) as first, open_jobs(url) as second:
        await jobs.source.declare_limits({"sync": limit})
        await jobs.send(*map(message, ids))
        await asyncio.gather(work(first), work(second), withdraw_all(jobs))

        assert await jobs.claim() == []
    assert sorted(claimed + withdrawn) == sorted(ids)
