"""Offsets: where a read begins and ends, how far a trigger goes, and whether a checkpoint still fits its queue."""

from __future__ import annotations

import logging
import time
import zlib
from collections.abc import Mapping, Sequence

import msgspec

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.positions import end_of
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.admin.replay import resolve
from openmessaging.streaming import chunks
from openmessaging.streaming.spark.options import Position

logger = logging.getLogger("openmessaging")

_FIRST, _END = -2, -1
_FAR_MS = 1 << 47
_PATIENCE, _PAUSE = 120.0, 0.2
"""Seconds to wait for a Kafka transaction, twice its default timeout, and between two looks at it."""
NEW_CHECKPOINT = "Start the query with a new checkpointLocation"
_KEEP_LONGER = f'{NEW_CHECKPOINT}, and keep messages longer: retention="keep"'
Mark = tuple[int, int]
"""The offset of a message, and a checksum of its store time and body."""


class Offsets(msgspec.Struct, frozen=True, omit_defaults=True):
    """What Spark's checkpoint holds for the end of a batch. Later releases must read it."""

    queue: str
    next: list[int]
    """For each partition, the first offset that is not read."""
    marks: list[Mark | None] = []
    """For each partition, the last message that was read. No system has an id that tells a recreated queue apart."""
    columns: str = ""
    is_initial: bool = False
    first: list[int] | None = None
    """Where the batch began, if that is after a gap, or if it is the first: Spark does not store initial offsets."""
    behind: list[int] = []
    """The partitions in which the limit has left a message at `next`. It tells a deletion from a gap."""


def describe(mq: AccessPoint, queue: str) -> QueueInfo:
    """A queue's state, in which each partition ends where all before it can be read."""
    return _readable(mq, chunks.driver_of(mq).describe_queue(mq.full(queue)))


def _readable(mq: AccessPoint, info: QueueInfo) -> QueueInfo:
    if not mq.traits.counts_uncommitted:
        return info
    driver = chunks.driver_of(mq)
    # The end offsets include open transactions, whose messages would be skipped. A search by time stops at them.
    offsets = [
        (first, max(first, min(end, driver.find_time(info.name, partition, _FAR_MS))) if first < end else end)
        for partition, (first, end) in enumerate(info.offsets)
    ]
    return msgspec.structs.replace(info, offsets=offsets)


def settled(mq: AccessPoint, queue: str, *positions: Position, patience: float = _PATIENCE) -> QueueInfo:
    """`describe`, as soon as no open Kafka transaction hides a time or offset that the positions name.

    Transactions that begin later are not waited for. Raises OMSTimeOutException (`Code.FLUSH_TO_DISK_TIMED_OUT`) after
    `patience` seconds.
    """
    driver, late = chunks.driver_of(mq), time.monotonic() + patience
    written = driver.describe_queue(mq.full(queue))
    while True:
        info = _readable(mq, written)
        hidden = [
            (partition, end)
            for partition, (_, end) in enumerate(info.offsets)
            if end < written.offsets[partition][1] and any(_is_beyond(driver, info, partition, at) for at in positions)
        ]
        if not hidden:
            return info
        if time.monotonic() > late:
            partition, end = hidden[0]
            text = f"{info.name}, partition {partition}: a transaction that is open at offset {end} hides the position"
            raise error(
                Code.FLUSH_TO_DISK_TIMED_OUT, text, next_step="Try again when it has ended, or give earliest or latest"
            )
        time.sleep(_PAUSE)


def _is_beyond(driver: BlockingDriver, info: QueueInfo, partition: int, position: Position) -> bool:
    """Whether a position may lie after the end of a partition."""
    end = info.offsets[partition][1]
    if isinstance(position, str) and position.startswith("ts:"):
        return resolve(driver, info, position)[partition] == end
    return _named(info, position).get(partition, 0) > end


def _named(info: QueueInfo, position: Position) -> dict[int, int]:
    """The offsets that a position gives as numbers, by partition."""
    if not isinstance(position, str):
        return {partition: offset for partition, offset in position.items() if offset not in (_FIRST, _END)}
    kind, _, number = position.partition(":")
    return dict.fromkeys(range(len(info.offsets)), int(number)) if kind == "offset" and number.isdecimal() else {}


def resolved(mq: AccessPoint, info: QueueInfo, position: Position, *, is_end: bool = False) -> list[int]:
    """The offset of a position in each partition.

    Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if it starts at deleted offsets.
    """
    driver, named = chunks.driver_of(mq), _named(info, position)
    if isinstance(position, str):
        found = resolve(driver, info, position)
    else:
        found = resolve(driver, info, dict.fromkeys(position, 0) | named)
        for partition, (_, end) in enumerate(info.offsets):
            if position.get(partition, _END if is_end else _FIRST) == _END:
                found[partition] = end
    if is_end:
        return found
    step = "Give later startingOffsets, or earliest"
    if driver.traits.offsets != "consecutive":
        for partition, offset in named.items():
            _check_gap(info, partition, offset, step, follows_message=offset > 0)
    else:
        check_kept(info, named, step)
    return found


def check(driver: BlockingDriver, info: QueueInfo, offsets: Offsets) -> None:
    """Raise OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) unless the offsets are those of this queue."""
    if offsets.queue != info.name:
        text = f"the checkpoint is of {offsets.queue}, not of {info.name}"
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=NEW_CHECKPOINT)
    if len(offsets.next) > len(info.offsets):
        raise recreated(info.name, f"it had {len(offsets.next)} partitions, and has {len(info.offsets)}")
    for partition, (offset, (_, end)) in enumerate(zip(offsets.next, info.offsets, strict=False)):
        if offset > end:
            raise recreated(info.name, f"partition {partition} had reached offset {offset}, and ends at {end}")
    for partition, mark in enumerate(offsets.marks):
        if mark is not None and _mark_at(driver, info.name, partition, mark[0]) not in (mark, None):
            raise recreated(info.name, f"partition {partition} has another message at offset {mark[0]}")


def recreated(queue: str, sign: str) -> OMSRuntimeException:
    """The error for a queue that is not the one whose offsets Spark has."""
    text = f"{queue} was recreated or has lost messages: {sign}"
    return error(Code.STORAGE_SERVICE_ERROR, text, next_step=f"{NEW_CHECKPOINT}, or read it again")


def resumed(mq: AccessPoint, info: QueueInfo, before: Offsets, ends: Sequence[int]) -> list[int]:
    """Where the batch after a checkpoint begins: where offsets are sparse, at a message or else at `ends`.

    Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if messages from the checkpoint on were deleted.
    """
    driver, starts = chunks.driver_of(mq), padded(before.next, len(ends))
    if driver.traits.offsets == "consecutive":
        check_kept(info, dict(enumerate(starts)))
        return starts
    check_kept(info, {partition: starts[partition] for partition in before.behind})
    for partition, (start, end) in enumerate(zip(starts, ends, strict=True)):
        if start < end and partition not in before.behind:
            has_mark = partition < len(before.marks) and before.marks[partition] is not None
            _check_gap(info, partition, start, _KEEP_LONGER, follows_message=has_mark)
            found = chunks.read_next(driver, info.name, partition, start, 1, may_shrink=True)
            starts[partition] = min(found[0].offsets[0], end) if found else end
    return starts


def padded(known: list[int], count: int) -> list[int]:
    """Offsets with 0 for the partitions that were added since."""
    return known + [0] * (count - len(known))


def check_kept(info: QueueInfo, starts: Mapping[int, int], next_step: str = _KEEP_LONGER) -> None:
    """Raise OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if retention has deleted the messages at these offsets,
    by partition.
    """
    for partition, offset in starts.items():
        if _has_passed(info, partition, offset):
            span = f"offsets {offset} to {info.offsets[partition][0] - 1}"
            text = f"{info.name}, partition {partition}: {span} were deleted before they were read"
            raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=next_step)


def _check_gap(info: QueueInfo, partition: int, offset: int, next_step: str, *, follows_message: bool) -> None:
    """Report a deletion that has passed an offset at which there may never have been a message.

    Retention does that to each quiet partition, so it is an error only in a queue that should keep everything.
    """
    if not offset or not _has_passed(info, partition, offset):
        return
    span = f"offsets {offset} to {info.offsets[partition][0] - 1}"
    text = f"{info.name}, partition {partition}: any messages at {span} were deleted before they were read"
    has_limit = any(info.config.get(name) is not None for name in ("retention_age", "retention_bytes"))
    if follows_message and info.config.get("retention") == "keep" and not has_limit:
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step=next_step)
    logger.warning("%s", text)


def _has_passed(info: QueueInfo, partition: int, offset: int) -> bool:
    return offset < info.offsets[partition][0] and not info.config.get("compact")


def limited(driver: BlockingDriver, info: QueueInfo, starts: list[int], ends: list[int], limit: int) -> list[int]:
    """Ends that take at most `limit` messages, from each partition in proportion to its backlog."""
    backlogs = [end - start for start, end in zip(starts, ends, strict=True)]
    # Pulsar's offsets encode positions, and compaction leaves gaps: there, messages have to be counted.
    is_dense = info.messages == sum(end - first for first, end in info.offsets) and not info.config.get("compact")
    found, total = list(starts), sum(backlogs)
    for backlog, partition in sorted((each, at) for at, each in enumerate(backlogs) if each):
        share = min(-(-limit * backlog // total), backlog)  # rounded up, so that a short backlog does not wait
        start = starts[partition]
        if is_dense or not share:
            found[partition] = start + share
        else:
            found[partition], share = _counted(driver, info.name, partition, start, ends[partition], share)
        limit, total = limit - share, total - backlog
    return found


def _counted(driver: BlockingDriver, queue: str, partition: int, start: int, end: int, most: int) -> tuple[int, int]:
    """The offset after at most so many messages, and their number."""
    count = 0
    for chunk in chunks.read(driver, queue, partition, start, end, may_shrink=True):
        if count + len(chunk.offsets) > most:
            return chunk.offsets[most - count], most
        count += len(chunk.offsets)
    return end, count


def mark_before(driver: BlockingDriver, queue: str, partition: int, offset: int) -> Mark | None:
    """The mark of the last message before an offset, if that is still stored."""
    delivery = driver.read_before(queue, partition, offset) if offset else None
    return None if delivery is None else _mark_at(driver, queue, partition, min(end_of([delivery]), offset) - 1)


def _mark_at(driver: BlockingDriver, queue: str, partition: int, offset: int) -> Mark | None:
    for chunk in chunks.read(driver, queue, partition, offset, offset + 1, may_shrink=True):
        return offset, zlib.crc32(chunk.records[0].data, zlib.crc32(str(chunk.times[0]).encode()))
    return None
