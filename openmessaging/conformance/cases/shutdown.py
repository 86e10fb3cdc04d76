"""Cancelling, stopping, closing: nothing hangs, nothing is lost, nothing is done twice."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from openmessaging.conformance.case import CLIENT_RULES, case, equal, that
from openmessaging.conformance.kit import Kit, message
from openmessaging.conformance.protocol import Refusal

CANCEL = "runtime, future: cancel; features: cancelling loses nothing"
STOP = "runtime, lifecycle: stop"


@case("shutdown.cancel-receive", CANCEL, "cancel")
async def cancel_receive(kit: Kit) -> None:
    """A cancelled receive consumes no message."""
    queue, producer, consumer = await kit.set_up_pull()
    waiting = asyncio.ensure_future(consumer.receive(30.0))
    await asyncio.sleep(0.1)
    waiting.cancel()
    with suppress(asyncio.CancelledError, Refusal):
        await waiting
    await producer.send(queue, b"still there")
    got = await consumer.one()
    equal((got.text, got.count), ("still there", 1), "body and delivery count")


@case("shutdown.cancel-many", CANCEL, "cancel", seconds=60)
async def cancel_many(kit: Kit) -> None:
    """Receives that are cancelled while messages arrive lose none."""
    queue, producer, consumer = await kit.set_up_pull(invisible_time=3.0)
    seen: set[str] = set()
    for number in range(30):
        waiting = asyncio.ensure_future(consumer.receive(5.0))
        sending = asyncio.ensure_future(producer.send(queue, str(number)))
        await asyncio.sleep(0.001 * (number % 7))
        waiting.cancel()
        await sending
        with suppress(asyncio.CancelledError, Refusal):
            got = await waiting
            if got is not None:
                seen.add(got.text)
                await consumer.ack(got)
    deadline = time.monotonic() + 20
    while len(seen) < 30 and time.monotonic() < deadline:
        for got in await consumer.batch(100, 1.0):
            seen.add(got.text)
            await consumer.ack(got)
    equal(sorted(map(int, seen)), list(range(30)), "messages that came")


@case("shutdown.stop-ends-receive", f"{STOP}; receive gives null when stopped meanwhile", "lifecycle", alone=True)
async def stop_ends_receive(kit: Kit) -> None:
    """A receive that waits returns nothing when its consumer is stopped."""
    consumer = await kit.pull(kit.queue())
    waiting = asyncio.ensure_future(consumer.receive(30.0))
    await asyncio.sleep(0.2)
    began = time.monotonic()
    await kit.call("stop", service=consumer.handle)
    equal(await waiting, None, "what the receive gave")
    that(time.monotonic() - began < 5.0, "it took longer than 5 s")


@case("shutdown.stop-waits-for-listener", f"{STOP}; push consumer", "push", "lifecycle")
async def stop_waits(kit: Kit) -> None:
    """Stopping a push consumer waits for its listener, whose message is then done."""
    queue, producer, push = await kit.set_up_push({"hold": True})
    await producer.send(queue, b"at work")
    await push.messages(1)
    stopping = asyncio.ensure_future(kit.call("stop", service=push.handle))
    await asyncio.sleep(0.2)
    that(not stopping.done(), "it was stopped while its listener was at work")
    await kit.call("letGo", listener=push.listener)
    await asyncio.wait_for(stopping, 10)
    await (await kit.pull(queue)).nothing()


@case("shutdown.close-point", f"{STOP}; access point", "lifecycle")
async def close_point(kit: Kit) -> None:
    """Closing an access point stops its producers: sending is refused (1503)."""
    point = await kit.connect()
    producer = await kit.producer(point)
    await producer.send(kit.queue())
    await kit.call("release", handle=point)
    async with kit.refused(1503, "OMSRuntimeException", "a send after the close"):
        await producer.send(kit.queue())


@case("shutdown.close-flushes", STOP, "async", "keep")
async def close_flushes(kit: Kit) -> None:
    """Closing an access point flushes pending sends."""
    queue = kit.queue()
    point = await kit.connect()
    producer = await kit.producer(point, linger=0.3)
    for number in range(20):
        await producer.do("sendAsync", message=message(queue, str(number)))
    await kit.call("release", handle=point)
    equal(len(await (await kit.pull(queue)).take(20)), 20, "messages")


async def replace_consumer(kit: Kit, count: int) -> tuple[set[str], set[str]]:
    """Send messages, close a consumer that has prefetched some, and start another. Returns the texts that each got."""
    queue, producer = await kit.set_up()
    await producer.send_many([message(queue, str(n)) for n in range(count)])
    one = await kit.pull(queue, invisible_time=60.0)
    taken = [await one.one() for _ in range(1 + (CLIENT_RULES in kit.declared))]  # its first fetch has nothing ahead
    await one.ack(*taken)
    await one.close()
    two = await kit.pull(queue, invisible_time=60.0)
    return {each.text for each in taken}, {each.text for each in await two.take(count - len(taken))}


@case("shutdown.close-releases", f"{STOP}; what was held goes back")
async def close_releases(kit: Kit) -> None:
    """A closed consumer's prefetched messages are available to others at once, not after the invisible time."""
    first, second = await replace_consumer(kit, 50)  # these may overlap: stock Pulsar redelivers a large batch whole
    equal(len(second), 50 - len(first), "different messages")


@case("shutdown.close-twice", STOP)
async def close_twice(kit: Kit) -> None:
    """Closing again is not an error."""
    point = await kit.connect()
    for _ in range(2):
        await kit.call("release", handle=point)


@case("shutdown.acks-survive", f"{STOP}; acknowledgements")
async def acks_survive(kit: Kit) -> None:
    """Acknowledgements made just before the close count."""
    queue, producer = await kit.set_up()
    await producer.send_many([message(queue, str(n)) for n in range(20)])
    point = await kit.connect()
    lease = 8.0  # it only has to be over before the case is; the case is not about how soon one can acknowledge
    consumer = await kit.pull(queue, point=point, invisible_time=lease)
    await consumer.take(20)
    await kit.call("release", handle=point)
    other = await kit.pull(queue, invisible_time=lease)
    await other.nothing(lease + 0.7)
