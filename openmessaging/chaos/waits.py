"""How long the messages of a chaos run waited for the consumer, and which were stranded. All times are seconds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from openmessaging.chaos.queue_history import MessageName
from openmessaging.chaos.workload import Send

STRANDED_AFTER = 10.0
"""A third of the default lease, and five times the longest pause between a client's attempts to reconnect."""
SHORTEST_OUTAGE = 1.0
"""How long producers must wait in vain before the cluster counts as down."""


class Period(NamedTuple):
    """A stretch of a run."""

    start: float
    end: float

    @property
    def length(self) -> float:
        """Its seconds, or 0 if it ends before it starts."""
        return round(max(self.end - self.start, 0.0), 6)

    def overlap(self, other: Period) -> float:
        """Return the seconds that it shares with another period."""
        return Period(max(self.start, other.start), min(self.end, other.end)).length


class Waits:
    """The time from the confirmation of each message to its first delivery.

    Args:
        sends: all attempts, in the order of their ends.
        deliveries: when each message was first delivered.
    """

    def __init__(self, sends: Sequence[Send], deliveries: Mapping[MessageName, float]) -> None:
        self._outages = _outages(sends)
        self._waits = {
            send.message: Period(send.end, deliveries[send.message])
            for send in sends
            if send.outcome == "ok" and send.message in deliveries
        }

    def lengths(self) -> list[float]:
        """Return the wait of each message that was confirmed and delivered."""
        return [wait.length for wait in self._waits.values()]

    def longest_during(self, period: Period) -> float:
        """Return the longest whole wait among the messages that were waiting at some time of a period."""
        return max((wait.length for wait in self._waits.values() if wait.overlap(period)), default=0.0)

    def longest_by_second(self) -> list[float]:
        """Return, for each second of the run, the longest wait of the messages that were confirmed in it."""
        seconds = max((int(wait.start) + 1 for wait in self._waits.values()), default=0)
        longest = [0.0] * seconds
        for wait in self._waits.values():
            second = int(wait.start)
            longest[second] = max(longest[second], wait.length)
        return longest

    def stranded(self) -> list[MessageName]:
        """Return the messages that waited for more than `STRANDED_AFTER` although the cluster was up.

        A message's time counts from the delivery of the one before it in its key, so a mere backlog strands none.
        """
        last_delivery: dict[str, float] = {}
        found = []
        for (key, number), wait in self._waits.items():
            next_in_line = Period(max(wait.start, last_delivery.get(key, 0.0)), wait.end)
            last_delivery[key] = wait.end

            downtime = sum(next_in_line.overlap(outage) for outage in self._outages)
            if next_in_line.length - downtime > STRANDED_AFTER:
                found.append((key, number))
        return found


def _outages(sends: Sequence[Send]) -> list[Period]:
    """Find the periods in which producers tried to send, and none got a confirmation."""
    outages = []
    last_confirmation = 0.0
    trying_since = inf
    for send in sends:
        trying_since = min(trying_since, send.start)
        if send.outcome != "ok":
            continue

        silence = Period(max(trying_since, last_confirmation), send.end)
        if silence.length >= SHORTEST_OUTAGE:
            outages.append(silence)
        last_confirmation = send.end
        trying_since = inf
    return outages
