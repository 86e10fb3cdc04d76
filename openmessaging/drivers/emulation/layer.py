"""Base classes of an emulation: a layer over a driver, and a layer over one of its subscriptions."""

from __future__ import annotations

from collections.abc import Sequence
from types import MethodType
from typing import Any, ClassVar, cast

from openmessaging.drivers.interface import DRIVER_MEMBERS, complete_subscription
from openmessaging.model.checking import Problem, Use
from openmessaging.model.replay import Delivery, Refused
from openmessaging.model.spi import (
    Capability,
    Driver,
    OutgoingBatch,
    Placement,
    Subscription,
    SubscriptionDefaults,
    SubscriptionSpec,
)
from openmessaging.model.transaction import Settlement


class Layer:
    """A driver that adds capabilities to the driver below it, and forwards every member that it does not define.

    It does no I/O until a program uses one of them, and `subscribe` wraps only the subscriptions that need it.
    """

    provides: ClassVar[frozenset[Capability]]
    """The capabilities that this class can emulate."""

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        self.inner = inner
        self.adds = adds
        """Those of `provides` that were asked for and that the system lacks."""
        self.native: Driver = inner.native if isinstance(inner, Layer) else inner
        """The system's own driver, below all layers."""
        self.capabilities = inner.capabilities | adds
        self.emulated = inner.emulated | adds

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - the default knows none
        """Return why a capability cannot be emulated safely over a driver, as a clause; None if it can."""
        return None

    def __getattr__(self, name: str) -> Any:
        if name not in DRIVER_MEMBERS:
            raise AttributeError(name)
        member = getattr(self.inner, name)
        if isinstance(member, MethodType):
            setattr(self, name, member)  # later calls skip the layers in between
        return member

    def as_driver(self) -> Driver:
        """Return this layer with the type that its forwarding gives it."""
        return cast(Driver, self)

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:  # noqa: ARG002 - the default knows none
        """Return what this emulation refuses or weakens of these uses."""
        return []

    def uses_below(self, uses: Sequence[Use]) -> Sequence[Use]:
        """Return what these uses ask of the driver below: without emulated settings, with the queues added."""
        return uses

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Return the problems of the driver below, and those of this layer."""
        return [*await self.inner.check_uses(self.uses_below(uses)), *await self.problems(uses)]

    async def subscribe_below(self, spec: SubscriptionSpec) -> Subscription:
        """Subscribe at the driver below."""
        return complete_subscription(await self.inner.subscribe(spec))

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Commit at the driver below, which gets its own subscriptions back."""
        below: list[Settlement] = []
        ours: list[tuple[LayerSubscription, Settlement]] = []
        for each in settlements:
            if isinstance(each.subscription, LayerSubscription) and each.subscription.layer is self:
                below += each.subscription.translated(each)
                ours.append((each.subscription, each))
            else:
                below.append(each)
        placements = await self.commit_below(batches, below)
        for subscription, each in ours:
            subscription.committed(each)
        return placements

    async def commit_below(
        self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]
    ) -> list[Placement]:
        """Store batches, and settle messages of the subscriptions below, atomically."""
        return await self.inner.commit(batches, settlements)


class LayerSubscription(SubscriptionDefaults):
    """A layer's subscription. As it is, it forwards everything to the subscription below, under the same lease ids."""

    def __init__(self, layer: Layer, inner: Subscription) -> None:
        self.layer = layer
        self.inner = inner

    def translated(self, asked: Settlement) -> list[Settlement]:
        """Return a settlement in terms of the subscriptions below. Raises as `ack`."""
        return [Settlement(self.inner, asked.lease_id, asked.offsets, asked.passage)]

    def committed(self, asked: Settlement) -> None:
        """Note that a settlement was committed. Never raises."""

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds."""
        return await self.inner.fetch(max_messages, max_bytes, wait)

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        self.inner.ack(lease_id, offsets)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed."""
        self.inner.nack(lease_id, offsets, delay, reason)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        self.inner.reject(lease_id, offsets, reason)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        self.inner.release(lease_id, offsets)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease, and return its new deadline in ms."""
        return self.inner.extend(lease_id, invisible_time)

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters."""
        return await self.inner.move(lease_id, offsets, target, max_redrives)

    async def flush(self) -> None:
        """Wait until all settlements so far are durable."""
        await self.inner.flush()

    async def close(self) -> None:
        """Leave the group."""
        await self.inner.close()
