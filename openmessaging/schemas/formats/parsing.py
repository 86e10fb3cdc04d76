"""Makes a schema from a definition or a Python type, importing the module of its format."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from openmessaging.model.errors import OMSUnsupportException, unsupported
from openmessaging.schemas.formats.limits import check_size, invalid
from openmessaging.schemas.formats.schema import Schema

FORMATS = ("AVRO", "JSON", "PROTOBUF")


def parse(format: str, definition: str, references: Mapping[str, str] | None = None, *, strict: bool = True) -> Schema:
    """Parse a schema. Raises OMSMessageFormatException if it is invalid or beyond the limits.

    Args:
        format: one of `FORMATS` in either case, or OpenSchema's `PB`.
        definition: the schema's text. For Protobuf it may also be a FileDescriptorProto in base64.
        references: the definitions that it uses, directly or not, by Avro type name, `$ref` or import path.
        strict: whether to refuse `Schema.flaws` too, which old schemas of other registries have.
    """
    references = references or {}
    check_size(definition, references)
    try:
        schema = _schema_class(format)(definition, references)
    except RecursionError:
        raise invalid("the definition and its references are nested too deeply", "Flatten them") from None
    except ModuleNotFoundError as cause:
        raise _not_installed(format, cause) from cause
    if strict and schema.flaws:
        raise next(iter(schema.flaws.values()))
    return schema


def schema_of(kind: Any) -> Schema:
    """The JSON Schema of a dataclass, msgspec Struct, TypedDict, Pydantic model or other type of the JSON codec.

    Raises OMSMessageFormatException if the codec cannot decode the type.
    """
    try:
        from openmessaging.schemas.formats.json_schema.python_types import describe
    except ModuleNotFoundError as cause:
        raise _not_installed("JSON", cause) from cause
    try:
        if kind in (bytes, str):
            raise TypeError("such a body is not JSON")
        definition = json.dumps(describe(kind), indent=2)
    except (TypeError, NameError) as cause:
        name = getattr(kind, "__name__", kind)
        raise invalid(f"{name} has no JSON Schema: {cause}", "Use types that the JSON codec decodes") from None
    return parse("JSON", definition)


def _not_installed(format: str, cause: ModuleNotFoundError) -> OMSUnsupportException:
    step = 'Install it: pip install "openmessaging[schemas]"'
    return unsupported(f"the format {format} without the package {cause.name}", next_step=step)


def _schema_class(format: str) -> Callable[[str, Mapping[str, str]], Schema]:
    match format.upper():
        case "AVRO":
            from openmessaging.schemas.formats.avro.schema import AvroSchema

            return AvroSchema
        case "JSON":
            from openmessaging.schemas.formats.json_schema.schema import JsonSchema

            return JsonSchema
        case "PROTOBUF" | "PB":
            from openmessaging.schemas.formats.protobuf.schema import ProtobufSchema

            return ProtobufSchema
    raise invalid(f"{format!r} is not a schema format", f"Use one of {', '.join(FORMATS)}")
