"""Programs that know nothing of us, with Proton as its manual shows it: they read what we write, we what they write."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from proton import Link, Message, symbol
from proton.reactor import LinkOption
from proton.utils import BlockingConnection

import openmessaging as oms
from openmessaging.testing.servers import Artemis
from tests.drivers.amqp.conftest import send, take
from tests.waiting import PATIENCE


@contextmanager
def native(artemis: Artemis) -> Iterator[BlockingConnection]:
    connection = BlockingConnection(f"amqp://127.0.0.1:{artemis.port}", timeout=PATIENCE)
    yield connection
    connection.close()


async def test_a_native_consumer_reads_the_queue_by_its_name(artemis: Artemis, queue: str) -> None:
    def read() -> None:
        with native(artemis) as connection:
            receiver = connection.create_receiver(f"{queue}::{queue}")
            found = receiver.receive()
            receiver.accept()
            assert bytes(found.body) == b"ours"
            assert (found.group_id, found.correlation_id, found.properties["n"]) == ("k", "c", 5)

    async with oms.connect(artemis.url) as access_point:
        await send(access_point, queue, b"ours", message_key="k", correlation_id="c", properties={"n": 5})
        await asyncio.to_thread(read)
        assert (await access_point.resource_manager().describe_queue(queue)).messages == 0


async def test_a_native_subscriber_is_one_more_group(artemis: Artemis, queue: str) -> None:
    async with oms.connect(artemis.url) as access_point:
        await access_point.resource_manager().create_queue(queue)
        with native(artemis) as connection:
            receiver = await asyncio.to_thread(connection.create_receiver, f"{queue}::{queue}-audit")
            await send(access_point, queue, b"1")
            async with access_point.create_pull_consumer(queue, group="g") as consumer:
                (ours,) = await take(consumer, 1)
                await ours.ack()
            theirs = await asyncio.to_thread(receiver.receive)
            assert (ours.data, bytes(theirs.body)) == (b"1", b"1")
            await asyncio.to_thread(receiver.accept)


async def test_we_read_what_a_native_program_sends(artemis: Artemis, queue: str) -> None:
    def write() -> None:
        with native(artemis) as connection:
            sender = connection.create_sender(queue)
            sender.send(Message(body="text", id="m1", properties={"n": 5, "colour": "red"}, group_id="k"))
            sender.send(Message(body=b"bare", inferred=True))

    async with oms.connect(artemis.url) as access_point:
        await access_point.resource_manager().create_queue(queue)
        await asyncio.to_thread(write)
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            theirs, bare = await take(consumer, 2)
            assert (theirs.data, bare.data) == (b"text", b"bare")
            assert (dict(theirs.properties), theirs.message_key, theirs.message_id) == (
                {"n": 5, "colour": "red"},
                "k",
                "m1",
            )
            assert bare.header.born_timestamp
            await theirs.nack(0.05)  # a copy of what another program wrote is the same message
            (again,) = await take(consumer, 1)
            assert (again.data, again.message_id, again.delivery_count) == (b"text", "m1", 2)
            await consumer.ack([again, bare])


class AsQueue(LinkOption):
    """Asks for a queue, not for a subscription: any consumer may have a message."""

    def apply(self, link: Link) -> None:
        terminus = link.target if link.is_sender else link.source
        terminus.capabilities.put_object(symbol("queue"))


@pytest.mark.parametrize("options", [AsQueue(), None])
async def test_what_a_native_program_made_can_be_used(artemis: Artemis, queue: str, options: LinkOption | None) -> None:
    def write() -> None:
        with native(artemis) as connection:
            connection.create_receiver(queue, options=options).close()
            connection.create_sender(queue, options=options).send(Message(body=b"1", inferred=True, durable=True))

    await asyncio.to_thread(write)
    async with (
        oms.connect(artemis.url, {"auto_create": False}) as access_point,
        access_point.create_pull_consumer(queue, group="g") as consumer,
    ):
        if options is not None:  # else it went to subscribers alone, and there was none
            assert [each.data for each in await take(consumer, 1)] == [b"1"]
        async with access_point.create_pull_consumer(queue, group="h") as other:
            await send(access_point, queue, b"2")
            for each in (consumer, other):
                assert [message.data for message in await take(each, 1)] == [b"2"]


async def test_an_address_of_another_team_is_used_under_its_own_name(artemis: Artemis, queue: str) -> None:
    name = f"shop__{queue}:eu"

    def exchange() -> None:
        with native(artemis) as connection:
            connection.create_sender(name).send(Message(body=b"theirs", inferred=True))

    await asyncio.to_thread(exchange)  # Artemis creates the address
    async with oms.connect(artemis.url) as mq, mq.create_pull_consumer(name, group="g") as consumer:
        await asyncio.to_thread(exchange)
        assert (await consumer.receive(timeout=30)).body == b"theirs"
