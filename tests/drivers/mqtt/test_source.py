"""Receiving and settling on a real MQTT broker."""

import time

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Server
from tests.drivers.mqtt.test_driver import run
from tests.waiting import until_async


def test_attempts_delays_and_dead_letters(server: Server, queue: str) -> None:
    backoff = oms.Backoff(initial=0.05, factor=1.0, jitter=0.0, max_delivery=3)

    async def work(access_point: oms.AccessPoint) -> None:
        async with (
            access_point.create_producer() as producer,
            access_point.create_pull_consumer(queue, group="g", backoff=backoff) as consumer,
        ):
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(2)])
            first, second = [await consumer.receive(30) for _ in range(2)]
            assert first is not None
            assert second is not None
            began = time.monotonic()
            await first.nack(2.0)
            second.lease.release((second.leased_offset,))
            again = await consumer.receive(30)
            assert again is not None
            assert (again.data, again.delivery_count) == (b"1", 1), "released: the attempt does not count"
            await again.ack()
            for attempt in (2, 3):
                again = await consumer.receive(30)
                assert again is not None
                assert (again.data, again.delivery_count) == (b"0", attempt)
                assert time.monotonic() - began > 1.99
                if attempt == 3:
                    break
                await again.nack()
            await again.nack(reason="broken")
            with pytest.raises(OMSRuntimeException, match="1404"):
                await consumer.flush()  # nobody takes the dead letter, so the message stays
            async with access_point.create_pull_consumer(f"{queue}.g.dead-letter", group="look") as graves:
                dead = await graves.receive(30)  # stored by the next attempt, without another delivery
                assert dead is not None
                assert dead.data == b"0"
                assert dead.properties["dead-letter.reason"] == "broken"
                await dead.ack()
            await until_async(lambda: is_flushed(consumer))  # the broker's confirmation may come after its delivery
            assert await consumer.receive(0) is None

    run(server, work)


async def is_flushed(consumer: oms.PullConsumer) -> bool:
    try:
        await consumer.flush()
    except OMSRuntimeException as failure:
        assert failure.code == 1404
        return False
    return True


def test_consumers_of_a_group_share_and_a_lease_that_ends_comes_again(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        async with (
            access_point.create_producer() as producer,
            access_point.create_pull_consumer(queue, group="g", invisible_time=1, prefetch=1) as one,
            access_point.create_pull_consumer(queue, group="g", prefetch=1) as two,
            access_point.create_pull_consumer(queue, group="other") as third,
        ):
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(10)])
            halves = [[await consumer.receive(30) for _ in range(5)] for consumer in (one, two)]
            bodies = sorted(message.data for half in halves for message in half if message)
            assert bodies == [b"%d" % at for at in range(10)]
            again = [await one.receive(30) for _ in range(5)]
            assert {message.delivery_count for message in again if message} == {2}
            all_of_it = [await third.receive(30) for _ in range(10)]
            assert len({message.data for message in all_of_it if message}) == 10

    run(server, work)


def test_a_named_consumer_that_died_finds_its_messages_again(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        name = {"CLIENT_ID": f"shop-{queue}"}
        async with access_point.create_producer() as producer, Proxy("127.0.0.1", server.port) as proxy:
            dying = oms.connect(f"oms:mqtt://127.0.0.1:{proxy.port}/local", name)
            await dying.startup()
            consumer = dying.create_pull_consumer(queue, group="g", prefetch=1)
            await consumer.startup()
            await producer.send([producer.create_message(queue, b"%d" % at) for at in range(4)])
            done, lost = [await consumer.receive(30) for _ in range(2)]
            assert done is not None
            assert lost is not None
            await done.ack()
            await consumer.flush()
            session = consumer._buffer._subscriptions[f"default://{queue}"]._source._session
            await session.subscribe(session._filter)  # its answer shows that the broker has read the acknowledgement
            session._keeper.cancel()
            proxy.cut()  # and nobody connects again, as if its process had died
            await producer.send(producer.create_message(queue, b"4"))
            successor = oms.connect(server.url, name)
            async with successor, successor.create_pull_consumer(queue, group="g") as heir:
                got = [await heir.receive(30) for _ in range(4)]
                assert [message.data for message in got if message] == [b"1", b"2", b"3", b"4"]
                assert got[0] is not None
                assert got[0].delivery_count == 2
                await heir.ack([message for message in got if message])
                await heir.flush()
            await dying.shutdown()

    run(server, work)
