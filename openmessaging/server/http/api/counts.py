"""Defines the message counts that the HTTP API returns for a queue or a consumer group."""

from __future__ import annotations

import msgspec

from openmessaging.model.spi import MessageCounts


class CountsView(msgspec.Struct, rename="camel"):
    """Where the messages of a queue or a group are. `accepted` equals the sum of all other counts.

    A queue counts a message once for each group that gets it, and once if it has no group.
    """

    accepted: int
    """Messages that were stored. A message counts again when its group is moved back to it."""
    waiting: int
    """Messages that wait for their first or next delivery. For a queue, that includes delayed ones."""
    in_flight: int
    """Messages that consumers have received and not settled yet."""
    settled: int
    """Messages that were acknowledged."""
    dead: int
    """Messages that were moved to a dead-letter queue."""
    dropped: dict[str, int]
    """Messages that left in any other way, by reason, such as `expired`, `retention` or `purged`."""


def counts_view(counts: MessageCounts | None) -> CountsView | None:
    """Convert counts to their API representation."""
    return None if counts is None else CountsView(**msgspec.structs.asdict(counts))
