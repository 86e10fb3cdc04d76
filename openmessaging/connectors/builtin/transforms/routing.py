"""Transforms that decide whether a record goes on, and to which queue."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from openmessaging.connectors import expressions
from openmessaging.connectors.builtin.transforms.base import Transform
from openmessaging.connectors.builtin.transforms.timestamps import checked_format
from openmessaging.connectors.following.rows import Effect
from openmessaging.records.logical import timestamp_from_count
from openmessaging.records.record import Record


class Filter(Transform):
    """Drops records by a condition. If a table's row stops passing the filter, it is deleted from the copy.

    Args:
        keep: A JMESPath that is true for the records to keep.
        drop: A JMESPath that is true for the records to drop. Use it instead of `keep`.
    """

    _effect = Effect.SELECTS

    def __init__(self, *, keep: str | None = None, drop: str | None = None) -> None:
        if bool(keep) == bool(drop):
            raise ValueError("give the condition as either `keep` or `drop`")
        self._keeps = bool(keep)
        condition = expressions.Condition(keep or drop or "", absent=self._keeps)
        self._holds: Callable[[Record], bool] = condition.holds
        self._inputs = [condition]

    def __call__(self, record: Record) -> Record | None:
        """The record, or None."""
        return record if self._holds(record) is self._keeps else None


class SinkCondition(Filter):
    """Drops the records for which a sink's `when` is false. It reads a missing column as null."""

    def __init__(self, when: str) -> None:
        super().__init__(keep=when)
        self._holds = expressions.predicate(when)


class Route(Transform):
    """Sets the record's queue.

    Args:
        queue: The name of the queue. It is usually combined with `when`.
        expression: A JMESPath that returns the queue's name. Use it instead of `queue`. Null leaves the queue
            unchanged.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, queue: str | None = None, expression: str | None = None) -> None:
        if bool(queue) == bool(expression):
            raise ValueError("give either `queue` or `expression`")
        self._evaluate = expressions.expression(expression) if expression else lambda _: queue
        self._inputs = [expressions.Input(expression)] if expression else []

    def __call__(self, record: Record) -> Record:
        """The record with its new queue."""
        queue = self._evaluate(record)
        if queue is None:
            return record
        if not isinstance(queue, str) or not queue:
            raise ValueError("the expression did not return a queue name. It must return null or a non-empty string")
        return replace(record, queue=queue)


class RegexRouter(Transform):
    r"""Renames the record's queue if a regular expression matches its whole name.

    Args:
        pattern: The regular expression.
        replacement: The new name. `\1` stands for the first group.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, pattern: str, replacement: str) -> None:
        self._pattern, self._replacement = expressions.regex(pattern, replacement), replacement

    def __call__(self, record: Record) -> Record:
        """The record with its new queue."""
        match = self._pattern.fullmatch(_queue(record))
        return replace(record, queue=match.expand(self._replacement)) if match else record


class TimestampRouter(Transform):
    """Puts the record's timestamp, in UTC, into the name of its queue.

    Args:
        format: The new name. It may contain `{queue}` and the directives of `strftime`.
    """

    _effect = Effect.ROUTES

    def __init__(self, *, format: str = "{queue}-%Y%m%d") -> None:
        self._format = checked_format(format)

    def __call__(self, record: Record) -> Record:
        """The record with its new queue."""
        if record.timestamp is None:
            raise ValueError("the source gave the record no timestamp. Move the transform to the sink, or use route")
        name = timestamp_from_count(record.timestamp, "milliseconds").strftime(self._format)
        return replace(record, queue=name.replace("{queue}", _queue(record)))


def _queue(record: Record) -> str:
    if record.queue is None:
        raise ValueError("the record has no queue yet. Set one with route")
    return record.queue
