"""The definition of a table that the sink writes: what an existing one has, and the types of new columns."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy.dialects import mysql, postgresql

from openmessaging.connectors.builtin.sql.database import MYSQL, reflect
from openmessaging.connectors.builtin.sql.fit import type_name
from openmessaging.connectors.builtin.sql.types import ColumnType, schema_of_values
from openmessaging.records.digits import keeps_digits, stored_as
from openmessaging.records.record import FieldType, Record, Schema

KNOWN = ("postgresql", "mysql", "mariadb", "sqlite")
"""The databases whose types the sink knows."""
EXACT_COLLATIONS = {"mysql": "utf8mb4_0900_bin", "mariadb": "utf8mb4_nopad_bin", "postgresql": "C", "sqlite": "BINARY"}
"""The collations under which "a", "A" and "a " are three values."""

_COLUMNS: dict[FieldType, ColumnType] = {
    FieldType.INT8: sa.SmallInteger(),
    FieldType.INT16: sa.SmallInteger(),
    FieldType.INT32: sa.Integer(),
    FieldType.INT64: sa.BigInteger(),
    FieldType.FLOAT32: sa.Double().with_variant(sa.REAL(), "postgresql"),
    FieldType.FLOAT64: sa.Double(),
    FieldType.BOOLEAN: sa.Boolean(),
    FieldType.STRING: sa.Text(),
    FieldType.BYTES: sa.LargeBinary(),
    FieldType.DATE: sa.Date(),
    FieldType.TIME: sa.Time(),
    FieldType.DATETIME: sa.DateTime(),
    FieldType.TIMESTAMP: sa.DateTime(timezone=True),
    FieldType.UUID: sa.String(36).with_variant(sa.Uuid(), "postgresql"),
}
_MYSQL_COLUMNS: dict[FieldType, ColumnType] = {
    FieldType.STRING: mysql.LONGTEXT(charset="utf8mb4"),
    FieldType.BYTES: mysql.LONGBLOB(),
    FieldType.TIME: mysql.TIME(fsp=6),
    FieldType.DATETIME: mysql.DATETIME(fsp=6),
    FieldType.TIMESTAMP: mysql.DATETIME(fsp=6),
}
_POSTGRES = postgresql.dialect()  # type: ignore[no-untyped-call]
_KINDS = {
    "array": r".*\[\]$",
    "boolean": r"bool",
    "number": r"(tiny|small|medium|big)?int(eger)?\b|real|float|double|numeric|decimal",
    "text": r"(tiny|medium|long|ci)?text|n?(var)?char",
    "bytes": r"bytea|(tiny|medium|long)?blob|(var)?binary",
    "moment": r"date|timestamp",
    "time": r"time\b",
    "uuid": r"uuid",
    "json": r"json",
}
"""Patterns for the types that differ only in size or precision."""
_RELATION = "to_regclass(concat_ws('.', quote_ident(:schema), quote_ident(:name)))"
_POSTGRES_TYPES = f"""WITH RECURSIVE steps (name, type, modifier, is_array, collate_id, depth) AS (
        SELECT attname, atttypid, atttypmod, false, attcollation, 0 FROM pg_attribute
        WHERE attrelid = {_RELATION} AND attnum > 0 AND NOT attisdropped
    UNION ALL
        SELECT name, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END,
            CASE typtype WHEN 'd' THEN typtypmod ELSE modifier END, is_array OR typtype <> 'd', collate_id, depth + 1
        FROM steps JOIN pg_type t ON t.oid = type WHERE typtype = 'd' OR (typelem <> 0 AND typlen = -1))
    SELECT name, format_type(type, modifier) || CASE WHEN is_array THEN '[]' ELSE '' END, NOT collisdeterministic
    FROM steps LEFT JOIN pg_collation c ON c.oid = collate_id ORDER BY depth"""  # noqa: S608 - constants
"""The type of each column, last without its domains, whose sizes reflection loses."""
_UNREFLECTED = {
    "postgresql": f"SELECT 1 FROM pg_constraint WHERE confrelid = {_RELATION}",  # noqa: S608
    "mysql": """SELECT 1 FROM information_schema.referential_constraints
        WHERE constraint_schema = COALESCE(:schema, DATABASE()) AND referenced_table_name = :name""",
    "sqlite": """SELECT 1 FROM pragma_index_list(:name) WHERE "unique" AND origin <> 'pk'""",
}
"""Queries for constraints that reflection misses: foreign keys to a table and, in SQLite, some unique ones."""
_NO_UPSERT = {
    "postgresql": f"SELECT 1 FROM pg_constraint WHERE conrelid = {_RELATION} AND contype = 'p' AND condeferrable",  # noqa: S608
    "mysql": """SELECT 1 FROM information_schema.statistics WHERE table_schema = COALESCE(:schema, DATABASE())
        AND table_name = :name AND NOT non_unique AND (index_name <> 'PRIMARY' OR sub_part IS NOT NULL)""",
}
"""Queries for what rules out a database's own upsert. MySQL's would overwrite any row that has the same value in a
unique index, or the same start in a key of prefixes."""


class Column(NamedTuple):
    """A column of an existing table."""

    reflected: sa.Column[Any]
    declared: str
    """Its type as the database writes it; empty if that is unknown."""
    folds: bool
    """Whether it may take different texts for equal, as a collation does that ignores case or spaces at the end."""

    @property
    def is_automatic(self) -> bool:
        """Whether the database can fill it."""
        return self.reflected.server_default is not None or self.reflected.autoincrement is True

    @property
    def is_required(self) -> bool:
        """Whether a new row must have a value for it."""
        return not self.reflected.nullable and not self.is_automatic


class Definition:
    """An existing table, as it was when this was made."""

    def __init__(self, connection: sa.Connection, table: sa.Table) -> None:
        self.table, self.dialect = table, connection.dialect
        self.system = system_of(connection.dialect)
        self.primary_key = tuple(str(column.name) for column in table.primary_key)
        self.attached: list[str] = []
        """In SQLite, the statements that created its indexes and triggers."""
        types = self._types(connection)
        self.columns = {str(each.name): Column(each, *types.get(each.name, ("", False))) for each in table.columns}
        self.has_unique = any(index.unique for index in table.indexes) or any(
            isinstance(each, sa.UniqueConstraint) for each in table.constraints
        )
        """Whether it has a unique constraint besides its primary key."""
        self.is_constrained = self.has_unique or bool(table.foreign_keys) or self._finds(connection, _UNREFLECTED)
        """Whether it has such a constraint, or is at either end of a foreign key."""
        self.has_upsert = self.system in KNOWN and not self._finds(connection, _NO_UPSERT)

    def type_for(self, name: str, schema: Schema) -> str:
        """The type that the sink would give a column."""
        key_columns = len(self.primary_key) if name in self.primary_key else 0
        return column_type(schema, self.dialect, key_columns).compile(self.dialect)

    def converts(self, name: str, schema: Schema) -> bool:
        """Whether a column makes another kind of value of a field's, as `jsonb` does of text."""
        held = kind_of(self.columns[name].declared)
        if held is None or held == kind_of(self.type_for(name, schema)):
            return False
        # PostgreSQL has a type for each kind. MySQL's BOOL is a number.
        own = kind_of(column_type(schema, _POSTGRES).compile(_POSTGRES))
        return held != own and not (self.system in MYSQL and (own, held) == ("boolean", "number"))

    @classmethod
    def find(cls, connection: sa.Connection, schema: str | None, name: str) -> Definition | None:
        """Read the definition of a table or view; None if there is none."""
        table = reflect(connection, schema, name)
        return None if table is None else cls(connection, table)

    def _finds(self, connection: sa.Connection, queries: dict[str, str]) -> bool:
        query = queries.get("mysql" if self.system in MYSQL else self.system)
        return bool(query and connection.scalar(sa.text(query), self._names()))

    def _names(self) -> dict[str, Any]:
        return {"schema": self.table.schema, "name": str(self.table.name)}

    def _types(self, connection: sa.Connection) -> dict[str, tuple[str, bool]]:
        if self.system == "postgresql":
            rows = connection.execute(sa.text(_POSTGRES_TYPES), self._names())
            return {name: (text, bool(folds) or text.endswith("citext")) for name, text, folds in rows}
        if self.system in MYSQL:
            types = {}
            quoted = self.dialect.identifier_preparer.format_table(self.table)
            for name, text, collation, *_ in connection.exec_driver_sql(f"SHOW FULL COLUMNS FROM {quoted}"):
                is_json = name in self.table.c and isinstance(self.table.c[name].type, sa.JSON)
                declared = "json" if is_json else text.decode() if isinstance(text, bytes) else text
                is_text = collation and re.search("char|text", type_name(declared))
                types[name] = declared, bool(is_text) and collation != EXACT_COLLATIONS[self.system]
            return types
        if self.system != "sqlite":
            return {}
        query = "SELECT type, sql FROM sqlite_master WHERE tbl_name = :name COLLATE NOCASE AND sql IS NOT NULL"
        made = connection.execute(sa.text(query), self._names()).all()
        self.attached = [text for kind, text in made if kind in ("index", "trigger")]
        folds = any(re.search(r"COLLATE\W+(NOCASE|RTRIM)", text, re.IGNORECASE) for _, text in made)
        typed = (column for column in self.table.columns if not isinstance(column.type, sa.types.NullType))
        return {
            each.name: (each.type.compile(self.dialect), folds and isinstance(each.type, sa.String)) for each in typed
        }


def kind_of(declared: str) -> str | None:
    """The kind of a type's values, such as `number` or `text`; None for a type that no field has."""
    return next((kind for kind, pattern in _KINDS.items() if re.match(pattern, declared, re.IGNORECASE)), None)


def system_of(dialect: sa.Dialect) -> str:
    """The name of a connected database: that of its dialect, but `mariadb` for MariaDB."""
    return "mariadb" if getattr(dialect, "is_mariadb", False) else dialect.name


def column_type(schema: Schema, dialect: sa.Dialect, key_columns: int = 0) -> ColumnType:
    """The type of a new column. `key_columns` is the size of the primary key, if the column is part of it."""
    system = system_of(dialect)
    if system != "sqlite":  # whose long decimals are text, which is not compared as numbers are
        schema = stored_as(schema)
    kind = schema.field_type

    if system == "postgresql" and keeps_digits(schema):
        return sa.Numeric()  # the only type that tells 12.50 from 12.5
    if kind is FieldType.DECIMAL:
        return _decimal_type(schema, dialect, key_columns)

    if system in MYSQL:
        # An index has at most 3,072 bytes, and the default collation takes "a", "A" and "a " for one key.
        if key_columns and kind is FieldType.STRING:
            return mysql.VARCHAR(768 // key_columns, charset="utf8mb4", collation=EXACT_COLLATIONS[system])
        if key_columns and kind is FieldType.BYTES:
            return sa.VARBINARY(3072 // key_columns)
        if kind in _MYSQL_COLUMNS:
            return _MYSQL_COLUMNS[kind]

    if kind in _COLUMNS:
        return _COLUMNS[kind]
    if system == "postgresql":
        return _nested_postgres_type(schema, dialect)
    return sa.JSON()


def _decimal_type(schema: Schema, dialect: sa.Dialect, key_columns: int) -> ColumnType:
    """The type for decimals. It is text where the database's numbers have too few digits."""
    system = system_of(dialect)
    precision = int(schema.parameters.get("precision", 0))
    scale = int(schema.parameters.get("scale", 0))

    if system == "sqlite" and not 0 < precision <= 15:
        return sa.Text()  # SQLite's numbers keep 15 digits
    if system in MYSQL and (precision > 65 or scale > 30):
        return column_type(Schema(FieldType.STRING), dialect, key_columns)
    if precision:
        return sa.Numeric(precision, scale)

    # The precision is unknown, so the column gets the most that the database offers.
    if system == "postgresql":
        return sa.Numeric()
    if system in MYSQL:
        return sa.Numeric(65, 30)
    return sa.Numeric(38, 18)


def _nested_postgres_type(schema: Schema, dialect: sa.Dialect) -> ColumnType:
    """PostgreSQL's type for an array, a map, a struct or JSON."""
    items = schema.value_schema
    if schema.field_type is FieldType.ARRAY and items and items.field_type in {*_COLUMNS, FieldType.DECIMAL}:
        return postgresql.ARRAY(column_type(items, dialect))

    keeps_text = (items or schema).parameters.get("text")
    return postgresql.JSON() if keeps_text else postgresql.JSONB()


def declared_schemas(records: Sequence[Record]) -> dict[str, Schema]:
    """The schema of each field that records declare. Of several, the last counts."""
    schemas = {id(schema): schema for record in records for schema in (record.key_schema, record.schema) if schema}
    return {field.name: field.schema for each in schemas.values() for field in each.fields}


def new_columns(
    names: Sequence[str], records: Sequence[Record], key: Sequence[str], dialect: sa.Dialect
) -> list[sa.Column[Any]]:
    """Columns for some fields of records. A field with neither a schema nor a value gets none yet."""
    declared = declared_schemas(records) if names else {}
    columns = []
    for name in names:
        if schema := declared.get(name) or schema_of_values(record.data.get(name) for record in records):
            kind = column_type(schema, dialect, len(key) if name in key else 0)
            columns.append(sa.Column(name, kind, autoincrement=False, quote=True))
    return columns
