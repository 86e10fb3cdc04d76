"""Broken connections, killed servers, killed consumers: nothing acknowledged is lost, nothing is stored twice."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Nats, free_port
from tests.drivers.clock import no_timer_fires
from tests.drivers.nats.conftest import SYNCED
from tests.drivers.nats.test_driver import connect
from tests.drivers.workload import Workload, cut_after_lost_responses

MESSAGES = 1_500


async def through_faults(url: str, queue: str, at: Sequence[int], fault: Callable[[], Awaitable[object]]) -> None:
    workload = Workload(queue, MESSAGES, 50, refusal=1418)

    async def faults() -> None:
        for count in at:
            await workload.until_sent(count)
            await fault()

    async with oms.connect(url, SYNCED) as access_point, access_point.create_producer() as producer:
        async with access_point.create_pull_consumer(queue, group="g", invisible_time=2.0) as consumer:
            await workload.run(producer, [consumer], faults)
        workload.check()
        info = await access_point.resource_manager().describe_queue(queue)
        assert info.messages == MESSAGES, "something was stored twice, or not at all"


@pytest.mark.system("nats")
async def test_a_server_that_is_killed_and_started_again(queue: str) -> None:
    with Nats() as server:
        await through_faults(server.url, queue, (300, 900), lambda: asyncio.to_thread(server.restart))


async def test_connections_that_break_in_the_middle(server: Nats, queue: str) -> None:
    async with Proxy("127.0.0.1", server.port) as proxy:
        url = f"oms:nats://127.0.0.1:{proxy.port}/local"
        await through_faults(url, queue, (200, 500, 900, 1_300), lambda: cut_after_lost_responses(proxy))


async def dying(server: Nats, queue: str) -> None:
    async with connect(server) as access_point:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(100)])
        common = {"group": "g", "invisible_time": 1.0, "prefetch": 0}
        killed = connect(server)
        one = killed.create_pull_consumer(queue, **common)
        await one.startup()
        held = await one.batch_receive(40, timeout=60)
        assert held
        driver = await killed.get_driver()
        await driver.disconnect()  # without a word to the server
        async with access_point.create_pull_consumer(queue, **common) as other:
            seen: set[bytes] = set()
            while len(seen) < 100:
                messages = await other.batch_receive(100, timeout=60)
                assert messages
                seen |= {message.data for message in messages}
                await other.ack(messages)


def test_what_a_killed_consumer_held_goes_to_another(server: Nats, queue: str) -> None:
    asyncio.run(dying(server, queue))


async def unreachable() -> None:
    with no_timer_fires(), pytest.raises(OMSRuntimeException, match="nats-server") as caught:
        async with oms.connect(f"oms:nats://127.0.0.1:{free_port()}/local"):
            pass
    assert caught.value.code == 10000
    async with Proxy("127.0.0.1", free_port()) as silent:
        silent.drops_requests = True
        with no_timer_fires(), pytest.raises(OMSRuntimeException) as caught:
            async with oms.connect(f"oms:nats://127.0.0.1:{silent.port}/local"):
                pass
        assert caught.value.code == 10000


def test_a_server_that_is_not_there_is_told_soon() -> None:
    asyncio.run(unreachable())
