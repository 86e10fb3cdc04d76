"""Sends to queues and namespaces that have reached a limit on their backlog, with both APIs."""

from functools import partial

import pytest

from openmessaging.broker.atomic.idempotent import MAX_RECENT
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.spi import Backoff
from openmessaging.runtime.aio.primitives import Task
from tests.runtime.aio.quick import connect
from tests.waiting import PATIENCE, until_async


async def take(mq, queue: str, count: int) -> list[str]:
    """Receive and acknowledge messages, and return their bodies."""
    bodies = []
    async with mq.create_pull_consumer(queue, "kitchen") as consumer:
        for _ in range(count):
            message = await consumer.receive(PATIENCE)
            bodies.append(message.text)
            await message.ack()
    return bodies


async def full_queue(mq, queue: str = "orders") -> None:
    await mq.resource_manager().create_queue(queue, max_backlog=1)
    await mq.send(queue, "first")


async def refused_by(mq, queue: str) -> int:
    return (await mq.resource_manager().describe_queue(queue)).backlog.refused


async def test_a_refusal_is_not_repeated_and_fails_no_send_to_another_queue(url: str) -> None:
    async with connect(url) as mq, mq.create_producer() as producer:
        await full_queue(mq)
        futures = [producer.send_async(queue, "x") for queue in ("bills", "orders", "bills")]
        await producer.flush()

        before, refusal, after = (future.get_throwable() for future in futures)
        assert (before, refusal.kind, after) == (None, ErrorKind.QUEUE_FULL, None)
        assert await refused_by(mq, "orders") == 1


async def test_a_namespace_has_limits_that_all_its_queues_share(url: str) -> None:
    async with connect(url) as mq:
        manager = mq.resource_manager()
        await manager.create_namespace("shop", max_backlog=2, max_backlog_bytes=10_000)
        await mq.send("shop://orders", "a")
        await mq.send("shop://bills", "b")
        with pytest.raises(OMSRuntimeException, match="the namespace shop is full"):
            await mq.send("shop://misspelt", "c")

        await manager.update_namespace("shop", max_backlog=None)
        await mq.send("shop://orders", "d")
        info = await manager.describe_namespace("shop")
        assert (info.config, info.backlog.messages) == ({"max_backlog_bytes": 10_000}, 3)


async def test_a_namespace_whose_limits_are_refused_is_not_left_behind(url: str) -> None:
    async with connect(url) as mq:
        with pytest.raises(OMSRuntimeException, match="max_backlog"):
            await mq.resource_manager().create_namespace("shop", max_backlog=-1)

        assert await mq.resource_manager().list_namespaces() == {"default"}


async def test_senders_that_wait_for_room_are_stored_in_order(url: str) -> None:
    async with connect(url) as mq, mq.create_producer() as producer:
        await full_queue(mq)

        def waiting() -> int:
            return sum(len(line.turns) for line in list(producer._lines._lines.values()))

        senders = []
        for number in range(4):
            senders.append(Task(partial(producer.send, "orders", str(number), wait_for_room=PATIENCE)))
            await until_async(waiting, lambda count: count == len(senders))

        await producer.send("bills", "passes", wait_for_room=PATIENCE)
        assert await take(mq, "orders", 5) == ["first", "0", "1", "2", "3"]
        for sender in senders:
            await sender.join()
        assert waiting() == 0


async def test_a_wait_ends_with_the_error_of_the_full_queue(url: str) -> None:
    async with connect(url) as mq:
        await full_queue(mq)
        with pytest.raises(OMSRuntimeException, match=r"after waiting for 0.05 s: the queue .* is full") as refusal:
            await mq.send("orders", "second", wait_for_room=0.05)

        assert refusal.value.kind == ErrorKind.QUEUE_FULL


@pytest.mark.parametrize("wrong", [True, -1, "soon"])
async def test_the_wait_is_a_number_of_seconds(memory: str, wrong: object) -> None:
    async with connect(memory) as mq:
        with pytest.raises(OMSRuntimeException, match="wait_for_room"):
            await mq.send("orders", "x", wait_for_room=wrong)


async def test_a_refused_sequence_number_is_no_duplicate(url: str) -> None:
    async with connect(url) as mq, mq.create_producer(name="till") as producer:
        await full_queue(mq)
        with pytest.raises(OMSRuntimeException, match="is full"):
            await producer.send_once(producer.create_message("orders", "0"), sequence=0)
        with pytest.raises(OMSRuntimeException, match="is full"):
            await producer.send("orders", "numbered by the producer")

        await mq.resource_manager().update_queue("orders", max_backlog=None)
        await producer.send_once(producer.create_message("orders", "5"), sequence=5)
        await producer.send_once(producer.create_message("orders", "0"), sequence=0)
        await producer.send("orders", "numbered by the producer")
        assert await take(mq, "orders", 4) == ["first", "5", "0", "numbered by the producer"]


async def test_a_refused_sequence_number_that_comes_too_late_is_not_reported_as_stored(memory: str) -> None:
    async with connect(memory) as mq, mq.create_producer(name="till") as producer:
        await full_queue(mq)
        with pytest.raises(OMSRuntimeException, match="is full"):
            await producer.send_once(producer.create_message("orders", "0"), sequence=0)

        await mq.resource_manager().update_queue("orders", max_backlog=None)
        for sequence in range(1, MAX_RECENT + 2):
            await producer.send_once(producer.create_message("orders", "x"), sequence=sequence)

        with pytest.raises(OMSRuntimeException, match="under a new sequence number"):
            await producer.send_once(producer.create_message("orders", "0"), sequence=0)


async def test_a_route_with_a_function_waits_without_using_attempts_and_says_so(url: str) -> None:
    calls = []

    def work(message):
        calls.append(message.text)
        return message

    async with connect(url) as mq:
        await full_queue(mq, "out")
        await mq.resource_manager().create_routing("r", "orders", "out", ["call work"], retry=Backoff(max_delivery=1))
        await mq.send("orders", "second")

        async with mq.create_router({"work": work}) as router:
            [problem] = await until_async(router.problems)
            assert "the queue default://out is full" in problem
            assert await take(mq, "out", 2) == ["first", "second"]

        assert calls == ["second"]
