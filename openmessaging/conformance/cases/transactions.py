"""Prepared messages, and transactions over queues and acknowledgements."""

from __future__ import annotations

from openmessaging.conformance.case import case, equal, that
from openmessaging.conformance.kit import SOON, Kit, Producer, Pull, message

PREPARE = "runtime, producer: prepare"
CHECK = "runtime, transaction state check listener"
WHOLE = "features: atomic batch, transactions"
CAN = "transactions"
HALF = "prepare"
CHECKED = 150.0
"""The time limit of cases that wait for checks, in seconds."""


@case("transactions.commit", PREPARE, HALF)
async def commit(kit: Kit) -> None:
    """A prepared message is invisible until it is committed; then it arrives, with its id and transaction id."""
    queue = kit.queue()
    producer, consumer = await kit.producer(check="unknown"), await kit.pull(queue)
    prepared = await producer.do("prepare", message=message(queue, b"maybe"))
    await consumer.nothing()
    await kit.call("commit", transaction=prepared["transaction"])
    got = await consumer.one()
    found = (got.text, got.id, got.header("transactionId"))
    equal(found, ("maybe", prepared["messageId"], prepared["transactionId"]), "body, id, transaction id")


@case("transactions.rollback", PREPARE, HALF)
async def rollback(kit: Kit) -> None:
    """A prepared message that is rolled back is never delivered."""
    queue = kit.queue()
    producer, consumer = await kit.producer(check="unknown"), await kit.pull(queue)
    prepared = await producer.do("prepare", message=message(queue))
    await kit.call("rollback", transaction=prepared["transaction"])
    await consumer.nothing()


@case("transactions.idempotent", PREPARE, HALF)
async def idempotent(kit: Kit) -> None:
    """Repeating a commit or a rollback is not an error, and delivers nothing more."""
    queue = kit.queue()
    producer, consumer = await kit.producer(check="unknown"), await kit.pull(queue)
    one = await producer.do("prepare", message=message(queue, b"1"))
    two = await producer.do("prepare", message=message(queue, b"2"))
    for _ in range(2):
        await kit.call("commit", transaction=one["transaction"])
        await kit.call("rollback", transaction=two["transaction"])
    await consumer.take(1)
    await consumer.nothing()


@case("transactions.opposite", PREPARE, HALF)
async def opposite(kit: Kit) -> None:
    """A rollback after a commit, or the reverse, is a transaction error."""
    queue = kit.queue()
    producer = await kit.producer(check="unknown")
    one = await producer.do("prepare", message=message(queue))
    two = await producer.do("prepare", message=message(queue))
    await kit.call("commit", transaction=one["transaction"])
    await kit.call("rollback", transaction=two["transaction"])
    async with kit.refused(None, "OMSTransactionException", "a rollback after the commit"):
        await kit.call("rollback", transaction=one["transaction"])
    async with kit.refused(None, "OMSTransactionException", "a commit after the rollback"):
        await kit.call("commit", transaction=two["transaction"])


@case("transactions.needs-listener", PREPARE, HALF)
async def needs_listener(kit: Kit) -> None:
    """A producer without a listener cannot prepare."""
    producer = await kit.producer()
    async with kit.refused(None, "OMSTransactionException", "prepare without a listener"):
        await producer.do("prepare", message=message(kit.queue()))


def _time_for(kit: Kit, checks: int) -> float:
    """Seconds to wait for checks. Servers with an interval of their own may not know the producer at the first."""
    return SOON + (checks + 1) * kit.system.check_interval


async def _prepare(kit: Kit, answer: str, first: float, interval: float, limit: int) -> tuple[Producer, str]:
    """Prepare a message. Returns its producer, whose check listener gives `answer`, and its transaction id."""
    times = {"first": first, "interval": interval, "limit": limit, "expire": 60.0}
    producer = await kit.producer(check=answer, check_times=times, producer_id=kit.group("id"))
    return producer, (await producer.do("prepare", message=message(kit.queue(), b"asked")))["transactionId"]


async def _checked(kit: Kit, answer: str) -> str:
    producer, transaction_id = await _prepare(kit, answer, first=0.2, interval=0.3, limit=2)
    asked = await producer.do("checks", count=1, timeout=_time_for(kit, 1))
    that(asked, f"the listener was not asked within {_time_for(kit, 1):g} s")
    equal(asked[0], transaction_id, "transaction id asked about")
    return kit.queue()


@case("transactions.check-commit", CHECK, HALF, seconds=CHECKED)
async def check_commit(kit: Kit) -> None:
    """Without a decision the listener is asked, and its commit delivers the message."""
    queue = await _checked(kit, "commit")
    equal((await (await kit.pull(queue)).one()).text, "asked", "body")


@case("transactions.check-rollback", CHECK, HALF, seconds=CHECKED)
async def check_rollback(kit: Kit) -> None:
    """A message that the check listener rolls back is not delivered."""
    queue = await _checked(kit, "rollback")
    await (await kit.pull(queue)).nothing(0.8)


@case("transactions.check-unknown", CHECK, HALF, seconds=CHECKED)
async def check_unknown(kit: Kit) -> None:
    """A listener that answers unknown is asked again, and the message is not delivered."""
    producer, _ = await _prepare(kit, "unknown", first=0.1, interval=0.2, limit=2)
    equal(len(await producer.do("checks", count=2, timeout=_time_for(kit, 2))), 2, "times asked")
    await (await kit.pull(kit.queue())).nothing(1.0)


@case("transactions.check-raise", CHECK, HALF, seconds=CHECKED)
async def check_raise(kit: Kit) -> None:
    """A check listener that raises counts as answering unknown."""
    producer, _ = await _prepare(kit, "raise", first=0.1, interval=0.2, limit=5)
    that(len(await producer.do("checks", count=2, timeout=_time_for(kit, 2))) >= 2, "it was not asked again")


@case("transactions.check-other", CHECK, HALF, seconds=CHECKED)
async def check_other(kit: Kit) -> None:
    """When the producer is gone, another one of its producer id is asked."""
    queue = kit.queue()
    times = {"first": 0.4, "interval": 0.3, "limit": 15, "expire": 60.0}
    first = await kit.producer(check="unknown", check_times=times, producer_id=kit.group("id"))
    await first.do("prepare", message=message(queue, b"inherited"))
    await kit.call("release", handle=first.handle)
    await kit.producer(check="commit", check_times=times, producer_id=kit.group("id"))
    equal((await (await kit.pull(queue)).one(_time_for(kit, 1))).text, "inherited", "body")


@case("transactions.all-or-none", WHOLE, CAN)
async def all_or_none(kit: Kit) -> None:
    """A transaction's messages to several queues are delivered after its commit, not before."""
    one, two = kit.queue("one"), kit.queue("two")
    producer = await kit.producer()
    first, second = await kit.pull(one, kit.group("1")), await kit.pull(two, kit.group("2"))
    transaction = await kit.handle("begin", producer=producer.handle)
    await kit.call("transactionSend", transaction=transaction, message=message(one, b"1"))
    await kit.call("transactionSend", transaction=transaction, message=message(two, b"2"))
    await first.nothing()
    await kit.call("commit", transaction=transaction)
    equal(((await first.one()).text, (await second.one()).text), ("1", "2"), "bodies")


async def _forwarding(kit: Kit, invisible_time: float) -> tuple[str, Pull, str]:
    """Return an open transaction with one send and one acknowledgement, its consumer, and the queue it sends to."""
    source, target = kit.queue("in"), kit.queue("out")
    producer = await kit.producer()
    consumer = await kit.pull(source, invisible_time=invisible_time)
    transaction = await kit.handle("begin", producer=producer.handle)
    await kit.call("transactionSend", transaction=transaction, message=message(target, b"out"))
    await producer.send(source, b"in")  # last, so that the kit does not create the target queue during the lease
    got = await consumer.one()
    await kit.call("transactionAck", transaction=transaction, consumer=consumer.handle, receipts=[got.receipt])
    return transaction, consumer, target


@case("transactions.ack", WHOLE, CAN)
async def acknowledge(kit: Kit) -> None:
    """A transaction commits its acknowledgements together with its sends."""
    transaction, consumer, target = await _forwarding(kit, invisible_time=3.0)
    await kit.call("commit", transaction=transaction)
    equal((await (await kit.pull(target, kit.group("out"))).one()).text, "out", "body")
    await consumer.nothing(3.5)


@case("transactions.rolled-back", WHOLE, CAN)
async def rolled_back(kit: Kit) -> None:
    """A transaction that is rolled back sends nothing, and its messages are redelivered."""
    transaction, consumer, target = await _forwarding(kit, invisible_time=3.0)
    await kit.call("rollback", transaction=transaction)
    await (await kit.pull(target, kit.group("out"))).nothing()
    equal((await consumer.one()).text, "in", "what comes again")


@case("transactions.late-ack", WHOLE, CAN, "lease")
async def late_ack(kit: Kit) -> None:
    """A transaction is refused as a whole if a lease has expired by its commit (1418)."""
    transaction, consumer, target = await _forwarding(kit, invisible_time=0.6)
    await consumer.one()
    async with kit.refused(1418, None, "the commit"):
        await kit.call("commit", transaction=transaction)
    await (await kit.pull(target, kit.group("out"))).nothing()
