"""The RabbitMQ exchanges and queues behind a queue. A "native queue" is a queue in RabbitMQ.

exchange orders                    receives the messages: fanout, or direct by partition where there are several
queue    orders                    the main queue, which the first group reads (`groups.py`)
queue    orders__p0, orders__p1    the same, with several partitions
stream   orders__stream            an optional copy of all messages (`reader.py`)

Other teams' queues may be a native queue alone, an exchange alone, or both with an exchange of another type.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from openmessaging.drivers.naming import Naming, in_use
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.amazon_mq import NO_STREAMS
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import EXCHANGE, ROUTING_KEY, short_text
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.locks import Lock, Locks
from openmessaging.drivers.rabbitmq.settings import Binding, Plan
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.system.loops import shielded

logger = logging.getLogger("openmessaging")

NAMES = Naming(".", forbidden=r"[\r\n]")
GROUP = "__group-"
STREAM = "__stream"
DELAY = "oms-delay-"
"""The prefix of the exchanges and queues that bring retries back (`retries.py`)."""
DIRECT_REPLY = "amq.rabbitmq.reply-to."
"""The prefix of the addresses of RabbitMQ's direct reply-to, which are no queues."""
_AUXILIARY = re.compile(rf"{GROUP}|(?:{STREAM}|__lock|__services)\Z|\A(?:{DELAY}|oms-mailbox\.)")
_PARTITION = re.compile(r"__p\d+\Z")
_RECOUNT_AFTER = 30.0
"""Seconds after which the partitions of a queue that has several are counted again."""


class Layout(msgspec.Struct, frozen=True):
    """The exchange and native queues that make up a queue."""

    name: str
    """The queue's name in RabbitMQ."""
    exchange: str | None
    """The type of the exchange of that name, `probes.UNKNOWN`, or None if there is none."""
    queues: list[str]
    """The main queues, one per partition. An exchange alone has none."""

    @property
    def partitions(self) -> int:
        """The number of partitions."""
        return len(self.queues) or 1

    @property
    def is_whole(self) -> bool:
        """Whether it has main queues, and an exchange that gives every group each message."""
        return len(self.queues) > 1 or (bool(self.queues) and self.exchange in ("fanout", probes.UNKNOWN))

    def group_queues(self, spelling: str) -> list[str]:
        """The names of a group's own native queues."""
        return [f"{queue}{GROUP}{spelling}" for queue in self.queues or [self.name]]

    def address(self, partition: int, record: Record) -> tuple[str, str]:
        """Return the exchange and routing key for a record. A routing key property that is used is removed from the
        record.

        A forwarded message also has the exchange property; its routing key is used only if the destination has no
        queue. Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`.
        """
        if len(self.queues) > 1:
            return self.name, str(partition)
        properties = record.properties
        if not self.queues:
            given = properties.pop(ROUTING_KEY, None) if properties else None
            if properties:
                properties.pop(EXCHANGE, None)
            return self.name, short_text(ROUTING_KEY, record.message_key or "" if given is None else given)
        if properties and self.exchange is not None and ROUTING_KEY in properties and EXCHANGE not in properties:
            return self.name, short_text(ROUTING_KEY, properties.pop(ROUTING_KEY))
        return self.name if self.is_whole else "", self.name

    def route(self, exchange: str | None, key: str | None) -> dict[str, str] | None:
        """The properties with a delivery's exchange and routing key; None for a plain send or a retry."""
        if not exchange or exchange.startswith(DELAY):
            return None
        if exchange == self.name and self.queues and (key in (exchange, "0", "") or len(self.queues) > 1):
            return None
        return {EXCHANGE: exchange, ROUTING_KEY: key or ""}


def queue_of(native: str) -> str | None:
    """The full name of the queue whose main queue this is; None for the other native queues of this library."""
    return None if _AUXILIARY.search(native) else NAMES.queue_of(_PARTITION.sub("", native))


def no_queue(name: str, step: str = "Create it, or check the name and the attribute vhost") -> OMSRuntimeException:
    """The error for a missing queue."""
    return error(Code.DESTINATION_NOT_FOUND, f"there is no queue {name}", next_step=step)


class Topology:
    """Finds, creates and deletes queues (full names), and remembers their layouts."""

    def __init__(self, link: Link, locks: Locks) -> None:
        self._link = link
        self._locks = locks
        self._loop = asyncio.get_running_loop()
        self._known: dict[str, tuple[Layout, float]] = {}
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def known(self, name: str) -> Layout | None:
        """The remembered layout of a queue."""
        layout, until = self._known.get(name, (None, 0.0))
        return layout if not until or self._loop.time() < until else None

    def forget(self, name: str) -> None:
        """Drop a queue's layout from the cache."""
        self._known.pop(name, None)

    def _remember(self, name: str, layout: Layout) -> Layout:
        self._known[name] = layout, self._loop.time() + _RECOUNT_AFTER if layout.partitions > 1 else 0.0
        return layout

    def _turn(self, name: str) -> asyncio.Lock:
        return self._turns.setdefault(name, asyncio.Lock())

    async def find(self, name: str) -> Layout | None:
        """The layout of a queue; None if it is missing."""
        if (layout := self.known(name)) is not None:
            return layout
        async with self._turn(name):
            return self.known(name) or await self._find(name)

    async def get(self, name: str) -> Layout:
        """The layout of a queue. Raises `Code.DESTINATION_NOT_FOUND`."""
        if (layout := await self.find(name)) is None:
            raise no_queue(name)
        return layout

    async def _find(self, name: str) -> Layout | None:
        native = await in_use(NAMES.spellings(name), self._is_taken)
        if native.startswith(DIRECT_REPLY):
            return Layout(native, None, [native])
        layout = await self._look(native)
        # Another process may be creating it, or was a moment ago.
        if layout is not None and (await Lock(self._locks, native).wait_until_free() or not layout.queues):
            layout = await self._look(native)
        return layout and self._remember(name, layout)

    async def _is_taken(self, native: str) -> bool:
        return await probes.has_exchange(self._link, native) or await probes.has_queue(self._link, native)

    async def _look(self, native: str) -> Layout | None:
        single = await probes.counts(self._link, native) is not None
        exchange = await probes.exchange_type(self._link, native)
        if single or exchange is None:
            return Layout(native, exchange, [native]) if single else None
        known, missing = 0, 1
        while exchange in ("direct", probes.UNKNOWN) and await self._has_partition(native, missing - 1):
            known, missing = missing, missing * 2
        while missing - known > 1:  # binary search: known <= partition count < missing
            middle = (known + missing) // 2
            if await self._has_partition(native, middle - 1):
                known = middle
            else:
                missing = middle
        return Layout(native, exchange, _partitions(native, known))

    async def _has_partition(self, native: str, number: int) -> bool:
        return await probes.has_queue(self._link, f"{native}__p{number}")

    async def create(self, name: str, plan: Plan) -> tuple[Layout, bool]:
        """Create a queue unless it exists; returns its layout and whether it is new. A failure leaves nothing behind.

        Raises `Code.BAD_PARAMETER` for a name that is too long and for arguments that RabbitMQ refuses,
        `Code.FORBIDDEN`.
        """
        native = NAMES.spellings(name)[-1]
        queues = [] if plan.exchange else _partitions(native, plan.partitions) if plan.partitions > 1 else [native]
        layout = Layout(native, plan.exchange or ("direct" if plan.partitions > 1 else "fanout"), queues)
        async with self._turn(name):
            if (found := self.known(name) or await self._find(name)) is not None:
                return found, False
            if not probes.fits(layout.group_queues("--")[-1]):
                reason = f"{name}: its name in RabbitMQ, {native[:40]}…, has {len(native.encode())} bytes"
                raise bad_argument(reason, next_step="Use a shorter name", field="queue")
            # A half-created queue would look like another client's exchange, so finish it even if the caller is
            # cancelled.
            found = await shielded(self._create(layout, plan))
            return self._remember(name, found), found is layout

    async def _create(self, layout: Layout, plan: Plan) -> Layout:
        async def make(channel: Channel) -> None:
            await channel.exchange_declare(layout.name, exchange_type=layout.exchange or "", durable=True)
            await declare_bound(channel, layout, layout.queues, plan.arguments)
            if plan.stream is not None:
                await self._declare_streams(channel, layout, plan.stream)
            await _bind(channel, layout, plan.bindings)

        async with Lock(self._locks, layout.name).holding():
            if (found := await self._look(layout.name)) is not None:
                return found
            try:
                await self._link.call(f"creating the queue {layout.name}", make)
            except OMSRuntimeException:
                with suppress(OMSRuntimeException):
                    await self._delete(layout, if_unused=True)
                raise
        return layout

    async def _declare_streams(self, channel: Channel, layout: Layout, arguments: dict[str, Any]) -> None:
        if self._link.is_amazon_mq:
            logger.warning("%s gets a stream, but %s. %s", layout.name, NO_STREAMS.reason, NO_STREAMS.next_step)

        await declare_bound(channel, layout, [queue + STREAM for queue in layout.queues], arguments)

    async def add(self, layout: Layout, stream: dict[str, Any] | None, bindings: Sequence[Binding]) -> None:
        """Add streams and bindings to a queue with this library's layout. Bindings that the account may not make are
        skipped with a warning."""
        if stream is not None:
            await self._link.call(f"queue {layout.name}", lambda each: self._declare_streams(each, layout, stream))
            first = layout.queues[0] + STREAM
            logger.warning("%s keeps its messages from now on, in the new stream %s", layout.name, first)
        try:
            await self._link.call(f"queue {layout.name}", lambda channel: _bind(channel, layout, bindings))
        except OMSSecurityException as refused:
            logger.warning("the bindings of %s are left as they are: %s", layout.name, refused)

    async def delete(self, name: str) -> None:
        """Delete a queue's exchange, main queues and streams. An exchange that only shares its name stays."""
        layout = await self.get(name)
        self.forget(name)
        await self._delete(layout)

    async def _delete(self, layout: Layout, if_unused: bool = False) -> None:
        async def drop(channel: Channel) -> None:
            for queue in layout.queues if if_unused else ():
                with suppress(OMSSecurityException):
                    if any(await probes.counts(self._link, queue) or ()):  # a client without the lock made it
                        return
            if layout.is_whole or not layout.queues:
                await channel.exchange_delete(layout.name)
            for queue in layout.queues:
                await channel.queue_delete(queue)
                if await probes.has_queue(self._link, queue + STREAM):
                    await channel.queue_delete(queue + STREAM)

        await self._link.call(f"queue {layout.name}", drop)


async def declare_bound(channel: Channel, layout: Layout, natives: Sequence[str], arguments: dict[str, Any]) -> None:
    """Declare native queues, one per partition, and bind them. They receive the messages sent from now on."""
    for partition, native in enumerate(natives):
        await channel.queue_declare(native, durable=True, arguments=arguments)
        await channel.queue_bind(native, layout.name, routing_key=binding_key(layout, partition))


def binding_key(layout: Layout, partition: int) -> str:
    """The key that binds a native queue to all messages of a partition, or of an exchange that is not direct."""
    return str(partition) if layout.queues else "#"


async def _bind(channel: Channel, layout: Layout, bindings: Sequence[Binding]) -> None:
    for each in bindings:
        await channel.exchange_bind(layout.name, each.exchange, each.key, arguments=each.headers)


def _partitions(native: str, count: int) -> list[str]:
    return [f"{native}__p{number}" for number in range(count)]
