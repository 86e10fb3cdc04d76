"""Turns the types of routes into JSON schemas, in the forms that client generators understand."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from typing import Any

import msgspec

from openmessaging.server.http.openapi.docstrings import field_docstrings
from openmessaging.server.http.problem import Problem
from openmessaging.server.http.protocol.body_types import aliases_of, fields_of, structs_in
from openmessaging.server.http.protocol.router import Route

Schema = dict[str, Any]
_COMPONENTS = "#/components/schemas/"
_NULL = {"type": "null"}
_INT32_MAX = 2**31 - 1
_PUBLIC_NAMES = {
    "BulkResult": "BulkJobResult",
    "Explanation": "RouteExplanation",
    "Finding": "ClusterFinding",
    "GroupView": "GroupInfo",
    "Holder": "DiskHolder",
    "PipelineView": "PipelineStatus",
    "QueueView": "QueueInfo",
    "Reference": "SchemaReference",
    "Sample": "RateSample",
    "Series": "RateSeries",
    "TaskView": "PipelineTask",
    "Verdict": "OperatorVerdict",
    "WorkerList": "PipelineWorkerList",
    "WorkerView": "PipelineWorker",
}
"""Schema names for classes whose own are clear only within their modules. Other classes just lose the suffix `View`."""


class Schemas:
    """The schemas of some routes' bodies. They refer to `components`, which has one schema for each struct."""

    def __init__(self, routes: list[Route]) -> None:
        requests = _flatten(each for route in routes for each in (route.input, *route.media.values()))
        responses = _flatten(each for route in routes for each in (route.answer, *route.answer_media.values()))
        in_requests = structs_in(requests)
        checked = structs_in(route.input for route in routes if not route.input_as_dict)

        self.components: dict[str, Schema] = {}
        for struct in structs_in([Problem, *requests, *responses]):
            name = _public_name(struct.__name__)
            assert name not in self.components, f"two schemas are named {name}"
            self.components[name] = _component(struct, in_request=struct in in_requests)
            if struct in checked or struct.__struct_config__.forbid_unknown_fields:
                self.components[name] |= _only_known_names(struct)

    def of(self, body_type: Any) -> Schema:
        """Return the schema of a type. A tuple stands for one of several types, and bytes for any content."""
        if isinstance(body_type, tuple):
            return {"anyOf": [self.of(each) for each in body_type]}
        if body_type is bytes:
            return {"type": "string", "format": "binary"}

        [schema], _ = msgspec.json.schema_components([body_type])
        return _exact(schema)

    def merged(self, name: str, structs: tuple[type, ...]) -> Schema:
        """Add a component that has the fields of all of `structs`, and return a reference to it.

        A response that has several forms needs this, because Java's client reads any union as its first member.
        """
        names = [_public_name(struct.__name__) for struct in structs]
        properties: Schema = {}
        for each in names:
            for field, schema in self.components[each]["properties"].items():
                properties.setdefault(field, schema)

        description = f"Has the fields of one of these, depending on the request: {', '.join(names)}."
        self.components[name] = {"description": description, "type": "object", "properties": properties}
        return {"$ref": _COMPONENTS + name}


def query_parameters(query: type[msgspec.Struct]) -> list[Schema]:
    """Describe each field of a struct as a query parameter."""
    parameters = []
    for name, schema in _properties(query).items():
        description = schema.pop("description", "")
        if isinstance(schema.get("type"), list):  # A query has no null.
            schema["type"] = schema["type"][0]
        if "enum" in schema:
            schema["enum"] = [value for value in schema["enum"] if value is not None]

        required = fields_of(query)[name].required
        parameters.append(
            {"name": name, "in": "query", "required": required, "description": description, "schema": schema}
        )
    return parameters


def _flatten(types: Iterable[Any]) -> list[Any]:
    flat: list[Any] = []
    for each in types:
        flat += each if isinstance(each, tuple) else [each]
    return flat


def _public_name(class_name: str) -> str:
    return _PUBLIC_NAMES.get(class_name, class_name.removesuffix("View"))


def _component(struct: type[msgspec.Struct], *, in_request: bool) -> Schema:
    properties = _properties(struct)
    required = [name for name, field in fields_of(struct).items() if field.required]

    for name, schema in properties.items():
        # With the keyword `default`, openapi-typescript makes a member required and Java's client always sends it.
        default = schema.pop("default", None)
        can_be_absent = in_request or struct.__struct_config__.omit_defaults
        if can_be_absent and default not in (None, "", [], {}) and not isinstance(default, dict):
            shown = msgspec.json.encode(default).decode().strip('"')
            schema["description"] = f"{schema.get('description', '')} Default: `{shown}`.".lstrip()

        if in_request and name not in required:
            properties[name] = _nullable(schema)

    docstring = inspect.cleandoc(struct.__doc__ or "")
    description = docstring.partition("\n\n```python")[0]  # An example in Python is of no use over HTTP.
    return {"description": description, "type": "object", "properties": properties, "required": required}


def _only_known_names(struct: type[msgspec.Struct]) -> Schema:
    """Return the keyword that limits an object to the names that `decode_body` accepts.

    An alias is not a property, because Java would give both spellings one identifier. Nor is it a pattern, whose type
    openapi-typescript would demand of every member.
    """
    if aliases := aliases_of(struct):
        return {"propertyNames": {"enum": [*fields_of(struct), *aliases]}}
    return {"additionalProperties": False}


def _properties(struct: type[msgspec.Struct]) -> dict[str, Schema]:
    """Return the schemas of a struct's fields. Each is described by its docstring, or else by its type's `Meta`."""
    _, components = msgspec.json.schema_components([struct])
    docstrings = field_docstrings(struct)

    properties = {}
    for name, field in fields_of(struct).items():
        schema = _exact(components[struct.__name__]["properties"][name])
        if field.name in docstrings:
            schema["description"] = re.sub(r"\bNone\b", "`null`", docstrings[field.name])
        if field.default is None:
            del schema["default"]
        properties[name] = schema
    return properties


def _exact(original: Schema) -> Schema:
    """Spell out what msgspec's schema leaves to be inferred, since generators guess wrong."""
    if "anyOf" in original:
        return _exact_union(original)

    schema = dict(original)
    kind = schema.get("type")
    if "$ref" in schema:
        schema["$ref"] = _COMPONENTS + _public_name(schema["$ref"].rpartition("/")[2])
    elif "enum" in schema:
        schema["type"] = "string"
    elif kind == "integer":
        is_small = "maximum" in schema and schema["maximum"] <= _INT32_MAX
        schema["format"] = "int32" if is_small else "int64"
    elif kind == "number":
        schema["format"] = "double"
    elif schema.get("contentEncoding") == "base64":
        schema["format"] = "byte"
    elif kind == "object":
        schema["additionalProperties"] = _exact(schema.get("additionalProperties", {})) or True
    elif "prefixItems" in schema:
        first, *others = schema.pop("prefixItems")
        assert all(other == first for other in others), "generators have no tuples of mixed types"
        schema["items"] = _exact(first)
    elif kind == "array":
        schema["items"] = _exact(schema.get("items", {}))
    return schema


def _exact_union(union: Schema) -> Schema:
    options = [_exact(option) for option in union["anyOf"] if option != _NULL]
    schema = options[0] if len(options) == 1 else {"anyOf": options}
    schema |= {keyword: value for keyword, value in union.items() if keyword != "anyOf"}
    return _nullable(schema) if _NULL in union["anyOf"] else schema


def _nullable(original: Schema) -> Schema:
    """Return a schema that also allows null."""
    schema = dict(original)
    if "$ref" in schema:
        schema["anyOf"] = [{"$ref": schema.pop("$ref")}, _NULL]
    elif "anyOf" in schema and _NULL not in schema["anyOf"]:
        schema["anyOf"] = [*schema["anyOf"], _NULL]
    elif isinstance(schema.get("type"), str):
        schema["type"] = [schema["type"], "null"]
        if "enum" in schema:
            schema["enum"] = [*schema["enum"], None]
    return schema
