"""What a subscription, and the emulations above it, tell their consumer of deliveries that it has lost."""

import asyncio
from types import SimpleNamespace

import pytest

from openmessaging.drivers.consuming import ForeignSubscription, Received
from openmessaging.drivers.emulation.holding import HoldingSource, HoldingSubscription
from openmessaging.drivers.emulation.lanes import Lane, PrioritySubscription
from openmessaging.drivers.emulation.layer import LayerSubscription
from openmessaging.drivers.emulation.subscription import DeliveryFilter, EmulatingSubscription
from openmessaging.model.driver.losses import DeliveryLost
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, GroupConfig, SubscriptionSpec
from tests.drivers.clock import elapse
from tests.drivers.test_consuming import Script
from tests.waiting import PATIENCE

LEASE = 3600.0
SPEC = SubscriptionSpec("default://q", "g", GroupConfig(invisible_time=LEASE, backoff=Backoff(max_delivery=1)))
LAYER = SimpleNamespace(inner=None, is_adapter=False)


class Losing(Script):
    def report_losses_to(self, callback):
        self.take_back = callback

    def arrive(self, *partitions):
        for number, partition in enumerate(partitions):
            self.incoming.put_nowait(Received(Record(b"%d" % number), number, partition=partition))


class ByPartition(ForeignSubscription):
    _leases_by_partition = True


async def no_dead_letters(*_):
    raise AssertionError("a message that is delivered again has become a dead letter")


def subscribed(kind=ForeignSubscription, redelivers=False):
    source = Losing()
    return source, kind(source, SPEC, no_dead_letters, redelivers)


def reports_of(subscription):
    reports = asyncio.Queue()
    subscription.on_lost(reports.put_nowait)
    return reports


async def fetch(subscription):
    return await subscription.fetch(10, 1 << 20, PATIENCE)


def filtering(inner):
    async def current_filter():
        return DeliveryFilter(None, expiry=True, delay=True)

    return EmulatingSubscription(LAYER, inner, SPEC, current_filter, print, no_dead_letters, dead_letters=True)


def with_priority(inner):
    subscription = PrioritySubscription(LAYER, subscribed()[1], None, lambda: None)
    subscription.add(Lane(9, inner))
    return subscription


LAYERS = {
    "none": lambda inner: inner,
    "forwarding": lambda inner: LayerSubscription(LAYER, inner),
    "filtering": filtering,
    "priority": with_priority,
    "holding": lambda inner: HoldingSubscription(LAYER, HoldingSource(inner, LEASE), SPEC),
}


@pytest.mark.parametrize("layer", LAYERS)
async def test_a_lost_delivery_is_reported_and_cannot_be_settled(layer):
    source, below = subscribed()
    subscription = LAYERS[layer](below)
    reports = reports_of(subscription)
    source.arrive(0)
    (delivery,) = await fetch(subscription)

    source.take_back(lambda _: True)

    assert delivery.lease_id in await asyncio.wait_for(reports.get(), PATIENCE)
    with pytest.raises(DeliveryLost):
        subscription.extend(delivery.lease_id, LEASE)
    with pytest.raises(DeliveryLost) as refused:
        subscription.ack(delivery.lease_id, None)
    assert (refused.value.field, refused.value.kind) == ("receipt", ErrorKind.REBALANCED)
    await subscription.close()


@pytest.mark.parametrize("end", ["nack", "reject", "expiry"])
async def test_a_lost_message_never_becomes_a_dead_letter(end):
    source, subscription = subscribed()
    source.arrive(0)
    (delivery,) = await fetch(subscription)
    source.take_back(lambda _: True)

    if end == "expiry":
        await elapse(LEASE)
    else:
        with pytest.raises(DeliveryLost):
            getattr(subscription, end)(delivery.lease_id, None, *([None] if end == "nack" else []), "failed")

    await subscription.flush()
    assert source.told == [("back", ([0], 0.0, False))]
    await subscription.close()


async def test_a_lease_is_not_reported_while_it_holds_a_message():
    source, subscription = subscribed()
    reports = reports_of(subscription)
    source.arrive(0, 0)
    (delivery,) = await fetch(subscription)

    source.take_back(lambda message: message.receipt == 0)
    subscription.extend(delivery.lease_id, LEASE)
    await subscription.flush()
    assert reports.empty()

    subscription.ack(delivery.lease_id, [delivery.base_offset + 1])
    assert await asyncio.wait_for(reports.get(), PATIENCE) == {delivery.lease_id}
    await subscription.close()


async def test_partitions_are_lost_singly_and_extended_together():
    source, subscription = subscribed(ByPartition)
    reports = reports_of(subscription)
    source.arrive(0, 1, 2, 0)
    first, second, third = await fetch(subscription)

    subscription.lose(lambda message: message.partition == 1)
    assert await asyncio.wait_for(reports.get(), PATIENCE) == {second.lease_id}

    subscription.extend(first.lease_id, 3 * LEASE)
    await elapse(2 * LEASE)
    subscription.ack(third.lease_id, None)
    assert reports.empty()
    await subscription.close()


async def test_an_expired_lease_is_reported():
    source, subscription = subscribed(redelivers=True)
    subscription._dead_letter = lambda *_: asyncio.sleep(0)
    reports = reports_of(subscription)
    source.arrive(0)
    (delivery,) = await fetch(subscription)

    await elapse(LEASE)

    assert await asyncio.wait_for(reports.get(), PATIENCE) == {delivery.lease_id}
    with pytest.raises(OMSRuntimeException) as refused:
        subscription.ack(delivery.lease_id, None)
    assert refused.value.kind is ErrorKind.LEASE_EXPIRED
    await subscription.close()


async def test_a_lease_is_lost_when_its_extension_does_not_reach_the_system():
    source, subscription = subscribed(redelivers=True)
    reports = reports_of(subscription)
    source.arrive(0)
    (delivery,) = await fetch(subscription)

    subscription.extend(delivery.lease_id, 2 * LEASE)
    await subscription.flush()
    await elapse(1.5 * LEASE)
    assert reports.empty()

    async def unreachable(*_):
        raise error(1503, "away")

    source.extend = unreachable
    subscription.extend(delivery.lease_id, 2 * LEASE)
    await elapse(LEASE)
    assert await asyncio.wait_for(reports.get(), PATIENCE) == {delivery.lease_id}

    with pytest.raises(DeliveryLost):
        subscription.ack(delivery.lease_id, None)
    await subscription.close()
    assert source.told[-1] == ("ack", [0])  # It still counts if no other consumer has received the message.
