"""The client of each language resumes its leases, as spec/client.md says.

To a client, a server that is killed and started again is like a new leader. A proxy decides what is lost with it.
Most leases are endless, so a message that waits for one fails its test.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.conformance.kit import Got, Kit, Pull, message
from openmessaging.testing.servers import OmsServer
from tests import released
from tests.clients.programs import LANGUAGES, client
from tests.waiting import ENDLESS, PATIENCE, until_async

pytestmark = pytest.mark.parametrize("language", LANGUAGES)
QUEUE = "orders"
GROUP = "desk"
BACKLOG = 500
SHORT_LEASE = 5.0


@dataclass
class Scene:
    """A server, which the client under test reaches through a proxy, and `direct` without one."""

    server: OmsServer
    proxy: Proxy
    kit: Kit
    direct: oms.AccessPoint

    async def pull(self, invisible_time: float = ENDLESS, **options) -> Pull:
        return await self.kit.pull(QUEUE, GROUP, invisible_time=invisible_time, **options)

    async def group(self):
        return await self.direct.resource_manager().describe_group(QUEUE, GROUP)

    async def lose_delivery(self, text: str, key: str) -> None:
        """Send a message, and have the server lease it to a waiting consumer who never gets it."""
        before = await self.group()
        self.proxy.drops_responses = True
        await self.direct.send(QUEUE, text, key=key)
        await until_async(self.group, lambda group: group.in_flight > before.in_flight)

    async def crash(self, downtime: float = 0.0) -> None:
        await self.direct.send("other", "This send puts the leases on disk.")
        self.server.kill()
        self.proxy.refuse()
        await asyncio.sleep(downtime)  # the fault itself
        await asyncio.to_thread(self.server.start)

        self.proxy.drops_requests = False
        self.proxy.drops_responses = False
        self.proxy.accept()

    async def flush(self, consumer: Pull) -> None:
        await self.kit.call("flush", service=consumer.handle)

    async def fetch_ahead(self, consumer: Pull) -> int:
        """Send a backlog, and work on it until the consumer has prefetched some. Returns how many are left."""
        producer = await self.kit.producer()
        await producer.send_many([message(QUEUE, "backlog")] * BACKLOG)
        while True:
            for _ in range(5):
                await consumer.ack(await consumer.one(PATIENCE))
            await self.flush(consumer)

            group = await self.group()
            if group.in_flight > 1:
                return group.lag

    async def take_over(self, count: int) -> list[Got]:
        """Receive and acknowledge messages as another member of the group."""
        async with client("python", self.server.url) as kit:
            consumer = await kit.pull(QUEUE, GROUP)
            return await consumer.take(count, PATIENCE)


@asynccontextmanager
async def connected(language: str, server: OmsServer | None = None) -> AsyncIterator[Scene]:
    with server or OmsServer() as running:
        async with (
            oms.connect(running.url) as direct,
            Proxy("127.0.0.1", running.port) as proxy,
            client(language, f"oms://127.0.0.1:{proxy.port}") as kit,
        ):
            yield Scene(running, proxy, kit, direct)


@pytest.mark.parametrize("order", [None, "key"])
async def test_a_pull_consumer_keeps_what_arrived_and_gets_the_rest_uncounted(language, order):
    async with connected(language) as scene:
        consumer = await scene.pull(order=order)
        await scene.direct.send(QUEUE, "held", key="a")
        held = await consumer.one(PATIENCE)
        receiving = asyncio.create_task(consumer.take(2, PATIENCE))
        await scene.lose_delivery("lost", key="b")
        await scene.direct.send(QUEUE, "next", key="b")

        await scene.crash()

        assert [(each.text, each.count) for each in await receiving] == [("lost", 1), ("next", 1)]
        await consumer.ack(held)
        await scene.flush(consumer)
        assert (await scene.group()).lag == 0


async def test_a_listener_keeps_its_message_and_gets_the_rest_uncounted(language):
    async with connected(language) as scene:
        consumer = await scene.kit.push(QUEUE, {"hold": True}, GROUP, invisible_time=ENDLESS, concurrency=4)
        await scene.direct.send(QUEUE, "held", key="a")
        await consumer.messages(1, PATIENCE)
        await scene.lose_delivery("lost", key="b")

        await scene.crash()

        await consumer.messages(2, PATIENCE)
        await scene.kit.call("letGo", listener=consumer.listener)
        await until_async(scene.group, lambda group: group.lag == 0)
        assert [(each.text, each.count) for each in await consumer.messages(2)] == [("held", 1), ("lost", 1)]


async def test_a_lost_acknowledgement_and_a_lost_extension_are_repeated(language):
    async with connected(language) as scene:
        consumer = await scene.pull()
        await scene.direct.send(QUEUE, "done")
        done = await consumer.one(PATIENCE)
        await scene.direct.send(QUEUE, "shortened")
        shortened = await consumer.one(PATIENCE)
        scene.proxy.drops_requests = True
        await consumer.ack(done)
        await consumer.do("extend", receipt=shortened.receipt, seconds=0.1)

        await scene.crash()

        await scene.flush(consumer)
        again = await consumer.one(PATIENCE)
        assert (again.text, again.count) == ("shortened", 2)
        assert (await scene.group()).lag == 1


async def test_prefetched_messages_of_a_lost_lease_are_not_handed_out(language):
    async with connected(language) as scene:
        consumer = await scene.pull()
        left = await scene.fetch_ahead(consumer)
        scene.proxy.refuse()
        await scene.take_over(left)
        await scene.direct.send(QUEUE, "new")

        scene.proxy.accept()
        await scene.flush(consumer)

        assert (await consumer.one(PATIENCE)).text == "new"


async def test_a_death_after_resuming_counts_only_the_message_in_progress(language):
    async with connected(language) as scene:
        consumer = await scene.pull()
        left = await scene.fetch_ahead(consumer)
        in_progress = await consumer.one(PATIENCE)
        await scene.crash()
        await scene.flush(consumer)

        scene.proxy.refuse()
        taken = await scene.take_over(left)
        scene.proxy.accept()

        assert [each.id for each in taken if each.count > 1] == [in_progress.id]


async def test_an_outage_longer_than_the_lease_costs_prefetched_messages_no_attempt(language):
    async with connected(language) as scene:
        consumer = await scene.pull(invisible_time=SHORT_LEASE)
        left = await scene.fetch_ahead(consumer)

        await scene.crash(downtime=SHORT_LEASE)

        assert {each.count for each in await consumer.take(left, PATIENCE)} == {1}


async def test_a_running_listener_keeps_its_message_through_an_outage_longer_than_the_lease(language):
    async with connected(language) as scene:
        consumer = await scene.kit.push(QUEUE, {"hold": True}, GROUP, invisible_time=SHORT_LEASE, concurrency=4)
        await scene.direct.send(QUEUE, "held")
        await consumer.messages(1, PATIENCE)

        await scene.crash(downtime=SHORT_LEASE)
        await asyncio.sleep(1.5 * SHORT_LEASE)  # only renewals can keep the lease for so long

        await scene.kit.call("letGo", listener=consumer.listener)
        await until_async(scene.group, lambda group: group.lag == 0)
        assert [each.count for each in await consumer.messages(1)] == [1]


async def test_a_server_that_cannot_resume_leases_is_rejoined(language, tmp_path):
    server = released.server(released.released(released.FOURTH), tmp_path)
    async with connected(language, server) as scene:
        consumer = await scene.pull()
        await scene.direct.send(QUEUE, "held")
        held = await consumer.one(PATIENCE)

        await scene.crash()

        await scene.direct.send(QUEUE, "next")
        await consumer.ack(held, await consumer.one(PATIENCE))
        await scene.flush(consumer)
        assert (await scene.group()).lag == 0
