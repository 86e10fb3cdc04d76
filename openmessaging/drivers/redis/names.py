"""Key names, and the conversion between entry ids and offsets.

The stream `orders` is the queue `default://orders` with one partition; with several, they are `orders__p0`,
`orders__p1`… The driver's metadata is in keys that start with `__oms:`, which no queue's stream does. In a cluster, all
keys of a queue are in the slot of its name, so that one script or one read can use them all.

The entry id `<ms>-<sequence>` is the offset `ms * 2^20 + sequence`, so offsets ascend with gaps.
"""

from __future__ import annotations

from functools import lru_cache

import msgspec

from openmessaging.drivers.naming import Naming
from openmessaging.drivers.redis.slots import hashed_part, tag_of
from openmessaging.model.driver.settings import split_start
from openmessaging.model.errors import Code, error

NAMING = Naming(".:", forbidden=r"\A_(?=_oms:)")
PREFIX = "__oms:"
REGISTRY = f"{PREFIX}partitions"
"""Hash: full name of a queue to its number of partitions."""
PLAIN = "/plain"
"""The suffix of the metadata hashes for queues whose names releases up to 0.2 escape differently. It hides these queues
from those releases."""
STANDALONE_KEYS = (REGISTRY, REGISTRY + PLAIN, f"{PREFIX}config", f"{PREFIX}config{PLAIN}")
"""The hashes of which at least one exists in a database that was used with the key layout of a single server."""
LAYOUT = f"{PREFIX}layout"
"""A hash that exists in a database with the key layout of a cluster. Clients then keep that layout on any server."""
EPOCH = "epoch"
"""A field of the settings' hash with a random value. If it is gone or has changed, the server has lost its data."""
FORMAT = "format"
"""A field of the settings' hash with the format that a client must know. If it is missing, the format is 1."""
NAMESPACES = f"{PREFIX}namespaces"
"""Set of namespaces beside the default one."""
WAITING = "oms-waiting"
"""The consumer that owns entries awaiting a retry."""
READY = "oms-0-ready-"
"""The prefix of the consumers that hold due jobs which were read ahead, for a priority or a limit."""
JOB_QUEUES = f"{PREFIX}job-queues"
"""Set of the full names of the queues that have a job table."""
JOB_TABLE = "job-table"
"""The kind of key that exists while a queue has a job table."""
_SEQUENCE_BITS = 20
_LAST = (1 << 64) - 1


class Keys(msgspec.Struct, frozen=True):
    """The keys of a queue."""

    queue: str
    """Full name."""
    native: str
    """The queue's name in Redis."""
    prefix: str
    """The prefix of its metadata keys. Queues with the same prefix can be used by one script."""
    registry: str
    """The hash with its number of partitions."""
    config: str
    """The hash with its settings."""

    def streams(self, partitions: int) -> list[str]:
        """The keys of all partitions."""
        native = self.native
        if partitions == 1:
            return [native]
        before = after = ""
        if self.prefix != PREFIX and hashed_part(native) == native:
            # A tag at the end leaves the key within the patterns of an ACL, but only a key's first brace counts.
            before, after = (tag_of(native), "") if "{" in native else ("", tag_of(native))
        return [f"{before}{native}__p{partition}{after}" for partition in range(partitions)]

    def of(self, kind: str) -> str:
        """The key for one kind of the queue's metadata, such as `groups`."""
        return f"{self.prefix}{kind}/{self.native}"

    @property
    def groups(self) -> str:
        """The hash with the settings of its groups."""
        return self.of("groups")

    @property
    def options(self) -> str:
        """The field of `config` with the settings that releases up to 0.2 would refuse."""
        return f"{self.queue}/options"

    def tombstones(self, stream: str) -> str:
        """The tombstone set of a compacted partition: message keys whose newest entry has no body, scored by its time
        in ms."""
        return f"{self.prefix}tombstones/{stream}"

    def index(self, stream: str) -> str:
        """The index by key of a partition at a state URL, which `keys.lua` describes."""
        return f"{self.prefix}index/{stream}"

    def retry(self, stream: str, group: str) -> str:
        """The retry set: entry ids sorted by the time of their next attempt, in ms since the epoch."""
        return f"{self.prefix}retry/{stream}/{group}"


@lru_cache(10_000)
def spellings(queue: str, sharded: bool) -> tuple[Keys, ...]:
    """The candidate keys of a queue (full name), in the order of `Naming.spellings`. A cluster has only the plain
    spelling, because releases up to 0.2 did not run on clusters."""
    *earlier, native = NAMING.spellings(queue)
    if sharded:
        prefix = f"{PREFIX}{tag_of(native)}:"
        return (Keys(queue, native, prefix, f"{prefix}partitions", f"{prefix}config"),)
    spelled = [(each, "") for each in earlier] + [(native, PLAIN if earlier else "")]
    return tuple(Keys(queue, each, PREFIX, REGISTRY + end, f"{PREFIX}config{end}") for each, end in spelled)


def config_of(registry: str) -> str:
    """Return the key of the hash with the settings of a registry's queues."""
    before, _, after = registry.rpartition("partitions")
    return f"{before}config{after}"


def throttle(group: str) -> tuple[str, str, str]:
    """A group's fields in `Keys.groups`: its pause flag, its rate limit, and the time in ms of its last delivery slot
    under that limit. They cannot collide with a group's name, which has no slash."""
    return f"{group}/paused", f"{group}/rate", f"{group}/turn"


def sweep(group: str) -> str:
    """The field of a large group in `Keys.groups` with the time of the last search for expired leases, in ms."""
    return f"{group}/sweep"


def consumer(token: str, invisible_time: float) -> str:
    """A consumer name. It contains the lease duration, which other consumers read from it."""
    return f"oms-{max(int(invisible_time * 1000), 1)}-{token}"


def time_and_offset(entry: bytes) -> tuple[int, int | None]:
    """An entry's store time (ms since the epoch, server clock) and offset. The offset is None for a custom id that is
    out of range."""
    ms, _, sequence = entry.partition(b"-")
    (high, first), low = time_and_first_offset(ms), int(sequence)
    return high, None if first is None or low >> _SEQUENCE_BITS else first | low


@lru_cache(1_000)
def time_and_first_offset(ms: bytes) -> tuple[int, int | None]:
    """Parse the time part of an id into the time and its first offset. Cached, because many entries share it."""
    high = int(ms)
    return high, None if high >> 43 else high << _SEQUENCE_BITS


def offset_of(entry: bytes) -> int | None:
    """The offset of an entry, if it has one."""
    return time_and_offset(entry)[1]


def known_offset(entry: bytes) -> int:
    """The offset of an entry. Raises `Code.STORAGE_SERVICE_ERROR` where there is none."""
    offset = offset_of(entry)
    if offset is None:
        step = "Consume it in a group; only reading by position needs an offset"
        raise error(
            Code.STORAGE_SERVICE_ERROR,
            f"entry {entry.decode()} has no offset: its id has a time beyond 2^43 ms or a sequence number beyond 2^20",
            next_step=step,
        )
    return offset


def entry_at(offset: int) -> str:
    """The id that an offset stands for."""
    return f"{offset >> _SEQUENCE_BITS}-{offset & ((1 << _SEQUENCE_BITS) - 1)}"


def entry_before(offset: int) -> str:
    """The greatest entry id below an offset, so that a group set to it starts at that offset."""
    if offset <= 0:
        return "0-0"
    ms, sequence = offset >> _SEQUENCE_BITS, offset & ((1 << _SEQUENCE_BITS) - 1)
    return f"{ms}-{sequence - 1}" if sequence else f"{ms - 1}-{_LAST}"


def time_of(entry: bytes) -> int:
    """An entry's store time in ms since the epoch, by the server's clock."""
    return time_and_offset(entry)[0]


def start_of(text: str) -> str:
    """The entry id just before a position. Raises `Code.BAD_PARAMETER` for an invalid position."""
    if text in ("earliest", "latest"):
        return "0-0" if text == "earliest" else "$"
    kind, number = split_start(text, "position")
    return entry_before(number if kind == "offset" else number << _SEQUENCE_BITS)
