"""Writes spec/operations.json from the code: the frames, operations, types and errors of the native protocol.

With --check: fails if the file is not what would be written. spec/README.md says how to read it.
"""

import inspect
import json
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from docstrings import attribute_docs
from msgspec import inspect as info

from openmessaging.model import error_codes, errors, spi
from openmessaging.model.driver import rpc
from openmessaging.model.driver.settings import QueueConfig
from openmessaging.wire import bodies, operations
from openmessaging.wire.frames import KIND_NAMES

FILE = Path(__file__).parent.parent / "spec" / "operations.json"
WIDTH = 160
SCALARS = {
    info.NoneType: "nil",
    info.BoolType: "bool",
    info.IntType: "int",
    info.FloatType: "float",
    info.StrType: "str",
    info.BytesType: "bytes",
    info.MemoryViewType: "bytes",
    info.AnyType: "any",
    info.RawType: "any",
}
SCOPES = {
    "store": operations.OPERATIONS,
    "connection": operations.CONNECTION_OPERATIONS,
    "cluster": operations.CLUSTER_OPERATIONS,
    "jobs": operations.JOB_OPERATIONS,
    "job_store": operations.JOB_STORE_OPERATIONS,
}


def doc(text: str | None) -> dict[str, str]:
    """The entry `doc`: a docstring's first paragraph, with the protocol's words for Python's."""
    first = " ".join(inspect.cleandoc(text or "").partition("\n\n")[0].split())
    first = re.sub(r"\b(True|False)\b", lambda word: word[0].lower(), re.sub(r"\bNone\b", "nil", first))
    return {"doc": first} if first else {}


class Types:
    """Describes types, and collects those that have a name."""

    def __init__(self) -> None:
        self.named: dict[str, Any] = {}
        self._classes: dict[str, type] = {}

    def of(self, kind: info.Type) -> Any:
        """A type as operations.json writes it."""
        match kind:
            case info.StructType() | info.EnumType():
                return self._name(kind)
            case info.UnionType():
                return {"one_of": sorted(map(self.of, kind.types), key=lambda each: each == "nil")}
            case info.LiteralType():
                return {"enum": list(kind.values)}
            case info.ListType() | info.VarTupleType():
                return {"list": self.of(kind.item_type)}
            case info.TupleType():
                return {"tuple": list(map(self.of, kind.item_types))}
            case info.DictType():
                return {"map": [self.of(kind.key_type), self.of(kind.value_type)]}
        return SCALARS[type(kind)]

    def fields(self, fields: Iterable[info.Field], docs: dict[str, str]) -> list[dict[str, Any]]:
        """The fields of a structure, or the arguments of an operation."""
        return [
            {"name": each.encode_name, "type": self.of(each.type), **default(each), **doc(docs.get(each.name))}
            for each in fields
        ]

    def _name(self, kind: info.StructType | info.EnumType) -> str:
        name = kind.cls.__name__
        assert self._classes.setdefault(name, kind.cls) is kind.cls, f"two types are named {name}"
        if name not in self.named:
            described = self.named[name] = dict[str, Any](doc(kind.cls.__doc__))  # at once: a type may contain itself
            if isinstance(kind, info.EnumType):
                described["values"] = [each.value for each in kind.cls]
            else:
                described["encoding"] = "array" if kind.array_like else "map"
                if kind.tag_field:
                    described["tag"] = {kind.tag_field: kind.tag}
                described["fields"] = self.fields(kind.fields, attribute_docs(kind.cls))
        return name


def default(field: info.Field) -> dict[str, Any]:
    """The entry `default`, if a field has one. Bytes can only be empty, and are written as an empty text."""
    if field.required:
        return {}
    value = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    return {"default": msgspec.to_builtins(value)}


def capability(name: str) -> str | None:
    """The capability of the protocol that declares an operation; its docstring names it in brackets."""
    owner = next((each for each in (*spi.Driver.__mro__, rpc.Mailboxes) if name in vars(each)), None)
    named = re.search(r"\(([A-Z_]+)\)", owner.__doc__ or "") if owner else None
    return spi.Capability[named[1]].value if named else None


def operation(name: str, scope: str, types: Types) -> dict[str, Any]:
    """The entry of one operation."""
    declared, codec = SCOPES[scope][name], operations.OperationCodec(name)
    arguments = info.type_info(codec.arguments_type)
    assert isinstance(arguments, info.StructType)
    before = declared.done_before
    return {
        **doc(codec.method.__doc__),
        "scope": scope,
        "capability": capability(name) if scope == "store" else None,
        "arguments": types.fields(arguments.fields, {}),
        "result": types.of(info.type_info(codec.result_type)),
        "errors": list(declared.errors),
        "writes": declared.writes,
        "repeatable": declared.repeatable,
        "done_before": before and {"code": before[0], "field": before[1]},
    }


def error_entries() -> dict[str, Any]:
    """Codes, kinds, and the rules for the kind of an error that states none."""
    samples = {code.name: errors.error(code, "") for code in errors.Code}
    meanings = attribute_docs(errors.ErrorKind)
    return {
        "codes": {
            name: {"code": e.code, "class": type(e).__name__, "retryable": e.retryable, "indefinite": e.indefinite}
            for name, e in samples.items()
        },
        "kinds": {kind.value: doc(meanings[kind.name]) for kind in errors.ErrorKind},
        "implied_kinds": [
            *({"code": code, "field": name, "kind": kind} for (code, name), kind in error_codes.KIND_BY_FIELD.items()),
            *({"code": code, "class": name, "kind": kind} for (code, name), kind in error_codes.KIND_BY_CLASS.items()),
            *({"code": code, "kind": kind} for code, kind in sorted(error_codes.KIND_BY_CODE.items())),
        ],
    }


def document() -> dict[str, Any]:
    """The content of operations.json."""
    types = Types()
    body_types = {kind: types.of(info.type_info(body)) for kind, body in bodies.BODIES.items()}
    described = {name: operation(name, scope, types) for scope, table in SCOPES.items() for name in table}
    for unreferenced in (QueueConfig, spi.Capability):
        types.of(info.type_info(unreferenced))
    return {
        "protocol_version": bodies.VERSION,
        "frames": {name: {"kind": kind, "body": body_types.get(kind)} for kind, name in KIND_NAMES.items()},
        "operations": described,
        "common_errors": list(operations.COMMON_ERRORS),
        "types": dict(sorted(types.named.items())),
        "constants": {
            "Verb": {verb.name: verb.value for verb in bodies.Verb},
            "RpcKind": {name: value for name, value in vars(rpc.RpcKind).items() if name.isupper()},
        },
        **error_entries(),
    }


def layout(value: Any, indent: str = "") -> str:
    """JSON with one line for whatever fits on one, so that a change shows as few lines."""
    line = json.dumps(value, ensure_ascii=False)
    if len(line) <= WIDTH or not isinstance(value, dict | list) or (isinstance(value, dict) and "type" in value):
        return line
    inner = indent + " "
    if isinstance(value, list):
        return "[\n" + ",\n".join(inner + layout(each, inner) for each in value) + f"\n{indent}]"
    entries = (f"{inner}{json.dumps(name)}: {layout(each, inner)}" for name, each in value.items())
    return "{\n" + ",\n".join(entries) + f"\n{indent}}}"


if __name__ == "__main__":
    text = layout(document()) + "\n"
    if "--check" not in sys.argv[1:]:
        FILE.write_text(text, encoding="utf-8")
    elif FILE.read_text(encoding="utf-8") != text:
        sys.exit("spec/operations.json is out of date: run make format")
