"""A table that an `sql` sink writes, for comparing: what it should hold, and what it does."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from openmessaging.connectors.builtin.sql.definition import Definition
from openmessaging.connectors.builtin.sql.naming import TableName, label
from openmessaging.connectors.builtin.sql.sink import SqlSink
from openmessaging.connectors.builtin.sql.types import schema_of_values
from openmessaging.connectors.builtin.sql.values import Row
from openmessaging.connectors.builtin.verify import canonical
from openmessaging.connectors.builtin.verify.exact import ExactTable
from openmessaging.connectors.builtin.verify.ledger import SOURCE, Entry
from openmessaging.connectors.builtin.verify.origins import Origin
from openmessaging.records.record import FieldType, Record, Schema

_UNINDEXED_LOOKUPS = 1_000
"""The limit on keys to look up in a copy that has another primary key. For more, reading all of it is quicker."""


class Copy:
    """A table that a sink writes, and how the fields of records map to it."""

    def __init__(
        self, number: int, sink_name: str, sink: SqlSink, name: TableName, ignore: Collection[str], utc: bool
    ) -> None:
        self.number, self.sink_name, self.label = number, sink_name, label(name)
        self._sink, self._name, self._ignore, self._utc = sink, name, ignore, utc
        self.origins: list[Origin] = []
        self.counts = [0, 0]
        self.key: list[str] | None = None
        """The fields that identify a row. The first record decides."""
        self.has_lookups = True
        """Whether every row so far can be found again by its key, on both sides."""
        self._fields: dict[str, Schema | None] = {}
        self._texts: dict[str, canonical.Text] = {}
        self._declared: dict[str, Schema] = {}
        self.lossy: set[str] = set()
        """The fields in which the source has a value that no record can hold."""
        self.table: ExactTable | None = None
        self._definition: Definition | None = None
        self.open()

    def open(self) -> None:
        """Read the table's definition, which the sink may have changed."""
        database = self._sink.database
        if not database.is_missing_file():
            with database.errors(), database.engine.connect() as connection:
                found = self._definition = Definition.find(connection, *self._name)
            self.table = None if found is None else ExactTable(database, found.table, utc=self._utc)
        names = list(self.table.schemas) if self.table else []
        self._columns = {name.lower(): name for name in names} | {name: name for name in names}

    def column_of(self, field: str) -> str | None:
        """The column that the sink writes a field to."""
        return self._columns.get(field) or self._columns.get(field.lower())

    def absent(self) -> list[str]:
        """The fields that have values but no column."""
        return [name for name, schema in self._fields.items() if schema and not self.column_of(name)]

    def converted(self) -> list[str]:
        """The columns, with their types, that hold another kind of value than the source's."""
        if (definition := self._definition) is None:
            return []
        return [
            f"{column} ({definition.columns[column].declared})"
            for name, schema in self._declared.items()
            if (column := self.column_of(name)) and definition.converts(column, schema)
        ]

    def expected(self, record: Record, row: Row, origin: Origin) -> Entry:
        """The entry that the copy should have for a record made of a source's row."""
        data = (record.key if isinstance(record.key, dict) else {}) | record.data
        if self.key is None:
            self.key = self._key_of(record, data)
        if any(name not in row or row[name] != data.get(name) for name in self.key):
            self.has_lookups = False

        for name in self._ignore:
            if name not in self.key:
                data.pop(name, None)
        for name in origin.generated:
            if not self.column_of(name):
                data.pop(name, None)

        for name, value in data.items():
            if self._fields.setdefault(name, None) is None and value is not None:
                self._learn_type(name, value, record)
            # A value stays the database's text if its type in a record would change it.
            if type(value) is canonical.JsonNull or (type(value) is str and self._is_never_text(name)):
                self.lossy.add(name)
        return self._entry(data)

    def _learn_type(self, name: str, value: Any, record: Record) -> None:
        """Take the type of a field from the first record in which it has a value."""
        declared = {field.name: field.schema for field in record.schema.fields} if record.schema else {}
        schema = self._fields[name] = declared.get(name) or schema_of_values([value])
        self._texts[name] = canonical.text_of(schema or Schema(FieldType.STRING), self._schema_of(name))
        if name in declared:
            self._declared[name] = declared[name]

    def read(self, keys: Sequence[list[Any]] | None) -> Iterator[list[Entry]]:
        """Yield the rows of the table: all, or those with some keys."""
        if self.table is None:
            return
        if self.key is None:  # its sources are empty
            self.key = self._sink.key or self.table.key
            self._fields = dict.fromkeys(self.key or self.table.schemas)

        columns = {name: column for name in self._fields if (column := self.column_of(name))}
        names = list(dict.fromkeys(columns.values()))
        if keys is None:
            batches = self.table.scan(names)
        else:
            batches = self.table.find(names, [columns[name] for name in self.key], keys)

        as_json = self._structures_in_text(columns)
        quoted = self._strings_in_json()
        for rows in batches:
            entries = []
            for row in rows:
                data = {name: row[column] for name, column in columns.items()}
                for name in as_json:
                    with suppress(ValueError, TypeError):
                        data[name] = canonical.parse_json(data[name])
                for name in quoted:
                    if isinstance(data[name], str):
                        data[name] = json.dumps(data[name], ensure_ascii=False)
                entries.append(self._entry(data))
            yield entries

    def _structures_in_text(self, names: Collection[str]) -> list[str]:
        """The fields with nested values whose column holds them as JSON text."""
        found = []
        for name in names:
            schema = self._fields[name]
            held = self._schema_of(name)
            if schema and held and canonical.is_structure(schema) and not canonical.is_structure(held):
                found.append(name)
        return found

    def _strings_in_json(self) -> list[str]:
        """The string fields in a JSON column. There, a query finds none of the members that a string may spell."""
        found = []
        for name, schema in self._declared.items():
            held = self._schema_of(name)
            if schema.field_type is FieldType.STRING and held and held.field_type is FieldType.JSON:
                found.append(name)
        return found

    def can_look_up(self, count: int) -> bool:
        """Whether to find so many rows by their keys, rather than by reading everything."""
        if not (self.has_lookups and self.key) or any(set(self.key) - each.schemas.keys() for each in self.origins):
            return False
        columns = {self.column_of(name) for name in self.key}
        if self.table and (None in columns or not self._fields.keys() >= set(self.key)):
            return False
        tables = [*(each.table for each in self.origins), *filter(None, [self.table])]
        indexed = all(set(each.key) in (columns, set(self.key)) for each in tables)
        return count <= max(_UNINDEXED_LOOKUPS, self.counts[SOURCE] // 10 if indexed else 0)

    def _key_of(self, record: Record, data: Row) -> list[str]:
        if self._sink.key is not None or isinstance(record.key, dict):
            return list(record.key if self._sink.key is None else self._sink.key)
        fields = {self.column_of(name): name for name in data}
        key = self.table.key if self.table else []
        return [fields[column] for column in key] if fields.keys() >= set(key) else []

    def _is_never_text(self, field: str) -> bool:
        schema = self._declared.get(field)
        return schema is not None and schema.field_type not in (FieldType.STRING, FieldType.JSON)

    def _schema_of(self, field: str) -> Schema | None:
        column = self.column_of(field)
        return self.table.schemas[column] if self.table and column else None

    def _entry(self, data: Row) -> Entry:
        values = {
            name: (self._texts.get(name) or self._own_text(name))(value)
            for name, value in data.items()
            if value is not None
        }
        if not self.key:
            return Entry(None, values, None)
        lookup = [str(value) if isinstance(value := data.get(name), UUID) else value for name in self.key]
        # Other values might not be found in the form in which they were read, and would then pass for deleted.
        self.has_lookups &= all(type(value) in (int, str) for value in lookup)
        key = {name: values[name] for name in self.key if name in values}
        return Entry(key, values, lookup if self.has_lookups else None)

    def _own_text(self, field: str) -> canonical.Text:
        """For a field of which the source has shown no value."""
        return canonical.text_of(self._schema_of(field) or Schema(FieldType.STRING), None)
