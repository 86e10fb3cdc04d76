"""The JSON Schema of pipeline files, with the settings of every installed type, for completion in editors."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.connectors import plugins
from openmessaging.connectors.pipeline import NAME, Batch, Errors, Kind, Tasks
from openmessaging.connectors.pipeline.cases import Case
from openmessaging.connectors.validation import InvalidPipeline

_TEXT = {"type": "string"}
_REFERENCE = {"type": "string", "pattern": r"\$\{"}


def pipeline_schema() -> dict[str, Any]:
    """The schema of a whole file. Types whose libraries are missing take any settings."""
    name = {"anyOf": [{"type": "string", "pattern": f"^{NAME}$"}, _REFERENCE]}
    sink = {"$ref": "#/$defs/sink"}
    transforms = {"type": ["array", "null"], "items": {"$ref": "#/$defs/transform"}}
    common: dict[Kind, dict[str, Any]] = {
        "source": {},
        "transform": {"when": _TEXT},
        "sink": {"when": _TEXT, "batch": _schema(Batch), "transforms": transforms, "fallback": sink},
        "converter": {},
    }
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "OpenMessaging pipeline",
        "type": "object",
        "properties": {
            "name": name,
            "source": {"$ref": "#/$defs/source"},
            "transforms": transforms,
            "queue": {"type": ["string", "array"], "items": _TEXT, "minItems": 1},
            "converter": {"$ref": "#/$defs/converter"},
            "sink": sink,
            "sinks": {"type": "object", "propertyNames": name, "additionalProperties": sink},
            "errors": _schema(Errors),
            "tasks": _schema(Tasks),
            "tests": _schema(list[Case] | None),
            "directory": _TEXT,
        },
        "patternProperties": {r"^(x-|\$schema$)": {}},
        "additionalProperties": False,
        "anyOf": [{"required": [key]} for key in ("source", "sink", "sinks")],
        "not": {"required": ["sink", "sinks"]},
        "$defs": {kind: _step_schema(kind, keys) for kind, keys in common.items()},
    }


def settings_schema(plugin: plugins.Plugin) -> dict[str, Any]:
    """The schema of a plugin's settings. A secret is marked `writeOnly`."""
    properties = {}
    for name, setting in plugin.settings.items():
        schema = properties[name] = _schema(setting.annotation) | {"description": setting.doc}
        if setting.secret:
            schema["writeOnly"] = True
        elif setting.default is not None:
            with suppress(TypeError):  # a default that a file could not hold
                schema["default"] = msgspec.json.decode(msgspec.json.encode(setting.default))
    return {
        "description": plugin.summary,
        "type": "object",
        "properties": properties,
        "required": [name for name, setting in plugin.settings.items() if setting.required],
        "additionalProperties": plugin.takes_any_setting,
    }


def _step_schema(kind: Kind, common: dict[str, Any]) -> dict[str, Any]:
    names = plugins.names(kind)
    types = [{"enum": names}, {"type": "string", "pattern": ":"}, _REFERENCE]
    cases = []
    for name in names:
        with suppress(InvalidPipeline):
            schema = settings_schema(plugins.find(kind, name))
            schema["properties"] |= dict.fromkeys(("type", *common), True)
            cases.append({"if": {"properties": {"type": {"const": name}}, "required": ["type"]}, "then": schema})
    properties = {"type": {"anyOf": [*types, {"type": "null"}] if "null" in names else types}, **common}
    mapping = {"type": "object", "required": ["type"], "properties": properties, "allOf": cases}
    return {"if": _TEXT, "then": {"anyOf": types}, "else": mapping}


def _schema(annotation: Any) -> dict[str, Any]:
    try:
        (schema,), definitions = msgspec.json.schema_components([annotation], ref_template="{name}")
    except TypeError:  # a type that msgspec does not know
        return {}
    return dict(_inline(schema, definitions))


def _inline(part: Any, definitions: dict[str, Any]) -> Any:
    """A schema without `$ref`, in which a reference may stand for any single value. Recursion ends in `{}`."""
    if isinstance(part, list):
        return [_inline(each, definitions) for each in part]
    if not isinstance(part, dict):
        return part
    if "$ref" in part:
        return _inline(definitions[part["$ref"]], definitions | {part["$ref"]: {}})
    if "enum" in part or part.get("type") in ("integer", "number", "boolean"):
        return {"anyOf": [part, _REFERENCE]}
    return {key: _inline(value, definitions) for key, value in part.items()}
