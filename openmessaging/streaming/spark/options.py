"""The options of the format, as Spark passes them: text, by names in any case."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Self

import msgspec

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.runtime.environment import attributes_in, emulated_in
from openmessaging.runtime.positions import as_text
from openmessaging.runtime.threads.access_point import AccessPoint, connect

_READING = ("url", "queue", "startingOffsets", "minPartitions", "registry")
_WRITING = ("url", "queue", "key")
_NAMES = {
    "read": (*_READING, "endingOffsets"),
    "readStream": (*_READING, "maxOffsetsPerTrigger"),
    "write": (*_WRITING, "batchId"),
    "writeStream": _WRITING,
}
_CLOCK_SKEW = 60.0
"""Seconds by which the clock that gave a time may be ahead."""
_OF_SPARK = ("path", "checkpointlocation", "queryname")
_OF_KAFKA = {
    "subscribe": "Write queue",
    "topic": "Write queue",
    "kafka.bootstrap.servers": "Write url, as kafka://host:9092",
    "startingtimestamp": "Write startingOffsets, as ts:<ms>",
    "endingtimestamp": "Write endingOffsets, as ts:<ms>",
    "failondataloss": "Leave it out: deleted messages are always an error",
}
Position = str | dict[int, int]
"""A position as for `Scan`. In a mapping, -2 is the first offset and -1 the end, as in Spark's Kafka source."""


class Options(msgspec.Struct, frozen=True):
    """The checked options of a reader or writer."""

    url: str
    queue: str
    start: Position = "earliest"
    end: Position = "latest"
    max_offsets: int | None = None
    min_partitions: int | None = None
    registry: str | None = None
    key: str | None = None
    batch: int | None = None

    @classmethod
    def parse(cls, options: Mapping[str, str], use: str | None = None) -> Self:
        """Check the options for a use, such as `readStream`; None: for any.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
        """
        given = {name.lower(): value for name, value in options.items()}
        names = _NAMES[use] if use else dict.fromkeys(name for each in _NAMES.values() for name in each)
        for name in sorted(given.keys() - {*map(str.lower, names), *_OF_SPARK}):
            step = _OF_KAFKA.get(name, f"There are: {', '.join(names)}")
            raise _wrong(name, f"{use or 'the format'} has no such option", step)
        url, queue = given.get("url"), given.get("queue") or given.get("path")
        if not url:
            raise _wrong("url", "the option is missing", 'Add .option("url", "oms://host")')
        if not queue:
            raise _wrong("queue", "the option is missing", 'Add .option("queue", "orders")')
        if (path := given.get("path")) and path != queue:
            raise _wrong("queue", f"the option names {queue!r}, and the call {path!r}", "Leave one out")
        if connect(url).system == "memory":
            raise _wrong("url", "Spark's processes cannot share a store in memory", "Give a directory or a server")
        start = _position("startingOffsets", given.get("startingoffsets", "earliest"), queue)
        if use == "readStream" and _is_future(start):  # it would begin at the end, with messages before that time
            step = "Give a past time (ts: takes milliseconds), or start at latest and filter by _time"
            raise _wrong("startingOffsets", f"{start} is in the future", step)
        return cls(
            url,
            queue,
            start,
            _position("endingOffsets", given.get("endingoffsets", "latest"), queue),
            _count("maxOffsetsPerTrigger", given.get("maxoffsetspertrigger")),
            _count("minPartitions", given.get("minpartitions")),
            given.get("registry"),
            given.get("key"),
            _count("batchId", given.get("batchid"), least=0),
        )

    def connect(self) -> AccessPoint:
        """A connection. Credentials come from the environment, because Spark shows options in its plans and logs."""
        return connect(self.url, attributes_in(os.environ), emulate=emulated_in(os.environ))


def _position(name: str, text: str, queue: str) -> Position:
    text = text.strip()
    if text.lower() in ("earliest", "latest"):
        return text.lower()
    if "-" in text:  # or an offset of eight digits could pass for a date
        with suppress(ValueError):
            return as_text(datetime.fromisoformat(text))
    if not text.startswith("{"):
        return text
    try:
        found = msgspec.json.decode(text)
        return msgspec.convert(found.get(queue, found), dict[int, int], str_keys=True)
    except msgspec.DecodeError:
        step = f'Write {{"0": 23, "1": -2}} or {{"{queue}": {{"0": 23, "1": -2}}}}'
        raise _wrong(name, f"{text!r} does not give offsets by partition", step) from None


def _is_future(position: Position) -> bool:
    kind, _, number = str(position).partition(":")
    return kind == "ts" and number.isdecimal() and int(number) > (time.time() + _CLOCK_SKEW) * 1000


def _count(name: str, text: str | None, least: int = 1) -> int | None:
    if text is not None and not (text.isascii() and text.isdigit() and int(text) >= least):
        raise _wrong(name, f"{text!r} is not a valid count", f"Give a whole number from {least}")
    return None if text is None else int(text)


def _wrong(name: str, what: str, next_step: str) -> OMSRuntimeException:
    return bad_argument(f"{name}: {what}", next_step=next_step, field=name)
