"""A client that reconnects keeps the leases that it names, and hears of those that it has lost."""

import asyncio
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing

import pytest

from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.oms import driver as factory
from openmessaging.endpoint.native import requests
from openmessaging.endpoint.native.in_flight import holder_id
from openmessaging.model.access_point import parse
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.broker.stores import killed, open_client
from tests.drivers.oms.test_subscription import QUEUE, filled
from tests.servers import patient, serving
from tests.waiting import ENDLESS, PATIENCE, until_async

SPEC = SubscriptionSpec(QUEUE, "group", GroupConfig(invisible_time=ENDLESS))


class Scene:
    """A server that can be restarted. `consumer` reaches it through a proxy, and `other` directly."""

    def __init__(self, directory, stack):
        self.timing = patient(reconnect_grace=ENDLESS)
        self._url = f"oms:embedded://{directory}"
        self._running = stack.enter_context(ExitStack())
        self._start(0)
        self.proxy = stack.enter_context(Proxy("127.0.0.1", self.server.port))
        self.lost = set()

    def _start(self, port):
        server = serving(self._url, port=port, timing=self.timing, shutdown={"grace": 0.05})
        self.server = self._running.enter_context(server)

    @property
    def leases(self):
        return self.server.node.driver.runner.engine.leases

    async def reconnect(self, *, restart=False):
        self.proxy.refuse()
        if restart:
            await asyncio.to_thread(self._running.close)
            await asyncio.to_thread(self._start, self.server.port)

        self.proxy.drops_requests = False
        self.proxy.drops_responses = False
        self.proxy.accept()
        await self.consumer.flush()


@asynccontextmanager
async def connected(tmp_path):
    async with AsyncExitStack() as stack:
        scene = Scene(tmp_path, stack)
        far = await factory.open(parse(f"oms:oms://127.0.0.1:{scene.proxy.port}/test"), {})
        stack.push_async_callback(far.close)
        near = await factory.open(parse(scene.server.url), {})
        stack.push_async_callback(near.close)

        scene.consumer = await far.subscribe(SPEC)
        scene.consumer.on_lost(scene.lost.update)
        scene.other = await near.subscribe(SPEC)
        yield scene


async def fetch_one(subscription):
    (delivery,) = await subscription.fetch(1, 1 << 20, PATIENCE)
    return delivery


async def hold(scene, count):
    """Send messages, and return the ids of the leases under which the consumer has fetched them."""
    await filled(scene.server.url, count)
    lease_ids = [(await fetch_one(scene.consumer)).lease_id for _ in range(count)]
    await scene.consumer.flush()
    return lease_ids


@pytest.mark.parametrize("restart", [False, True])
async def test_what_has_arrived_is_kept_and_the_rest_is_released_uncounted(tmp_path, restart):
    async with connected(tmp_path) as scene:
        (kept,) = await hold(scene, 1)
        await filled(scene.server.url, 2)
        of_other = await fetch_one(scene.other)
        scene.proxy.drops_responses = True
        fetching = asyncio.create_task(fetch_one(scene.consumer))
        await until_async(lambda: len(scene.leases) == 3)

        await scene.reconnect(restart=restart)

        again = await fetching
        assert (again.base_offset + again.first, again.attempt) == (2, 1)
        assert set(scene.leases) == {kept, of_other.lease_id, again.lease_id}
        assert not scene.lost


async def test_a_lease_is_kept_although_the_confirmation_of_its_arrival_was_lost(tmp_path):
    async with connected(tmp_path) as scene:
        fetching = asyncio.create_task(fetch_one(scene.consumer))
        await until_async(lambda: scene.server.node.driver.runner.receivers.waiting)
        scene.proxy.drops_requests = True
        await filled(scene.server.url, 1)
        delivery = await fetching

        await scene.reconnect()

        assert set(scene.leases) == {delivery.lease_id}


async def test_a_death_after_resuming_frees_the_messages_and_counts_those_started(tmp_path):
    async with connected(tmp_path) as scene:
        started, _ = await hold(scene, 2)
        report = scene.consumer.in_flight_tracker.fetched(started)
        report(0, 1)
        await scene.reconnect(restart=True)

        scene.timing.reconnect_grace = 0
        scene.proxy.refuse()

        assert [(await fetch_one(scene.other)).attempt for _ in range(2)] == [2, 1]


@pytest.mark.parametrize("noticed_by", ["resume", "extension", "extension from a thread"])
async def test_a_lost_lease_is_reported(tmp_path, noticed_by):
    async with connected(tmp_path) as scene:
        lost, _ = await hold(scene, 2)
        scene.other.release(lost, None)
        await scene.other.flush()

        if noticed_by == "resume":
            await scene.reconnect()
        elif noticed_by == "extension":
            scene.consumer.extend(lost, 60)
        else:
            await asyncio.to_thread(scene.consumer.extend, lost, 60)

        assert await until_async(lambda: scene.lost) == {lost}


async def test_leases_that_the_client_no_longer_remembers_are_kept(tmp_path, monkeypatch):
    async with connected(tmp_path) as scene:
        monkeypatch.setattr("openmessaging.drivers.oms.subscription.PRUNE_LEASES_ABOVE", 3)
        held = await hold(scene, 10)
        assert len(scene.consumer._deadlines) <= 3

        await scene.reconnect()

        assert list(scene.leases) == held


async def test_a_server_without_the_operation_is_still_rejoined(tmp_path, monkeypatch):
    async with connected(tmp_path) as scene:
        monkeypatch.delitem(requests._OWN, "resume_leases")
        held = await hold(scene, 1)

        await scene.reconnect()

        assert list(scene.leases) == held
        assert not scene.lost


async def test_a_subscription_without_a_holder_cannot_resume(tmp_path):
    async with connected(tmp_path) as scene:
        channel = scene.other._channel
        number = await channel.call_session("subscribe", SPEC)

        with pytest.raises(OMSRuntimeException, match="has no holder"):
            await channel.call_session("resume_leases", number, [])


def test_accounts_that_name_the_same_holder_get_different_ones():
    assert holder_id("alice", 7, shares_directory=False) != holder_id("bob", 7, shares_directory=False)


def test_a_lease_ends_with_a_holder_that_has_become_the_owner_of_the_directory(tmp_path):
    with closing(open_client(tmp_path / "store")) as client:
        group = client.join(invisible_time=ENDLESS)
        client.send("a")
        holder = holder_id("", 7, shares_directory=True)
        (delivery,) = client.runner.receive(group, 1, 1 << 20, None, remote=True, holder=holder)
        client.store.in_flight_tracker().fetched(delivery.lease_id)(0, 1)
        client.store.flush()
        copy = killed(client, tmp_path / "store", tmp_path / "copy")

    with closing(open_client(copy)) as client:
        client.maintain()
        assert delivery.lease_id not in client.runner.engine.leases
