"""The tables and queries that a pipeline's database source reads, for comparing them with a copy."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Literal

import sqlalchemy as sa

from openmessaging.connectors import plugins
from openmessaging.connectors.builtin.sql.database import Database, split_name, wrong_settings
from openmessaging.connectors.builtin.sql.source import find_source
from openmessaging.connectors.builtin.sql.types import struct
from openmessaging.connectors.builtin.sql.values import Row
from openmessaging.connectors.builtin.verify.exact import ExactTable
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.records.record import Record

_CAPTURED = sa.text("""SELECT nspname, relkind = 'r', ARRAY(
        SELECT CAST(attname AS text) FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> ''
    ), (SELECT to_json(t) FROM pg_publication_tables t
        WHERE pubname = :publication AND schemaname = nspname AND tablename = relname), CAST(relreplident AS text)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = to_regclass(concat_ws('.', quote_ident(:schema), quote_ident(:name)))""")


class Origin:
    """A table or query that a source reads, and the records that its rows stand for."""

    def __init__(
        self,
        table: ExactTable,
        name: tuple[str | None, str | None],
        *,
        is_captured: bool,
        key: Sequence[str] | None = None,
        generated: Sequence[str] = (),
    ) -> None:
        self.table, self.is_captured = table, is_captured
        self.generated = generated
        """Columns that a copy may lack, since the log does."""
        self.logs_old_rows = is_captured
        """Whether the log has the whole old row of an update or delete."""
        self.is_keyed_as_logged = True
        """Whether the source's records have this key. PostgreSQL's replica identity can be another one."""
        self.schemas = table.schemas
        self._extensions = {part: value for part, value in zip(("schema", "table"), name, strict=True) if value}
        self.label = ".".join(self._extensions.values()) or "query"
        self._key = table.key if key is None else key
        if missing := [each for each in self._key if each not in self.schemas]:
            raise ConnectException(f"{self.label} has no column {missing[0]!r}. Correct the source's `key`")
        self._schema = struct(self.schemas)
        self._key_schema = struct({each: self.schemas[each] for each in self._key})

    def is_named(self, name: str) -> bool:
        """Whether a name is this table's, with or without its schema."""
        return name in (self.label, self._extensions.get("table"))

    def record(self, row: Row, operation: Literal["truncate"] | None = None) -> Record:
        """The record of a row, as a snapshot has it."""
        key = {name: row[name] for name in self._key} if self._key and row else None
        return Record(
            row,
            key,
            extensions=dict(self._extensions),
            operation=operation or ("create" if self.is_captured else None),
            schema=self._schema,
            key_schema=self._key_schema if key else None,
        )


@contextmanager
def find_origins(pipeline: Pipeline) -> Iterator[list[Origin]]:
    """The tables of a pipeline's `sql`, `postgres_cdc` or `mysql_cdc` source."""
    assert pipeline.source is not None
    settings: Mapping[str, Any] = plugins.bind("source", pipeline.source, pipeline.directory).keywords
    with wrong_settings():
        database = Database(settings["url"], settings.get("password"), has_query=settings.get("query") is not None)
    if database.is_missing_file():
        raise ConnectException(f"{database.name}: no such file. Run this where the pipeline runs")
    try:
        with database.errors(), database.engine.connect() as connection:
            if pipeline.source.type == "sql":
                name = settings.get("table")
                table = ExactTable(database, find_source(connection, name, settings.get("query")), utc=False)
                names = split_name(name) if name else (None, None)
                origins = [Origin(table, names, is_captured=False, key=settings.get("key"))]
            else:
                origins = [
                    _captured(database, connection, name, pipeline.name, settings) for name in settings["tables"]
                ]
        yield list({each.label: each for each in origins}.values())
    finally:
        database.engine.dispose()


def _captured(
    database: Database, connection: sa.Connection, name: str, pipeline: str, settings: Mapping[str, Any]
) -> Origin:
    source = find_source(connection, name, None)
    schema, bare = split_name(name)
    if database.dialect != "postgresql":
        table = ExactTable(database, source, utc=True)
        return Origin(table, (schema or connection.dialect.default_schema_name, bare), is_captured=True)
    from openmessaging.connectors.builtin.postgres.source import slot_name  # it needs PostgreSQL's driver

    publication = settings.get("publication") or settings.get("slot") or slot_name(pipeline)
    found = connection.execute(_CAPTURED, {"schema": schema, "name": bare, "publication": publication}).one()
    schema, is_plain, generated, limits, identity = found
    table = ExactTable(database, source, utc=True, columns=(limits or {}).get("attnames"))
    table.only, table.condition = is_plain, (limits or {}).get("rowfilter")
    origin = Origin(table, (schema, bare), is_captured=True, generated=generated)
    origin.logs_old_rows = identity == "f"
    origin.is_keyed_as_logged = identity in ("d", "f")
    return origin
