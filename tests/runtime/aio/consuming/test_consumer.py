from contextlib import AbstractContextManager

import pytest

from openmessaging.model.spi import Backoff
from openmessaging.runtime.aio.primitives import Event
from openmessaging.runtime.interceptor import ConsumerInterceptor, ReceiveInfo
from tests.runtime.aio.quick import connect
from tests.waiting import PATIENCE


async def test_binding_by_name_before_the_start(memory: str) -> None:
    async with connect(memory, namespace="default") as access_point:
        consumer = access_point.create_pull_consumer(["a", "default://b"])
        assert consumer.get_bind_queues() == {"default://a", "default://b"}
        await consumer.unbind_queue("a")
        await consumer.bind_queue("c")
        assert (consumer.is_bind_queue("a"), consumer.is_bind_queue("c")) == (False, True)
        assert consumer.group == "default"
        interceptor = ConsumerInterceptor()
        consumer.add_interceptor(interceptor)
        consumer.remove_interceptor(interceptor)
        consumer.remove_interceptor(interceptor)
        async with consumer:
            assert await access_point.resource_manager().list_queues() == {"default://b", "default://c"}


class Refusing(ConsumerInterceptor):
    """Refuses to begin, once."""

    def __init__(self) -> None:
        self.seen: list[str] = []

    def around(self, reception: ReceiveInfo) -> AbstractContextManager[object]:
        self.seen.append(f"{reception.operation} {reception.group}")
        if len(self.seen) == 1:
            raise ValueError("not now")
        return super().around(reception)


async def test_what_is_around_may_refuse_and_the_messages_come_again(memory: str) -> None:
    backoff = Backoff(initial=0.0)
    async with connect(memory) as access_point:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message("orders", b"x"), producer.create_message("orders", b"y")])
        pulling = Refusing()
        consumer = access_point.create_pull_consumer("orders", "pull", backoff=backoff)
        consumer.add_interceptor(pulling)
        async with consumer:
            with pytest.raises(ValueError, match="not now"):
                await consumer.batch_receive(timeout=PATIENCE)
            found = [await consumer.receive(timeout=PATIENCE) for _ in range(2)]
            assert sorted(message.data for message in found) == [b"x", b"y"]
        pushing = Refusing()
        done = Event()
        consumer = access_point.create_push_consumer("push", backoff=backoff)
        consumer.add_interceptor(pushing)

        def listener(message, context) -> None:
            if len(pushing.seen) == 3:
                done.set()

        await consumer.bind_queue("orders", listener)
        async with consumer:
            assert await done.wait_within(PATIENCE)
        assert (pulling.seen, pushing.seen) == (["receive pull"] * 3, ["process push"] * 3)


async def test_a_group_that_is_there_keeps_its_settings_and_says_so(
    memory: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with connect(memory) as access_point:
        async with access_point.create_pull_consumer("orders", "g", invisible_time=5.0):
            pass
        async with access_point.create_pull_consumer("orders", "g"):
            pass
        assert caplog.records == []
        async with access_point.create_pull_consumer("orders", "g", order="key", invisible_time=5.0):
            assert "order='none', not 'key'. Pass update=True" in caplog.text
        caplog.clear()
        async with access_point.create_pull_consumer("orders", "g", invisible_time=9.0, update=True):
            assert caplog.records == []
