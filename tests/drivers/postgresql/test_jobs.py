"""Jobs from SQL, and what the job table reads and leaves behind."""

import asyncio
from contextlib import closing

import psycopg2
import pytest
from pydantic import SecretStr

from openmessaging.drivers.postgresql.guest import Guest
from openmessaging.jobs import current_job, group
from tests.tasks.conftest import disconnect
from tests.tasks.portable_shop import shop_on
from tests.waiting import PATIENCE, calls_of, until_async


@pytest.fixture
def shop(url):
    return shop_on(url, "tasks")


async def test_a_trigger_enqueues_a_job_with_its_transaction(shop, sql, schema):
    async with shop.app:
        sql(f"""
            CREATE TABLE orders (id int);
            CREATE FUNCTION confirm() RETURNS trigger LANGUAGE plpgsql SET search_path = '' AS $$
            BEGIN
                PERFORM {schema}.enqueue('double', jsonb_build_array(NEW.id));
                RETURN NULL;
            END $$;
            CREATE TRIGGER confirm AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION confirm();
        """)
        sql("BEGIN; INSERT INTO orders VALUES (1); ROLLBACK")
        sql("INSERT INTO orders VALUES (21)")

        [(job_id,)] = sql("SELECT id FROM jobs")
        assert await shop.double.handle(job_id).aresult(PATIENCE) == 42

    shown = sql(f"SET search_path = ''; SELECT queue, task, state, attempt, args, kwargs, result FROM {schema}.jobs")
    assert shown == [("tasks", "double", "done", 1, [21], {}, 42)]
    assert sql("SELECT enqueued_at <= started_at AND started_at <= ended_at FROM jobs") == [(True,)]


@pytest.mark.parametrize("arguments", ["", ", unique_key => 'key', priority => 9"])
async def test_a_job_without_a_queue_runs_in_its_tasks_own(shop, sql, arguments):
    @shop.app.task(name="text", queue="texts")
    async def text():
        return "sent"

    async with shop.app:
        [(job_id,)] = sql(f"SELECT enqueue('text'{arguments})")
        assert await text.handle(job_id).aresult(PATIENCE) == "sent"

    assert sql("SELECT queue FROM jobs") == [("texts",)]


async def test_sql_and_python_share_unique_keys_and_ids(shop, sql):
    key = 'a "key"\n\x01 \\ / é😀'
    async with shop.app.sending():
        call = "SELECT enqueue('double', kwargs => '{\"n\": 1}', unique_key => %s, priority => 9, delay => '0.2 s')"
        [(job_id,)] = sql(call, key)
        assert sql(call, key) == [(job_id,)]
        assert (await shop.double.using(unique=key).aenqueue(2)).id == job_id

        await shop.double.using(job_id="taken").aenqueue(3)
        with pytest.raises(psycopg2.errors.UniqueViolation, match="there is a job taken, which is waiting"):
            sql("SELECT enqueue('double', job_id => 'taken')")

    async with shop.app:
        job = await shop.app.job(job_id, wait=PATIENCE)
        assert job.result == 2
        assert job.attempts[0].started_at >= job.due_at
        assert sql(call, key) != [(job_id,)]


@pytest.mark.parametrize(
    "wrong",
    [
        "args => '{}'",
        "args => NULL",
        "kwargs => '[]'",
        "queue => 'a/b'",
        "queue => 'no://q'",
        "priority => 11",
        "job_id => 'a/b'",
        "limit_key => ''",
    ],
)
async def test_a_wrong_argument_is_named(shop, sql, wrong):
    async with shop.app.sending():
        with pytest.raises(psycopg2.errors.InvalidParameterValue, match=f"the {wrong.split()[0]} of a job must be"):
            sql(f"SELECT enqueue('double', {wrong})")


async def test_the_view_shows_progress_and_no_secret_and_survives_any_body(shop, sql):
    @shop.app.task(name="log_in")
    async def log_in(password: SecretStr, *, user: str) -> SecretStr:
        current_job().progress({"step": 1})
        await shop.gate.wait()
        return password

    async with shop.app:
        await shop.app.send("tasks", b"\xff\0", properties={"task.name": "double"})
        handle = await log_in.aenqueue(SecretStr("hunter2"), user="ada")
        await until_async(lambda: sql("SELECT progress FROM jobs WHERE task = 'log_in'") == [({"step": 1},)])
        shop.gate.set()
        await handle.aresult(PATIENCE)

    shown = sql("SELECT task, state, args, kwargs, result FROM jobs ORDER BY task")
    assert shown == [("double", "failed", None, None, None), ("log_in", "done", None, {"user": "ada"}, None)]


async def test_ended_jobs_leave_nothing_in_any_table(url, sql):
    shop = shop_on(url, "tasks", keep_results=0.3)
    async with shop.app:
        await shop.double.using(unique=True).aenqueue(1)
        await (await group(shop.double.step(n) for n in range(5)).aenqueue()).aresult(PATIENCE)

        async def rows_left(table):
            await shop.app.send("other", b"")  # A client that writes cleans every second.
            return sql(f"SELECT * FROM {table}")

        for table in ("job_rows", "job_locks", "job_group_entries", "job_imports", "deliveries"):
            await until_async(lambda table=table: rows_left(table), lambda rows: not rows)


async def test_a_full_disk_costs_a_finished_job_no_attempt(shop, sql, caplog):
    async with shop.app:
        sql("""
            CREATE FUNCTION no_space() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
            CREATE TRIGGER no_space BEFORE UPDATE ON job_rows FOR EACH ROW WHEN (NEW.state = 'done')
            EXECUTE FUNCTION no_space();
        """)
        handle = await shop.double.aenqueue(1)
        await until_async(lambda: "cannot be sent" in caplog.text)

        sql("DROP TRIGGER no_space ON job_rows")
        job = await handle.ajob(PATIENCE)
    assert (job.state, job.attempt, shop.calls) == ("done", 1, [1])


async def test_senders_that_wait_for_a_key_in_an_open_transaction_hold_up_nothing(shop, dsn):
    async with shop.app:
        with closing(psycopg2.connect(dsn)) as connection:
            unique = shop.held.using(unique=True)
            first = await asyncio.to_thread(unique.using(connection=connection).enqueue, 1)
            waiting = asyncio.gather(*[unique.aenqueue(1) for _ in range(12)])

            assert await (await shop.double.step(1).then(shop.double).aenqueue()).aresult(PATIENCE) == 4
            assert not waiting.done()
            connection.commit()

        assert {each.id for each in await waiting} == {first.id}
        shop.gate.set()


QUESTIONS = [
    "get_job('default://tasks', 'known')",
    "get_job('default://tasks', 'unknown')",
    "enqueue('double', unique_key => random()::text, job_id => md5(random()::text))",
    "list_jobs('default://tasks', NULL, NULL, 1e15::bigint, '', 50)",
    "list_jobs('default://tasks', 'failed', NULL, 1e15::bigint, '', 50)",
    "list_jobs('default://tasks', NULL, 'rare', 1e15::bigint, '', 50)",
    "claim_jobs('default://tasks', 'tasks', 10, 1, 3600000, 0, 0, 'host:1')",
    "cancel_job('default://tasks', 'unknown')",
    "job_ready_in('default://tasks', NULL)",
    "jobs WHERE id = 'known'",
    "trim_before('default://plain', 0, 1)",
    "job_owners()",
    "clean_jobs()",
]


@pytest.mark.parametrize("statistics", ["", "ANALYZE"], ids=["no statistics", "statistics of empty tables"])
async def test_the_pages_that_a_call_reads_do_not_grow_with_the_jobs(shop, dsn, schema, statistics):
    async with shop.app:
        await (await shop.double.using(job_id="known").aenqueue(1)).aresult(PATIENCE)
        await shop.app.send("plain", b"")

    connection = psycopg2.connect(dsn, options=f"-c search_path={schema}")
    connection.autocommit = True
    cursor = connection.cursor()

    def pages_with(more_jobs):
        cursor.execute(
            "SELECT enqueue('double', unique_key => random()::text) FROM generate_series(1, %s)", [more_jobs]
        )
        cursor.execute("DO $$ BEGIN WHILE admit('default://tasks') LOOP END LOOP; END $$")

        pages = {}
        for question in QUESTIONS * 3:  # The first calls make the plans, and mark the dead entries of indexes.
            cursor.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT * FROM {question}")
            plan = cursor.fetchone()[0][0]["Plan"]
            pages[question] = plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]
        return pages

    try:
        cursor.execute(f"{statistics}; SELECT")
        pages_with(1)
        few = pages_with(1_000)
        many = pages_with(20_000)
    finally:
        connection.close()

    assert {
        question: (few[question], pages) for question, pages in many.items() if pages > 2 * few[question] + 10
    } == {}


async def test_a_busy_loop_enqueues_on_its_own_connection_behind_a_pooler(pooled_url, sql):
    shop = shop_on(pooled_url, "tasks")
    with calls_of(Guest, "value") as statements:
        count = 0
        while statements.call_count < 3:
            await shop.double.aenqueue(count)
            count += 1

    disconnect(shop.app)
    assert sql("SELECT count(*) FROM jobs") == [(count,)]
