"""Settings that are stored with namespaces, queues and groups; part of the driver SPI (`spi.py`)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from openmessaging.model.errors import bad_argument
from openmessaging.model.timing import seconds


class Backoff(msgspec.Struct, frozen=True):
    """A retry policy with exponential back-off.

    A failed message or job is retried after `initial * factor ** (attempt - 1)` seconds. That delay is capped at
    `maximum`, and then `jitter` varies it at random. After `max_delivery` failed attempts, the message moves to the
    dead-letter queue.

    By default there are 16 attempts, with delays of about 1, 2, 4, 8 … seconds, up to five minutes.

    ```python
    oms.Backoff(initial=10, max_delivery=4)  # three retries, after about 10, 20 and 40 seconds
    oms.Backoff(initial=60, factor=1)  # a retry about every minute
    oms.Backoff(max_delivery=1)  # no retries
    ```
    """

    initial: float = 1.0
    """The delay before the first retry, in seconds."""
    factor: float = 2.0
    """Each further retry multiplies the delay by this number, which is at least 1. Use 1 for a constant delay."""
    maximum: float = 300.0
    """The longest delay in seconds, before jitter is applied."""
    jitter: float = 0.1
    """The fraction by which each delay varies at random in both directions, from 0 to 1."""
    max_delivery: int = 16
    """The maximum number of attempts, including the first. After the last one, the message is a dead letter."""

    def __post_init__(self) -> None:
        for name in ("initial", "maximum"):
            given = getattr(self, name)
            if type(given) is not float:
                msgspec.structs.force_setattr(self, name, seconds(given, name))

    def delay(self, attempt: int, drawn: float) -> float:
        """Return the delay in seconds after a failed attempt.

        Args:
            attempt: The number of the attempt that failed. The first is 1.
            drawn: A random number from 0 to 1, which decides the jitter. 0.5 gives the delay without jitter.
        """
        try:
            delay = min(self.initial * self.factor ** (attempt - 1), self.maximum)
        except OverflowError:
            delay = self.maximum
        return delay * (1 + self.jitter * (2 * drawn - 1))


class GroupConfig(msgspec.Struct, frozen=True):
    """The settings of a consumer group, which are stored with the group."""

    start: str = "earliest"
    """Where a new group starts: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`."""
    order: Literal["none", "key"] = "none"
    """With `key`, the group handles one message per key at a time, and different keys in parallel."""
    invisible_time: float = 30.0
    """The visibility timeout, or lease. A received message is hidden from the rest of its group for this many seconds.
    """
    backoff: Backoff = Backoff()
    """The retry policy: how long a failed message waits, and how often it is delivered."""
    broadcast: bool = False
    """Whether the group is private to one consumer, which gets every message. The group is deleted when that consumer
    stops.
    """
    filter: str | None = None
    """An SQL condition that messages must match to be delivered to the group. Without one, the group gets all messages.
    """


def split_start(text: str, field: str) -> tuple[str, int]:
    """The kind and number of a position other than `earliest` and `latest`. Raises `Code.BAD_PARAMETER`."""
    kind, _, number = text.partition(":")
    if kind not in ("offset", "ts") or not number.isdecimal():
        step = "Use earliest, latest, offset:<n> or ts:<ms>"
        raise bad_argument(f"{text!r} is not a valid position", next_step=step, field=field)
    return kind, int(number)


class QueueConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of a queue, which are stored with the queue."""

    retention: Literal["consumed", "keep"] = "consumed"
    """When messages may be deleted. With `consumed`, that is once every group has acknowledged them, so a queue without
    a group keeps them. With `keep`, only `retention_age` and `retention_bytes` delete messages.
    """
    retention_age: float | None = None
    """A message may be deleted after this many seconds, even if it was not consumed."""
    retention_bytes: int | None = None
    """When a partition exceeds this size, its oldest messages may be deleted, even if they were not consumed."""
    compact: bool = False
    """Whether the queue keeps only the newest message for each key, like a table. Every message then needs a key. A
    message with an empty body (a tombstone) deletes its key.
    """
    tombstone_age: float = 86_400.0
    """Seconds for which a compacted queue keeps a tombstone, so that readers see the deletion."""
    deduplication_window: float | None = None
    """Seconds for which the queue remembers the keys of `send_once`, and drops a second message with the same key.
    Without a window, sends with such a key are refused.
    """
    expired_queue: str | None = None
    """A queue that gets a copy of each message that expires before a group has received it."""
    filter: str | None = None
    """An SQL condition that messages must match to be delivered to any group. A group's own filter applies as well."""
    max_backlog: int | None = None
    """The queue refuses new messages while it has this many that are waiting, delayed or in flight."""
    max_backlog_bytes: int | None = None
    """The queue refuses new messages while those that are waiting, delayed or in flight take this many bytes."""


class NamespaceConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of a namespace, which are stored with the namespace."""

    max_backlog: int | None = None
    """Its queues refuse new messages while together they have this many that are waiting, delayed or in flight."""
    max_backlog_bytes: int | None = None
    """Its queues refuse new messages while those that are waiting, delayed or in flight take this many bytes."""


BACKLOG_LIMITS = ("max_backlog", "max_backlog_bytes")
"""The settings that limit the backlog of a queue or a namespace."""
_HIGHEST_LIMIT = 1 << 62


def checked_limit(name: str, value: object) -> int:
    """Validate the value of one of the `BACKLOG_LIMITS`. Raises `ErrorKind.BAD_ARGUMENT`."""
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= _HIGHEST_LIMIT:
        step = "Give a whole number from 1 on, or None for no limit"
        raise bad_argument(f"{name}: {value!r} cannot be a limit", next_step=step, field=name)

    return value


def has_backlog_limits(config: Mapping[str, object]) -> bool:
    """Return whether the settings of a queue or a namespace limit its backlog."""
    return any(config.get(name) is not None for name in BACKLOG_LIMITS)


NATIVE_SETTINGS = frozenset(("kafka", "nats", "pulsar", "rabbitmq", "redis", "rocketmq"))
"""The settings of a queue that are for one system, and named after its driver."""
