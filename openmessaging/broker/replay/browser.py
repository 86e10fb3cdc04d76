"""Reads messages without consuming them: by offset, by time, or a group's next ones."""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.broker.contents import Found
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Lease
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.replay.history import checked, stored_at, written
from openmessaging.broker.runner import Runner
from openmessaging.broker.wakeups import Wake
from openmessaging.model.driver.replay import Page
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.limits import READ_BYTES
from openmessaging.model.spi import Delivery
from openmessaging.storage.index import IndexEntry


class Browser:
    """Reads of a running store that change nothing."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner

    def browse(
        self, destination: str, partition: int, offset: int, max_messages: int, wake: Wake | None
    ) -> list[Delivery]:
        """Read up to `max_messages` and about `READ_BYTES` from an offset, clamped to the partition's start. If there
        are none, `wake` is called once when there may be.

        Raises `Code.DESTINATION_NOT_FOUND` for a missing queue, `Code.BAD_PARAMETER` for a missing partition.
        """
        runner = self.runner
        while True:
            with runner.lock:
                found = self._partition(destination, partition)
                start = max(offset, found.start)
                end = min(found.visible, start + max_messages)
                if start < max(found.compacted, found.transactions.end):
                    end, holes = runner.contents.live(found.id, start, found.visible, max_messages)
                    if holes == [(start, end)]:
                        offset = end
                        continue
                if start >= end:
                    if wake is not None:
                        runner.readers.add(found.id, wake)
                    return []
                budget = runner.contents.budget(READ_BYTES)
                lease = Lease(0, 0, found.id, start, budget(found.id, start, end), 1, 0)
                spans = runner.contents.spans(lease, budget)
            if deliveries := self._read(destination, partition, lease, spans):
                return deliveries
            offset = lease.end  # all of it is damaged

    def skip_aborted(self, destination: str, partition: int, offset: int) -> int:
        """Return an offset further into a long run of aborted messages, or `offset` if no such run begins there.

        An event loop calls this until it stays, since `browse` would pass them all in one call. Raises as `browse`.
        """
        with self.runner.lock:
            found = self._partition(destination, partition)
            start = max(offset, found.start)
            if start >= found.transactions.end:
                return offset

            end, holes = self.runner.contents.live(found.id, start, found.visible, 1)
            return end if holes == [(start, end)] else offset

    def page(
        self, destination: str, partition: int, offset: int, history: str, deliveries: list[Delivery]
    ) -> tuple[Page, bool]:
        """Check a reader's history. Return the page of what it has read from an offset, and whether that offset is at
        the partition's end. Raises as `browse` and `checked`."""
        runner = self.runner
        if runner.closed is not None:
            raise runner.closed
        store_id = runner.store_id()
        with runner.lock:
            queue = self._queue(destination)
            end, stored_ms = checked(history, store_id, queue, partition, runner.contents)
            found = self._partition(destination, partition)
            if deliveries and (passed := deliveries[-1].base_offset + deliveries[-1].last) > end:
                end, stored_ms = passed, deliveries[-1].store_ms
            elif (passed := min(offset, found.visible)) > end:
                end, stored_ms = passed, stored_at(found, passed - 1, runner.contents)
            page = Page(deliveries, written(store_id, queue, end, stored_ms), found.start, len(queue.partitions))
            return page, offset >= found.visible

    def forget_browser(self, destination: str, partition: int, wake: Wake) -> None:
        """Unregister a `wake` passed to `browse`."""
        with self.runner.lock:
            queue = self.runner.engine.queues.get(destination)
            if queue is not None and partition < len(queue.partitions):  # it may have been recreated
                self.runner.readers.forget(queue.partitions[partition].id, wake)

    def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The batch that holds the message before an offset, up to that message; None at the beginning."""
        runner = self.runner
        while True:
            with runner.lock:
                found = self._partition(destination, partition)
                last = min(offset, found.visible) - 1
                if last < found.start:
                    return None
                first = runner.contents.before(found.id, last + 1)
                if first is None:
                    return None
                lease = Lease(0, 0, found.id, max(first, found.start), last + 1, 1, 0)
                spans = runner.contents.spans(lease)
            if deliveries := self._read(destination, partition, lease, spans):
                return deliveries[-1]
            offset = lease.start  # all of it is damaged or aborted, or it is a marker

    def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time; the next one to be written when there is none."""
        return self.runner.read(lambda _: self._at_time(self._partition(destination, partition), timestamp_ms))

    def peek(self, queue: str, group: str, max_messages: int, max_bytes: int) -> list[Delivery]:
        """Return a group's next messages without leasing them (lease_id 0). Raises `Code.DESTINATION_NOT_FOUND`."""
        runner = self.runner

        def look(engine: Engine) -> list[Found] | None:
            budget = runner.contents.budget(max_bytes)
            entry = engine.decide_peek(runner.clock.now_ms(), engine.group(queue, group), max_messages, budget)
            leases = [replace(each, lease_id=0) for each in entry.leases()]
            if entry.operations and not leases:  # All that it came to has expired, or misses the filter.
                runner.stage_locked(entry)
                return None
            return runner.contents.found(leases, engine)

        found = None
        while found is None:
            found = runner.read(look)
        return [each for lease, number, spans in found for each in self._read(queue, number, lease, spans)]

    def _read(self, destination: str, partition: int, lease: Lease, spans: list[IndexEntry]) -> list[Delivery]:
        contents = self.runner.contents
        try:
            return contents.deliveries(destination, partition, lease, spans, {})
        except OMSRuntimeException:
            with self.runner.lock:  # a segment may have been reclaimed and its messages moved: retry once
                spans = contents.spans(lease)
            return contents.deliveries(destination, partition, lease, spans, {})

    def _queue(self, destination: str) -> Queue:
        if self.runner.closed is not None:
            raise self.runner.closed
        return self.runner.engine.queue(destination)

    def _partition(self, destination: str, number: int) -> Partition:
        partitions = self._queue(destination).partitions
        if not 0 <= number < len(partitions):
            raise bad_argument(f"{destination} has no partition {number}", next_step=f"Use 0 to {len(partitions) - 1}")
        return partitions[number]

    def _at_time(self, partition: Partition, timestamp_ms: int) -> int:
        entry = self.runner.indexes.find_time(partition.id, timestamp_ms)
        return partition.visible if entry is None else max(entry.base_offset, partition.start)

    def _offsets(self, destination: str, position: str) -> list[int]:
        """Resolve a position to an offset per partition. Raises `Code.BAD_PARAMETER` if it is invalid."""
        return self.runner.read(
            lambda engine: [self._offset(each, position) for each in engine.queue(destination).partitions]
        )

    def _offset(self, partition: Partition, position: str) -> int:
        kind, _, value = position.partition(":")
        if position == "earliest":
            return partition.start
        if position == "latest":
            return partition.visible
        if kind in ("offset", "ts") and value.isascii() and value.isdigit():
            if kind == "ts":
                return self._at_time(partition, int(value))
            return min(max(int(value), partition.start), partition.visible)
        raise bad_argument(f"invalid position {position!r}", next_step="Use earliest, latest, offset:<n> or ts:<ms>")
