"""The consumer that runs an emulated route without functions."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from itertools import groupby
from typing import Any, NamedTuple

from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.state import logger
from openmessaging.model.batch import ATTRIBUTES_AT, EXPIRES, HOLE, encode_own, with_own
from openmessaging.model.driver.replay import Delivery, contents
from openmessaging.model.driver.routing import Route, RouteResult
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.message import Record, partition_of_key
from openmessaging.model.spi import Capability, Driver, OutgoingBatch, Subscription, SubscriptionSpec
from openmessaging.model.timing import Timing
from openmessaging.routing.steps import Subject, step_of, with_hop
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import supervise

_AT_ONCE, _AT_ONCE_BYTES = 200, 512 << 10
_WAIT = 1.0
_GRACE = 5.0
_PLACE = frozenset(("destination", "partition", "offset", "storeTimestamp", "deliveryCount"))
"""The header fields that belong to the source."""


class _Routed(NamedTuple):
    lease_id: int
    offset: int
    output: Record | None
    """None: an operator dropped it."""


class Forwarder:
    """The consumer of one route, which applies its operators and commits the output together with the acks."""

    def __init__(self, driver: Driver, route: Route, spec: SubscriptionSpec) -> None:
        self._driver = driver
        self._route = route
        self._spec = spec
        self._steps = [step for number, each in enumerate(route.operators) if (step := step_of(each, number))]
        self.trouble: str | None = None
        """The error that currently stops the route, if any."""
        self.trouble_changed = False
        self._committing = asyncio.Lock()
        self._task = supervise("route-forwarder", self._run)

    async def stop(self) -> None:
        """Finish the commit in progress, and leave the group."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._committing.acquire(), _GRACE)
        self.cancel()
        await asyncio.wait([self._task])

    def cancel(self) -> None:
        """Stop without waiting."""
        self._task.cancel()

    async def _run(self) -> None:
        async for _ in Attempts(first=5.0):
            try:
                subscription = await self._driver.subscribe(self._spec)
                try:
                    await self._serve(subscription)
                finally:
                    with suppress(OMSRuntimeException):
                        await subscription.close()
            except OMSRuntimeException as failure:
                if str(failure) != self.trouble:
                    logger.warning("the route %s is stuck, and is tried again: %s", self._route.name, failure)
                self._note(str(failure))

    def _note(self, trouble: str | None) -> None:
        self.trouble_changed |= trouble != self.trouble
        self.trouble = trouble

    async def _serve(self, subscription: Subscription) -> None:
        while True:
            deliveries = await subscription.fetch(_AT_ONCE, _AT_ONCE_BYTES, _WAIT)
            try:
                async with self._committing:
                    if messages := [each for delivery in deliveries for each in self._applied(delivery)]:
                        await self._forward(subscription, messages)
            except BaseException:
                for lease_id in {each.lease_id for each in deliveries}:
                    with suppress(OMSRuntimeException):
                        subscription.release(lease_id, None)
                raise
            self._note(None)

    async def _forward(self, subscription: Subscription, messages: list[_Routed]) -> None:
        """Commit the output and the acks. If a target refuses, retry the messages singly, and dead-letter the refused
        ones."""
        outputs = [each.output for each in messages if each.output is not None]
        passage = RouteResult(len(outputs), len(messages) - len(outputs))
        settlements = [
            Settlement(subscription, lease_id, [each.offset for each in run], None if number else passage)
            for number, (lease_id, run) in enumerate(groupby(messages, lambda each: each.lease_id))
        ]
        batches = [each for target in self._route.targets for each in await self._batches(target, outputs)]
        try:
            await self._driver.commit(batches, settlements)
        except OMSRuntimeException as failure:
            if (
                failure.code
                not in (
                    Code.BAD_REQUEST,
                    Code.MESSAGE_HEADER_TOO_LARGE,
                    Code.MESSAGE_BODY_TOO_LARGE,
                    Code.BAD_PARAMETER,
                )
                or failure.field == "receipt"
            ):
                raise
            if len(messages) == 1:
                subscription.reject(messages[0].lease_id, [messages[0].offset], str(failure))
                return
            for each in messages:
                await self._forward(subscription, [each])

    def _applied(self, delivery: Delivery) -> list[_Routed]:
        header, shared, records = contents(delivery)
        found: list[_Routed] = []
        for place in range(delivery.first, delivery.last):
            if records[place] is HOLE:
                continue
            own = with_own(header, shared, records[place], place)
            known: dict[str, Any] = {"destination": delivery.destination, "partition": delivery.partition}
            known |= own.headers or {}
            subject, output = Subject(own.message_key, own.properties, known.get), None
            if all(step(subject, lambda _, __: False) for step in self._steps):
                properties = subject.properties
                if self._route.trace:
                    properties = with_hop(self._route, known["partition"], known.get("offset", 0), properties)
                headers = {name: value for name, value in known.items() if name not in _PLACE}
                output = Record(own.data, subject.key, properties or None, headers)
            found.append(_Routed(delivery.lease_id, delivery.base_offset + place, output))
        return found

    async def _batches(self, target: str, records: list[Record]) -> list[OutgoingBatch]:
        count = await partitions_of(self._driver, target)
        has_priorities = Capability.PRIORITY in self._driver.capabilities
        has_expiry = Capability.EXPIRY in self._driver.capabilities
        groups: dict[tuple[int | None, int | None], list[Record]] = {}
        for record in records:
            key, priority = record.message_key, (record.headers or {}).get("priority") if has_priorities else None
            partition = None if key is None else partition_of_key(key, count)
            groups.setdefault((partition, None if priority == DEFAULT_PRIORITY else priority), []).append(record)
        found: list[OutgoingBatch] = []
        for (partition, priority), members in groups.items():
            batch = encode_own(members, time.time_ns() // 1_000_000)
            timing = Timing(expires=True) if has_expiry and batch.head[ATTRIBUTES_AT] & EXPIRES else None
            found.append(OutgoingBatch(target, partition, batch, priority, timing))
        return found
