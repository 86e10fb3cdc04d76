"""Limits: values at a limit are accepted, larger ones are refused with the right code."""

from __future__ import annotations

import asyncio
import base64

from openmessaging.conformance.case import Skip, case, equal, that
from openmessaging.conformance.kit import Kit, refused_send, round_trip
from openmessaging.conformance.protocol import Refusal

CODES = "code table"
LARGEST_TRIED = 24 << 20
"""Bytes: bodies beyond it are not tried, to spare the machine."""


def _limit(kit: Kit) -> int:
    limit = int(kit.facts["maxBodyBytes"])
    if limit > LARGEST_TRIED:
        raise Skip(f"the largest body, {limit:,} bytes, is too large to be tried")
    return limit


@case("limits.body", f"{CODES}: 1413", alone=True)
async def body(kit: Kit) -> None:
    """A body of the maximum size is accepted and received."""
    queue = kit.queue()
    sent = b"x" * _limit(kit)
    producer, consumer = await kit.producer(), await kit.pull(queue)
    await producer.send(queue, sent)
    got = await consumer.one()
    that(got.body == sent, f"{len(got.body)} bytes came back of {len(sent)}")
    await consumer.ack(got)


@case("limits.body-over", f"{CODES}: 1413", alone=True)
async def body_over(kit: Kit) -> None:
    """A body one byte over the maximum is refused (1413)."""
    producer = await kit.producer()
    async with kit.refused(1413, "OMSMessageFormatException", "a body that is too large"):
        await producer.send(kit.queue(), b"x" * (_limit(kit) + 1))


@case("limits.body-over-alone", f"{CODES}: 1413", alone=True)
async def body_over_alone(kit: Kit) -> None:
    """Messages sent concurrently with an oversized one, or after it, are stored."""
    queue = kit.queue()
    size = _limit(kit)
    producer, consumer = await kit.producer(), await kit.pull(queue)
    large, *small = await asyncio.gather(
        producer.send(queue, b"x" * (size + 1)), *[producer.send(queue) for _ in range(5)], return_exceptions=True
    )
    that(isinstance(large, Refusal), "a body that is too large was taken")
    equal([each for each in small if isinstance(each, Exception)], [], "errors of others")
    await producer.send(queue)
    await consumer.take(6)


@case("limits.create-message", f"{CODES}: 1413; runtime, producer: createMessage", "message-factory", alone=True)
async def create_message(kit: Kit) -> None:
    """Creating a message with a body that is too large is refused, too."""
    producer = await kit.producer()
    data = base64.b64encode(b"x" * (_limit(kit) + 1)).decode()
    async with kit.refused(1413, "OMSMessageFormatException", "a body that is too large"):
        await producer.do("createMessage", queue=kit.queue(), data=data)


@case("limits.header", f"{CODES}: 1412")
async def header(kit: Kit) -> None:
    """A header text over 1,024 bytes is refused (1412)."""
    await refused_send(kit, 1412, "a correlation id of 1,025 bytes", correlation_id="x" * 1025)


@case("limits.header-largest", f"{CODES}: 1412")
async def header_largest(kit: Kit) -> None:
    """A header text of 1,024 bytes is preserved."""
    equal((await round_trip(kit, correlation_id="x" * 1024)).header("correlationId"), "x" * 1024, "correlationId")


@case("limits.key-largest", f"{CODES}: 1412")
async def key_largest(kit: Kit) -> None:
    """A message key of 1,024 bytes is preserved."""
    equal((await round_trip(kit, key="k" * 1024)).header("messageKey"), "k" * 1024, "messageKey")


@case("limits.properties", f"{CODES}: 1411")
async def properties(kit: Kit) -> None:
    """Properties over 64 KiB together are refused (1411)."""
    await refused_send(kit, 1411, "properties of 70 KB", properties={f"p{n}": "x" * 7_000 for n in range(10)})


@case("limits.properties-largest", f"{CODES}: 1411")
async def properties_largest(kit: Kit) -> None:
    """Properties of 60 KB are preserved."""
    sent = {f"p{n}": "x" * 6_000 for n in range(10)}
    that((await round_trip(kit, properties=sent)).properties == sent, "the properties came back changed")


@case("limits.property-name", f"{CODES}: 1411")
async def property_name(kit: Kit) -> None:
    """A property name over 255 bytes is refused (1411)."""
    await refused_send(kit, 1411, "a name of 256 bytes", properties={"n" * 256: "x"})


@case("limits.queue-name", "specification 1.0.0, resources")
async def queue_name(kit: Kit) -> None:
    """A queue with a name of 100 characters works."""
    queue = kit.queue("q" * 70)[:100]
    producer, consumer = await kit.producer(), await kit.pull(queue)
    await producer.send(queue, b"long")
    equal((await consumer.one()).text, "long", "body")
