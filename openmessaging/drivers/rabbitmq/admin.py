"""Administration of queues and groups on RabbitMQ."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.drivers.partial import PartialDriver
from openmessaging.drivers.queues import no_group
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.backfill import Backfill
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.groups import REDRIVE, Groups
from openmessaging.drivers.rabbitmq.locks import Locks
from openmessaging.drivers.rabbitmq.management import POLICY_WAIT, Management
from openmessaging.drivers.rabbitmq.reader import Reader
from openmessaging.drivers.rabbitmq.retries import Copier
from openmessaging.drivers.rabbitmq.sender import Sender
from openmessaging.drivers.rabbitmq.settings import Plan, plan_of
from openmessaging.drivers.rabbitmq.source import RabbitmqSource
from openmessaging.drivers.rabbitmq.topology import GROUP, NAMES, STREAM, Layout, Topology, no_queue, queue_of
from openmessaging.model import dead_letter
from openmessaging.model.destination import DEAD_LETTER_SUFFIX, DEFAULT_NAMESPACE, split_name
from openmessaging.model.driver.settings import BACKLOG_LIMITS
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
    error,
    unsupported,
)
from openmessaging.model.spi import GroupConfig, GroupInfo, QueueInfo
from openmessaging.system.batching import Batcher

_FROM_POLICIES = ("dead-letter-exchange", "delivery-limit", "expires")
_DECLARE_AS_IT_IS = "Declare it as it is, or use another name"


class Options(msgspec.Struct, frozen=True):
    """The attributes of an access point; see `RabbitmqFactory.open`."""

    partitions: int | None
    """The partition count of auto-created queues; None disables auto-creation."""
    timeout: float
    streams: bool
    priorities: bool
    dead_letter_exchange: bool | None


class RabbitmqAdmin(PartialDriver):
    """The driver's base class, with its components and its administrative methods.

    It has two connections, because a memory or disk alarm blocks a publishing connection: `sends` for publishing, and
    `link` for everything else, with one channel per subscription.
    """

    def __init__(self, link: Link, sends: Link, management: Management, options: Options) -> None:
        super().__init__()
        self._link = link
        self._sends = sends
        self._management = management
        self._options = options
        self._sender = Sender(sends, options.timeout)
        self._copier = Copier(link, self._sender)
        self._locks = Locks(link, self._sender)
        self._topology = Topology(link, self._locks)
        self._reader = Reader(link, self._locks, self._copier)
        self._groups = Groups(link, self._locks, self._reader)
        self._outlines: dict[str, Batcher[str, QueueInfo]] = {}
        """The batcher of `outline_queue` calls for each queue that is known to have streams."""
        self._sources: dict[RabbitmqSource, tuple[str, str]] = {}
        """The sources that were opened, each with its queue and group."""

    def _members(self, queue: str, group: str) -> list[RabbitmqSource]:
        """The open sources of a group."""
        self._sources = {source: joined for source, joined in self._sources.items() if source.is_open}
        return [source for source, joined in self._sources.items() if joined == (queue, group)]

    async def _afresh(self, name: str) -> Layout:
        self._topology.forget(name)
        return await self._topology.get(name)

    async def _facts(self, native: str) -> probes.Facts:
        """The declaration of a native queue, with its policy if the management API answers. Raises `Code.FORBIDDEN`."""
        facts = await probes.facts(self._link, native)
        facts.may_have_limit = facts.kind == "quorum" and facts.delivery_limit is None
        with suppress(OMSRuntimeException, TimeoutError):
            async with asyncio.timeout(POLICY_WAIT):
                told = self._management and await self._management.get("queues", native)
            if told:
                facts.may_have_limit = False
                policy = told.get("effective_policy_definition") or {}
                given = {f"x-{name}": policy[name] for name in _FROM_POLICIES if name in policy}
                facts.arguments = {**given, **(told.get("arguments") or {}), **facts.arguments}
                facts.durable, facts.auto_delete = told.get("durable", True), told.get("auto_delete", False)
        return facts

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue. Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists, and as `plan_of`."""
        self._topology.forget(name)
        layout, new = await self._topology.create(name, plan_of(partitions, config, self._options.streams))
        if not new:
            exists = "already exists" if layout.queues else "already exists, as an exchange without a queue of its name"
            step = "Use it, or delete it first (`oms queue delete`)"
            raise error(Code.DESTINATION_ALREADY_EXISTS, f"queue {name} {exists}", next_step=step)

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Add the bindings and the streams that a queue lacks.

        Raises `Code.BAD_PARAMETER` for any other change, and as `plan_of`.
        """
        layout = await self._afresh(name)
        plan = plan_of(layout.partitions, config, streams=False)
        await self._check_update(layout, plan, config)
        await self._topology.add(layout, None if await self._keeps(layout) else plan.stream, plan.bindings)

    async def add_stream(self, name: str) -> None:
        """Make a queue readable by offset if it is not, including the messages that wait in it.

        Raises `Code.DESTINATION_NOT_FOUND`, OMSSecurityException, and OMSUnsupportException for a queue that another
        library has created.
        """
        layout = await self._afresh(name)
        if not layout.is_whole:
            raise unsupported(f"a stream for {name}, which another library has created,", next_step="Use a new queue")
        plan_of(layout.partitions, await self._groups.limits(layout), streams=True)  # This refuses a limited queue.
        await Backfill(self._link, self._locks, self._topology, self._copier).run(layout)

    async def _keeps(self, layout: Layout) -> bool:
        if layout.is_whole or not layout.queues:
            return await self._reader.keeps(layout)
        return await probes.queue_type(self._link, layout.name) == "stream"

    async def _check_update(self, layout: Layout, plan: Plan, config: dict[str, Any]) -> None:
        """Raise `Code.BAD_PARAMETER` unless an existing queue has its settings, or can be given them."""
        if plan.exchange or not layout.queues:
            _check_same_exchange(layout, plan)
            return

        await self._check_same_limits(layout, plan, config)

        keeps = await self._keeps(layout)
        needs_additions = plan.bindings or (plan.stream and not keeps)
        if needs_additions and not layout.is_whole:
            reason = f"{layout.name} is a plain queue of RabbitMQ, which can get neither bindings nor a stream"
            raise bad_argument(reason, next_step=_DECLARE_AS_IT_IS, field="queue")

        for native, arguments in _wanted_arguments(layout, plan, config, keeps).items():
            if arguments:
                with suppress(OMSSecurityException):
                    await self._check_arguments(native, arguments)

    async def _check_same_limits(self, layout: Layout, plan: Plan, config: dict[str, Any]) -> None:
        """Raise OMSUnsupportException if an update would change the limits on a backlog, or does not fit them."""
        if plan.stream is None and config.keys().isdisjoint(BACKLOG_LIMITS):
            return

        stored = await self._groups.limits(layout)
        plan_of(layout.partitions, {**stored, **config}, streams=False)

        for name in BACKLOG_LIMITS:
            if config.get(name, stored.get(name)) != stored.get(name):
                reason = f"{layout.name} has {name}={stored.get(name)}, and RabbitMQ cannot change that"
                step = "Give it when the queue is created"
                raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field=name)

    async def _check_arguments(self, native: str, arguments: dict[str, Any]) -> None:
        """Raise `Code.BAD_PARAMETER` if a native queue is known to have other values for these arguments."""
        facts = await probes.facts(self._link, native)
        if not facts.configurable:
            return

        has = {**facts.arguments, "x-queue-type": facts.kind}
        for name, value in arguments.items():
            if has.get(name) != value:
                reason = f"{native} has {name}={has.get(name)}, not {value}"
                step = "RabbitMQ cannot change arguments. Leave it out, and set a policy (rabbitmqctl set_policy)"
                raise bad_argument(reason, next_step=step, field="rabbitmq")

    async def delete_queue(self, name: str) -> None:
        """Delete a queue. Without the management API, the native queues of all groups but the first stay."""
        layout = await self._afresh(name)
        for group in await self._bound_groups(layout):
            await self._groups.delete(layout, group)
        await self._groups.drop_claim(layout, await self._groups.owner(layout))
        await self._topology.delete(name)

    async def purge_queue(self, name: str) -> int:
        """Purge the main queue; streams and the queues of additional groups are not affected."""
        queues = (await self._afresh(name)).queues

        async def purge(channel: Channel) -> int:
            return sum([(await channel.queue_purge(queue)).message_count or 0 for queue in queues])

        return await self._link.call(f"queue {name}", purge)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. `messages` counts the ready messages of the main queue, `offsets` are its streams'."""
        layout = await self._afresh(name)
        ready = await self._ready(name, layout.queues)
        offsets, retention = [(0, 0)] * layout.partitions, "consumed"
        with suppress(OMSUnsupportException, OMSSecurityException):
            if await self._keeps(layout):
                offsets = await self._stream_offsets(layout)
                retention = "keep"
        groups = await self._group_names(layout)
        # Only that group knows which dead letters are left.
        if name.endswith(DEAD_LETTER_SUFFIX) and retention == "keep":
            groups = sorted({*groups, REDRIVE})
        return QueueInfo(name, layout.partitions, ready, offsets, groups, {"retention": retention})

    async def outline_queue(self, name: str) -> QueueInfo:
        """Describe a queue like `describe_queue`, but omit the consumer groups if it is stored in RabbitMQ streams.

        Workers call this for each job that they look up, and a whole description opens some ten channels.
        """
        if name in self._outlines:
            try:
                return await self._outlines[name].submit(name, 0)
            except OMSDestinationException, OMSUnsupportException:  # It was deleted, and perhaps made anew.
                self._outlines.pop(name, None)

        info = await self.describe_queue(name)
        if info.config["retention"] == "keep":
            self._outlines.setdefault(name, Batcher(self._outline_for_all))
        return info

    async def _outline_for_all(self, names: list[str]) -> list[QueueInfo]:
        """Answer several concurrent `outline_queue` calls for one queue with a single read of its size and offsets."""
        name = names[0]
        layout = await self._topology.get(name)
        ready = await self._ready(name, layout.queues)
        offsets = await self._stream_offsets(layout)
        return [QueueInfo(name, layout.partitions, ready, list(offsets), [], {"retention": "keep"}) for _ in names]

    async def _stream_offsets(self, layout: Layout) -> list[tuple[int, int]]:
        return [await self._reader.ends(layout, partition) for partition in range(layout.partitions)]

    async def _ready(self, name: str, natives: list[str]) -> int:
        found = [await probes.counts(self._link, native) for native in natives]
        if None in found:
            raise no_queue(name)
        return sum(each.ready for each in found if each)

    async def _names(self, what: str) -> set[str]:
        self._management.require(what)
        listed = await self._management.get("queues", query="columns=name,exclusive&disable_stats=true")
        return {name for each in listed if not each.get("exclusive") and (name := queue_of(each["name"]))}

    async def list_queues(self, namespace: str) -> list[str]:
        """List a namespace's queues, without exchanges that have none. Needs the management API."""
        found = sorted(name for name in await self._names("listing queues") if split_name(name)[0] == namespace)
        if not found and namespace != DEFAULT_NAMESPACE:
            reason = f"there is no namespace {namespace}"
            raise error(Code.NAMESPACE_NOT_FOUND, reason, next_step="A namespace exists once it has a queue")
        return found

    async def list_namespaces(self) -> list[str]:
        """List the namespaces that have queues. Needs the management API."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in await self._names("listing namespaces"))})

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def _bound_groups(self, layout: Layout, strictly: bool = False) -> list[str]:
        """The groups that have native queues of their own. Unless `strictly`, none if the management API fails."""
        if not self._management or layout.exchange is None:
            return []
        try:
            bindings = await self._management.get("exchanges", layout.name, "bindings", "source") or []
        except OMSRuntimeException:
            if strictly:
                raise
            return []
        prefix = (layout.queues or [layout.name])[0] + GROUP
        natives = {each["destination"] for each in bindings if each["destination"].startswith(prefix)}
        return [NAMES.group_of(native.removeprefix(prefix)) for native in natives if not native.endswith("__lock")]

    async def _group_names(self, layout: Layout, strictly: bool = False) -> list[str]:
        first = await self._groups.owner(layout) if self._management else None
        return sorted({*([first] if first else []), *await self._bound_groups(layout, strictly)})

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue. Needs the management API."""
        self._management.require("listing groups")
        found = []
        for name in [queue] if queue else sorted(await self._names("listing groups")):
            with suppress(*(() if queue else (OMSDestinationException, OMSSecurityException))):
                for group in await self._group_names(await self._afresh(name), strictly=True):
                    with suppress(OMSDestinationException):  # deleted meanwhile
                        found.append(await self.describe_group(name, group))
        return found

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group. Messages in flight are those of this access point if it has a member, else those that the
        management API last counted. There are no offsets: `floors` grows with the settlements of such members."""
        members = self._members(queue, group)
        natives = members[0].queues if members else await self._groups.find(await self._afresh(queue), group)
        if natives is None:
            raise no_group(queue, group)
        ready = await self._ready(queue, natives)
        ready += any(each.preparing is not None and not each.preparing.done() for each in members)
        held = sum(each.unsettled for each in members)
        if self._management and not members:
            with suppress(OMSRuntimeException):
                for native in natives:
                    told = await self._management.get("queues", native) or {}
                    held += told.get("messages_unacknowledged", 0) if told.get("consumers") else 0
        retrying = sum(each.retrying for each in members)
        floors = [sum(each.settled for each in members)] if members else []
        letters = dead_letter.queue_of(queue, group)
        return GroupInfo(group, queue, ready + held, held - retrying, retrying, floors, letters, None, GroupConfig())

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group."""
        if not await self._groups.delete(await self._afresh(queue), group):
            raise no_group(queue, group)


def _check_same_exchange(layout: Layout, plan: Plan) -> None:
    """Raise `Code.BAD_PARAMETER` unless the name belongs to an exchange without a queue, as the plan describes it."""
    is_other_type = layout.exchange not in (plan.exchange or layout.exchange, probes.UNKNOWN)
    if layout.queues or plan.stream or is_other_type:
        exists = "a queue" if layout.queues else f"a {layout.exchange} exchange"
        raise bad_argument(f"{layout.name} exists as {exists}", next_step=_DECLARE_AS_IT_IS, field="rabbitmq")


def _wanted_arguments(layout: Layout, plan: Plan, config: dict[str, Any], keeps: bool) -> dict[str, dict[str, Any]]:
    """Return the arguments that a queue's settings ask for, by native queue. `keeps` says whether it has a stream."""
    own = {name: value for name, value in (config.get("rabbitmq") or {}).items() if name.startswith("x-")}
    wanted = {layout.queues[0]: own}

    if keeps:
        stream = plan_of(layout.partitions, config, streams=True).stream or {}
        limits = {name: stream[name] for name in ("x-max-age", "x-max-length-bytes") if name in stream}
        wanted[layout.queues[0] + (STREAM if layout.is_whole else "")] = limits
    elif plan.stream is None:
        own |= {name: value for name, value in plan.arguments.items() if name != "x-queue-type"}

    return wanted
