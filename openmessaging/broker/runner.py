"""The runner connects the engine to the log. It owns the store's lock, and wakes waiting consumers.

Every change follows one path. Under the lock, the engine decides on an entry, and the runner *stages* it: the entry is
appended to the log in memory, and applied to the state. Then the committer makes the entry durable. A send returns
after that sync. Leases and acks take effect at once, and are written with the next sync.

- `submit` and `submit_soon` run any decision, and answer when it is durable.
- `send` and `change` are the common cases of `submit`. A single sender tries `fast_path.py` first.
- `read` queries the state.
- `receive` gets leases from the engine, and their batches from `contents.py`.

The caller of a method whose name ends in `_locked` must hold the lock.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from math import inf
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from openmessaging.broker import full_disk, ranges
from openmessaging.broker.alarm import Alarm
from openmessaging.broker.applier import Applier
from openmessaging.broker.committer import Committer
from openmessaging.broker.committer import Release as Release
from openmessaging.broker.contents import Damaged, Found
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import (
    HELD_IN_MEMORY,
    AnyOperation,
    Entry,
    Lease,
    Retry,
    Settle,
    encode,
    encode_before,
    set_back,
)
from openmessaging.broker.fast_path import Attach, FastPath
from openmessaging.broker.group import Group
from openmessaging.broker.jobs import dropping
from openmessaging.broker.jobs.first_attempts import FirstAttempts
from openmessaging.broker.jobs.waiters import JobWaiters
from openmessaging.broker.maintenance.counters import GroupCounters
from openmessaging.broker.maintenance.live import LiveBytes
from openmessaging.broker.maintenance.pins import BackupPins, Views
from openmessaging.broker.maintenance.watch import MaintenanceWatch
from openmessaging.broker.queue import Partition
from openmessaging.broker.reindex import rebuild_indexes
from openmessaging.broker.stored import UNREADABLE_MS
from openmessaging.broker.timers.rewind import Rewind
from openmessaging.broker.wakeups import Place, ReceiverWakeups, Wake, Wakeups, do_nothing
from openmessaging.model.batch import Batch, BatchContinuation
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.model.spi import Delivery, Durability, OutgoingBatch, Placement
from openmessaging.storage.interface import Storage
from openmessaging.storage.log import Log
from openmessaging.system import Clock
from openmessaging.system.clock import Flag
from openmessaging.system.interrupts import run_uninterrupted

_LOG = logging.getLogger("openmessaging.store")
STALL_MS = 5_000
"""A store with a maintenance thread ticks every second. After this time without a tick, it counts as down."""
SET_BACK_MS = 500
"""A smaller backward step of the wall clock counts as a drift correction and is ignored."""
COMMIT_DELAY = 0.01
"""Seconds that acknowledgements and leases may wait for a sync to share before they get one of their own."""


class Runner:
    """Runs an engine on a log. All methods may be called from any thread.

    Args:
        storage: The log. The runner takes ownership of it.
        applier: The state with its indexes, up to date with the log.
        clock: The time source.
        durable: True for `flush=always`, where a send is answered after the sync that covers it.
    """

    replicated = False
    """Whether other nodes follow this log, and may take it over."""

    def __init__(self, storage: Storage, applier: Applier, clock: Clock, *, durable: bool) -> None:
        self.storage = storage
        self.local_log = applier.storage
        """This node's copy of `storage`; the same object without a cluster."""
        self.engine = engine = applier.engine
        self.indexes = applier.indexes
        self.contents = applier.contents
        self.contents.repair = self._repair_index_locked
        self.clock = clock
        self.durable = durable
        self.durability = Durability.FSYNC if durable else Durability.MEMORY

        self.lock = threading.Lock()
        """Guards the state. Only code in `broker/` takes it."""
        self._committer = Committer(
            storage, self.lock, self._on_durable, clock, sync=durable, replicated=self.replicated
        )
        self.start_writer = self._committer.start
        self.send_fast = FastPath(self, storage, self._committer).send if isinstance(storage, Log) else _no_fast_path
        """See `FastPath.send`."""
        self._acks: dict[int, list[int]] = {}
        """Acknowledged offsets that are not staged yet, by lease id."""

        self.receivers = ReceiverWakeups()
        """The consumers that wait for messages, by group id."""
        engine.awaited = self.receivers.waiting
        self.readers = Wakeups()
        """The readers without a group that wait for messages, by partition id."""
        self.first_attempts = FirstAttempts()
        self.job_waiters = JobWaiters(self.contents, self.readers)
        self.job_index = applier.job_index
        self.job_index.runner = self
        self.assigned: set[tuple[str, str]] = set()
        """(queue, group) of the groups whose partitions are assigned to Kafka consumers."""

        self.live = LiveBytes(engine, self.indexes, self.lock)
        self.rewriting: dict[int, int] = {}
        """The log index at which each running pass of maintenance began, by partition id."""
        self.rewritten_bytes = 0
        """Bytes of the batches that maintenance has appended again."""
        self.maintenance_watch = MaintenanceWatch(clock)
        self._deliveries_wait = False
        self.views = Views()
        self.backup_pins = BackupPins()
        self.reclaiming = threading.Lock()
        """Held while segments are deleted, so that no backup starts meanwhile. Acquired before `lock`."""
        self.counters: GroupCounters | None = None
        """Delivery metrics per group, if enabled."""
        self.consumers: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        """The id of the group of each open subscription, for metrics."""

        self.commit_at = inf
        """Monotonic time at which maintenance syncs the staged entries that no caller waits for."""
        self.maintenance_due = Flag()
        """Wakes the maintenance thread."""
        self.polled = False
        """Whether that thread polls every `COMMIT_DELAY` instead of being woken. It does under traffic, where the GIL
        contention of a wake-up would cost the caller more than staging its entry."""

        self.alarm = Alarm(engine)
        self._rewind: Rewind | None = None
        self._clock_offset_ms = -inf
        """Wall clock minus monotonic clock at the last tick."""
        self._stalled_ms = clock.now_ms() + STALL_MS
        """The store counts as stalled if the next tick comes after this time."""
        self.on_stall: Callable[[int, int], object] | None = None
        """Called by the first tick after a stall, before any lease expires, with the stall's start and end in ms."""
        self.before_expiry: Iterator[bool] | None = None
        """Each tick runs one step of this work, and no lease expires until it has finished."""

        self._dirty = False
        """Whether a sync is scheduled for entries or acks that no caller waits for."""
        self._acks_buffered = False
        """Whether acks have waited in `_acks` since the last `commit_dirty`, so that a sync may have missed them."""

        self.closed: OMSRuntimeException | None = None
        """The error that calls raise once the store is closed."""
        self._lost_acks_error: OMSRuntimeException | None = None
        """Why `shut` could not store the buffered acks."""
        self._recovered_from: BaseException | None = None
        """The last interruption that was recovered from."""

        self.store_id: Callable[[], str] = str
        """Returns the id of the store or its cluster, which a restore changes. The first call may write a file."""
        self.rebuild_state: Callable[[Runner], None] = _cannot_rebuild
        """Rebuilds the engine's state from the log. Called under the lock, on any thread."""

    # ---- decisions and reads -------------------------------------------------------------------------------------

    def submit[T](self, decide: Callable[[], T | None]) -> T | None:
        """Run a decision under the lock, and return its result once it is as durable as a send.

        `decide` stages its entries with the `…_locked` methods. It returns None if there is nothing to wait for, and
        its exceptions are passed on.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk has failed.
        """
        try:
            return self._committer.commit(decide)
        except OMSRuntimeException as refusal:
            self.confirm_leadership(refusal)
            raise

    def submit_soon(self, decide: Callable[[], bool | None], done: Release, *, inline: bool = True) -> bool:
        """Run a decision like `submit`, for a caller that must not block.

        Args:
            decide: Stages entries, and returns whether there is something to wait for.
            done: Called later, from any thread, if this method returns False.
            inline: Whether the caller may write the log itself, if the disk is idle and fast.

        Returns:
            True if the entries are already durable.
        """
        may_write_here = inline and (not self.durable or self._committer.disk_is_fast)
        return self._committer.commit_soon(decide, done, here=may_write_here)

    def change(self, decide: Callable[[Engine, int], Entry | None]) -> None:
        """Decide and apply one entry, and wait until it is on disk, whatever the flush mode."""
        try:
            with self.lock:
                self.settle_acks_locked()
                entry = decide(self.engine, self.clock.now_ms())
                index = self.stage_locked(entry) if entry and entry.operations else None
        except OMSRuntimeException as refusal:
            self.confirm_leadership(refusal)
            raise

        if index is None:
            self.confirm_leadership()
        else:
            self.flush()

    def read[T](self, look: Callable[[Engine], T]) -> T:
        """Call a function with the engine under the lock, and return its result.

        Raises `Code.SERVICE_NOT_AVAILABLE` if the store is closed.
        """
        try:
            with self.lock:
                self.tick_locked()
                found = look(self.engine)
        except OMSRuntimeException as refusal:
            self.confirm_leadership(refusal)
            raise

        self.confirm_leadership()
        return found

    def set_auto_create(self, enabled: bool) -> None:
        """Choose whether missing queues are created on first use."""
        with self.lock:
            self.engine.limits = replace(self.engine.limits, auto_create=enabled)

    def confirm_leadership(self, refusal: OMSRuntimeException | None = None) -> None:
        """Block until this node may give an answer or a refusal that is based on its state.

        A single node always may. The runner of a cluster's leader overrides this method.
        """

    def stage_confirmation_locked(self) -> bool:
        """Confirm the leadership within a decision of `submit_soon`. Return whether to wait for `done`."""
        return False

    def flush(self) -> None:
        """Return once everything staged so far is on disk, whatever the flush mode.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk has failed.
        """
        if not self.durable:
            self.write_back()  # most of the sync, without blocking senders as the commit below does
        self._committer.commit(self._stage_flush_locked, sync=True)

    def _stage_flush_locked(self) -> bool | None:
        """Stage the buffered acks. Return None if there is nothing to sync."""
        self.settle_acks_locked()
        failure = self._committer.failure or self._lost_acks_error
        if failure is not None:
            raise failure

        needs_sync = min(self.storage.durable_index(), self.engine.durable) < self.storage.max_index()
        return True if needs_sync else None

    def write_through(self, done: Release) -> bool:
        """Write the staged leases and acks, so that they outlive this process.

        This is done before they are confirmed to another process. It needs no sync, and does not wait for a log that
        has failed. `done` and the result are as in `submit_soon`.

        Raises `Code.SERVICE_NOT_AVAILABLE` if the store is closed.
        """
        try:
            return self._committer.commit_soon(self._stage_write_locked, done, write_only=True)
        except OMSRuntimeException:
            if self.closed or self.failure is None:
                raise
            return True

    def _stage_write_locked(self) -> bool:
        if self.closed:
            raise self.closed
        self.settle_acks_locked()
        return self._committer.failure is None

    # ---- the log's health ----------------------------------------------------------------------------------------

    @property
    def failure(self) -> OMSRuntimeException | None:
        """The error that made the log read-only."""
        return self._committer.failure

    @property
    def current_flush(self) -> object | None:
        """A value that differs for each flush of the log; None while none runs."""
        writer = self._committer.writer
        return None if writer is None else (writer, self._committer.answered)

    def observe_flushes(self, observe: Callable[[float], object]) -> None:
        """Report the duration of each flush, in seconds."""
        self._committer.observe = observe

    def write_back(self) -> None:
        """Sync written data without blocking senders, to shorten the next sync. An error shows in `failure`."""
        self._committer.write_back()

    # ---- sending -------------------------------------------------------------------------------------------------

    def send(self, batches: Sequence[OutgoingBatch], timeout: float = -1) -> list[Placement]:
        """Store batches in one entry, and block until they are as durable as the returned placements say.

        `timeout` is the number of seconds to wait for the disk. A negative value means no limit.

        Raises:
            OMSDestinationException: The queue or its namespace does not exist.
            OMSTimeOutException: The disk did not answer in time.
            OMSRuntimeException: The disk is full or has failed (`Code.STORAGE_SERVICE_ERROR`), or the store is closed
                (`Code.SERVICE_NOT_AVAILABLE`).
        """
        try:  # This is `submit`, inlined to save a closure and a call per message.
            return self._committer.commit(self.stage_send_locked, batches, timeout=timeout) or []
        except OMSRuntimeException as refusal:
            self.confirm_leadership(refusal)
            raise

    def send_now(self, outgoing: OutgoingBatch, attach: Attach | None = None) -> Placement | None:
        """Store one batch on an event loop's own thread; `attach` adds operations to its log entry.

        Does nothing and returns None if the engine has to decide, another caller is writing, or syncs are slow.
        """
        placement = self.send_fast(outgoing, attach)
        if placement is not None:
            return placement
        if self.durable and not self._committer.disk_is_fast:
            return None

        def stage() -> list[Placement] | None:
            queue = self.engine.queues.get(outgoing.destination)
            if queue is None or self.closed or self.failure is not None:
                return None

            partition = queue.plain_partition(outgoing)
            if partition is None:
                return None

            operations = () if attach is None else attach(partition)
            if operations is None:
                return None
            return self._append_batch_locked(partition, outgoing.batch, operations)

        placements = self._committer.commit(stage, if_idle=True)
        return None if placements is None else placements[0]

    def stage_send_locked(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Append a send to the log without waiting."""
        if self._committer.failure is not None:
            raise self._committer.failure

        if len(batches) == 1 and not self.closed:
            queue = self.engine.queues.get(batches[0].destination)
            partition = queue.plain_partition(batches[0]) if queue is not None else None
            if partition is not None:
                return self._append_batch_locked(partition, batches[0].batch, ())

        return self.stage_sent_locked(lambda engine, now_ms: engine.decide_send(now_ms, batches))

    def stage_sent_locked(self, decide: Callable[[Engine, int], Entry]) -> list[Placement]:
        """Stage any decision that places batches, and return their placements without waiting.

        A delayed batch gets the offset -1. It is stored in a hidden partition, and its offset there would point to
        another message of the queue.
        """
        if self.engine.gauges:
            self.settle_acks_locked()  # They make room.

        entry = decide(self.engine, self.clock.now_ms())
        self.stage_locked(entry, reserved=False)

        partitions = self.engine.partitions
        delayed = entry.dues or ()
        placements: list[Placement] = []
        for at, placed in enumerate(entry.placed):
            if entry.batches[at].__class__ is BatchContinuation:
                continue

            number = partitions[placed.partition_id].number
            offset = -1 if at in delayed else placed.base_offset
            placements.append(Placement(number, offset, placed.store_ms, self.durability))
        return placements

    def _append_batch_locked(
        self, partition: Partition, batch: Batch, operations: Sequence[AnyOperation]
    ) -> list[Placement]:
        """Stage one batch like `stage_locked`, but without building an entry. `operations` come from an `Attach`."""
        now_ms = self.clock.now_ms()
        base_offset = partition.end
        head, payload = batch.head, batch.payload
        prefix = encode_before(now_ms, partition.id, base_offset, operations)

        try:
            result = self.storage.append((prefix, head, payload))
            if operations:
                self.apply_attached_locked(Entry(now_ms, operations), result.index)
            self.engine.apply_send(partition, batch.count, result.index)
            position = result.body_position + len(prefix)
            self.indexes.add(partition.id, base_offset, batch.count, position, len(head) + len(payload), now_ms)
        except BaseException as cause:
            self._recover(cause)
            raise

        return [Placement(partition.number, base_offset, now_ms, self.durability)]

    def apply_attached_locked(self, operations: Entry, index: int) -> None:
        """Count and apply the operations of an `Attach`, given as an entry without their batch."""
        if self.counters is not None:
            self.counters.applying(self.engine, operations)
        self.engine.apply(operations, index)

    def stage_locked(self, entry: Entry, *, reserved: bool = True, write: full_disk.Write | None = None) -> int:
        """Append a decided entry to the log, apply it, and return its index.

        Args:
            entry: The entry.
            reserved: Whether the entry is synced soon although no caller waits for it. A reserved entry without
                messages may also take the last bytes of the disk.
            write: The kind of write, by which `full_disk` decides whether any other entry may use the disk's headroom.

        Raises:
            OMSRuntimeException: A value could not be read back from the log (`Code.BAD_PARAMETER`). Nothing has changed
                then.
        """
        if self.closed:
            raise self.closed
        if self._committer.failure is not None:
            return self._apply_in_memory(entry, self._committer.failure)

        parts, spans = encode(entry)
        may_fill_disk = (reserved and not entry.batches) or write is full_disk.Write.COPY
        try:
            try:
                result = self.storage.append(parts, reserved=may_fill_disk)
            except OMSRuntimeException as refusal:
                if refusal.kind != ErrorKind.DISK_FULL or not full_disk.may_use_headroom(self.local_log, entry, write):
                    raise
                result = self.storage.append(parts, reserved=True)

            if self.counters is not None:
                self.counters.applying(self.engine, entry)
            self.engine.apply_entry(entry, result.index, result.body_position, spans, self.indexes.add)
            if entry.dues is not None:
                self.alarm.applied(entry)
        except BaseException as cause:
            self._recover(cause)
            raise

        if reserved and not self._dirty:  # senders sync their own entries
            self._schedule_commit()
            self._dirty = True
        if self.engine.woken:
            self._wake()
        return result.index

    def _recover(self, cause: BaseException) -> None:
        """Recover from an exception under the lock: Ctrl-C, a signal handler, or MemoryError.

        An entry may be logged but not fully applied, so the state is rebuilt and waiting consumers are woken. An
        OMSRuntimeException has changed nothing and needs no recovery.
        """
        if isinstance(cause, OMSRuntimeException):
            return
        if cause is self._recovered_from or self._committer.failure is not None:
            return

        self._committer.failure = OMSRuntimeException(
            Code.STORAGE_SERVICE_ERROR,
            f"interrupted while changing the store: {cause!r}",
            next_step="Open the store again",
        )
        run_uninterrupted(self._rebuild)
        self._recovered_from = cause

    def _rebuild(self) -> None:
        """Rebuild the state from the log, and accept writes again if that succeeds."""
        try:
            self.rebuild_state(self)
        except Exception:  # the store is read-only until reopened
            _LOG.exception("the state could not be rebuilt from the log")
            return

        self._committer.failure = None
        self._schedule_commit()
        self.receivers.fire_all()
        self.readers.fire_all()

    def _apply_in_memory(self, entry: Entry, failure: OMSRuntimeException) -> int:
        """Apply lease operations without logging them, after the log has failed; raise the failure for any other.

        Visible messages can thus still be consumed. They are redelivered after reopening. In a cluster, another
        node delivers them instead.
        """
        if self.replicated or entry.placed or not all(isinstance(each, HELD_IN_MEMORY) for each in entry.operations):
            raise failure

        index = self.storage.max_index()
        self.engine.apply_entry(entry, index, 0, (), self.indexes.add)
        if self.engine.woken:
            self._wake()
        return index

    # ---- receiving -----------------------------------------------------------------------------------------------

    def receive(
        self,
        group: Group,
        max_messages: int,
        max_bytes: int,
        wake: Wake | None,
        remote: bool = False,
        place: Place | None = None,
        holder: int = 0,
    ) -> list[Delivery] | None:
        """Lease messages for a consumer, and read them from the log.

        Args:
            group: The consumer group.
            max_messages: The most messages to lease.
            max_bytes: The most bytes to read. One batch is always allowed.
            wake: Registered if there are no messages, and called once when there may be some.
            remote: Whether the consumer is in another process.
            place: Keeps the consumer's place among the waiting consumers from one call to the next.
            holder: See `Lease.holder`.

        Returns:
            The deliveries, or an empty list if there are no messages. None means that messages were only skipped, and
                the caller should call again at once.

        Raises:
            OMSDestinationException: The group was deleted.
            OMSRuntimeException: The log is damaged (`Code.STORAGE_SERVICE_ERROR`).
        """
        leases: list[Lease] = []
        try:
            while True:
                with self.lock:
                    found = self.lease_locked(group, max_messages, max_bytes, wake, remote, place, leases, None, holder)
                if found is None:
                    return None
                if not found:
                    return []

                damaged: Damaged = {}
                try:
                    deliveries = self.contents.deliveries_of(group.queue.name, found, damaged)
                except OMSRuntimeException:
                    with self.lock:  # a segment may have been reclaimed and its messages moved: retry once
                        found = self.contents.found(leases, self.engine)
                    damaged.clear()
                    deliveries = self.contents.deliveries_of(group.queue.name, found, damaged)

                if damaged:
                    self._retry_damaged(damaged)
                if deliveries:
                    return deliveries

                # All leased messages were compacted away, damaged, or aborted by a Kafka transaction. A topic may
                # have too many aborted messages to skip in one call.
                if group.queue.topic is not None:
                    return None
        except OMSRuntimeException:
            raise
        except BaseException:  # never delivered: release them instead of waiting for the leases to expire
            with suppress(OMSRuntimeException):
                returned = [Retry(lease.lease_id, None, 0, counted=False) for lease in leases]
                self.update_lease(lambda _, now_ms: Entry(now_ms, returned))
            raise

    def lease_locked(
        self,
        group: Group,
        max_messages: int,
        max_bytes: int,
        wake: Wake | None,
        remote: bool = False,
        place: Place | None = None,
        leases: list[Lease] | None = None,
        numbers: Collection[int] | None = None,
        holder: int = 0,
    ) -> list[Found] | None:
        """Lease messages and look up their batches, without reading them.

        The new leases replace the contents of `leases`. `numbers` limits the receive to those partitions. The other
        arguments, and an empty or None result, are as in `receive`.
        """
        leases = [] if leases is None else leases
        leases.clear()

        try:
            if self.receivers.notified:
                self.receivers.fetched(group.id)
            if self.assigned:
                self.check_unassigned(group.queue.name, group.name)

            now_ms = self.tick_locked()
            must_wait = self._deliveries_wait and group.id in self.engine.groups
            if must_wait or self._is_drained(group):
                self._register_receiver(group, wake, place, now_ms)
                return []

            budget = self.contents.budget(max_bytes, remote=remote)
            entry = self.engine.decide_receive(now_ms, group, max_messages, budget, remote, numbers, holder)
            if not entry.operations:
                self._register_receiver(group, wake, place, now_ms)
                return []

            leases[:] = entry.leases()
            if len(entry.operations) == 1 and entry.operations[0].__class__ is Lease:
                self.stage_locked(entry)
            else:  # It may pass over messages that have expired or miss a filter.
                dropping.stage_locked(self, entry)
            if group.id in self.receivers.waiting and group.may_have_more():
                self._wake_first_receiver(group, now_ms)
            if not leases:
                return None

            if place is not None:
                place.lease_id = leases[0].lease_id
            return self.contents.found(leases, self.engine, budget)
        except BaseException as cause:
            self._recover(cause)
            raise

    def _is_drained(self, group: Group) -> bool:
        """Return whether a receive would find and change nothing, so that it needs no plan."""
        is_current = self.engine.groups.get(group.id) is group
        if not is_current or group.throttle is not None or group.limits is not None or group.config.order == "key":
            return False
        return not group.may_have_more()

    def _register_receiver(self, group: Group, wake: Wake | None, place: Place | None, now_ms: int) -> None:
        """Register a consumer that got no messages, so that it is woken when there may be some."""
        if wake is None:
            return

        if place is None or group.throttle is None:
            self.receivers.add(group.id, wake)
        else:
            self.receivers.add_at(group.id, wake, place)
        self._is_held_back(group, now_ms)  # sets the alarm for the end of a rate limit's wait

    def hold_deliveries(self, hold: bool) -> None:
        """Suspend or resume all deliveries. They are suspended while leases would take maintenance's disk space."""
        if hold == self._deliveries_wait:
            return

        with self.lock:
            self._deliveries_wait = hold
            if not hold:
                self.receivers.fire_all()

    def check_unassigned(self, queue: str, group: str) -> None:
        """Raise `Code.BAD_PARAMETER` if a group has Kafka consumers, which keep their positions themselves."""
        if (queue, group) in self.assigned:
            text = f"the group {group} of {queue} has Kafka consumers"
            raise bad_argument(text, next_step="Stop them first, or use another group", field="group")

    def _wake_first_receiver(self, group: Group, now_ms: int) -> None:
        """Wake the first of a group's waiting consumers, unless it would get nothing."""
        if not self._is_held_back(group, now_ms):
            self.receivers.call(group.id)

    def _is_held_back(self, group: Group, now_ms: int) -> bool:
        """Return whether a pause or a rate limit forbids a delivery now. If so, schedule the group's wake-up."""
        engine = self.engine
        group = engine.groups[group.id]  # the state may have been rebuilt
        if group.throttle is None and group.limits is None:
            return False

        deadline_before = engine.next_deadline()
        is_held_back = engine.hold_back(now_ms, group)
        if engine.next_deadline() != deadline_before:
            self.alarm.on_soon()
        return is_held_back

    def _retry_damaged(self, damaged: Damaged) -> None:
        """Release unreadable messages for a later retry, so that they block no consumer."""
        with self.lock:
            now_ms = self.clock.now_ms()
            retries = [
                Retry(lease_id, spans, now_ms + UNREADABLE_MS, counted=False)
                for lease_id, spans in damaged.items()
                if lease_id in self.engine.leases
            ]
            if retries:
                self.stage_locked(Entry(now_ms, retries))

    def lease_holders(self, group_id: int) -> dict[int, int]:
        """Return the holder of each lease of a group, by lease id. Raises if the store is closed."""
        with self.lock:
            if self.closed:
                raise self.closed

            group = self.engine.groups.get(group_id)
            if group is None:
                return {}
            return {lease.id: lease.holder for cursor in group.cursors for lease in cursor.leases.values()}

    def forget_receiver(self, group: Group, wake: Wake) -> None:
        """Unregister a `wake` passed to `receive`."""
        with self.lock:
            self.receivers.forget(group.id, wake)

    def tick_locked(self) -> int:
        """Apply the pending acks, deadlines and timers, and return the current time in ms.

        Raises `Code.SERVICE_NOT_AVAILABLE` if the store is closed.
        """
        if self.closed:
            raise self.closed
        self.settle_acks_locked()
        now_ms = self.clock.now_ms()

        # Leases and back-offs must not last longer because the wall clock was set back.
        offset_ms = now_ms - self.clock.monotonic() * 1000
        back_ms = self._clock_offset_ms - offset_ms
        self._clock_offset_ms = offset_ms
        if back_ms > SET_BACK_MS:
            self._set_back_locked(round(back_ms), now_ms)
            self._rewind = Rewind(self.engine, round(back_ms))
        elif back_ms == -inf:  # The first tick: the clock may have been set back before, or be behind an old leader's.
            self._rewind = Rewind(self.engine, 0)
        if self._rewind is not None:
            self._rewind_schedules(self._rewind, now_ms)

        # After a stall, consumers get time to reconnect before their leases expire.
        stalled_ms = self._stalled_ms
        self._stalled_ms = now_ms + STALL_MS
        if now_ms > stalled_ms and self.on_stall is not None:
            self.on_stall(stalled_ms, now_ms)
        if self.before_expiry is not None and next(self.before_expiry, False):
            return now_ms
        self.before_expiry = None

        deadline = self.engine.next_deadline()
        if deadline is not None and deadline <= now_ms:
            try:
                entry = self.engine.tick(now_ms)
            except BaseException as cause:
                self._recover(cause)
                raise
            if entry is not None:
                self._stage_expiries_locked(entry)
            elif self.engine.woken:
                self._wake()

        if self.engine.timers.active or self.engine.timetable.by_name:
            self._send_due_messages(now_ms)
        return now_ms

    def _stage_expiries_locked(self, entry: Entry) -> None:
        """Stage the entry of a tick. On a full disk, its dead letters are postponed."""
        try:
            self.stage_locked(entry)
        except OMSRuntimeException as refusal:
            if self._committer.failure is not None:
                return  # The log has failed and cannot store dead letters: those leases remain.
            if refusal.kind != ErrorKind.DISK_FULL or not entry.batches:
                raise
            self.stage_locked(full_disk.postpone_dead_letters(entry))

    def next_due_ms(self) -> int | None:
        """Return the time of the next deadline or timer, which may be in the past."""
        with self.lock:
            if self._rewind is not None or self.before_expiry is not None:
                return self.clock.now_ms()
            times = self.engine.next_deadline(), self.alarm.next_ms()
        return min((each for each in times if each is not None), default=None)

    def _set_back_locked(self, by_ms: int, now_ms: int) -> None:
        """Move the deadlines through the log, so that followers and a replay move them too."""
        try:
            self.stage_locked(Entry(now_ms, (set_back(by_ms, replicated=self.replicated),)))
        except OMSRuntimeException:
            if self.replicated:
                raise
            self.engine.set_back(by_ms)  # The disk has no byte left. The next snapshot saves the new deadlines.

    def _rewind_schedules(self, rewind: Rewind, now_ms: int) -> None:
        """Do one step of adjusting the schedules to a clock that was set back."""
        try:
            if rewind.step(now_ms, self.stage_locked):
                self._rewind = None
        except OMSRuntimeException:  # a full disk: the next tick begins again, unless nothing can be stored any more
            self._rewind = None
            if self.failure is None:
                self._clock_offset_ms = -inf

    def _send_due_messages(self, now_ms: int) -> None:
        """Send due delayed and scheduled messages; retry later if they cannot be stored."""
        entry = self.alarm.due(now_ms)
        if entry is None:
            return

        try:
            self.stage_locked(entry, reserved=False)
        except OMSRuntimeException:
            self.alarm.postpone(now_ms)
        else:
            self._dirty = True
            self.alarm.on_urgent()

    def ack(self, group_id: int, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Settle some offsets of a lease, or with None all that it still holds.

        Raises `Code.BAD_PARAMETER` if the lease has ended or belongs to another group.
        """
        with self.lock:
            lease = self.engine.leases.get(lease_id)
            if (
                lease is None
                or offsets is None
                or len(offsets) != 1
                or offsets[0].__class__ is not int  # Another type would make the shared entry unreadable.
                or lease.group.id != group_id
                or not lease.left[0] <= offsets[0] < lease.left[1]
            ):
                self.settle_acks_locked()
                operation = self.engine.decide_ack(group_id, lease_id, offsets)
                self.stage_locked(Entry(self.clock.now_ms(), (operation,)))
                return

            # The common case, one offset in the lease's first range, is buffered so that many acks share an entry.
            if self.closed:
                raise self.closed
            pending = self._acks.get(lease_id)
            if pending is None:
                self._acks_buffered = True
                self._acks[lease.id] = [offsets[0]]
            else:
                pending.append(offsets[0])

            if not self._dirty:
                self._schedule_commit()
                self._dirty = True

    def update_lease(self, decide: Callable[[Engine, int], Entry]) -> Entry:
        """Nack, release or extend. The returned entry is applied at once and durable with the next sync."""
        with self.lock:
            self.settle_acks_locked()
            entry = decide(self.engine, self.clock.now_ms())
            self.stage_locked(entry)
        return entry

    def sync_later_locked(self) -> None:
        """Have the staged entries synced soon, although no caller waits for them."""
        if not self._dirty:
            self._schedule_commit()
            self._dirty = True

    def _schedule_commit(self) -> None:
        if self.commit_at == inf:
            self.commit_at = self.clock.monotonic() + COMMIT_DELAY
            if not self.polled:
                self.maintenance_due.set()

    def postpone_commit(self) -> bool:
        """Move `commit_at` to `COMMIT_DELAY` after the last sync. Return whether it was moved into the future.

        Under steady traffic, the senders' syncs cover all acknowledgements. An extra sync would make the next sender
        wait.
        """
        with self.lock:
            due = self._committer.covered + COMMIT_DELAY
            has_synced_since = -inf < self.commit_at < due
            if self._acks_buffered or self.replicated or not has_synced_since:
                return False
            self.commit_at = due
        return due > self.clock.monotonic()

    def drop_needless_commit(self) -> bool:
        """Call off or postpone a commit whose entries the callers' syncs cover. Returns False if it is still due."""
        if self.commit_at == inf:
            return True

        with self.lock:
            if not self._acks and self.engine.durable >= self.storage.max_index():
                self.commit_at = inf
                self._dirty = False
                self._acks_buffered = False
                return True
        return self.postpone_commit()

    def commit_dirty(self) -> None:
        """Flush entries that no caller waits for. Called by maintenance at `commit_at`."""
        self._committer.commit_soon(self._stage_dirty_locked, do_nothing)

    def _stage_dirty_locked(self) -> bool:
        try:
            self.settle_acks_locked()
            self._acks_buffered = False
        finally:  # later entries schedule another commit
            self._dirty = False
        return self._committer.failure is None

    def shut(self) -> bool:
        """Refuse further calls and wake all waiting consumers. Return False if the store was already closed."""
        with self.lock:
            if self.closed:
                return False

            try:
                self.settle_acks_locked()
            except OMSRuntimeException as failure:  # disk full: the messages are redelivered, `flush` raises
                self._lost_acks_error = failure
                self._acks.clear()

            self._close_locked(store_closed())
            return True

    def _abort(self, closed: OMSRuntimeException, failure: OMSRuntimeException) -> None:
        """Close the store like `shut`, and also fail the calls that wait for the log."""
        with self.lock:
            self._close_locked(closed)
        self._committer.fail(failure)

    def _close_locked(self, why: OMSRuntimeException) -> None:
        self.closed = why
        self.receivers.fire_all()
        self.readers.fire_all()

    def stop(self) -> None:
        """After `shut`, answer the waiting calls and stop the thread that syncs."""
        self._committer.close()

    def before_fork(self) -> None:
        """Wait for the change in progress, and allow no other until `after_fork`."""
        self.job_index.lock.acquire()
        self.lock.acquire()

    def after_fork(self) -> None:
        """Allow changes again. Called in both processes."""
        self.lock.release()
        self.job_index.lock.release()

    def leave_locked(self, why: OMSRuntimeException) -> None:
        """Disable the store in a forked child: it belongs to the parent."""
        self.closed = self._committer.failure = why

    # ---- internals -----------------------------------------------------------------------------------------------

    def settle_acks_locked(self) -> None:
        """Stage all buffered acks as one entry."""
        if not self._acks:
            return

        operations = [Settle(lease_id, ranges.from_offsets(offsets)) for lease_id, offsets in self._acks.items()]
        self.stage_locked(Entry(self.clock.now_ms(), operations))
        self._acks = {}  # Cleared last, so that they are retried after a full disk. Settling twice is harmless.

    def _repair_index_locked(self, partition_id: int) -> None:
        rebuild_indexes(self.storage, self.indexes, self.engine, self.storage.max_index(), [partition_id])

    def _on_durable(self, index: int) -> None:
        """Make the messages up to a log index visible. The committer calls this under the lock."""
        engine = self.engine
        try:
            engine.set_durable(index)
            if engine.grown or engine.woken:
                self._wake()
        except BaseException as cause:
            self._recover(cause)
            raise

    def _wake(self) -> None:
        """Wake the consumers and readers whose groups and partitions the engine has marked as changed."""
        engine = self.engine
        if self.receivers.waiting:
            for group_id in engine.woken:
                group = engine.groups.get(group_id)
                if group is None:
                    self.receivers.fire((group_id,))  # deleted: wake all its consumers
                elif group.throttle is None:
                    self.receivers.call(group_id)
                else:
                    self._wake_first_receiver(group, self.clock.now_ms())

        if self.readers.waiting:
            self.readers.fire(engine.grown)
            if self.job_waiters.positions:
                self.job_waiters.on_durable(engine.grown)

        engine.woken.clear()
        engine.grown.clear()


def store_closed() -> OMSRuntimeException:
    """Return the error for a call on a closed store."""
    return error(Code.SERVICE_NOT_AVAILABLE, "the store is closed", next_step="Connect again", kind=ErrorKind.CLOSED)


def _no_fast_path(*_: object) -> Placement | None:
    return None


def _cannot_rebuild(_: Runner) -> None:
    raise OMSRuntimeException(Code.STORAGE_SERVICE_ERROR, "this store has no snapshots to rebuild its state from")
