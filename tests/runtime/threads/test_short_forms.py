# Generated from tests/runtime/aio/test_short_forms.py by scripts/unasync.py: change that file instead.
"""Sending and receiving in one line each, as the README begins."""

import pickle
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

import openmessaging as oms
from openmessaging.runtime.threads.primitives import Task
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until


@dataclass
class Order:
    pizzas: int


class Bill(msgspec.Struct):
    cents: int


def test_what_is_acknowledged_stays_away_and_the_rest_comes_after_a_restart(tmp_path: Path) -> None:
    with connect(tmp_path) as mq:
        mq.send("orders", b"two pizzas", key="alice")
        mq.send("orders", "süß", key="alice", properties={"table": 4})
        for message in mq.receive("orders", group="kitchen"):
            assert message.key == "alice"
            break
        assert (
            repr(message) == "<ReceivedMessage queue='orders' body=b'two pizzas' key='alice' offset=0 delivery_count=1>"
        )
        message.ack()
    with connect(str(tmp_path)) as mq:
        left = list(mq.receive("orders", group="kitchen", timeout=0))
        assert [(each.text, each.properties, each.delivery_count) for each in left] == [("süß", {"table": 4}, 1)]


def test_leaving_the_loop_returns_prefetched_messages_to_the_group(tmp_path: Path) -> None:
    with connect(tmp_path) as mq, mq.create_pull_consumer("jobs") as other:
        for number in range(3):
            mq.send("jobs", number, key="a")
        for message in mq.receive("jobs"):
            message.ack()
            if message.json() == 1:  # the first fetch brings nothing ahead
                break
        message = other.receive(timeout=PATIENCE)
        assert (message.json(), message.delivery_count) == (2, 1)


def test_loop_after_loop_gets_each_message_once_and_in_order(tmp_path: Path) -> None:
    with connect(tmp_path) as mq:
        for number in range(50):
            mq.send("jobs", number, key="a")
        seen = []
        for _ in range(50):
            for message in mq.receive("jobs", timeout=PATIENCE):
                seen.append(message.json())
                message.ack()
                mq.send("done", b"")
                break
        assert seen == list(range(50))


def test_closing_ends_the_loop_and_refuses_sends(tmp_path: Path) -> None:
    mq = connect(tmp_path)
    mq.send("jobs", b"")
    for _ in mq.receive("jobs"):
        mq.close()
    with pytest.raises(oms.errors.OMSRuntimeException, match="1503"):
        mq.send("jobs", b"")


def test_values_travel_as_json_by_every_kind_of_send(tmp_path: Path) -> None:
    with connect(tmp_path) as mq, mq.create_producer() as producer:
        producer.send("q", Order(2), key="a")
        producer.send_async("q", Bill(5), key="a")
        producer.send_oneway("q", {"b": [1]}, key="a")
        producer.flush()
        with producer.transaction() as transaction:
            transaction.send("q", [1], key="a")
        order, bill, plain, numbers = list(mq.receive("q", timeout=0))
    assert (order.json(Order), bill.json(Bill), plain.json(), numbers.body) == (Order(2), Bill(5), {"b": [1]}, b"[1]")
    with pytest.raises(oms.errors.OMSMessageFormatException, match="`pizzas`"):
        bill.json(Order)


@pytest.mark.parametrize(
    ("arguments", "fields", "said"),
    [
        (["q"], {}, "send\\('orders', body\\)"),
        (["q", None], {}, "the body is None"),
        (["q", object()], {}, "cannot be encoded"),
        ([b"x", "q"], {}, "the queue name must be a string"),
        (["q", b""], {"key": "a", "message_key": "b"}, "two names"),
        ([oms.Message("q", b"x")], {}, "create_message"),
    ],
    ids=range(6),
)
def test_wrong_sends_say_what_to_write(arguments: list, fields: dict, said: str, memory: str) -> None:
    with connect(memory) as mq, mq.create_producer() as producer:
        with pytest.raises(oms.errors.OMSMessageFormatException, match=said):
            producer.send(*arguments, **fields)
        assert producer.send(queue="q", body=b"")


def test_a_misspelt_driver_is_corrected() -> None:
    with pytest.raises(oms.errors.OMSRuntimeException, match=r"nats://localhost/local` with the attribute TLS"):
        connect("natss://localhost").startup()


def test_a_timeout_is_a_timeout_error(memory: str) -> None:
    with connect(memory) as mq, mq.create_producer() as producer:
        mq.resource_manager().create_queue("nobody", deduplication_window=60)
        with pytest.raises(TimeoutError) as caught:
            producer.request(producer.create_message("nobody", b""), timeout=0.05, call_id="once")
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    assert caught.value.code == 1410


def test_a_large_message_has_a_short_repr(memory: str) -> None:
    message = connect(memory).message_factory().create_message("q", b"x" * 5000)
    assert repr(message) == f"<Message queue='q' body={b'x' * 40!r}... (5,000 bytes)>"


def test_concurrent_first_use_shares_one_producer_and_one_consumer(tmp_path: Path) -> None:
    mq = connect(tmp_path)
    seen = []

    def work(number: int) -> None:
        mq.send("jobs", number)
        for message in mq.receive("jobs", timeout=PATIENCE):
            seen.append(message.json())
            message.ack()
            break

    for task in [Task(work, number) for number in range(24)]:
        assert task.join(PATIENCE)
    assert (sorted(seen), len(mq._scope().services)) == (list(range(24)), 2)
    mq.close()


def test_each_broadcast_loop_gets_every_message_and_leaves_no_group(memory: str) -> None:
    with connect(memory) as mq:
        mq.send("news", 1)
        for outer in mq.receive("news", broadcast=True, timeout=0):
            assert [each.body for each in mq.receive("news", broadcast=True, timeout=0)] == [outer.body]
            break
        assert outer.body == b"1"
        until(lambda: mq.resource_manager().list_groups("news"), lambda groups: groups == [])


def test_wrong_options_of_receive_are_named(memory: str) -> None:
    with connect(memory) as mq:
        with pytest.raises(TypeError, match=r"'colour'. It takes .* group, "):
            mq.receive("q", colour="g")
        with pytest.raises(TypeError, match=r"'group_id'. Write group="):
            mq.receive("q", group_id="g")
        wrong = {"filter": {"a": 1}, "start": [0], "backoff": {}, "order": "keys", "timeout": "5", "queue": None}
        for name, value in [*wrong.items(), ("timeout", float("nan"))]:
            with pytest.raises(oms.errors.OMSRuntimeException, match=f"1418.*{name}"):
                assert list(mq.receive(**{"queue": "q", "timeout": 0, name: value}))


@pytest.mark.parametrize(("value", "body"), [("a", b"a"), ({"a": 1}, b'{"a":1}'), (Order(2), b'{"pizzas":2}')])
def test_services_and_route_functions_return_bodies(memory: str, value: object, body: bytes) -> None:
    with connect(memory) as mq, mq.create_producer() as producer, mq.create_service("ask", lambda _: value):
        assert (producer.request(producer.create_message("ask", b""))).body == body
        mq.resource_manager().create_routing("r", "in", "out", ["call f"])
        mq.send("in", b"", key="k")
        with mq.create_router({"f": lambda _: value}), mq.create_pull_consumer("out") as consumer:
            message = consumer.receive(PATIENCE)
        assert (message.body, message.key) == (body, "k")
