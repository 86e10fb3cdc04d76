"""The declarations of spec/operations.json as Python objects, for the generators of clients."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

CLIENTS = Path(__file__).resolve().parent.parent
FILE = CLIENTS.parent / "spec" / "operations.json"


@dataclass(frozen=True)
class Type:
    """A type. `name` is a scalar's, a structure's or an enumeration's; `of` has the types that others consist of."""

    kind: Literal["scalar", "named", "list", "tuple", "map", "optional", "one_of"]
    name: str = ""
    of: tuple[Type, ...] = ()


@dataclass(frozen=True)
class Field:
    """A field of a structure, or an argument of an operation. `default` counts only if it is not `required`."""

    name: str
    type: Type
    required: bool
    default: Any
    doc: str


@dataclass(frozen=True)
class Structure:
    """A structure. `tag` is the entry that tells it from the other members of a `one_of`."""

    name: str
    doc: str
    encoding: Literal["array", "map"]
    fields: tuple[Field, ...]
    tag: tuple[str, str] | None


@dataclass(frozen=True)
class Enumeration:
    """A named set of texts. A later server may send others."""

    name: str
    doc: str
    values: tuple[str, ...]


@dataclass(frozen=True)
class Operation:
    """An operation of the frame CALL. `done_before` is the code and field of the error that a repeat gets."""

    name: str
    doc: str
    scope: str
    capability: str | None
    arguments: tuple[Field, ...]
    result: Type
    repeatable: bool
    done_before: tuple[int, str | None] | None


def _type(declared: Any) -> Type:
    if isinstance(declared, str):
        return Type("named" if declared[0].isupper() else "scalar", declared)
    ((kind, of),) = declared.items()
    if kind == "enum":
        return Type("scalar", "str")
    if kind == "list":
        return Type("list", of=(_type(of),))
    if kind == "one_of" and "nil" in of:
        rest = [each for each in of if each != "nil"]
        return Type("optional", of=(_type(rest[0] if len(rest) == 1 else {"one_of": rest}),))
    return Type(kind, of=tuple(map(_type, of)))


def _fields(declared: list[dict[str, Any]]) -> tuple[Field, ...]:
    return tuple(
        Field(each["name"], _type(each["type"]), "default" not in each, each.get("default"), each.get("doc", ""))
        for each in declared
    )


DOCUMENT: dict[str, Any] = json.loads(FILE.read_text(encoding="utf-8"))
"""spec/operations.json as it is parsed. Generators read its frames, constants and errors from here."""
STRUCTURES = {
    name: Structure(
        name,
        each.get("doc", ""),
        each["encoding"],
        _fields(each["fields"]),
        next(iter(each.get("tag", {}).items()), None),
    )
    for name, each in DOCUMENT["types"].items()
    if "fields" in each
}
ENUMERATIONS = {
    name: Enumeration(name, each.get("doc", ""), tuple(each["values"]))
    for name, each in DOCUMENT["types"].items()
    if "values" in each
}
OPERATIONS = {
    name: Operation(
        name,
        each.get("doc", ""),
        each["scope"],
        each["capability"],
        _fields(each["arguments"]),
        _type(each["result"]),
        each["repeatable"],
        each["done_before"] and (each["done_before"]["code"], each["done_before"]["field"]),
    )
    for name, each in DOCUMENT["operations"].items()
}


def write(files: Mapping[str, str]) -> None:
    """Write generated files, named from `clients/`. With --check, fail instead if one is out of date."""
    for name, text in files.items():
        path = CLIENTS / name
        if path.exists() and path.read_text(encoding="utf-8") == text:
            continue
        if "--check" in sys.argv[1:]:
            sys.exit(f"clients/{name} is out of date: run make format")
        path.write_text(text, encoding="utf-8")
