"""The asking side of a producer: what is opened when, and hooks."""

import pytest

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.primitives import Event, Task
from openmessaging.runtime.interceptor import ProducerInterceptor
from tests.runtime.aio.quick import connect
from tests.waiting import PATIENCE, until_async


class Noting(ProducerInterceptor):
    """Writes down what is called."""

    def __init__(self) -> None:
        self.called: list[str] = []

    def pre_send(self, message, context) -> None:
        self.called.append("pre")

    def post_send(self, message, context) -> None:
        self.called.append("post")

    def on_error(self, message, context, error) -> None:
        self.called.append(type(error).__name__)


async def test_hooks_run_around_a_request(memory: str) -> None:
    async with connect(memory) as access_point, access_point.create_producer() as producer:
        noting = Noting()
        producer.add_interceptor(noting)
        with pytest.raises(OMSRuntimeException):
            await producer.request(producer.create_message("q", b""))
        async with access_point.create_service("q", lambda request: None):
            assert (await producer.request(producer.create_message("q", b""))).data == b""
        assert noting.called == ["pre", "OMSRuntimeException", "pre", "post"]


async def test_a_producer_that_is_not_started_asks_nothing(memory: str) -> None:
    async with connect(memory) as access_point:
        producer = access_point.create_producer()
        assert producer.late_replies == 0
        with pytest.raises(OMSRuntimeException) as caught:
            await producer.request(producer.create_message("q", b""))
        assert caught.value.code == 1503


async def test_stopping_a_producer_fails_what_it_waits_for(memory: str) -> None:
    async with connect(memory) as access_point:
        begun, go_on, failed = Event(), Event(), []

        async def handler(request) -> None:
            begun.set()
            await go_on.wait_within(PATIENCE)

        async with access_point.create_service("q", handler) as service:
            producer = access_point.create_producer()
            await producer.start()

            async def ask(request) -> None:
                try:
                    await request(producer.create_message("q", b""))
                except OMSRuntimeException as failure:
                    failed.append(failure.code)

            async def gather(message) -> None:
                await producer.request_all(message)

            async def walk(message) -> None:
                async for _ in producer.request_stream(message):
                    pass

            tasks = [Task(ask, request) for request in (producer.request, gather, walk)]
            await until_async(lambda: service.statistics.requests >= 3)
            await producer.stop()
            for task in tasks:
                assert await task.join(PATIENCE)
            assert failed == [1503] * 3
            go_on.set()
