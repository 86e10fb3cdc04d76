"""The known traps of queues in PostgreSQL: commit order, notifications, lost answers and dead rows."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import asyncpg
import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers import polling
from openmessaging.drivers.postgresql import checks, cleaner
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.model.batch import encode_own
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.testing.servers import Postgresql
from tests.drivers.postgresql.test_driver import send_all, take
from tests.waiting import ENDLESS, PATIENCE, calls_of, until_async

ORDERS = "default://orders"


def batch(*bodies, key=None, priority=None):
    records = [Record(str(each).encode(), key, None, {"messageId": "0" * 32, "bornTimestamp": 1}) for each in bodies]
    return OutgoingBatch(ORDERS, 0, encode_own(records, 1), priority)


@asynccontextmanager
async def transaction(dsn, **options):
    connection = await asyncpg.connect(dsn, **options)
    try:
        async with connection.transaction(isolation="repeatable_read"):
            yield connection
    finally:
        await connection.close()


async def test_an_open_transaction_blocks_no_sender_and_its_late_commit_is_not_skipped(url, dsn):
    async with oms.connect(url) as mq, mq.create_pull_consumer("orders") as consumer:
        driver = await mq.get_driver()
        async with transaction(dsn) as slow:
            await slow.execute(*await driver.send_statement([batch("late")]))
            async with transaction(dsn) as quick:
                await quick.execute(*await driver.send_statement([batch("quick")]))
            await mq.send("orders", "plain")
            assert [each.text for each in await take(consumer, 2)] == ["quick", "plain"]
        assert [(each.text, each.offset) for each in await take(consumer, 1)] == [("late", 2)]


async def test_a_send_does_not_overtake_a_large_committed_transaction(url, dsn):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        async with transaction(dsn) as connection:
            await connection.execute(*await driver.send_statement([batch(*range(11_000))]))
        await mq.send("orders", "last")
        assert (await driver.describe_queue(ORDERS)).offsets == [(0, 11_001)]
        (found,) = await driver.read(ORDERS, 0, 11_000, 9)
        assert [each.data for each in found.records] == [b"last"]


@pytest.mark.parametrize("way", ["notification", "poll"])
async def test_an_idle_consumer_is_woken_by_either(direct_url, monkeypatch, sql, schema, way):
    if way == "notification":
        monkeypatch.setattr(polling, "INTERVAL", ENDLESS)
    else:
        monkeypatch.setattr(polling.Poller, "wake", lambda *_: None)
    async with oms.connect(direct_url) as mq, oms.connect(direct_url) as other:
        with calls_of(polling.Watch, "wake") as answers:
            subscription = await (await mq.get_driver()).subscribe(SubscriptionSpec(ORDERS, "g", GroupConfig()))
            fetch = asyncio.create_task(subscription.fetch(1, 1, ENDLESS))
            await until_async(lambda: sum(call.args[1:] == (None,) for call in answers.call_args_list) >= 2)
        await other.send("orders", b"")
        assert await asyncio.wait_for(fetch, PATIENCE)


async def test_idle_consumers_share_one_poll(url, monkeypatch):
    monkeypatch.setattr(polling, "INTERVAL", 0.02)
    async with oms.connect(url) as mq, AsyncExitStack() as stack:
        driver = await mq.get_driver()
        subscriptions = [await driver.subscribe(SubscriptionSpec(f"{ORDERS}{n}", "g", GroupConfig())) for n in range(9)]
        for each in subscriptions:
            stack.push_async_callback(each.close)
        with calls_of(Pool, "call") as calls:
            for _ in range(10):
                await asyncio.gather(*(each.fetch(1, 1, 0.05) for each in subscriptions))
        # Each looks at first, and perhaps again for the notification of its own joining.
        assert sum(call.args[1] == "lease" for call in calls.call_args_list) <= 2 * len(subscriptions)


async def test_a_lost_answer_neither_doubles_a_send_nor_hides_a_message(server, direct_url, sql, monkeypatch):
    # Only the call under test may lose its answer, on a connection that has prepared it.
    monkeypatch.setattr(cleaner, "BUSY_INTERVAL", ENDLESS)
    monkeypatch.setattr(polling, "INTERVAL", ENDLESS)
    monkeypatch.setattr("openmessaging.drivers.postgresql.dialer.MAX_CONNECTIONS", 1)

    async def unanswered(call, effect):
        proxy.drops_responses = True
        task = asyncio.ensure_future(call)
        await until_async(lambda: sql(effect))
        proxy.cut()
        proxy.drops_responses = False
        return await task

    async with (
        Proxy("127.0.0.1", server.database_port) as proxy,
        oms.connect(direct_url.replace(f":{server.database_port}/", f":{proxy.port}/")) as mq,
    ):
        await mq.send("orders", b"")
        assert (await unanswered(mq.send("orders", b""), "SELECT 1 FROM messages OFFSET 1")).offset == 1
        spec = SubscriptionSpec(ORDERS, "g", GroupConfig(invisible_time=3600))
        subscription = await (await mq.get_driver()).subscribe(spec)
        await subscription.fetch(1, 1, PATIENCE)
        (second,) = await unanswered(subscription.fetch(9, 9, PATIENCE), "SELECT 1 FROM deliveries OFFSET 1")
        assert ([each.headers["offset"] for each in second.records], second.attempt) == ([1], 1)


@pytest.mark.system("postgresql")
async def test_a_lease_outlasts_a_crash_so_that_its_acknowledgement_counts():
    own = Postgresql()
    own.settings = ("--wal_writer_delay=10s",)
    with own:
        async with oms.connect(own.url) as mq, mq.create_pull_consumer("orders", "g", invisible_time=3600) as consumer:
            await mq.send("orders", b"")
            message = await consumer.receive(PATIENCE)
            own.restart()
            await message.ack()
            await consumer.flush()
            assert (await mq.resource_manager().describe_group("orders", "g")).lag == 0


async def test_two_consumers_that_give_up_on_a_message_leave_one_dead_letter(url, sql):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        await mq.send("orders", b"")
        held = []
        for _ in range(2):
            sql("UPDATE deliveries SET visible_ms = 0; UPDATE cursors SET due_ms = 0")
            subscription = await driver.subscribe(SubscriptionSpec(ORDERS, "g", GroupConfig(invisible_time=3600)))
            held.append((subscription, *await subscription.fetch(1, 1, PATIENCE)))
        for subscription, delivery in held:
            subscription.reject(delivery.lease_id, None, "broken")
            await subscription.flush()
        assert (await driver.describe_queue(f"{ORDERS}.g.dead-letter")).messages == 1


async def test_a_client_works_with_the_one_connection_that_its_role_may_have(server, direct_url, sql, schema):
    sql(f"CREATE ROLE {schema} LOGIN PASSWORD 'x' CONNECTION LIMIT 1 IN ROLE oms")
    url = direct_url.replace("oms@", f"{schema}:x@")
    async with oms.connect(url) as mq, mq.create_pull_consumer("orders") as consumer:
        for _ in range(2):
            assert await consumer.receive(0) is None
            sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", schema)
            await asyncio.gather(mq.send("orders", b""), take(consumer, 1))


async def test_a_strict_default_isolation_does_not_reach_the_driver(direct_url, sql):
    sql("ALTER ROLE oms SET default_transaction_isolation = serializable")
    try:
        async with oms.connect(direct_url) as mq:
            assert await (await mq.get_driver())._pool.query("SHOW transaction_isolation") == [("read committed",)]
    finally:
        sql("ALTER ROLE oms RESET default_transaction_isolation")


async def test_a_long_transaction_is_reported_and_its_dead_rows_are_freed_after_it(
    direct_url, dsn, sql, caplog, monkeypatch
):
    for name, value in {"BUSY_INTERVAL": 0.05, "IDLE_INTERVAL": 0.05, "DEAD_ROWS": 100, "REPORT_AFTER": 0}.items():
        monkeypatch.setattr(cleaner, name, value)
    monkeypatch.setattr(checks, "OLD_TRANSACTION", 3)
    async with oms.connect(direct_url) as mq, mq.create_pull_consumer("orders") as consumer:
        sql("ALTER TABLE messages SET (autovacuum_enabled = off)")
        async with transaction(dsn, server_settings={"application_name": "report"}) as report:
            await report.execute("SELECT pg_current_xact_id()")
            await send_all(mq, "orders", range(500))
            await take(consumer, 500)
            await until_async(lambda: "application 'report'" in caplog.text)
            (problem,) = await (await mq.get_driver()).check_uses([])
            assert "application 'report'" in problem.reason
        counts = "SELECT n_tup_del, n_dead_tup <= 100 FROM pg_stat_user_tables WHERE relid = 'messages'::regclass"
        await until_async(lambda: sql(counts), [(500, True)].__eq__)
