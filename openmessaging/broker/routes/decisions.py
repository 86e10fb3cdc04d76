"""Decisions that create, delete and advance routes, each in one entry.

A step atomically receives for the route's group, forwards the messages that pass the operators, and settles them.
Routes with functions run in `runtime/aio/consuming/router.py` instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker import backlog, ranges
from openmessaging.broker.draft import Draft
from openmessaging.broker.engine import Bound
from openmessaging.broker.entry import (
    CreateGroup,
    CreateRoute,
    DeleteGroup,
    DeleteRoute,
    Entry,
    PauseRoute,
    Retry,
    Routed,
    Select,
    Settle,
    Skip,
)
from openmessaging.broker.group import HeldLease
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving import dead_letter
from openmessaging.broker.receiving.filter_match import facts_of, provided
from openmessaging.broker.routes.output import Forwarding, Member, Piece, changed_record, members_of, pieces
from openmessaging.broker.routes.state import StoredRoute
from openmessaging.broker.stored import UNREADABLE_MS
from openmessaging.broker.timers import expiry
from openmessaging.model.batch import decode
from openmessaging.model.driver.routing import Route, RouteInfo
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig
from openmessaging.routing.steps import Subject, leading_filter, near, with_hop
from openmessaging.routing.validation import check_route

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine

MAX_ROUTES = 1_000
"""Routes of a store."""
MAX_MESSAGES = 2_000
"""Messages of one step."""
MAX_BYTES = 1 << 20
"""Bytes of the batches that one step reads, unless the first has more."""
MAX_ENTRY_BYTES = 32 << 20
"""Bytes that one step sends, unless a single message is more; the log takes twice that in one entry."""


def decide_create(engine: Engine, now_ms: int, route: Route, start: str, starts: Sequence[int] | None) -> Entry:
    """Create a route, its group and any missing queues; `starts` are the offsets in an existing source.

    Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists; `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND`,
    `Code.MAXIMUM_OF_QUEUES_REACHED` for queues; `Code.BAD_PARAMETER` as `check_route`, for a name taken by a group, and
    at the maximum.
    """
    if route.name in engine.routes.by_name:
        raise error(
            Code.DESTINATION_ALREADY_EXISTS,
            f"the route {route.name} already exists",
            next_step="Delete it first: oms route delete",
        )
    if len(engine.routes.by_name) >= MAX_ROUTES:
        raise bad_argument(
            f"the limit of {MAX_ROUTES:,} routes is reached", next_step="Delete those that are not needed"
        )
    check_route(route, [each.definition for each in engine.routes.by_name.values()])
    source = engine.queues.get(route.source)
    if source is not None and route.group in source.groups:
        step = "Delete the group, or give the route another name"
        raise bad_argument(f"{route.source} already has a group {route.group}", next_step=step, field="name")
    draft = Draft(engine, engine.limits, now_ms)
    draft.require_queue(route.source)  # first: its id is the next
    for target in route.targets:
        draft.require_queue(target)
    config = GroupConfig(
        start, "key" if route.functions else "none", backoff=route.backoff, filter=leading_filter(route.operators)
    )
    queue_id = engine.next_queue_id if source is None else source.id
    count = draft.partitions(route.source) if source is None else len(source.partitions)
    offsets = [*(starts or ()), *[0] * count][:count]  # priority partitions created since the lookup start at 0
    group_id = engine.next_group_id
    draft.operations.append(CreateGroup(queue_id, group_id, route.group, msgspec.to_builtins(config), offsets))
    draft.operations.append(CreateRoute(msgspec.to_builtins(route), group_id))
    return draft.entry()


def decide_delete(engine: Engine, now_ms: int, name: str) -> Entry:
    """Remove a route with its group; its queues stay. Raises `Code.DESTINATION_NOT_FOUND`."""
    route = route_named(engine, name)
    return Entry(now_ms, (DeleteRoute(name), DeleteGroup(route.group_id)))


def decide_pause(engine: Engine, now_ms: int, name: str, paused: bool) -> Entry | None:
    """Pause or resume a route; None if nothing changes. Raises `Code.DESTINATION_NOT_FOUND`."""
    return None if route_named(engine, name).paused == paused else Entry(now_ms, (PauseRoute(name, paused),))


def route_named(engine: Engine, name: str) -> StoredRoute:
    """A route by its full name. Raises `Code.DESTINATION_NOT_FOUND`."""
    route = engine.routes.by_name.get(name)
    if route is None:
        raise error(Code.DESTINATION_NOT_FOUND, f"there is no route {name}", next_step="See `oms route list`")
    return route


def describe(engine: Engine, route: StoredRoute) -> RouteInfo:
    """Describe a route."""
    group = engine.groups[route.group_id]
    counts = route.routed, route.dropped, route.dead
    return RouteInfo(
        route.definition, group.name, group.lag(), *counts, group.dead_letter_queue, route.trouble, route.paused
    )


def decide_step(engine: Engine, route: StoredRoute, now_ms: int, bound: Bound, messages: int) -> Entry:
    """Route up to `messages` messages; no operation if there are none.

    Raises `Code.STORAGE_SERVICE_ERROR` for damage in the log, and as `backlog.check_room` while a target is full.
    """
    group = engine.groups[route.group_id]
    if engine.gauges and group.may_have_more():
        messages = backlog.room_for(engine, engine.contents, route.definition.targets, messages, group.queue.gauges)

    step = _Step(engine, route, now_ms, messages, bound)
    step.run()
    if step.forwarding.bytes > MAX_ENTRY_BYTES and messages > 1:
        return decide_step(engine, route, now_ms, bound, messages // 2)
    return step.draft.entry()


class _Step:
    """Builds the entry of one routing step."""

    def __init__(self, engine: Engine, route: StoredRoute, now_ms: int, messages: int, bound: Bound) -> None:
        self._engine = engine
        self._route = route
        self._group = engine.groups[route.group_id]
        self._plan = engine.receive(now_ms, self._group, messages, bound)
        self.draft = Draft(engine, engine.limits, now_ms)
        self.forwarding = Forwarding(self.draft, engine, route.definition)
        self._compact = [name for name in route.definition.targets if engine.queues[name].compact]
        self._steps = route.prepare()
        self._plain = not (self._steps or self._compact or route.definition.trace)
        self._fresh: dict[bytes, int] = {}
        self._routed = self._dropped = 0
        self._store_ms = 0

    def run(self) -> None:
        """Fill the draft."""
        engine, draft = self._engine, self.draft
        if not self._plan.operations:
            return
        operations = expiry.add_copies(engine, draft, self._plan.operations, self._group)
        self._dropped = sum(self._passed_over(each) for each in operations if isinstance(each, Select | Skip))
        draft.operations += operations
        leases = Entry(draft.now_ms, operations).leases()
        unreadable: list[tuple[int, int, int]] = []
        for partition_id, some in groupby(leases, attrgetter("partition_id")):
            partition = engine.partitions[partition_id]
            for piece in pieces(engine.contents, partition, [(lease.start, lease.end) for lease in some]):
                if not piece.data:
                    unreadable += [(partition_id, piece.base + first, piece.base + last) for first, last in piece.spans]
                elif self._plain and self.forwarding.forward_whole(piece):
                    self._routed += piece.header.count
                else:
                    self._apply_operators(piece)
        self.forwarding.finish()
        for partition_id, start, end in unreadable:
            for lease in leases:
                span = max(start, lease.start), min(end, lease.end)
                if lease.partition_id == partition_id and span[0] < span[1]:
                    visible_ms = draft.now_ms + UNREADABLE_MS
                    draft.operations.append(Retry(lease.lease_id, [span], visible_ms, counted=False))
        for lease_id in dict.fromkeys(lease.lease_id for lease in leases):
            draft.operations.append(Settle(lease_id))
        seen: dict[int, bytes] = {}
        for digest, store_ms in self._fresh.items():
            seen[store_ms] = seen.get(store_ms, b"") + digest
        counts = self._routed, self._dropped, 0
        draft.operations.append(Routed(self._route.definition.name, *counts, list(seen.items())))

    def _passed_over(self, operation: Select | Skip) -> int:
        """Count the messages that the group's filter dropped."""
        if isinstance(operation, Skip):
            return sum(end - start for start, end in operation.ranges)
        return operation.end - self._group.by_partition[operation.partition_id].next - ranges.size(operation.found)

    def _apply_operators(self, piece: Piece) -> None:
        """Apply the operators to each message of a piece."""
        _, shared, records = decode(piece.data)
        if self._steps:
            self._store_ms = self._engine.contents.store_ms(piece.partition.id, piece.base + piece.spans[0][0])
        kept: list[Member] = []
        if self._plain:
            kept = [Member(position, record, None) for position, record in members_of(piece, records)]
        else:
            facts = Headers(piece, shared, self._store_ms)
            for position, record in members_of(piece, records):
                facts.at(position, record)
                subject = Subject(record.message_key, record.properties, facts)
                if self._passes(subject, piece, position):
                    kept.append(Member(position, changed_record(record, subject), subject))
        self._routed += len(kept)
        if kept:
            self.forwarding.forward(piece, kept, shared)

    def _passes(self, subject: Subject, piece: Piece, position: int) -> bool:
        """Whether a message passes. Otherwise it is counted as dropped, or dead-lettered if a target refuses it."""
        for step in self._steps:
            if not step(subject, self._seen):
                self._dropped += 1
                break
        else:
            offset = piece.base + position
            if self._compact and subject.key is None:
                self._dead_letter(piece.partition, offset)
                return False  # and not remembered
            if self._route.definition.trace:
                number = piece.partition.number
                subject.properties = with_hop(self._route.definition, number, offset, subject.properties)
                subject.changed = True
            self._remember(subject)
            return True
        self._remember(subject)
        return False

    def _remember(self, subject: Subject) -> None:
        for digest in subject.digests:
            self._fresh[digest] = self._store_ms

    def _seen(self, digest: bytes, window: float) -> bool:
        """Whether a message with this digest was forwarded, stored within `window` of the current one."""
        return near(self._fresh.get(digest, self._route.seen.get(digest)), self._store_ms, window)

    def _dead_letter(self, partition: Partition, offset: int) -> None:
        """Dead-letter a message that can never be routed."""
        held = HeldLease(0, self._group, self._group.by_partition[partition.id], [offset, offset + 1], 1, 0)
        reason = f"{', '.join(self._compact)} is compacted, the message has no key"
        dead_letters = dead_letter.add_dead_letters(
            self.draft, self._engine.contents, held, [(offset, offset + 1)], reason
        )
        if dead_letters.failure is not None:
            raise dead_letters.failure


class Headers:
    """The headers of a piece's messages as a consumer sees them: values set by the broker take precedence."""

    __slots__ = ("_facts", "_own", "_piece", "_position")

    def __init__(self, piece: Piece, shared: dict[str, Any], store_ms: int) -> None:
        self._piece = piece
        self._facts = facts_of(shared, piece.partition, store_ms)
        self._position = 0
        self._own: dict[str, Any] = {}

    def at(self, position: int, record: Record) -> None:
        """Select the current message."""
        self._position = position
        self._own = record.headers or {}

    def __call__(self, name: str) -> Any:
        """A field by its standard name, None when it is unset."""
        piece = self._piece
        return provided(name, piece.header, self._facts, self._own, piece.base, self._position)
