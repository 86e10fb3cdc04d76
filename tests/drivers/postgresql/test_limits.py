"""The lanes of PostgreSQL's job table: their turns, their wake-ups, and each way in which a place is freed."""

import asyncio
from contextlib import closing

import psycopg2
import pytest

import openmessaging as oms
from openmessaging.drivers.postgresql.jobs.codec import to_updates
from openmessaging.model.jobs.types import LimitUsage, TaskLimit
from tests.drivers.postgresql.jobs import GROUP, QUEUE, SPEC, message, open_jobs, update_of
from tests.waiting import PATIENCE, until_async

ONE_AT_A_TIME = TaskLimit(by_key=True, concurrency=1)
ONE_AN_HOUR = TaskLimit(by_key=True, starts=1, period_ms=3_600_000)
GENEROUS = TaskLimit(by_key=True, concurrency=1000, starts=10**6, period_ms=3_600_000)
TABLES = ["job_lanes", "job_lane_entries", "job_places", "job_freed_places", "job_starts"]
GROUP_TABLES = ["job_limits", "job_limited_groups", "job_rounds"]


def keyed(ids, **options):
    """Return messages whose keys are the first letters of their ids."""
    return [message(job_id, job_id[0], **options) for job_id in ids.split()]


def ready_in(sql):
    return sql("SELECT ready_in(%s, %s)", QUEUE, GROUP)[0][0]


def tables_with_rows(sql, tables):
    sql("SELECT clean_jobs()")
    return [table for table in tables if sql(f"SELECT 1 FROM {table}")]


@pytest.mark.parametrize("batch", [1, 9])
async def test_lanes_take_turns_and_other_jobs_get_every_other_one(url, batch):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": GENEROUS})
        await jobs.send(*keyed("a1 a2 a3 b1 b2 c1"), *keyed("x1 x2", task="other"), *keyed("c0", priority=9))

        claimed = [job_id for _ in range(9) for job_id in await jobs.claim(batch)]
        assert " ".join(claimed) == "c0 a1 x1 b1 x2 c1 a2 b2 a3"


async def test_a_low_priority_does_not_starve(url):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": GENEROUS})
        await jobs.send(message("low", "a", priority=1), *[message(str(n), "a") for n in range(30)])

        assert [await jobs.claim(1) for _ in range(21)][-1] == ["low"]


async def test_a_message_without_a_valid_key_has_no_lane(url):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        keys = [None, "", "a\n", "a" * 129, 7] * 2
        await jobs.send(*[message(str(n), key) for n, key in enumerate(keys)])

        assert len(await jobs.claim()) == len(keys)


async def test_a_job_from_sql_counts_against_its_key(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        sql("SELECT enqueue('sync', job_id => 'first', limit_key => 'é')")
        await jobs.send(message("second", "é"))

        assert await jobs.claim() == ["first"]
        assert await jobs.table.limit_usage(QUEUE, "sync", "é") == LimitUsage(ONE_AT_A_TIME, running=1)
        assert await jobs.table.limit_usage(QUEUE, "other", "é") is None


@pytest.mark.parametrize("earlier", [None, TaskLimit(concurrency=1)], ids=["first limit", "changed limit"])
async def test_keys_behind_a_backlog_start_in_the_first_round(url, sql, earlier):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": earlier})
        await jobs.send(*[message(f"a{n}", "a") for n in range(4500)], *keyed("b1 c1"))
        assert await until_async(lambda: jobs.claim(1)) == ["a0"]

        await jobs.source.declare_limits({"sync": GENEROUS})
        assert await until_async(lambda: jobs.claim(4)) == ["a1", "b1", "c1", "a2"]


async def test_lanes_do_not_wait_for_ever_while_senders_outrun_the_claims(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        await jobs.send(message("x", task="other"), *[message(f"a{n}", "a") for n in range(4500)])
        assert await jobs.claim() == ["x"]

        sql("UPDATE job_limited_groups SET steps_behind = 500")
        assert await jobs.claim() == ["a0"]


@pytest.mark.parametrize("limit", [ONE_AT_A_TIME, ONE_AN_HOUR], ids=["place", "start"])
async def test_only_a_freed_place_or_start_notifies_workers(url, dsn, schema, sql, limit):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": limit})
        await jobs.send(*keyed("a1 a2 b1"))
        assert await jobs.claim() == ["a1", "b1"]

        with closing(psycopg2.connect(dsn)) as listener:
            listener.autocommit = True
            listener.cursor().execute(f"LISTEN {schema}")

            await jobs.report("a1", "running")
            await jobs.report("b1")
            assert ready_in(sql) > PATIENCE * 1000

            sql(f"NOTIFY {schema}, 'nothing so far'")
            await jobs.report("a1", "cancelled", skipped=True)
            await until_async(lambda: listener.poll() or len(listener.notifies) >= 2)
            assert [each.payload for each in listener.notifies] == ["nothing so far", QUEUE]

        assert ready_in(sql) == 0
        assert await jobs.claim() == ["a2"]


async def test_a_worker_wakes_when_the_rate_allows_a_start(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": TaskLimit(starts=1, period_ms=320)})
        await jobs.send(*keyed("a1 b1"))
        [(before_ms,)] = sql("SELECT now_ms()")

        claims = 0
        while len(jobs.claimed) < 2:
            await asyncio.wait_for(jobs.source.wait_for_jobs(), PATIENCE)
            claims += 1
            for job_id in await jobs.claim():
                await jobs.report(job_id)

        assert claims <= 6
        assert (await jobs.table.get(QUEUE, "b1", 0)).attempts[0].started_ms >= before_ms + 320
        await until_async(lambda: not tables_with_rows(sql, TABLES))


async def test_a_lease_that_ends_during_the_first_declaration_keeps_no_place(url, dsn, schema, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(*keyed("a1 a2"))
        await jobs.claim(1)
        updates = to_updates([update_of(jobs.claimed["a1"], "done")], GROUP, None)

        with closing(psycopg2.connect(dsn)) as worker:
            worker.cursor().execute(f"SELECT {schema}.update_jobs(%s, %s, %s, %s, %s, 0, 0)", [QUEUE, GROUP, *updates])
            declaring = asyncio.create_task(jobs.source.declare_limits({"sync": ONE_AT_A_TIME}))
            await until_async(lambda: declaring.done() or sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
            worker.commit()

        await declaring
        assert await jobs.claim() == ["a2"]


async def test_a_purge_that_waits_for_a_claim_holds_none_of_its_jobs(url, dsn, schema, sql):
    async with open_jobs(url) as jobs:
        await jobs.send(*keyed("a1"))

        with closing(psycopg2.connect(dsn, options=f"-c search_path={schema}")) as worker:
            worker.cursor().execute("SELECT lock_group(%s, %s)", [QUEUE, GROUP])
            purging = asyncio.create_task(jobs.driver.purge_queue(QUEUE))
            await until_async(lambda: sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
            worker.cursor().execute("SELECT FROM job_rows FOR UPDATE NOWAIT")

        assert await purging == 1


async def test_no_lane_is_missed_after_the_clock_was_set_back(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        await jobs.send(*keyed("a1 a2"))
        await jobs.claim()

        sql("UPDATE job_rounds SET first_turn[1] = first_turn[1] + 3600000")
        await jobs.report("a1")
        assert await jobs.claim() == ["a2"]


async def test_a_plain_consumer_gets_the_jobs_in_lanes_and_keeps_their_limit(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        await jobs.send(*keyed("a1 a2 a3"))
        await jobs.claim()
        await jobs.report("a1")

        async with oms.connect(url) as mq, mq.create_pull_consumer("tasks", group=GROUP) as consumer:
            for expected in ("a2", "a3"):
                received = await consumer.receive(timeout=PATIENCE)
                assert received.properties["task.id"] == expected
                assert await jobs.claim() == []
                await received.ack()

        assert tables_with_rows(sql, TABLES) == []


@pytest.mark.parametrize("deleted", ["group", "queue"])
async def test_limits_go_with_their_group_and_return_with_the_next_claim(url, sql, deleted):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        await jobs.send(*keyed("a1 a2"))
        await jobs.claim()

        await (jobs.driver.delete_group(QUEUE, GROUP) if deleted == "group" else jobs.driver.delete_queue(QUEUE))
        assert tables_with_rows(sql, TABLES + GROUP_TABLES) == []

        await (await jobs.table.subscribe(SPEC)).close()
        await jobs.send(*keyed("a3 a4"))
        assert len(await jobs.claim()) == 1


async def test_a_group_whose_last_limit_is_removed_keeps_no_lanes(url, sql):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": ONE_AT_A_TIME})
        await jobs.send(*keyed("a1 a2 a3"))
        await jobs.claim()

        await jobs.source.declare_limits({"sync": None})
        assert await jobs.claim(1) + await jobs.claim(1) == ["a2", "a3"]
        assert tables_with_rows(sql, TABLES + GROUP_TABLES) == []


@pytest.mark.slow
@pytest.mark.parametrize("statistics", ["", "ANALYZE"], ids=["no statistics", "statistics of small tables"])
async def test_the_pages_that_a_claim_reads_do_not_grow_with_the_keys(url, dsn, schema, statistics):
    async with open_jobs(url) as jobs:
        await jobs.source.declare_limits({"sync": GENEROUS})
        claim = f"SELECT * FROM claim_jobs('{QUEUE}', '{GROUP}', 10, 1, 3600000, 0, 0, 'host:1')"

        async def pages_with(count, keys):
            await jobs.send(*[message(f"{count}-{n}", str(n % keys)) for n in range(count)])
            await until_async(lambda: jobs.claim(1))

            for _ in range(3):  # The first calls make the plans, and mark the dead entries of indexes.
                cursor.execute("SELECT enqueue('sync', limit_key => '1'), enqueue('other')")
                cursor.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {claim}")
            plan = cursor.fetchone()[0][0]["Plan"]
            return plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]

        with closing(psycopg2.connect(dsn, options=f"-c search_path={schema}")) as connection:
            connection.autocommit = True
            cursor = connection.cursor()

            await pages_with(40, keys=10)
            if statistics:  # Beside another statement, it would lock the tables of all tests in one transaction.
                cursor.execute(statistics)
            await pages_with(41, keys=10)
            few = await pages_with(1_000, keys=10)
            many = await pages_with(20_000, keys=20_000)

        assert many < 1.5 * few
