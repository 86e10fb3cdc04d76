"""Upgrading a schema that 0.4.0 created and still uses, and repairing one that was copied or renamed."""

import asyncio
import sys

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging.drivers.postgresql import migrations
from openmessaging.model.jobs.table import JobWithdrawal, JobWrites
from openmessaging.model.jobs.types import JobState
from tests.drivers.postgresql.jobs import GROUP, QUEUE, message, open_jobs, update_of
from tests.drivers.postgresql.test_driver import take
from tests.drivers.postgresql.test_traps import transaction
from tests.released import FOURTH, environment, released, run
from tests.waiting import PATIENCE

OLD_CLIENT = """
import select, sys
import psycopg2
import openmessaging.blocking as oms

url = sys.argv[1]
dsn = url.removeprefix("oms:").partition("?")[0]
with oms.connect(url) as mq, mq.create_pull_consumer("orders", "g") as consumer:
    quick = psycopg2.connect(dsn)

    def expect(text):
        message = consumer.receive(30)
        assert message.text == text, message.text
        message.ack()

    def work():
        for options in ({}, {"delay": 0.01}, {"connection": quick}):
            with quick:
                mq.send("orders", "work", **options)
            expect("work")

    with psycopg2.connect(dsn) as slow:
        slow.cursor().execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        mq.send("orders", "before", connection=slow)
        print("ready", flush=True)
        while not select.select([sys.stdin], [], [], 0)[0]:
            work()
        work()
        mq.send("orders", "after", connection=slow)
    expect("before")
    expect("after")

with oms.connect(url) as restarted:
    restarted.send("orders", "again")
"""
TABLES = "SELECT string_agg(schemaname || '.' || tablename, ',') FROM pg_tables WHERE schemaname = current_schema"


@pytest.fixture
def granted_url(server, direct_url, schema, sql):
    """The URL of a role that was granted version 1, whose functions no other role may call."""
    sql(f"CREATE ROLE {schema} LOGIN PASSWORD 'x'")
    script = run(released(FOURTH), "-m", "openmessaging.drivers.postgresql", "--schema", schema, "--grant", schema)
    server.execute(script, role="oms")
    sql(f"REVOKE ALL ON ALL FUNCTIONS IN SCHEMA {schema} FROM PUBLIC")
    return direct_url.replace("oms@", f"{schema}:x@")


async def use(url):
    async with oms.connect(url) as mq, mq.create_pull_consumer("new") as consumer:
        await mq.send("new", b"", delay=0.01)
        await take(consumer, 1)


async def test_an_old_client_and_its_open_transaction_work_through_the_upgrade(granted_url, direct_url):
    pipe = asyncio.subprocess.PIPE
    old = await asyncio.create_subprocess_exec(
        sys.executable, "-c", OLD_CLIENT, granted_url, env=environment(released(FOURTH)), stdin=pipe, stdout=pipe
    )
    try:
        assert await old.stdout.readline() == b"ready\n"
        await use(direct_url)
    finally:
        await asyncio.wait_for(old.communicate(b"\n"), PATIENCE)

    assert old.returncode == 0
    await use(granted_url)


async def test_the_upgrade_takes_no_lock_that_a_writer_holds_or_needs(granted_url, server, dsn, schema, sql):
    [(tables,)] = sql(TABLES)
    async with transaction(dsn) as writer:
        await writer.execute(f"LOCK {tables} IN ROW EXCLUSIVE MODE; SELECT FROM {schema}.progress")
        server.execute(f"SET lock_timeout = '5s'; {migrations.script(schema, after=1)}", role="oms")


async def test_new_objects_get_the_owner_and_the_rights_of_the_old(granted_url, server, schema, sql):
    reader = f'"{schema} Reader"'
    sql(f"CREATE ROLE {reader}; GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {reader} WITH GRANT OPTION")
    rights = """
        SELECT relowner, acl::text FROM pg_class, unnest(relacl) acl
        WHERE relnamespace = current_schema::regnamespace AND relkind IN ('r', 'v')
        UNION SELECT proowner, acl::text FROM pg_proc, unnest(coalesce(proacl, acldefault('f', proowner))) acl
        WHERE pronamespace = current_schema::regnamespace ORDER BY 2
    """
    before = sql(rights)

    assert server.execute(f"BEGIN; {migrations.script(schema)} SELECT current_user; COMMIT") == "postgres"

    assert sql(rights) == before
    assert sql("SELECT has_table_privilege(%s, 'pending_floors', 'SELECT')", reader.strip('"')) == [(True,)]
    async with oms.connect(granted_url) as mq:
        assert [each for each in await (await mq.get_driver()).check_uses([]) if each.fatal] == []


async def test_a_role_that_may_not_upgrade_is_told_what_to_ask_for(granted_url, schema):
    with pytest.raises(oms.OMSRuntimeException, match=rf"1403.*upgraded from version 1.*owner.*--grant {schema}"):
        await use(granted_url)


async def test_a_schema_without_its_rows_gets_them_at_either_version(granted_url, direct_url, sql):
    for url in (direct_url, granted_url):
        [(tables,)] = sql(TABLES)
        sql(f"TRUNCATE {tables}")
        await use(url)
        assert sql("SELECT version FROM installation") == [(migrations.VERSION,)]


async def test_a_renamed_schema_works_under_its_new_name(direct_url, schema, sql):
    await use(direct_url)
    sql(f"ALTER SCHEMA {schema} RENAME TO {schema}_renamed")
    await use(f"{direct_url}_renamed")


async def errors_of_check(url):
    return [each.reason for each in await oms.App(url).check() if each.fatal]


async def test_a_check_says_whether_the_role_may_make_a_pending_upgrade(granted_url, direct_url, schema):
    need = f"the schema {schema} must be upgraded from version 1 to {migrations.VERSION}"

    assert await errors_of_check(granted_url) == [f"{need}, which the role {schema} may not do"]
    assert await errors_of_check(direct_url) == []


async def test_a_check_says_why_a_missing_schema_could_not_be_created(granted_url, server, direct_url, schema):
    server.execute(f"CREATE SCHEMA {schema}_used; CREATE TABLE {schema}_used.invoices ()", role="oms")

    [reason] = await errors_of_check(f"{granted_url}_new")
    assert "must be set up, which the role" in reason
    assert await errors_of_check(f"{direct_url}_used") == [f"the schema {schema}_used is in use for something else"]


async def test_a_check_does_not_repair_a_renamed_schema(direct_url, schema, sql):
    await use(direct_url)
    sql(f"ALTER SCHEMA {schema} RENAME TO {schema}_renamed")

    with pytest.raises(oms.OMSRuntimeException, match=r"was renamed.*`oms upgrade`"):
        await errors_of_check(f"{direct_url}_renamed")


async def test_jobs_of_version_2_can_be_run_now_and_withdrawn(server, direct_url, dsn, schema, sql, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(migrations, "VERSION", 2)
        async with open_jobs(direct_url) as jobs:
            await jobs.send(message("retrying"), message("waiting"))
            await jobs.claim(1)
            retry = update_of(jobs.claimed["retrying"], "retrying", delay_ms=3_600_000)
            [record] = retry.writes.records
            retry.writes.records = [replace(record, report=replace(record.report, delay_ms=retry.delay_ms))]
            await jobs.source.update([retry])
    assert sql("SELECT version FROM installation") == [(2,)]

    [(tables,)] = sql(TABLES)
    async with transaction(dsn) as writer:
        await writer.execute(f"LOCK {tables} IN ROW EXCLUSIVE MODE")
        server.execute(f"SET lock_timeout = '5s'; {migrations.script(schema, after=2)}", role="oms")

    async with open_jobs(direct_url) as jobs:
        withdrawal = JobWithdrawal("waiting", JobState.CANCELLED, None, 0, JobWrites())
        assert await jobs.table.withdraw(QUEUE, GROUP, [withdrawal]) == ["withdrawn"]
        assert await jobs.table.run_now(QUEUE, "retrying")
        assert await jobs.claim() == ["retrying"]
