"""The background work of a connection of the native protocol, at both its ends."""

import asyncio
from unittest import mock

import pytest

import openmessaging
from openmessaging import blocking
from openmessaging.drivers.oms import driver as factory
from openmessaging.drivers.oms.channel import PendingSend
from openmessaging.drivers.oms.factory import connect, tcp_dial
from openmessaging.model.access_point import parse, resolve
from openmessaging.wire.bodies import ClusterView
from tests.drivers.oms.test_hosts import scripted
from tests.drivers.oms.test_lease_extender import SPEC
from tests.server.cluster.nodes import PATIENT
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until_async


def test_a_client_still_reconnects(faults):
    with serving(memory()) as server, blocking.connect(server.url, PATIENT) as mq:
        mq.send("q", b"before")
        fault = faults.inject("oms-reconnect", times=2)
        for connection in list(server.server.state.connections):
            server.loop.call_soon_threadsafe(connection.abort)
        fault.struck(2)

        mq.send("q", b"after")
        assert mq.resource_manager().describe_queue("q").messages == 2


def test_a_client_replaces_a_polling_session_that_has_failed(faults, monkeypatch):
    monkeypatch.setattr("aiohttp.ClientSession.ws_connect", mock.Mock(side_effect=TimeoutError))
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as server, blocking.connect(server.http, PATIENT) as mq:
        mq.send("q", b"before")
        faults.inject("polling-session").struck()

        mq.send("q", b"after")
        assert mq.resource_manager().describe_queue("q").messages == 2


@pytest.mark.parametrize("name", ["oms-successor-search", "oms-leader-probe"])
async def test_a_client_still_leaves_a_silent_leader(faults, name):
    async with scripted() as old, scripted() as new:
        old.view.serving = True
        point = resolve(f"oms://{old.address},{new.address}")
        channel = await connect(point, PATIENT, tcp_dial(point, PATIENT))
        channel.send(PendingSend((), lambda *_: None))
        await faults.inject(name, times=2).struck_async(2)

        new.view = ClusterView("orders", 2, True, "b", {})
        await asyncio.wait_for(new.sends.get(), PATIENCE)
        await channel.close()


async def test_leases_are_still_extended(faults):
    with serving(memory()) as server:
        async with openmessaging.connect(server.url) as mq:
            await mq.send("q", b"x")
        driver = await factory.open(parse(server.url), {})
        subscription = await driver.subscribe(SPEC)
        [delivery] = await subscription.fetch(1, 1 << 20, PATIENCE)

        fault = faults.inject("oms-lease-extender", at="another")
        await asyncio.to_thread(subscription.extend, delivery.lease_id, 1000)
        await fault.struck_async()

        await asyncio.to_thread(subscription.extend, delivery.lease_id, 1000)
        leases = server.node.driver.runner.engine.leases
        await until_async(lambda: leases[delivery.lease_id].deadline_ms > delivery.deadline_ms)
        await driver.close()
