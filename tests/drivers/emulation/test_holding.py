"""Subscriptions that hold messages or failures of the one below."""

from types import SimpleNamespace

from openmessaging.drivers.emulation.holding import HoldingSource, HoldingSubscription
from openmessaging.drivers.emulation.transactions import TransactionalSubscription
from openmessaging.model.errors import error
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.drivers.test_consuming import Fixture
from tests.waiting import PATIENCE, until_async


async def test_an_old_failure_below_is_forgotten_too(caplog) -> None:
    below = Fixture(invisible_time=3600.0)
    spec = SubscriptionSpec("default://q", "g", GroupConfig(invisible_time=3600.0))
    holding = HoldingSubscription(
        SimpleNamespace(inner=None, is_adapter=False), HoldingSource(below.subscription, 3600.0), spec
    )
    below.source.failure = error(1404, "the group was deleted")
    below.arrive(1)
    (delivery,) = await below.subscription.fetch(1, 1 << 20, PATIENCE)
    below.subscription.ack(delivery.lease_id, None)  # as a transaction does
    await until_async(lambda: "the group was deleted" in caplog.text)
    below.source.failure = None
    below.arrive(1)
    (delivery,) = await holding.fetch(1, 1 << 20, PATIENCE)
    holding.forget_failures()
    holding.ack(delivery.lease_id, None)
    await holding.flush()
    await holding.close()


async def test_a_failure_that_a_transaction_has_met_is_forgotten() -> None:
    below, layer = Fixture(), SimpleNamespace(commits=SimpleNamespace(state=None), is_adapter=False)
    above = TransactionalSubscription(layer, below.subscription, SubscriptionSpec("default://q", "g", GroupConfig()))
    below.source.failure = error(1404, "the group was deleted")
    below.arrive(1)
    (delivery,) = await below.subscription.fetch(1, 1 << 20, PATIENCE)
    below.subscription.ack(delivery.lease_id, None)
    above._unconfirmed.append("receipt")
    await above._confirm()
    above.forget_failures()
    await above.flush()
    await above.close()
