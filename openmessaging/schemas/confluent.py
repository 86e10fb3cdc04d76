"""The bodies of Confluent's REST API that both the server and the client use."""

from __future__ import annotations

from typing import Annotated, Any, Self

import msgspec

from openmessaging.schemas.definition import Definition, Reference

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"
IGNORED_SETTINGS = ("normalize", "validateFields", "validateNewSchemas", "validateRules")
"""Settings of `/config` that have no effect here: schemas are always normalized and validated."""


class ConfluentSchema(msgspec.Struct, rename="camel", omit_defaults=True):
    """A schema in Confluent's API. A request has an id, a version and a GUID only to import it."""

    schema: str
    schema_type: str | None = None
    """None stands for AVRO."""
    references: list[Reference] | None = None
    metadata: dict[str, Any] | None = None
    rule_set: dict[str, Any] | None = None
    subject: str | None = None
    version: Annotated[int, msgspec.Meta(ge=-1, le=2**31 - 1)] | None = None
    id: Annotated[int, msgspec.Meta(ge=-1, le=2**63 - 1)] | None = None
    guid: Annotated[str, msgspec.Meta(max_length=100)] | None = None
    deleted: bool | None = None
    max_id: int | None = None

    @classmethod
    def of(cls, given: Definition, **place: Any) -> Self:
        """The body for a definition."""
        return cls(given.text, given.format, list(given.references) or None, given.metadata, given.rule_set, **place)

    @property
    def definition(self) -> Definition:
        """The definition in this body."""
        format, references = self.schema_type or "AVRO", tuple(self.references or ())
        return Definition(format, self.schema, references, self.metadata, self.rule_set)


class ConfluentMaxId(msgspec.Struct, rename="camel"):
    """The highest id that was given or reserved."""

    max_id: Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)]


class ConfluentVerdict(msgspec.Struct, omit_defaults=True):
    """The result of a compatibility check."""

    is_compatible: bool
    messages: list[str] | None = None


class ConfluentConfig(msgspec.Struct, rename="camel"):
    """A compatibility mode."""

    compatibility_level: str


class ConfluentMode(msgspec.Struct):
    """READWRITE, READONLY, READONLY_OVERRIDE or IMPORT."""

    mode: str
