"""Where the messages of a queue or group went, and how much of a limit their backlog uses; part of the driver SPI."""

from __future__ import annotations

from enum import StrEnum
from typing import Any

import msgspec


class DropReason(StrEnum):
    """Why messages have left a queue or a group without being settled.

    Each member compares equal to its name in lower case, such as `"expired"`. Later versions may add reasons.
    """

    EXPIRED = "expired"
    """Their expiry time passed before they were delivered."""
    RETENTION = "retention"
    """The queue's `retention_age` or `retention_bytes` deleted them."""
    PURGED = "purged"
    """Someone purged the queue, or deleted its records through Kafka's protocol."""
    SKIPPED = "skipped"
    """The group was moved past them, or the queue's first group started behind them."""
    GROUP_DELETED = "group_deleted"
    """Their group was deleted while the queue had other groups."""
    UNRECORDED = "unrecorded"
    """A release up to 0.5 deleted them, by retention or by a purge. It did not record which."""
    CANCELLED = "cancelled"
    """They were delayed messages or waiting jobs, and someone cancelled them before their delivery."""
    FILTERED = "filtered"
    """They did not match the group's filter, or were meant for another group."""
    COMPACTED = "compacted"
    """Compaction had removed them before the group reached them."""
    ABORTED = "aborted"
    """Their Kafka transaction was aborted. The marker that ends any such transaction counts as one, too."""
    UNSUBSCRIBED = "unsubscribed"
    """No consumer was subscribed to them. A broadcast consumer had stopped or not started yet, or the first group of a
    queue that keeps its messages started behind them.
    """
    TRIMMED = "trimmed"
    """Retention deleted them from a queue that keeps its messages for readers without a group."""


LOST_WORK = frozenset(
    {
        DropReason.EXPIRED,
        DropReason.RETENTION,
        DropReason.PURGED,
        DropReason.SKIPPED,
        DropReason.GROUP_DELETED,
        DropReason.UNRECORDED,
    }
)
"""The reasons which mean that work was lost: a consumer would otherwise have received the messages."""


class MessageCounts(msgspec.Struct, frozen=True):
    """Where the messages of a queue or a group are. `accepted` equals the sum of all other counts.

    A queue counts a message once for each group that gets it, and once if it has no group.
    """

    accepted: int
    """The number of messages that were stored. A message counts again when its group is moved back to it."""
    waiting: int
    """The number of messages that wait for their first or next delivery. For a queue, that includes delayed ones."""
    in_flight: int
    """The number of messages that consumers have received but not settled yet."""
    settled: int
    """The number of messages that were acknowledged."""
    dead: int
    """The number of messages that were moved to a dead-letter queue."""
    dropped: dict[str, int]
    """The number of messages that left in any other way, by their `DropReason`. Reasons without any are left out."""


class Backlog(msgspec.Struct, frozen=True):
    """The work in a queue or a namespace that counts against `max_backlog` and `max_backlog_bytes`."""

    messages: int
    """The number of messages that are waiting, delayed or in flight."""
    bytes: int
    """The stored size of those messages. It is an estimate where they lie between settled ones."""
    refused: int = 0
    """The number of messages that its limits have refused since the store was opened, or this node became leader.
    A message that waits for room counts once for each try.
    """


class NamespaceInfo(msgspec.Struct, frozen=True):
    """The state of a namespace, as `describe_namespace` returns it."""

    name: str
    """The name of the namespace."""
    config: dict[str, Any] = {}
    """The settings of the namespace, by name."""
    backlog: Backlog | None = None
    """The backlog of its queues, without their dead letters. This applies only to this library's own store."""
