"""Producers and consumers start, stop, and start again."""

from __future__ import annotations

from openmessaging.conformance.case import case, equal
from openmessaging.conformance.cases.shutdown import replace_consumer
from openmessaging.conformance.kit import Kit

RULE = "runtime, lifecycle"
"""The rule that these cases check."""
CAPABILITY = "lifecycle"
"""The capability that an implementation needs for these cases."""


async def _check_states(kit: Kit, handle: str) -> None:
    """Start and stop a new producer or consumer, and check its state before and after each step."""
    seen = [await kit.call("state", service=handle)]
    for step in ("start", "stop"):
        await kit.call(step, service=handle)
        seen.append(await kit.call("state", service=handle))
    equal(seen, ["INITIALIZED", "STARTED", "STOPPED"], "states")


@case("lifecycle.states", RULE, CAPABILITY)
async def states(kit: Kit) -> None:
    """A producer is INITIALIZED, then STARTED, then STOPPED."""
    handle = await kit.handle("createProducer", point=kit.point, start=False)
    await _check_states(kit, handle)


@case("lifecycle.consumer-states", RULE, CAPABILITY)
async def consumer_states(kit: Kit) -> None:
    """A consumer is INITIALIZED, then STARTED, then STOPPED."""
    handle = await kit.handle(
        "createPullConsumer", point=kit.point, queues=[kit.queue()], group=kit.group(), started=False
    )
    await _check_states(kit, handle)


@case("lifecycle.send-before-start", RULE, CAPABILITY)
async def send_before_start(kit: Kit) -> None:
    """Sending before the start is refused (1503)."""
    producer = await kit.producer(start=False)
    async with kit.refused(1503, "OMSRuntimeException", "a send before the start"):
        await producer.send(kit.queue())


@case("lifecycle.send-after-stop", RULE, CAPABILITY)
async def send_after_stop(kit: Kit) -> None:
    """Sending after the stop is refused (1503)."""
    producer = await kit.producer()
    await kit.call("stop", service=producer.handle)
    async with kit.refused(1503, "OMSRuntimeException", "a send after the stop"):
        await producer.send(kit.queue())


@case("lifecycle.receive-before-start", RULE, CAPABILITY)
async def receive_before_start(kit: Kit) -> None:
    """Receiving before the start is refused (1503)."""
    consumer = await kit.pull(kit.queue(), started=False)
    async with kit.refused(1503, "OMSRuntimeException", "a receive before the start"):
        await consumer.receive(0.1)


@case("lifecycle.receive-after-stop", RULE, CAPABILITY)
async def receive_after_stop(kit: Kit) -> None:
    """Receiving after the stop is refused (1503)."""
    consumer = await kit.pull(kit.queue())
    await kit.call("stop", service=consumer.handle)
    async with kit.refused(1503, "OMSRuntimeException", "a receive after the stop"):
        await consumer.receive(0.1)


@case("lifecycle.repeated-start", RULE, CAPABILITY)
async def repeated_start(kit: Kit) -> None:
    """Starting or stopping twice has no effect."""
    producer = await kit.producer()
    for step in ("start", "stop", "stop", "start"):
        await kit.call(step, service=producer.handle)
    equal(await kit.call("state", service=producer.handle), "STARTED", "state")


@case("lifecycle.producer-restarts", RULE, CAPABILITY)
async def producer_restarts(kit: Kit) -> None:
    """A producer that was stopped may be started again, several times, and sends."""
    queue, producer = await kit.set_up()
    for number in range(3):
        await producer.send(queue, str(number))
        await kit.call("stop", service=producer.handle)
        await kit.call("start", service=producer.handle)
    consumer = await kit.pull(queue)
    equal(sorted(each.text for each in await consumer.take(3)), ["0", "1", "2"], "bodies")


@case("lifecycle.consumer-restarts", RULE, CAPABILITY)
async def consumer_restarts(kit: Kit) -> None:
    """A stopped consumer can be restarted, and continues from its group's position."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, b"first")
    await consumer.take(1)
    await kit.call("stop", service=consumer.handle)
    await producer.send(queue, b"second")
    await kit.call("start", service=consumer.handle)
    equal((await consumer.one()).text, "second", "body")


@case("lifecycle.stop-gives-back", "runtime, consumers: unacknowledged messages may be redelivered", CAPABILITY)
async def stop_gives_back(kit: Kit) -> None:
    """Messages that a stopped consumer had prefetched are available to the next one."""
    received_by_first, received_by_second = await replace_consumer(kit, 10)
    equal(len(received_by_first | received_by_second), 10, "different messages")
