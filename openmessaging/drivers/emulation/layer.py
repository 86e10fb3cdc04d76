"""Base classes of an emulation: a layer over a driver, and a layer over one of its subscriptions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from types import MethodType
from typing import TYPE_CHECKING, Any, ClassVar, cast

from openmessaging.drivers.interface import DRIVER_MEMBERS, complete_subscription
from openmessaging.model.checking import Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.replay import Delivery, Refused
from openmessaging.model.spi import (
    Capability,
    Driver,
    OutgoingBatch,
    Placement,
    QueueInfo,
    Subscription,
    SubscriptionDefaults,
    SubscriptionSpec,
)
from openmessaging.model.transaction import Settlement


@contextmanager
def unless_missing() -> Iterator[None]:
    """Leave the block quietly if a queue or group is missing."""
    try:
        yield
    except OMSRuntimeException as failure:
        if failure.code != Code.DESTINATION_NOT_FOUND:
            raise


def log_obstacle(driver: Driver) -> str | None:
    """Return why a system's queues are no logs that each group reads at its own offsets, as a clause; else None.

    A driver that can browse and seek only some queues says so with `groups_have_offsets = False`.
    """
    native = driver.native if isinstance(driver, Layer) else driver
    needed = {Capability.KEEP, Capability.ADMIN, Capability.BROWSE, Capability.SEEK}
    if needed <= native.capabilities and getattr(native, "groups_have_offsets", True):
        return None
    return "its queues are no logs that each group reads at its own offsets"


async def outline(driver: Any, queue: str) -> QueueInfo:
    """Describe a queue for a caller that does not need the groups of one that keeps its messages. Raises 1404.

    A driver for which those are costly to find has `outline_queue`, which leaves them out.
    """
    while isinstance(driver, Layer) and not hasattr(type(driver), "describe_queue"):
        driver = driver.inner
    info: QueueInfo = await getattr(driver, "outline_queue", driver.describe_queue)(queue)
    return info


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

    async def is_exchange(self, queue: str) -> bool:
        """Return whether a destination only routes, each message by itself. A driver says so with this method."""
        ask = getattr(self.native, "is_exchange", None)
        return ask is not None and bool(await ask(queue))

    async def subscribe_below(self, spec: SubscriptionSpec) -> Subscription:
        """Subscribe at the driver below."""
        return complete_subscription(await self.inner.subscribe(spec))

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Commit at the driver below, which gets its own subscriptions back."""
        with ExitStack() as lent:
            below: list[Settlement] = []
            for each in settlements:
                if isinstance(each.subscription, LayerSubscription) and each.subscription.layer is self:
                    below += lent.enter_context(each.subscription.committing(each))
                else:
                    below.append(each)
            return await self.commit_below(batches, below)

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

    @contextmanager
    def committing(self, asked: Settlement) -> Iterator[list[Settlement]]:
        """Lend a commit the settlements below that stand for one. They took effect unless the block raises.

        Raises as `ack`.
        """
        yield [Settlement(self.inner, asked.lease_id, asked.offsets, asked.passage)]

    def ready_below(self) -> float:
        """Return the time since which the subscription below can receive."""
        return self.inner.ready_since

    if not TYPE_CHECKING:  # the interface declares a plain attribute, which nobody sets from outside
        ready_since = property(lambda self: self.ready_below())

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Name the function that releases the messages of partitions which go to another consumer."""
        self.inner.on_revoke(callback)

    def obstacle(self) -> str | None:
        """Describe what holds up some messages until somebody acts."""
        return self.inner.obstacle()

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already."""
        self.inner.forget_failures()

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
