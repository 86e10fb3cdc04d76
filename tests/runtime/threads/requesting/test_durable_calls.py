# Generated from tests/runtime/aio/requesting/test_durable_calls.py by scripts/unasync.py: change that file instead.
"""Calls that outlive the caller."""

import pytest

from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSTimeOutException
from openmessaging.runtime.rpc import OMSRemoteException
from openmessaging.runtime.threads.primitives import Event, Task
from openmessaging.runtime.threads.requesting.durable_calls import _answers, submit
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until

WINDOW = {"deduplication_window": 600.0}


def store(producer, message, call_id: str, idempotent: bool = False) -> None:
    """Store a request with patience: on a busy machine, a call with a short timeout may end before that."""
    _answers(producer._driver, producer._packer.full(message.destination))
    submit(producer._driver, producer._packer, message, call_id, PATIENCE, idempotent=idempotent)


def test_the_answer_waits_for_a_requester_who_comes_back(url: str) -> None:
    handled = []

    def handler(request) -> bytes:
        handled.append(request.data)
        if request.data == b"bad":
            raise OMSRuntimeException(1418, "bad")
        return request.data.upper()

    with connect(url) as access_point:
        access_point.resource_manager().create_queue("q", **WINDOW)
        with access_point.create_producer() as producer:
            message = producer.create_message("q", b"hello")
            store(producer, message, "one")
            with pytest.raises(OMSTimeOutException):
                producer.request(message, 0.05, call_id="one")
            with pytest.raises(OMSTimeOutException, match="resume and 'one'"):
                producer.resume("q", "one", 0.05)
        with access_point.create_service("q", handler), access_point.create_producer() as another:
            answer = another.resume("q", "one", PATIENCE)
            assert (answer.data, answer.get_header("correlationId")) == (b"HELLO", "one")
            assert (another.request(another.create_message("q", b"hello"), PATIENCE, call_id="one")).data == b"HELLO"
            for _ in range(2):
                with pytest.raises(OMSRemoteException) as caught:
                    another.request(another.create_message("q", b"bad"), PATIENCE, call_id="two")
                assert caught.value.code == 1418
            assert (another.request(another.create_message("q", b"three"), PATIENCE, call_id="three")).data == b"THREE"
        assert handled == [b"hello", b"bad", b"three"]


def test_a_call_whose_service_was_stopped_is_handled_again_only_if_that_is_allowed(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        access_point.resource_manager().create_queue("q", **WINDOW)
        begun, go_on = [], Event()

        def hangs(request) -> bytes:
            begun.append(request)
            go_on.wait_within(PATIENCE)
            return b"late"

        service = access_point.create_service("q", hangs, concurrency=2, grace=0.05)
        service.start()
        for call_id, idempotent in (("once", False), ("again", True)):
            message = producer.create_message("q", b"")
            store(producer, message, call_id, idempotent)
            with pytest.raises(OMSTimeOutException):
                producer.request(message, 0.05, call_id=call_id, idempotent=idempotent)
        until(lambda: len(begun) >= 2)
        with access_point.create_service("q", lambda request: b"other"):
            service.stop()
            with pytest.raises(OMSRemoteException) as caught:
                producer.resume("q", "once", PATIENCE)
            assert caught.value.code == 1503
            assert (producer.resume("q", "again", PATIENCE)).data == b"other"
        go_on.set()


def test_many_wait_for_answers_at_once(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        access_point.resource_manager().create_queue("q", **WINDOW)
        access_point.resource_manager().create_queue("q.answers", partitions=3, retention="keep")
        answers: dict[str, bytes] = {}

        def ask(name: str) -> None:
            answers[name] = (producer.request(producer.create_message("q", name.encode()), PATIENCE, call_id=name)).data

        tasks = [Task(ask, f"{number}") for number in range(20)]
        with access_point.create_service("q", lambda request: request.data * 2):
            for task in tasks:
                assert task.join(PATIENCE)
        assert answers == {f"{number}": b"%d" % number * 2 for number in range(20)}


def test_what_cannot_be_kept_is_refused(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        with pytest.raises(OMSDestinationException) as missing:
            producer.resume("q", "one", 1)
        assert missing.value.code == 1404
        with pytest.raises(OMSRuntimeException, match="no deduplication window"):
            producer.request(producer.create_message("q", b""), 1, call_id="one")
        with pytest.raises(OMSRuntimeException) as caught:
            producer.request(producer.create_message("q", b"", qos=1), 1, call_id="one")
        assert caught.value.field == "qos"
