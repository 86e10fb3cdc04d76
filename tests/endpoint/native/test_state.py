"""The read throttle and the list of clients."""

import asyncio

import pytest

import openmessaging.blocking as oms
from openmessaging.endpoint.native.state import as_address
from openmessaging.endpoint.throttle import BATCHES_PER_ITERATION, BYTES_PER_BATCH, ReadThrottle
from openmessaging.model.driver.replay import Delivery
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.waiting import PATIENCE


def batches(count: int, size: int = 10) -> list[Delivery]:
    return [Delivery("default://q", 0, number, 0, bytes(size), 0, 1) for number in range(count)]


async def turns_of(throttle: ReadThrottle, clients: int, taken: list[Delivery]) -> list[int]:
    """Return the event-loop iteration in which each client was allowed to read."""
    turn = 0
    found: list[int] = []

    async def count() -> None:
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    async def take() -> None:
        await throttle.acquire()
        throttle.take(taken)
        found.append(turn)

    counting = asyncio.create_task(count())
    await asyncio.gather(*(take() for _ in range(clients)))
    counting.cancel()
    return found


async def test_small_reads_share_an_iteration() -> None:
    assert len(set(await turns_of(ReadThrottle(), BATCHES_PER_ITERATION, batches(1)))) == 1


async def test_large_reads_take_separate_iterations() -> None:
    for taken in (batches(BATCHES_PER_ITERATION), batches(1, BATCHES_PER_ITERATION * BYTES_PER_BATCH)):
        found = await turns_of(ReadThrottle(), 5, taken)
        assert len(set(found)) == 5, "others had their turn in between"


async def test_a_cancelled_waiter_blocks_no_others() -> None:
    throttle = ReadThrottle()
    waiting = [asyncio.create_task(throttle.acquire()) for _ in range(4)]
    throttle.take(batches(BATCHES_PER_ITERATION))
    await asyncio.sleep(0)
    for given_up in waiting[:2]:  # one that was called already, one that was not
        given_up.cancel()
    found = await asyncio.wait_for(asyncio.gather(*waiting, return_exceptions=True), PATIENCE)
    assert [type(each) for each in found] == [asyncio.CancelledError] * 2 + [type(None)] * 2
    await throttle.acquire()


def test_listing_connections() -> None:
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node:
        url = f"{node.http}/v1/connections"
        asker = {"protocol": "http", "user": "local", "host": "127.0.0.1", "client": "", "connections": 1}
        assert CLIENT.get(url).json() == {"http": 1, "connections": [], "holders": [asker]}
        with oms.connect(node.url) as access_point:
            access_point.resource_manager().create_queue("orders")
            with access_point.create_pull_consumer("orders", group="kitchen") as consumer:
                assert consumer.batch_receive(1, timeout=0.01) == []
                (client,) = CLIENT.get(url).json()["connections"]
            (later,) = CLIENT.get(url).json()["connections"]
        assert client["user"] == "local"
        assert client["client"]
        assert client["address"].startswith("127.0.0.1:")
        assert client["groups"] == [["default://orders", "kitchen"]]
        assert (client["storingBytes"], client["reads"]) == (0, True)
        assert client["sinceMs"] >= node.node.started_ms
        assert later["groups"] == []


@pytest.mark.parametrize(
    ("name", "text"), [(("127.0.0.1", 5), "127.0.0.1:5"), (("::1", 5, 0, 0), "[::1]:5"), ("", ""), (None, "")]
)
def test_addresses(name: object, text: str) -> None:
    assert as_address(name) == text
