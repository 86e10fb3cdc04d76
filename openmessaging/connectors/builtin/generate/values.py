"""Random values for a JSON Schema: built from its keywords, and drawn again until the validator accepts one."""

from __future__ import annotations

import copy
import math
from collections.abc import Callable
from datetime import datetime, timedelta
from fractions import Fraction
from random import Random
from typing import Any, NoReturn
from uuid import UUID

import jsonschema_rs
from referencing import Registry
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT202012

from openmessaging.connectors.builtin.generate.patterns import matching
from openmessaging.connectors.interface import ConnectException

_ATTEMPTS = 1000
_DEPTH = 5
"""The nesting below which only what is required is made, so that recursive schemas end."""
_IMPLIED = {"properties": "object", "required": "object", "items": "array", "minimum": "number", "maximum": "number"}


def _word(random: Random, length: int = 6) -> str:
    return "".join(random.choice("aeiou" if index % 2 else "bdfgklmnprstvz") for index in range(length))


def _moment(random: Random) -> str:
    return f"{(datetime(2025, 1, 1) + timedelta(seconds=random.randrange(365 * 86400))).isoformat()}Z"


_FORMATS: dict[str, Callable[[Random], str]] = {
    "date-time": _moment,
    "date": lambda random: _moment(random)[:10],
    "time": lambda random: _moment(random)[11:],
    "duration": lambda random: f"PT{random.randrange(3600)}S",
    "email": lambda random: f"{_word(random)}@example.com",
    "hostname": lambda random: f"{_word(random)}.example.com",
    "uri": lambda random: f"https://example.com/{_word(random)}",
    "ipv4": lambda random: f"192.0.2.{random.randrange(1, 255)}",
    "ipv6": lambda random: f"2001:db8::{random.randrange(1, 1 << 16):x}",
    "uuid": lambda random: str(UUID(int=random.getrandbits(128), version=4)),
}


def _refuse(_uri: str) -> NoReturn:
    """Stands in for the validator's download of a schema that is referred to."""
    raise ValueError("external references are not fetched. Add it to `$defs`")


def _path(keys: list[str | int]) -> str:
    return ".".join(map(str, ["$", *keys]))


class Values:
    """A numbered series of values that satisfy a schema. Raises ConnectException for a schema that cannot be met."""

    def __init__(self, schema: dict[str, Any], seed: int) -> None:
        try:
            self._validator = jsonschema_rs.validator_for(schema, validate_formats=True, retriever=_refuse)
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            place, reason = _path(getattr(error, "instance_path", [])), str(error).partition("\n")[0]
            raise ConnectException(f"`schema` is not a JSON Schema at {place}: {reason}") from None
        registry: Registry[Any] = Registry()
        self._resolver = registry.resolver_with_root(DRAFT202012.create_resource(schema))
        self._schema, self._seed, self._random = schema, seed, Random()  # noqa: S311

    def make(self, number: int) -> Any:
        """The value with this number."""
        self._random.seed(f"{self._seed} {number}")
        try:
            for _ in range(_ATTEMPTS):
                value = self._value(self._schema, 0)
                if (fault := next(self._validator.iter_errors(value), None)) is None:
                    return value
        except Unresolvable as error:
            raise ConnectException(f"`schema` refers to {error.ref}, which is not in it. Add it to `$defs`") from None
        except RecursionError:
            raise ConnectException("`schema` has an endless recursion. Make the recursion optional") from None
        assert fault is not None
        raise ConnectException(
            f"Found no value for {_path(fault.instance_path)}: {fault.message[:200]}. "
            "Loosen `schema` there, or give it `examples`"
        )

    def _flatten(self, schema: Any) -> dict[str, Any]:
        """A schema merged with those that it refers to, and with one of each set of alternatives."""
        flat = dict(schema) if isinstance(schema, dict) else {}
        parts = [self._random.choice(flat.pop(name)) for name in ("anyOf", "oneOf") if name in flat]
        parts += flat.pop("allOf", [])
        if "$ref" in flat:
            parts.append(self._resolver.lookup(flat.pop("$ref")).contents)
        if (condition := flat.pop("if", None)) is not None:
            parts += self._random.choice([[condition, flat.get("then")], [flat.get("else")]])
        for part in parts:
            for name, value in self._flatten(part).items():
                if name not in flat:
                    flat[name] = value
                elif name == "properties":
                    flat[name] = {key: {"allOf": [flat[name].get(key), value.get(key)]} for key in flat[name] | value}
                elif name == "required":
                    flat[name] = flat[name] + value
                elif name.startswith(("min", "max")):
                    flat[name] = (max if name.startswith("min") else min)(flat[name], value)
        return flat

    def _value(self, schema: Any, depth: int) -> Any:
        schema, random = self._flatten(schema), self._random
        if choices := [schema["const"]] if "const" in schema else schema.get("enum") or schema.get("examples"):
            return copy.deepcopy(random.choice(choices))
        kind = schema.get("type") or next((kind for name, kind in _IMPLIED.items() if name in schema), "string")
        match random.choice(kind) if isinstance(kind, list) else kind:
            case "object":
                return self._object(schema, depth + 1)
            case "array":
                return self._array(schema, depth + 1)
            case "string":
                return self._string(schema)
            case "integer" | "number" as kind:
                return self._number(schema, whole=kind == "integer")
            case "boolean":
                return random.random() < 0.5
        return None

    def _object(self, schema: dict[str, Any], depth: int) -> dict[str, Any]:
        random, required = self._random, schema.get("required", [])
        other = schema.get("additionalProperties")
        share = 0 if depth > _DEPTH else 0.8 if schema.keys() & {"required", "maxProperties", "not"} else 1
        parts = {
            name: part
            for name, part in schema.get("properties", {}).items()
            if name in required or (part is not False and random.random() < share)
        }
        parts |= {name: other for name in required if name not in parts}
        if share:
            parts |= {matching(name, random, 6): part for name, part in schema.get("patternProperties", {}).items()}
        for _ in range(schema.get("minProperties", int(bool(share and other))) - len(parts)):
            parts[str(self._value(schema.get("propertyNames"), depth))] = other
        return {name: self._value(part, depth) for name, part in parts.items()}

    def _array(self, schema: dict[str, Any], depth: int) -> list[Any]:
        first, rest = schema.get("prefixItems", []), schema.get("items", "prefixItems" not in schema)
        if isinstance(rest, list):  # before draft 2020-12
            first, rest = rest, schema.get("additionalItems", False)
        if "contains" in schema:
            first = first + [{"allOf": [schema["contains"], rest]}] * schema.get("minContains", 1)
        length = max(schema.get("minItems", 0), len(first))
        if rest is not False and depth <= _DEPTH:
            length += self._random.randrange(4)
        items: list[Any] = []
        for index in range(int(min(length, schema.get("maxItems", length)))):
            for _ in range(20):
                item = self._value(first[index] if index < len(first) else rest, depth)
                if not schema.get("uniqueItems") or item not in items:
                    items.append(item)
                    break
        return items

    def _string(self, schema: dict[str, Any]) -> str:
        low = int(schema.get("minLength", min(4, schema.get("maxLength", 4))))
        high = int(min(low + 8, schema.get("maxLength", low + 8)))
        if "pattern" in schema:
            return matching(schema["pattern"], self._random, high)
        if schema.get("format") in _FORMATS:
            return _FORMATS[schema["format"]](self._random)
        return _word(self._random, self._random.randint(low, max(low, high)))

    def _number(self, schema: dict[str, Any], *, whole: bool) -> float:
        def bounds(*names: str) -> list[Fraction]:
            return [Fraction(str(schema[name])) for name in names if type(schema.get(name)) in (int, float)]

        step = Fraction(str(schema.get("multipleOf", 1 if whole else 0.01)))
        span = 1000 * max(step, Fraction(1))
        highs = bounds("maximum", "exclusiveMaximum")
        low = max(bounds("minimum", "exclusiveMinimum") or [high - span for high in highs if high <= 0] or [Fraction()])
        high = min(highs, default=low + span)
        if whole:
            step = Fraction(step.numerator)
        elif "multipleOf" not in schema and high - low < 1:
            return self._random.uniform(float(low), float(high))
        first = math.ceil(low / step)
        value = step * self._random.randint(first, max(first, math.floor(high / step)))
        return int(value) if whole else float(value)
