"""Acknowledgements that are batched, or resent after a lost connection."""

import asyncio
import re
import select
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.oms import driver as factory
from openmessaging.drivers.oms.subscription import too_late
from openmessaging.model.access_point import parse
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.wire import Kind, Verb
from openmessaging.wire.bodies import Step
from tests.servers import Serving, serving
from tests.waiting import ENDLESS, PATIENCE, calls_of, until, until_async

QUEUE = "default://queue"


async def filled(url: str, count: int) -> None:
    async with oms.connect(url) as access_point, access_point.create_producer() as producer:
        await producer.send([producer.create_message("queue", b"%d" % number) for number in range(count)])


async def settled(driver: Any, group: str) -> tuple[int, int]:
    """In flight and waiting."""
    info = await driver.describe_group(QUEUE, group)
    return info.in_flight, info.lag


@pytest.mark.parametrize("breaks", [False, True])
def test_what_may_have_been_done_takes_nothing_new_with_it(tmp_path: Path, breaks: bool) -> None:
    async def talk(url: str) -> None:
        await filled(url, 3)
        driver = await factory.open(parse(url), {})
        other = await driver.subscribe(SubscriptionSpec(QUEUE, "other", GroupConfig()))
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        last = await driver.subscribe(SubscriptionSpec(QUEUE, "last", GroupConfig()))
        (delivery,) = await one.fetch(10, 1 << 20, 20)
        one.ack(delivery.lease_id, [0])
        await one.flush()
        reported = Step(Verb.ACK, delivery.lease_id, [0])  # its confirmation was lost
        if breaks:
            one._unconfirmed[1_000_000] = [reported]
            driver._channel.link.abort()
        else:
            one._steps = [reported]
            one._resent = {id(reported)}
        one.ack(delivery.lease_id, [1])
        one.ack(delivery.lease_id, [2])
        if breaks:  # nobody flushes: it is told by itself
            await until_async(lambda: not (one._unconfirmed or one._steps))
        await one.flush()
        assert await settled(driver, "group") == (0, 0)
        for each in (one, other, last):
            await each.close()
        await driver.close()

    with serving(f"oms:embedded://{tmp_path}/store") as server:
        asyncio.run(asyncio.wait_for(talk(server.url), 60))


def test_acknowledgements_that_finish_a_lease_together_send_no_offsets(tmp_path: Path) -> None:
    async def talk(url: str) -> None:
        await filled(url, 5)
        driver = await factory.open(parse(url), {})
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        (delivery,) = await one.fetch(10, 1 << 20, 20)
        lease_id = delivery.lease_id
        one.ack(lease_id, [0])
        one.release(lease_id, [1])
        one.ack(lease_id, [2])
        one.ack(lease_id, [3])
        one.ack(lease_id, None)
        assert [(step.verb, step.offsets) for step in one._steps] == [
            (Verb.ACK, [0]),
            (Verb.RELEASE, [1]),
            (Verb.ACK, None),
        ]
        await one.flush()
        (again,) = await one.fetch(10, 1 << 20, 20)
        assert (again.first, again.last) == (1, 2)
        await one.close()
        await driver.close()

    with serving(f"oms:embedded://{tmp_path}/store") as server:
        asyncio.run(asyncio.wait_for(talk(server.url), 60))


async def test_a_fetch_does_not_overtake_the_acknowledgement_that_frees_its_key(tmp_path: Path) -> None:
    with serving(f"oms:embedded://{tmp_path}/store") as server:
        async with oms.connect(server.url) as mq, mq.create_pull_consumer("queue", order="key") as consumer:
            for _ in range(20):
                await mq.send("queue", b"", message_key="k")
            link = (await mq.get_driver())._channel.link
            with patch.object(link, "ask", wraps=link.ask) as ask:
                for _ in range(20):
                    await consumer.ack(await consumer.receive(PATIENCE))
            assert [each.args[0] for each in ask.call_args_list][:38] == [Kind.FETCH, Kind.SETTLE] * 19


def cut_off_until_leases_expired(server: Serving, proxy: Proxy) -> None:
    """Cut all connections, let none through until nothing is in flight any more, then all."""
    proxy.refuse()
    with blocking.connect(server.url) as direct:
        until(lambda: direct.resource_manager().describe_group("queue", "group").in_flight == 0)
    proxy.drops_requests = proxy.drops_responses = False
    proxy.accept()


@pytest.mark.parametrize("reported", ["never", "in vain"])
def test_flush_names_what_came_too_late(tmp_path: Path, reported: str) -> None:
    """The server was away for longer than a lease lasts; acknowledgements had been told and got lost, or had not."""

    async def talk(server: Serving, proxy: Proxy) -> None:
        await filled(server.url, 3)
        async with (
            oms.connect(f"oms:oms://127.0.0.1:{proxy.port}/test") as access_point,
            access_point.create_pull_consumer("queue", group="group", invisible_time=2.0, prefetch=1) as consumer,
        ):
            messages = await consumer.batch_receive(3)
            proxy.drops_requests = True
            if reported == "in vain":
                await consumer.ack(messages)
                await asyncio.sleep(0)
            await asyncio.to_thread(cut_off_until_leases_expired, server, proxy)
            if reported == "never":
                await consumer.ack(messages)
            with pytest.raises(OMSRuntimeException, match=r"too late for lease \d+") as caught:
                await consumer.flush()
            assert caught.value.code == 1418
            await consumer.flush()  # it is told once
            again = await consumer.batch_receive(3, timeout=30)
            assert {each.data for each in again} <= {each.data for each in messages}
            await consumer.ack(again)
            await consumer.flush()

    with serving(f"oms:embedded://{tmp_path}/store") as server, Proxy("127.0.0.1", server.port) as proxy:
        asyncio.run(asyncio.wait_for(talk(server, proxy), 60))


@pytest.mark.parametrize("outage", [Proxy.hold, Proxy.refuse], ids=["silent", "refused"])
def test_prefetched_messages_that_another_consumer_got_during_an_outage_are_not_delivered(tmp_path, outage):
    options = {"group": "group", "invisible_time": 3.0}
    with (
        serving(f"oms:embedded://{tmp_path}/store") as server,
        Proxy("127.0.0.1", server.port) as proxy,
        blocking.connect(f"oms:oms://127.0.0.1:{proxy.port}/test") as far,
        blocking.connect(server.url) as near,
        far.create_pull_consumer("queue", **options) as cut_off,
        near.create_pull_consumer("queue", **options) as other,
    ):
        asyncio.run(filled(server.url, 200))
        group = partial(near.resource_manager().describe_group, "queue", "group")
        seen = 0
        while group().in_flight == seen:  # until it fetches ahead
            seen += len([cut_off.receive(PATIENCE) for _ in range(5)])
        outage(proxy)
        while group().lag:
            other.ack(other.batch_receive(timeout=0.2))
            other.flush()
        proxy.flow()
        proxy.accept()
        near.send("queue", b"new")
        assert cut_off.receive(PATIENCE).data == b"new"


def test_prefetched_messages_are_dropped_when_the_server_says_that_it_took_them_back(tmp_path: Path) -> None:
    async def talk(server: Serving, proxy: Proxy) -> None:
        await filled(server.url, 200)
        async with (
            oms.connect(f"oms:oms://127.0.0.1:{proxy.port}/test") as access_point,
            access_point.create_pull_consumer("queue", group="group", invisible_time=3600) as consumer,
        ):
            seen = []
            while (await access_point.resource_manager().describe_group("queue", "group")).in_flight == len(seen):
                seen += [await consumer.receive(PATIENCE) for _ in range(5)]
            await asyncio.to_thread(cut_off_until_leases_expired, server, proxy)
            await consumer.ack(seen)
            with pytest.raises(OMSRuntimeException, match="too late"):
                await consumer.flush()
            await consumer.ack(await consumer.receive(PATIENCE))
            await consumer.flush()  # it would raise for a message of the old lease

    with serving(f"oms:embedded://{tmp_path}/store") as server, Proxy("127.0.0.1", server.port) as proxy:
        asyncio.run(talk(server, proxy))


def test_the_blocking_face_names_it_too(tmp_path: Path) -> None:
    with serving(f"oms:embedded://{tmp_path}/store") as server, Proxy("127.0.0.1", server.port) as proxy:
        asyncio.run(filled(server.url, 1))
        with (
            blocking.connect(f"oms:oms://127.0.0.1:{proxy.port}/test") as access_point,
            access_point.create_pull_consumer("queue", group="group", invisible_time=2.0, prefetch=1) as consumer,
        ):
            message = consumer.receive(timeout=30)
            assert message is not None
            cut_off_until_leases_expired(server, proxy)
            message.ack()
            with pytest.raises(OMSRuntimeException, match=r"1418 .*too late for lease"):
                consumer.flush()


def test_what_was_done_before_the_connection_broke_is_not_late(tmp_path: Path) -> None:
    async def talk(server: Serving, proxy: Proxy) -> None:
        await filled(server.url, 8)
        driver = await factory.open(parse(f"oms:oms://127.0.0.1:{proxy.port}/test"), {})
        direct = await factory.open(parse(server.url), {})
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        (delivery,) = await one.fetch(8, 1 << 20, 20)
        one.extend(delivery.lease_id, 60)
        await one.flush()
        proxy.drops_responses = True
        one.ack(delivery.lease_id, None)
        await until_async(lambda: settled(direct, "group"), lambda counts: counts[1] == 0)
        proxy.drops_responses = False
        proxy.cut()
        await one.flush()
        await one.close()
        await driver.close()
        await direct.close()

    with serving(f"oms:embedded://{tmp_path}/store") as server, Proxy("127.0.0.1", server.port) as proxy:
        asyncio.run(asyncio.wait_for(talk(server, proxy), 60))


def test_what_went_back_before_the_server_heard_of_it_was_not_done(tmp_path: Path) -> None:
    """The connection broke after the messages came, and before anything that the client said to it arrived."""

    async def talk(server: Serving, proxy: Proxy) -> None:
        driver = await factory.open(parse(f"oms:oms://127.0.0.1:{proxy.port}/test"), {})
        direct = await factory.open(parse(server.url), {})
        await direct.create_queue(QUEUE, 1, {})
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        other = await direct.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        coming = asyncio.ensure_future(one.fetch(8, 1 << 20, 20))
        await driver.list_namespaces()  # the server has the fetch
        proxy.drops_requests = True
        await filled(server.url, 3)
        (delivery,) = await coming
        one.ack(delivery.lease_id, None)
        await asyncio.sleep(0)
        proxy.refuse()
        (again,) = await other.fetch(8, 1 << 20, 20)
        assert again.last - again.first == 3
        proxy.drops_requests = False
        proxy.accept()
        with pytest.raises(OMSRuntimeException, match=r"too late for lease \d+"):
            await one.flush()
        for each in (one, other, driver, direct):
            await each.close()

    with serving(f"oms:embedded://{tmp_path}/store") as server, Proxy("127.0.0.1", server.port) as proxy:
        asyncio.run(asyncio.wait_for(talk(server, proxy), 60))


def test_leases_that_are_over_are_forgotten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("openmessaging.drivers.oms.subscription.PRUNE_LEASES_ABOVE", 3)

    async def talk(url: str) -> None:
        for _ in range(6):
            await filled(url, 1)
        driver = await factory.open(parse(url), {})
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig(invisible_time=0.05)))
        leases = set()
        while len(leases) < 6:
            leases.update(each.lease_id for each in await one.fetch(1, 1 << 20, 20))
            await asyncio.sleep(0.06)  # the lease runs out, by the server's clock
        assert len(one._deadlines) <= 4
        await one.close()
        await driver.close()

    with serving(f"oms:embedded://{tmp_path}/store") as server:
        asyncio.run(asyncio.wait_for(talk(server.url), 60))


def test_an_error_names_a_few_and_counts_the_others() -> None:
    steps = [Step(Verb.ACK, number, [number, 7]) for number in range(8)]
    failure = too_late(SubscriptionSpec(QUEUE, "group", GroupConfig()), steps)
    assert re.search(r"lease 0, offsets 0, 7; lease 1.*; 3 more", failure.reason)


@pytest.mark.parametrize("delay", [-1.0, 400 * 86_400.0])
@pytest.mark.parametrize("client_checks", [True, False])
async def test_a_nack_with_a_wrong_delay_loses_nothing(tmp_path: Path, delay: float, client_checks: bool) -> None:
    """Released clients send such a nack, and then acknowledge the rest of the lease without naming it."""
    with serving(f"oms:embedded://{tmp_path}/store") as server:
        await filled(server.url, 2)
        async with oms.connect(server.url) as access_point, access_point.create_pull_consumer("queue", "g") as consumer:
            failed, done = await consumer.batch_receive(2)
            if client_checks:
                with pytest.raises(OMSRuntimeException, match="from 0 to a year"):
                    await failed.nack(delay)
            else:
                failed.lease.settler._step(Step(Verb.NACK, failed.lease.id, [0], delay))
                failed.lease.settled([0])
            await done.ack()
            await consumer.flush()
            assert (await access_point.resource_manager().describe_group("queue", "g")).lag == 1


@pytest.mark.parametrize("how", ["timed out", "cancelled", "disconnected"])
async def test_a_fetch_does_not_overtake_the_late_messages_of_an_abandoned_one(tmp_path: Path, how: str) -> None:
    with serving(f"oms:embedded://{tmp_path}/store") as server:
        await filled(server.url, 2)
        driver, observer = [await factory.open(parse(server.url), {}) for _ in range(2)]
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        link = driver._channel.link
        link._transport.pause_reading()
        abandoned = asyncio.create_task(one.fetch(1, 1 << 20, ENDLESS))
        await until_async(lambda: settled(observer, "group"), (1, 2).__eq__)
        await until_async(lambda: select.select([link], [], [], 0)[0])
        if how == "timed out":
            one._fetches = dict.fromkeys(one._fetches, 0.0)
            one._expire_fetches()
        else:
            abandoned.cancel()
        await asyncio.wait([abandoned])
        assert await one.fetch(1, 1 << 20, 0) == []
        assert await settled(observer, "group") == (1, 2)
        fetching = asyncio.create_task(one.fetch(1, 1 << 20, PATIENCE))
        await asyncio.sleep(0)
        link.abort() if how == "disconnected" else link._transport.resume_reading()
        (delivery,) = await fetching
        assert delivery.base_offset + delivery.first == 0
        await driver.close()
        await observer.close()


async def test_a_call_does_not_overtake_an_acknowledgement(tmp_path: Path) -> None:
    with serving(f"oms:embedded://{tmp_path}/store") as server:
        await filled(server.url, 1)
        driver = await factory.open(parse(server.url), {})
        one = await driver.subscribe(SubscriptionSpec(QUEUE, "group", GroupConfig()))
        (delivery,) = await one.fetch(1, 1 << 20, PATIENCE)
        with calls_of(driver._channel.link, "ask") as asked:
            one.ack(delivery.lease_id, None)
            assert await settled(driver, "group") == (0, 0)
        assert [each.args[0] for each in asked.call_args_list] == [Kind.SETTLE, Kind.CALL]
        await driver.close()
