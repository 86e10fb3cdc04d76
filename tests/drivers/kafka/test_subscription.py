"""Rebalances and restarts: running work finishes, and what only waited does not count."""

import asyncio
import threading
from collections import Counter

import pytest
from confluent_kafka import Consumer

import openmessaging as oms
import openmessaging.blocking as blocking
from tests.drivers.kafka.conftest import native, opened, send
from tests.waiting import until, until_async

QUICK = {"KAFKA_SETTINGS": {"heartbeat.interval.ms": 200}}


async def test_prefetched_messages_do_not_count_as_delivered(kafka, queue):
    async with opened(kafka, queue) as point:
        await send(point, queue, *[b"%d" % number for number in range(8)])
        for number in range(3):
            async with point.create_pull_consumer(queue, queue, backoff=oms.Backoff(max_delivery=1)) as consumer:
                message = await consumer.receive(30)
                assert (message.data, message.delivery_count) == (b"%d" % number, 1)
                await message.ack()


def test_a_consumer_that_joins_gets_what_the_other_had_only_prefetched(kafka, queue):
    with blocking.connect(kafka.url, QUICK) as here, blocking.connect(kafka.url, QUICK) as there:
        here.resource_manager().create_queue(queue, partitions=2)
        for number in range(20):
            here.send(queue, number, partition=number % 2)
        with here.create_pull_consumer(queue, queue) as one:
            first = one.receive(30)
            first.ack()
            with there.create_pull_consumer(queue, queue) as two:
                moved = [two.receive(60) for _ in range(9)]
                kept = [one.receive(30) for _ in range(9)]
                last = until(lambda: one.receive(0) or two.receive(0))
                for message in (*moved, *kept, last):
                    message.ack()
                one.flush()
                two.flush()
    assert sorted(message.json() for message in (first, *moved, *kept, last)) == list(range(20))
    assert {message.delivery_count for message in (*moved, *kept, last)} == {1}


@pytest.mark.parametrize("settings", [QUICK["KAFKA_SETTINGS"], {"group.protocol": "consumer"}])
async def test_apps_that_come_and_go_handle_each_message_once(kafka, queue, settings):
    handled = Counter()
    apps = [oms.App(kafka.url, {"KAFKA_SETTINGS": settings}) for _ in range(2)]
    workers = set()
    for app in apps:

        def listen(app):
            @app.listener(queue, group=queue, sends_to=f"{queue}-out", order="key", concurrency=2)
            async def work(number: int) -> int:
                handled[number] += 1
                workers.add(app)
                await asyncio.sleep(0.01)  # the work, so that partitions move while some is under way
                return number

        listen(app)
    async with opened(kafka, queue, 4) as point:
        sent = 0

        async def flow(workers_wanted):
            nonlocal sent
            while len(workers) < workers_wanted:
                await asyncio.gather(*[point.send(queue, n, key=str(n % 9)) for n in range(sent, sent + 4)])
                sent += 4
                await until_async(lambda: len(handled) > sent - 40)  # noqa: B023

        async with apps[0]:
            await flow(1)
            async with apps[1]:
                await flow(2)
            await until_async(lambda: len(handled) == sent)
        async with point.create_pull_consumer(f"{queue}-out", queue + "-out") as consumer:
            results = [(await consumer.receive(30)).json() for _ in range(sent)]
            assert await consumer.receive(0.2) is None
    assert set(handled.values()) == {1}
    assert sorted(results, key=lambda n: n % 9) == sorted(range(sent), key=lambda n: n % 9)


def test_a_group_moves_from_kafkas_client_to_ours_and_back_while_messages_flow(kafka, queue):
    handled = Counter()

    def theirs(leave, seen):
        settings = native(kafka, group_id=queue, auto_offset_reset="earliest", heartbeat_interval_ms=200)
        consumer = Consumer(settings)
        consumer.subscribe([queue])
        while not leave.is_set():
            if (message := consumer.poll(0.05)) is not None and message.error() is None:
                handled[message.value()] += 1
                seen.set()
        consumer.close()

    def ours(leave, seen):
        with blocking.connect(kafka.url, QUICK) as point, point.create_pull_consumer(queue, queue) as consumer:
            while not leave.is_set():
                if (message := consumer.receive(0)) is not None:
                    handled[message.data] += 1
                    message.ack()
                    seen.set()
                else:
                    leave.wait(0.01)

    with blocking.connect(kafka.url) as point:
        point.resource_manager().create_queue(queue, partitions=4)
        sent, running = [], []

        def flowing(seen):
            sent.append(b"%d" % len(sent))
            point.send(queue, sent[-1])
            return seen.is_set()

        try:
            for work in (theirs, ours, theirs):
                stop, seen = threading.Event(), threading.Event()
                running.append((stop, threading.Thread(target=work, args=(stop, seen))))
                running[-1][1].start()
                until(lambda: flowing(seen))  # noqa: B023
                for leave, thread in running[:-1]:
                    leave.set()
                    thread.join()
            until(lambda: len(handled) == len(sent))
        finally:
            for leave, thread in running:
                leave.set()
                thread.join()
    assert handled == Counter(sent)
