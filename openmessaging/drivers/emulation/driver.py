"""A driver wrapper that adds emulated capabilities and forwards everything else."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.emulation.subscription import DeliveryFilter, EmulatingSubscription
from openmessaging.filters import compile_condition
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import OMSUnsupportException, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Done,
    Driver,
    GroupInfo,
    OutgoingBatch,
    Placement,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
)
from openmessaging.model.timing import Timing
from openmessaging.model.transaction import Settlement

_NEVER_DEAD = 1 << 30
"""The delivery limit passed to the system when dead-lettering is emulated: effectively none."""


class EmulatingDriver(Layer):
    """The emulations that work on each message as it is delivered."""

    provides = frozenset((Capability.FILTER, Capability.EXPIRY, Capability.DELAY, Capability.DEAD_LETTER))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        if Capability.DELAY in adds:
            self.capabilities -= {Capability.RECALL}  # delayed messages are held by consumers
        self._expired: Counter[tuple[str, str]] = Counter()

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:
        """Return why a capability cannot be emulated."""
        if capability is Capability.DELAY and Capability.EXTEND_LEASE not in inner.capabilities:
            return "its leases cannot be extended"
        return None

    # Sending: emulated delay and expiry travel in message headers and are hidden from the system.

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches."""
        return await self.inner.send(list(map(self._strip_timing, batches)))

    async def commit_below(
        self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]
    ) -> list[Placement]:
        """Store batches and acknowledge messages atomically."""
        return await self.inner.commit(list(map(self._strip_timing, batches)), settlements)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        self.inner.submit(self._strip_timing(batch), done)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously, if possible."""
        return self.inner.send_now(self._strip_timing(batch))

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this event-loop iteration."""
        self.inner.soon(callback)

    def _strip_timing(self, batch: OutgoingBatch) -> OutgoingBatch:
        timing = batch.timing
        if timing is None:
            return batch
        dues = None if Capability.DELAY in self.adds else timing.dues
        expires = timing.expires and Capability.EXPIRY not in self.adds
        return msgspec.structs.replace(batch, timing=Timing(dues, expires) if dues or expires else None)

    # Receiving

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        config, emulated = spec.config, self.adds
        condition = None
        if Capability.FILTER in emulated and config.filter:
            condition = compile_condition(config.filter)
            config = msgspec.structs.replace(config, filter=None)
        max_delivery = config.backoff.max_delivery
        dead_letters = Capability.DEAD_LETTER in emulated
        if dead_letters:
            config = msgspec.structs.replace(
                config, backoff=msgspec.structs.replace(config.backoff, max_delivery=_NEVER_DEAD)
            )
        inner = await self.inner.subscribe(msgspec.structs.replace(spec, config=config))
        place = (spec.destination, spec.group)

        def expired(count: int) -> None:
            self._expired[place] += count

        delivery_filter = DeliveryFilter(condition, Capability.EXPIRY in emulated, Capability.DELAY in emulated)
        return EmulatingSubscription(
            self, inner, spec, delivery_filter, expired, self._store_dead if dead_letters else None, max_delivery
        )

    async def _store_dead(self, queue: str, records: list[Record], now_ms: int) -> None:
        count = self.inner.partition_count(queue)  # creates the queue if auto-creation is on
        if not isinstance(count, int):
            await count
        await self.inner.send([OutgoingBatch(queue, None, encode_own(records, now_ms))])

    # Administration

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue, adding the messages that expired in this process."""
        info = await self.inner.describe_queue(name)
        gone = sum(count for (queue, _), count in self._expired.items() if queue == name)
        return msgspec.structs.replace(info, expired=info.expired + gone)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group, adding the messages that expired in this process."""
        info = await self.inner.describe_group(queue, group)
        return msgspec.structs.replace(info, expired=info.expired + self._expired[queue, group])

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue, refusing settings that cannot be emulated."""
        self._check_settings(config)
        await self.inner.create_queue(name, partitions, config)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Update a queue, refusing settings that cannot be emulated."""
        self._check_settings(config)
        await self.inner.update_queue(name, config)

    def _check_settings(self, config: dict[str, Any]) -> None:
        if Capability.FILTER in self.adds and config.get("filter"):
            step = "Give each consumer its filter; an emulated one is not stored"
            raise _no_setting("filter", step)
        if Capability.EXPIRY in self.adds and config.get("expired_queue"):
            raise _no_setting("expired_queue", "Omit it; expired messages are only counted")


def _no_setting(field: str, step: str) -> OMSUnsupportException:
    failure = unsupported(f"the setting {field} of a queue, emulated,", next_step=step)
    failure.field = field
    return failure
