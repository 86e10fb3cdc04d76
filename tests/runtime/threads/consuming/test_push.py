# Generated from tests/runtime/aio/consuming/test_push.py by scripts/unasync.py: change that file instead.
"""The push consumer on the embedded store, both APIs."""

from contextvars import ContextVar
from functools import partial
from time import monotonic

import pytest

from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.spi import Backoff
from openmessaging.runtime.interceptor import ConsumerInterceptor
from openmessaging.runtime.threads.primitives import Event, sleep
from tests.runtime.threads.quick import connect, outlast
from tests.waiting import PATIENCE, until

SOON = Backoff(initial=0.01, jitter=0.0)


def fill(access_point, queue: str, count: int, **headers: object) -> None:
    with access_point.create_producer() as producer:
        producer.send([producer.create_message(queue, b"%d" % number, **headers) for number in range(count)])


def lag(access_point, queue: str = "orders", group: str = "g") -> int:
    return (access_point.resource_manager().describe_group(queue, group)).lag


class Collector:
    """A listener that remembers, and tells when it has seen enough."""

    def __init__(self, enough: int) -> None:
        self.seen: list[bytes] = []
        self.done = Event()
        self._enough = enough

    def __call__(self, message, context) -> None:
        self.seen.append(message.data)
        if len(self.seen) == self._enough:
            self.done.set()


def test_a_listener_gets_all_in_order_and_its_return_acknowledges(url: str) -> None:
    with connect(url) as access_point:
        collector = Collector(20)
        consumer = access_point.create_push_consumer(group="g")
        consumer.bind_queue("orders", collector)
        with consumer:
            fill(access_point, "orders", 10)
            fill(access_point, "orders", 10)
            assert collector.done.wait_within(PATIENCE)
        assert collector.seen == [b"%d" % number for number in range(10)] * 2
        assert lag(access_point) == 0


def test_a_refused_message_comes_back_and_the_others_go_on(memory: str) -> None:
    with connect(memory) as access_point:
        fill(access_point, "orders", 5)
        collector = Collector(5)
        refused = []

        def listener(message, context) -> None:
            if message.data == b"1" and message.delivery_count < 3:
                refused.append(message.delivery_count)
                raise ValueError("not yet")
            collector(message, context)

        with access_point.create_push_consumer(group="g", backoff=SOON) as consumer:
            consumer.bind_queue("orders", listener)
            assert collector.done.wait_within(PATIENCE)
        assert refused == [1, 2]
        assert collector.seen == [b"0", b"2", b"3", b"4", b"1"]
        assert lag(access_point) == 0


def test_the_bad_message_of_a_batch_is_found_by_halving(memory: str) -> None:
    with connect(memory) as access_point:
        fill(access_point, "orders", 16)
        calls: list[int] = []
        done = Event()

        def listener(messages, context) -> None:
            calls.append(len(messages))
            if any(message.data == b"5" for message in messages):
                raise ValueError("poison")
            if messages[-1].data == b"15":
                done.set()

        backoff = Backoff(max_delivery=1)
        with access_point.create_push_consumer(group="g", backoff=backoff, batch_size=16) as consumer:
            consumer.bind_queue("orders", listener, batch=True)
            assert done.wait_within(PATIENCE)
        assert calls[:3] == [16, 8, 4]
        assert lag(access_point) == 0
        name = (access_point.resource_manager().describe_group("orders", "g")).dead_letter_queue
        with access_point.create_pull_consumer(name, group="u") as consumer:
            assert [message.data for message in consumer.batch_receive(timeout=PATIENCE)] == [b"5"]


def test_manual_acknowledgement_by_context(memory: str) -> None:
    with connect(memory) as access_point:
        fill(access_point, "orders", 4)
        done = Event()
        errors: list[OMSRuntimeException] = []

        def listener(messages, context) -> None:
            context.success(messages[0], messages[1].receipt)
            try:
                context.success(messages[0].receipt.parse(str(messages[0].receipt)).__class__("", "", 0, 9, 1, 1))
            except OMSRuntimeException as failure:
                errors.append(failure)
            done.set()

        with access_point.create_push_consumer(group="g", ack="manual", batch_size=4) as consumer:
            consumer.bind_queue("orders", listener, batch=True)
            assert done.wait_within(PATIENCE)
            consumer.flush()
        assert errors[0].code == 1418
        assert lag(access_point) == 2

        seen = Event()

        def single(message, context) -> None:
            context.ack()
            context.ack()
            seen.set()

        with access_point.create_push_consumer(group="h", ack="manual") as consumer:
            consumer.bind_queue("orders", single)
            assert seen.wait_within(PATIENCE)
        assert lag(access_point, group="h") < 4


def test_a_plain_function_may_listen_and_be_replaced(memory: str) -> None:
    with connect(memory) as access_point:
        first: list[bytes] = []
        second = Collector(2)
        arrived = Event()

        def listener(message, context) -> None:
            first.append(message.data)
            arrived.set()

        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("orders", listener)
            fill(access_point, "orders", 1)
            assert arrived.wait_within(PATIENCE)
            consumer.bind_queue("orders", second)
            fill(access_point, "orders", 1)
            batches = Collector(3)

            def by_batch(messages, context) -> None:
                for message in messages:
                    batches(message, context)

            until(lambda: second.seen)
            consumer.bind_queue("orders", by_batch, batch=True)
            fill(access_point, "orders", 3)
            assert batches.done.wait_within(PATIENCE)
            consumer.unbind_queue("orders")
            assert consumer.get_bind_queues() is None
            fill(access_point, "orders", 1)
            sleep(0.02)  # time for a call that must not come
        assert (first, second.seen, len(batches.seen)) == ([b"0"], [b"0"], 3)
        assert lag(access_point) == 1


def test_partitions_one_at_a_time_and_in_parallel(memory: str) -> None:
    with connect(memory) as access_point:
        access_point.resource_manager().create_queue("wide", partitions=3)
        for partition in range(3):
            fill(access_point, "wide", 4, partition=partition)
        working: dict[int, int] = {}
        most_at_once: list[int] = []
        done, overlapped = Event(), Event()
        seen: list[tuple[int, int]] = []

        def listener(message, context) -> None:
            working[message.partition] = working.get(message.partition, 0) + 1
            assert working[message.partition] == 1
            most_at_once.append(sum(working.values()))
            if max(most_at_once) > 1:
                overlapped.set()
            overlapped.wait_within(PATIENCE)
            sleep(0.01)  # the work, during which its partition must get no other call
            working[message.partition] -= 1
            seen.append((message.partition, message.offset))
            if len(seen) == 12:
                done.set()

        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("wide", listener)
            assert done.wait_within(PATIENCE)
        assert max(most_at_once) > 1
        for partition in range(3):
            assert [offset for where, offset in seen if where == partition] == [0, 1, 2, 3]


def test_concurrency_is_bounded_and_keys_keep_their_order(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        producer.send([producer.create_message("orders", b"%d" % n, message_key=f"k{n % 5}") for n in range(30)])
        at_once = 0
        most = 0
        seen: dict[str, list[int]] = {}
        done, overlapped = Event(), Event()

        def listener(message, context) -> None:
            nonlocal at_once, most
            at_once += 1
            most = max(most, at_once)
            if most > 1:
                overlapped.set()
            overlapped.wait_within(PATIENCE)
            sleep(0.002)  # the work, during which calls pile up to the limit
            at_once -= 1
            seen.setdefault(message.message_key, []).append(int(message.data))
            if sum(map(len, seen.values())) == 30:
                done.set()

        with access_point.create_push_consumer(group="g", order="key", concurrency=3) as consumer:
            consumer.bind_queue("orders", listener)
            assert done.wait_within(PATIENCE)
        assert 1 < most <= 3
        assert all(numbers == sorted(numbers) for numbers in seen.values())
        assert lag(access_point) == 0


def test_suspend_and_resume(memory: str) -> None:
    with connect(memory) as access_point:
        collector = Collector(3)
        consumer = access_point.create_push_consumer(group="g")
        consumer.bind_queue("orders", collector)
        with pytest.raises(OMSRuntimeException) as caught:
            consumer.suspend()
        assert caught.value.code == 1503
        with consumer:
            with pytest.raises(OMSRuntimeException, match="not suspended"):
                consumer.resume()
            consumer.suspend()
            assert consumer.is_suspended()
            fill(access_point, "orders", 3)
            sleep(0.05)  # the length of the suspension
            assert collector.seen == []
            consumer.resume()
            assert collector.done.wait_within(PATIENCE)
            later = Collector(1)
            consumer.bind_queue("orders", later)
            began = monotonic()
            consumer.suspend(0.05)
            fill(access_point, "orders", 1)
            assert later.done.wait_within(PATIENCE)
            assert monotonic() - began >= 0.04
            consumer.suspend(60)
            consumer.suspend()


def test_a_slow_listener_keeps_its_message_hidden_until_max_processing(frozen) -> None:
    with connect(frozen.url) as access_point:
        fill(access_point, "orders", 1)
        seen: list[int] = []
        done = Event()

        def listener(message, context) -> None:
            seen.append(message.delivery_count)
            outlast(frozen, 0.06)
            done.set()

        with access_point.create_push_consumer(group="g", invisible_time=0.06) as consumer:
            consumer.bind_queue("orders", listener)
            assert done.wait_within(PATIENCE)
        assert seen == [1]
        assert lag(access_point) == 0


def test_without_prefetch_the_idle_get_what_the_busy_have_no_room_for(memory: str) -> None:
    with connect(memory) as access_point:
        begun, done = Event(), Event()
        others: list[bytes] = []

        def busy(message, context) -> None:
            begun.set()
            assert done.wait_within(PATIENCE)

        def idle(message, context) -> None:
            others.append(message.data)
            if len(others) == 9:
                done.set()

        with access_point.create_push_consumer(group="g", prefetch=0) as one:
            one.bind_queue("orders", busy)
            fill(access_point, "orders", 10)
            assert begun.wait_within(PATIENCE)
            with access_point.create_push_consumer(group="g", prefetch=0) as other:
                other.bind_queue("orders", idle)
                assert done.wait_within(PATIENCE)
        assert len(set(others)) == 9


def test_stopping_waits_for_the_listener_and_gives_back_the_rest(url: str) -> None:
    with connect(url) as access_point:
        fill(access_point, "orders", 10)
        bound, began = Event(), Event()
        finished: list[bytes] = []

        def listener(message, context) -> None:
            began.set()
            bound.wait_within(PATIENCE)
            until(lambda: all(each._stopping for each in list(consumer._dispatchers.values())))
            sleep(0.02)  # the work that the stop has to wait for
            finished.append(message.data)

        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("orders", listener)
            bound.set()
            assert began.wait_within(PATIENCE)
        assert finished == [b"0"]
        info = access_point.resource_manager().describe_group("orders", "g")
        assert (info.lag, info.in_flight) == (9, 0)


def test_after_the_grace_the_message_goes_back(memory: str) -> None:
    with connect(memory) as access_point:
        fill(access_point, "orders", 1)
        began, release = Event(), Event()

        def listener(message, context) -> None:
            began.set()
            release.wait_within(PATIENCE)

        with access_point.create_push_consumer(group="g", grace=0.02) as consumer:
            consumer.bind_queue("orders", listener)
            assert began.wait_within(PATIENCE)
        info = access_point.resource_manager().describe_group("orders", "g")
        assert (info.lag, info.in_flight) == (1, 0)
        with access_point.create_pull_consumer("orders", group="g") as consumer:
            assert (consumer.receive(timeout=PATIENCE)).delivery_count == 1
        release.set()


class Around(ConsumerInterceptor):
    def __init__(self) -> None:
        self.seen: list[str] = []

    def pre_receive(self, message, context) -> None:
        context.attributes["n"] = message.data.decode()
        if message.data == b"2" and message.delivery_count == 1:
            raise ValueError("refused before")

    def post_receive(self, message, context) -> None:
        self.seen.append(f"post {context.attributes['n']}")

    def on_error(self, message, context, error: BaseException) -> None:
        self.seen.append(f"error {context.attributes['n']} {error}")


def test_interceptors_surround_the_listener(memory: str) -> None:
    with connect(memory) as access_point:
        fill(access_point, "orders", 3)
        around = Around()
        collector = Collector(3)

        def listener(message, context) -> None:
            assert context.attributes["n"] == message.data.decode()
            if message.data == b"1" and message.delivery_count == 1:
                raise ValueError("refused within")
            collector(message, context)

        consumer = access_point.create_push_consumer(group="g", backoff=SOON)
        consumer.add_interceptor(around)
        consumer.bind_queue("orders", listener)
        with consumer:
            assert collector.done.wait_within(PATIENCE)
        assert sorted(around.seen) == ["error 1 refused within", "post 0", "post 1", "post 2"]


def test_a_queue_that_may_not_be_created_fails_the_start(memory: str) -> None:
    with connect(memory) as access_point:
        consumer = access_point.create_push_consumer(group="g")
        consumer.bind_queue("orders", print)
        consumer.bind_queue("zzz://orders", print)
        with pytest.raises(OMSDestinationException):
            consumer.start()
        consumer.unbind_queue("zzz://orders")
        with consumer:
            assert consumer.get_bind_queues() == {"default://orders"}


def test_the_pump_goes_on_after_a_failed_fetch(memory: str) -> None:
    with connect(memory) as access_point:
        collector = Collector(1)
        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("orders", collector)
            access_point.resource_manager().delete_group("orders", "g")
            until(consumer.problems)
        assert collector.seen == []


def test_slow_calls_leave_the_rest_to_idle_consumers_and_to_those_that_join(memory: str) -> None:
    with connect(memory) as access_point:
        begun: list[bytes] = []
        done = Event()

        def listener(message, context) -> None:
            begun.append(message.data)
            done.wait_within(PATIENCE)

        consumers = [access_point.create_push_consumer(group="g") for _ in range(4)]
        for consumer in consumers:
            consumer.bind_queue("orders", listener)
        for consumer in consumers[:2]:
            consumer.start()
        fill(access_point, "orders", 20)
        until(lambda: len(begun) == 2)
        for consumer in consumers[2:]:
            consumer.start()
        until(lambda: len(begun) == 4)
        assert (access_point.resource_manager().describe_group("orders", "g")).in_flight == 4
        done.set()
        until(lambda: len(begun) == 20)


@pytest.mark.parametrize("partitions", [1, 3])
def test_what_waits_behind_a_slow_call_goes_back_uncounted(memory: str, partitions: int) -> None:
    with connect(memory) as access_point:
        access_point.resource_manager().create_queue("orders", partitions)
        quick: list[bytes] = []
        others: list[tuple[int, int]] = []
        begun, done = Event(), Event()

        def slowing(message, context) -> None:
            if message.message_key is None:
                quick.append(message.data)
            elif message.data == b"0":
                begun.set()
                done.wait_within(PATIENCE)

        def idle(message, context) -> None:
            others.append((int(message.data), message.delivery_count))

        with access_point.create_push_consumer(group="g") as one:
            one.bind_queue("orders", slowing)
            fill(access_point, "orders", 50)
            until(lambda: len(quick) == 50)
            fill(access_point, "orders", 10, message_key="slow")
            assert begun.wait_within(PATIENCE)
            with access_point.create_push_consumer(group="g") as other:
                other.bind_queue("orders", idle)
                until(lambda: len(others) == 9)
                done.set()
        assert sorted(others) == [(number, 1) for number in range(1, 10)]


def test_messages_that_went_back_keep_their_order(memory: str) -> None:
    with connect(memory) as access_point:
        access_point.resource_manager().create_queue("orders", 2)
        fill(access_point, "orders", 50, partition=0)
        seen: list[tuple[int, int]] = []

        def listener(message, context) -> None:
            seen.append((message.offset, message.delivery_count))
            if len(seen) == 1:
                until(lambda: len(message.lease.pending) == 1)

        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("orders", listener)
            until(lambda: len(seen) == 50)
        assert seen == [(offset, 1) for offset in range(50)]


def test_each_message_has_its_own_context_variables(memory: str) -> None:
    tenant = ContextVar("tenant", default=None)
    seen = []

    def listener(message, context) -> None:
        before = tenant.get()
        tenant.set(message.data)
        sleep(0)
        seen.append((before, tenant.get()))

    with connect(memory) as access_point, access_point.create_push_consumer(group="g") as consumer:
        consumer.bind_queue("orders", listener)
        fill(access_point, "orders", 20)
        until(lambda: len(seen) == 20)
    assert seen == [(None, b"%d" % number) for number in range(20)]


def test_a_listener_that_yields_is_refused_or_fails(memory: str) -> None:
    def listener(message, context):
        yield message

    with connect(memory) as access_point:
        with access_point.create_push_consumer(group="g", backoff=Backoff(max_delivery=1)) as consumer:
            for each in (listener, partial(listener)):
                with pytest.raises(OMSRuntimeException, match="cannot yield"):
                    consumer.bind_queue("orders", each)
            consumer.bind_queue("orders", lambda message, context: listener(message, context))
            fill(access_point, "orders", 1)
            with access_point.create_pull_consumer("orders.g.dead-letter", group="u") as dead:
                letter = dead.receive(timeout=PATIENCE)
        assert "generator listener, which nothing runs" in letter.properties["dead-letter.reason"]
