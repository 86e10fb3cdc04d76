"""The fast path of a single send, from the encoded batch to the disk and back, for embedded stores and the server.

After each wait for the disk or the network the CPU's caches are cold, so a send costs by the number of its steps. This
one function therefore does what `Runner.send` does through the engine, the committer and the log, and changes their
private fields itself. `tests/broker/test_fast_path.py` proves that both leave the same bytes, state and answers; a
change to either needs the same change to the other.

This file is frozen: no new feature is added to it, and nothing new gets a path of its own. Use `Runner.submit`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from openmessaging.broker.committer import Committer
from openmessaging.broker.entry import FORMAT, PLAIN, AnyOperation, Entry, encode_before
from openmessaging.broker.queue import Partition
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.storage.log import JOIN_BYTES, Log
from openmessaging.storage.segment.format import (
    ENTRY_HEADER_BYTES,
    ENTRY_MAGIC,
    ENTRY_REST,
    KIND,
    LAG_UNKNOWN,
    PADS,
    SEGMENT_HEADER_BYTES,
    crc_extend,
)
from openmessaging.system.interrupts import run_uninterrupted

if TYPE_CHECKING:
    from openmessaging.broker.runner import Runner

Attach = Callable[[Partition], Sequence[AnyOperation] | None]
"""A callback that delivers a batch in the log entry that stores it. Called under the lock with the batch's partition,
it returns up to `MAX_ATTACHED` operations, or None if the batch must not be stored."""
MAX_ATTACHED = 64
"""So many operations and a batch of `JOIN_BYTES` stay below `storage.log.FAST_BYTES`."""

_pack_header, _pack_plain = ENTRY_REST.pack, PLAIN.pack


class FastPath:
    """Stores a small batch on the caller's thread, while nobody else writes to a single node's log."""

    def __init__(self, runner: Runner, log: Log, committer: Committer) -> None:
        self._parts = runner, runner.engine, log, committer

    def send(self, outgoing: OutgoingBatch, attach: Attach | None = None, blocking: bool = False) -> Placement | None:
        """Store a batch, or do nothing and return None if it needs the general path. Raises as `Runner.send`.

        `blocking` says that the caller is a thread with a timeout, rather than an event loop.
        """
        runner, engine, log, committer = self._parts
        batch = outgoing.batch
        size = len(batch.head) + len(batch.payload)
        writer_token = None

        try:
            with runner.lock:
                # 1. Is this the plain case?
                position, start = log._position, log._written
                queue = engine.queues.get(outgoing.destination)
                if queue is None or size > JOIN_BYTES or position >= log.fast_end or position - start > JOIN_BYTES:
                    return None
                if queue.topic is not None and engine.transactions.open:  # The batch may have to stay invisible.
                    return None

                sync = runner.durable
                if runner.closed or (sync and log._unsynced) or (started := committer.idle_now(blocking)) is None:
                    return None

                partition = queue.plain_partition(outgoing)
                if partition is None:
                    return None

                # 2. Encode the entry: `broker/entry.py` inside `storage/segment/format.py`.
                now_ms = runner.clock.now_ms()
                offset, index = partition.end, log._next_index
                if attach is None:
                    operations = None
                    prefix = _pack_plain(FORMAT, 1, 0, now_ms, partition.id, offset, now_ms, 0)
                elif (operations := attach(partition)) is None:
                    return None
                else:
                    prefix = encode_before(now_ms, partition.id, offset, operations)

                batch_at = ENTRY_HEADER_BYTES + len(prefix)
                entry_size = batch_at + size
                lag = index - 1 - log._durable
                flags = KIND | (lag if lag < LAG_UNKNOWN else LAG_UNKNOWN)
                data = _pack_header(entry_size, ENTRY_MAGIC, entry_size ^ 0xFFFF, flags, index, log.term)
                data = data + prefix + batch.head + batch.payload + PADS[8 - (entry_size & 7)]
                data = crc_extend(log._seed, data).to_bytes(4) + data
                end = position + len(data)

                # 3. Stage and apply it. Others may read it, and stage more, during the write.
                group, points = log._group, log._active_points
                try:
                    if index >= points.next_index or position >= points.next_position:
                        points.add(index, position)
                    group.positions.append(position)
                    group.buffers.append(data)
                    log._next_index = index + 1  # These three lines make no call, so no signal handler runs.
                    log._last_position = position
                    log._position = end
                    if operations:
                        runner.apply_attached_locked(Entry(now_ms, operations), index)
                    partition.end += batch.count
                    engine._pending.append((index, partition, partition.end))
                    runner.indexes.add(partition.id, offset, batch.count, position + batch_at, size, now_ms)
                except BaseException as cause:
                    log._unstage()
                    runner._recover(cause)
                    raise

                buffer_count = 1
                if start != position:  # acknowledgements, for example, that were waiting for a write
                    data, buffer_count = b"".join(group.buffers), len(group.buffers)
                writer_token = committer.writer = data

            # 4. Write it.
            file_offset = start - group.segment.base_position + SEGMENT_HEADER_BYTES
            try:
                if sync:
                    log._file.write_durable(file_offset, (data,))
                else:
                    log._file.write_at(file_offset, (data,))
                    log._note_unsynced(end - start)
            except OSError as cause:
                log._fail(cause)
                failure = log._poisoned()
                run_uninterrupted(partial(committer.fail, failure))
                raise failure from cause
            committer.note_flush(started)

            # 5. Make it visible, and let the next sender write.
            with runner.lock:
                with log._lock:
                    del group.buffers[:buffer_count], group.positions[:buffer_count]
                    log._newest = (start, end, data)
                    log._written = end
                    if sync:
                        log._durable = index

                committer.covered = started
                # The second branch is `State.set_durable` for one send that nobody waits for.
                if runner.receivers.waiting or runner.readers.waiting or engine._following or len(engine._pending) != 1:
                    runner._on_durable(index)
                else:
                    _, partition, visible = engine._pending[0]  # not the same object if the state was rebuilt
                    partition.visible = visible
                    del engine._pending[0]
                    engine.durable = index

                if committer._waiting or committer._waiting_for_sync or committer._nested_waits:
                    committer._wake_writer()
                else:
                    committer.writer = None
        except OMSRuntimeException:
            raise
        except BaseException:  # Ctrl-C, for example: the committer's thread writes what is staged
            committer._leave(writer_token)
            raise
        return Placement(partition.number, offset, now_ms, runner.durability)
