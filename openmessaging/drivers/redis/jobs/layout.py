"""Where a queue's table is, and the streams beside it that its rows depend on."""

from __future__ import annotations

from typing import Literal

import google_crc32c
import msgspec

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Catalog, Queue
from openmessaging.drivers.redis.names import Keys
from openmessaging.drivers.redis.slots import hashed_part
from openmessaging.model import dead_letter
from openmessaging.model.destination import split_name, why_invalid
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES

SIDE_INDEX = ".oms-index"
WAITING_SIDE = ".oms-wait"
SIDES = (WAITING_SIDE, *(f".oms-priority-{each}" for each in range(10, 0, -1) if each != DEFAULT_PRIORITY))
"""The suffixes of the emulation's side queues. Its index exists if any of them does."""
_REDRIVE = "redrive"
"""The group that settles dead letters."""

FeedKind = Literal["note", "record", "cancellation", "letter", "side"]


class Feed(msgspec.Struct, frozen=True, omit_defaults=True):
    """A stream to which other clients append what concerns a table."""

    kind: FeedKind
    queue: str
    stream: str
    prefix: str
    registry: str
    config: str
    group: str | None = None
    """The consumer group whose settled entries no longer count."""
    partition: int = 0


class Feeds(msgspec.Struct, frozen=True):
    """The feeds of one group of a queue."""

    feeds: list[Feed] = []
    signs: list[str] = []
    """The keys whose existence shows that clients which emulate use the queue: its records, and the side index."""

    def of(self, kind: FeedKind) -> Feed | None:
        """Return the first feed of a kind. There is none if its queue's name would be too long."""
        return next((feed for feed in self.feeds if feed.kind == kind), None)


class Status(Feeds, frozen=True, kw_only=True):
    """What the server knows of a table, with the feeds of its owner."""

    now_ms: int
    exists: bool
    owner: str | None = None
    is_adopted: bool = False
    cursors: dict[str, str] = {}
    """The id of the last entry that was applied, by stream."""


class _Description(msgspec.Struct, omit_defaults=True):
    """A queue as the scripts see it."""

    name: str
    native: str
    streams: list[str]
    checksums: list[int]
    """For each partition, the part of a derived message id that stands for it."""
    registry: str
    config: str
    groups: str
    is_spread: bool = False
    is_shared: bool = False


class Layout:
    """A snapshot of a queue's keys. `queue` is None while it does not exist, though it may have rows."""

    def __init__(self, keys: Keys, queue: Queue | None) -> None:
        self.keys = keys
        self.queue = queue
        self.streams = [] if queue is None else queue.streams
        self.is_spread = keys.prefix != names.PREFIX and hashed_part(keys.native) == keys.native
        """Whether its feeds are in other slots of a cluster."""

        # A script cannot declare the rows that it will meet. Naming a key that never exists has a cluster answer
        # TRYAGAIN while their slot is moved, before the script could fail halfway.
        self.declared = [keys.native, keys.of(names.JOB_TABLE)]
        if keys.prefix != names.PREFIX:
            self.declared += [keys.config, keys.of("job-absent")]

        self.descriptions = {is_shared: self._describe(is_shared) for is_shared in (False, True)}

    def _describe(self, is_shared: bool) -> msgspec.Raw:
        keys = self.keys
        checksums = [google_crc32c.value(f"{keys.queue} {each}".encode()) for each in range(len(self.streams))]
        description = _Description(
            name=keys.queue,
            native=keys.native,
            streams=self.streams,
            checksums=checksums,
            registry=keys.registry,
            config=keys.config,
            groups=keys.groups,
            is_spread=self.is_spread,
            is_shared=is_shared,
        )
        return msgspec.Raw(msgspec.json.encode(description))


async def group_in_redis(catalog: Catalog, layout: Layout, group: str) -> str:
    """Return a group's name in Redis, also before its queue exists."""
    if layout.queue is None:
        return names.NAMING.group_spellings(group)[-1]
    return await catalog.group_name(layout.queue, group)


async def find_feeds(catalog: Catalog, layout: Layout, group: str) -> Feeds:
    """Return the feeds of a group, whether they exist or not."""
    queue = layout.keys.queue
    stem = f"{queue}.{group}"

    records = await _feeds_of(catalog, "record", stem + STATES)
    feeds = [await _letter_feed(catalog, dead_letter.queue_of(queue, group)), *records]
    feeds += await _feeds_of(catalog, "note", stem + NOTES)
    feeds += await _feeds_of(catalog, "cancellation", stem + CANCELLATIONS)

    movers = names.NAMING.group_spellings(split_name(queue)[1] + WAITING_SIDE)[-1]
    feeds += await _feeds_of(catalog, "side", queue + WAITING_SIDE, movers)

    readers = await group_in_redis(catalog, layout, group)
    for suffix in SIDES[1:]:
        feeds += await _feeds_of(catalog, "side", queue + suffix, readers, len(layout.streams) or 1)

    index = await _feeds_of(catalog, "side", queue + SIDE_INDEX)
    return Feeds(feeds, [feed.stream for feed in records + index])


def can_exist(queue: str) -> bool:
    """Return whether a queue's name, which was made by adding a suffix, is short enough."""
    return not why_invalid(queue.partition("://")[2])


async def _feeds_of(
    catalog: Catalog, kind: FeedKind, queue: str, group: str | None = None, partitions: int = 1
) -> list[Feed]:
    if kind != "letter" and not can_exist(queue):
        return []

    keys = await catalog.keys_of(queue)
    return [
        Feed(kind, queue, stream, keys.prefix, keys.registry, keys.config, group, partition)
        for partition, stream in enumerate(keys.streams(partitions))
    ]


async def _letter_feed(catalog: Catalog, queue: str) -> Feed:
    """Dead letters go to the first partition, also if someone has given their queue several."""
    keys = await catalog.keys_of(queue)
    (partitions,) = await catalog.connection.execute(("HGET", keys.registry, queue))

    first, *_ = await _feeds_of(catalog, "letter", queue, _REDRIVE, int(partitions or 1))
    return first
