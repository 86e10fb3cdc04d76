"""A network that delays, loses, repeats and reorders messages, and whose links can be cut in either direction."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import permutations, product
from random import Random
from typing import Any

from tests.simulation.cluster.events import Events

Link = tuple[str, str]
"""Sender and receiver."""
LATE_SECONDS = (0.02, 0.2, 3.0)
"""A late message is overtaken by its neighbours, by a heartbeat or by a whole term."""
PACKET_BYTES = 1_400
GIVE_UP_SECONDS = 3.0
"""After which a sender replaces a connection that makes no progress."""


class Network:
    """The links between nodes. Without faults each channel of a link delivers once and in order."""

    def __init__(self, events: Events, random: Random, reached: Counter[str]) -> None:
        self.latency = 0.001
        """A message takes one to two times as many seconds."""
        self.loss = 0.0
        """The share of messages that is lost. `duplication` and `reordering` are shares too."""
        self.duplication = 0.0
        self.reordering = 0.0
        self.small_packets_only: Counter[str] = Counter()
        """Senders whose connections stall at the first message that fills a packet."""
        self.bytes_per_second: float | None = None
        """Of a connection, for messages that fill a packet."""
        self._stalled_until: dict[tuple[Link, int], float] = {}
        self._events = events
        self._random = random
        self._reached = reached
        self._cuts: Counter[Link] = Counter()
        self._last_arrival: dict[tuple[Link, int], float] = {}

    def send(
        self,
        link: Link,
        deliver: Callable[..., object],
        *arguments: Any,
        channel: int = 0,
        size: int = 0,
        arriving: Callable[[int], object] = int,
    ) -> None:
        """Call `deliver` whenever the message arrives, and `arriving` with the bytes so far while it is slow to."""
        events, random = self._events, self._random.random
        stalled = events.now < self._stalled_until.get((link, channel), 0)
        if not stalled and size > PACKET_BYTES and self.small_packets_only[link[0]]:
            self._reached["large packets lost"] += 1
            self._stalled_until[link, channel], stalled = events.now + GIVE_UP_SECONDS, True
        if stalled or link in self._cuts or random() < self.loss:
            self._reached["packets lost"] += 1
            return
        if random() < self.duplication:
            self._reached["packets repeated"] += 1
            events.after(self._late(), deliver, *arguments)
        if random() < self.reordering:
            self._reached["packets reordered"] += 1
            events.after(self._late(), deliver, *arguments)
            return
        arrival = max(events.now + self.latency * (1 + random()), self._last_arrival.get((link, channel), 0) + 1e-6)
        if self.bytes_per_second and size > PACKET_BYTES:
            for part in (*range(PACKET_BYTES, size, PACKET_BYTES), 0):
                arrival += PACKET_BYTES / self.bytes_per_second
                events.after(arrival - events.now, arriving, part)
        self._last_arrival[link, channel] = arrival
        events.after(arrival - events.now, self._arrive, link, deliver, arguments)

    def _arrive(self, link: Link, deliver: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if link in self._cuts:
            self._reached["packets lost"] += 1
        else:
            deliver(*arguments)

    def cut(self, links: Iterable[Link]) -> None:
        """Lose what is on its way on some links, except late messages, and all that is sent from now on."""
        self._cuts.update(links)

    def heal(self, links: Iterable[Link] | None = None) -> None:
        """Undo one `cut`, or all."""
        self._cuts = Counter() if links is None else self._cuts - Counter(links)

    def _late(self) -> float:
        return self.latency + self._random.random() * self._random.choice(LATE_SECONDS)


def between(some: Sequence[str], others: Sequence[str]) -> list[Link]:
    """The links between two groups, in both directions."""
    return [*product(some, others), *product(others, some)]


def across_ring(nodes: Sequence[str]) -> list[Link]:
    """The links between nodes that are not neighbours in a ring. Without them, five nodes see five majorities."""
    count = len(nodes)
    return [
        (nodes[one], nodes[other]) for one, other in permutations(range(count), 2) if 1 < abs(one - other) < count - 1
    ]
