"""A store's figures for monitoring. Each is read under the lock, which is held for one queue or group at a time."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, NamedTuple

from openmessaging.broker import backlog, books
from openmessaging.broker.admin import describe_group, lag_of, read_holes
from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.jobs.queues import REDRIVE_GROUP
from openmessaging.broker.maintenance import ready
from openmessaging.broker.maintenance.counters import Count, GroupCounters
from openmessaging.broker.maintenance.job_counts import JobCounts
from openmessaging.broker.maintenance.live import Holder
from openmessaging.broker.maintenance.statistics import awaits_first_group
from openmessaging.broker.replay.browser import Browser
from openmessaging.broker.runner import Runner
from openmessaging.broker.state import Contents
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Backlog, Delivery, MessageCounts, NamespaceInfo


class StoreTotals(NamedTuple):
    """The figures of a whole store."""

    queues: int
    groups: int
    prepared_transactions: int
    stored_bytes: int
    segments: int
    written_bytes: int
    rewritten_bytes: int
    failed: bool


class QueueFigures(NamedTuple):
    """The messages of a queue."""

    id: int
    name: str
    config: dict[str, Any]
    readable: int
    delayed: int
    ever_stored: int
    counts: MessageCounts
    backlog: Backlog
    namespace: str | None
    """The namespace whose backlog includes this one, if any."""


class GroupCounts(NamedTuple):
    """A group, and what has happened to its messages."""

    id: int
    queue: str
    name: str
    broadcast: bool
    counts: MessageCounts
    received: int
    redelivered: int
    """These two are counted since the store was opened."""


class Unsettled(NamedTuple):
    """The messages that a group has not settled, and what holds them back."""

    lag: int
    in_flight: int
    retrying: int
    oldest_age: float
    """Seconds."""
    paused: bool
    rate_limit: float
    """Messages per second; 0 without a limit."""


class Service(NamedTuple):
    """Whether a group's work gets done."""

    queue: str
    group: str | None
    """None for a queue that waits for its first group."""
    broadcast: bool
    ready_age: float
    """Seconds for which a consumer could have had a message."""
    consumers: int
    """Its open subscriptions. Kafka's consumers have none."""


class StoreFigures:
    """Reads the figures of a store. Thread-safe."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._counters = GroupCounters()
        self.jobs = JobCounts(runner)

    def observe(self, synced: Callable[[float], None], deleting: Callable[[GroupCounts], object]) -> None:
        """Begin to count deliveries. `synced` gets the seconds of each write with its sync, and `deleting` the final
        counts of each group, under the store's lock."""
        self._runner.counters = self._counters = GroupCounters(lambda group, count: deleting(_counts(group, count)))
        self._runner.observe_flushes(synced)

    def totals(self) -> StoreTotals:
        """Return the figures of the whole store."""
        runner = self._runner
        with runner.lock:
            engine, storage = runner.engine, runner.storage
            written = storage.max_position()
            return StoreTotals(
                len(engine.queues),
                len(engine.groups),
                len(engine.prepared.waiting),
                written - storage.min_position(),
                len(storage.segments()),
                written,
                runner.rewritten_bytes,
                runner.failure is not None,
            )

    def holders(self) -> list[Holder]:
        """Return what keeps bytes alive, the largest first; nothing if the indexes cannot be read. May block."""
        try:
            return self._runner.live.holders()
        except OMSRuntimeException:
            return []

    def has_messages_in_flight(self) -> bool:
        """Whether consumers, other than routes, hold messages that they have not settled."""
        with self._runner.lock:
            return any(not lease.group.is_route for lease in self._runner.engine.leases.values())

    def queue_ids(self) -> dict[str, int]:
        """Return the id of each queue by its full name, oldest first."""
        with self._runner.lock:
            return {queue.name: queue.id for queue in self._runner.engine.queues.values()}

    def queue(self, name: str) -> QueueFigures | None:
        """Return a queue's figures; None if it was deleted."""
        with self._runner.lock:
            queue = self._runner.engine.queues.get(name)
            if queue is None:
                return None

            extents = backlog.extents_of(queue)
            size_bytes = sum(extent.size_bytes(self._runner.contents.size) for extent in extents)
            refused = backlog.refused_by(self._runner.engine, name)
            return QueueFigures(
                queue.id,
                name,
                queue.config,
                sum(each.visible - each.start - each.holes for each in queue.partitions),
                sum(each.pending for each in queue.delayed_partitions.values()),
                sum(each.end for each in queue.partitions),
                books.queue_counts(queue),
                Backlog(sum(extent.messages for extent in extents), size_bytes, refused),
                queue.namespace if backlog.counts_for_namespace(queue) else None,
            )

    def namespaces(self, queues: Iterable[QueueFigures]) -> list[NamespaceInfo]:
        """Describe all namespaces, given the figures of all queues."""
        messages = Counter[str | None]()
        size_bytes = Counter[str | None]()
        for queue in queues:
            messages[queue.namespace] += queue.backlog.messages
            size_bytes[queue.namespace] += queue.backlog.bytes

        engine = self._runner.engine
        with self._runner.lock:
            return [
                NamespaceInfo(name, config, Backlog(messages[name], size_bytes[name], backlog.refused_by(engine, name)))
                for name, config in engine.namespaces.items()
            ]

    def offsets(self, name: str) -> list[tuple[int, int]]:
        """Return `QueueInfo.offsets` of a queue; empty if it was deleted."""
        with self._runner.lock:
            queue = self._runner.engine.queues.get(name)
            return [] if queue is None else [(each.start, each.visible) for each in queue.partitions]

    def newest_batch(self, name: str) -> Delivery | None:
        """Read the last batch of a queue's first partition; None if that is empty.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.SERVICE_NOT_AVAILABLE`.
        """
        return Browser(self._runner).read_before(name, 0, sys.maxsize)

    def age(self, store_ms: int) -> float:
        """Return the seconds since a store time."""
        return max(self._runner.clock.now_ms() - store_ms, 0) / 1000

    def groups[T](self, record: Callable[[GroupCounts], T], others: T) -> Iterator[tuple[T, Unsettled]]:
        """Yield for each group, oldest first, what `record` returns for its counts, and its backlog.

        `record` runs under the store's lock, so it never sees a group after `deleting` has. The groups for which it
        returns `others` are reported together, so only the greatest of their ages is exact.
        """
        runner = self._runner
        with runner.lock:
            groups = list(runner.engine.groups.values())
        now_ms, resting = runner.clock.now_ms(), _Resting(runner.contents)
        for group in groups:
            read_holes(runner, group)
            with runner.lock:
                if group.id not in runner.engine.groups:
                    continue
                recorded = record(_counts(group, self._counters.by_group[group.id]))
                if recorded == others and group.throttle is None and group.is_at_rest():
                    unsettled = resting.backlog(group, now_ms)
                else:
                    info = describe_group(group, runner.contents)
                    age = 0.0 if info.oldest_ms is None else max(now_ms - info.oldest_ms, 0) / 1000
                    unsettled = Unsettled(
                        info.lag, info.in_flight, info.retrying, age, info.paused, info.rate_limit or 0.0
                    )
            yield recorded, unsettled

    def services(self, with_jobs: Container[str]) -> Iterator[Service]:
        """Yield how each group is served, oldest first, and then each queue that waits for its first group.

        `with_jobs` are the queues with jobs, which need a group whatever their settings.
        """
        runner = self._runner
        consumers = Counter(runner.consumers.values())
        with runner.lock:
            groups = [group for group in runner.engine.groups.values() if not _only_tracks_redrives(group)]
            unjoined = [queue for queue in runner.engine.queues.values() if not queue.groups]

        for group in groups:
            with runner.lock:
                if runner.engine.groups.get(group.id) is not group:
                    continue
                since_ms = ready.ready_since_ms(runner.engine, group, runner.contents, runner.clock.now_ms())

            count = 1 if group.is_route else consumers[group.id]
            yield Service(group.queue.name, group.name, group.config.broadcast, self._waited(since_ms), count)

        for queue in unjoined:
            with runner.lock:
                needs_group = queue.name in with_jobs or awaits_first_group(queue)
                if runner.engine.queues.get(queue.name) is not queue or not needs_group:
                    continue
                since_ms = ready.first_stored_ms(queue, runner.contents)

            yield Service(queue.name, None, False, self._waited(since_ms), 0)

    def _waited(self, since_ms: int | None) -> float:
        return 0.0 if since_ms is None else self.age(since_ms)


def _only_tracks_redrives(group: Group) -> bool:
    """Return whether a group only records which dead letters were sent back. The others do not wait for it."""
    return group.name == REDRIVE_GROUP and group.queue.name.endswith(DEAD_LETTER_SUFFIX)


class _Resting:
    """Measures many groups at rest, such as abandoned ones, with few reads of the index. Used under the lock."""

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self._lowest: dict[int, int] = {}
        self._lags: dict[tuple[int, int], int] = {}

    def backlog(self, group: Group, now_ms: int) -> Unsettled:
        """A group's lag, and its age where it is behind all groups before it."""
        total = age_ms = 0
        for cursor in group.cursors:
            partition, offset = cursor.partition, cursor.next
            lag = partition.visible - offset
            if partition.reserved:
                lag = lag_of(group, cursor, self._contents)
            elif offset < partition.compacted or offset < partition.transactions.end:
                lag = self._without_holes(group, cursor)
            if lag > 0:
                total += lag
                if offset < self._lowest.get(partition.id, sys.maxsize):
                    self._lowest[partition.id] = offset
                    age_ms = max(age_ms, now_ms - self._contents.store_ms(partition.id, offset))
        return Unsettled(total, 0, 0, age_ms / 1000, False, 0.0)

    def _without_holes(self, group: Group, cursor: Cursor) -> int:
        if (key := (cursor.partition.id, cursor.next)) not in self._lags:
            self._lags[key] = lag_of(group, cursor, self._contents)
        return self._lags[key]


def _counts(group: Group, count: Count) -> GroupCounts:
    names = group.id, group.queue.name, group.name
    return GroupCounts(*names, group.config.broadcast, books.group_counts(group), count.received, count.redelivered)
