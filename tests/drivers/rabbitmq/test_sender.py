"""Each confirm, return, nack and failure reaches its own message."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiormq.exceptions import (
    AMQPConnectionError,
    ChannelAccessRefused,
    ChannelInvalidStateError,
    ChannelNotFoundEntity,
    ChannelPreconditionFailed,
)
from pamqp.commands import Basic

from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.sender import WINDOW, Publication, Sender, final_error
from openmessaging.drivers.rabbitmq.wire import Properties
from tests.drivers.rabbitmq.test_topology import control
from tests.waiting import ENDLESS, calls_of, until_async

TOO_LARGE = "PRECONDITION_FAILED - message size 5 is larger than configured max size 4"


@pytest.mark.parametrize(
    ("failure", "mine", "others"),
    [
        (ChannelNotFoundEntity("NOT_FOUND - no exchange 'orders' in vhost '/'"), 1404, None),
        (ChannelPreconditionFailed(TOO_LARGE), 1413, None),
        (ChannelAccessRefused("ACCESS_REFUSED - write access to exchange"), 1403, 1403),
        (TimeoutError(), None, None),
        (AMQPConnectionError("reset"), None, None),
        (ChannelInvalidStateError("closed"), None, None),
    ],
)
def test_only_what_was_at_fault_fails(failure: Exception, mine: int | None, others: int | None) -> None:
    codes = []
    for publication in (
        Publication("orders", "0", Properties(), b"12345"),
        Publication("other", "0", Properties(), b"1"),
    ):
        translated = final_error(publication, failure)
        codes.append(translated and translated.code)
    assert codes == [mine, others]


MANY = 3 * WINDOW + 7


@asynccontextmanager
async def linked(port, queue, **arguments):
    link = Link(Servers([("127.0.0.1", port)], "guest", lambda: "guest", None), "/")
    try:
        await link.call(queue, lambda channel: channel.queue_declare(queue, durable=True, arguments=arguments))
        yield link
    finally:
        await link.close()


def numbered(queue, count):
    return [Publication("", queue, Properties(), b"%d" % number) for number in range(count)]


async def codes_of(sender, publications):
    return [failure and failure.code for failure in await sender.publish(publications)]


async def stored(link, queue):
    found, channel = [], await link.channel()
    count = (await probes.counts_on(channel, queue)).ready
    await channel.consume(queue, lambda message: found.append(message.body), no_ack=True)
    await until_async(lambda: len(found) >= count)
    return found


async def test_returns_nacks_and_unsendable_messages_fail_alone_across_windows(rabbit, name):
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    async with (
        linked(rabbit.port, name, **{"x-queue-type": "quorum"}) as link,
        linked(rabbit.port, f"{name}-full", **full),
    ):
        kinds = [(name, None), (f"{name}-none", 1404), (name, None), (f"{name}-full", 1502), ("n" * 256, 1418)] * WINDOW
        sent = [Publication("", key, Properties(message_id="same"), b"%d" % at) for at, (key, _) in enumerate(kinds)]
        assert await codes_of(Sender(link, ENDLESS), sent) == [code for _, code in kinds]
        assert await stored(link, name) == [each.body for each in sent if each.routing_key == name]


@pytest.mark.parametrize("removed", [{}, {"BCC": ["nobody"]}])
async def test_a_return_finds_its_message_among_those_that_differ_only_in_a_header(rabbit, name, removed):
    async with linked(rabbit.port, name, **{"x-queue-type": "quorum"}) as link:
        await link.call(name, lambda channel: channel.queue_bind(name, "amq.headers", arguments={"to": name}))
        headers = [{"to": to, **removed} for to in (name, "other", name, "other")]
        sent = [Publication("amq.headers", "", Basic.Properties(message_id="m", headers=each), b"") for each in headers]
        assert await codes_of(Sender(link, ENDLESS), sent) == [None, 1404, None, 1404]


async def test_a_message_that_closes_the_channel_fails_alone_and_spares_the_connection(rabbit, name):
    async with linked(rabbit.port, name) as link:
        connection, sent = await link.connection(), numbered(name, MANY)
        sent[WINDOW + 5].exchange = f"{name}-none"
        assert await codes_of(Sender(link, ENDLESS), sent) == [1404 if each.exchange else None for each in sent]
        assert set(await stored(link, name)) == {each.body for each in sent if not each.exchange}
        assert await link.connection() is connection


async def test_no_stored_message_counts_as_refused_when_an_unknown_one_closes_the_channel(rabbit, name):
    async with linked(rabbit.port, name, **{"x-queue-type": "quorum"}) as link:
        sent = numbered(name, 10)
        sent[5].properties = Properties(headers={"CC": "no list"})
        await Sender(link, ENDLESS).publish(sent)
        refused = {each.body for each in sent if each.failure and not each.failure.indefinite}
        assert sent[5].failure is not None
        assert refused.isdisjoint(await stored(link, name))


async def test_a_window_is_one_write_and_is_sent_again_in_order_after_a_lost_connection(rabbit, name):
    async with Proxy("127.0.0.1", rabbit.port) as proxy, linked(proxy.port, name) as link:
        sender, sent = Sender(link, ENDLESS), numbered(name, MANY)
        await sender.publish(sent[:1])
        sent[2].routing_key = sent[-2].routing_key = f"{name}-none"
        proxy.hold()
        with calls_of(Channel, "write") as write:
            sending = asyncio.ensure_future(codes_of(sender, sent[1:]))
            await until_async(lambda: write.called)
        assert [b"".join(call.args[1]).count(name.encode()) for call in write.mock_calls] == [WINDOW]
        proxy.cut()
        proxy.flow()
        assert await sending == [None if each.routing_key == name else 1404 for each in sent[1:]]
        assert await stored(link, name) == [each.body for each in sent if each.routing_key == name]


async def test_without_a_new_connection_only_the_written_messages_are_in_doubt(rabbit, name):
    async with Proxy("127.0.0.1", rabbit.port) as proxy, linked(proxy.port, name) as link:
        sender = Sender(link, ENDLESS)
        await sender.publish(numbered(name, 1))
        proxy.hold()
        with calls_of(Channel, "write") as write:
            sending = asyncio.ensure_future(codes_of(sender, numbered(name, MANY)))
            await until_async(lambda: write.called)
        proxy.refuse()
        await link.close()
        assert await sending == [1410] * WINDOW + [1503] * (MANY - WINDOW)


async def test_the_answers_to_a_cancelled_call_reach_no_later_one(rabbit, name, caplog):
    async with Proxy("127.0.0.1", rabbit.port) as proxy, linked(proxy.port, name) as link:
        sender = Sender(link, ENDLESS)
        await sender.publish(numbered(name, 1))
        proxy.hold()
        with calls_of(Channel, "write") as write:
            cancelled = asyncio.ensure_future(sender.publish(numbered(f"{name}-none", MANY)))
            await until_async(lambda: write.called)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        later = asyncio.ensure_future(codes_of(sender, numbered(name, 2) + numbered(f"{name}-none", 1)))
        proxy.flow()
        assert await later == [None, None, 1404]
        assert cancelled.cancelled()
        assert not caplog.records


async def test_a_blocked_connection_delays_a_patient_call_and_fails_an_impatient_one(rabbit, name):
    async with linked(rabbit.port, name) as link, linked(rabbit.port, f"{name}-2") as other:
        sender = Sender(link, ENDLESS)
        await asyncio.to_thread(control, rabbit, "set_vm_memory_high_watermark", "absolute", "1MB")
        try:
            patient = asyncio.ensure_future(codes_of(sender, numbered(name, MANY)))
            await until_async(lambda: sender.alarm.is_on)
            assert await codes_of(Sender(other, 0.1), numbered(f"{name}-2", MANY)) == [1410] * MANY
            assert not patient.done()
        finally:
            await asyncio.to_thread(control, rabbit, "set_vm_memory_high_watermark", "absolute", "400MB")
        assert await patient == [None] * MANY
        assert await stored(link, name) == [each.body for each in numbered(name, MANY)]
        assert len(await stored(other, f"{name}-2")) <= WINDOW
