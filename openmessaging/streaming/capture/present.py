"""A row as its table has it now: with the values that its change leaves out, and in the present columns."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from openmessaging.connectors.captured import MIGRATIONS
from openmessaging.connectors.migrations import names_in, origin_of, read_migrations
from openmessaging.model.message import Record
from openmessaging.streaming.bodies import Values
from openmessaging.streaming.capture.alterations import Alterations, Unknown
from openmessaging.streaming.capture.changes import absent, change_of
from openmessaging.streaming.capture.edits import decoded, may_leave_out, rewritten, version_of
from openmessaging.streaming.chunks import Chunk

_LEFT_OUT = Unknown("its last change leaves it out, and no earlier one is kept")


class Row(msgspec.Struct, array_like=True, gc=False):
    """A row of a captured table, as the message of its last change."""

    number: int
    """Rows are numbered from 1, in the order in which they were added."""
    partition: int
    offset: int
    stored: int | None
    record: Record
    origins: dict[str, Record | None] | None = None
    """For each column that the change leaves out, the earlier change that has its value, if there is one."""


class PresentRows(msgspec.Struct):
    """Rows as messages that have all present columns. A value that the queue does not tell is null."""

    chunk: Chunk
    unknown: dict[str, str] = {}
    """By column, where and why its first value is unknown."""
    doubts: dict[str, str] = {}
    """By column, why its values may not be the database's."""


def chunk_of(rows: list[Row]) -> Chunk:
    """Return the messages of some rows, as they were sent. The chunk has the partition of the first."""
    records = [row.record for row in rows]
    return Chunk(rows[0].partition, records, [row.offset for row in rows], [row.stored for row in rows])


def present_rows(rows: list[Row], values: Values, alterations: Alterations) -> PresentRows:
    """Rewrite those of some rows that have older columns, or leave some out."""
    found = PresentRows(chunk_of(rows))
    schema = alterations.schema if alterations.columns else None
    is_altered = alterations.is_altered
    alterations.doubts = found.doubts

    for at, row in enumerate(rows):
        is_older = is_altered and version_of(row.record, None) != alterations.present
        if not (is_older or row.origins):
            continue

        data = completed(row.record, row.origins or {}, values, alterations)
        if data is None:
            continue

        for name, value in data.items():
            if isinstance(value, Unknown):
                where = f"the row at partition {row.partition}, offset {row.offset}"
                found.unknown.setdefault(name, f"is unknown in {where}, because {value.reason}")
                data[name] = None
        found.chunk.records[at] = rewritten(row.record, data, schema)

    alterations.doubts = {}
    return found


def completed(
    record: Record, origins: Mapping[str, Record | None], values: Values, alterations: Alterations
) -> dict[str, Any] | None:
    """Return the row of a change in the present columns, or None if it is unreadable. `origins` is as in `Row`."""
    data = _updated(record, values, alterations)
    if data is None:
        return None

    for name, origin in _in_present(origins, record, alterations).items():
        earlier = None if origin is None else _updated(origin, values, alterations)
        if earlier is None:
            data[name] = _LEFT_OUT
        elif name in earlier or alterations.columns:
            data[name] = earlier.get(name)
    return data


def inherited[T](origins: Mapping[str, T], earlier: Record, later: Record) -> Mapping[str, T]:
    """Return the origins of a change by the names that its columns have in a later change."""
    return _renamed(origins, _migrations_of(earlier), _migrations_of(later))


def former_names(earlier: str | None, later: str | None) -> dict[str, str | None]:
    """Map the names that have changed between two notes `MIGRATIONS` to the earlier ones; None for a new column."""
    between = read_migrations(later)[len(read_migrations(earlier)) :]
    traced = {name: origin_of(name, between) for name in names_in(between)}
    return {name: None if origin.added_by else origin.name for name, origin in traced.items()}


def _in_present[T](columns: Mapping[str, T], record: Record, alterations: Alterations) -> Mapping[str, T]:
    """Return those of some columns of a change that the table still has, by their present names."""
    if alterations.present is None:
        return columns

    renamed = _renamed(columns, _migrations_of(record), alterations.present.migrations)
    return {name: value for name, value in renamed.items() if name in alterations.columns}


def _renamed[T](columns: Mapping[str, T], earlier: str | None, later: str | None) -> Mapping[str, T]:
    if not columns or earlier == later:
        return columns

    names = {name: name for name in columns} | former_names(earlier, later)
    return {name: columns[former] for name, former in names.items() if former is not None and former in columns}


def _migrations_of(record: Record) -> str | None:
    return (record.properties or {}).get(MIGRATIONS)


def _updated(record: Record, values: Values, alterations: Alterations) -> dict[str, Any] | None:
    body = decoded(values, record)
    if body is None:
        return None

    version = version_of(record, body)
    if version is None:
        return dict(body.data)

    data = alterations.updated(body.data, version)
    if (names := absent(body)) and (change := change_of(record)) and may_leave_out(change):
        data.update(_in_present(dict.fromkeys(names, _LEFT_OUT), record, alterations))
    return data
