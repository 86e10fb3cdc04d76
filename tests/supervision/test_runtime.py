"""Consumers, producers and services go on after a failure of their background work."""

import asyncio
import sys
import threading
from collections.abc import Iterator
from queue import SimpleQueue
from unittest import mock

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging import blocking
from openmessaging.model.driver.rpc import RpcKind, RpcMessage
from openmessaging.runtime.aio.consuming.dispatcher import Dispatcher
from openmessaging.runtime.aio.requesting.mailboxes import QueueMailboxes
from openmessaging.runtime.aio.requesting.service import ServiceEndpoint
from openmessaging.runtime.bridge import bridge_loop
from openmessaging.runtime.lease import Lease
from openmessaging.runtime.transaction_check import TransactionCheck
from openmessaging.system import loop_watchdog, supervisor, threads
from openmessaging.system.alarm import Alarm
from tests.runtime.aio import quick
from tests.runtime.threads import quick as quick_threads
from tests.servers import memory
from tests.waiting import ENDLESS, PATIENCE, calls_of, until, until_async

ONCE = oms.Backoff(max_delivery=1)


@pytest.fixture
def mq() -> oms.AccessPoint:
    return quick.connect(memory())


@pytest.fixture
def threaded() -> Iterator[blocking.AccessPoint]:
    with quick_threads.connect(memory()) as access_point:
        yield access_point


def failing_once(owner: type, name: str):
    """Make the next call of a method fail. This reaches timers and short work, which `faults` does not."""
    method = getattr(owner, name)
    errors = [KeyError(name)]

    def call(*arguments):
        if errors:
            raise errors.pop()
        return method(*arguments)

    return mock.patch.object(owner, name, call)


@pytest.mark.parametrize("name", ["listener-fetcher", "queue-patterns"])
async def test_a_listener_gets_messages_of_old_and_new_queues(faults, mq, name):
    got = set()
    await mq.resource_manager().create_queue("orders.old")
    async with mq, mq.create_push_consumer() as consumer:
        await consumer.bind_queue("orders.*", lambda message, _: got.add(message.text))
        consumer.suspend()
        await faults.inject(name, at="wait_within").struck_async()
        consumer.resume()

        await mq.send("orders.old", "old")
        await mq.send("orders.new", "new")
        await until_async(lambda: got == {"old", "new"})


@pytest.mark.parametrize(("name", "at"), [("listener-fetcher", "is_set"), ("queue-patterns", None)])
def test_a_listener_in_threads_gets_messages(faults, threaded, name, at):
    got = set()
    threaded.resource_manager().create_queue("orders.old")
    with threaded.create_push_consumer() as consumer:
        consumer.suspend()
        consumer.bind_queue("orders.*", lambda message, _: got.add(message.text))
        faults.inject(name, at=at).struck()
        consumer.resume()

        threaded.send("orders.old", "old")
        threaded.send("orders.new", "new")
        until(lambda: got == {"old", "new"})


async def test_a_failed_fetch_is_counted_and_its_end_is_logged(faults, mq, caplog):
    mq.intervals = replace(mq.intervals, probe=0.02, recent=0.0)
    probe = faults.inject("subscription-probe")
    got = []
    async with mq, mq.create_push_consumer() as consumer:
        await consumer.bind_queue("orders", lambda message, _: got.append(message))
        faults.inject("listener-fetcher", at="_run_alone")
        await probe.struck_async()

        await mq.send("orders", "one")
        await until_async(lambda: got and "works again" in caplog.text)
    assert supervisor.failure_counts() == {"fetch": 1, "subscription-probe": 1}


async def test_leases_are_renewed_again_and_lasting_failures_are_a_problem(mq):
    may_end = asyncio.Event()
    async with mq, mq.create_push_consumer(invisible_time=0.3) as consumer:
        await consumer.bind_queue("orders", lambda *_: may_end.wait())
        with mock.patch.object(Dispatcher, "_leases", side_effect=KeyError):
            [problem] = await until_async(supervisor.problems)
        assert "lease-renewal" in problem

        with calls_of(Lease, "renew") as renew:
            await mq.send("orders", "one")
            await until_async(lambda: renew.called and not supervisor.problems())
        may_end.set()


def test_leases_are_renewed_again_in_threads(faults, threaded):
    may_end = threading.Event()
    with threaded.create_push_consumer(invisible_time=0.3) as consumer, calls_of(Lease, "renew") as renew:
        consumer.bind_queue("orders", lambda *_: may_end.wait(PATIENCE))
        faults.inject("lease-renewal").struck()

        threaded.send("orders", "one")
        until(lambda: renew.called)
        may_end.set()


async def test_a_time_limit_is_still_enforced(mq):
    with failing_once(Dispatcher, "_check_calls"):
        async with mq, mq.create_push_consumer(max_processing=0.05, backoff=ONCE) as consumer:
            await consumer.bind_queue("orders", lambda *_: asyncio.sleep(ENDLESS))
            await mq.send("orders", "one")
            await until_async(mq.resource_manager().list_queues, lambda names: "dead-letter" in str(names))
    assert supervisor.failure_counts() == {"time-limits": 1}


def test_a_time_limit_is_still_enforced_in_threads(faults, threaded):
    fault = faults.inject("time-limits", at="_check_calls")
    cancelled = SimpleQueue()
    with threaded.create_push_consumer(max_processing=0.05, backoff=ONCE) as consumer:
        consumer.bind_queue("orders", lambda _, context: cancelled.put(until(lambda: context.cancelled)))
        threaded.send("orders", "one")
        fault.struck()
        assert cancelled.get(timeout=PATIENCE)


async def test_a_busy_service_fetches_again(faults, mq):
    may_end = asyncio.Event()
    served = []

    async def serve(request):
        await may_end.wait()
        served.append(request.text)

    await mq.send("prices", "one")
    await mq.send("prices", "two")
    async with mq, mq.create_service("prices", serve, concurrency=1):
        await faults.inject("service-fetcher", at="_wait_for_room").struck_async()
        may_end.set()
        await until_async(lambda: served == ["one", "two"])


async def test_the_only_worker_of_a_service_is_not_lost(mq):
    served = []
    await mq.send("prices", "one")
    await mq.send("prices", "two")
    with failing_once(ServiceEndpoint, "_serve"):
        async with (
            mq,
            mq.create_service("prices", lambda it: served.append(it.text), concurrency=1, invisible_time=0.3),
        ):
            await until_async(lambda: set(served) == {"one", "two"})
    assert supervisor.failure_counts() == {"client-work": 1}


async def test_a_mailbox_repeats_nothing_and_outlives_the_deletion_of_its_queue(faults, mq):
    mailboxes = QueueMailboxes(await mq.get_driver(), pause=0.02)
    taken = []
    address = await mailboxes.open_mailbox(lambda message: taken.append(message.correlation_id))

    async def post(word):
        await mailboxes.post(address, RpcMessage(RpcKind.PING, word, 0, ""))
        await until_async(lambda: word in taken)

    await post("first")
    await faults.inject("mailbox-reader").struck_async()
    await post("second")

    await mq.resource_manager().delete_queue(address)
    await until_async(mq.resource_manager().list_queues, lambda names: address in names)
    await post("third")

    await mailboxes.close_mailbox(address)
    await mq.close()
    assert taken == ["first", "second", "third"]


@pytest.mark.parametrize("work", ["transaction-checker", "transaction-holder"])
async def test_prepared_messages_are_still_checked(faults, mq, work):
    checked = []
    async with (
        mq,
        mq.create_producer(
            producer_id="shop",
            transaction_state_check_listener=lambda message, _: checked.append(message),
            transaction_check=TransactionCheck(first=0.02, interval=0.02),
        ) as producer,
    ):
        await faults.inject(work).struck_async()
        await producer.prepare(producer.create_message("orders", b"1"))
        await until_async(lambda: checked)


def test_a_buffered_send_is_still_stored(faults, threaded):
    fault = faults.inject("producer-batches", at="_flush_open")
    with threaded.create_producer() as producer:
        sent = producer.send_async(producer.create_message("orders", b"1"))
        fault.struck()
        assert sent.get(PATIENCE).offset == 0


def test_the_loop_behind_blocking_calls_survives_an_exit_in_a_callback():
    bridge_loop().call_soon_threadsafe(sys.exit)

    assert asyncio.run_coroutine_threadsafe(asyncio.sleep(0, "answer"), bridge_loop()).result(PATIENCE) == "answer"
    assert supervisor.failure_counts() == {"bridge": 1}


async def test_a_blocked_loop_is_still_noticed(faults, monkeypatch):
    monkeypatch.setattr(loop_watchdog, "_watch", loop_watchdog._Watch())
    noticed = threading.Event()
    beat = loop_watchdog.Beat(0.02, noticed.set)
    await faults.inject("loop-watchdog").struck_async()

    noticed.clear()
    assert noticed.wait(PATIENCE)
    beat.stop()


async def test_an_alarm_whose_check_fails_rings_again():
    check = mock.Mock(side_effect=[KeyError, None])
    Alarm(check).set(0.0)

    await until_async(lambda: check.call_count == 2)
    assert supervisor.failure_counts() == {"request-timeouts": 1}


async def test_a_failed_job_of_the_thread_pool_is_counted():
    threads.start(mock.Mock(side_effect=KeyError))

    await until_async(lambda: supervisor.failure_counts() == {"call": 1})
    assert await threads.in_thread(int, "1") == 1
