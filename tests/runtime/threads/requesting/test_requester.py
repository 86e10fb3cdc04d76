# Generated from tests/runtime/aio/requesting/test_requester.py by scripts/unasync.py: change that file instead.
"""Requests to services, both APIs, with the driver's mailboxes and with emulated ones."""

from functools import partial

import pytest

from openmessaging.model.errors import OMSRuntimeException, OMSTimeOutException, error
from openmessaging.model.spi import Capability
from openmessaging.runtime.rpc import OMSRemoteException
from openmessaging.runtime.threads.primitives import Event, Task, sleep
from tests.runtime.limited_driver import hide
from tests.runtime.threads.quick import connect
from tests.waiting import ENDLESS, PATIENCE, until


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

    def __enter__(self):
        self.access_point.startup()
        if self._emulated:
            hide(self.access_point, Capability.MAILBOX)
        self.producer = self.access_point.create_producer(timeout=PATIENCE)
        self.producer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.access_point.shutdown()

    def message(self, body: bytes = b"", queue: str = "q", **more: object):
        return self.producer.create_message(queue, body, **more)


def code_of(function, *arguments: object, **more: object) -> int:
    with pytest.raises(OMSRuntimeException) as caught:
        function(*arguments, **more)
    return caught.value.code


def test_an_answer_comes_back(url: str, emulated: bool) -> None:
    with Case(url, emulated) as case:
        with case.access_point.create_service("q", echo) as service:
            for number in range(5):
                answer = case.producer.request(case.message(b"%d" % number))
                assert answer.data == b"%d" % number
                assert answer.extension_header.correlation_id
        assert service.statistics.requests == 5
        assert case.producer.late_replies == 0
        assert (case.access_point.resource_manager().describe_group("q", "default")).lag == 0


def test_messages_go_both_ways_with_all_they_have(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:

        def handler(request):
            assert request.time_left > 1
            assert request.delivery_count == 1
            assert request.message_id
            return case.producer.create_message("unused", b"out", properties={"b": request.properties["a"] + 1})

        with case.access_point.create_service("q", handler):
            answer = case.producer.request(case.message(b"in", message_key="k", properties={"a": 1}))
            assert (answer.data, dict(answer.properties)) == (b"out", {"b": 2})
        case.access_point.resource_manager().create_queue("many", 3)
        with case.access_point.create_service("many", lambda request: b"%d" % request.partition):
            partition = (case.producer.request(case.message(queue="many", message_key="k"))).data
            assert (case.producer.request(case.message(queue="many", message_key="k"))).data == partition
            assert (case.producer.request(case.message(queue="many", partition=2))).data == b"2"


def test_errors_arrive_as_errors(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:

        def handler(request):
            if request.data == b"own":
                raise error(1418, "no such account")
            if request.data == b"other":
                raise KeyError("a")
            return object()

        with case.access_point.create_service("q", handler) as service:
            with pytest.raises(OMSRemoteException, match="no such account") as caught:
                case.producer.request(case.message(b"own"))
            assert caught.value.code == 1418
            assert code_of(case.producer.request, case.message(b"other")) == 1500
            assert code_of(case.producer.request, case.message(b"object")) == 1500
            assert service.statistics.errors == 3


def test_nobody_answers(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:
        assert code_of(case.producer.request, case.message(), timeout=ENDLESS) == 1503
        with case.access_point.create_service("q", echo):
            assert (case.producer.request(case.message(b"x"))).data == b"x"
        until(partial(case.producer.services, "q"), lambda found: not found)  # the emulation has a cache
        assert code_of(case.producer.request, case.message(), timeout=ENDLESS) == 1503
        stream = case.producer.request_stream(case.message())
        assert code_of(stream.__next__) == 1503
        assert code_of(case.producer.request_all, case.message()) == 1503


def test_a_late_answer_is_dropped_and_counted_and_the_next_is_not_mixed_up(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:
        begun, go_on = Event(), Event()

        def handler(request) -> bytes:
            if request.data == b"slow":
                begun.set()
                go_on.wait_within(PATIENCE)
            return request.data

        attempts = []

        def times_out_in_the_handler() -> bool:
            """On a busy machine a request may expire before it gets there."""
            attempts.append(1)
            with pytest.raises(OMSTimeOutException):
                case.producer.request(case.message(b"slow"), timeout=0.1)
            return begun.is_set()

        with case.access_point.create_service("q", handler, concurrency=2) as service:
            until(times_out_in_the_handler)
            go_on.set()
            assert (case.producer.request(case.message(b"next"))).data == b"next"
        # In an emulation the news comes by a queue, late perhaps.
        assert 1 <= service.statistics.cancelled <= len(attempts) or emulated


def test_an_expired_request_never_reaches_a_handler(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:
        seen, go_on = [], Event()

        def handler(request) -> bytes:
            seen.append(request.data)
            if request.data == b"first":
                go_on.wait_within(PATIENCE)
            return b""

        with case.access_point.create_service("q", handler, concurrency=1) as service:
            first = Task(case.producer.request, case.message(b"first"))
            until(lambda: seen)
            with pytest.raises(OMSTimeOutException):
                case.producer.request(case.message(b"second"), timeout=0.1)
            go_on.set()
            first.join(PATIENCE)
            case.producer.request(case.message(b"third"))
            assert seen == [b"first", b"third"]
            expired = (case.access_point.resource_manager().describe_queue("q")).expired
            assert expired + service.statistics.expired + service.statistics.cancelled == 1


def test_services_of_a_group_share_requests_and_all_groups_answer(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:
        create = case.access_point.create_service
        with create("q", lambda request: b"a", group="one"), create("q", lambda request: b"b", group="one"):
            with create("q", lambda request: b"c", group="two"):
                found = case.producer.request_all(case.message())
                assert found.complete
                assert len(found.messages) == 2
                assert b"c" in {message.data for message in found.messages}
                first = case.producer.request_all(case.message(), count=1)
                assert len(first.messages) == 1
            assert len({service.mailbox for service in case.producer.services("q")}) >= 2


@pytest.mark.parametrize("emulated", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_gathering_returns_what_came_in_time_and_the_errors(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case:
        stop = Event()

        def never(request) -> None:
            stop.wait_within(PATIENCE)

        def fails(request) -> bytes:
            raise error(1418, "no")

        create = case.access_point.create_service
        with (
            create("q", echo, group="a"),
            create("q", fails, group="b"),
            create("q", never, group="c", grace=5.0),
        ):
            found = case.producer.request_all(case.message(b"x"), timeout=3.0)
            stop.set()
            assert [message.data for message in found.messages] == [b"x"]
            assert [failure.code for failure in found.errors] == [1418]
            assert not found.complete


def test_a_broadcast_service_gets_every_request(memory: str) -> None:
    with Case(memory, False) as case:
        create = case.access_point.create_service
        with create("q", echo, broadcast=True), create("q", echo, broadcast=True):
            assert len((case.producer.request_all(case.message(b"x"))).messages) == 2


def test_a_stream_comes_in_order_and_ends(url: str, emulated: bool) -> None:
    with Case(url, emulated) as case, case.access_point.create_service("q", count_to):
        for window in (1, 3, 64):
            with case.producer.request_stream(case.message(b"20"), window=window) as stream:
                assert [int(reply.data) for reply in stream] == list(range(20))
        assert [reply.data for reply in case.producer.request_stream(case.message(b"0"))] == []
        assert code_of(case.producer.request, case.message(b"3")) == 1400


def test_an_error_ends_a_stream_after_what_came_before(memory: str, emulated: bool) -> None:
    def handler(request):
        yield b"1"
        yield b"2"
        raise error(1418, "enough")

    with Case(memory, emulated) as case, case.access_point.create_service("q", handler):
        stream = case.producer.request_stream(case.message())
        assert [(stream.__next__()).data, (stream.__next__()).data] == [b"1", b"2"]
        with pytest.raises(OMSRemoteException, match="enough"):
            stream.__next__()


def test_one_answer_is_a_stream_of_one(memory: str) -> None:
    with Case(memory, False) as case, case.access_point.create_service("q", echo):
        assert [reply.data for reply in case.producer.request_stream(case.message(b"x"))] == [b"x"]


def test_a_stream_is_never_further_than_its_window_and_leaving_it_ends_the_handler(memory: str, emulated: bool) -> None:
    made, ended = [], Event()

    def handler(request):
        try:
            for number in range(1_000):
                made.append(number)
                yield b"%d" % number
        finally:
            ended.set()

    with Case(memory, emulated) as case, case.access_point.create_service("q", handler):
        with case.producer.request_stream(case.message(), window=4) as stream:
            for number in range(10):
                assert int((stream.__next__()).data) == number
            sleep(0.05)  # the reader's pause, in which the handler could run ahead
            assert len(made) <= 10 + 4 + 1
        assert ended.wait_within(PATIENCE)
        assert len(made) <= 10 + 4 + 2
        stream.close()
        assert [reply.data for reply in stream] == []


def test_a_stream_that_stops_coming_is_timed_out(memory: str) -> None:
    go_on = Event()

    def handler(request) -> bytes:
        go_on.wait_within(PATIENCE)
        return b""

    with Case(memory, False) as case, case.access_point.create_service("q", handler):
        stream = case.producer.request_stream(case.message(), timeout=0.05)
        assert code_of(stream.__next__) == 1410
        go_on.set()


def test_services_tell_what_they_have_done(memory: str, emulated: bool) -> None:
    with Case(memory, emulated) as case, case.access_point.create_service("q", echo, group="g"):
        case.producer.request(case.message())
        (info,) = case.producer.services("q")
        assert (info.queue, info.group) == ("default://q", "g")
        assert b'"requests":1' in (case.producer.ping(info)).data
    with Case(memory, emulated) as case:
        assert code_of(case.producer.ping, info) == 1503


def test_a_request_through_a_synced_store(tmp_path) -> None:
    with (
        Case(f"oms:embedded://{tmp_path}/store", False, {"flush": "always"}) as case,
        case.access_point.create_service("q", echo),
    ):
        for number in range(3):
            assert (case.producer.request(case.message(b"%d" % number), idempotent=True)).data == b"%d" % number
        assert [int(one.data) for one in case.producer.request_stream(case.message(b"3"))] == [3]


def test_what_cannot_be_stored_fails_the_request(memory: str) -> None:
    with Case(memory, False) as case, case.access_point.create_service("q", echo):
        assert code_of(case.producer.request, case.message(partition=7)) == 1418
        assert code_of(case.producer.request, case.message(), timeout=0) == 1418
        with pytest.raises(OMSRuntimeException, match="window"):
            case.producer.request_stream(case.message(), window=0)
