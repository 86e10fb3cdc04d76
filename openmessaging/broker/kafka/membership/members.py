"""The members of a group of any protocol, indexed so that one member's request does not look at the others.

The log has one record for the group and one per member, and only changes are written. The group's key is its type, and
a member's is its id after a slash. Values are MessagePack arrays.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Protocol

import msgspec

from openmessaging.broker.deadlines import Deadlines

MAX_MEMBERS = 1_000
MAX_STORED_BYTES = 16 << 20
"""The members of a larger group are not stored, and join again after a restart."""
Write = Callable[[dict[str, bytes | None]], object]
"""Stores the records that have changed. None deletes one."""


class _Member(Protocol):
    id: str
    instance_id: str | None

    @property
    def queues(self) -> frozenset[str]: ...

    def stored(self) -> object: ...


class Members[M: _Member](dict[str, M]):
    """A group's members by id. Change it only with `add` and `remove`."""

    def __init__(self) -> None:
        self.subscribers: Counter[str] = Counter()
        """How many members subscribe to each queue."""
        self.timeouts: Deadlines[float] = Deadlines()
        """When each member is removed, unless it is heard from before."""
        self.changed: set[str] = set()
        """The ids of the members whose records the next `save` must encode."""
        self._static: dict[str | None, M] = {}
        self._records: dict[str, bytes] = {}
        self._size_bytes = 0
        self._was_saved = False

    def add(self, member: M) -> None:
        """Add a member whose id and instance id are free."""
        self[member.id] = member
        self.changed.add(member.id)
        self.subscribers.update(member.queues)
        if member.instance_id is not None:
            self._static[member.instance_id] = member

    def remove(self, member: M) -> None:
        """Remove a member."""
        del self[member.id]
        self.changed.add(member.id)
        self.timeouts.discard(member.id)
        self._static.pop(member.instance_id, None)
        count_down(self.subscribers, member.queues)

    def static(self, instance_id: str | None) -> M | None:
        """Return the member with an instance id, if there is one."""
        return self._static.get(instance_id)

    def next_timeout(self) -> float:
        """Return the first of `timeouts`, which is infinite if there is none."""
        earliest = self.timeouts.earliest()
        return inf if earliest is None else earliest

    def save(self, kind: str, group: object, stored: Mapping[str, bytes], write: Write) -> None:
        """Write the records that differ from the `stored` ones. If that raises, the next call writes them."""
        self._encode(kind, group)
        for member_id in self.changed:
            member = self.get(member_id)
            self._encode(f"/{member_id}", None if member is None else member.stored())

        is_storable = bool(self) and self._size_bytes <= MAX_STORED_BYTES
        wanted = self._records if is_storable else {}
        if self._was_saved and stored and wanted:
            keys = [kind, *(f"/{member_id}" for member_id in self.changed)]
        else:
            keys = [*stored, *wanted]

        changes = {key: wanted.get(key) for key in sorted(keys) if wanted.get(key) != stored.get(key)}
        if changes:
            write(changes)
        self.changed.clear()
        self._was_saved = True

    def _encode(self, key: str, value: object) -> None:
        if key in self._records:
            self._size_bytes -= len(key) + len(self._records.pop(key))

        if value is not None:
            self._records[key] = msgspec.msgpack.encode(value)
            self._size_bytes += len(key) + len(self._records[key])


def decode_members[T](records: Mapping[str, bytes], kind: type[T]) -> list[T]:
    """Decode the records of a group's members."""
    return [msgspec.msgpack.decode(record, type=kind) for key, record in records.items() if key.startswith("/")]


def count_down[T](counts: Counter[T], keys: Iterable[T]) -> None:
    """Decrease the count of each key by one, and remove the keys whose count reaches zero."""
    for key in keys:
        counts[key] -= 1
        if not counts[key]:
            del counts[key]
