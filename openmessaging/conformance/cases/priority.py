"""Priorities are best effort, so these cases check tendencies, not strict order."""

from __future__ import annotations

from openmessaging.conformance.case import case, equal, that
from openmessaging.conformance.kit import Kit, message

RULE = "specification 1.0.0, message extension header: priority"
CAN = "priority"


@case("priority.first", RULE, CAN)
async def first(kit: Kit) -> None:
    """In a backlog, high priorities are mostly delivered before low ones."""
    queue, producer = await kit.set_up()
    for number in range(20):
        await producer.send(queue, str(number), priority=1 if number < 10 else 9)
    got = await (await kit.pull(queue)).take(20)
    early = [each for each in got[:10] if each.header("priority") == 9]
    that(len(early) >= 7, f"{len(early)} of the first ten have the high priority")


@case("priority.kept", RULE, CAN)
async def kept(kit: Kit) -> None:
    """A message keeps its priority."""
    queue, producer, consumer = await kit.set_up_pull()
    for number in (1, 10, 7):
        await producer.send(queue, str(number), priority=number)
    for each in await consumer.take(3):
        equal(each.header("priority"), int(each.text), "priority")


@case("priority.default", RULE, CAN)
async def default(kit: Kit) -> None:
    """A message without a priority arrives between low and high ones."""
    queue, producer = await kit.set_up()
    for body, priority in (("low", 1), ("none", None), ("high", 10)):
        await producer.send(queue, body, **({} if priority is None else {"priority": priority}))
    got = [each.text for each in await (await kit.pull(queue)).take(3)]
    equal(got, ["high", "none", "low"], "order")


@case("priority.no-starving", RULE, CAN)
async def no_starving(kit: Kit) -> None:
    """A steady flow of high priorities does not starve low ones."""
    queue, producer = await kit.set_up()
    await producer.send(queue, b"low", priority=1)
    await producer.send_many([message(queue, b"high", priority=10) for _ in range(300)])
    consumer = await kit.pull(queue, prefetch=1)
    for _ in range(300):
        got = await consumer.one()
        await consumer.ack(got)
        if got.text == "low":
            return
        await producer.send(queue, b"high", priority=10)
    that(False, "the low one did not come among 300")
