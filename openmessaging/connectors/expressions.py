"""JMESPath expressions over a record: `data`, `key`, `queue`, `timestamp`, `extensions`, `operation` and its position.

JMESPath knows only JSON. Comparisons and functions therefore see a decimal as a number, and dates, times, UUIDs and
bytes as their text. A value that is only selected keeps its type.
"""

from __future__ import annotations

import logging
import operator
import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any
from uuid import UUID

from msgspec.structs import asdict

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.literals import LiteralCheck
from openmessaging.records.inference import PLAIN, UNKNOWN, fields_of, nullable, with_fields
from openmessaging.records.record import FieldType, Record, Schema
from openmessaging.records.typed_json import plain

try:
    import jmespath
    from jmespath.exceptions import JMESPathError, JMESPathTypeError
    from jmespath.functions import Functions, signature
    from jmespath.visitor import Options, TreeInterpreter
except ImportError as cause:
    raise ConnectException("expressions need jmespath. Install openmessaging[connect]") from cause

NAMES = ("data", "key", "queue", "timestamp", "extensions", "operation", "partition", "offset")
_log = logging.getLogger("openmessaging.connectors")
_Node = dict[str, Any]
_NESTING = {"subexpression", "index_expression", "pipe", "projection", "filter_projection", "value_projection"}
"""Nodes whose first child sees the current value, and whose other children see the result of the first."""
_TEXT = {"types": ["string"]}


class _Functions(Functions):  # type: ignore[misc]
    _func_matches = signature({"types": ["string", "null"]}, _TEXT)(
        lambda _, text, pattern: text is not None and re.fullmatch(pattern, text) is not None
    )
    _func_lower = signature(_TEXT)(lambda _, text: text.lower())
    _func_upper = signature(_TEXT)(lambda _, text: text.upper())

    def call_function(self, name: str, arguments: list[Any]) -> Any:
        if name == "to_string":
            arguments = plain(arguments)
        elif name in ("contains", "starts_with", "ends_with", "join", "matches", "lower", "upper", "type"):
            arguments = _as_json(arguments)
        elif name == "to_number" and isinstance(arguments[0], Decimal):
            return arguments[0]  # the library would cut off the fraction
        return super().call_function(name, arguments)

    def _get_allowed_pytypes(self, types: list[str]) -> tuple[list[str], list[list[str]]]:
        allowed, items = super()._get_allowed_pytypes(types)
        widened = [[*names, "Decimal"] if "float" in names else names for names in (allowed, *items)]
        return widened[0], widened[1:]

    def _convert_to_jmespath_type(self, name: str) -> Any:
        return "number" if name == "Decimal" else super()._convert_to_jmespath_type(name)


def _as_json(value: Any) -> Any:
    if isinstance(value, list):
        return [_as_json(item) for item in value]
    return float(value) if isinstance(value, Decimal | float) else plain(value)


class _Interpreter(TreeInterpreter):  # type: ignore[misc]
    def __init__(self, literals: LiteralCheck | None = None) -> None:
        super().__init__(_OPTIONS)
        self._literals = literals

    def visit_comparator(self, node: _Node, value: Any) -> bool | None:
        left, right = self.visit(node["children"][0], value), self.visit(node["children"][1], value)
        name: str = node["value"]
        if type(left) is not type(right):
            left, right = _comparable(left, right), _comparable(right, left)
        if name in ("eq", "ne"):
            if self._literals and type(left) is not type(right):
                self._literals.check(node, left, right)
            return bool(left == right and isinstance(left, bool) == isinstance(right, bool)) == (name == "eq")
        if left is None or right is None:
            return None
        try:
            return bool(_ORDERS[name](left, right))
        except ArithmeticError:  # a decimal NaN
            return False
        except TypeError:
            # The specification answers null, with which a filter would drop every record without a word.
            kinds = f"{type(left).__name__} with {type(right).__name__}"
            raise ValueError(
                f"cannot compare {kinds}. Cast the field; write numbers as `1` and strings as 'a'"
            ) from None


class _Absent(Exception):
    """An expression read a column that a change leaves out."""


class _ChangeInterpreter(_Interpreter):
    """Tells a column that a change leaves out from a null, which would overwrite the column in the target."""

    def __init__(self, record: Record, literals: LiteralCheck | None = None) -> None:
        super().__init__(literals)
        self._record = record

    def visit_field(self, node: _Node, value: Any) -> Any:
        record, name = self._record, node["value"]
        missing = value is record.data and isinstance(value, dict) and name not in value
        if missing and (record.operation != "update" or name in fields_of(record.schema or UNKNOWN)):
            raise _Absent
        return super().visit_field(node, value)

    def visit_and_expression(self, node: _Node, value: Any) -> Any:
        return self._either(node, value, settles=False)

    def visit_or_expression(self, node: _Node, value: Any) -> Any:
        return self._either(node, value, settles=True)

    def _either(self, node: _Node, value: Any, *, settles: bool) -> Any:
        """Evaluate `&&` or `||`. In a condition, either side can settle it while the other is unknown."""
        try:
            left = self.visit(node["children"][0], value)
        except _Absent:
            if node.get("is_condition") and _is_true(self.visit(node["children"][1], value)) is settles:
                return settles
            raise
        return left if _is_true(left) is settles else self.visit(node["children"][1], value)

    def visit_multi_select_dict(self, node: _Node, value: Any) -> Any:
        if value is None:
            return None
        selected = {}
        for child in node["children"]:
            with suppress(_Absent):
                selected[child["value"]] = self.visit(child, value)
        return selected


class _PartialInterpreter(_ChangeInterpreter):
    """Takes every missing field of the data as unknown, and so the extensions that are copied from columns."""

    def __init__(self, record: Record, column_headers: Collection[str]) -> None:
        super().__init__(record)
        self._column_headers = column_headers

    def visit_field(self, node: _Node, value: Any) -> Any:
        record, name = self._record, node["value"]
        is_missing = isinstance(value, dict) and name not in value and value is not record.key
        if is_missing and (value is not record.extensions or name in self._column_headers):
            raise _Absent
        return _Interpreter.visit_field(self, node, value)

    visit_multi_select_dict = _Interpreter.visit_multi_select_dict


_OPTIONS = Options(custom_functions=_Functions())
_ORDERS = {"lt": operator.lt, "lte": operator.le, "gt": operator.gt, "gte": operator.ge}


def _comparable(value: Any, other: Any) -> Any:
    """A value in the form in which it can be compared with one of another type."""
    if isinstance(value, float) and isinstance(other, Decimal):
        return Decimal(repr(value))
    if isinstance(value, str) and hasattr(other, "fromisoformat"):
        parsed = other.fromisoformat(value)
        if isinstance(other, datetime) and other.tzinfo and not parsed.tzinfo:
            return parsed.replace(tzinfo=UTC)
        return parsed
    return plain(value) if isinstance(other, str) and isinstance(value, UUID | bytes) else value


def expression(text: str, *, absent: Any = None) -> Callable[[Record], Any]:
    """Compile an expression. Raises ValueError for wrong syntax and for unknown names or functions.

    `absent`, if given, is the result for a captured change that leaves out a column which the expression reads; an
    object that the expression builds lacks only the keys that depend on that column.
    """
    return _compile(text, _parse(text), absent)


def _compile(text: str, tree: _Node, absent: Any, literals: LiteralCheck | None = None) -> Callable[[Record], Any]:
    expected = set(_fields(tree))
    literals = literals or LiteralCheck(text, tree)
    visit = _Interpreter(literals).visit

    def evaluate(record: Record) -> Any:
        if expected and record.operation in (None, "create") and record.data is not None:
            for name in sorted(expected.difference(record.data if isinstance(record.data, dict) else ())):
                _log.warning("%s: the first record has no field %r, so it is null. Check its spelling", text, name)
            expected.clear()
        is_whole = absent is None or record.operation in (None, "create")
        try:
            return _evaluate(visit if is_whole else _ChangeInterpreter(record, literals).visit, text, tree, record)
        except _Absent:
            return absent

    return evaluate


def _evaluate(visit: Callable[[_Node, Any], Any], text: str, tree: _Node, record: Record) -> Any:
    scope = asdict(record)
    del scope["schema"], scope["key_schema"]
    try:
        return visit(tree, scope)
    except JMESPathTypeError as cause:  # its message has the value, which may be private
        wanted = " or ".join(cause.expected_types)
        raise ValueError(f"{text}: {cause.function_name}() takes {wanted}, not {cause.actual_type}") from None
    except ValueError as cause:
        raise ValueError(f"{text}: {cause}") from None


def predicate(text: str, *, absent: bool | None = None) -> Callable[[Record], bool]:
    """Compile a condition. As in JMESPath, null, false and empty values are false, and 0 is true."""
    return Condition(text, absent=absent).holds


def _is_true(value: Any) -> bool:
    return value is True or not (value is False or value in (None, "", [], {}))


def _as_condition(node: _Node) -> _Node:
    """Return a tree in which the operators are marked of whose result only the truth matters."""
    if node["type"] not in ("and_expression", "or_expression", "not_expression"):
        return node
    return {**node, "is_condition": True, "children": list(map(_as_condition, node["children"]))}


class Input:
    """An expression that decides where a row ends up."""

    def __init__(self, text: str) -> None:
        self.text = text
        self._tree = _parse(text)
        self.reads_columns = reads_part(text, "data")

    def is_unknown(self, partial: Record, column_headers: Collection[str]) -> bool:
        """Return whether the result depends on a column that a record lacks."""
        return self._result(partial, column_headers) is _Absent

    def _result(self, partial: Record, column_headers: Collection[str]) -> Any:
        try:
            return _evaluate(_PartialInterpreter(partial, column_headers).visit, self.text, self._tree, partial)
        except _Absent:
            return _Absent


class Condition(Input):
    """An expression of whose result only the truth matters."""

    def __init__(self, text: str, *, absent: bool | None = None) -> None:
        super().__init__(text)
        self._tree = _as_condition(self._tree)
        self.fields = frozenset(_fields(self._tree))
        """The top-level fields of the data that it names."""
        self.literals = LiteralCheck(text, self._tree)
        self._evaluate = _compile(text, self._tree, absent, self.literals)

    def holds(self, record: Record) -> bool:
        """Return whether it is true for a record."""
        return _is_true(self._evaluate(record))

    def decide(self, partial: Record, column_headers: Collection[str]) -> bool | None:
        """Return whether it holds for a record that lacks columns; None if that depends on them."""
        result = self._result(partial, column_headers)
        return None if result is _Absent else _is_true(result)


@lru_cache(256)
def reads_part(text: str, part: str) -> bool:
    """Return whether an expression reads a part of the record, such as `data`. An invalid one reads none."""
    try:
        return _reads(_parse(text), part)
    except ValueError:
        return False


def _reads(node: _Node, part: str) -> bool:
    kind, children = node["type"], node["children"]
    if kind in ("field", "current"):
        return bool(node.get("value", part) == part)
    at_root = [] if kind == "expref" else children[:1] if kind in _NESTING else children
    return any(_reads(child, part) for child in at_root if isinstance(child, dict))


def selected_schema(text: str, scope: Schema) -> Schema:
    """The schema of an expression's result as far as it only selects from `scope`; other parts are `UNKNOWN`."""
    return _selected(_parse(text), scope)


def _selected(node: _Node, schema: Schema) -> Schema:
    kind, children = node["type"], node["children"]
    if kind == "field":
        found = fields_of(schema).get(node["value"], UNKNOWN)
        return nullable(found) if schema.optional else found
    if kind in ("subexpression", "pipe", "key_val_pair", "current"):
        for child in children:
            schema = _selected(child, schema)
        return schema
    if kind == "multi_select_dict":
        return with_fields(PLAIN[FieldType.STRUCT], {child["value"]: _selected(child, schema) for child in children})
    if kind == "function_expression" and node["value"] == "merge":
        fields = {field.name: field.schema for child in children for field in _selected(child, schema).fields}
        return with_fields(PLAIN[FieldType.STRUCT], fields)
    return UNKNOWN


def _fields(node: _Node) -> Iterator[str]:
    """The top-level fields of the data that an expression names."""
    match node:
        case {"type": "subexpression", "children": [{"value": "data"}, {"type": "field", "value": name}, *_]}:
            yield name
        case {"type": kind, "children": children} if kind != "expref":
            for child in children[:1] if kind in _NESTING else children:
                yield from _fields(child)


def _parse(text: str) -> _Node:
    if re.search("`(True|TRUE|False|FALSE|None|NULL)`", text):  # the library would take it as text
        raise ValueError(f"{text!r}: the value in backticks must be JSON. Write `true`, `false` or `null`")
    try:
        tree: _Node = jmespath.compile(text).parsed
    except JMESPathError as cause:
        column = (getattr(cause, "lex_position", 0) or 0) + 1
        raise ValueError(
            f"{text!r} is not JMESPath at column {column}. Write numbers as `1`, strings as 'a', and use ==, && and ||"
        ) from None
    _check(tree, text, at_root=True)
    return tree


def _check(node: _Node, text: str, at_root: bool) -> None:
    """Refuse what the library would find only with the first record, or would read as null."""
    kind, name, children = node["type"], node.get("value"), node["children"]
    if kind == "field" and at_root and name not in NAMES:
        cure = (
            f"`{name}`" if name in ("true", "false", "null") else f"data.{name} for a field, or '{name}' for a string"
        )
        raise ValueError(f"{text!r}: a record has no {name!r}. Write {cure}")
    if kind == "function_expression":
        table = _Functions.FUNCTION_TABLE
        if name not in table:
            raise ValueError(f"{text!r}: there is no function {name}(). Use one of {', '.join(sorted(table))}")
        wanted = table[name]["signature"]
        if len(children) < len(wanted) or (len(children) > len(wanted) and not wanted[-1].get("variadic")):
            raise ValueError(f"{text!r}: {name}() takes {len(wanted)} argument(s), not {len(children)}")
        if name == "matches" and children[1]["type"] == "literal":
            regex(str(children[1]["value"]))
    for index, child in enumerate(children):
        if isinstance(child, dict):
            _check(child, text, at_root and kind != "expref" and (index == 0 or kind not in _NESTING))


def regex(pattern: str, replacement: str = "") -> re.Pattern[str]:
    """Compile a regular expression, and check the replacement that will be used with it. Raises ValueError."""
    try:
        compiled = re.compile(pattern)
        compiled.sub(replacement, "")
    except (re.error, IndexError) as cause:
        raise ValueError(f"the regular expression {pattern!r} or its replacement is invalid: {cause}") from None
    if re.search(r"\$\d", replacement):
        raise ValueError(f"the replacement {replacement!r} names a group as Java does. For $1, write \\1")
    return compiled
