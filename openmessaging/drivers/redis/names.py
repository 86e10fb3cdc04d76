"""Key names, and the conversion between entry ids and offsets.

The stream `orders` is the queue `default://orders` with one partition; with several, they are `orders__p0`,
`orders__p1`… The driver's metadata is in keys that start with `__oms`, which no queue name does.

The entry id `<ms>-<sequence>` is the offset `ms * 2^20 + sequence`, so offsets ascend with gaps.
"""

from __future__ import annotations

from functools import lru_cache

from openmessaging.drivers.naming import Naming
from openmessaging.model.errors import error

NAMING = Naming(".:")
REGISTRY = "__oms:partitions"
"""Hash: full name of a queue to its number of partitions."""
CONFIG = "__oms:config"
"""Hash: full name of a queue to its settings as JSON."""
EPOCH = "epoch"
"""A field of that hash with a random value. If it is gone or has changed, the server has lost its data."""
NAMESPACES = "__oms:namespaces"
"""Set of namespaces beside the default one."""
WAITING = "oms-waiting"
"""The consumer that owns entries awaiting a retry."""
_SEQUENCE_BITS = 20
_LAST = (1 << 64) - 1


def stream(queue: str, partition: int, partitions: int) -> str:
    """Key of a partition of a queue (full name)."""
    return NAMING.native(queue, partition if partitions > 1 else None)


def streams(queue: str, partitions: int) -> list[str]:
    """Keys of all partitions."""
    return [stream(queue, partition, partitions) for partition in range(partitions)]


def groups(queue: str) -> str:
    """Key of the hash with the settings of a queue's groups."""
    return f"__oms:groups/{NAMING.native(queue)}"


def throttle(group: str) -> tuple[str, str, str]:
    """The fields of a group in that hash: set during a pause; its rate limit; the time of its last turn, in ms. No
    group's name has a slash."""
    return f"{group}/paused", f"{group}/rate", f"{group}/turn"


def retry(of_stream: str, group: str) -> str:
    """Key of the retry set: entry ids sorted by the time of their next attempt, in ms since the epoch."""
    return f"__oms:retry/{of_stream}/{group}"


def consumer(token: str, invisible_time: float) -> str:
    """A consumer name. It contains the lease duration, which other consumers read from it."""
    return f"oms-{max(int(invisible_time * 1000), 1)}-{token}"


def time_and_offset(entry: bytes) -> tuple[int, int | None]:
    """An entry's store time (ms since the epoch, server clock) and offset. The offset is None for a custom id that is
    out of range."""
    ms, _, sequence = entry.partition(b"-")
    (high, first), low = _first_of(ms), int(sequence)
    return high, None if first is None or low >> _SEQUENCE_BITS else first | low


@lru_cache(1_000)
def _first_of(ms: bytes) -> tuple[int, int | None]:
    """Parse the time part of an id into the time and its first offset. Cached, because many entries share it."""
    high = int(ms)
    return high, None if high >> 43 else high << _SEQUENCE_BITS


def offset_of(entry: bytes) -> int | None:
    """The offset of an entry, if it has one."""
    return time_and_offset(entry)[1]


def known_offset(entry: bytes) -> int:
    """The offset of an entry. Raises OMSRuntimeException 1501 where there is none."""
    offset = offset_of(entry)
    if offset is None:
        step = "Consume it in a group; only reading by position needs an offset"
        raise error(
            1501, f"entry {entry.decode()} has no offset: its id is beyond 2^43 ms or 2^20 a ms", next_step=step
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
    """When an entry was stored, ms since the epoch, by the server's clock."""
    return time_and_offset(entry)[0]
