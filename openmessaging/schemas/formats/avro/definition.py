"""Checks an Avro definition, makes its names full and inlines its references.

fastavro accepts much that the specification forbids (repeated fields, nested unions, defaults of another type), and
clients in other languages could not parse such a schema once it was registered. Other registries hold some such
schemas. Those whose data can still be read are accepted with `flaws`.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.schemas.formats.limits import MAX_NAME, Budget, TooComplex, invalid, load_json, shortened

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAMED = ("record", "enum", "fixed")
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")

MAX_FIELDS = 100_000
"""Fields of a record, with those of the records in it."""

IGNORED = "x-ignored-"
"""The prefix that takes an invalid attribute out of effect."""

Type = dict[str, Any]


class Definition:
    """A valid Avro schema: `root` is its self-contained JSON, and `named` has its types by full name."""

    recursive = False
    """Whether a record may contain itself."""
    empty_item_width = 0
    """The number of values in an array item that takes no bytes, at most; 0 if all items take some."""

    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        self.named: dict[str, Type] = {}
        self.flaws: dict[str, OMSMessageFormatException] = {}
        self.namesakes: set[str] = set()
        """The named types that differ only in their namespace from another branch of a union."""
        self._references = {name: load_json(each, f"the reference {name}") for name, each in references.items()}
        self._importable: dict[str, tuple[Type, str]] = {}
        for document in self._references.values():
            self._index(document, "")
        self._sources: dict[str, Type] = {}
        self._unfinished: set[str] = set()
        self._widths: dict[str, int] = {}
        self._empty = {"null"}  # the types whose values take no bytes
        self.root = self._type(load_json(text), "", "$")
        self._check_defaults()

    def branches(self, node: Any) -> list[Type]:
        """The branches of a union, or the one type that is no union, each as an object with names looked up."""
        nodes = node if isinstance(node, list) else [node]
        return [self.named.get(each, {"type": each}) if isinstance(each, str) else each for each in nodes]

    def _index(self, node: Any, namespace: str) -> None:
        """Note the named types of a reference, so that each can be defined where it is first used."""
        if isinstance(node, list):
            for each in node:
                self._index(each, namespace)
        elif isinstance(node, dict):
            if node.get("type") in NAMED and node.keys() & {"fields", "symbols", "size"}:  # else a field
                name = _full_name(node, namespace, "a reference")
                self._importable[name] = node, namespace
                namespace = name.rpartition(".")[0]
            for key in ("type", "fields", "items", "values"):
                self._index(node.get(key), namespace)

    def _type(self, node: Any, namespace: str, path: str) -> Any:
        """Check one type of the schema, and return it with its names resolved."""
        match node:
            case str():
                return node if node in PRIMITIVES else self._look_up(node, namespace, path)
            case list():
                return self._union(node, namespace, path)
            case {"type": "array" | "map" as kind}:
                return self._collection(node, kind, namespace, path)
            case {"type": "record" | "error" | "enum" | "fixed"}:
                return self._define(node, namespace, path)
            case {"type": str(kind)}:
                node = dict(node)
                self._check_decimal(node, path)
                has_attributes = len(node) > 1
                if kind in PRIMITIVES and has_attributes:
                    return node
                return self._type(kind, namespace, path)

        raise invalid(f"{path}: {shortened(node)} is not an Avro type")

    def _union(self, node: list[Any], namespace: str, path: str) -> list[Any]:
        if any(isinstance(each, list) for each in node):
            raise invalid(f"{path}: a union directly contains a union", "Merge the two")

        union = [self._type(each, namespace, path) for each in node]
        _distinct(map(type_name, self.branches(union)), "branch", path)

        names = [each["name"] for each in self.branches(union) if each["type"] in NAMED]
        short_names = Counter(name.rpartition(".")[2] for name in names)
        self.namesakes.update(name for name in names if short_names[name.rpartition(".")[2]] > 1)
        return union

    def _collection(self, node: Any, kind: str, namespace: str, path: str) -> dict[str, Any]:
        """Check an array or a map."""
        key, step = ("items", "[]") if kind == "array" else ("values", ".*")
        if key not in node:
            raise invalid(f'{path}: the {kind} has no "{key}"')

        inner = self._type(node[key], namespace, path + step)
        if kind == "array" and _plain_name(inner) in self._empty:
            reason = f"{path}: the items take no bytes, so a tiny message could hold billions of them"
            self.flaws[f"empty items {path}"] = invalid(reason, 'Make the items a union, such as ["null"]')
            self.empty_item_width = max(self.empty_item_width, 1 + self._widths.get(_plain_name(inner), 0))

        return {**node, key: inner}

    def _look_up(self, name: str, namespace: str, path: str) -> Any:
        full = f"{namespace}.{name}" if namespace and "." not in name else name
        if full in self.named:
            self.recursive |= full in self._unfinished
            return full
        if full in self._importable:
            return self._define(*self._importable[full], path)
        raise invalid(f"{path}: the Avro type {full!r} is unknown", "Define it before its use, or add a reference")

    def _define(self, node: Type, namespace: str, path: str) -> Any:
        name = _full_name(node, namespace, path)
        self._name(name.rpartition(".")[2], path)  # namespaces with hyphens are widespread, and libraries accept them
        if node["name"] in PRIMITIVES:
            self.flaws[f"name {name}"] = invalid(f"{path}: {name} has the name of a primitive type", "Rename it")
        if name in self.named:
            if name in self._importable and self._sources[name] == node:
                self.recursive |= name in self._unfinished
                return name
            raise invalid(f"{path}: {name} is defined twice", "Use only its name the second time")
        self._sources[name] = node
        defined = self.named[name] = {**node, "name": name}
        if "." in name or not namespace:
            defined.pop("namespace", None)
        _check_aliases(node, path)
        match node:
            case {"type": "fixed", "size": int(size)} if size >= 0:
                if not size:
                    self._empty.add(name)
                self._check_decimal(defined, path)
            case {"type": "enum", "symbols": list(symbols)}:
                _distinct((self._name(each, path) for each in symbols), "symbol", path)
                if "default" in node and node["default"] not in symbols:
                    self._ignore(
                        defined, "default", name, f"the default {shortened(node['default'])} is not one of the symbols"
                    )
            case {"type": "record" | "error", "fields": list(fields)}:
                defined["type"] = "record"
                self._unfinished.add(name)
                defined["fields"] = [self._field(each, name.rpartition(".")[0], path) for each in fields]
                _distinct((each["name"] for each in fields), "field", path)
                self._finish(defined, path)
            case _:
                key = {"fixed": "size", "enum": "symbols"}.get(node["type"], "fields")
                raise invalid(f'{path}: {name} has no valid "{key}"')
        return defined

    def _finish(self, record: Type, path: str) -> None:
        """Note how much work a record is for a decoder, whatever the data."""
        name, parts = record["name"], [_plain_name(field["type"]) for field in record["fields"]]
        self._unfinished.remove(name)
        if name in parts:
            raise invalid(f"{path}: {name} always contains itself", 'Make that field a union with "null"')
        self._widths[name] = sum(1 + self._widths.get(part, 0) for part in parts)
        if self._widths[name] > MAX_FIELDS:
            raise invalid(f"{path}: {name} has more than {MAX_FIELDS} fields with the records in it", "Simplify it")
        if self._empty.issuperset(parts):
            self._empty.add(name)

    def _field(self, field: Any, namespace: str, path: str) -> Type:
        if not isinstance(field, dict) or not {"name", "type"} <= field.keys():
            raise invalid(f'{path}: the field {shortened(field)} needs a "name" and a "type"')
        path = f"{path}.{self._name(field['name'], path)}"
        _check_aliases(field, path)
        return {**field, "type": self._type(field["type"], namespace, path)}

    def _name(self, name: Any, path: str) -> str:
        if isinstance(name, str) and len(name) <= MAX_NAME and _NAME.fullmatch(name):
            return name
        step = f"Use up to {MAX_NAME} letters, digits and underscores, and start with no digit"
        flaw = invalid(f"{shortened(path, 800)}: {shortened(repr(name))} is not an Avro name", step)
        if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME:
            raise flaw
        self.flaws.setdefault(f"name {name}", flaw)
        return name

    def _check_decimal(self, node: Type, path: str) -> None:
        if node.get("logicalType") != "decimal":
            return
        precision, scale, most = node.get("precision"), node.get("scale", 0), 1000
        if node["type"] == "fixed":
            most = min(most, int(math.log10(2) * (8 * min(node["size"], most) - 1)))
        if not (
            isinstance(precision, int) and isinstance(scale, int) and 0 <= scale <= precision <= most and precision
        ):
            reason = f'a decimal needs a "precision" from 1 to {most} and a "scale" from 0 to the precision'
            self._ignore(node, "logicalType", path, reason, key=f"decimal {shortened((precision, scale))}")

    def _ignore(self, node: Type, attribute: str, path: str, reason: str, key: str = "") -> None:
        node[IGNORED + attribute] = node.pop(attribute)
        self.flaws.setdefault(key or f"{path}: {reason}", invalid(f"{path}: {reason}"))

    def _check_defaults(self) -> None:
        budget = Budget()
        for name, node in self.named.items():
            for field in node["fields"] if node["type"] == "record" else ():
                try:
                    if "default" not in field or self._allows(field["type"], field["default"], budget):
                        continue
                except TooComplex:
                    raise invalid("the defaults are too complex to check", "Simplify them") from None
                if field["default"] == "null" and isinstance(field["type"], list) and "null" in field["type"]:
                    field |= {"default": None, IGNORED + "default": "null"}  # a common slip, with one meaning
                else:
                    reason = f"the default {shortened(field['default'])} is not of its type"
                    self._ignore(field, "default", f"{name}.{field['name']}", reason)

    def _allows(self, node: Any, default: Any, budget: Budget) -> bool:
        branches = self.branches(node)
        budget.spend(len(branches))
        return any(self._is_default(branch, default, budget) for branch in branches)

    def _is_default(self, node: Type, default: Any, budget: Budget) -> bool:
        """Whether a JSON value is a valid default for a type that is no union."""
        match node["type"], default:
            case kind, bool():
                return bool(kind == "boolean")
            case ("null", None) | ("string", str()):
                return True
            case "float" | "double", int() | float() | "NaN" | "Infinity" | "-Infinity":
                return True
            case "int" | "long" as kind, int():
                return bool(max(default, ~default).bit_length() < (32 if kind == "int" else 64))
            case "bytes" | "fixed" as kind, str():
                return bool(max(default, default="") <= "\xff" and (kind == "bytes" or len(default) == node["size"]))
            case "enum", str():
                budget.spend(len(node["symbols"]) // 100)
                return default in node["symbols"]
            case "array", list():
                return all(self._allows(node["items"], each, budget) for each in default)
            case "map", dict():
                return all(self._allows(node["values"], each, budget) for each in default.values())
            case "record", dict():
                given = ((each["type"], default.get(each["name"], each.get("default", ...))) for each in node["fields"])
                return all(self._allows(kind, value, budget) for kind, value in given)
        return False


def type_name(node: Type) -> str:
    """The full name of a named type, else its kind."""
    return str(node["name"] if node["type"] in NAMED else node["type"])


def rewritten(node: Any, change: Callable[[Type], Type]) -> Any:
    """A copy of a type in which `change` has replaced each type and field that is an object, the inner ones first."""
    if isinstance(node, list):
        return [rewritten(each, change) for each in node]
    if not isinstance(node, dict):
        return node
    parts = node.keys() & {"type", "fields", "items", "values"}
    return change(node | {key: rewritten(node[key], change) for key in parts})


def _plain_name(node: Any) -> str:
    """The name of a primitive or named type; empty for the others, whose kind may also be a record's name."""
    if isinstance(node, str):
        return node
    return "" if isinstance(node, list) or node["type"] in ("array", "map") else type_name(node)


def _full_name(node: Type, namespace: str, path: str) -> str:
    name, namespace = node.get("name"), node.get("namespace", namespace)
    if not isinstance(name, str) or not name or (name in PRIMITIVES and not namespace):
        raise invalid(f'{path}: the {node["type"]} needs a "name" that is not that of a primitive type')
    full = f"{namespace}.{name}" if namespace and "." not in name else name
    if len(full) > MAX_NAME:
        raise invalid(f"{path}: {shortened(full)} has more than {MAX_NAME} characters", "Shorten it")
    return full


def _distinct(names: Iterable[str], what: str, path: str) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise invalid(f"{path}: the {what} {name} appears {count} times")


def _check_aliases(node: Type, path: str) -> None:
    aliases = node.get("aliases", [])
    if not isinstance(aliases, list) or not all(isinstance(each, str) for each in aliases):
        raise invalid(f'{path}: "aliases" is not a list of names')
