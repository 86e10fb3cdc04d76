"""The columns and key of a table at one place in the binary log, and what an ALTER TABLE makes of them. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from openmessaging.connectors.builtin.mysql.clauses import Clauses
from openmessaging.connectors.builtin.mysql.declarations import (
    Column,
    Declaration,
    Encoding,
    keeps_order,
    keeps_values,
    read_declaration,
)
from openmessaging.connectors.builtin.mysql.defaults import existing_value
from openmessaging.connectors.builtin.mysql.events import Query
from openmessaging.connectors.builtin.mysql.tokens import Reader, tokens_of
from openmessaging.connectors.captured import write_added
from openmessaging.connectors.migrations import Migration


class Structure(msgspec.Struct):
    """A table's columns, its primary key, and the character set of columns that declare none."""

    columns: dict[str, Column] = {}
    key: list[str] = []
    encoding: Encoding = Encoding()


class Outcome(NamedTuple):
    """A table after an ALTER TABLE. Each of `losses` names a change of values that the migration does not describe."""

    structure: Structure
    migration: Migration
    losses: list[str]


def structure_of(definition: str) -> Structure:
    """Read the output of SHOW CREATE TABLE, in which every name is quoted."""
    reader = Reader(tokens_of(Query(definition)), "")
    reader.until("(")
    parts = reader.group()
    options = Clauses()
    options.read(reader.part("PARTITION"))

    structure = Structure(encoding=options.encoding or Encoding())
    for part in parts:
        if not part.next.word:
            name, column, _ = read_declaration(part)
            structure.columns[name] = column.in_table(structure.encoding)
        elif part.accept("PRIMARY"):
            part.until("(")
            structure.key = [each.next.text for each in part.group()]
    return structure


def migrate(old: Structure, clauses: Clauses, time: int, *, is_strict: bool) -> Outcome | None:
    """Apply a statement to a table. Returns None if it does not fit the table's columns."""
    existing = {name.lower() for name in old.columns}
    if not _fits(clauses, existing):
        return None

    kept = [name for name in old.columns if name.lower() not in clauses.dropped]
    new_names = {name: clauses.renamed.get(name.lower(), name) for name in kept}
    added = [each for each in clauses.added if each.name.lower() not in existing & clauses.optional]
    new = _altered(old, clauses, new_names, added)
    has_unique_names = len({name.lower() for name in new.columns}) == len(kept) + len(added)
    if not has_unique_names:
        return None

    migration = _migration(old, new, new_names, added, _existing_values(added, new, clauses), time)
    losses = list(_losses(old, migration))
    for was, name in new_names.items():
        if was.lower() in clauses.redeclared and not _is_harmless(old, was, new.columns[name], is_strict):
            losses.append(f"was altered in a way that may change the values of {name}")
    return Outcome(new, migration, losses)


def _fits(clauses: Clauses, existing: set[str]) -> bool:
    """Whether a statement can be applied to a table whose columns have these lower-case names."""
    dropped_or_renamed = {*clauses.dropped, *clauses.renamed}
    if not dropped_or_renamed <= existing | clauses.optional:
        return False

    # With IF EXISTS or IF NOT EXISTS, it is unclear what happens to a name that is both given up and added.
    unclear = clauses.optional & dropped_or_renamed
    return not any(each.name.lower() in unclear for each in clauses.added)


def _altered(old: Structure, clauses: Clauses, new_names: dict[str, str], added: list[Declaration]) -> Structure:
    """The table after a statement. `new_names` has the new name of each column that stays."""
    key = [new_names[name] for name in old.key if name in new_names]
    new = Structure({}, key, clauses.encoding or old.encoding)
    for was, name in new_names.items():
        declaration = clauses.redeclared.get(was.lower())
        new.columns[name] = declaration.column.in_table(new.encoding) if declaration else old.columns[was]
    new.columns |= {each.name: each.column.in_table(new.encoding) for each in added}
    return new


def _migration(
    old: Structure,
    new: Structure,
    new_names: dict[str, str],
    added: list[Declaration],
    defaults: dict[str, Any],
    time: int,
) -> Migration:
    """Describe the change for sinks. `defaults` has the values that existing rows get in the added columns."""
    return Migration(
        time,
        renamed={name: was for was, name in new_names.items() if name != was},
        dropped=[name for name in old.columns if name not in new_names],
        added=[each.name for each in added],
        defaults=write_added(defaults) if defaults else "",
        reordered=[name for was, name in new_names.items() if not keeps_order(old.columns[was], new.columns[name])],
    )


def _existing_values(added: list[Declaration], table: Structure, clauses: Clauses) -> dict[str, Any]:
    values = {}
    for name, _, default in added:
        if name.lower() not in clauses.new_defaults:
            with suppress(ValueError):
                values[name] = existing_value(Declaration(name, table.columns[name], default))
    return values


def _losses(old: Structure, migration: Migration) -> Iterator[str]:
    for name in migration.added:
        if name not in migration.values:
            yield f"has got a column with values that the statement does not tell ({name})"
    for name in migration.dropped:
        if _identifies_rows(old, name):
            yield f"has lost a column that told its rows apart ({name})"


def _is_harmless(table: Structure, name: str, new: Column, is_strict: bool) -> bool:
    old = table.columns[name]
    if not keeps_values(old, new, is_strict=is_strict):
        return False

    # 1.5 and 1.50 are different keys of messages, and different texts to a generated column.
    has_other_digits = old.decimal_places != new.decimal_places
    if has_other_digits and _identifies_rows(table, name):
        return False
    has_other_fraction = "TIME" in old.type and old.sizes != new.sizes
    may_have_generated = any(each.is_opaque for each in table.columns.values())
    return not (may_have_generated and (has_other_digits or has_other_fraction or not keeps_order(old, new)))


def _identifies_rows(table: Structure, name: str) -> bool:
    return name in table.key or not table.key
