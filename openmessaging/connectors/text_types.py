"""The note `TEXT_TYPES`, which says how a database compares the columns that travel as text.

It is a JSON object by column. A text is a type of PostgreSQL. A list is a type of MySQL, its collation and its members.
A number repeats the entry at that index, since most columns of a table have the same collation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.captured import TEXT_TYPES
from openmessaging.records.compact import pack, unpack
from openmessaging.records.inference import fields_of, with_fields
from openmessaging.records.record import Schema

LOCALE = "text with the collation "
NONDETERMINISTIC = "text with the nondeterministic collation "
"""The prefixes that make a type of the name of a collation in PostgreSQL."""


class MySqlType(NamedTuple):
    """A type of MySQL or MariaDB. All kinds of CHAR and TEXT are named `text`."""

    name: str
    collation: str = ""
    members: tuple[str, ...] = ()
    """Those of an ENUM or SET, in their order; empty if they are unknown."""


TextType = str | MySqlType


def text_type_notes(types: Mapping[str, TextType]) -> dict[str, str]:
    """Return the notes for the changes of a table with these columns; none if there are none."""
    entries: dict[str, object] = {}
    first: dict[TextType, int] = {}
    for index, (column, kind) in enumerate(types.items()):
        if kind in first:
            entries[column] = first[kind]
        elif isinstance(kind, MySqlType):
            entries[column] = [kind.name, kind.collation, *kind.members]
        else:
            entries[column] = kind

        if isinstance(kind, MySqlType) or kind.startswith(LOCALE):  # 0.4 must find the names of the other types
            first.setdefault(kind, index)
    return {TEXT_TYPES: pack(entries)} if entries else {}


def read_text_types(note: str | None) -> dict[str, TextType]:
    """Return the types in a note by column. What is damaged is left out."""
    try:
        entries = dict(unpack(note)) if note else {}
    except ValueError, TypeError:
        return {}

    by_index = dict(enumerate(entries.values()))
    types: dict[str, TextType] = {}
    for column, entry in entries.items():
        match by_index.get(entry) if isinstance(entry, int) else entry:
            case str(name):
                types[column] = name
            case [str(name), str(collation), *members]:
                types[column] = MySqlType(name, collation, tuple(map(str, members)))
    return types


def renamed_notes(note: str, schema: Schema, steps: Iterable[Callable[[Schema], Schema]]) -> dict[str, str]:
    """Return the notes for rows after some steps, each of which gives the schema of its result.

    A field that a step computes keeps the type of the column with its name.
    """
    # Transforms move a field's schema with its value, so a label in it shows where the column has gone.
    for step in steps:
        labelled = {name: replace(field, doc=field.doc or name) for name, field in fields_of(schema).items()}
        schema = step(with_fields(schema, labelled))

    types = read_text_types(note)
    origins = {name: field.doc or name for name, field in fields_of(schema).items()}
    if not origins:  # only the values tell the fields
        return {TEXT_TYPES: note}
    return text_type_notes({name: types[origin] for name, origin in origins.items() if origin in types})
