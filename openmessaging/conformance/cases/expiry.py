"""Messages that expire."""

from __future__ import annotations

import asyncio
import time

from openmessaging.conformance.case import case, equal
from openmessaging.conformance.kit import Kit, round_trip

RULE = "specification 1.0.0, message extension header: expireTime"
CAN = "expiry"


def _in(seconds: float) -> int:
    return time.time_ns() // 1_000_000 + int(seconds * 1000)


@case("expiry.expires", RULE, CAN)
async def expires(kit: Kit) -> None:
    """A message that was not received by its expire time is never delivered."""
    queue, producer, consumer = await kit.set_up_pull()
    await consumer.close()
    await producer.send(queue, b"late", expire_time=_in(0.7))
    await producer.send(queue, b"good")
    await asyncio.sleep(1.2)
    consumer = await kit.pull(queue)
    got = await consumer.one()
    equal(got.text, "good", "body")
    await consumer.ack(got)
    await consumer.nothing()


@case("expiry.in-time", RULE, CAN)
async def in_time(kit: Kit) -> None:
    """A message is delivered before its expire time, with that time."""
    queue, producer, consumer = await kit.set_up_pull()
    when = _in(60)
    await producer.send(queue, expire_time=when)
    equal((await consumer.one()).header("expireTime"), when, "expireTime")


@case("expiry.zero", RULE)
async def zero(kit: Kit) -> None:
    """An expire time of 0 means no expiry."""
    equal((await round_trip(kit, body=b"for ever", expire_time=0)).text, "for ever", "body")


@case("expiry.before-birth", RULE)
async def before_birth(kit: Kit) -> None:
    """An expire time before the born timestamp is ignored: it is never compared with the clock on arrival."""
    equal((await round_trip(kit, body=b"for ever", expire_time=1_533_780_830_000)).text, "for ever", "body")


@case("expiry.before-delay", f"{RULE}; the specification's own example", "delay")
async def before_delay(kit: Kit) -> None:
    """A message that would expire before its delivery time is delivered and never expires."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, b"for ever", delay_time=800, expire_time=_in(0.3))
    equal((await consumer.one()).text, "for ever", "body")


@case("expiry.retries", RULE, CAN)
async def retries(kit: Kit) -> None:
    """A message that failed and expires before its next delivery is not redelivered."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue)  # the first message waits for the queue and the group to be set up
    await consumer.ack(await consumer.one())
    await producer.send(queue, expire_time=_in(3.0))
    await consumer.nack(await consumer.one(), 3.5)
    await consumer.nothing(4.2)


@case("expiry.others-stay", RULE, CAN)
async def others_stay(kit: Kit) -> None:
    """Expired messages between others are skipped."""
    queue, producer = await kit.set_up()
    for number in range(6):
        await producer.send(queue, str(number), **({"expire_time": _in(0.5)} if number % 2 else {}))
    await asyncio.sleep(1.0)
    consumer = await kit.pull(queue)
    equal(sorted(each.text for each in await consumer.take(3)), ["0", "2", "4"], "bodies")
    await consumer.nothing()
