"""Comparison of two queues: missing, extra, repeated, changed and reordered messages."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.mirror.reader import Taken, after, base_of, taken
from openmessaging.model.errors import Code, error
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.spi import Capability, Driver, missing_capability

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

SHOWN = 10
"""Number of examples listed per kind of difference."""
_MESSAGES = 1_000
_HELD_BACK = 60.0
"""Seconds for which messages may wait behind a transaction whose producer was killed."""


class Difference(msgspec.Struct):
    """The differences between a queue in the source and in the target."""

    queue: str
    """The queue's full name in the source."""
    source: int
    """The number of messages in the source."""
    target: int
    """The number of messages in the target."""
    missing: int = 0
    """The number of messages that only the source has."""
    extra: int = 0
    """The number of messages that only the target has."""
    repeated: int = 0
    """The number of duplicates in the target, not counting the first copy of each message."""
    changed: int = 0
    """The number of messages whose body, key, properties or headers differ."""
    reordered: int = 0
    """The number of keys whose messages of one priority are in a different order. Messages without a key are compared
    by partition."""
    examples: dict[str, list[str]] = {}
    """Up to 10 message ids or keys for each of `missing`, `extra`, `changed` and `reordered`."""

    @property
    def is_none(self) -> bool:
        """Whether no difference was found."""
        return not (self.missing or self.extra or self.repeated or self.changed or self.reordered)


class _Contents:
    """A queue's contents: a digest per message id, and the order of ids per key."""

    def __init__(self) -> None:
        self.digests: dict[str, bytes] = {}
        self.orders: dict[str, list[str]] = {}
        self.count = 0
        self.ended_early = False
        """Whether there may be more than could be read."""

    def add(self, message: Taken) -> None:
        self.count += 1
        if message.message_id in self.digests:
            return
        self.digests[message.message_id] = _digest(message)
        key = message.record.message_key
        line = f"partition {message.partition}" if key is None else f"key {key}"
        priority = (message.record.headers or {}).get("priority", DEFAULT_PRIORITY)
        if priority != DEFAULT_PRIORITY:
            line += f", priority {priority}"  # these overtake the others
        self.orders.setdefault(line, []).append(message.message_id)


async def compare(
    source: AccessPoint, target: AccessPoint, queue: str, progress: Callable[[int], object] = lambda _: None
) -> Difference:
    """Read a queue in two systems, and report how the two copies differ.

    Messages are matched by their ids, and none is consumed. This takes about 300 bytes of memory for each message.

    ```python
    difference = await compare(source, target, "orders")
    if not difference.is_none:
        print(difference.missing, difference.examples)
    ```

    Args:
        source: The open access point that has the original queue.
        target: The open access point that has the copy.
        queue: The queue's name on both sides.
        progress: Called with the number of messages in each batch that is read. Default: nothing is called.

    Raises:
        OMSDestinationException: One side has no such queue (`ErrorKind.NOT_FOUND`).
        OMSUnsupportException: One side cannot be read without consuming (`ErrorKind.UNSUPPORTED`).
        OMSRuntimeException: An open transaction holds messages back (`ErrorKind.UNAVAILABLE`).
    """
    ours = await _contents(await source.get_driver(), source.full(queue), progress)
    theirs = await _contents(await target.get_driver(), target.full(queue), progress)
    missing = [each for each in ours.digests if each not in theirs.digests]
    if missing and theirs.ended_early:
        theirs = await _contents(await target.get_driver(), target.full(queue), progress, _HELD_BACK)
        missing = [each for each in missing if each not in theirs.digests]
    extra = [each for each in theirs.digests if each not in ours.digests]
    changed = [each for each, digest in ours.digests.items() if theirs.digests.get(each, digest) != digest]
    reordered = _reordered(ours, theirs)
    found = Difference(source.full(queue), ours.count, theirs.count)
    found.repeated = theirs.count - len(theirs.digests)
    lists = {"missing": missing, "extra": extra, "changed": changed, "reordered": reordered}
    for name, each in lists.items():
        setattr(found, name, len(each))
    found.examples = {name: each[:SHOWN] for name, each in lists.items() if each}
    return found


def _reordered(ours: _Contents, theirs: _Contents) -> list[str]:
    """Keys whose common messages differ in order. Partitions are compared only if their counts are equal."""
    found = []
    for line, ids in ours.orders.items():
        other = theirs.orders.get(line, [])
        both = set(ids).intersection(other)
        if [each for each in ids if each in both] != [each for each in other if each in both]:
            found.append(line)
    return found


async def _contents(driver: Driver, queue: str, progress: Callable[[int], object], wait: float = 0.0) -> _Contents:
    if Capability.BROWSE not in driver.capabilities:
        raise missing_capability(Capability.BROWSE, "diff")
    contents = _Contents()
    info = await driver.describe_queue(queue)
    if held := sum(count for _, count in info.held_back):
        reason = f"an open transaction holds back {held:,} messages of {queue}"
        raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Compare again when it has ended")
    for number, (position, end) in enumerate(info.offsets):
        while position < end:
            deliveries = await driver.read(queue, number, position, _MESSAGES, wait)
            if not deliveries:
                contents.ended_early |= end - position > 1  # one may be a transaction marker
                break
            messages = taken(deliveries, base_of(info, number))
            for each in messages:
                contents.add(each)
            position = after(deliveries, messages)
            progress(len(messages))
    return contents


def _digest(message: Taken) -> bytes:
    record = message.record
    parts: list[Any] = [
        record.data,
        record.message_key,
        sorted((name, type(value).__name__, value) for name, value in (record.properties or {}).items()),
        sorted((record.headers or {}).items()),
    ]
    return hashlib.blake2b(msgspec.msgpack.encode(parts), digest_size=8).digest()
