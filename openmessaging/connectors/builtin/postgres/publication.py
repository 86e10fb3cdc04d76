"""The publication: what it sends of a table, and whether a table can be in it without harm to the application."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import msgspec
import psycopg2
from psycopg2 import errors

from openmessaging.connectors.builtin.postgres.catalog import Attribute, Part, Table
from openmessaging.connectors.builtin.postgres.connection import quote, select
from openmessaging.connectors.interface import ConnectException
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

_GENERATED = "publish_generated_columns = stored"
_NAMED = 10
"""The number of partitions that a message names."""


class Entry(msgspec.Struct):
    """A row of `pg_publication_rel`."""

    oid: int = 0
    prattrs: list[int] | None = None
    """The column list."""
    prqual: str | None = None
    """The row filter, as a parse tree."""


class Publication(msgspec.Struct):
    """A row of `pg_publication`, with its tables and schemas. One that does not exist has the oid 0."""

    pubname: str
    version: int
    """The server's."""
    oid: int = 0
    altered_by: int = 0
    puballtables: bool = False
    pubviaroot: bool = True
    pubinsert: bool = True
    pubupdate: bool = True
    pubdelete: bool = True
    pubtruncate: bool = True
    pubgencols: str = "n"
    tables: dict[int, Entry] = {}
    schemas: dict[int, int] = {}
    """The oids of its entries, by those of the schemas."""

    def _covers(self, oid: int, namespace: int) -> bool:
        return self.puballtables or oid in self.tables or namespace in self.schemas

    def has(self, table: Table) -> bool:
        """Whether it has a table, by itself or as a part of something."""
        return any(self._covers(each.oid, each.namespace) for each in table.lineage)

    def membership(self, table: Table) -> list[int]:
        """Numbers that change when the options do, or a table leaves and comes back, or gets another filter."""
        entries = [self.tables[each.oid].oid for each in table.lineage if each.oid in self.tables]
        entries += [self.schemas[each.namespace] for each in table.lineage if each.namespace in self.schemas]
        return [self.oid, self.altered_by, *entries]

    def columns(self, table: Table) -> list[Attribute]:
        """The columns that it sends."""
        if listed := self.tables.get(table.oid, Entry()).prattrs:
            return [column for column in table.columns if column.number in listed]
        kinds = ("", "s") if self.pubgencols == "s" else ("",)
        return [column for column in table.columns if column.generated in kinds]

    def key(self, table: Table) -> list[str]:
        """The key of a table's records: none unless all of it is sent."""
        return table.key if set(table.key) <= {column.name for column in self.columns(table)} else []

    def row_filter(self, cursor: Any, table: Table) -> str:
        """The condition for the rows that it sends."""
        entry = self.tables.get(table.oid, Entry())
        if not entry.prqual or table.namespace in self.schemas:
            return "true"
        statement = "SELECT pg_get_expr(prqual, prrelid) FROM pg_publication_rel WHERE oid = %s"
        return str(select(cursor, statement, entry.oid)[0][0])

    def why_unreadable(self, table: Table) -> str | None:
        """The error, with the next step, if a published table's changes would not arrive under its name."""
        if table.is_partitioned and not self.pubviaroot:
            return (
                f"{table.label} is partitioned, but the publication {self.pubname} lacks publish_via_partition_root. "
                f"Leave out `publication` to get one of its own or, if that suits its other readers, run "
                f"ALTER PUBLICATION {quote(self.pubname)} SET (publish_via_partition_root = true)"
            )
        for ancestor in table.ancestors:
            if self.pubviaroot and self._covers(ancestor.oid, ancestor.namespace):
                return (
                    f"{table.label} is a partition, whose changes the publication {self.pubname} sends as those of "
                    f"{ancestor.name} (publish_via_partition_root). List only that table, or use another `publication`"
                )
        for part in table.parts:
            if not part.is_logged:
                return (
                    f"{part.name} is an unlogged or foreign table, so the log does not have its changes. "
                    f"Run ALTER TABLE {part.name} SET LOGGED, or read {table.label} with the sql source"
                )
        return None

    def why_unidentified(self, table: Table) -> str | None:
        """The error, with the next step, if an update or delete would not identify its row in the copy."""
        key = self.key(table)
        if table.key and not key and not table.is_full:
            return (
                f"The key of {table.label} has a column that the publication {self.pubname} does not send: a generated "
                f"one, or one outside its column list. Publish that column, or {_run_full([table.quoted])}"
            )
        unfit = [part.name for part in table.parts if part.key and not identifies(part.is_full, part.key, key)]
        if table.is_partitioned and not key and not table.is_full:
            unfit.insert(0, table.quoted)
        if table.is_partitioned and unfit:
            return (
                f"{table.label} and its partitions differ in their replica identity, or it has none, so an update or "
                f"delete would not say which row it is for. Give the table itself a primary key, or {_run_full(unfit)}"
            )
        return None

    def why_harmful(self, table: Table) -> str | None:
        """The error, with the next step, if publishing a table makes PostgreSQL refuse UPDATE and DELETE on it."""
        refuses = "PostgreSQL refuses UPDATE and DELETE on it while it is published"
        if bare := [part.name for part in table.parts if not (part.is_full or part.key)]:
            return (
                f"{bare[0]} has no replica identity, so {refuses}. "
                f"Give {table.label} a primary key that is not deferrable, or {_run_full(bare)}"
            )
        if not (self.pubupdate or self.pubdelete):
            return None
        entry, sent = self.tables.get(table.oid, Entry()), {column.name for column in self.columns(table)}
        tested = {int(number) for number in re.findall(r":varattno (\d+)", entry.prqual or "")}
        for part in table.parts:
            if part.is_full and entry.prattrs:
                return (
                    f"{part.name} has REPLICA IDENTITY FULL and a column list in the publication {self.pubname}, so "
                    f"{refuses}. Remove the list, or use its primary key as the identity"
                )
            for column in table.columns:
                is_identity = part.is_full or column.name in part.key
                if column.number in tested and not is_identity:
                    return (
                        f"The row filter of {part.name} in the publication {self.pubname} uses {column.name}, which is "
                        f"outside its replica identity, so {refuses}. Change the filter, or {_run_full([part.name])}"
                    )
                if is_identity and column.name not in sent and (step := self._how_to_send(column, entry, part)):
                    return (
                        f"The replica identity of {part.name} has the column {column.name}, which the publication "
                        f"{self.pubname} does not send, so {refuses}. {step}"
                    )
        return None

    def _how_to_send(self, column: Attribute, entry: Entry, part: Part) -> str | None:
        if column.generated == "v":
            return f"It is virtual, so use a primary key, and run ALTER TABLE {part.name} REPLICA IDENTITY DEFAULT"
        if entry.prattrs:
            return "Add it to the column list"
        if self.version >= 18_00_00:
            return f"Run ALTER PUBLICATION {quote(self.pubname)} SET ({_GENERATED})"
        return None


def identifies(is_full: bool, identity: Collection[str], key: Collection[str]) -> bool:
    """Whether a partition's replica identity tells the row of a table with this key, or with none."""
    return is_full or (bool(key) and set(key) <= set(identity))


def _run_full(names: Sequence[str]) -> str:
    statements = "; ".join(f"ALTER TABLE {name} REPLICA IDENTITY FULL" for name in names[:_NAMED])
    return f"run {statements}" + (f", and likewise for {len(names) - _NAMED} more" if len(names) > _NAMED else "")


def read_publication(cursor: Any, name: str) -> Publication:
    """A publication as it is now."""
    version = cursor.connection.server_version
    schemas = "SELECT json_object_agg(pnnspid, oid) FROM pg_publication_namespace WHERE pnpubid = p.oid"
    statement = f"""SELECT json_strip_nulls(to_json(x)) FROM (SELECT *, xmin AS altered_by,
        (SELECT json_object_agg(prrelid, r) FROM pg_publication_rel r WHERE prpubid = p.oid) AS tables,
        ({schemas if version >= 15_00_00 else "NULL"}) AS schemas
        FROM pg_publication p WHERE pubname = %s) x"""  # noqa: S608 - constants
    found = select(cursor, statement, name)
    row = found[0][0] if found else {"pubname": name, "pubgencols": "s" if version >= 18_00_00 else "n"}
    return msgspec.convert({**row, "version": version}, Publication, strict=False)


class Plan(msgspec.Struct):
    """The statements that bring tables into a publication, and those that take them out again."""

    result: Publication
    statements: list[str]
    undo: list[str]


def plan(publication: Publication, tables: Collection[Table], captured: Collection[str], *, is_own: bool) -> Plan:
    """Decide how to publish tables. Raises ConnectException if one cannot be read, or would refuse writes.

    Args:
        publication: The publication in its present state.
        tables: All tables that are to be read.
        captured: The tables that earlier runs have read. Stopping would not help the application with them.
        is_own: Whether the pipeline has chosen the publication, and may change its options.
    """
    missing = [table for table in tables if not publication.has(table)]
    planned = _plan_statements(publication, tables, missing, is_own=is_own)
    result = planned.result

    for table in tables:
        harm = None if table.label in captured else result.why_harmful(table)
        reason = result.why_unreadable(table) or harm or result.why_unidentified(table)
        if reason:
            raise ConnectException(reason)

    for table in tables:
        if table.is_partitioned and not table.has_primary_key:
            _check_keyless_partitions(table, planned, is_published=table not in missing)
        if table.label not in captured:
            _warn_of_unsent_columns(table, result)
        if table.heir:
            log.warning(
                "Tables that inherit from %s, such as %s, are not captured unless listed", table.label, table.heir
            )

    sends_all_operations = result.pubinsert and result.pubupdate and result.pubdelete and result.pubtruncate
    if not sends_all_operations:
        log.warning("The publication %s leaves out some of insert, update, delete and truncate", publication.pubname)
    return planned


def _plan_statements(
    publication: Publication, tables: Collection[Table], missing: list[Table], *, is_own: bool
) -> Plan:
    """The statements that create a publication or add the `missing` tables to it."""
    name = quote(publication.pubname)
    listed = ", ".join(table.sql for table in missing)
    result = msgspec.structs.replace(publication, tables=publication.tables | {each.oid: Entry() for each in missing})

    if not publication.oid:
        options = "publish_via_partition_root"
        if publication.pubgencols == "s":
            options += f", {_GENERATED}"
        create = f"CREATE PUBLICATION {name} FOR TABLE {listed} WITH ({options})"
        return Plan(result, statements=[create], undo=[f"DROP PUBLICATION {name}"])

    planned = Plan(result, statements=[], undo=[])
    if is_own and publication.version >= 18_00_00:
        with_generated = msgspec.structs.replace(result, pubgencols="s")
        if any(result.why_harmful(table) and not with_generated.why_harmful(table) for table in tables):
            planned.statements.append(f"ALTER PUBLICATION {name} SET ({_GENERATED})")
            planned.result = with_generated
    if missing:
        planned.statements.append(f"ALTER PUBLICATION {name} ADD TABLE {listed}")
        planned.undo.append(f"ALTER PUBLICATION {name} DROP TABLE {listed}")
    return planned


def _check_keyless_partitions(table: Table, planned: Plan, *, is_published: bool) -> None:
    """Refuse to publish a partitioned table without a primary key. If it is published already, only warn."""
    risk = (
        f"{table.label} is partitioned and has no primary key, so while it is published, PostgreSQL refuses "
        "UPDATE and DELETE on each new partition until that gets REPLICA IDENTITY FULL. Give it a primary key"
    )
    if not is_published:
        raise ConnectException(
            f"{risk} or, if you will set that on each new partition yourself, run: {'; '.join(planned.statements)}"
        )
    log.warning("%s", risk)


def _warn_of_unsent_columns(table: Table, publication: Publication) -> None:
    sent = publication.columns(table)
    unsent = [each for each in table.columns if each.generated and each not in sent]
    if not unsent:
        return

    names = ", ".join(each.name for each in unsent)
    hint = ""
    if publication.version >= 18_00_00 and any(each.generated == "s" for each in unsent):
        hint = (
            f". Stored generated columns are sent if the publication has {_GENERATED}, or lists them in its column list"
        )
    log.warning("PostgreSQL does not send the generated columns of %s: %s%s", table.label, names, hint)


@contextmanager
def publishing(cursor: Any, planned: Plan) -> Iterator[None]:
    """Carry out a plan, and undo it if the block fails."""
    if statements := "; ".join(planned.statements):
        try:
            cursor.execute(statements)
        except errors.InsufficientPrivilege as cause:
            raise ConnectException(f"{cause.diag.message_primary}. Have the tables' owner run: {statements}") from None
        except errors.ReadOnlySqlTransaction:
            raise ConnectException(f"The server is read-only. On the primary, run: {statements}") from None
    try:
        yield
    except BaseException:
        with suppress(psycopg2.Error):
            for statement in planned.undo:
                cursor.execute(statement)
        raise
