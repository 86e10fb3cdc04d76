"""Rewrites what other registries take in a .proto text and protoc refuses. Line numbers are kept."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

ALL_CUSTOM = "("
"""Stands for the names of all custom options."""
TWIN = re.compile(r"OmsTwin\d+$")
"""The end that `with_twins_renamed` gives a name."""

_TOKEN = re.compile(r"""//[^\n]*|/\*.*?(?:\*/|\Z)|("(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?|[\w.]+|\S)""", re.DOTALL)
_Edit = tuple[int, int, str]


@dataclass(slots=True)
class _Statement:
    """The tokens up to a semicolon, or those before a block of `inner` statements."""

    start: int = 0
    end: int = 0
    words: list[str] = field(default_factory=list)
    inner: list[_Statement] = field(default_factory=list)


def _blocks(text: str) -> list[_Statement]:
    """The file and every block in it."""
    blocks = [_Statement()]
    opened, current, depth = blocks[:], _Statement(), 0
    for match in _TOKEN.finditer(text):
        if (word := match[1]) is None:
            continue
        if not current.words:
            current.start = match.start()
        if depth or word not in ";{}" or (word == "{" and current.words[:1] == ["option"]):
            depth += (word in "[{") - (word in "]}")
            current.words.append(word)
            continue
        if word != "}":
            current.end = match.end()
            opened[-1].inner.append(current)
        elif len(opened) > 1:
            opened.pop().end = match.end()
        if word == "{":
            blocks.append(current)
            opened.append(current)
        current = _Statement()
    return blocks


def _edited(text: str, edits: list[_Edit]) -> str:
    parts: list[str] = []
    position = 0
    for start, end, new in sorted(edits):
        parts += text[position:start], new, "\n" * text.count("\n", start, end)
        position = end
    return "".join(parts) + text[position:]


def with_map_fields(text: str) -> str:
    """The text with `map<…>` for each repeated message that has the option `map_entry`.

    The field takes the place of the message, so the indexes of the other nested messages stay.
    """
    if "map_entry" not in text:
        return text
    edits: list[_Edit] = []
    for block in _blocks(text):
        repeated = {
            (each.words[1].rpartition(".")[2], each.words[2].replace("_", "").lower() + "entry"): each
            for each in block.inner
            if each.words[:1] == ["repeated"] and each.words[3:4] == ["="]
        }
        for entry in block.inner:
            flags = [each for each in entry.inner if each.words[:3] == ["option", "map_entry", "="]]
            if not flags or len(entry.words) != 2:
                continue
            types = {each.words[-1]: each.words[-4] for each in entry.inner if _is_plain_field(each)}
            is_map = flags[0].words[3:] == ["true"] and len(entry.inner) == 3 and types.keys() == {"1", "2"}
            if is_map and (user := repeated.pop((entry.words[1], entry.words[1].lower()), None)):
                declaration = f"map<{types['1']}, {types['2']}> {_joined(user.words[2:])};"
                edits += (user.start, user.end, ""), (entry.start, entry.end, declaration)
            else:  # a repeated message is the same on the wire
                edits += ((each.start, each.end, "") for each in flags)
    return _edited(text, edits)


def _is_plain_field(statement: _Statement) -> bool:
    return len(statement.words) >= 4 and statement.words[-3:-1] in (["key", "="], ["value", "="])


def with_twins_renamed(text: str) -> tuple[str, list[str]]:
    """The text with other names for the fields and enum values that clash with an earlier one; and their old names.

    Fields clash in their JSON names, and values with those of another enum in the same scope.
    """
    edits: list[_Edit] = []
    names = []
    for block in _blocks(text):
        members: list[tuple[_Statement, str, int]] = []  # each with its name, and its enum's identity or 0
        for each in block.inner:
            if each.words[:1] == ["enum"]:
                members += (
                    (value, "".join(value.words[:1]), id(each)) for value in each.inner if "=" in value.words[1:2]
                )
            elif block.words[:1] == ["message"]:
                for one in each.inner if each.words[:1] == ["oneof"] else [each]:
                    if "=" in one.words[2:] and one.words[0] != "option":
                        members.append((one, one.words[one.words.index("=") - 1], 0))
        seen: dict[tuple[bool, str], set[object]] = {}
        for statement, name, enum in members:
            json_name = re.sub(r"_+(.?)", lambda match: match[1].upper(), name)
            others, own = seen.setdefault((not enum, name if enum else json_name), set()), enum or name
            if others and own not in others:
                source = text[statement.start : statement.end]
                if match := re.search(rf"\b{re.escape(name)}(?=\s*=)", source):
                    edits.append((at := statement.start + match.end(), at, f"OmsTwin{len(others)}"))
                    names.append(name)
            others.add(own)
    return _edited(text, edits), names


def without_options(text: str, names: Collection[str]) -> tuple[str, list[str]]:
    """The text without some options, such as `(unit)`; and the options that it had, each with its place."""
    edits: list[_Edit] = []
    removed = []

    def is_named(option: list[str]) -> bool:
        if option[:1] != ["("]:
            return "".join(option[:1]) in names
        return ALL_CUSTOM in names or "".join(option[:3]) in names

    for block in _blocks(text):
        place = " ".join(block.words[:2])[:100]
        for each in block.inner:
            if each.words[:1] == ["option"]:
                if is_named(each.words[1:]):
                    removed.append(f"{place}: {' '.join(each.words)}")
                    edits.append((each.start, each.end, ""))
            elif each.words[-1:] == ["]"] and "[" in each.words and text[each.end - 1] == ";":
                head = each.words[: each.words.index("[")]
                options = list(_listed(each.words[len(head) + 1 : -1]))
                if gone := [" ".join(option) for option in options if is_named(option)]:
                    removed.append(f"{place}: {' '.join(head[-3:])} {sorted(gone)}")
                    kept = ", ".join(_joined(option) for option in options if not is_named(option))
                    edits.append((each.start, each.end, f"{' '.join(head)}{f' [{kept}]' if kept else ''};"))
    return _edited(text, edits), sorted(removed)


def _joined(words: list[str]) -> str:
    return re.sub(r"(?<=[\d.][eE]) ([+-]) (?=\d+$)", r"\1", " ".join(words))  # 1e-3 is three tokens


def _listed(words: list[str]) -> Iterator[list[str]]:
    """The options between a field's brackets."""
    start = depth = 0
    for at, word in enumerate([*words, ","]):
        depth += (word in "[{") - (word in "]}")
        if word == "," and not depth:
            yield words[start:at]
            start = at + 1
