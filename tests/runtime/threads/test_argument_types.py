# Generated from tests/runtime/aio/test_argument_types.py by scripts/unasync.py: change that file instead.
"""Values of another type than declared: what a release took still works, and every door takes and refuses the same."""

import enum
import math
import uuid
from collections import deque
from datetime import timedelta
from decimal import Decimal
from functools import partial

import pytest

from openmessaging.model.driver.settings import Backoff
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.routing import Deduplicate, Sample
from openmessaging.runtime.threads.primitives import Event, call
from tests.model.odd_values import Text, member, numpy_scalar
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE

MINUTE = timedelta(minutes=1)


def test_settings_are_stored_in_their_own_types(url: str) -> None:
    with connect(url, {"OPERATION_TIMEOUT": MINUTE}) as mq:
        assert mq.operation_timeout == 60.0
        manager = mq.resource_manager()
        manager.create_queue(member("q"), 8 / 2, retention=member("keep"), deduplication_window=MINUTE)
        manager.update_queue(Text("q"), retention_age=MINUTE, retention_bytes=1e9, compact=0)
        info = manager.describe_queue("q")
        assert (info.partitions, info.config["retention_age"], info.config["deduplication_window"]) == (4, 60, 60)
        backoff = Backoff(MINUTE, Decimal(2), jitter=False, max_delivery=numpy_scalar(3))
        with mq.create_pull_consumer({"q"}, member("g"), backoff=backoff, update=1, filter=False):
            assert (manager.describe_group("q", Text("g"))).config.backoff == Backoff(60.0, 2.0, 300.0, 0.0, 3)
        operators = iter([Deduplicate(MINUTE), Sample(True)])
        route = (manager.create_routing("r", "q", {"out": 1}.keys(), operators, trace=1)).route
        assert (route.targets, route.operators) == (["default://out"], [Deduplicate(60.0), Sample(1.0)])
        times = {"every": Decimal(60), "growth": "2", "start": "4e9", "count": 6 / 2}
        schedule = manager.create_schedule(member("s"), "q", b"", properties=[("a", 1)], **times)
        assert (schedule.every, schedule.growth, schedule.next_ms, schedule.count) == (60, 2, 4 * 10**12, 3)
        check = TransactionCheck(first=MINUTE, limit=3.0)
        with mq.create_producer(transaction_state_check_listener=print, transaction_check=check) as producer:
            producer.prepare(producer.create_message("q", b""))
            [prepared] = manager.list_transactions()
            assert prepared.next_check_ms - prepared.prepared_ms == 60_000


def test_a_key_is_its_text_also_after_a_restart(tmp_path) -> None:
    for duplicate, written in ((False, lambda key: key), (True, str)):
        with connect(tmp_path, {"flush_interval": MINUTE}) as mq, mq.create_producer() as producer:
            if not duplicate:
                mq.resource_manager().create_queue("q", deduplication_window=3600)
            for key in (17, uuid.UUID(int=1), Decimal("1.5")):
                message = producer.create_message("q", b"x", key=written(key))
                assert (producer.send_once(message, key=written(key))).duplicate is duplicate
                assert (mq.table("q").get(key)).key == str(key)


def test_fields_of_messages(url: str) -> None:
    with connect(url) as mq, mq.create_producer() as producer:
        properties = zip("ab", (numpy_scalar(1), member("x")), strict=True)
        mq.send(member("q"), memoryview(b"x"), properties=properties, priority=14 / 2, ttl=Decimal(600))
        producer.send("q", b"", delay=Decimal(600), correlation_id=uuid.UUID(int=1))
        producer.send(dict.fromkeys([producer.create_message(member("q"), b"", deliver_at="4e9")]))
        with mq.create_pull_consumer("q") as consumer:
            [message] = consumer.batch_receive(numpy_scalar(5), timeout=Decimal(60))
            assert (message.body, message.properties, message.get_header("priority")) == (b"x", {"a": 1, "b": "x"}, 7)
            message.extend(Decimal(60))
            consumer.ack(deque([message]))
        assert len(mq.resource_manager().list_delayed("q", math.inf)) == 2


@pytest.mark.parametrize("limit", [1e6, 1.5, math.inf, numpy_scalar(2), member(2, enum.IntEnum)], ids=range(5))
def test_a_limit_is_any_number(memory: str, limit) -> None:
    came = Event()
    with (
        connect(memory) as mq,
        mq.create_producer(batch_bytes=limit, buffer_bytes=limit, linger=None) as producer,
        mq.create_pull_consumer("q", "pull", prefetch=limit) as pull,
        mq.create_push_consumer("push", concurrency=limit, batch_size=limit, ack=False) as push,
        mq.create_service("ask", lambda _: b"a", concurrency=limit),
    ):
        push.bind_queue("q", lambda *_: came.set(), batch=1)
        producer.send("q", b"x")
        assert came.wait_within(PATIENCE)
        assert len(pull.batch_receive(limit, 60)) == len(pull.receive_from("q", 0, 0, max_messages=limit))
        assert (producer.request(producer.create_message("ask", b""), 60, idempotent=1)).body == b"a"


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_times_at_their_extremes(url: str) -> None:
    with (
        connect(url) as mq,
        mq.create_producer(timeout=math.inf) as producer,
        mq.create_pull_consumer("q") as consumer,
        mq.create_push_consumer(grace=math.inf, batch_size=None) as push,
        mq.create_service("ask", lambda _: b"a", grace=math.inf),
    ):
        push.suspend(math.inf)
        producer.send_async([producer.create_message("q", b"x", deliver_at=0)]).get(timedelta.max)
        assert (consumer.receive(math.inf)).body == b"x"
        assert (producer.request(producer.create_message("ask", b""), math.inf)).body == b"a"


def test_any_reason_is_stored_as_text(url: str) -> None:
    reasons = {None: "", ValueError("burnt"): "ValueError: burnt", b"raw": "raw", member("late"): "late", 7: "7"}
    with connect(url) as mq, mq.create_pull_consumer("q", "g") as consumer:
        for reason in reasons:
            for by_receipt in (False, True):
                mq.send("q", b"")
                message = consumer.receive(PATIENCE)
                consumer.reject(message.receipt if by_receipt else message, reason)
        consumer.flush()
        stored = [each.properties["dead-letter.reason"] for each in mq.resource_manager().dead_letters("q", "g")]
        assert stored[::2] == stored[1::2] == list(reasons.values())


def test_what_has_no_plain_meaning_is_refused_by_name(url: str) -> None:
    with connect(url) as mq, mq.create_producer(name="p") as producer, mq.create_pull_consumer("q") as consumer:
        manager, message = mq.resource_manager(), producer.create_message("q", b"")
        for function, wrong in [
            (partial(manager.create_queue, "new"), {"partitions": 2.5, "retention_age": "1d", "compact": "often"}),
            (partial(manager.update_queue, "q"), {"retention_bytes": "1G", "expired_queue": 5}),
            (partial(manager.create_queue, "new"), {"retention_age": False, "retention_bytes": False}),
            (partial(manager.update_queue, "q"), {"tombstone_age": False, "deduplication_window": True}),
            (partial(manager.create_routing, "r", "q", "out"), {"operators": [5], "trace": print, "backoff": 3}),
            (partial(manager.create_schedule, "s", "q", b"", every=60), {"zone": None, "count": 1.5, "growth": "x"}),
            (partial(manager.create_schedule, "s", "q", b""), {"cron": 5}),
            (partial(manager.seek_group, "q", "default"), {"to": 5}),
            (partial(manager.redrive, "q", "default"), {"where": False, "limit": "all", "progress": 1, "rate": 0}),
            (partial(producer.send_once, message), {"key": 1.5, "sequence": "1"}),
            (partial(producer.request, message), {"call_id": ["a"], "idempotent": "maybe", "timeout": "5s"}),
            (partial(mq.receive, "q"), {"group": 5, "prefetch": None}),
            (mq.create_producer, {"batch_bytes": "1M", "transaction_check": 5, "name": 5}),
            (producer.ping, {"service": 17}),
            (producer.last_sequence, {"queue": ["q"]}),
            (message.get_header, {"name": {}}),
            (consumer.batch_receive, {"max_messages": "all"}),
        ]:
            for name, value in wrong.items():
                with pytest.raises(OMSRuntimeException, match=name) as caught:
                    call(partial(function, **{name: value}))
                assert (caught.value.code, caught.value.kind, caught.value.field) == (
                    1418,
                    ErrorKind.BAD_ARGUMENT,
                    name,
                )
        for settle in (consumer.ack, consumer.nack, producer.transaction().ack):
            for other in (5, message):
                with pytest.raises(OMSRuntimeException, match=r"1418.* is not a received message"):
                    settle(other)
        assert manager.list_queues() == {"default://q"}


def test_a_ttl_of_false_is_no_expiry(memory: str) -> None:
    with connect(memory) as mq, mq.create_pull_consumer("q") as consumer:
        mq.send("q", b"kept", ttl=False)
        assert (consumer.receive(PATIENCE)).get_header("expireTime") is None


@pytest.mark.parametrize(("retry", "batch"), [("retry", "batch"), ("backoff", "batch_size")])
def test_the_words_of_an_app_and_their_aliases(memory: str, retry: str, batch: str) -> None:
    twice = {retry: Backoff(max_delivery=2)}
    with (
        connect(memory) as mq,
        mq.create_pull_consumer("q", "pull", **twice),
        mq.create_push_consumer("push", **twice, **{batch: 7}) as push,
        mq.create_service("q", print, group="service", **twice),
    ):
        manager = mq.resource_manager()
        push.bind_queue("q", print, batch=True)
        assert list(mq.receive("q", "loop", timeout=0, **twice)) == []
        assert [each.config.backoff for each in manager.list_groups("q")] == [twice[retry]] * 4
        assert (manager.create_routing("r", "q", "out", **twice)).route.backoff == twice[retry]
        assert push.batch_size == mq.create_router({}, **{batch: 7})._batch_size == 7


@pytest.mark.parametrize("name", ["concurrency", "batch", "batch_size"])
def test_a_router_names_the_argument_that_is_too_small(memory: str, name: str) -> None:
    with connect(memory) as mq:
        with pytest.raises(OMSRuntimeException, match=f"{name}: must be at least 1, not 0") as refusal:
            mq.create_router({}, **{name: 0})
        assert refusal.value.field == name


def test_an_argument_and_its_alias_are_one(memory: str) -> None:
    with connect(memory) as mq, mq.create_producer() as producer:
        mq.resource_manager().create_queue("q", deduplication_window=3600)
        send = partial(producer.send_once, producer.create_message("q", b""))
        assert not (send(once_key=17)).duplicate
        assert (send(key="17")).duplicate
        for both in (
            partial(send, once_key="a", key="b"),
            partial(mq.create_push_consumer, batch=1, batch_size=2),
            partial(mq.create_pull_consumer, retry=Backoff(1), backoff=Backoff(2)),
        ):
            with pytest.raises(OMSRuntimeException, match="is an alias of"):
                call(both)
