"""Base classes of an emulation: a layer over a driver, and a layer over one of its subscriptions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from types import MethodType
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, cast

from openmessaging.drivers.interface import DRIVER_MEMBERS, complete_subscription, refuse
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Delivery, Refused
from openmessaging.model.driver.transaction import Settlement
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


def native_of(driver: Driver) -> Driver:
    """Return the system's own driver, below all layers."""
    return driver.native if isinstance(driver, Layer) else driver


def log_obstacle(driver: Driver) -> str | None:
    """Return a clause for an error unless the system has logs with offsets per group, like Kafka; else None."""
    native = native_of(driver)
    needed = {Capability.KEEP, Capability.ADMIN, Capability.BROWSE, Capability.SEEK}
    if needed <= native.capabilities and native.traits.group_offsets != "none":
        return None
    return "its queues are not logs that each group reads at its own offsets"


async def outline(driver: Any, queue: str) -> QueueInfo:
    """Describe a queue, possibly without its groups if it retains its messages.

    Raises `Code.DESTINATION_NOT_FOUND`.

    Uses the driver's `outline_queue`, if it has one because listing a queue's groups is expensive.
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
    is_adapter = False
    """Whether it lies above the access point's driver, whose `commit` therefore does not know its subscriptions."""

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        self.inner = inner
        self.adds = adds
        """The capabilities of `provides` that were requested and that the system lacks."""
        self.native: Driver = native_of(inner)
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

    def read_page(self, *_: Any) -> NoReturn:
        """Refuse, so that readers go through `read`, which a layer may have replaced."""
        refuse("read_page")

    def as_driver(self) -> Driver:
        """Return this layer, typed as a `Driver`: it forwards the members that it does not define."""
        return cast(Driver, self)

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:  # noqa: ARG002 - the default knows none
        """Report the uses that this emulation cannot support, or supports with weaker guarantees."""
        return []

    def uses_below(self, uses: Sequence[Use]) -> Sequence[Use]:
        """Translate uses for the underlying driver: remove emulated settings, and add the queues that the emulation
        needs."""
        return uses

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Return the problems of the driver below, and those of this layer."""
        return [*await self.inner.check_uses(self.uses_below(uses)), *await self.problems(uses)]

    async def outline_native(self, queue: str) -> QueueInfo:
        """Describe a queue as `outline` does, without what any emulation adds and the requests for that."""
        return await outline(self.native, queue)

    async def is_exchange(self, queue: str) -> bool:
        """Return whether a destination is an exchange, which routes each message separately. Asks the driver's optional
        `is_exchange`."""
        ask = getattr(self.native, "is_exchange", None)
        return ask is not None and bool(await ask(queue))

    async def subscribe_below(self, spec: SubscriptionSpec) -> Subscription:
        """Subscribe at the driver below."""
        return complete_subscription(await self.inner.subscribe(spec))

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Commit through the underlying driver, after mapping the settlements to its own subscriptions."""
        with ExitStack() as lent:
            below: list[Settlement] = []
            for each in settlements:
                if isinstance(each.subscription, LayerSubscription) and each.subscription.layer is self:
                    below += lent.enter_context(each.subscription.committing(each))
                else:
                    below.append(each)
            return await self.commit_below(batches, below)

    async def statement_below(self, batches: Sequence[OutgoingBatch]) -> tuple[str, str]:
        """Return the `send_statement` of the driver below."""
        statement = self.inner.send_statement(batches)
        return statement if isinstance(statement, tuple) else await statement

    async def commit_below(
        self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]
    ) -> list[Placement]:
        """Store batches, and settle messages of the subscriptions below, atomically."""
        return await self.inner.commit(batches, settlements)


class LayerSubscription(SubscriptionDefaults):
    """The base class of a layer's subscriptions. By default it forwards every call to the underlying subscription, with
    the same lease ids."""

    def __init__(self, layer: Layer, inner: Subscription) -> None:
        self.layer = layer
        self.inner = inner
        self.probe = inner.probe
        self.delivery_limit = inner.delivery_limit
        self.is_adapter = layer.is_adapter

    @contextmanager
    def committing(self, asked: Settlement) -> Iterator[list[Settlement]]:
        """Map a settlement to those of the underlying subscription, for the duration of a commit. They have taken
        effect unless the block raises.

        Raises as `ack`.
        """
        yield [Settlement(self.inner, asked.lease_id, asked.offsets, asked.passage)]

    def ready_below(self) -> float:
        """Return the time since which the subscription below can receive."""
        return self.inner.ready_since

    if not TYPE_CHECKING:  # the interface declares a plain attribute, which nobody sets from outside
        ready_since = property(lambda self: self.ready_below())

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that releases the messages of revoked partitions."""
        self.inner.on_revoke(callback)

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that is told of lost leases."""
        self.inner.on_lost(callback)

    def obstacle(self) -> str | None:
        """Return the reason why some messages are blocked until an operator acts, if any."""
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
