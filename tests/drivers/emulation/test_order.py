"""Messages with the same key are delivered in order, even if the broker does not guarantee it.

The client library emulates the ordering. These tests run on NATS, on Redis, and on a local store with ordering off.
"""

import asyncio
import signal
import subprocess
import sys
import uuid
from collections import defaultdict
from functools import partial

import pytest

import openmessaging as oms
from openmessaging.drivers.emulation.order import MAX_WAITING
from openmessaging.system.processes import SIGKILL, SIGSTOP
from tests.waiting import until

AT_ONCE = oms.Backoff(initial=0.01, jitter=0.0, max_delivery=3)
WITHOUT_ORDER = {"DRIVER_IMPL": "tests.drivers.emulation.reduced_driver:without_order"}
SYSTEMS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("nats", "redis")]


@pytest.fixture(params=SYSTEMS)
def url(request):
    return request.getfixturevalue(f"{request.param}_server").url + "?emulate=all"


@pytest.fixture(params=["store", *SYSTEMS])
def connect(request, tmp_path):
    """Return a function that connects to NATS, Redis or a local store.

    The client emulates every feature that the broker lacks. The local store does not suit every test: it keeps the
    leases of a subscription that has closed, and delivers released messages before a retry that is due.
    """
    if request.param == "store":
        return partial(oms.connect, str(tmp_path / "store"), WITHOUT_ORDER, emulate="all")
    return partial(oms.connect, request.getfixturevalue(f"{request.param}_server").url, emulate="all")


@pytest.fixture
def queue():
    return f"steps-{uuid.uuid4().hex[:8]}"


async def fill(mq, queue, keys, each):
    async with mq.create_producer() as producer:
        await producer.send(
            [producer.create_message(queue, str(n), message_key=key) for n in range(each) for key in keys]
        )


def test_three_consumers_keep_the_order_through_retries(connect, queue):
    handled = defaultdict(list)
    busy = set()

    async def work(done):
        async with (
            connect() as mq,
            mq.create_pull_consumer(queue, group="g", order="key", prefetch=4, backoff=AT_ONCE) as consumer,
        ):
            while not done():
                if (message := await consumer.receive(timeout=0.2)) is not None:
                    assert message.key not in busy
                    busy.add(message.key)
                    await asyncio.sleep(0.002)  # the work, during which no other consumer may get the key
                    busy.remove(message.key)
                    if int(message.text) % 5 == 2 and message.delivery_count == 1:
                        await message.nack()
                    else:
                        handled[message.key].append(int(message.text))
                        await message.ack()

    async def main():
        async with connect() as mq:
            await mq.resource_manager().create_queue(queue, 2)
            await fill(mq, queue, "abcdef", 12)
            async with asyncio.timeout(100):
                await asyncio.gather(*[work(lambda: sum(map(len, handled.values())) >= 72) for _ in range(3)])
            group = await mq.resource_manager().describe_group(queue, "g")
            assert (group.lag, group.config.order, group.config.backoff) == (0, "key", AT_ONCE)
            assert group.config.invisible_time == 30.0

    asyncio.run(main())
    assert handled == {key: list(range(12)) for key in "abcdef"}


def test_three_consumers_work_at_the_same_time_on_one_partition(connect, queue):
    async def hold_one(all_hold_one):
        async with (
            connect() as mq,
            mq.create_pull_consumer(queue, group="g", order="key", prefetch=1) as consumer,
        ):
            message = await consumer.receive(timeout=60)
            await all_hold_one.wait()
            await message.ack()
            return message.key, message.text

    async def main():
        async with connect() as mq, asyncio.timeout(100):
            await mq.resource_manager().create_queue(queue, 1)
            await fill(mq, queue, [f"key-{n}" for n in range(30)], 2)
            all_hold_one = asyncio.Barrier(3)
            return dict(await asyncio.gather(*[hold_one(all_hold_one) for _ in range(3)]))

    assert list(asyncio.run(main()).values()) == ["0", "0", "0"]


def test_a_failing_message_holds_up_only_its_key_and_only_its_own_deliveries_count(url, queue):
    async def main():
        async with oms.connect(url) as mq:
            await fill(mq, queue, "a", 3)
            await fill(mq, queue, "b", 2)
            settings = {"group": "g", "order": "key", "backoff": AT_ONCE}
            for attempt in (1, 2, 3):  # each consumer fetches the later ones too, and gives them back
                async with mq.create_pull_consumer(queue, **settings) as consumer:
                    others = ["0", "1"] if attempt == 1 else []
                    failed = None
                    while failed is None or others:
                        message = await consumer.receive(timeout=60)
                        if message.key == "a":
                            assert (failed, message.text, message.delivery_count) == (None, "0", attempt)
                            failed = message
                        else:
                            assert message.text == others.pop(0)
                            await message.ack()
                    await failed.nack(delay=1.0)
            async with mq.create_pull_consumer(queue, group="g") as consumer:  # the group knows its order
                for expected in "12":
                    message = await consumer.receive(timeout=60)
                    assert message.text == expected
                    assert message.delivery_count == 1
                    assert await consumer.receive(timeout=0.1) is None
                    await message.ack()
            letter = await anext(mq.receive(f"{queue}.g.dead-letter", timeout=60))
            assert (letter.text, letter.properties["dead-letter.delivery-count"]) == ("0", 3)

    asyncio.run(main())


def test_a_retry_reaches_a_consumer_that_is_full_and_a_seek_keeps_the_order(url, queue):
    async def main():
        async with oms.connect(url) as mq:
            await mq.resource_manager().create_queue(queue, retention="keep")  # the seek goes back to consumed ones
            await fill(mq, queue, "a", MAX_WAITING + 300)
            async with mq.create_pull_consumer(queue, group="g", order="key") as consumer:
                await (await consumer.receive(timeout=60)).nack(delay=1.0)
                for expected in range(20):
                    message = await consumer.receive(timeout=60)
                    assert int(message.text) == expected
                    await message.ack()
            async with oms.connect(url.partition("?")[0]) as plain:
                await plain.resource_manager().seek_group(queue, "g", "earliest")
            async with mq.create_pull_consumer(queue, group="g", order="key") as consumer:
                assert [each.text for each in await consumer.batch_receive(10, timeout=60)] == ["0"]

    asyncio.run(main())


WORKER = """
import sys, time, openmessaging.blocking as oms
url, queue, stop_at = sys.argv[1:]
with oms.connect(url) as mq, mq.create_pull_consumer(queue, group="g", order="key", invisible_time=3.0) as consumer:
    while (message := consumer.receive(timeout=100)).text != stop_at:
        message.ack()
        consumer.flush()
    print(message.key, flush=True)
    sys.stdin.readline()
    try:
        message.ack()
        consumer.flush()
    except oms.errors.OMSRuntimeException as failure:
        print(failure.code, flush=True)
"""


@pytest.mark.parametrize("how", [SIGKILL, SIGSTOP], ids=["killed", "frozen"])
def test_the_messages_of_a_lost_consumer_come_before_later_ones(url, queue, how):
    async def send():
        async with oms.connect(url) as mq:
            await fill(mq, queue, "a", 6)

    async def take_over():
        async with oms.connect(url) as mq, mq.create_pull_consumer(queue, group="g") as consumer:
            await mq.send(queue, "6", key="a")
            await mq.send(queue, "other", key="b")
            found = []
            while "6" not in found:
                message = await consumer.receive(timeout=60)
                found.append(message.text)
                await message.ack()
            return [each for each in found if each != "other"]

    asyncio.run(send())
    command = [sys.executable, "-c", WORKER, url, queue, "3"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        try:
            assert worker.stdout.readline() == "a\n"
            worker.send_signal(how)
            assert asyncio.run(take_over()) == ["3", "4", "5", "6"]
            if how == SIGSTOP:
                worker.send_signal(signal.SIGCONT)
                assert worker.communicate("\n", timeout=60)[0] == "1418\n"
        finally:
            worker.kill()
            until(lambda: worker.poll() is not None)
