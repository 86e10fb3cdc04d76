"""The pool: its bound, its fairness, and servers that are down, read-only or silent."""

import asyncio
import re
import socket
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.postgresql import connection, database, liveness
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.dialer import Dialer
from openmessaging.runtime.drivers import resolve
from tests.drivers.postgresql.test_driver import take
from tests.drivers.postgresql.test_traps import ORDERS, transaction
from tests.waiting import ENDLESS, PATIENCE, calls_of, until_async

BACKEND = "SELECT pg_backend_pid()"
LOCK_WAITS = "SELECT pid FROM pg_locks WHERE NOT granted"


@asynccontextmanager
async def pool_of(url):
    """A pool whose time-out never helps."""
    point = resolve(url)
    opened = await database.open_database(Dialer(point, point.attributes()), point.options["schema"], ENDLESS)
    pool = Pool(opened, ENDLESS)
    try:
        async with asyncio.timeout(PATIENCE):
            yield pool
    finally:
        await pool.close()


def through(url, *ports):
    return re.sub(r"127\.0\.0\.1:\d+", ",".join(f"127.0.0.1:{port}" for port in ports), url)


@pytest.fixture
def proxy(server):
    with Proxy("127.0.0.1", server.port) as started:
        yield started


@pytest.mark.parametrize("bound", [1, 2])
async def test_a_busy_client_keeps_to_its_connections(direct_url, monkeypatch, bound):
    dial = Dialer.dial
    connections = []
    counts = []

    async def counted(*arguments, **named):
        connections.append(made := await dial(*arguments, **named))
        counts.append(sum(not each.is_closed() for each in connections))
        return made

    async def use(queue):
        async with mq.create_pull_consumer(queue) as consumer:
            await asyncio.gather(take(consumer, 5), *(mq.send(queue, number) for number in range(5)))

    monkeypatch.setattr(Dialer, "dial", counted)
    async with oms.connect(f"{direct_url}&max_connections={bound}") as mq:
        await asyncio.gather(*map(use, "abcdef"))
    assert max(counts) == bound


@pytest.mark.parametrize("bound", [1, 4])
@pytest.mark.parametrize("way", ["direct", "pooled"])
async def test_statements_that_wait_for_a_row_lock_starve_no_other(direct_url, pooled_url, dsn, sql, way, bound):
    url = direct_url if way == "direct" else pooled_url
    async with pool_of(f"{url}&max_connections={bound}") as pool:
        await pool.call("lock_queue", ORDERS, 1)

        async with transaction(dsn) as application:
            await application.execute(f"SELECT FROM {pool.schema}.queues FOR UPDATE")
            blocked = asyncio.gather(*(pool.call("lock_queue", ORDERS, 1) for _ in range(500)))
            await until_async(lambda: sql(LOCK_WAITS))
            assert await pool.query("SELECT 1") == [(1,)]

        assert len(await blocked) == 500


async def test_a_cancelled_call_keeps_its_connection_and_one_that_waits_is_not_run(direct_url):
    async with pool_of(f"{direct_url}&max_connections=1") as pool:
        backend = await pool.query(BACKEND)
        calls = [asyncio.create_task(pool.call("lock_queue", f"default://{name}", 1)) for name in "ab"]
        await asyncio.sleep(0)
        for call in calls:
            call.cancel()

        assert await pool.query(BACKEND) == backend
        assert await pool.query("SELECT name FROM {schema}.queues") == [("default://a",)]


async def test_closing_fails_running_and_waiting_statements(direct_url):
    async with pool_of(f"{direct_url}&max_connections=1") as pool:
        await pool.query(BACKEND)
        calls = asyncio.gather(pool.query(BACKEND), pool.query(BACKEND), return_exceptions=True)
        await asyncio.sleep(0)
    assert [each.code for each in await calls] == [1504, 1503]


async def test_a_long_statement_on_a_healthy_server_is_not_cut(url):
    async with pool_of(f"{url}&max_connections=1") as pool:
        assert await pool.query("SELECT pg_sleep($1)", 3 * liveness.PING_TIMEOUT, repeat=False)


async def test_a_silent_host_is_left_for_one_that_takes_writes(server, url, proxy):
    both = through(url, proxy.port, server.port)
    async with pool_of(f"{both}&max_connections=1") as pool:
        await pool.query(BACKEND)
        proxy.hold()
        assert await pool.query(BACKEND)

    async with pool_of(both) as started_later:
        assert await started_later.query(BACKEND)


@pytest.mark.parametrize("is_connected", [False, True])
async def test_a_server_that_returns_without_its_connections_is_found(url, proxy, is_connected):
    async with pool_of(through(url, proxy.port)) as pool:
        if is_connected:
            await pool.query(BACKEND)

        proxy.drops_requests = True
        with calls_of(connection, "is_silent") as pings:
            call = asyncio.create_task(pool.query(BACKEND))
            await until_async(lambda: pings.call_count > 1)
        proxy.drops_requests = False

        assert await call


async def test_a_frozen_server_keeps_its_statements(url, proxy):
    async with pool_of(through(url, proxy.port)) as pool:
        await pool.query(BACKEND)

        proxy.hold()
        with calls_of(connection, "is_silent") as pings:
            call = asyncio.create_task(pool.query(BACKEND, repeat=False))
            await until_async(lambda: pings.call_count > 1)
        proxy.flow()

        assert await call


async def test_connections_have_tcp_keepalive_and_the_servers_spelling_of_the_encoding(pooled_url):
    async with pool_of(pooled_url) as pool:
        source = await pool.query("SELECT source FROM pg_settings WHERE name = 'client_encoding'")
        assert source != [("session",)]

        stream = pool._sessions[0].connection._transport.get_extra_info("socket")
        assert stream.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


async def test_the_first_call_waits_for_the_server_and_logs_why(url, proxy, caplog):
    proxy.refuse()
    mq = oms.connect(through(url, proxy.port))
    sending = asyncio.create_task(mq.send("orders", b""))
    await until_async(lambda: "is being repeated" in caplog.text)

    proxy.accept()
    assert (await sending).offset == 0
    await mq.close()


async def test_first_calls_share_one_wait_for_a_server_that_stays_away(url, proxy):
    proxy.refuse()
    mq = oms.connect(through(url, proxy.port), {"OPERATION_TIMEOUT": 500})
    calls = [mq.send("orders", b"") for _ in range(5)] + [mq.get_driver() for _ in range(5)]

    with calls_of(database, "open_database") as attempts:
        failures = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(each, oms.OMSRuntimeException) for each in failures)
    assert attempts.call_count == 1
    await mq.close()


async def test_a_send_to_a_read_only_database_fails_with_that_reason(direct_url, sql, schema):
    sql(f"CREATE ROLE {schema} LOGIN PASSWORD 'x' IN ROLE oms")
    async with oms.connect(direct_url.replace("oms@", f"{schema}:x@"), {"OPERATION_TIMEOUT": 5000}) as mq:
        sql(f"ALTER ROLE {schema} SET default_transaction_read_only = on")
        with pytest.raises(oms.OMSRuntimeException, match="read-only") as caught:
            await mq.send("orders", b"")
        assert not caught.value.indefinite


async def test_concurrent_calls_share_the_lookup_of_a_queue(url):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        with calls_of(Pool, "call") as calls:
            await asyncio.gather(*(driver.partition_count(ORDERS) for _ in range(100)))
        assert [call.args[1] for call in calls.call_args_list] == ["describe_queue", "lock_queue", "describe_queue"]
