"""The pull consumer on the embedded store, both APIs."""

from time import monotonic

import pytest

from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.spi import Backoff, GroupConfig, SubscriptionSpec
from openmessaging.runtime.aio.consuming.pull import PrefetchBuffer
from openmessaging.runtime.aio.primitives import Task, sleep
from openmessaging.runtime.interceptor import ConsumerInterceptor
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.runtime.state import ServiceState
from tests.runtime.aio.quick import connect, outlast
from tests.waiting import PATIENCE, until_async


async def fill(access_point, queue: str, count: int, **headers: object) -> None:
    async with access_point.create_producer() as producer:
        await producer.send([producer.create_message(queue, b"%d" % number, **headers) for number in range(count)])


def fetch_all_ahead(consumer) -> None:
    """Make a consumer fetch its whole `prefetch`, whatever the pace of the test."""
    consumer._buffer._sizes.clear()


async def test_receive_and_ack_one_by_one(url: str) -> None:
    async with connect(url) as access_point:
        await fill(access_point, "orders", 5, message_key="k", correlation_id="c")
        async with access_point.create_pull_consumer("orders", group="billing") as consumer:
            for number in range(5):
                message = await consumer.receive(timeout=PATIENCE)
                assert message is not None
                assert (message.data, message.offset, message.delivery_count) == (b"%d" % number, number, 1)
                assert (message.message_key, message.extension_header.correlation_id) == ("k", "c")
                assert message.destination == "default://orders"
                assert message.message_id
                assert message.header.born_timestamp <= message.extension_header.store_timestamp
                await message.ack()
                await message.ack()
            assert await consumer.receive(timeout=0) is None
            assert await consumer.batch_receive(timeout=0.01) == []
            await consumer.flush()
        info = await access_point.resource_manager().describe_group("orders", "billing")
        assert (info.lag, info.in_flight) == (0, 0)


async def test_batches_are_acknowledged_whole_or_in_part(url: str) -> None:
    async with connect(url) as access_point:
        await fill(access_point, "orders", 20)
        await fill(access_point, "orders", 20)
        async with access_point.create_pull_consumer("orders", group="g", prefetch=1) as consumer:
            messages = await consumer.batch_receive(30)
            assert [message.offset for message in messages] == list(range(30))
            await consumer.ack(messages[5:])
            await consumer.ack([messages[5], messages[6], messages[6]])
            await consumer.ack([*messages[:2], messages[0], messages[2].receipt, str(messages[3].receipt)])
            await consumer.ack([])
            info = await access_point.resource_manager().describe_group("orders", "g")
            assert (info.lag, info.in_flight) == (11, 1)
            await consumer.ack(messages[4])
            rest = await consumer.batch_receive(30)
            await consumer.ack(rest)
            info = await access_point.resource_manager().describe_group("orders", "g")
            assert (len(rest), info.lag) == (10, 0)


async def test_a_nacked_message_comes_back_and_dies_at_last(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 1)
        backoff = Backoff(initial=0.01, jitter=0.0, max_delivery=2)
        async with access_point.create_pull_consumer("orders", group="g", backoff=backoff) as consumer:
            first = await consumer.receive(timeout=PATIENCE)
            await first.nack(delay=0.0, reason="bad day")
            with pytest.raises(OMSRuntimeException, match="nacked, rejected or released") as caught:
                await first.ack()
            assert caught.value.code == 1418
            with pytest.raises(OMSRuntimeException, match="nacked, rejected or released"):
                await consumer.ack([first])
            second = await consumer.receive(timeout=PATIENCE)
            assert second.delivery_count == 2
            assert second.message_id == first.message_id
            await consumer.nack(second.receipt, reason="worse")
            assert await consumer.receive(timeout=0.05) is None
        info = await access_point.resource_manager().describe_group("orders", "g")
        async with access_point.create_pull_consumer(info.dead_letter_queue, group="undertaker") as consumer:
            dead = await consumer.receive(timeout=PATIENCE)
            assert dead.data == b"0"
            assert dead.message_id == first.message_id
            await consumer.ack(dead)
            with pytest.raises(OMSRuntimeException, match="acknowledged"):
                await consumer.nack(dead)
            with pytest.raises(OMSRuntimeException, match="acknowledged"):
                await dead.extend(1)


async def test_a_rejected_message_is_dead_at_once(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 3)
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            first, second, third = await consumer.batch_receive(3, timeout=PATIENCE)
            await first.reject("no order")
            await consumer.reject(second)
            await consumer.reject(str(third.receipt), "nor this")
            with pytest.raises(OMSRuntimeException, match="nacked, rejected or released"):
                await first.ack()
        info = await access_point.resource_manager().describe_group("orders", "g")
        assert info.lag == 0
        async with access_point.create_pull_consumer(info.dead_letter_queue, group="undertaker") as consumer:
            dead = await consumer.batch_receive(3, timeout=PATIENCE)
            assert [each.properties["dead-letter.reason"] for each in dead] == ["no order", "", "nor this"]
            assert dead[0].properties["dead-letter.delivery-count"] == 1


async def test_stopping_gives_back_uncounted_what_was_held_ready(url: str) -> None:
    async with connect(url) as access_point:
        await fill(access_point, "orders", 10)
        await fill(access_point, "orders", 10)
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            fetch_all_ahead(consumer)
            kept = [await consumer.receive(), await consumer.receive()]
            await kept[0].ack()
        await kept[1].ack()
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            messages = await consumer.batch_receive(100)
            while len(messages) < 18:
                messages += await consumer.batch_receive(100, timeout=PATIENCE)
            assert sorted(message.offset for message in messages) == list(range(2, 20))
            assert {message.delivery_count for message in messages} == {1}


async def test_leases_of_what_is_held_ready_are_renewed(frozen) -> None:
    async with connect(frozen.url) as access_point:
        await fill(access_point, "orders", 3)
        async with access_point.create_pull_consumer("orders", group="g", invisible_time=0.06) as consumer:
            fetch_all_ahead(consumer)
            await (await consumer.receive()).ack()
            await outlast(frozen, 0.06)
            second = await consumer.receive(timeout=0)
            assert (second.offset, second.delivery_count) == (1, 1)
            await second.ack()
            third = await consumer.receive(timeout=0)
            assert consumer._buffer._leases() == set(), "what was handed out is not renewed"
            frozen.advance(0.1)
            with pytest.raises(OMSRuntimeException) as caught:
                await third.ack()
            assert caught.value.code == 1418
        frozen.advance(5)
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            again = await consumer.receive(timeout=0)
            assert (again.offset, again.delivery_count) == (2, 2)
            await again.extend(30)
            await consumer.extend(again.receipt, 30)
            await consumer.extend(again, 30)
            frozen.advance(20)
            await again.ack()


async def test_an_idle_consumer_gets_its_share_without_prefetch(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 2)
        async with (
            access_point.create_pull_consumer("orders", group="g", prefetch=0) as one,
            access_point.create_pull_consumer("orders", group="g", prefetch=1) as other,
        ):
            assert (await one.receive()).offset == 0
            assert (await other.receive(timeout=PATIENCE)).offset == 1


async def test_several_queues_bound_and_unbound_while_running(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "a", 2)
        await fill(access_point, "b", 2)
        async with access_point.create_pull_consumer(group="g") as consumer:
            assert consumer.get_bind_queues() is None
            assert consumer.group == "g"
            with pytest.raises(OMSRuntimeException, match="not bound to any queue") as caught:
                await consumer.receive(timeout=0)
            assert caught.value.code == 1418
            await consumer.bind_queue(["a", "b"])
            await consumer.bind_queue("a")
            assert consumer.get_bind_queues() == {"default://a", "default://b"}
            assert consumer.is_bind_queue("a")
            seen = []
            while len(seen) < 4:
                seen += await consumer.batch_receive(1, timeout=PATIENCE)
            assert sorted((message.destination[-1], message.offset) for message in seen) == [
                ("a", 0),
                ("a", 1),
                ("b", 0),
                ("b", 1),
            ]
            await fill(access_point, "b", 1)
            assert (await consumer.receive(timeout=PATIENCE)).destination == "default://b"
            receipt = seen[0].receipt
            await consumer.unbind_queue(["a", "b", "never"])
            assert consumer.get_bind_queues() is None
            with pytest.raises(OMSRuntimeException, match="not bound"):
                await consumer.ack(receipt)


async def test_unbinding_gives_back_what_was_held_ready(memory: str) -> None:
    async with connect(memory) as access_point:
        for _ in range(3):
            await fill(access_point, "a", 2)
        async with access_point.create_pull_consumer("a", group="g") as consumer:
            fetch_all_ahead(consumer)
            await (await consumer.receive()).ack()
            await consumer.unbind_queue("a")
            info = await access_point.resource_manager().describe_group("a", "g")
            assert (info.lag, info.in_flight) == (5, 0)


async def test_a_waiting_receiver_is_woken_by_a_message_and_by_the_stop(url: str) -> None:
    async with connect(url) as access_point:
        consumer = access_point.create_pull_consumer("orders", group="g")
        await consumer.start()
        got: list[object] = []
        take, calls = consumer._buffer.take, []
        consumer._buffer.take = lambda timeout: calls.append(timeout) or take(timeout)

        async def wait() -> None:
            async for message in consumer:
                got.append(message.data)
                await message.ack()
            got.append("end")

        task = Task(wait)
        await until_async(lambda: calls)
        await fill(access_point, "orders", 1)
        await until_async(lambda: len(calls) == 2)
        await consumer.stop()
        assert await task.join(PATIENCE)
        assert got == [b"0", "end"]
        assert consumer.current_state is ServiceState.STOPPED


async def test_many_receivers_share_one_consumer(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 300)
        got: list[int] = []
        async with access_point.create_pull_consumer("orders", group="g", prefetch=7) as consumer:

            async def work() -> None:
                while (message := await consumer.receive(timeout=0.1)) is not None:
                    await message.ack()
                    got.append(message.offset)
                    await sleep(0)

            tasks = [Task(work) for _ in range(8)]
            for task in tasks:
                assert await task.join(PATIENCE)
        assert sorted(got) == list(range(300))


async def test_reading_from_a_place_leaves_the_group_alone(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 10)
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            messages = await consumer.receive_from("orders", 0, 4, max_messages=3)
            assert [message.offset for message in messages] == [4, 5, 6]
            assert messages[0].delivery_count is None
            before = monotonic()
            assert await consumer.receive_from("orders", 0, 10, timeout=0.05) == []
            assert monotonic() - before >= 0.04
            assert (await consumer.receive()).offset == 0
            with pytest.raises(OMSDestinationException):
                await consumer.receive_from("never", 0, 0)


async def test_broadcast_and_start_positions(memory: str) -> None:
    async with connect(memory, {"CONSUMER_ID": "own"}) as access_point:
        await fill(access_point, "orders", 3)
        async with (
            access_point.create_pull_consumer("orders", broadcast=True) as one,
            access_point.create_pull_consumer("orders", broadcast=True) as other,
            access_point.create_pull_consumer("orders", start="offset:2") as third,
        ):
            assert len(await one.batch_receive()) == len(await other.batch_receive()) == 3
            assert one.group != other.group
            assert third.group == "own"
            assert [message.offset for message in await third.batch_receive()] == [2]
        groups = await access_point.resource_manager().list_groups("orders")
        assert [group.name for group in groups] == ["own"]


async def test_key_order_keeps_one_message_of_a_key_in_flight(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 3, message_key="a")
        await fill(access_point, "orders", 1, message_key="b")
        async with access_point.create_pull_consumer("orders", group="g", order="key") as consumer:
            first = await consumer.batch_receive(10)
            assert sorted(message.message_key for message in first) == ["a", "b"]
            await consumer.ack(first)
            second = await consumer.batch_receive(10, timeout=PATIENCE)
            assert [message.offset for message in second] == [1]


class Recorder(ConsumerInterceptor):
    def __init__(self) -> None:
        self.seen: list[str] = []

    def pre_receive(self, message, context) -> None:
        if message.data == b"1":
            raise ValueError("not this one")
        context.attributes["data"] = message.data

    def post_receive(self, message, context) -> None:
        self.seen.append(context.attributes["data"].decode())


async def test_interceptors_see_pull_receives(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 4)
        backoff = Backoff(initial=60, jitter=0.0)
        async with access_point.create_pull_consumer("orders", group="g", backoff=backoff) as consumer:
            recorder = Recorder()
            consumer.add_interceptor(recorder)
            assert (await consumer.receive()).offset == 0
            with pytest.raises(ValueError, match="not this one"):
                await consumer.batch_receive()
            rest = await consumer.batch_receive(timeout=PATIENCE)
            assert [message.offset for message in rest] == [2, 3]
            assert recorder.seen == ["0", "2", "3"]
            consumer.remove_interceptor(recorder)
            assert len(await consumer.get_extension().get_queue_meta_data("orders")) == 1


async def test_calls_outside_started_and_receipts_of_others_are_refused(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 1)
        consumer = access_point.create_pull_consumer("orders", group="g")
        for call in (consumer.receive, consumer.batch_receive, consumer.flush):
            with pytest.raises(OMSRuntimeException) as caught:
                await call()
            assert caught.value.code == 1503
        async with consumer, access_point.create_pull_consumer("orders", group="h") as other:
            message = await other.receive()
            with pytest.raises(OMSRuntimeException) as caught:
                await consumer.ack(message.receipt)
            assert caught.value.code == 1418
            assert MessageReceipt.parse(str(message.receipt)) == message.receipt
            with pytest.raises(OMSRuntimeException, match="invalid receipt"):
                await consumer.ack("nonsense")
        with pytest.raises(OMSDestinationException):
            await access_point.create_pull_consumer("nowhere://orders").start()


async def test_a_received_message_can_be_sent_on_and_still_be_acknowledged(memory: str) -> None:
    async with connect(memory) as access_point, access_point.create_producer() as producer:
        await fill(access_point, "orders", 2, message_key="k")
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            message = (await consumer.batch_receive())[1]
            receipt = message.receipt
            message.destination = "late"
            result = await producer.send(message)
            assert (result.offset, message.offset, message.receipt) == (0, 0, receipt)
            await message.ack()
            info = await access_point.resource_manager().describe_group("orders", "g")
            assert info.lag == 1


async def test_a_large_batch_in_pieces(memory: str) -> None:
    async with connect(memory) as access_point:
        await fill(access_point, "orders", 1000)
        async with access_point.create_pull_consumer("orders", group="g", prefetch=100) as consumer:
            got = []
            while len(got) < 1000:
                messages = await consumer.batch_receive(64, timeout=PATIENCE)
                await consumer.ack(messages)
                got += messages
            assert [message.offset for message in got] == list(range(1000))
            assert [message.data for message in got] == [b"%d" % number for number in range(1000)]
            assert len({message.message_id for message in got}) == 1000


async def test_what_lands_after_the_unbinding_goes_back(memory: str) -> None:
    async with connect(memory) as access_point, access_point.create_producer() as producer:
        await producer.send([producer.create_message("q", b"") for _ in range(4)])
        driver = await access_point.get_driver()
        subscription = await driver.subscribe(SubscriptionSpec("default://q", "g", GroupConfig()))
        buffer = PrefetchBuffer(2, 30.0)
        buffer.bind("default://q", subscription)
        assert buffer.subscription("default://q") is subscription
        late = await subscription.fetch(2, 1000, 0.0)
        assert (await buffer.take(0.0)).offset == 2
        await buffer.unbind("default://q")
        buffer._on_fetched(subscription, late)
        assert buffer.subscription("default://q") is None
        info = await driver.describe_group("default://q", "g")
        assert (info.lag, info.in_flight) == (4, 1)
        await buffer.close()
        assert await buffer.take(None) is None
        assert await buffer.take_many(5, None) == []


async def test_messages_that_another_consumer_has_meanwhile_are_dropped(memory: str) -> None:
    async with connect(memory) as access_point, access_point.create_producer() as producer:
        for _ in range(3):
            await producer.send([producer.create_message("q", b"") for _ in range(2)])
        driver = await access_point.get_driver()
        subscription = await driver.subscribe(SubscriptionSpec("default://q", "g", GroupConfig()))
        buffer = PrefetchBuffer(10, 30.0)
        buffer.bind("default://q", subscription)
        assert (await buffer.take(0.0)).offset == 0
        await driver.seek_group("default://q", "g", "offset:4")
        buffer._renew()
        assert [message.offset for message in await buffer.take_many(10, 5.0)] == [4, 5]
        await buffer.close()
