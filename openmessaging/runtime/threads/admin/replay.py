# Generated from openmessaging/runtime/aio/admin/replay.py by scripts/unasync.py: change that file instead.
"""Reading stored messages without consuming them."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Message
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.positions import (
    READ_MESSAGES,
    Position,
    as_text,
    end_of,
    messages_of,
    no_position,
    partitions_of,
    per_partition,
    placed_by_key,
    split_key,
)
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.primitives import Driver, sleep

PEEK_BYTES = 8 << 20
COPY_MESSAGES = 10_000
_FEW = READ_MESSAGES // 10
"""Smaller batches are read together with earlier ones, because separate reads would cost more than decoding."""


def resolve(driver: Driver, info: QueueInfo, position: Position) -> list[int]:
    """Convert a position to an offset per partition, clamped to the stored range. Partitions that it does not name
    start at their first message.

    Raises `Code.BAD_PARAMETER`.
    """
    if isinstance(position, str | datetime):
        text = as_text(position)
        if text == "earliest":
            return [first for first, _ in info.offsets]
        if text == "latest":
            return [following for _, following in info.offsets]
        key = split_key(text)
        kind, _, number = text.partition(":")
        if key is not None:
            found = find_key(driver, info, *key)
        elif kind == "ts" and number.isascii() and number.isdigit():
            found = [driver.find_time(info.name, each, int(number)) for each in range(len(info.offsets))]
        elif kind == "offset" and number.isascii() and number.isdigit():
            found = [int(number)] * len(info.offsets)
        else:
            raise no_position(text)
    else:
        found = per_partition(position, info)
    return [
        min(max(first if offset is None else offset, first), following)
        for offset, (first, following) in zip(found, info.offsets, strict=True)
    ]


def find_key(driver: Driver, info: QueueInfo, key: str, last: bool) -> list[int | None]:
    """Find the first or last message with a key. Raises `Code.BAD_PARAMETER` if there is none."""
    for partition in partitions_of(key, info):
        first, end = info.offsets[partition]
        reader = Reader(driver, info.name, partition)
        for messages in before(driver, info.name, partition, end) if last else between(reader, first, end):
            found = next((message for message in messages if message.message_key == key), None)
            if found is not None and found.offset is not None:
                return placed_by_key(found.offset, partition, info)
    text = f"no message of {info.name} has the key {key!r}"
    raise bad_argument(text, next_step="Give another key, or a time", field="position")


def between(reader: Reader, offset: int, end: int) -> Iterator[list[Message]]:
    """Yield the messages from `offset` to `end` (exclusive) in chunks."""
    while offset < end:
        deliveries = reader.read(offset, min(end - offset, READ_MESSAGES))
        if not deliveries:
            return
        offset = end_of(deliveries)
        found = messages_of(deliveries)
        if offset > end:  # a compacted queue has gaps, so a read can pass `end`
            found = [message for message in found if (message.offset or 0) < end]
        yield found
        sleep(0)


def before(driver: Driver, queue: str, partition: int, end: int) -> Iterator[list[Message]]:
    """Yield the messages before an offset, newest first. Chunks start small and grow, as most searches end early."""
    reach, reader = 0, Reader(driver, queue, partition)
    while (delivery := driver.read_before(queue, partition, end)) is not None:
        found = messages_of([delivery])
        end = delivery.base_offset + delivery.first
        if len(found) < _FEW:
            start = max(end - reach, 0)
            earlier: list[Message] = []
            for messages in between(reader, start, end):
                earlier += messages
            found, end = earlier + found, start
        reach = min(max(8 * reach, 8), READ_MESSAGES)
        found.reverse()
        yield found
        sleep(0)
