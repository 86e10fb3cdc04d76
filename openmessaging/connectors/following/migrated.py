"""Marks the schema migrations that readers cannot apply to a table's older rows, because transforms changed those rows.

`note` is the value of a change's extension `MIGRATIONS`, which lists the table's renamed, added and dropped columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache

from msgspec.structs import replace

from openmessaging.connectors.migrations import Migration, names_in, read_migrations, write_migrations
from openmessaging.connectors.step import Step

_ANY_COLUMN = re.compile(r'\$\{|\bdata\b(?!\.[\w"])')
"""A reference to the environment, or an expression on the whole row."""


def transformed_note(note: str, steps: Sequence[Step], before: object, after: object) -> str:
    """Return the new `MIGRATIONS` extension of a change whose data the steps have turned from `before` into `after`."""
    changed = frozenset(name for name in _names(note) if _is_changed(name, before, after))
    return _marked(note, tuple(step.settings_text for step in steps), changed)


def misled_steps(table: str, note: str, steps: Sequence[Step]) -> Iterator[str]:
    """Yield a warning for each function, filter or condition that may hide something by a column that was renamed."""
    for new, old in (pair for each in read_migrations(note) for pair in each.renamed.items()):
        for step in steps:
            knows_both = not step.is_custom and {old, new} <= {*step.tested_fields, *step.hidden_fields}
            if may_read(step.settings_text, Migration(0, dropped=[old])) and not knows_both:
                yield (
                    f"The column {old!r} of {table} was renamed to {new!r}. If the transform {step.name} hides "
                    "values or rows by the old name, it needs the new one too"
                )


def _is_changed(name: str, before: object, after: object) -> bool:
    if not isinstance(before, dict) or name not in before:
        return False
    if not isinstance(after, dict):
        return True
    if name in after:
        return bool(after[name] != before[name])
    return not after.keys() <= before.keys()  # it may have moved into a new field


@lru_cache(256)
def _names(note: str) -> set[str]:
    return names_in(read_migrations(note))


@lru_cache(256)
def _marked(note: str, settings: tuple[str | None, ...], changed: frozenset[str]) -> str:
    migrations = []
    for migration in read_migrations(note):
        is_affected = migration.names & changed or any(may_read(each, migration) for each in settings)
        migrations.append(replace(migration, defaults="", is_transformed=True) if is_affected else migration)
    return write_migrations(migrations)


def may_read(settings: str | None, migration: Migration) -> bool:
    """Tell whether a step may depend on a column of a migration."""
    if settings is not None and not _ANY_COLUMN.search(settings):
        return any(re.search(rf"(?<!\w){re.escape(name)}(?!\w)", settings) for name in migration.names)
    return bool(migration.names_with_values)
