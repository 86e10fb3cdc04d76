"""Administration of a running store: namespaces, queues, groups, delayed messages and schedules."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from openmessaging.broker import backlog, books, holes
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import DeleteGroup, DeleteQueue, Entry, Retry, Seek, Throttle, Trim, needs_newest_format
from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.jobs import dropping, purging
from openmessaging.broker.jobs.queues import purge_tables
from openmessaging.broker.maintenance.gil_yield import GilYield
from openmessaging.broker.maintenance.statistics import QueueTotals, totals
from openmessaging.broker.queue import Queue
from openmessaging.broker.receiving import deadlines
from openmessaging.broker.replay.history import checked
from openmessaging.broker.routes.admin import RouteAdmin
from openmessaging.broker.runner import Runner
from openmessaging.broker.state import Contents
from openmessaging.broker.timers import delays, schedules
from openmessaging.filters import compile_condition
from openmessaging.model.driver.schedule import ScheduleInfo, ScheduleSpec
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument
from openmessaging.model.spi import Backlog, DelayedInfo, GroupInfo, NamespaceInfo, QueueInfo, SubscriptionSpec
from openmessaging.storage.index import IndexDamaged

_READ_POSITION = re.compile(r"read:([0-9]{1,9}):([0-9]{1,18}):(.+)")
"""The partition, offset and history of a reader of pages."""
_PAGE = 250
"""Delayed messages and schedules are listed in pages of this size, so that other clients can run in between."""

_Decide = Callable[[Engine, int], Entry]


class Admin(RouteAdmin):
    """Resource operations on a runner; each change returns once it is durable."""

    outdated_nodes: Callable[[], Sequence[str]] = tuple
    """Returns the nodes of a cluster that run an earlier release."""
    nodes_without_limits: Callable[[], Sequence[str]] = tuple
    """Returns the nodes of a cluster that could not read the limits of tasks."""
    nodes_without_backlog_limits: Callable[[], Sequence[str]] = tuple
    """Returns the nodes of a cluster that could not read a limit on a backlog."""

    # ---- namespaces and queues -----------------------------------------------------------------------------------

    def create_namespace(self, name: str) -> None:
        """Create a namespace. Raises `Code.NAMESPACE_ALREADY_EXISTS` if it exists."""
        self.runner.change(lambda engine, now_ms: engine.decide_create_namespace(now_ms, name))

    def delete_namespace(self, name: str) -> None:
        """Delete a namespace.

        Raises `Code.NAMESPACE_NOT_FOUND` if it is missing, `Code.BAD_REQUEST` if it has queues.
        """
        self.runner.change(lambda engine, now_ms: engine.decide_delete_namespace(now_ms, name))

    def update_namespace(self, name: str, config: dict[str, Any]) -> None:
        """Change a namespace's settings. Raises as `Engine.decide_update_namespace`."""
        self._change_settings(lambda engine, now_ms: engine.decide_update_namespace(now_ms, name, config))

    def describe_namespace(self, name: str) -> NamespaceInfo:
        """Describe a namespace. Raises `Code.NAMESPACE_NOT_FOUND` if it is missing."""
        extents: list[backlog.Extent] = []
        for queue_name in self.list_queues(name):
            with self.runner.lock:  # one queue at a time, to keep other callers running
                queue = self.runner.engine.queues.get(queue_name)
                if queue is not None and backlog.counts_for_namespace(queue):
                    extents += backlog.extents_of(queue)

        def look(engine: Engine) -> tuple[dict[str, Any], int]:
            engine.check_namespace(name)
            return dict(engine.namespaces[name]), backlog.refused_by(engine, name)

        config, refused = self.runner.read(look)
        return NamespaceInfo(name, config, self._backlog(extents, refused))

    def _change_settings(self, decide: Callable[[Engine, int], Entry | None]) -> None:
        """Apply a change of settings, unless it sets a limit that a node of the cluster could not read."""
        outdated = self.nodes_without_backlog_limits()

        def readable_by_all(engine: Engine, now_ms: int) -> Entry | None:
            entry = decide(engine, now_ms)
            if outdated and entry is not None and any(map(needs_newest_format, entry.operations)):
                reason = f"a limit on the backlog would stop the nodes of an earlier release: {', '.join(outdated)}"
                raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step="Upgrade them first")
            return entry

        self.runner.change(readable_by_all)

    def list_namespaces(self) -> list[str]:
        """Names, sorted."""
        return self.runner.read(lambda engine: sorted(engine.namespaces))

    def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue.

        Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists, `Code.NAMESPACE_NOT_FOUND` if its namespace is missing.
        """
        self._change_settings(lambda engine, now_ms: engine.decide_create_queue(now_ms, name, partitions, config))

    def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings. Raises as `Engine.decide_update_queue`."""
        if config.get("filter"):
            compile_condition(config["filter"])  # outside the lock: it may import the parser
        self._change_settings(lambda engine, now_ms: engine.decide_update_queue(now_ms, name, config))

    def delete_queue(self, name: str) -> None:
        """Delete a queue. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""
        runner = self.runner
        partitions: list[int] = []
        trims: list[Trim] = []

        def decide(engine: Engine, now_ms: int) -> Entry:
            queue = engine.queue(name)
            partitions[:] = [partition.id for partition in queue.all_partitions()]
            trims[:] = purge_tables(engine, name)
            return Entry(now_ms, (*trims, *engine.decide_delete_queue(now_ms, name).operations))

        self._change_ending_leases(decide, partial(purging.purge, runner, name, keeps_records=False))
        self._after_purge(trims)
        with runner.lock:
            runner.readers.fire(partitions)  # so that they see the deletion
            for partition_id in partitions:
                runner.indexes.drop(partition_id)

    def purge_queue(self, name: str) -> int:
        """Drop all messages, with the notes and cancellations of their jobs; returns how many.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        trims: list[Trim] = []
        starts: dict[int, int] = {}
        ends: dict[int, int] = {}

        def decide(engine: Engine, now_ms: int) -> Entry:
            queue = engine.queue(name)
            for partition in queue.partitions:
                starts.setdefault(partition.id, partition.start + partition.holes)
            for delayed in queue.delayed_partitions.values():
                starts.setdefault(delayed.id, delayed.end - delayed.pending)

            entry = engine.decide_purge(now_ms, name)
            trims[:] = [operation for operation in entry.operations if isinstance(operation, Trim)]
            trims.extend(purge_tables(engine, name))
            ends.update((trim.partition_id, engine.partitions[trim.partition_id].stable_end) for trim in trims)
            return Entry(now_ms, trims)

        self._change_ending_leases(decide, partial(purging.purge, self.runner, name))

        # Only durable messages can be trimmed. That has spared any that was being moved, such as one that had just
        # fallen due. It is durable now.
        whole = [Trim(trim.partition_id, ends[trim.partition_id], trim.reason) for trim in trims]
        if whole != trims:
            dropping.apply(self.runner, lambda _, now_ms: Entry(now_ms, whole))

        self._after_purge(whole)
        return sum(trim.start - starts[trim.partition_id] for trim in whole if trim.partition_id in starts)

    def _change_ending_leases(self, decide: _Decide, change: Callable[[_Decide], None] | None = None) -> None:
        """Apply a purge, a seek or a deletion. If it would drop many jobs or end many leases, that is done in steps.

        The messages of those leases stay invisible until the deadline, so a crash in between loses none and counts no
        attempt. Each step is applied with `change`, by default `dropping.apply`.
        """
        dropping.take_steps(self.runner, decide)

        change = change or partial(dropping.apply, self.runner)
        is_done = False

        def decide_step(engine: Engine, now_ms: int) -> Entry:
            nonlocal is_done
            entry = decide(engine, now_ms)
            leases = (lease for cursor in _emptied_cursors(engine, entry) for lease in cursor.leases.values())
            batch = list(islice(leases, deadlines.AT_ONCE))

            is_done = len(batch) < deadlines.AT_ONCE
            if is_done:
                return entry
            return Entry(now_ms, [Retry(lease.id, None, lease.deadline_ms, counted=False) for lease in batch])

        while not is_done:
            change(decide_step)

    def _after_purge(self, trims: list[Trim]) -> None:
        for trim in trims:
            self.runner.indexes.trim(trim.partition_id, trim.start)
        with self.runner.lock:
            self.runner.job_waiters.wake_all()

    def list_queues(self, namespace: str) -> list[str]:
        """Full names, sorted. Raises `Code.NAMESPACE_NOT_FOUND` when the namespace is missing."""

        def look(engine: Engine) -> list[str]:
            engine.check_namespace(namespace)
            return sorted(name for name in engine.queues if name.startswith(f"{namespace}://"))

        return self.runner.read(look)

    def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""
        return self.runner.read(lambda engine: self._describe_locked(engine.queue(name)))()

    def describe_queues(self, namespace: str) -> list[QueueInfo]:
        """All queues of a namespace, by name. Raises `Code.NAMESPACE_NOT_FOUND` when it is missing."""
        found: list[QueueInfo] = []
        for name in self.list_queues(namespace):
            with self.runner.lock:  # one queue at a time, to keep other callers running
                queue = self.runner.engine.queues.get(name)
                if queue is None:
                    continue
                finish = self._describe_locked(queue)
            found.append(finish())
        self.runner.confirm_leadership()
        return found

    def _describe_locked(self, queue: Queue) -> Callable[[], QueueInfo]:
        """Describe a queue. Call the result without the lock, since it reads the index for the size of the backlog."""
        info = describe_queue(queue)
        extents = backlog.extents_of(queue)
        refused = backlog.refused_by(self.runner.engine, queue.name)
        return lambda: msgspec.structs.replace(info, backlog=self._backlog(extents, refused))

    def _backlog(self, extents: Sequence[backlog.Extent], refused: int) -> Backlog:
        messages = sum(extent.messages for extent in extents)
        size_bytes = sum(extent.size_bytes(self._size) for extent in extents)
        return Backlog(messages, size_bytes, refused)

    def _size(self, partition_id: int, start: int, end: int) -> int:
        runner = self.runner
        try:
            return runner.indexes.size(partition_id, start, end).bytes
        except IndexDamaged:
            with runner.lock:
                if partition_id in runner.engine.partitions:
                    runner.contents.repair(partition_id)
            return runner.indexes.size(partition_id, start, end).bytes

    def totals(self) -> list[QueueTotals]:
        """Stored, settled and pending message counts per queue."""
        with self.runner.lock:
            return totals(self.runner.engine.queues.values())

    def ensure_queue(self, name: str) -> int:
        """Return a queue's partition count, creating the queue if `auto_create` is on.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND`.
        """
        engine = self.runner.engine
        queue = engine.queues.get(name)
        if queue is None:
            self.runner.change(lambda engine, now_ms: engine.decide_require_queue(now_ms, name))
            queue = engine.queue(name)
        return queue.count

    # ---- delayed messages ----------------------------------------------------------------------------------------

    def cancel_delayed(self, name: str, message_id: str) -> bool:
        """Cancel a delayed message; False if it is too late.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for an invalid id.
        """
        return self._changed(lambda engine, now_ms: delays.decide_cancel(engine, now_ms, name, message_id))

    def reschedule_delayed(self, name: str, message_id: str, due_ms: int) -> bool:
        """Change a delayed message's due time. Returns and raises as `cancel_delayed`."""
        return self._changed(lambda engine, now_ms: delays.decide_reschedule(engine, now_ms, name, message_id, due_ms))

    def list_delayed(self, name: str, maximum: int) -> list[DelayedInfo]:
        """List up to `maximum` delayed messages of a queue. Raises `Code.DESTINATION_NOT_FOUND`."""
        found: list[DelayedInfo] = []
        positions: dict[int, int] = {}

        def next_page(engine: Engine) -> list[DelayedInfo]:
            return delays.delayed(engine, name, min(maximum - len(found), _PAGE), positions)

        while True:
            page = self.runner.read(next_page)
            found += page
            if len(page) < _PAGE:
                return found

    def find_delayed(self, name: str, message_id: str) -> DelayedInfo | None:
        """Describe a delayed message; None if it is not pending.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for an invalid id.
        """
        return self.runner.read(lambda engine: delays.find(engine, name, message_id))

    def _changed(self, decide: Callable[[Engine, int], Entry | None]) -> bool:
        """Fire due timers, then apply a decision; return whether it produced an entry."""
        with self.runner.lock:
            self.runner.tick_locked()
        done: list[bool] = []

        def decided(engine: Engine, now_ms: int) -> Entry | None:
            entry = decide(engine, now_ms)
            done.append(entry is not None)
            return entry

        dropping.apply(self.runner, decided)  # A delayed message that is cancelled may be a job.
        return done[0]

    # ---- schedules -----------------------------------------------------------------------------------------------

    def create_schedule(self, spec: ScheduleSpec, replace: bool) -> ScheduleInfo:
        """Create a schedule, or with `replace` change the one of its name.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND`, `Code.MESSAGE_BODY_TOO_LARGE`,
        `Code.MAXIMUM_OF_QUEUES_REACHED`, `Code.BAD_PARAMETER`.
        """
        self._changed(lambda engine, now_ms: engine.decide_create_schedule(now_ms, spec, replace))
        return self._rescheduled(spec.name)

    def pause_schedule(self, name: str, paused: bool) -> ScheduleInfo:
        """Pause or resume a schedule after sending its due messages. Raises `Code.DESTINATION_NOT_FOUND`."""
        self._changed(lambda engine, now_ms: schedules.decide_pause(engine, now_ms, name, paused))
        return self._rescheduled(name)

    def delete_schedule(self, name: str) -> None:
        """Delete a schedule after sending its due messages. Raises `Code.DESTINATION_NOT_FOUND`."""
        self._changed(lambda engine, now_ms: schedules.decide_delete(engine, now_ms, name))

    def list_schedules(self) -> list[ScheduleInfo]:
        """All schedules, by name."""
        timetable = self.runner.read(lambda engine: engine.timetable)
        names = sorted(timetable.by_name.copy())

        found: list[ScheduleInfo] = []
        for at in range(0, len(names), _PAGE):
            with self.runner.lock:
                found += [timetable.info(name) for name in names[at : at + _PAGE] if name in timetable.by_name]
        self.runner.confirm_leadership()
        return found

    def read_schedule(self, name: str) -> ScheduleSpec:
        """A schedule's definition, with its message. Raises `Code.DESTINATION_NOT_FOUND`."""
        return self.runner.read(lambda engine: schedules.named(engine, name).spec)

    def _rescheduled(self, name: str) -> ScheduleInfo:
        """Describe a changed schedule and wake maintenance, since it may be due soon."""
        with self.runner.lock:
            self.runner.alarm.on_soon()
            schedules.named(self.runner.engine, name)
            return self.runner.engine.timetable.info(name)

    # ---- groups --------------------------------------------------------------------------------------------------

    def join(self, spec: SubscriptionSpec) -> Group:
        """Return a subscription's group, creating it if missing.

        Raises `Code.DESTINATION_NOT_FOUND` if the queue may not be created, `Code.BAD_PARAMETER` for a filter that is
        invalid or differs from the group's (None accepts the group's).
        """
        text = spec.config.filter
        if text:
            compile_condition(text)  # outside the lock: it may import the parser
        self.ensure_queue(spec.destination)
        runner = self.runner
        runner.check_unassigned(spec.destination, spec.group)
        config = msgspec.structs.replace(spec.config, broadcast=spec.broadcast, filter=text or None)
        group = runner.engine.queue(spec.destination).groups.get(spec.group)
        if group is None:
            starts = self._offsets(spec.destination, spec.config.start)
            runner.change(
                lambda engine, now_ms: engine.decide_create_group(now_ms, spec.destination, spec.group, config, starts)
            )
        elif spec.update and group.config != config:
            runner.engine.routes.check_free(group.id)
            runner.change(
                lambda engine, now_ms: engine.decide_update_group(
                    now_ms, spec.destination, spec.group, msgspec.to_builtins(config)
                )
            )
        elif text is not None and config.filter != group.config.filter:
            have = f"has the filter {group.config.filter!r}" if group.config.filter else "has no filter"
            step = "Leave the filter out to use the group's, pass update=True to change it, or use another group"
            raise bad_argument(f"filter: the group {spec.group} {have}", next_step=step, field="filter")
        group = runner.engine.queue(spec.destination).groups[spec.group]
        runner.engine.routes.check_free(group.id, joining=True)
        group.condition()  # compiles the queue's filter too
        return group

    def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """All groups, or those of one queue. Raises `Code.DESTINATION_NOT_FOUND` when the queue is missing."""

        def look(engine: Engine) -> list[Group]:
            queues = engine.queues.values() if queue is None else [engine.queue(queue)]
            return [group for each in queues for group in each.groups.values()]

        found: list[GroupInfo] = []
        for group in sorted(self.runner.read(look), key=lambda group: (group.queue.name, group.name)):
            read_holes(self.runner, group)
            with self.runner.lock:  # one group at a time, to keep other callers running
                if group.id in self.runner.engine.groups:
                    found.append(describe_group(group, self.runner.contents))
        self.runner.confirm_leadership()
        return found

    def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""
        found = self.runner.engine.queues.get(queue)
        if found is not None and (described := found.groups.get(group)) is not None:
            read_holes(self.runner, described)
        return self.runner.read(lambda engine: describe_group(engine.group(queue, group), self.runner.contents))

    def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Move a group to `earliest`, `latest`, `offset:<n>`, `ts:<ms>`, or an offset per partition (None: unchanged).
        Leases on the moved partitions end.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER`.
        """
        self.runner.check_unassigned(queue, group)
        if isinstance(to, str) and (read := _READ_POSITION.fullmatch(to)):
            self._commit_read(queue, group, int(read[1]), int(read[2]), read[3])
            return
        offsets = self._offsets(queue, to) if isinstance(to, str) else to

        def decide(engine: Engine, now_ms: int) -> Entry:
            found = engine.group(queue, group)
            # Mirrors, windows and other readers without leases store their progress by moving a group to offsets.
            is_progress = not isinstance(to, str) and found.is_bookmark()
            return engine.decide_seek(now_ms, found, offsets, is_progress=is_progress)

        self._change_ending_leases(decide)

    def _commit_read(self, queue: str, group: str, partition: int, offset: int, history: str) -> None:
        """Move a group to a reader's offset, if its history holds: the call may be repeated on a restored store."""
        store_id = self.runner.store_id()

        def decide(engine: Engine, now_ms: int) -> Entry:
            found = engine.queue(queue)
            checked(history, store_id, found, partition, self.runner.contents)
            offsets = [offset if each.number == partition else None for each in found.partitions]
            return engine.decide_seek(now_ms, engine.group(queue, group), offsets, is_progress=True)

        self.runner.change(decide)

    def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause or resume a group.

        Raises `Code.DESTINATION_NOT_FOUND` if it is missing, `Code.BAD_PARAMETER` for a route's group.
        """
        return self._throttle(queue, group, lambda engine, now: engine.decide_pause_group(now, queue, group, paused))

    def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Set or remove a group's rate limit.

        Raises `Code.DESTINATION_NOT_FOUND` if it is missing, `Code.BAD_PARAMETER`.
        """
        return self._throttle(
            queue, group, lambda engine, now_ms: engine.decide_limit_group(now_ms, queue, group, rate_limit)
        )

    def _throttle(self, queue: str, group: str, decide: Callable[[Engine, int], Entry | None]) -> GroupInfo:
        self.runner.check_unassigned(queue, group)
        self.runner.flush()  # raises if the log has failed, where a `Throttle` would only be held in memory
        outdated = self.outdated_nodes()

        def readable_by_all(engine: Engine, now_ms: int) -> Entry | None:
            entry = decide(engine, now_ms)
            if entry is not None and outdated:
                reason = f"a pause or a rate limit would stop the nodes of an earlier release: {', '.join(outdated)}"
                raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step="Upgrade them first")
            return entry

        self.runner.change(readable_by_all)
        return self.describe_group(queue, group)

    def delete_group(self, queue: str, group: str) -> None:
        """Delete a group. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""
        self.runner.check_unassigned(queue, group)
        self._change_ending_leases(lambda engine, now_ms: engine.decide_delete_group(now_ms, queue, group))


def _emptied_cursors(engine: Engine, entry: Entry) -> Iterator[Cursor]:
    """Yield the cursors whose leases a purge, a seek or a deletion ends."""
    for operation in entry.operations:
        if isinstance(operation, Seek):
            yield engine.groups[operation.group_id].by_partition[operation.partition_id]
        elif isinstance(operation, DeleteGroup):
            yield from engine.groups[operation.group_id].cursors
        elif isinstance(operation, DeleteQueue):
            for group in engine.queues_by_id[operation.queue_id].groups.values():
                yield from group.cursors
        elif isinstance(operation, Trim):
            for group in engine.partitions[operation.partition_id].queue.groups.values():
                yield group.by_partition[operation.partition_id]


def describe_queue(queue: Queue) -> QueueInfo:
    """Describe a queue without its backlog. Apart from `counts`, it includes only durable messages."""
    offsets = [(partition.start, partition.visible) for partition in queue.partitions]
    messages = sum(end - start for start, end in offsets) - sum(partition.holes for partition in queue.partitions)
    priority_partitions = [(partition.base, partition.priority) for partition in queue.partitions[queue.count :]]
    delayed = sum(partition.pending for partition in queue.delayed_partitions.values())
    expired = sum(group.expired for group in queue.groups.values())
    return QueueInfo(
        queue.name,
        queue.count,
        messages,
        offsets,
        sorted(queue.groups),
        dict(queue.config),
        priority_partitions,
        delayed,
        expired,
        [
            (each.number, each.unstable_end - each.visible)
            for each in queue.partitions
            if each.unstable_end > each.visible
        ],
        books.queue_counts(queue),
    )


def read_holes(runner: Runner, group: Group) -> None:
    """Read the batches that a group's lag depends on, in short holds of the lock, so that `lag_of` need not."""
    if not any(cursor.partition.compacted for cursor in group.cursors):
        return

    pause = GilYield(runner.clock)
    pause.begin()
    while True:
        with runner.lock:
            is_gone = runner.closed or runner.engine.groups.get(group.id) is not group
            if is_gone or not holes.read_more(group, runner.contents):
                return
        pause()  # or this thread would take the lock again before a waiting one wakes


def _hidden(cursor: Cursor, contents: Contents) -> int:
    """Count the markers and aborted messages before a cursor's next message, so that a finished group has no lag."""
    partition = cursor.partition
    start = max(cursor.next, partition.compacted)
    if start >= partition.transactions.end:
        return 0
    return sum(last - first for first, last in contents.live(partition.id, start, partition.visible, 1)[1])


def lag_of(group: Group, cursor: Cursor, contents: Contents) -> int:
    """A group's lag in one partition, without the offsets that are known to have no message."""
    return group.lag_in(cursor) - holes.count(cursor, contents) - _hidden(cursor, contents)


def describe_group(group: Group, contents: Contents) -> GroupInfo:
    """Describe a group, including the store time of its oldest unsettled message."""
    floors = [cursor.floor() for cursor in group.cursors]
    behind = [
        (cursor.partition.id, floor)
        for cursor, floor in zip(group.cursors, floors, strict=True)
        if floor < cursor.partition.visible
    ]
    oldest = min((contents.store_ms(partition_id, floor) for partition_id, floor in behind), default=None)
    lag = sum(lag_of(group, cursor, contents) for cursor in group.cursors)
    throttle = group.throttle or Throttle(group.id)
    return GroupInfo(
        group.name,
        group.queue.name,
        lag,
        group.in_flight(),
        group.retrying(),
        floors,
        group.dead_letter_queue,
        oldest if lag else None,
        group.config,
        group.expired,
        throttle.paused,
        throttle.rate_limit,
        books.group_counts(group),
    )
