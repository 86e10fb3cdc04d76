"""Reading the YAML of workload and driver files into checked structures."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import msgspec
import yaml

from openmessaging.benchmark.results.masking import masked
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.system.text import decoded

MAX_BYTES = 1 << 20
NOTHING = (None, "", "~", "null")


def bad_value(key: str, reason: str, next_step: str = "") -> OMSRuntimeException:
    """The error (`Code.BAD_PARAMETER`) for a key of a file. `located` adds the file's name."""
    return bad_argument(f"{key}: {reason}", next_step=next_step, field=key)


def read_file(path: Path) -> dict[str, Any]:
    """Read a file as `parse` does. Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which names the file."""
    try:
        with path.open("rb") as file:
            return parse(file.read(MAX_BYTES + 1))
    except OSError as cause:
        raise bad_argument(f"{path}: {cause.strerror}", next_step="Name a YAML file") from None
    except OMSRuntimeException as cause:
        raise cause.located(str(path)) from None


def parse(content: bytes) -> dict[str, Any]:
    """Parse YAML or JSON with keys at its top. Raises OMSRuntimeException (`Code.BAD_PARAMETER`).

    YAML's scalars stay text until `convert` knows their type, so `no` and `0755` can be names and passwords.
    """
    if len(content) > MAX_BYTES:
        raise bad_argument(f"it has more than {MAX_BYTES >> 20} MiB", next_step="Name a workload or driver file")
    text = decoded(content, "it")
    try:
        with suppress(ValueError):
            return _mapping(json.loads(text))
        return _mapping(yaml.load(text, _Loader))  # noqa: S506 - a BaseLoader makes only text, lists and dicts
    except yaml.MarkedYAMLError as cause:
        line = cause.problem_mark.line + 1
        if cause.problem.startswith("found undefined"):  # its text has the value, which may be a password
            raise _needs_quotes(line) from None
        raise bad_argument(f"line {line} is not valid YAML: {cause.problem}", next_step="Correct that line") from None
    except yaml.YAMLError, RecursionError:
        raise bad_argument("it is not YAML", next_step="Name a workload or driver file") from None


def _mapping(document: object) -> dict[str, Any]:
    if not isinstance(document, dict):
        raise bad_argument("it has no keys", next_step="Write a line such as `topics: 1` for each key")
    return document


def _needs_quotes(line: int) -> OMSRuntimeException:
    return bad_argument(f"line {line} has a value that begins with * or !", next_step="Put it in quotes")


class _Loader(yaml.BaseLoader):  # type: ignore[misc]
    def construct_scalar(self, node: Any) -> Any:
        if node.tag.startswith("!"):
            raise _needs_quotes(node.start_mark.line + 1)
        return super().construct_scalar(node)

    def construct_mapping(self, node: Any, deep: bool = False) -> Any:
        seen: set[str] = set()
        for key in (key for key, _ in node.value if key.id == "scalar"):
            if key.value in seen:
                raise bad_value(key.value, f"line {key.start_mark.line + 1} repeats this key", "Remove one of them")
            seen.add(key.value)
        return super().construct_mapping(node, deep)


def convert[Keys: msgspec.Struct](
    document: Mapping[str, Any], kind: type[Keys], warnings: list[str], above: str = ""
) -> Keys:
    """Convert keys into a structure, and add a warning for each unknown one. A key without a value has its default.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which names the key.
    """
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    values: dict[str, Any] = {}
    for key, value in document.items():
        field = fields.get(key)
        if field is None:
            warnings.append(f"{above}{key} is unknown and has no effect{near(key, fields)}")
        elif _has_keys(value, field.type):
            values[field.name] = convert(value, field.type, warnings, f"{above}{key}.")
        elif value not in NOTHING:
            values[field.name] = checked(f"{above}{key}", value, field.type, strict=False)
    for key, field in fields.items():
        if field.required and field.name not in values:
            raise bad_value(f"{above}{key}", "this key is missing", "Add it")
    return kind(**values)


def known(document: Mapping[str, Any], kind: type[msgspec.Struct]) -> dict[str, Any]:
    """The keys that `convert` uses."""
    types = {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
    return {
        key: known(value, types[key]) if _has_keys(value, types[key]) else value
        for key, value in document.items()
        if key in types
    }


def _has_keys(value: object, kind: object) -> bool:
    return isinstance(value, dict) and isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def checked(key: str, value: object, kind: Any, *, strict: bool = True) -> Any:
    """A value as a type. Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which names the key."""
    try:
        return msgspec.convert(value, kind, strict=strict)
    except msgspec.ValidationError as cause:
        reason = (
            str(cause).removesuffix(", got `str`").replace("`int`", "a whole number").replace("`float`", "a number")
        )
        choices = getattr(kind, "__args__", ()) if reason.startswith("Invalid enum") else ()
        step = f"Write one of {', '.join(map(str, choices))}" if choices else reason.replace("`", "")
        # Text in place of keys, such as `attributes: ACCOUNT_KEY=…`, may have a secret under any name.
        shown = "its value" if "`object" in reason else f"{masked({key: value})[key]!r:.60}"
        raise bad_value(key, f"{shown} is not valid", step) from None


def near(word: str, known: Iterable[str]) -> str:
    """A hint at the known word that was probably meant, for the end of a sentence."""
    names = {name.lower(): name for name in known}
    return "".join(f" (did you mean {names[each]}?)" for each in get_close_matches(word.lower(), names, 1))
