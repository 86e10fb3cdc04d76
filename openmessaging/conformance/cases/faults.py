"""Behaviour under faults: bounded histories that a checker judges."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from openmessaging.conformance.case import Skip, case, equal, fail, that
from openmessaging.conformance.history import History
from openmessaging.conformance.kit import Got, Kit, message
from openmessaging.conformance.protocol import Refusal

LOSS = "features: durable ack, reconnect; nothing acknowledged is lost"
MESSAGES = 200
SILENT_MS = 2_000
"""OPERATION_TIMEOUT while the server does not respond."""
SLOW = 4.0
"""Extra seconds allowed for a busy machine."""
FAST = {"initial": 0.2, "factor": 1.0, "jitter": 0.0, "maxDelivery": 100}
LEASED: dict[str, Any] = {"invisible_time": 3.0, "backoff": FAST}


@case("faults.none", "features: a quiet run", seconds=60)
async def none(kit: Kit) -> None:
    """Without faults, no message is lost or duplicated, and each key keeps its order."""
    queue = kit.queue()
    history = History(kit, queue, MESSAGES)
    await history.run(await kit.producer(), [await kit.pull(queue, **LEASED)], ordered="order" in kit.declared)


@case("faults.connection-cut", LOSS, "access-points", alone=True, seconds=90)
async def connection_cut(kit: Kit) -> None:
    """When connections are cut three times, no confirmed send is lost and no settled message is redelivered."""
    queue = kit.queue()
    point, proxy = await kit.proxied()
    history = History(kit, queue, MESSAGES)

    async def trouble() -> None:
        for part in (1, 2, 3):
            await history.until(MESSAGES * part // 4)
            proxy.cut()

    producer, consumer = await kit.producer(point), await kit.pull(queue, point=point, **LEASED)
    await history.run(producer, [consumer], trouble, ordered=False)


@case("faults.connection-hangs", LOSS, "access-points", alone=True, seconds=90)
async def connection_hangs(kit: Kit) -> None:
    """When traffic stalls for a second, no confirmed send is lost."""
    queue = kit.queue()
    point, proxy = await kit.proxied()
    history = History(kit, queue, MESSAGES)

    async def trouble() -> None:
        await history.until(MESSAGES // 3)
        proxy.hold()
        await asyncio.sleep(1.0)
        proxy.flow()

    producer, consumer = await kit.producer(point), await kit.pull(queue, point=point, **LEASED)
    await history.run(producer, [consumer], trouble, ordered=False)


@case("faults.server-restart", LOSS, restarts=True, seconds=150)
async def server_restart(kit: Kit) -> None:
    """When the server is killed and restarted, no confirmed send is lost and clients continue."""
    await _over_a_restart(kit, settled=False)


@case("faults.restart-settled", LOSS, "durable-ack", restarts=True, seconds=150)
async def restart_settled(kit: Kit) -> None:
    """When the server is killed and restarted, settled messages are not redelivered."""
    await _over_a_restart(kit, settled=True)


async def _over_a_restart(kit: Kit, *, settled: bool) -> None:
    if not kit.system.restarts:
        raise Skip("the kit cannot restart this system's server")
    queue = kit.queue()
    point = await kit.connect()
    history = History(kit, queue, MESSAGES)

    async def trouble() -> None:
        await history.until(MESSAGES // 3)
        await kit.system.restart()

    producer, consumer = await kit.producer(point), await kit.pull(queue, point=point, **LEASED)
    await history.run(producer, [consumer], trouble, ordered=False, settled=settled)


@case("faults.restart-keeps", LOSS, "keep", restarts=True, seconds=150)
async def restart_keeps(kit: Kit) -> None:
    """Unsettled messages sent before the server was killed are delivered after the restart."""
    if not kit.system.restarts:
        raise Skip("the kit cannot restart this system's server")
    queue = kit.queue()
    point = await kit.connect()
    producer, consumer = await kit.producer(point), await kit.pull(queue, point=point, **LEASED)
    await producer.send_many([message(queue, str(n)) for n in range(20)])
    seen = {each.text for each in await consumer.take(10)}
    await kit.call("flush", service=consumer.handle)
    await consumer.close()
    await kit.system.restart()
    consumer = await kit.pull(queue, point=await kit.connect(), **LEASED)
    while len(seen) < 20:
        got = await consumer.batch(20, 30.0)
        that(got, f"only {len(seen)} of 20 messages came")
        seen |= {each.text for each in got}


@case("faults.consumer-killed", LOSS, "lease", alone=True, seconds=90)
async def consumer_killed(kit: Kit) -> None:
    """When a consumer is killed with messages in flight, the group's other consumer receives them all."""
    queue, producer = await kit.set_up()
    await producer.send_many([message(queue, str(n)) for n in range(40)])
    consumer = await kit.pull(queue, **LEASED)
    await consumer.receive(0.01)
    async with kit.child() as child:
        point = (await child.perform("connect", {}))["point"]
        arguments = {"point": point, "queues": [queue], "group": kit.group(), "invisibleTime": 3.0}
        other = await child.perform("createPullConsumer", arguments)
        await producer.send_many([message(queue, str(n)) for n in range(40, 60)])
        held = await child.perform("receive", {"consumer": other, "maxMessages": 10, "timeout": 5.0})
        child.kill()
        seen: set[int] = set()
        while len(seen) < 60:
            got = await consumer.batch(60, 45.0)  # a group that others made may keep its own lease, often 30 s
            that(got, f"{len(seen)} of 60 messages came; the killed consumer held {len(held)}")
            seen |= {int(each.text) for each in got}
            await consumer.ack(*got)


@case("faults.producer-killed", LOSS, "keep", alone=True, seconds=90)
async def producer_killed(kit: Kit) -> None:
    """When a producer is killed while sending, every confirmed message is delivered."""
    queue = kit.queue()
    acknowledged: set[str] = set()
    enough = asyncio.Event()
    async with kit.child() as child:
        point = (await child.perform("connect", {}))["point"]
        producer = await child.perform("createProducer", {"point": point})

        async def send(number: int) -> None:
            await child.perform("send", {"producer": producer, "message": message(queue, str(number))})
            acknowledged.add(str(number))
            if len(acknowledged) == 60:
                enough.set()

        sends = [asyncio.ensure_future(send(number)) for number in range(300)]
        try:
            await enough.wait()
            child.kill()
        finally:
            await asyncio.gather(*sends, return_exceptions=True)
    consumer = await kit.pull(queue)
    seen: set[str] = set()
    while not acknowledged <= seen:
        got = await consumer.batch(300, 5.0)
        that(got, f"{len(acknowledged - seen)} of {len(acknowledged)} acknowledged messages did not come")
        seen |= {each.text for each in got}
        await consumer.ack(*got)


@case("faults.settled-then-killed", LOSS, alone=True, seconds=90)
async def settled_then_killed(kit: Kit) -> None:
    """Messages that a process acknowledged and flushed before it was killed are not redelivered."""
    queue = kit.queue()
    await (await kit.producer()).send_many([message(queue, str(n)) for n in range(20)])
    done: set[str] = set()
    async with kit.child() as child:
        point = (await child.perform("connect", {}))["point"]
        arguments = {"point": point, "queues": [queue], "group": kit.group(), "invisibleTime": 3.0}
        consumer = await child.perform("createPullConsumer", arguments)
        while len(done) < 10:
            some = await child.perform("receive", {"consumer": consumer, "maxMessages": 10 - len(done), "timeout": 5.0})
            await child.perform("ack", {"consumer": consumer, "receipts": [each["receipt"] for each in some]})
            done |= {Got(each["message"]).text for each in some}
        await child.perform("flush", {"service": consumer})
        child.kill()
    other = await kit.pull(queue, **LEASED)
    got = await other.take(10, 30.0)
    that(not done & {each.text for each in got}, "what was done came again")
    await other.nothing(1.0)


@case("faults.slow-consumer", "features: bounded memory, fairness", "share", seconds=60)
async def slow_consumer(kit: Kit) -> None:
    """A stalled consumer blocks neither producers nor another consumer of its group."""
    queue, producer, slow = await kit.set_up_pull(prefetch=1, invisible_time=20.0)
    await producer.send(queue, b"held")
    await slow.one()
    quick = await kit.pull(queue, point=await kit.connect(), prefetch=1, invisible_time=20.0)
    for part in range(10):
        await producer.send_many([message(queue, str(n)) for n in range(10 * part, 10 * part + 10)])
    equal(len({each.text for each in await quick.take(100, 15.0)}), 100, "messages of the quick one")


@case("faults.slow-listener", "features: rebalance, lease renewal", "push", "groups", seconds=60)
async def slow_listener(kit: Kit) -> None:
    """A stalled listener does not block another group."""
    queue, producer, push = await kit.set_up_push({"hold": True}, group=kit.group("slow"))
    quick = await kit.pull(queue, kit.group("quick"))
    await producer.send_many([message(queue, str(n)) for n in range(50)])
    await push.messages(1)
    equal(len(await quick.take(50)), 50, "messages of the quick group")
    await kit.call("letGo", listener=push.listener)


@case("faults.two-consumers", LOSS, seconds=60)
async def two_consumers(kit: Kit) -> None:
    """With two consumers in a group and no faults, no message is lost or duplicated."""
    queue = kit.queue()
    history = History(kit, queue, MESSAGES)
    consumers = [await kit.pull(queue, prefetch=5, **LEASED) for _ in range(2)]
    await history.run(await kit.producer(), consumers, ordered=False)


@case("faults.nothing-hangs", "features: nothing hangs", "access-points", alone=True, seconds=60)
async def nothing_hangs(kit: Kit) -> None:
    """Without a connection, a send fails in bounded time with a matching error code."""
    queue = kit.queue()
    await (await kit.pull(queue)).close()  # setting up the queue may take longer than the short timeout
    point, proxy = await kit.proxied(OPERATION_TIMEOUT=3000)
    producer = await kit.producer(point)
    await producer.send(queue)
    proxy.refuse()
    try:
        await asyncio.wait_for(producer.send(queue), 40)
    except Refusal as refusal:
        that(refusal.code in (1410, 1502, 1503, 1504), f"its code is {refusal.code}: {refusal.reason}")
        return
    except TimeoutError:
        fail("a send with a timeout of 3 s hangs for 40 s")
    fail("a send without a connection succeeded")


@case("faults.silence", "features: nothing hangs; runtime, attributes: OPERATION_TIMEOUT", "access-points", alone=True)
async def silence(kit: Kit) -> None:
    """When connections stay open but carry nothing, send, receive and close end within their timeouts."""
    queue = kit.queue()
    await (await kit.pull(queue)).close()  # setting up the queue may take longer than the short timeout
    point, proxy = await kit.proxied(OPERATION_TIMEOUT=SILENT_MS)
    producer, consumer = await kit.producer(point), await kit.pull(queue, point=point)
    await producer.send(queue)
    await consumer.ack(await consumer.one())
    proxy.hold()
    limit = SILENT_MS / 1000 + SLOW
    async with ends_within(limit, "a send"), kit.refused(1410, what="a send without an answer"):
        await producer.send(queue)
    async with ends_within(1.0 + SLOW, "a receive with a timeout of 1 s"):
        with suppress(Refusal):
            await consumer.receive(1.0)
    async with ends_within(limit, "closing the access point"):
        with suppress(Refusal):
            await kit.call("release", handle=point)


@asynccontextmanager
async def ends_within(seconds: float, what: str) -> AsyncIterator[None]:
    """Fail the case when the block takes longer."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        fail(f"{what} has not ended after {seconds:g} s")
