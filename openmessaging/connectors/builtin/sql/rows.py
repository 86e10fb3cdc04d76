"""Rows of a table or query, read as records."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from openmessaging.connectors.builtin.sql.types import struct
from openmessaging.connectors.builtin.sql.values import Convert, convert_row
from openmessaging.connectors.captured import table_of
from openmessaging.connectors.interface import BadChange, BadRecord, Checkpoint, ConnectException, Context
from openmessaging.records.record import Record, Schema

Batch = list[Record | BadRecord | Checkpoint]
BATCH = 500
BATCH_BYTES = 1 << 20
"""A source's batch ends with the row that reaches either of these limits."""


class RowFormat:
    """The columns and the key of a table, from which its records are made. Each gets `notes` as extensions."""

    def __init__(
        self,
        columns: Mapping[str, tuple[Schema, Convert]],
        key: Sequence[str],
        schema: str | None,
        table: str | None,
        notes: Mapping[str, str] | None = None,
    ) -> None:
        if missing := [name for name in key if name not in columns]:
            raise ConnectException(
                f"The key column {missing[0]!r} is not among the columns that are read: {', '.join(columns)}"
            )
        self.columns = columns
        self.key = key
        self._conversions = {name: convert for name, (_, convert) in columns.items()}
        self._schema = struct({name: column[0] for name, column in columns.items()})
        self._key_schema = struct({name: columns[name][0] for name in key}) if key else None
        self._extensions = {name: value for name, value in (("schema", schema), ("table", table)) if value}
        self._notes = dict(notes or {})

    def outline(self) -> Record:
        """Return a truncate that has the table's columns, key and notes."""
        extensions = self._extensions | self._notes
        return Record({}, extensions=extensions, operation="truncate", schema=self._schema, key_schema=self._key_schema)

    def record(
        self,
        row: Mapping[str, Any],
        operation: Literal["create", "update", "delete", "truncate"] | None = None,
        partition: str = "",
        offset: Any = None,
    ) -> Record | BadRecord:
        """The record of a row as the driver gives it."""
        try:
            data = convert_row(row, self._conversions)
        except ValueError as cause:
            where = ".".join(self._extensions.values()) or "query"
            body = json.dumps(row, default=str).encode()
            failure = ValueError(f"{where}: {cause}")
            if operation:
                return BadChange(body, failure, partition, offset, table_of(self._extensions))
            return BadRecord(body, failure, partition, offset)
        key = {name: data[name] for name in self.key} if self.key and data else None
        return Record(
            data,
            key,
            partition,
            offset,
            extensions=self._extensions | self._notes,
            operation=operation,
            schema=self._schema,
            key_schema=self._key_schema if key else None,
        )


def hidden_key(context: Context, table: RowFormat) -> set[str]:
    """Return the columns of a table's key that the source's transforms hide. Their values stay out of offsets."""
    if context._withheld is None:
        return set()
    return set(table.key).intersection(context._withheld(table.outline()))
