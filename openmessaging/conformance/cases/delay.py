"""Delayed delivery, cancellation and schedules."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Any

from openmessaging.conformance.case import case, equal, that
from openmessaging.conformance.kit import SOON, Kit, Pull, message

RULE = "specification 1.0.0, message extension header: delayTime"
OFFSET = "spec/client.md: a delayed message has no offset yet"
CAN = "delay"
BACK = "recall"


@case("delay.later", RULE, CAN)
async def later(kit: Kit) -> None:
    """A delayed message is delivered after its delay, not before, and not much later."""
    queue, producer, consumer = await kit.set_up_pull()
    began = time.time()
    await producer.send(queue, b"later", delay_time=1500)
    got = await consumer.one()
    took = time.time() - began
    equal(got.text, "later", "body")
    that(1.45 <= took < 1.5 + SOON / 2, f"it came after {took:.2f} s instead of 1.5")


@case("delay.others-first", RULE, CAN)
async def others_first(kit: Kit) -> None:
    """A delayed message does not hold up those behind it."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, b"later", delay_time=4000)
    await producer.send(queue, b"now")
    equal([(await consumer.one()).text for _ in range(2)], ["now", "later"], "order")


@case("delay.by-time", RULE, CAN)
async def by_time(kit: Kit) -> None:
    """Delayed messages are delivered by due time, not in send order."""
    queue, producer, consumer = await kit.set_up_pull()
    # Several ticks apart: Pulsar releases what is due once a second, and does so in send order.
    delays = {"third": 7000, "first": 1000, "second": 4000}
    for name, delay in delays.items():
        await producer.send(queue, name, delay_time=delay)
    got = [await consumer.one() for _ in delays]
    due = [each.header("bornTimestamp") + delays[each.text] for each in got]
    that(due == sorted(due), f"order {[each.text for each in got]}, due at {due}")


@case("delay.zero", RULE)
async def zero(kit: Kit) -> None:
    """A delay of 0 means no delay."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, b"now", delay_time=0)
    equal((await consumer.one(5.0)).text, "now", "body")


@case("delay.once", RULE, CAN)
async def once(kit: Kit) -> None:
    """A delayed message is delivered once."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, delay_time=500)
    await consumer.ack(await consumer.one())
    await consumer.nothing(1.0)


@case("delay.batch", RULE, CAN, "atomic-batch")
async def batch(kit: Kit) -> None:
    """In a batch each message has its own delay."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send_many([message(queue, b"later", delay_time=3000), message(queue, b"now")])
    equal([(await consumer.one()).text for _ in range(2)], ["now", "later"], "order")


@case("delay.parts-kept", RULE, CAN)
async def parts_kept(kit: Kit) -> None:
    """A delayed message keeps its id, key and properties."""
    queue, producer, consumer = await kit.set_up_pull()
    sent = await producer.send(queue, key="k", properties={"n": 7}, delay_time=300)
    got = await consumer.one()
    equal(
        (got.id, got.header("messageKey"), got.properties, got.count),
        (sent["messageId"], "k", {"n": 7}, 1),
        "id, key, properties, delivery count",
    )


@case("delay.offset", OFFSET, CAN)
async def offset_of_one(kit: Kit) -> None:
    """The result of a delayed send does not have the offset of another message."""
    queue, producer, consumer = await kit.set_up_pull()
    results = [await producer.send(queue, b"now"), await producer.send(queue, b"later", delay_time=300)]
    await _require_own_offsets(results, consumer, 2)


@case("delay.offset-in-batch", OFFSET, CAN, "atomic-batch")
async def offset_in_batch(kit: Kit) -> None:
    """No result of a batch with plain and delayed messages has the offset of another message."""
    queue, producer, consumer = await kit.set_up_pull()
    results = await producer.send_many([message(queue, delay_time=delay) for delay in (0, 300, 300, 0, 300)])
    await _require_own_offsets(results, consumer, 5)


@case("delay.offset-of-duplicate", OFFSET, CAN, "unique", "admin")
async def offset_of_duplicate(kit: Kit) -> None:
    """The result of a repeated delayed send does not have the offset of another message."""
    queue = await kit.create(kit.queue(), deduplication_window=60.0)
    producer, consumer = await kit.producer(), await kit.pull(queue)
    later = message(queue, b"later", delay_time=300)

    results = [await producer.send(queue, b"now")]
    results += [await producer.do("sendOnce", message=later, key="reminder 17") for _ in range(2)]
    await _require_own_offsets(results, consumer, 2)


async def _require_own_offsets(results: Sequence[dict[str, Any]], consumer: Pull, count: int) -> None:
    """Receive `count` messages, and check that no result points to one with another id."""
    received = await consumer.take(count)
    id_at = {(each.header("partition"), each.header("offset")): each.id for each in received}

    for result in results:
        partition, offset = result.get("partition"), result.get("offset")
        has_offset = offset is not None and offset >= 0
        if has_offset and (partition, offset) in id_at:
            equal(id_at[partition, offset], result["messageId"], f"id of the message at a result's offset {offset}")


@case("delay.cancel", "features: cancel delayed", CAN, BACK)
async def cancel(kit: Kit) -> None:
    """A cancelled delayed message is never delivered; cancelling again reports that it is too late."""
    queue, producer, consumer = await kit.set_up_pull()
    sent = await producer.send(queue, delay_time=3000)
    equal(await producer.do("cancelDelayed", queue=queue, message_id=sent["messageId"]), True, "cancelled")
    equal(await producer.do("cancelDelayed", queue=queue, message_id=sent["messageId"]), False, "cancelled again")
    await consumer.nothing(3.7)


@case("delay.cancel-too-late", "features: cancel delayed", CAN, BACK)
async def cancel_too_late(kit: Kit) -> None:
    """Cancelling a delivered message reports that it is too late."""
    queue, producer, consumer = await kit.set_up_pull()
    sent = await producer.send(queue, delay_time=200)
    await consumer.one()
    equal(await producer.do("cancelDelayed", queue=queue, message_id=sent["messageId"]), False, "cancelled")


@case("delay.reschedule", "features: delay", CAN, BACK)
async def reschedule(kit: Kit) -> None:
    """A rescheduled message is delivered at its new time."""
    queue, producer, consumer = await kit.set_up_pull()
    sent = await producer.send(queue, delay_time=3_600_000)
    done = await producer.do("reschedule", queue=queue, message_id=sent["messageId"], delay=0.3)
    equal(done, True, "rescheduled")
    equal((await consumer.one()).id, sent["messageId"], "id")


@case("delay.list", "features: delay", CAN, BACK)
async def listed(kit: Kit) -> None:
    """Messages that are not due are listed."""
    queue, producer = await kit.set_up()
    sent = await producer.send(queue, delay_time=3_600_000)
    equal(await kit.do("listDelayed", queue=queue), [sent["messageId"]], "listed ids")


@case("delay.schedule", "0.3.1, SCHEDULE_EXPRESSION; features: cron", "schedule")
async def schedule(kit: Kit) -> None:
    """A schedule sends the configured number of messages."""
    queue, name = kit.queue(), kit.queue("tick")
    consumer = await kit.pull(queue)
    await kit.do("createSchedule", name=name, queue=queue, data="dGljaw==", every=0.3, count=3)
    got = await consumer.take(3)
    equal([each.text for each in got], ["tick"] * 3, "bodies")
    await consumer.nothing(0.8)
    await kit.do("deleteSchedule", name=name)


@case("delay.schedule-pause", "0.3.1, SCHEDULE_EXPRESSION; features: cron", "schedule")
async def schedule_pause(kit: Kit) -> None:
    """A paused schedule sends nothing; a deleted one is no longer listed."""
    queue, name = kit.queue(), kit.queue("tick")
    consumer = await kit.pull(queue)
    await kit.do("createSchedule", name=name, queue=queue, data="dGljaw==", every=0.3)
    await consumer.ack(await consumer.one())
    await kit.do("pauseSchedule", name=name)
    await asyncio.sleep(0.5)
    while await consumer.receive(0.1):  # what it sent before the pause
        pass
    await consumer.nothing(0.8)
    await kit.do("deleteSchedule", name=name)
    that(name not in await kit.do("listSchedules"), "it is still listed")
