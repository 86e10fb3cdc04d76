"""The emulations that work on each message as it is delivered: filters, expiry, delays and dead letters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.emulation.expiry import HiddenExpiryLayer
from openmessaging.drivers.emulation.holding import never_dead, store_copies
from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.emulation.settings import StoredSettings
from openmessaging.drivers.emulation.subscription import DeliveryFilter, EmulatingSubscription
from openmessaging.drivers.emulation.waiting import WaitingLayer
from openmessaging.filters import compile_condition
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSRuntimeException, bad_argument, unsupported
from openmessaging.model.spi import (
    Capability,
    Done,
    Driver,
    GroupConfig,
    GroupInfo,
    OutgoingBatch,
    Placement,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
)

_compiled = lru_cache(256)(compile_condition)


class EmulatingDriver(Layer):
    """The layer of filters, expiry, delays and dead letters, with a queue's settings `filter` and `expired_queue`."""

    provides = frozenset((Capability.FILTER, Capability.EXPIRY, Capability.DELAY, Capability.DEAD_LETTER))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        if Capability.DELAY in adds:
            self.capabilities -= {Capability.RECALL}
        self._settings = StoredSettings(self.native, "delivery")
        self._own_settings = {"filter"} if Capability.FILTER in adds else set()
        if Capability.EXPIRY in self.capabilities:
            self._own_settings.add("expired_queue")
        self._holds_all = Capability.DELAY in adds
        """Whether consumers hold every delayed message, however long its delay."""
        if self._holds_all and WaitingLayer.needs <= inner.capabilities:
            self.inner, self._holds_all = WaitingLayer(inner).as_driver(), False
        if Capability.EXPIRY in inner.capabilities and self._settings.obstacle is None:
            self.inner = HiddenExpiryLayer(self.inner, self._settings).as_driver()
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

    async def send_statement(self, batches: Sequence[OutgoingBatch]) -> tuple[str, str]:
        """Return the SQL that stores batches, and its parameter."""
        return await self.statement_below(list(map(self._strip_timing, batches)))

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        self.inner.submit(self._strip_timing(batch), done)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously, if possible."""
        return self.inner.send_now(self._strip_timing(batch))

    def _strip_timing(self, batch: OutgoingBatch) -> OutgoingBatch:
        timing = batch.timing
        if timing is None:
            return batch
        dues = None if self._holds_all else timing.dues
        expires = timing.expires and Capability.EXPIRY not in self.adds
        return replace(batch, timing=replace(timing, dues=dues, expires=expires) if dues or expires else None)

    # Receiving

    def _below(self, config: GroupConfig) -> GroupConfig:
        if Capability.FILTER in self.adds:
            config = replace(config, filter=None)
        return never_dead(config) if Capability.DEAD_LETTER in self.adds else config

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        queue = spec.destination
        own = spec.config.filter if Capability.FILTER in self.adds else None
        if own:
            _compiled(own)
        inner = await self.subscribe_below(replace(spec, config=self._below(spec.config)))
        delivery_filter = DeliveryFilter(None, Capability.EXPIRY in self.capabilities, Capability.DELAY in self.adds)

        async def current_filter() -> DeliveryFilter:
            settings = await self._settings.of(queue) if self._own_settings else {}
            if "filter" in settings:  # filtered messages are lost, so never apply a cached filter that was removed
                settings = await self._settings.of(queue, 0.0)
            texts = [each for each in (own, settings.get("filter")) if each]
            target = settings.get("expired_queue")
            delivery_filter.condition = _compiled(*texts) if texts else None
            delivery_filter.expired_queue = target and full_name(target, split_name(queue)[0])
            return delivery_filter

        def expired(count: int) -> None:
            self._expired[queue, spec.group] += count

        store = partial(store_copies, self.inner)
        return EmulatingSubscription(
            self, inner, spec, current_filter, expired, store, Capability.DEAD_LETTER in self.adds
        )

    # Administration

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue, adding its emulated settings and the messages that expired in this process."""
        info = await self.inner.describe_queue(name)
        gone = sum(count for (queue, _), count in self._expired.items() if queue == name)
        return replace(info, config=info.config | await self._settings.of(name), expired=info.expired + gone)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group, adding the messages that expired in this process."""
        info = await self.inner.describe_group(queue, group)
        return replace(info, expired=info.expired + self._expired[queue, group])

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue, and store its emulated settings."""
        own = self._checked(name, config)
        await self.inner.create_queue(name, partitions, self._native_settings(config))
        await self._settings.change(name, own, anew=True)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings."""
        own, native = self._checked(name, config), self._native_settings(config)
        if native or not own:
            await self.inner.update_queue(name, native)
        else:
            await self.native.describe_queue(name)  # This raises if the queue is missing.
        if own:
            await self._settings.change(name, own)

    async def delete_queue(self, name: str) -> None:
        """Delete a queue and its emulated settings."""
        await self.inner.delete_queue(name)
        await self._settings.change(name, {}, anew=True)

    def _native_settings(self, config: Mapping[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in config.items() if name not in self._own_settings}

    def _checked(self, queue: str, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the emulated settings.

        Raises `Code.BAD_PARAMETER` for a wrong one, OMSUnsupportException if none can be stored.
        """
        own = {name: value for name, value in config.items() if name in self._own_settings}
        for name, value in own.items():
            if not value:
                continue
            if not isinstance(value, str):
                raise bad_argument(f"{name}: {value!r} is not a string", field=name)
            if name == "filter":
                _compiled(value)
            elif full_name(value, split_name(queue)[0]) == queue:
                raise bad_argument(
                    f"{name}: {queue} cannot refer to itself", next_step="Name another queue", field=name
                )
            if self._settings.obstacle is not None:
                step = f"Leave it out: it cannot be stored on this system, as {self._settings.obstacle}"
                failure = unsupported(f"the setting {name} of {queue}, emulated,", next_step=step)
                failure.field = name
                raise failure
        return own

    def uses_below(self, uses: Sequence[Use]) -> Sequence[Use]:
        """Return the uses without emulated settings, and with sends to each `expired_queue`."""
        below = []
        for use in uses:
            settings = None if use.settings is None else self._native_settings(use.settings)
            below.append(replace(use, config=self._below(use.config), settings=settings))
            target = (use.settings or {}).get("expired_queue")
            if target and isinstance(target, str) and "expired_queue" in self._own_settings:
                below.append(Use(full_name(target, split_name(use.queue)[0]), sends=True))
        return below

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:
        """Report settings that cannot be emulated, and missing permissions for storing the others."""
        found, stores = [], False
        for use in uses:
            try:
                stores |= any(self._checked(use.queue, use.settings or {}).values())
            except OMSRuntimeException as refusal:
                found.append(Problem(refusal.reason, refusal.next_step))
        return found + (await self._settings.state.problems(self.native) if stores else [])

    async def close(self) -> None:
        """Close the driver."""
        await self._settings.state.close()
        await self.inner.close()
