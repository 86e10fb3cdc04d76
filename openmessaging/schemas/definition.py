"""A schema as a registry takes and returns it."""

from __future__ import annotations

from typing import Any

import msgspec

SchemaId = int | str
"""A schema's id, or its GUID."""


class Reference(msgspec.Struct, frozen=True):
    """A reference from one schema to another, registered schema."""

    name: str
    """The name in the referring schema: an Avro type's full name, a `$ref`, or a Protobuf import path."""
    subject: str
    """The name of the subject."""
    version: int
    """The number of the version within its subject, from 1."""


class Definition(msgspec.Struct, frozen=True, omit_defaults=True):
    """The text of a schema, with its format and references."""

    format: str
    """`AVRO`, `JSON` or `PROTOBUF`."""
    text: str
    references: tuple[Reference, ...] = ()
    metadata: dict[str, Any] | None = None
    """Confluent's metadata, which is stored for its clients."""
    rule_set: dict[str, Any] | None = None
    """Confluent's rules, which are stored for its clients."""


class Registered(msgspec.Struct, frozen=True):
    """One version of a subject."""

    subject: str
    version: int
    id: int
    """Identifies the definition, under whichever subjects it is registered."""
    definition: Definition
