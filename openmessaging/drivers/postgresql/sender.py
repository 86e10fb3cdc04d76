"""Sends and transactions. Those that arrive during one statement share the next, and so its commit."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.partial import unexpected
from openmessaging.drivers.postgresql.codec import Batch, Receipt, Stored, to_batch, to_json, to_runs
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.failures import is_refusal
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Durability, OutgoingBatch, Placement
from openmessaging.system.supervisor import supervise

MAX_BYTES = 128 << 20
"""The most bytes in one transaction. A JSON value holds 256 MiB."""
_SHARED_BYTES, _SHARED_STEPS = 4 << 20, 500
"""The limits for sharing a statement. They keep locks short, and the answer within the socket's buffer."""
_decode = msgspec.json.Decoder(list[Stored]).decode


class _Step(msgspec.Struct):
    """One atomic send or transaction that waits to be committed."""

    batches: list[Batch]
    acks: Sequence[Receipt]
    size: int
    done: asyncio.Future[list[Placement]]


def checked_size(batches: Sequence[Batch]) -> int:
    """The bytes of one transaction's batches. Raises `Code.MESSAGE_BODY_TOO_LARGE` beyond `MAX_BYTES`."""
    size = sum(len(each[0] or b"") + len(each[1]) + len(each[2]) for batch in batches for each in batch.messages)
    if size > MAX_BYTES:
        reason = f"the messages take {size:,} bytes, but the limit for one send is {MAX_BYTES:,}"
        raise error(Code.MESSAGE_BODY_TOO_LARGE, reason, next_step="Send fewer messages at a time")
    return size


class Sender:
    """Stores batches in order, each once. `changed` is told the queues that were written to."""

    def __init__(self, pool: Pool, durability: Durability, changed: Callable[[str], None]) -> None:
        self._pool = pool
        self._durability = durability
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._id = secrets.randbits(63)
        self._number = 0
        self._waiting: deque[_Step] = deque()
        self._task: asyncio.Task[None] | None = None

    def commit(
        self, batches: Sequence[OutgoingBatch], acks: Sequence[Receipt], create: int | None
    ) -> asyncio.Future[list[Placement]]:
        """Store batches and acknowledge messages atomically. `create`: the partitions of a queue that is missing."""
        done: asyncio.Future[list[Placement]] = self._loop.create_future()
        try:
            encoded = [to_batch(each, create) for each in batches]
            self._waiting.append(_Step(encoded, acks, checked_size(encoded), done))
        except OMSRuntimeException as failure:
            done.set_exception(failure)
        if self._task is None or self._task.done():
            self._task = supervise("postgresql-sender", self._run)
        return done

    async def _run(self) -> None:
        while self._waiting:
            steps = [self._waiting.popleft()]
            size = steps[0].size
            while (
                self._waiting and len(steps) < _SHARED_STEPS and (size := size + self._waiting[0].size) < _SHARED_BYTES
            ):
                steps.append(self._waiting.popleft())

            try:
                await self._store([step for step in steps if not step.done.cancelled()])
            except Exception as cause:
                _fail(steps, unexpected(cause))
                raise

    async def _store(self, steps: list[_Step]) -> None:
        batches, places = _merged([batch for step in steps for batch in step.batches])
        acks = [receipt for step in steps for receipt in step.acks]
        stored: list[Stored] = []
        self._number += 1
        try:
            if batches or acks:
                stored = _decode(
                    await self._pool.value("send", self._id, self._number, to_json(batches), to_runs(acks))
                )
        except OMSRuntimeException as failure:
            if len(steps) > 1 and is_refusal(failure):
                await self._store(steps[: len(steps) // 2])  # only the step that is refused may fail
                await self._store(steps[len(steps) // 2 :])
            _fail(steps, failure)
            return
        placements = (self._placement(stored[index], skip) for index, skip in places)
        for step in steps:
            own = [next(placements) for _ in step.batches]
            if not step.done.done():
                step.done.set_result(own)
        for queue in {batch.queue for batch in batches} | {receipt[0] for receipt in acks}:
            self._changed(queue)

    def _placement(self, stored: Stored, skip: int) -> Placement:
        skip += stored.skip
        original = stored.original and (*stored.original[:2], stored.original[2] + skip)
        offset = -1 if stored.base_offset < 0 else stored.base_offset + skip
        return Placement(stored.partition, offset, stored.store_ms, self._durability, original)


def _fail(steps: list[_Step], failure: OMSRuntimeException) -> None:
    for step in steps:
        if not step.done.done():
            step.done.set_exception(failure)


def _merged(batches: list[Batch]) -> tuple[list[Batch], list[tuple[int, int]]]:
    """Join batches that follow each other in one partition. Also returns where each went: batch and position."""
    merged: list[Batch] = []
    places: list[tuple[int, int]] = []
    last: dict[str, tuple[object, int]] = {}
    for batch in batches:
        kind: object = batch.partition, batch.priority, batch.delayed, batch.create, batch.sent_ms is None
        if batch.once is not None:
            kind = object()

        if batch.queue not in last or last[batch.queue][0] != kind:
            last[batch.queue] = kind, len(merged)
            merged.append(replace(batch, messages=[]))
        index = last[batch.queue][1]
        places.append((index, len(merged[index].messages)))
        merged[index].messages += batch.messages
        if batch.sent_ms is not None:  # The wait for this statement is no error of the clock.
            merged[index].sent_ms = time.time_ns() // 1_000_000
    return merged, places
