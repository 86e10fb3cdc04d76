"""The definitions of captured tables. Reading them takes no lock on a table, so it waits for no ALTER TABLE."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from openmessaging.connectors.builtin.postgres.connection import quote, select
from openmessaging.connectors.builtin.sql.database import split_name


class Attribute(msgspec.Struct):
    """A column of a table."""

    number: int
    name: str
    oid: int
    """That of its type."""
    modifier: int
    type: str
    generated: str
    """`s` for stored, `v` for virtual, or empty."""
    altered_by: int
    """The id of the last transaction that changed its definition."""
    labels: dict[str, str]
    """The labels of its enum type, by their oids."""


class Part(msgspec.Struct):
    """A table that holds rows: a partition, or the captured table itself if it has none."""

    oid: int
    name: str
    """As in a statement."""
    is_logged: bool
    """False for an unlogged or foreign table."""
    is_full: bool
    """Whether it has REPLICA IDENTITY FULL."""
    key: list[str]
    """The columns of the index that is its replica identity, or with FULL of its primary key."""
    filled: list[str]
    """The columns to which ADD COLUMN has given a value in the rows that were there."""
    file: int
    """The number of its file, which TRUNCATE and every rewrite change."""
    toast: int
    """The oid of its table of large values, or 0. A rewrite by ALTER TABLE changes it; VACUUM FULL does not."""
    altered_by: int
    created_by: int
    attached_by: int
    attached_at: int
    """The number of the command that attached it, within the transaction `attached_by`."""


class Ancestor(msgspec.Struct):
    """A table of which a captured table is a partition."""

    oid: int
    namespace: int
    name: str


class Table(msgspec.Struct):
    """A table to capture."""

    oid: int
    namespace: int
    schema: str
    name: str
    is_partitioned: bool
    is_full: bool
    key: list[str]
    has_primary_key: bool
    """Whether it has one that is not deferrable."""
    heir: str | None
    """One of the tables that inherit from it without being partitions."""
    columns: list[Attribute]
    parts: list[Part]
    ancestors: list[Ancestor]

    @property
    def label(self) -> str:
        """Its name in offsets and messages."""
        return f"{self.schema}.{self.name}"

    @property
    def lineage(self) -> list[Table | Ancestor]:
        """Itself, and the tables of which it is a partition."""
        return [self, *self.ancestors]

    @property
    def quoted(self) -> str:
        """Its name in a statement."""
        return f"{quote(self.schema)}.{quote(self.name)}"

    @property
    def sql(self) -> str:
        """Its name in a query, which includes its partitions but not the tables that inherit from it."""
        return self.quoted if self.is_partitioned else f"ONLY {self.quoted}"


_KEY = """ARRAY(SELECT attname FROM pg_index i JOIN pg_attribute ON attrelid = indrelid
    WHERE indrelid = c.oid AND indimmediate AND indisvalid AND attnum = ANY(indkey[:indnkeyatts - 1])
    AND CASE c.relreplident WHEN 'i' THEN indisreplident WHEN 'n' THEN false ELSE indisprimary END
    ORDER BY array_position(indkey, attnum))"""
_COLUMNS = """SELECT attnum AS number, attname AS name, atttypid AS oid, atttypmod AS modifier,
        format_type(atttypid, atttypmod) AS type, attgenerated AS generated, a.xmin AS altered_by,
        (SELECT coalesce(json_object_agg(e.oid, enumlabel), '{}') FROM pg_enum e
            WHERE enumtypid IN (y.oid, typelem, typbasetype)) AS labels
    FROM pg_attribute a JOIN pg_type y ON y.oid = atttypid
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
# A partition of a partition has belonged to the table since the younger of the two links.
_PARTS = f"""WITH RECURSIVE tree (oid, attached_by, attached_at) AS (
        SELECT c.oid, '0'::xid, '0'::cid
        UNION ALL SELECT inhrelid, CASE WHEN age(i.xmin) <= age(attached_by) THEN i.xmin ELSE attached_by END,
            CASE WHEN age(i.xmin) <= age(attached_by) THEN i.cmin ELSE attached_at END
        FROM tree JOIN pg_inherits i ON inhparent = tree.oid WHERE c.relkind = 'p')
    SELECT c.oid, c.oid::regclass AS name, relkind = 'r' AND relpersistence = 'p' AS is_logged,
        relreplident = 'f' AS is_full, {_KEY} AS key,
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND atthasmissing) AS filled,
        relfilenode AS file, reltoastrelid AS toast, c.xmin AS altered_by,
        (SELECT xmin FROM pg_type WHERE oid = reltype) AS created_by, attached_by, attached_at
    FROM tree JOIN pg_class c USING (oid) WHERE relkind <> 'p' ORDER BY c.oid"""  # noqa: S608 - constants
_ANCESTORS = """SELECT a.oid, a.relnamespace AS namespace, a.oid::regclass AS name
    FROM pg_partition_ancestors(c.oid) JOIN pg_class a ON a.oid = relid WHERE a.oid <> c.oid"""
_TABLES = f"""SELECT to_json(t) FROM (
    SELECT c.oid, relnamespace AS namespace, nspname AS schema, relname AS name, relkind = 'p' AS is_partitioned,
        relreplident = 'f' AS is_full, {_KEY} AS key,
        EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate AND indisvalid)
            AS has_primary_key,
        (SELECT min(inhrelid)::regclass FROM pg_inherits WHERE inhparent = c.oid AND relkind = 'r') AS heir,
        ARRAY(SELECT to_json(x) FROM ({_COLUMNS}) x) AS columns,
        ARRAY(SELECT to_json(x) FROM ({_PARTS}) x) AS parts,
        ARRAY(SELECT to_json(x) FROM ({_ANCESTORS}) x) AS ancestors
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = ANY(%s::oid[]) AND relkind IN ('r', 'p')) t"""  # noqa: S608 - constants


def read_tables(cursor: Any, oids: Iterable[int]) -> dict[int, Table]:
    """The tables with these oids, as far as they exist."""
    tables = (msgspec.convert(each, Table, strict=False) for (each,) in select(cursor, _TABLES, list(oids)))
    return {table.oid: table for table in tables}


def find_table(cursor: Any, name: str) -> Table | None:
    """Look up `table` in the search path, or `schema.table`."""
    quoted = ".".join(quote(part) for part in split_name(name) if part is not None)
    [(oid,)] = select(cursor, "SELECT to_regclass(%s)::oid", quoted)
    return read_tables(cursor, [oid]).get(oid) if oid else None
