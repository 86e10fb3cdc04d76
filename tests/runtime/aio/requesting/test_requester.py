"""Requests to services, both APIs, with the driver's mailboxes and with emulated ones."""

from functools import partial

import pytest

from openmessaging.model.errors import OMSRuntimeException, OMSTimeOutException, error
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.primitives import Event, Task, sleep
from openmessaging.runtime.rpc import OMSRemoteException
from tests.runtime.aio.quick import connect
from tests.runtime.limited_driver import hide
from tests.waiting import ENDLESS, PATIENCE, until_async


def echo(request) -> bytes:
    return request.data


def count_to(request):
    for number in range(int(request.data)):
        yield b"%d" % number


@pytest.fixture(params=[False, True], ids=["mailboxes", "emulated"])
def emulated(request: pytest.FixtureRequest) -> bool:
    """Whether the driver has no mailboxes of its own."""
    return request.param


class Case:
    """An access point with a producer."""

    def __init__(self, url: str, emulated: bool, attributes: object = None) -> None:
        self.access_point = connect(url, attributes)
        self._emulated = emulated

    async def __aenter__(self):
        await self.access_point.startup()
        if self._emulated:
            hide(self.access_point, Capability.MAILBOX)
        self.producer = self.access_point.create_producer(timeout=PATIENCE)
        await self.producer.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.access_point.shutdown()

    def message(self, body: bytes = b"", queue: str = "q", **more: object):
        return self.producer.create_message(queue, body, **more)


async def code_of(function, *arguments: object, **more: object) -> int:
    with pytest.raises(OMSRuntimeException) as caught:
        await function(*arguments, **more)
    return caught.value.code


async def test_an_answer_comes_back(url: str, emulated: bool) -> None:
    async with Case(url, emulated) as case:
        async with case.access_point.create_service("q", echo) as service:
            for number in range(5):
                answer = await case.producer.request(case.message(b"%d" % number))
                assert answer.data == b"%d" % number
                assert answer.extension_header.correlation_id
        assert service.statistics.requests == 5
        assert case.producer.late_replies == 0
        assert (await case.access_point.resource_manager().describe_group("q", "default")).lag == 0


async def test_messages_go_both_ways_with_all_they_have(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:

        def handler(request):
            assert request.time_left > 1
            assert request.delivery_count == 1
            assert request.message_id
            return case.producer.create_message("unused", b"out", properties={"b": request.properties["a"] + 1})

        async with case.access_point.create_service("q", handler):
            answer = await case.producer.request(case.message(b"in", message_key="k", properties={"a": 1}))
            assert (answer.data, dict(answer.properties)) == (b"out", {"b": 2})
        await case.access_point.resource_manager().create_queue("many", 3)
        async with case.access_point.create_service("many", lambda request: b"%d" % request.partition):
            partition = (await case.producer.request(case.message(queue="many", message_key="k"))).data
            assert (await case.producer.request(case.message(queue="many", message_key="k"))).data == partition
            assert (await case.producer.request(case.message(queue="many", partition=2))).data == b"2"


async def test_errors_arrive_as_errors(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:

        def handler(request):
            if request.data == b"own":
                raise error(1418, "no such account")
            if request.data == b"other":
                raise KeyError("a")
            return object()

        async with case.access_point.create_service("q", handler) as service:
            with pytest.raises(OMSRemoteException, match="no such account") as caught:
                await case.producer.request(case.message(b"own"))
            assert caught.value.code == 1418
            assert await code_of(case.producer.request, case.message(b"other")) == 1500
            assert await code_of(case.producer.request, case.message(b"object")) == 1500
            assert service.statistics.errors == 3


async def test_nobody_answers(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:
        assert await code_of(case.producer.request, case.message(), timeout=ENDLESS) == 1503
        async with case.access_point.create_service("q", echo):
            assert (await case.producer.request(case.message(b"x"))).data == b"x"
        await until_async(partial(case.producer.services, "q"), lambda found: not found)  # the emulation has a cache
        assert await code_of(case.producer.request, case.message(), timeout=ENDLESS) == 1503
        stream = case.producer.request_stream(case.message())
        assert await code_of(stream.__anext__) == 1503
        assert await code_of(case.producer.request_all, case.message()) == 1503


async def test_a_late_answer_is_dropped_and_counted_and_the_next_is_not_mixed_up(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:
        begun, go_on = Event(), Event()

        async def handler(request) -> bytes:
            if request.data == b"slow":
                begun.set()
                await go_on.wait_within(PATIENCE)
            return request.data

        attempts = []

        async def times_out_in_the_handler() -> bool:
            """On a busy machine a request may expire before it gets there."""
            attempts.append(1)
            with pytest.raises(OMSTimeOutException):
                await case.producer.request(case.message(b"slow"), timeout=0.1)
            return begun.is_set()

        async with case.access_point.create_service("q", handler, concurrency=2) as service:
            await until_async(times_out_in_the_handler)
            go_on.set()
            assert (await case.producer.request(case.message(b"next"))).data == b"next"
        # In an emulation the news comes by a queue, late perhaps.
        assert 1 <= service.statistics.cancelled <= len(attempts) or emulated


async def test_an_expired_request_never_reaches_a_handler(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:
        seen, go_on = [], Event()

        async def handler(request) -> bytes:
            seen.append(request.data)
            if request.data == b"first":
                await go_on.wait_within(PATIENCE)
            return b""

        async with case.access_point.create_service("q", handler, concurrency=1) as service:
            first = Task(case.producer.request, case.message(b"first"))
            await until_async(lambda: seen)
            with pytest.raises(OMSTimeOutException):
                await case.producer.request(case.message(b"second"), timeout=0.1)
            go_on.set()
            await first.join(PATIENCE)
            await case.producer.request(case.message(b"third"))
            assert seen == [b"first", b"third"]
            expired = (await case.access_point.resource_manager().describe_queue("q")).expired
            assert expired + service.statistics.expired + service.statistics.cancelled == 1


async def test_services_of_a_group_share_requests_and_all_groups_answer(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:
        create = case.access_point.create_service
        async with create("q", lambda request: b"a", group="one"), create("q", lambda request: b"b", group="one"):
            async with create("q", lambda request: b"c", group="two"):
                found = await case.producer.request_all(case.message())
                assert found.complete
                assert len(found.messages) == 2
                assert b"c" in {message.data for message in found.messages}
                first = await case.producer.request_all(case.message(), count=1)
                assert len(first.messages) == 1
            assert len({service.mailbox for service in await case.producer.services("q")}) >= 2


@pytest.mark.parametrize("emulated", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_gathering_returns_what_came_in_time_and_the_errors(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case:
        stop = Event()

        async def never(request) -> None:
            await stop.wait_within(PATIENCE)

        def fails(request) -> bytes:
            raise error(1418, "no")

        create = case.access_point.create_service
        async with (
            create("q", echo, group="a"),
            create("q", fails, group="b"),
            create("q", never, group="c", grace=5.0),
        ):
            found = await case.producer.request_all(case.message(b"x"), timeout=3.0)
            stop.set()
            assert [message.data for message in found.messages] == [b"x"]
            assert [failure.code for failure in found.errors] == [1418]
            assert not found.complete


async def test_a_broadcast_service_gets_every_request(memory: str) -> None:
    async with Case(memory, False) as case:
        create = case.access_point.create_service
        async with create("q", echo, broadcast=True), create("q", echo, broadcast=True):
            assert len((await case.producer.request_all(case.message(b"x"))).messages) == 2


async def test_a_stream_comes_in_order_and_ends(url: str, emulated: bool) -> None:
    async with Case(url, emulated) as case, case.access_point.create_service("q", count_to):
        for window in (1, 3, 64):
            async with case.producer.request_stream(case.message(b"20"), window=window) as stream:
                assert [int(reply.data) async for reply in stream] == list(range(20))
        assert [reply.data async for reply in case.producer.request_stream(case.message(b"0"))] == []
        assert await code_of(case.producer.request, case.message(b"3")) == 1400


async def test_an_error_ends_a_stream_after_what_came_before(memory: str, emulated: bool) -> None:
    def handler(request):
        yield b"1"
        yield b"2"
        raise error(1418, "enough")

    async with Case(memory, emulated) as case, case.access_point.create_service("q", handler):
        stream = case.producer.request_stream(case.message())
        assert [(await stream.__anext__()).data, (await stream.__anext__()).data] == [b"1", b"2"]
        with pytest.raises(OMSRemoteException, match="enough"):
            await stream.__anext__()


async def test_one_answer_is_a_stream_of_one(memory: str) -> None:
    async with Case(memory, False) as case, case.access_point.create_service("q", echo):
        assert [reply.data async for reply in case.producer.request_stream(case.message(b"x"))] == [b"x"]


async def test_a_stream_is_never_further_than_its_window_and_leaving_it_ends_the_handler(
    memory: str, emulated: bool
) -> None:
    made, ended = [], Event()

    def handler(request):
        try:
            for number in range(1_000):
                made.append(number)
                yield b"%d" % number
        finally:
            ended.set()

    async with Case(memory, emulated) as case, case.access_point.create_service("q", handler):
        async with case.producer.request_stream(case.message(), window=4) as stream:
            for number in range(10):
                assert int((await stream.__anext__()).data) == number
            await sleep(0.05)  # the reader's pause, in which the handler could run ahead
            assert len(made) <= 10 + 4 + 1
        assert await ended.wait_within(PATIENCE)
        assert len(made) <= 10 + 4 + 2
        await stream.close()
        assert [reply.data async for reply in stream] == []


async def test_a_stream_that_stops_coming_is_timed_out(memory: str) -> None:
    go_on = Event()

    async def handler(request) -> bytes:
        await go_on.wait_within(PATIENCE)
        return b""

    async with Case(memory, False) as case, case.access_point.create_service("q", handler):
        stream = case.producer.request_stream(case.message(), timeout=0.05)
        assert await code_of(stream.__anext__) == 1410
        go_on.set()


async def test_services_tell_what_they_have_done(memory: str, emulated: bool) -> None:
    async with Case(memory, emulated) as case, case.access_point.create_service("q", echo, group="g"):
        await case.producer.request(case.message())
        (info,) = await case.producer.services("q")
        assert (info.queue, info.group) == ("default://q", "g")
        assert b'"requests":1' in (await case.producer.ping(info)).data
    async with Case(memory, emulated) as case:
        assert await code_of(case.producer.ping, info) == 1503


async def test_a_request_through_a_synced_store(tmp_path) -> None:
    async with (
        Case(f"oms:embedded://{tmp_path}/store", False, {"flush": "always"}) as case,
        case.access_point.create_service("q", echo),
    ):
        for number in range(3):
            assert (await case.producer.request(case.message(b"%d" % number), idempotent=True)).data == b"%d" % number
        assert [int(one.data) async for one in case.producer.request_stream(case.message(b"3"))] == [3]


async def test_what_cannot_be_stored_fails_the_request(memory: str) -> None:
    async with Case(memory, False) as case, case.access_point.create_service("q", echo):
        assert await code_of(case.producer.request, case.message(partition=7)) == 1418
        assert await code_of(case.producer.request, case.message(), timeout=0) == 1418
        with pytest.raises(OMSRuntimeException, match="window"):
            case.producer.request_stream(case.message(), window=0)
