"""Limits on the backlog of a queue or a namespace.

The backlog of a partition is what its slowest group has not settled, or all that waits for its first group. Delayed
messages count as well. A send is refused while a limit is reached, and is otherwise taken whole, so a large send cannot
starve behind small ones.

Each queue or namespace with a limit has a `Gauge`. Those without one pay nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from openmessaging.broker.books import holes_from
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.driver.settings import has_backlog_limits
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.queue_content import holds_work

if TYPE_CHECKING:
    from openmessaging.broker.state import State
    from openmessaging.broker.stored import Contents

type Size = Callable[[int, int, int], int]
"""Returns the bytes of a partition's batches between two offsets."""


class Gauge:
    """Tracks the size of the backlog of a queue or a namespace that has limits. It is kept only in memory.

    `messages` and `bytes` are upper bounds. Sends raise them at once, but a partition is only measured again when they
    reach a limit, and only if it has changed. So neither a send below the limit nor a flood of refused ones reads the
    index, however many queues the namespace has.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        """The name of the namespace, or the full name of the queue."""
        self.max_messages: int | None = None
        self.max_bytes: int | None = None
        self.messages = 0
        self.bytes = 0
        self.refused = 0
        """The number of messages that it has refused."""

        self.changed: set[Partition] = set()
        """The partitions that have changed since they were measured."""
        self._measured: dict[Partition, tuple[int, int]] = {}
        self._largest: Partition | None = None
        """A partition whose backlog was the largest when it was measured, to name in a refusal."""
        self._unmeasured_messages = 0
        self._unmeasured_bytes = 0
        self._may_be_too_low = False

    def configure(self, config: dict[str, Any]) -> None:
        """Take the limits from the settings of the queue or namespace."""
        self.max_messages = config.get("max_backlog")
        self.max_bytes = config.get("max_backlog_bytes")

    def add(self, partition: Partition, messages: int, size_bytes: int) -> None:
        """Count a batch that was stored."""
        self.messages += messages
        self.bytes += size_bytes
        self._unmeasured_messages += messages
        self._unmeasured_bytes += size_bytes
        self.changed.add(partition)

    def doubt(self, partitions: Iterable[Partition]) -> None:
        """Make the next send recount these partitions. A backlog can also grow without a send, as after a seek."""
        self.changed.update(partitions)
        self._may_be_too_low = True

    def forget(self, partitions: Iterable[Partition]) -> None:
        """Stop counting partitions."""
        for partition in partitions:
            self.changed.discard(partition)
            self._replace(partition, 0, 0)

        self._may_be_too_low = True  # This also clears their batches that were not measured.

    def is_full(self, contents: Contents) -> bool:
        """Return whether the backlog has reached a limit."""
        if self._may_be_too_low or self._has_reached_limit():
            self._measure_changes(contents)
        return self._has_reached_limit()

    def refusal(self) -> OMSRuntimeException:
        """Return the error for a send while the backlog is at a limit."""
        kind = "queue" if "://" in self.name else "namespace"
        if self.max_messages is not None and self.messages >= self.max_messages:
            field = "max_backlog"
            use = f"it has {self.messages:,} unsettled messages, and its {field} is {self.max_messages:,}"
        else:
            field = "max_backlog_bytes"
            use = f"its unsettled messages take {self.bytes:,} bytes, and its {field} is {self.max_bytes:,}"

        text = f"the {kind} {self.name} is full: {use}"
        if self._largest is not None:
            text += f". Some {_whereabouts(self._largest)}"

        step = f"Try again when its consumers have caught up, or ask for a higher {field}"
        return error(Code.STORAGE_SERVICE_BUSY, text, next_step=step, field=field, kind=ErrorKind.QUEUE_FULL)

    def _has_reached_limit(self) -> bool:
        if self.max_messages is not None and self.messages >= self.max_messages:
            return True
        return self.max_bytes is not None and self.bytes >= self.max_bytes

    def _measure_changes(self, contents: Contents) -> None:
        for partition in self.changed:
            extent = extent_of(partition)
            size_bytes = 0 if self.max_bytes is None else extent.size_bytes(contents.size)
            self._replace(partition, extent.messages, size_bytes)

        self.messages -= self._unmeasured_messages
        self.bytes -= self._unmeasured_bytes
        self._unmeasured_messages = self._unmeasured_bytes = 0
        self.changed.clear()
        self._may_be_too_low = False

        if self._largest not in self._measured:
            self._largest = max(self._measured, key=self._measured.__getitem__, default=None)

    def _replace(self, partition: Partition, messages: int, size_bytes: int) -> None:
        messages_before, bytes_before = self._measured.pop(partition, (0, 0))
        self.messages += messages - messages_before
        self.bytes += size_bytes - bytes_before
        if messages:
            self._measured[partition] = messages, size_bytes

        if self._largest in self._measured and (messages, size_bytes) > self._measured[self._largest]:
            self._largest = partition


def _whereabouts(partition: Partition) -> str:
    """Name the queue and the consumer group that hold a partition's backlog, for an error message."""
    queue = partition.queue
    if isinstance(partition, DelayedPartition):
        return f"are delayed in {queue.name}"
    if not queue.groups:
        return f"wait in {queue.name}, which has no group"

    slowest = max(queue.groups.values(), key=lambda group: group.cursors[partition.number].unsettled())
    return f"wait in {queue.name} for the group {slowest.name}"


class Extent(NamedTuple):
    """The backlog of a partition: `pending` messages from `floor` to `unread`, and all from there to `end`."""

    partition_id: int
    floor: int
    unread: int
    end: int
    pending: int
    messages: int
    holes: int

    def size_bytes(self, size: Size) -> int:
        """Return the stored size of the backlog. This reads the index, but needs no lock."""
        if not self.messages:
            return 0

        unread_bytes = size(self.partition_id, self.unread, self.end)
        if not self.pending:
            return unread_bytes

        # The pending messages lie between settled ones, so each is taken to have the average size of them all.
        stored = max(self.unread - self.floor - self.holes, self.pending)
        return unread_bytes + size(self.partition_id, self.floor, self.unread) * self.pending // stored


def extent_of(partition: Partition) -> Extent:
    """Find the backlog of a partition."""
    if isinstance(partition, DelayedPartition):
        floor, unread, pending = partition.floor, partition.end, partition.pending
    elif partition.queue.groups:
        cursors = (group.cursors[partition.number] for group in partition.queue.groups.values())
        slowest = max(cursors, key=lambda cursor: cursor.unsettled())
        floor, unread, pending = slowest.floor(), slowest.next, slowest.pending.size
    else:
        floor, unread, pending = partition.unclaimed, partition.unclaimed, 0

    messages = pending + partition.end - unread - holes_from(partition, unread)
    return Extent(partition.id, floor, unread, partition.end, pending, messages, partition.holes)


def extents_of(queue: Queue) -> list[Extent]:
    """Find the backlogs of a queue's partitions, leaving out the empty ones."""
    return [extent for extent in map(extent_of, queue.all_partitions()) if extent.messages]


def refused_by(state: State, name: str) -> int:
    """Return the number of messages that the limits of a queue or a namespace have refused."""
    gauge = state.gauges.get(name)
    return 0 if gauge is None else gauge.refused


def counts_for_namespace(queue: Queue) -> bool:
    """Return whether a queue is part of its namespace's backlog.

    Dead letters and the records of jobs are not, since working off the namespace would not make them fewer. Nor is a
    log or a table without a consumer, such as the checkpoints and replies that consumers write in order to go on.
    """
    if not holds_work(queue.name):
        return False
    if not queue.keeps_settled:
        return True

    if queue.topic is not None:  # Kafka's producers create such logs by themselves, and its consumers take no leases.
        return not queue.compact or bool(queue.groups)
    return any(group.has_leased or not group.is_bookmark() for group in queue.groups.values())


def follow_namespace(state: State, namespace: str) -> None:
    """Apply a namespace's current limits to all of its queues."""
    _configure(state, namespace, state.namespaces.get(namespace, {}))
    for queue in state.queues.values():
        if queue.namespace == namespace:
            follow_queue(state, queue)


def follow_queue(state: State, queue: Queue) -> None:
    """Update which limits apply to a queue, after its settings or its consumer groups have changed."""
    own = _configure(state, queue.name, queue.config)
    is_shared = queue.namespace in state.gauges and counts_for_namespace(queue)
    shared = state.gauges[queue.namespace] if is_shared else None
    gauges = tuple(gauge for gauge in (own, shared) if gauge is not None)
    if not gauges and not queue.gauges:
        return

    partitions = queue.all_partitions()
    for gauge in queue.gauges:
        if gauge not in gauges:
            gauge.forget(partitions)
    for gauge in gauges:
        gauge.doubt(partitions)

    queue.gauges = gauges
    for delayed in queue.delayed_partitions.values():
        delayed.queue.gauges = gauges


def forget_queue(state: State, queue: Queue) -> None:
    """Stop counting a deleted queue's messages towards any limit."""
    state.gauges.pop(queue.name, None)
    for gauge in queue.gauges:
        gauge.forget(queue.all_partitions())


def _configure(state: State, name: str, config: dict[str, Any]) -> Gauge | None:
    if not has_backlog_limits(config):
        state.gauges.pop(name, None)
        return None

    gauge = state.gauges.get(name)
    if gauge is None:
        gauge = state.gauges[name] = Gauge(name)
    gauge.configure(config)
    return gauge


def check_room(state: State, contents: Contents, name: str, messages: int, exempt: Sequence[Gauge] = ()) -> None:
    """Refuse new messages for a queue that is full, or whose namespace is. The queue need not exist yet.

    The limits in `exempt` do not apply. A route or a window job passes those that count its own input, since a full
    namespace could otherwise never drain.

    Raises `Code.STORAGE_SERVICE_BUSY` with `ErrorKind.QUEUE_FULL`.
    """
    for gauge in _gauges_for(state, name, exempt):
        if gauge.is_full(contents):
            gauge.refused += messages
            raise gauge.refusal()


def room_for(state: State, contents: Contents, names: Iterable[str], wanted: int, exempt: Sequence[Gauge] = ()) -> int:
    """Return how many of the `wanted` messages the broker may move to each of some queues. Raises as `check_room`."""
    for name in names:
        check_room(state, contents, name, 0, exempt)
        for gauge in _gauges_for(state, name, exempt):
            if gauge.max_messages is not None:
                wanted = min(wanted, gauge.max_messages - gauge.messages)

    return wanted


def _gauges_for(state: State, name: str, exempt: Sequence[Gauge]) -> tuple[Gauge, ...]:
    queue = state.queues.get(name)
    if queue is not None:
        gauges = queue.gauges
    else:
        shared = state.gauges.get(name.partition("://")[0]) if holds_work(name) else None
        gauges = () if shared is None else (shared,)

    if not exempt:
        return gauges
    return tuple(gauge for gauge in gauges if gauge not in exempt)
