"""A job's checkpoint queue, and the writing of checkpoints together with results."""

from __future__ import annotations

import hashlib
import os
import secrets
import socket
import threading
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import accumulate

import msgspec
from msgspec.structs import replace

from openmessaging.model.batch import attributes_of, encode_own
from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSDestinationException,
    OMSRuntimeException,
    OMSUnsupportException,
    error,
    unless_exists,
)
from openmessaging.model.formats.window_checkpoint import CHECKPOINT_SETTINGS, FORMATS, Checkpoint, has_exact_windows
from openmessaging.model.keys import partition_of_key
from openmessaging.model.message import Record, body_too_large
from openmessaging.model.spi import OutgoingBatch, QueueInfo
from openmessaging.runtime import clock
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.packer import NamedPacker, Packer
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming import chunks
from openmessaging.streaming.windows.increments import Base, base_offset, completed, listed_bytes
from openmessaging.streaming.windows.outgoing import Outgoing, sizes_of

_BATCH_BYTES = 512 << 10
_MOST_BYTES = 4 << 20
"""The largest checkpoint on any system, so that `CHECKPOINT_SETTINGS` keep it for as long as others refer to it."""
_decode = msgspec.json.Decoder(Checkpoint).decode


class NoLongerActive(Exception):
    """Raised in a process that is not the active one any more, or cannot be sure of it."""


class Writer:
    """Reads and writes the checkpoints of one job. Thread-safe."""

    def __init__(self, mq: AccessPoint, queue: str, restart: str) -> None:
        self._mq, self._driver, self._restart = mq, mq.get_driver(), restart
        self.queue = mq.full(queue)
        self.owner = f"{socket.gethostname()}:{os.getpid()}/{secrets.token_hex(3)}"
        self.is_exact = has_exact_windows(self._driver.capabilities, self._driver.fences)
        """Whether results are stored in a transaction with their checkpoint, which a replaced process cannot do."""
        self.written_at = 0.0
        """The monotonic time of the last commit."""
        self.needed_from = 0
        """An offset of the queue from which it has all that a successor needs."""
        self._base: Base | None = None
        self._base_offset = 0
        self._offset = 0
        """An offset of the queue from which it has the newest checkpoint."""
        self._packer = Packer(mq.namespace, "none")
        self._lock = threading.RLock()
        self.held: Checkpoint | None = None
        """The last checkpoint of this process, as long as it is certainly the newest."""
        self._seen: tuple[Checkpoint | None, int] | None = None
        """The last checkpoint that was read, and the offset after it."""

    def provide(self) -> QueueInfo:
        """Create the queue unless it exists."""
        with suppress(OMSDestinationException):
            return self._driver.describe_queue(self.queue)
        for settings in (CHECKPOINT_SETTINGS, {"retention": "consumed"}, {}):
            with suppress(OMSUnsupportException):
                with unless_exists():
                    self._mq.resource_manager().create_queue(self.queue, 1, **settings)
                break
        return self._driver.describe_queue(self.queue)

    def newest(self) -> Checkpoint | None:
        """Read the newest checkpoint, if any. It may be incremental.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`, `Code.UNSUPPORTED_VERSION`).
        """
        with self._lock:
            found, position = self._seen or self._last()
            while read := chunks.read_next(self._driver, self.queue, 0, position, 1_000, may_shrink=True):
                found, position = self._decoded(read[0].records[-1]), read[1]
            self._seen, self._offset = (found, position), max(position - 1, 0)
            return found

    def claim(self) -> Checkpoint | None:
        """Keep all other processes from committing, and then read the newest checkpoint. Call `hold` next."""
        with self._lock:
            self.held = self._seen = self._base = None
            if self.is_exact:
                self._packer = packer = NamedPacker(self._mq.namespace, "none", self.queue.replace("://", "."))
                packer.adopt(self._driver.open_producer(packer.name))
            found = self.newest()
            start = base_offset(found) if found else None
            self.needed_from = self._base_offset = self._offset if start is None else start
            if found is None or start is None:
                return found
            earlier = chunks.read(self._driver, self.queue, 0, start, self._offset + 1, may_shrink=True)
            if full := completed(found, (self._decoded(each) for chunk in earlier for each in chunk.records)):
                return full
            raise self._unusable(f"the last full checkpoint in {self.queue} is deleted")

    def hold(self, checkpoint: Checkpoint) -> Checkpoint:
        """Write a checkpoint as this process's own, and return that."""
        with self._lock:
            own = replace(checkpoint, owner=self.owner, term=checkpoint.term + 1)
            self.held = own
            self.commit(own, ())
            return own

    def commit(self, checkpoint: Checkpoint, outgoing: Sequence[Outgoing]) -> None:
        """Store records and a checkpoint. Raises as a send, and NoLongerActive."""
        with self._lock:
            if self.held is None:
                raise NoLongerActive
            self._check_size(checkpoint)
            batches = [batch for each in outgoing for batch in self._batches(each)]
            stamped = replace(checkpoint, format=checkpoint.needed_format(), written_ms=clock.time_ns() // 1_000_000)
            # The last checkpoint of a run may have to outlast all others.
            base = self._base if self._base and self._base.room > 0 and checkpoint.owner else None
            body = msgspec.json.encode(base.increment(stamped) if base else stamped)
            batches += self._packed(self.queue, 0, [Record(body)])
            # If the outcome stays unknown, a heartbeat must not put the older checkpoint after this one.
            held, self.held = self.held, None
            try:
                self._store(batches, held)
            except OMSRuntimeException as failure:
                if failure.kind == ErrorKind.QUEUE_FULL:  # The checkpoint was not stored, so the job can say why.
                    self.held = held
                raise

            if base:
                base.room -= len(body)
            else:  # without fencing, a displaced process may yet refer to the base before
                self.needed_from = self._offset if self.is_exact else self._base_offset
                self._base, self._base_offset = Base(checkpoint, self._offset), self._offset
            self.held, self.written_at = checkpoint, time.monotonic()

    def _store(self, batches: list[OutgoingBatch], held: Checkpoint) -> None:
        if self.is_exact:
            self._offset = max(self._driver.commit(batches, ())[-1].base_offset, self._offset)
            return

        other = self.newest()
        if other is not None and (other.term, other.owner) > (held.term, self.owner):
            raise NoLongerActive
        for batch in batches:
            self._driver.send([batch])

    def repeat(self, **changes: str | None) -> None:
        """Write this process's last checkpoint again, with other values of some fields. Raises as `commit`."""
        with self._lock:
            if self.held is None:
                raise NoLongerActive
            self.commit(replace(self.held, **changes), ())

    def _check_size(self, checkpoint: Checkpoint) -> None:
        most = min(self._driver.max_body_bytes, _MOST_BYTES) * 9 // 10  # the rest is for other fields, and this error
        if listed_bytes(checkpoint) > most:
            text = (
                "the open windows have too many changed rows, or late and invalid messages between their rows: "
                f"their offsets take more than the {most:,} bytes that a checkpoint in {self.queue} has for them"
            )
            step = "Give the job shorter windows and another name=, or query the queue with oms sql"
            raise error(Code.MESSAGE_BODY_TOO_LARGE, text, next_step=step)

    def _last(self) -> tuple[Checkpoint | None, int]:
        first, end = self._driver.describe_queue(self.queue).offsets[0]
        delivery = self._driver.read_before(self.queue, 0, end) if end > first else None
        if delivery is not None:
            return self._decoded(DeliveryOrigin(delivery).members[-1]), delivery.base_offset + delivery.last

        new_queue_begins = self._driver.traits.max_first_offset
        if new_queue_begins is not None and first > max(new_queue_begins, 1):
            raise self._unusable(f"the checkpoints in {self.queue} are deleted")
        return None, first

    def _decoded(self, record: Record) -> Checkpoint:
        try:
            found = _decode(record.data)
        except msgspec.DecodeError as cause:
            raise self._unusable(f"the last message of {self.queue} is not a checkpoint: {cause}") from None
        if found.format not in FORMATS:
            text = f"{self.queue} has checkpoints of format {found.format}"
            raise error(Code.UNSUPPORTED_VERSION, text, next_step="Upgrade openmessaging")
        return found

    def _unusable(self, text: str) -> Exception:
        return error(Code.STORAGE_SERVICE_ERROR, text, next_step=self._restart)

    def _batches(self, outgoing: Outgoing) -> Iterator[OutgoingBatch]:
        queue, records = self._mq.full(outgoing.queue), outgoing.records
        if not self.is_exact:
            born_ms = clock.time_ns() // 1_000_000
            for record, identity in zip(records, outgoing.identities, strict=True):
                digest = hashlib.blake2b(msgspec.json.encode([self.queue, identity]), digest_size=16)
                record.headers = {"messageId": digest.hexdigest(), "bornTimestamp": born_ms}
        count = self._driver.partition_count(queue)
        groups: dict[int | None, list[Record]] = {0: records} if count == 1 else defaultdict(list)
        for record in records if count > 1 else ():
            groups[None if record.message_key is None else partition_of_key(record.message_key, count)].append(record)
        for partition, members in groups.items():
            yield from self._packed(queue, partition, members)

    def _packed(self, queue: str, partition: int | None, records: list[Record]) -> Iterator[OutgoingBatch]:
        if (size := max([len(each.data) for each in records])) > self._driver.max_body_bytes:
            raise body_too_large(size, self._driver.max_body_bytes)
        totals, begin = [0, *accumulate(sizes_of(records))], 0
        while begin < len(records):
            end = max(bisect_right(totals, totals[begin] + _BATCH_BYTES) - 1, begin + 1)
            part, begin = records[begin:end], end
            if part[0].headers:
                yield OutgoingBatch(queue, partition, encode_own(part, part[0].headers["bornTimestamp"]))
            else:
                yield self._packer.pack(queue, partition, part, attributes_of(part))[0]
