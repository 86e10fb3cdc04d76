"""Drivers that lack the optional members of the interface, or use its earlier names."""

import dataclasses
from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from openmessaging.drivers import consuming
from openmessaging.drivers import partial as partial_driver
from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.emulation.driver import EmulatingDriver
from openmessaging.drivers.interface import complete_driver, complete_factory, complete_subscription
from openmessaging.model.errors import OMSUnsupportException
from openmessaging.model.spi import Driver, GroupConfig, SubscriptionSpec


def plain():
    return type("Plain", (), {})()


def slotted():
    return type("Slotted", (), {"__slots__": ()})()


def frozen():
    return dataclasses.make_dataclass("Frozen", [], frozen=True)()


def struct():
    return msgspec.defstruct("Struct", [], frozen=True)()


@pytest.mark.parametrize("make", [plain, slotted, frozen, struct, SimpleNamespace])
def test_what_is_missing_gets_its_default(make):
    driver, subscription, factory = make(), make(), make()
    assert complete_driver(driver) is driver
    assert (driver.emulated, driver.in_process, driver.deliver_direct) == (frozenset(), False, None)
    assert (driver.recent_partition_count("default://q"), driver.begin_to_close()) == (None, None)
    with pytest.raises(OMSUnsupportException, match="describe_queues"):
        driver.describe_queues("default")
    assert complete_subscription(subscription) is subscription
    assert (subscription.keeps_time, subscription.extends_anywhere) == (False, False)
    assert (subscription.in_flight_tracker, subscription.reported) == (None, None)
    assert complete_factory(factory).open_blocking(None, {}) is None


def test_what_is_there_stays():
    own = {"in_process": True, "emulated": {"delay"}, "describe_queues": len, "deliver_direct": print}
    assert vars(complete_driver(SimpleNamespace(**own))).items() >= own.items()
    assert complete_subscription(SimpleNamespace(keeps_time=True)).keeps_time


@pytest.mark.parametrize("hand_over", [print, None])
def test_hand_over_stands_for_direct_delivery_in_this_process(hand_over):
    driver = complete_driver(SimpleNamespace(hand_over=hand_over))
    assert (driver.deliver_direct, driver.in_process) == (hand_over, hand_over is not None)


def test_an_emulation_forwards_only_the_interface():
    inner = SimpleNamespace(capabilities=frozenset(), max_body_bytes=1, list_queues=len, secret=1)
    emulating = EmulatingDriver(complete_driver(inner), frozenset())
    assert (emulating.list_queues, emulating.in_process) == (len, False)
    assert not hasattr(emulating, "secret")


async def test_the_earlier_names_of_nack_and_dead_letter():
    calls = []

    async def note(name, *arguments):
        calls.append(name)
        return [consuming.Received(consuming.Record(b""), None) for _ in range(2)]

    source = SimpleNamespace(**{name: partial(note, name) for name in ("pull", "give_back", "acknowledge", "close")})
    spec = SubscriptionSpec("default://q", "g", GroupConfig())
    subscription = ForeignSubscription(source, spec, bury=partial(note, "bury"), redelivers=True)
    (delivery,) = await subscription.fetch(2, 1 << 20, 30.0)
    subscription.nack(delivery.lease_id, [delivery.base_offset], 0.0, "")
    subscription.reject(delivery.lease_id, None, "")
    await subscription.close()
    assert calls == ["pull", "give_back", "bury", "acknowledge", "close"]
    assert (partial_driver.bury, consuming.Bury) == (partial_driver.dead_letter, consuming.DeadLetter)
    with pytest.raises(TypeError, match="`dead_letter` and `redelivers`"):
        ForeignSubscription(source, spec, redelivers=True)


def test_a_method_that_is_only_inherited_from_the_interface_is_refused():
    driver = complete_driver(type("Typed", (Driver,), {})())
    with pytest.raises(OMSUnsupportException, match="poll_checks"):
        driver.poll_checks("shop", 1, "asker", [])
