"""Counting flights, and comparing two counts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import reduce

import msgspec

from openmessaging.demo.data import Flight

BUSIEST = 20
"""Origins that get a row of their own."""


class Origin(msgspec.Struct):
    """The counts of one airport."""

    flights: int = 0
    delay: int = 0
    """Sum, in minutes."""
    late: int = 0

    @property
    def mean_delay(self) -> float:
        """Minutes; 0 without flights."""
        return self.delay / self.flights if self.flights else 0.0

    def plus(self, other: Origin) -> Origin:
        """The sum of two counts."""
        return Origin(self.flights + other.flights, self.delay + other.delay, self.late + other.late)


class FlightCounts(msgspec.Struct):
    """Flight counts by origin, compared by value."""

    origins: dict[str, Origin] = {}

    @classmethod
    def of(cls, flights: Iterable[Flight]) -> FlightCounts:
        """The count straight from the flights, late ones included."""
        counts = cls()
        for flight in flights:
            counts.add(flight)
            if flight.late:
                counts.add_late(flight)
        return counts

    def add(self, flight: Flight) -> None:
        """Count a flight."""
        origin = self._origin(flight)
        origin.flights += 1
        origin.delay += flight.delay

    def add_late(self, flight: Flight) -> None:
        """Count a late flight (besides `add`)."""
        self._origin(flight).late += 1

    @property
    def total(self) -> Origin:
        """All origins together."""
        return reduce(Origin.plus, self.origins.values(), Origin())

    def _origin(self, flight: Flight) -> Origin:
        return self.origins.setdefault(flight.origin, Origin())


class Row(msgspec.Struct, frozen=True):
    """One line of the comparison."""

    name: str
    consumed: Origin
    file: Origin

    @property
    def equal(self) -> bool:
        """Whether both sides are the same."""
        return self.consumed == self.file


def rows(consumed: FlightCounts, file: FlightCounts) -> Iterator[Row]:
    """The comparison: the busiest origins and any that differs, all others together, and everything."""
    names = sorted(
        file.origins.keys() | consumed.origins.keys(), key=lambda name: (-_origin_counts(file, name).flights, name)
    )
    others: list[Row] = []
    for place, name in enumerate(names):
        row = Row(name, _origin_counts(consumed, name), _origin_counts(file, name))
        if place < BUSIEST or not row.equal:
            yield row
        else:
            others.append(row)
    if others:
        left, right = Origin(), Origin()
        for row in others:
            left, right = left.plus(row.consumed), right.plus(row.file)
        yield Row(f"{len(others)} others", left, right)
    yield Row("all", consumed.total, file.total)


def _origin_counts(counts: FlightCounts, name: str) -> Origin:
    return counts.origins.get(name, Origin())
