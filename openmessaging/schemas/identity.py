"""The identity of a schema: the GUID under which it is stored, and the search for it in a subject."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any
from uuid import UUID

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.schemas import formats
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import ErrorCode, RegistryError, refusal
from openmessaging.schemas.formats import Schema
from openmessaging.schemas.state import State, Version

UNCHECKED_FORMATS = ("NONE", "USER-DEFINED", "Int", "Long", "String", "Map")
"""The formats of OpenSchema that have no schema language. Their definitions are stored as they come."""
VERSION_PROPERTY = "confluent:version"
"""The property of the metadata in which Confluent's registry repeats the number of the version."""

_Source = tuple[str, str, tuple[tuple[str, str], ...]]
"""A format, a text, and the texts of the references by name."""


def referenced(state: State, definition: Definition) -> dict[str, Definition]:
    """The definitions that one refers to, directly or not, by name."""
    found: dict[str, Definition] = {}
    pending = list(definition.references)
    for reference in pending:
        if reference.name not in found:  # of two versions under one name, the nearer counts
            used = state.entries[state.version(reference.subject, reference.version, deleted=True).id].definition
            found[reference.name] = used
            pending += used.references
    return found


def parse(state: State, definition: Definition) -> Schema:
    """Parse a definition with the schemas that it refers to. Its flaws are not refused."""
    return _parse(_source(state, definition))


def _source(state: State, definition: Definition) -> _Source:
    texts = tuple((name, each.text) for name, each in referenced(state, definition).items())
    return definition.format, definition.text, texts


@lru_cache(maxsize=256)
def _parse(source: _Source) -> Schema:
    format, text, references = source
    try:
        return formats.parse(format, text, dict(references), strict=False)
    except OMSMessageFormatException as cause:
        raise refusal(ErrorCode.INVALID_SCHEMA, cause.reason, cause.next_step) from cause


def identify(state: State, definition: Definition, deleted: bool = True) -> tuple[str, Definition]:
    """Return a definition's GUID and the form in which it is stored. With `deleted`, references may be soft-deleted.

    GUIDs are stored, so the way they are computed must not change.
    """
    references = []
    for reference in definition.references:
        name, number = state.resolve(reference.subject), None if reference.version == -1 else reference.version
        try:
            version = state.version(name, number, deleted and number is not None)
        except RegistryError as cause:
            reason = f"the reference {reference.name:.200}: {cause.reason}"
            raise refusal(ErrorCode.INVALID_SCHEMA, reason, "Register that schema first") from cause
        references.append(replace(reference, subject=name, version=version.number))
    metadata, rule_set = definition.metadata or None, definition.rule_set or None
    definition = replace(definition, references=tuple(references), metadata=metadata, rule_set=rule_set)
    if definition.format in UNCHECKED_FORMATS:
        return _guid(definition), definition
    schema = parse(state, definition)
    definition = replace(definition, format=schema.format, text=schema.definition)
    guid, detail = _guid(replace(definition, text=schema.normal_form)), ""
    # Release 0.2.0 knew no detail, so the GUID without one belongs to the schema that has it already.
    if guid in state.ids:
        text = state.entries[state.ids[guid]].definition.text
        form = None if text == definition.text else _form(_source(state, replace(definition, text=text)))
        detail = schema.detail if form is None else form[1]
    if detail != schema.detail:
        guid = _guid(replace(definition, text=f"{schema.normal_form}\0{schema.detail}"))
    return guid, definition


def _guid(normal: Definition) -> str:
    return str(UUID(bytes=sha256(msgspec.json.encode(normal, order="sorted")).digest()[:16]))


def find(state: State, versions: Sequence[Version], sought: Definition) -> Version | None:
    """Return the version that has a definition, or None.

    The best match has the same text, the next best the same GUID, and the last is another form of the definition. The
    sought definition may leave out the metadata and rules, and may have its references written out.
    """
    guid, stored = identify(state, sought)
    entries = [(version, state.entries[version.id]) for version in reversed(versions)]

    same_guid = [(version, entry) for version, entry in entries if entry.guid == guid]
    if same_guid:
        version, _ = min(same_guid, key=lambda each: each[1].definition.text != stored.text)
        return version

    schema = None if stored.format in UNCHECKED_FORMATS else parse(state, stored)
    nearest = None
    for version, entry in entries:
        other = entry.definition
        if not _agrees_outside_text(sought, stored, other):
            continue

        if schema is None:
            if other.text == stored.text:
                return version
        elif _has_form(state, other, schema):
            if _form(_source(state, other)) == (_digest(schema), schema.detail):
                return version
            nearest = nearest or version

    # A descriptor also matches the .proto file that it was compiled from, because release 0.2.0 stored it as that file.
    return nearest if stored.text != sought.text else None


def _agrees_outside_text(sought: Definition, stored: Definition, other: Definition) -> bool:
    """Return whether `other` has the format, references, metadata and rules that are sought, as far as they are given.

    `stored` is the form in which the sought definition would be stored.
    """
    return (
        other.format == stored.format
        and (not stored.references or set(stored.references) == set(other.references))
        and (sought.metadata is None or _is_metadata(sought.metadata, other.metadata or {}))
        and (sought.rule_set is None or sought.rule_set == (other.rule_set or {}))
    )


def _is_metadata(sought: dict[str, Any], stored: dict[str, Any]) -> bool:
    wanted, held = sought.get("properties") or {}, stored.get("properties") or {}
    if isinstance(wanted, dict) and isinstance(held, dict) and VERSION_PROPERTY in held:
        sought = sought | {"properties": {VERSION_PROPERTY: held[VERSION_PROPERTY]} | wanted}
    return {key: part for key, part in sought.items() if part} == {key: part for key, part in stored.items() if part}


def _has_form(state: State, definition: Definition, schema: Schema) -> bool:
    form = _form(_source(state, definition)) if schema.may_be(definition.text) else None
    return form is not None and form[0] == _digest(schema)


@lru_cache(maxsize=1 << 16)
def _form(source: _Source) -> tuple[bytes, str] | None:
    """The digest and detail of a stored definition. Its texts are in memory anyway, so many are kept."""
    try:
        return _digest(schema := _parse(source)), schema.detail
    except RegistryError:  # another release has stored it
        return None


def _digest(schema: Schema) -> bytes:
    return sha256(schema.lookup_form.encode()).digest()
