"""Result types. Send results are cheap views of their batch, computed on access.

Source: runtime interface 1.0.0, "queue metadata"; the offsets are this project's.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Any, overload

import msgspec

from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.batch import make_id
from openmessaging.model.driver.replay import Refused
from openmessaging.model.spi import Durability, Placement

_NOWHERE = Placement(-1, -1, -1, Durability.MEMORY)


class RedriveReport(msgspec.Struct, frozen=True):
    """The result of `redrive`, which moves dead letters back to their queue."""

    found: int
    """The number of dead letters that were found."""
    matched: int
    """The number of those that matched `where`."""
    redriven: int
    """The number of those that were moved back."""
    refused: list[Refused]
    """The messages that were skipped, because their original queue is unknown or they were redriven too often."""


class SentOrigin(msgspec.Struct, gc=False, eq=False):
    """The header fields shared by the messages of a sent batch; their `Origin` once it is stored."""

    destination: str
    born_ms: int
    born_host: str
    producer_id: int
    first_sequence: int
    placement: Placement = _NOWHERE

    def header(self, name: str, position: int) -> Any:
        """Return a provider-set header field, or None."""
        if name == "messageId":
            return make_id(self.born_ms, self.producer_id, self.first_sequence + position)
        if name == "bornTimestamp":
            return self.born_ms
        if name == "bornHost":
            return self.born_host
        if name == "partition":
            return self.placement.partition
        if name == "offset":
            return self.placement.base_offset + position if self.placement.base_offset >= 0 else None
        if name == "storeTimestamp":
            return self.placement.store_ms
        return None


@explains_attributes("result")
class SendResult(msgspec.Struct, frozen=True, gc=False, eq=False):
    """The result of a send: the message's id and where it was stored."""

    origin: SentOrigin
    position: int

    @property
    def message_id(self) -> str:
        """The message's unique id, which sorts by time."""
        origin = self.origin
        return make_id(origin.born_ms, origin.producer_id, origin.first_sequence + self.position)

    @property
    def destination(self) -> str:
        """The full name of the queue."""
        return self.origin.destination

    @property
    def partition(self) -> int:
        """The partition in which the message was stored."""
        return self.origin.placement.partition

    @property
    def offset(self) -> int:
        """The offset of the message in its partition, or -1 if it has none yet or the system does not report it.

        A delayed message gets its offset when it is due.
        """
        base = self.origin.placement.base_offset
        return base + self.position if base >= 0 else -1

    @property
    def store_timestamp(self) -> int:
        """When the message was stored, in milliseconds since the epoch."""
        return self.origin.placement.store_ms

    @property
    def duplicate(self) -> bool:
        """Whether the message was already stored by an earlier send. The other fields then describe that one."""
        return self.origin.placement.original is not None

    @property
    def durability(self) -> Durability:
        """How safely the message was stored when the send returned."""
        return self.origin.placement.durability

    def __repr__(self) -> str:
        place = f"{self.destination}, partition {self.partition}, offset {self.offset}"
        return f"SendResult({self.message_id}, {place}, {self.durability})"


class SendResults(Sequence[SendResult]):
    """One result per message of a list that was sent, in its order; built when read."""

    __slots__ = ("_places",)

    def __init__(self, places: Sequence[tuple[SentOrigin, Sequence[int]]], count: int) -> None:
        """`places`: per batch, its origin and which messages of the list it holds, in order (a range: all of them)."""
        if len(places) == 1 and isinstance(places[0][1], range):
            self._places: Sequence[tuple[SentOrigin, int]] | tuple[SentOrigin, range] = (places[0][0], range(count))
            return
        spread: list[Any] = [None] * count
        for origin, members in places:
            for position, index in enumerate(members):
                spread[index] = (origin, position)
        self._places = spread

    def places(self) -> Iterator[tuple[SentOrigin, int]]:
        """Yield each message's batch origin and its index in that batch."""
        if isinstance(self._places, tuple):
            origin, positions = self._places
            return zip(repeat(origin), positions, strict=False)
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places[1]) if isinstance(self._places, tuple) else len(self._places)

    @overload
    def __getitem__(self, index: int) -> SendResult: ...
    @overload
    def __getitem__(self, index: slice) -> list[SendResult]: ...
    def __getitem__(self, index: int | slice) -> SendResult | list[SendResult]:
        if isinstance(index, slice):
            return [self[at] for at in range(*index.indices(len(self)))]
        if isinstance(self._places, tuple):
            return SendResult(self._places[0], self._places[1][index])
        return SendResult(*self._places[index])


class QueueMetaData(msgspec.Struct, frozen=True):
    """The offsets of one partition of a queue."""

    queue_name: str
    """The full name of the queue."""
    partition_id: int
    """The partition, numbered from 0."""
    first_offset: int
    """The offset of the oldest stored message."""
    next_offset: int
    """The offset that the next message will get."""
