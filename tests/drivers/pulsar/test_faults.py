"""Broken connections, a killed server, a killed consumer: nothing acknowledged is lost."""

import asyncio
import subprocess
import sys
from collections import Counter

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Pulsar, Server, free_port
from tests.drivers.clock import no_timer_fires
from tests.drivers.pulsar.conftest import SYNCED
from tests.drivers.pulsar.test_driver import connect, taken
from tests.drivers.workload import PATIENT, Workload, cut_after_lost_responses
from tests.waiting import until_async

pytestmark = pytest.mark.timeout(900)  # a machine may need two minutes for each start of a server
MESSAGES = 1_200


async def test_connections_that_break_and_a_server_that_is_killed(pulsar_server: Pulsar, queue: str) -> None:
    workload = Workload(queue, MESSAGES, 50)

    async def faults() -> None:
        for count in (150, 350):
            await workload.until_sent(count)
            await cut_after_lost_responses(proxy)
        await workload.until_sent(600)
        await asyncio.to_thread(pulsar_server.restart)

    async with Proxy("127.0.0.1", *pulsar_server.between) as proxy:
        url = f"oms:pulsar://127.0.0.1:{proxy.port}/local"
        attributes = {**SYNCED, **pulsar_server.attributes, **PATIENT}
        async with oms.connect(url, attributes) as access_point, access_point.create_producer() as producer:
            async with access_point.create_pull_consumer(queue, group="g") as consumer:
                await workload.run(producer, [consumer], faults)
            stored = [int(message.data) async for message in access_point.resource_manager().browse(queue)]
    workload.check()
    assert sorted(stored) == list(range(MESSAGES)), "something was stored twice, or not at all"


DIES = """
import asyncio, os, sys
import openmessaging as oms

async def main(url, queue):
    async with oms.connect(url) as access_point:
        consumer = access_point.create_pull_consumer(queue, group="g")
        await consumer.startup()
        assert await consumer.batch_receive(40, timeout=60)
        os.kill(os.getpid(), 9)

asyncio.run(main(*sys.argv[1:]))
"""


async def dying(server: Server, queue: str) -> None:
    async with connect(server) as access_point:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(100)])
        command = [sys.executable, "-c", DIES, server.url, queue]
        killed = await asyncio.to_thread(subprocess.run, command, timeout=60)
        assert killed.returncode == -9
        seen: Counter[bytes] = Counter()
        async with access_point.create_pull_consumer(queue, group="g") as other:
            while len(seen) < 100:
                messages = await other.batch_receive(100, timeout=60)
                assert messages
                seen.update(message.data for message in messages)
                await other.ack(messages)


def test_what_a_killed_consumer_held_goes_to_another(pulsar_server: Server, queue: str) -> None:
    asyncio.run(dying(pulsar_server, queue))


async def sharing(server: Server, queue: str) -> None:
    async with connect(server) as access_point, access_point.create_producer() as producer:
        one, two = (access_point.create_pull_consumer(queue, group="g", prefetch=0) for _ in range(2))
        async with one, two:
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(1_000)])
            seen: list[Counter[bytes]] = [Counter(), Counter()]
            while len(seen[0] | seen[1]) < 1_000:
                for number, consumer in enumerate((one, two)):
                    messages = await consumer.batch_receive(50, timeout=0.5)
                    seen[number].update(message.data for message in messages)
                    await consumer.ack(messages)
            assert all(seen), "both got some"
            assert max((seen[0] + seen[1]).values()) == 1


def test_two_consumers_share(pulsar_server: Server, queue: str) -> None:
    asyncio.run(sharing(pulsar_server, queue))


async def unreachable() -> None:
    with no_timer_fires(), pytest.raises(OMSRuntimeException, match="brokers run") as caught:
        async with oms.connect(f"oms:pulsar://127.0.0.1:{free_port()}/local"):
            pass
    assert caught.value.code == 10000


def test_a_server_that_is_not_there_is_told_soon() -> None:
    asyncio.run(unreachable())


async def test_reading_by_offset_goes_on_over_cut_connections(pulsar_server: Pulsar, queue: str) -> None:
    async def read() -> list[int]:
        return [each.base_offset for each in await driver.read(f"default://{queue}", 0, offset, 1)]

    async def reconnected() -> None:
        before = proxy.connections
        proxy.cut()
        await until_async(lambda: proxy.connections > before)

    async with Proxy("127.0.0.1", *pulsar_server.between) as proxy:
        url, offset = f"oms:pulsar://127.0.0.1:{proxy.port}/local", 0
        async with oms.connect(url, {**pulsar_server.attributes, **PATIENT}) as access_point:
            driver = await access_point.get_driver()
            for _ in range(2):
                for sent in [await access_point.send(queue, b"x") for _ in range(2)]:
                    assert await read() == [sent.offset]
                    offset = sent.offset + 1
                    await reconnected()
                assert await read() == []


async def test_a_consumer_that_lost_its_connection_leaves_its_keys_to_the_next(
    pulsar_server: Pulsar, queue: str
) -> None:
    options = {"group": "g", "order": "key", "prefetch": 0}
    async with Proxy("127.0.0.1", *pulsar_server.between) as proxy, connect(pulsar_server) as direct:
        async with direct.create_producer() as producer:
            await producer.send([producer.create_message(queue, b"%d" % at, key="k") for at in range(30)])
        async with (
            oms.connect(f"oms:pulsar://127.0.0.1:{proxy.port}/local", pulsar_server.attributes) as far,
            far.create_pull_consumer(queue, **options) as first,
        ):
            in_flight = await taken(first)
            proxy.refuse()
            async with direct.create_pull_consumer(queue, **options) as second:
                await (await taken(second)).ack()
                await in_flight.nack(delay=0)
                assert await first.receive(timeout=0.3) is None
                assert (await taken(second)).data == b"1"
            proxy.accept()
            for at in range(1, 30):
                message = await taken(first)
                assert message.data == b"%d" % at
                await message.ack()
