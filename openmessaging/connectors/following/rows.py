"""The record types and helpers that a chain uses to track where the rows of a table end up."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from openmessaging.connectors.captured import table_of
from openmessaging.records.record import Record

_PARTS = len(Record.__struct_fields__)


class Effect(Enum):
    """How a transform decides where a row ends up."""

    SELECTS = auto()
    """It may drop the row."""
    ROUTES = auto()
    """It sets the queue, or extensions such as the table."""
    KEYS = auto()
    """It sets the key."""


class Logged(Record, gc=False):
    """An update or delete straight from a log that has the whole old row."""

    before: Callable[[], object] | None = None
    """Makes the record of an update's old row, which only some chains need."""


class Watched(Record, gc=False):
    """A record that detects whether a function with `places_rows = True` reads its data."""

    looks: list[bool] = msgspec.field(default_factory=list)
    """It is a list so that the function's own copies of the record share it."""

    def __getattribute__(self, name: str) -> Any:
        if name == "data":
            self.looks.append(True)
        return object.__getattribute__(self, name)


class Place(NamedTuple):
    """Where a row is in a copy: its queue, its table and its key."""

    queue: str | None
    table: str
    key: str


class Copy(msgspec.Struct, frozen=True):
    """What a chain knows of the copy that its results go to."""

    has_queues: bool = True
    """Whether the copy keeps the rows of different queues apart."""
    follows_polls: bool = True
    """Whether the copy accepts inferred deletes for rows that a poll has read."""
    key_fields: frozenset[str] = frozenset()
    """The fields by which sinks find a row, besides those of its key."""
    column_headers: frozenset[str] = frozenset()
    """The extensions that hold the values of columns."""

    def place(self, record: Record) -> Place:
        """Return the place of a record's row."""
        return Place(record.queue if self.has_queues else None, table_of(record.extensions), repr(record.key))

    def key_only(self, record: Record) -> Record:
        """Return a record without the values that are not needed to find its row."""
        row = record.data if isinstance(record.data, dict) else {}
        if isinstance(record.key, dict):
            data = {name: value for name, value in row.items() if name in record.key} or dict(record.key)
        else:
            data = {name: value for name, value in row.items() if value is not None and value == record.key}
        data |= {name: value for name, value in row.items() if name in self.key_fields}

        hidden = self.column_headers - {"schema", "table"}
        extensions = {name: value for name, value in (record.extensions or {}).items() if name not in hidden}
        return replace(record, data=data, extensions=extensions or None)


def as_plain(record: Record) -> Record:
    """Return a shallow copy of a record that is of the class `Record` itself."""
    return Record(*astuple(record)[:_PARTS])


def unshared(record: Record, **changes: Any) -> Record:
    """Return a copy of a record, with some parts changed, that a transform may change in place."""
    made = replace(record, **changes)
    made.data, made.key, made.extensions = _copied(made.data), _copied(made.key), _copied(made.extensions)
    return made


def with_notes(record: Record, notes: Mapping[str, str]) -> Record:
    """Return a change with further internal extensions. A record without an operation is returned unchanged."""
    return replace(record, extensions={**(record.extensions or {}), **notes}) if record.operation else record


def lacks_columns(change: Record) -> bool:
    """Return whether a captured change leaves out columns of its schema."""
    return change.schema is not None and isinstance(change.data, dict) and len(change.data) < len(change.schema.fields)


def _copied(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _copied(item) for name, item in value.items()}
    return [_copied(item) for item in value] if isinstance(value, list) else value
