"""Reads a YAML or JSON file into plain values, and remembers the line of each.

Unquoted text is a number, boolean or null only if JSON would write it that way. So `no`, `0755`, `12:30` and
`2026-03-01` stay text, all of which YAML 1.1 would turn into something else.
"""

from __future__ import annotations

import json
import math
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from openmessaging.connectors.secrets import Keys
from openmessaging.connectors.validation import Fault, InvalidPipeline
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.text import decoded

MAX_BYTES = 4 << 20
MAX_VALUES = 200_000
"""Aliases can multiply a small file."""

_LITERAL = re.compile(r"true|false|null|-?(0|[1-9]\d{0,99})(\.\d+)?(e[-+]?\d{1,3})?", re.ASCII | re.IGNORECASE)


class Document:
    """The content of a file. Raises InvalidPipeline if it cannot be parsed; lesser mistakes are in `faults`."""

    def __init__(self, file: str | os.PathLike[str]) -> None:
        self.file = os.fspath(file)
        self.faults: list[Fault] = []
        self._lines: dict[Keys, int] = {}
        self._values = 0
        try:
            self.value = self._value(self._parse(self._read()), ())
        except RecursionError:
            raise self._unreadable("it is nested too deeply, or an alias contains itself") from None

    def locate(self, faults: Iterable[Fault]) -> list[Fault]:
        """The faults with file and line, in the order of the file."""
        located = [Fault(each.path, each.message, self.file, each.line or self.line(each.path)) for each in faults]
        return sorted(located, key=lambda fault: fault.line or 0)

    def line(self, path: Keys) -> int:
        """The line of a key, or of its nearest parent if it is missing."""
        return self._lines.get(path) or (self.line(path[:-1]) if path else 1)

    def _unreadable(self, message: str, line: int | None = None) -> InvalidPipeline:
        return InvalidPipeline([Fault((), message, self.file, line)])

    def _read(self) -> str:
        try:
            with Path(self.file).open("rb") as stream:
                content = stream.read(MAX_BYTES + 1)
            if len(content) > MAX_BYTES:
                raise self._unreadable(f"a pipeline file may have at most {MAX_BYTES >> 20} MiB. Is this a data file?")
            return decoded(content, "the file")
        except OSError as cause:
            raise self._unreadable(f"{cause.strerror}. Name a pipeline file; `oms connect create` writes one") from None
        except OMSRuntimeException as cause:
            raise self._unreadable(f"{cause.reason}. {cause.next_step}") from None

    def _parse(self, text: str) -> Any:
        try:
            import yaml
        except ImportError:
            raise self._unreadable('pipeline files need a library: pip install "openmessaging[connect]"') from None
        with suppress(ValueError):
            json.loads(text)
            text = text.replace("\t", " ")  # JSON may be indented with tabs, YAML may not
        try:
            node = yaml.compose(text, yaml.BaseLoader)
        except yaml.MarkedYAMLError as cause:
            # An unclosed quote or bracket is noticed far from where it opens.
            unclosed = cause.context_mark and re.search("flow|quoted|simple key", cause.context)
            line = (cause.context_mark if unclosed else cause.problem_mark).line
            problem = ", ".join(filter(None, (cause.context, cause.problem)))
            hint = _hint(problem, "".join(text.split("\n")[line : line + 1]))
            raise self._unreadable(f"not valid YAML: {problem}. {hint}", line + 1) from None
        except yaml.YAMLError:
            raise self._unreadable("it has control characters, so it is not YAML or JSON") from None
        if node is None:
            raise self._unreadable("the file is empty. `oms connect create` writes one to start from")
        return node

    def _value(self, node: Any, path: Keys) -> Any:
        self._values += 1
        if self._values > MAX_VALUES:
            raise self._unreadable(f"it has more than {MAX_VALUES:,} values")
        self._lines.setdefault(path, node.start_mark.line + 1)
        if not node.tag.endswith((":str", ":seq", ":map")):
            self.faults.append(Fault(path, "YAML tags are not supported. Put text that starts with ! in quotes"))
        if node.id == "mapping":
            return self._mapping(node, path)
        if node.id == "sequence":
            return [self._value(item, (*path, index)) for index, item in enumerate(node.value)]
        # The loader gives all scalars the tag of text, so an explicit one shows only in the file.
        if node.style or "!!str" in node.start_mark.buffer[node.start_mark.index : node.end_mark.index]:
            return _text(node)
        if node.value in ("", "~"):
            return "" if path[-1:] == ("type",) else None  # a forgotten type must not become the null sink
        value = json.loads(node.value.lower()) if _LITERAL.fullmatch(node.value) else node.value
        return node.value if value in (math.inf, -math.inf) else value

    def _mapping(self, node: Any, path: Keys) -> dict[str, Any]:
        own: dict[str, Any] = {}
        merged: dict[str, Any] = {}
        for key, item in node.value:
            line = key.start_mark.line + 1
            if key.id != "scalar":
                self.faults.append(Fault(path, "a key must be a string. Put text with braces in quotes", line=line))
            elif key.value == "<<" and not key.style and item.id != "scalar":
                for base in item.value if item.id == "sequence" else [item]:
                    if base.id != "mapping":
                        raise self._unreadable("<< merges only mappings", line)
                    merged = self._value(base, path) | merged
            elif (name := _text(key)) in own:
                message = f"this key is already on line {self._lines[*path, name]}. Remove one of them"
                self.faults.append(Fault((*path, name), message, line=line))
            else:
                self._lines[*path, name] = line
                own[name] = self._value(item, (*path, name))
        return merged | own


def to_yaml(value: Any) -> str:
    """Plain values as YAML that `Document` reads back unchanged."""
    import yaml

    dumper: Any = type("Dumper", (yaml.SafeDumper,), {"ignore_aliases": lambda *_: True})
    # So that text such as 1e3 is quoted: it is a number in JSON, but not in YAML 1.1.
    dumper.add_implicit_resolver("!literal", re.compile(f"(?:{_LITERAL.pattern})$", _LITERAL.flags), None)
    dumper.add_representer(str, _represent_text)
    plain = msgspec.json.decode(msgspec.json.encode(value))
    return str(yaml.dump(plain, Dumper=dumper, sort_keys=False, allow_unicode=True, width=120))


def _represent_text(dumper: Any, text: str) -> Any:
    """Only double quotes keep every kind of line break."""
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, None if text.isprintable() else '"')


def _text(node: Any) -> str:
    """A scalar's text, with the surrogate pairs joined that JSON writes for characters such as emoji."""
    return str(node.value).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _hint(problem: str, line: str) -> str:
    if "'\\t'" in problem:
        return "Indent with spaces, not tabs"
    if "single document" in problem:
        return "Put each pipeline in a file of its own"
    if "escape" in problem:
        return "Put text with backslashes in single quotes"
    if "flow" in problem and "${" in line:
        return 'Inside { } or [ ], put a reference in quotes: "${NAME}"'
    return "Check the indentation, and put text with special characters in quotes"
