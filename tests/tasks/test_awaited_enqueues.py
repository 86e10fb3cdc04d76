"""On Redis and PostgreSQL, an app that is not started enqueues in the caller's event loop, and gives up nothing."""

import asyncio
import os
import subprocess
import sys
import uuid
from unittest import mock

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.postgresql import guest
from openmessaging.drivers.redis.blocking import BlockingNode
from openmessaging.testing.servers.oms import child_environment
from tests.drivers.redis.test_connection import Secure
from tests.tasks.conftest import JOB_TABLES, disconnect
from tests.waiting import ENDLESS, PATIENCE, calls_of, until, until_async

pytestmark = pytest.mark.usefixtures("no_expiry")
on_postgresql = pytest.mark.parametrize(
    "server", [pytest.param("postgresql", marks=pytest.mark.system("postgresql"))], indirect=True
)


@pytest.fixture
def no_expiry(monkeypatch):
    """Keep a busy machine from ending the short path by time."""
    monkeypatch.setattr("openmessaging.drivers.redis.jobs.appender._PERMIT_SECONDS", ENDLESS)
    monkeypatch.setattr("openmessaging.drivers.redis.jobs.appender._PERMIT_JOBS", 10_000)
    monkeypatch.setattr("openmessaging.drivers.redis.blocking._TIMEOUT", PATIENCE)
    monkeypatch.setattr(guest, "_TIMEOUT", PATIENCE)
    monkeypatch.setattr(guest, "SPARE_TIMEOUT", ENDLESS)


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.system(name)) for name in JOB_TABLES])
def server(request):
    return request.getfixturevalue(f"{request.param}_server")


@pytest.fixture
def proxy(server):
    with Proxy("127.0.0.1", server.port) as running:
        yield running


class Sender:
    """An app that only enqueues."""

    def __init__(self, url, **attributes):
        self.name = f"tasks-{uuid.uuid4().hex[:8]}"
        if "postgresql" in url:
            attributes["application_name"] = self.name

        self.app = oms.App(url, attributes, tasks={"queue": self.name})
        self.echo = self.app.task(name="echo")(lambda value: value)

    async def makes_trip(self, value="warm-up"):
        """Enqueue a job, and return whether that has gone through another thread."""
        with calls_of(asyncio, "run_coroutine_threadsafe") as trips:
            await self.echo.aenqueue(value)
        return trips.called

    async def warm_up(self):
        await until_async(self.makes_trip, lambda has_made_trip: not has_made_trip)

    async def stored(self):
        """Return the arguments of the stored jobs in their order, without those of the warm-up."""
        async with self.app.sending():
            browse = self.app.access_point.resource_manager().browse(self.name)
            values = [message.json()["args"][0] async for message in browse]
        return [value for value in values if value != "warm-up"]

    def connections(self, server):
        return int(server.execute(f"SELECT count(*) FROM pg_stat_activity WHERE application_name = '{self.name}'"))


@pytest.fixture
def new_sender(server):
    senders = []

    def make(proxy=None, **attributes):
        url = server.url if proxy is None else server.url.replace(f":{server.port}", f":{proxy.port}")
        senders.append(Sender(url, **attributes))
        return senders[-1]

    yield make
    for each in senders:
        disconnect(each.app)


@pytest.fixture
def sender(new_sender):
    return new_sender()


async def test_no_enqueue_of_a_busy_loop_makes_a_trip(sender):
    await sender.warm_up()
    assert [await sender.makes_trip(number) for number in range(50)] == [False] * 50
    assert await sender.stored() == list(range(50))


@pytest.mark.system("redis")
async def test_nor_does_it_with_tls():
    with Secure() as server:
        sender = Sender(server.url, TLS_AUTHORITY=str(server.folder / "ca.pem"))
        await sender.warm_up()
        assert [await sender.makes_trip(number) for number in range(5)] == [False] * 5
        assert await sender.stored() == list(range(5))
        disconnect(sender.app)


async def test_concurrent_and_large_jobs_keep_their_order(sender):
    values = [*range(100), "large" * 100_000, *range(100, 200)]
    await sender.warm_up()
    await asyncio.gather(*map(sender.echo.aenqueue, values))
    await sender.echo.aenqueue(values[100])
    await sender.echo.aenqueue("last")

    assert await sender.stored() == [*values, values[100], "last"]


async def test_a_job_whose_answer_is_lost_is_stored_once(sender):
    async def lose_reply(node, command):
        await aask(node, command)

    async def lose_rows(connection, *arguments):
        await value(connection, *arguments)
        raise guest.NoAnswer

    aask = BlockingNode.aask
    value = guest.Guest.value
    await sender.warm_up()
    with mock.patch.object(BlockingNode, "aask", lose_reply), mock.patch.object(guest.Guest, "value", lose_rows):
        assert await sender.makes_trip(1)

    await sender.echo.aenqueue(2)
    assert await sender.stored() == [1, 2]


async def test_a_cut_connection_is_replaced(new_sender, proxy):
    sender = new_sender(proxy)
    await sender.warm_up()
    proxy.cut()
    await sender.echo.aenqueue(1)

    await sender.warm_up()
    assert await sender.stored() == [1]


async def test_a_silent_server_ends_in_an_error_that_admits_the_doubt(new_sender, proxy, monkeypatch):
    sender = new_sender(proxy, OPERATION_TIMEOUT=4000)
    await sender.warm_up()
    monkeypatch.setattr("openmessaging.drivers.redis.blocking._TIMEOUT", 0.1)

    proxy.hold()
    with pytest.raises(oms.OMSRuntimeException) as raised:
        await sender.echo.aenqueue(1)
    proxy.flow()
    assert raised.value.indefinite


async def test_a_server_that_goes_away_during_a_call_may_have_the_job(new_sender, proxy):
    sender = new_sender(proxy, OPERATION_TIMEOUT=4000)
    await sender.warm_up()

    proxy.hold()
    enqueuing = asyncio.create_task(sender.echo.aenqueue(1))
    await asyncio.sleep(0)
    proxy.refuse()
    with pytest.raises(oms.OMSRuntimeException) as raised:
        await enqueuing
    assert raised.value.indefinite


async def test_the_answer_to_a_cancelled_enqueue_is_not_taken_for_the_next(new_sender, proxy):
    sender = new_sender(proxy)
    await sender.warm_up()

    proxy.hold()
    cancelled = asyncio.create_task(sender.echo.aenqueue("warm-up"))
    await asyncio.sleep(0)
    cancelled.cancel()
    await asyncio.wait([cancelled])
    proxy.flow()

    assert await sender.makes_trip(1)
    assert await sender.stored() == [1]


def test_loops_come_and_go(sender):
    for number in range(3):
        asyncio.run(sender.warm_up())
        asyncio.run(sender.echo.aenqueue(number))

    assert asyncio.run(sender.stored()) == [0, 1, 2]
    assert len(sender.app._standalone[os.getpid()].jobs._store._other_loops._batchers) == 1


@on_postgresql
def test_a_loop_for_each_call_opens_no_connection(sender):
    with calls_of(guest.Guest, "connect") as connects:
        for number in range(2 * guest.CALLS_BEFORE_LOAN):
            asyncio.run(sender.echo.aenqueue(number))
    assert not connects.called


@on_postgresql
@pytest.mark.parametrize("ending", ["its loop ends", "its loop is left idle", "the app's connection is closed"])
def test_a_lent_connection_is_closed(sender, server, monkeypatch, ending):
    monkeypatch.setattr(guest, "_TIMEOUT", 1.0)
    with asyncio.Runner() as runner:
        runner.run(sender.warm_up())
        senders = f"pg_stat_activity WHERE application_name = '{sender.name}' AND query LIKE '%enqueue%'"
        process = server.execute(f"SELECT pid FROM {senders} ORDER BY query_start DESC LIMIT 1")

        if ending == "its loop ends":
            runner.close()
        elif ending == "its loop is left idle":
            monkeypatch.setattr(guest, "SPARE_TIMEOUT", 0)
        else:
            disconnect(sender.app)

        until(lambda: not server.execute(f"SELECT 1 FROM pg_stat_activity WHERE pid = {process}"))


@on_postgresql
@pytest.mark.parametrize("bound", [1, 2, 3])
async def test_it_counts_against_max_connections(new_sender, server, bound):
    sender = new_sender(max_connections=bound)
    trips = [await sender.makes_trip() for _ in range(2 * guest.CALLS_BEFORE_LOAN)]
    assert all(trips) == (bound < 3)

    handles = await asyncio.gather(*map(sender.echo.using(unique=True).aenqueue, range(20)))
    await asyncio.gather(*[each.ajob() for each in handles], *map(sender.echo.aenqueue, range(20)))
    assert sender.connections(server) <= bound


SCRIPT = """
import asyncio, os, sys
import openmessaging as oms

app = oms.App(sys.argv[1], tasks={"queue": sys.argv[2]})
echo = app.task(name="echo")(lambda value: value)

async def enqueue(value):
    for _ in range(50):
        await echo.aenqueue(value)
    assert asyncio.all_tasks() == {asyncio.current_task()}

loop = asyncio.new_event_loop()
loop.run_until_complete(enqueue("before"))
if hasattr(os, "fork"):
    if not os.fork():
        asyncio.run(enqueue("child"))
        sys.exit()
    os.wait()
else:
    asyncio.run(enqueue("child"))
loop.run_until_complete(enqueue("after"))
loop.close()
"""


@pytest.mark.slow
async def test_a_script_may_fork_and_close_its_loop_without_a_word(sender, server):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", SCRIPT, server.url, sender.name]
    options = {"env": child_environment(), "capture_output": True, "text": True, "timeout": PATIENCE}
    done = await asyncio.to_thread(subprocess.run, command, **options)

    assert (done.returncode, done.stderr) == (0, "")
    assert await sender.stored() == ["before"] * 50 + ["child"] * 50 + ["after"] * 50
