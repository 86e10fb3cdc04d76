"""The RabbitMQ driver. `topology.py` and `groups.py` describe how queues and groups are mapped."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import MappingProxyType

from msgspec.structs import replace

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome, check_partition, check_spec, check_start, put_singly
from openmessaging.drivers.queues import COUNTS_ITSELF, no_tasks_with_limits, queue_full
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.admin import Options
from openmessaging.drivers.rabbitmq.alarms import Blocked, WaitingSends
from openmessaging.drivers.rabbitmq.checks import RabbitmqChecks, no_groups_on_stream
from openmessaging.drivers.rabbitmq.codec import PUBLISHED, to_native
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.dead_letters import LetterSender
from openmessaging.drivers.rabbitmq.delivery_limits import outlasts_limit
from openmessaging.drivers.rabbitmq.failures import is_rejection
from openmessaging.drivers.rabbitmq.mailboxes import Mailboxes
from openmessaging.drivers.rabbitmq.management import Management
from openmessaging.drivers.rabbitmq.ordered import OrderedSource
from openmessaging.drivers.rabbitmq.sender import Publication
from openmessaging.drivers.rabbitmq.settings import plan_of
from openmessaging.drivers.rabbitmq.source import RabbitmqSource
from openmessaging.drivers.rabbitmq.topology import DIRECT_REPLY, Layout, no_queue
from openmessaging.model.dead_letter import ONLY_FOR, REDRIVES
from openmessaging.model.driver.rpc import REPLY_TO, RpcMessage, ServiceInfo, no_responders
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Delivery,
    Done,
    Durability,
    OutgoingBatch,
    Placement,
    SubscriptionSpec,
    Traits,
)

MAX_BODY_BYTES = 128 << 20
"""The default `max_message_size` of RabbitMQ 3. From 4.0 it is 16 MiB, which the server enforces."""
_FILL_WAIT = 2.0
"""Seconds that subscribing waits for a new group's backlog to be copied from the stream. A longer copy continues in the
background."""


class RabbitmqDriver(RabbitmqChecks):
    """A driver for RabbitMQ."""

    traits = Traits(
        group_offsets="none",
        browses_kept_queues=True,
        settings_key="rabbitmq",
        # Only the stream is read, and the queue beside it would fill the memory.
        log_settings={"retention": "keep", "rabbitmq": {"x-max-length": 1}},
    )
    capabilities = frozenset(
        (
            Capability.KEEP,
            Capability.SHARE,
            Capability.COUNT,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.BROADCAST,
            Capability.EXPIRY,
            Capability.ADMIN,
            Capability.KEY_ORDER,
            Capability.MAILBOX,
        )
    )
    max_body_bytes = MAX_BODY_BYTES
    enabled_by: Mapping[Capability, str] = MappingProxyType(
        {Capability.PRIORITY: "priorities=true", Capability.BROWSE: "streams=true"}
    )

    def __init__(self, link: Link, sends: Link, management: Management, options: Options) -> None:
        super().__init__(link, sends, management, options)
        if not link.is_cluster:  # AMQP 0-9-1 cannot ask whether a majority has an acknowledgement
            self.capabilities |= {Capability.DURABLE_ACK}
        if options.streams:
            self.capabilities |= {Capability.BROWSE}
        if options.priorities:
            self.capabilities |= {Capability.PRIORITY}
        if link.is_amazon_mq:  # Errors must not advise streams there.
            self.enabled_by = {Capability.PRIORITY: self.enabled_by[Capability.PRIORITY]}
        self._mailboxes = Mailboxes(link, self._sender)
        self._letters = LetterSender(self._sender)
        self._waiting_sends = WaitingSends(self._sender.alarm, options.timeout, super().submit)
        self._round_robin: dict[str, int] = {}
        self._synced: dict[str, tuple[Layout, bool]] = {}
        """By queue: whether it syncs before it confirms, and the layout for which that was found."""
        self._limited: dict[str, tuple[Layout, bool]] = {}
        """The same for whether its nacks mean that it is full."""

    async def close(self) -> None:
        """Fail the sends that wait for an alarm to end, wait for the others, and disconnect."""
        self._waiting_sends.fail_all()
        await super().close()

    async def disconnect(self) -> None:
        """Disconnect."""
        await asyncio.gather(self._mailboxes.close(), self._link.close(), self._sends.close())

    async def _layout(self, name: str, partitions: int | None = None) -> Layout:
        """The layout of a queue, which is created if auto-creation is on or `partitions` is given."""
        if (layout := self._topology.known(name)) is not None:
            return layout
        partitions = partitions or self._options.partitions
        if partitions is not None:
            return (await self._topology.create(name, plan_of(partitions, {}, self._options.streams)))[0]
        if (layout := await self._topology.find(name)) is None:
            raise no_queue(name, "Create it, or switch auto_create on")
        return layout

    async def is_exchange(self, name: str) -> bool:
        """Whether a destination is an exchange without a queue of its name."""
        layout = await self._topology.find(name)
        return layout is not None and not layout.queues

    # ---- sending ---------------------------------------------------------------------------------------------------

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for the next `put`. During an alarm it first waits for the end of that."""
        self._waiting_sends.submit(batch, done)

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Publish all messages, wait for all confirms."""
        outcomes = await put_singly(batches, self._publications, partial(self._publish, batches[0].destination))
        for at, (batch, outcome) in enumerate(zip(batches, outcomes, strict=True)):
            if isinstance(outcome, Placement) and not self._synced[batch.destination][1]:
                outcomes[at] = replace(outcome, durability=Durability.MEMORY)
            elif isinstance(outcome, OMSRuntimeException) and outcome.code == Code.DESTINATION_NOT_FOUND:
                self._topology.forget(batch.destination)
        return outcomes

    async def _publish(self, queue: str, publications: list[Publication]) -> list[OMSRuntimeException | None]:
        """Publish messages to a queue. A nack has no reason, but means `QUEUE_FULL` if the queue has a limit."""
        failures = await self._sender.publish(publications)
        if not any(map(is_rejection, failures)) or not await self._refuses_alone(queue):
            return failures

        full = queue_full(queue, "RabbitMQ refuses messages at its length limit")
        pairs = zip(publications, failures, strict=True)
        return [full if is_rejection(failure) and not each.tried else failure for each, failure in pairs]

    async def _refuses_alone(self, queue: str) -> bool:
        """Return whether a queue is known to have a length limit, and no other native queue stores what it refuses."""
        try:
            layout = await self._layout(queue)
            if len(layout.queues) == 1 and self._limited.get(queue, (None,))[0] is not layout:
                facts = await probes.facts(self._link, layout.queues[0])
                self._limited[queue] = layout, bool(facts.limits) or (facts.refuses_when_full and not layout.is_whole)
        except OMSRuntimeException:
            return False
        return len(layout.queues) == 1 and self._limited[queue][1]

    async def _syncs(self, layout: Layout) -> bool:
        """Whether a queue syncs before it confirms; True if the account cannot find out. A stream syncs later."""
        if len(layout.queues) != 1:
            return True
        if layout.name.startswith(DIRECT_REPLY) or await probes.is_transient(self._link, layout.name):
            return False
        with suppress(OMSSecurityException):
            return layout.is_whole or await probes.queue_type(self._link, layout.name) != "stream"
        return True

    async def _publications(self, batch: OutgoingBatch, now_ms: int) -> tuple[int, list[Publication]]:
        name = batch.destination
        layout = await self._layout(name)
        if name not in self._synced or self._synced[name][0] is not layout:
            self._synced[name] = layout, await self._syncs(layout)
        partition = batch.partition
        if partition is None:
            self._round_robin[name] = turn = self._round_robin.get(name, -1) + 1
            partition = turn % layout.partitions
        check_partition(name, partition, layout.partitions)
        publications = []
        groups: dict[str, list[str] | None] = {}
        for record in unpacked(batch):
            queues = None
            properties = record.properties or {}
            if REDRIVES in properties and isinstance(group := properties.get(ONLY_FOR), str):
                # A redriven dead letter must bypass the exchange, or other groups and clients would get it again.
                # What a worker sends to its own group does not, since it must reach the stream and need no more rights.
                queues = groups[group] = groups.get(group) or await self._groups.find(layout, group)
            if record.properties and isinstance(mailbox := record.properties.get(REPLY_TO), str):
                record.properties[REPLY_TO] = self._mailboxes.queue_of(mailbox)
            address = ("", queues[partition]) if queues else layout.address(partition, record)
            publications.append(self._publication(address, record, now_ms, batch.priority is not None))
        return partition, publications

    def _publication(
        self, address: tuple[str, str], record: Record, now_ms: int, has_priority: bool = False
    ) -> Publication:
        properties = to_native(record, now_ms, self._link.user, has_priority or self._options.priorities)
        if self._options.streams and properties.headers is not None:
            properties.headers[PUBLISHED] = time.time_ns() // 1_000_000  # `now_ms` is from before its queue was made
        return Publication(*address, properties, record.data, not address[1].startswith(DIRECT_REPLY))

    def partition_count(self, destination: str) -> int | Awaitable[int]:
        """Number of partitions of a queue, auto-created if enabled."""
        layout = self._topology.known(destination)
        return self._partition_count(destination) if layout is None else layout.partitions

    async def _partition_count(self, name: str) -> int:
        return (await self._layout(name)).partitions

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a group."""
        check_spec(spec, broadcast=True, order=True)
        check_start(spec.config.start)
        self._topology.forget(spec.destination)
        layout = await self._layout(spec.destination)
        if layout.queues and not layout.is_whole and await self._keeps(layout):
            raise no_groups_on_stream(layout.name)
        ending = None
        if spec.broadcast:
            joined, facts = await self._groups.join_alone(layout, spec.group), probes.Facts("quorum", configurable=True)
            ending = partial(self._groups.delete, layout, spec.group)
        else:
            joined = await self._groups.join(layout, spec.group, spec.config.start == "earliest")
            facts = await self._facts(joined.queues[0])
        if facts.limits and spec.config.backoff.max_delivery == COUNTS_ITSELF:
            raise no_tasks_with_limits(spec.destination, "RabbitMQ")
        spec = await self._within_delivery_limit(spec, facts)
        ordered = spec.config.order == "key"
        if ordered and (problem := await self._order_problem(joined.queues[0], spec.group)):
            raise error(Code.FORBIDDEN, problem.reason, next_step=problem.next_step)
        kind = partial(OrderedSource, self._locks) if ordered else RabbitmqSource
        source = kind(self._link, self._copier, layout, joined, facts, spec.config.backoff.max_delivery, ending)
        try:
            if spec.broadcast:
                await source.listen()
            if source.preparing is not None and (await asyncio.wait([source.preparing], timeout=_FILL_WAIT))[0]:
                source.preparing.result()
        except BaseException:
            await source.close()
            raise
        self._members(spec.destination, spec.group)  # drops the closed ones
        self._sources[source] = spec.destination, spec.group
        reject = source.reject if self._rejects(facts) and not spec.broadcast else None
        return ForeignSubscription(source, spec, self._dead_letter, redelivers=False, reject=reject)

    async def _within_delivery_limit(self, spec: SubscriptionSpec, facts: probes.Facts) -> SubscriptionSpec:
        """Lower a group's `max_delivery`, so that a message becomes a dead letter before RabbitMQ drops it."""
        backoff = spec.config.backoff
        if facts.delivery_limit is None or not outlasts_limit(facts, backoff.max_delivery):
            return spec

        # A job's delivery may be held through any number of timeouts, so it is republished before the limit instead.
        if backoff.max_delivery == COUNTS_ITSELF and await probes.may_write(self._link, ""):
            return spec

        backoff = replace(backoff, max_delivery=facts.delivery_limit + 1)
        return replace(spec, config=replace(spec.config, backoff=backoff))

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        layout = await self._layout(queue, 1)
        now_ms = time.time_ns() // 1_000_000
        letters = []
        for record in records:
            headers = {name: value for name, value in (record.headers or {}).items() if name != "expireTime"}
            kept = Record(record.data, record.message_key, dict(record.properties or {}), headers)
            address = layout.address(0, Record(b"") if layout.queues else kept)
            letters.append((record, self._publication(address, kept, now_ms)))

        try:
            await self._letters.store(letters)
        except OMSRuntimeException as failure:
            if not isinstance(failure, Blocked):
                self._topology.forget(queue)
            raise

    # ---- reading by offset -----------------------------------------------------------------------------------------

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset on.

        Raises `Code.DESTINATION_NOT_FOUND`, OMSUnsupportException for a queue without a stream.
        """
        layout = await self._topology.get(destination)
        return await self._reader.read(destination, layout, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset; None at the beginning. Raises as `read`."""
        return await self._reader.read_before(destination, await self._topology.get(destination), partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset at or after a time. Raises as `read`."""
        return await self._reader.find_time(await self._topology.get(destination), partition, timestamp_ms)

    # ---- request and reply -----------------------------------------------------------------------------------------

    async def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request. Raises `Code.SERVICE_NOT_AVAILABLE` if nobody consumes its queue."""
        layout = await self._topology.find(batch.destination)
        if layout is None or not await self._mailboxes.is_served(layout):
            raise no_responders(batch.destination)
        await self._mailboxes.until_open()
        self.submit(batch, done)

    async def open_mailbox(
        self, take: Callable[[RpcMessage], object], serves: tuple[str, str] | None = None, _: object = None
    ) -> str:
        """Open a mailbox, for a requester or for the service of a queue and group."""
        if serves is None:
            return await self._mailboxes.open(take)
        for source in self._members(*serves):
            source.serves = True
        return await self._mailboxes.open(take, (await self._layout(serves[0]), serves[1]))

    async def close_mailbox(self, address: str) -> None:
        """Close a mailbox."""
        await self._mailboxes.close(address)

    async def post(self, address: str, message: RpcMessage) -> bool:
        """Send a reply or a control message; returns whether its mailbox exists."""
        return await self._mailboxes.post(address, message)

    async def has_mailbox(self, address: str, _seen_ms: int = 0) -> bool:
        """Whether a mailbox is open."""
        return await self._mailboxes.exists(address)

    async def services(self, queue: str | None = None) -> list[ServiceInfo]:
        """List the running services of a queue. Those of all queues need the management API."""
        found = []
        for name in [queue] if queue else sorted(await self._names("listing the services of all queues")):
            with suppress(OMSDestinationException, OMSSecurityException):
                found += await self._mailboxes.services(name, await self._topology.get(name))
        return found
