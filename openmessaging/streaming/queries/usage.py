"""Which fields of its tables a statement uses, and how. In doubt, it reads them all."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from openmessaging.streaming.queries.statement import Reference, Statement
from openmessaging.streaming.queries.syntax import (
    SELECT,
    Node,
    function_of,
    kind_of,
    parts,
    qualifiers_of,
    tokens_of,
    walk,
)
from openmessaging.streaming.uses import Uses

_RENAMED = re.compile(r"^(body\.)+|(#\d+)+$")
"""What is added to a field's name to make that of its column distinct."""
_OF_JSON = re.compile(
    r"->>|from_json|json(_(extract\w*|type|valid|value|keys|exists|contains|array_length|transform))?"
)
_UNQUOTING = ("trim", "replace")
_DECIMAL = re.compile(r"'(decimal|numeric|dec)'")
_FROM_TEXT = re.compile(r"'(decimal|numeric|dec|double|float[48]?|real|text|varchar|string)'")


class Usage:
    """The fields that a statement uses. A name in it counts for each table that has such a field."""

    def __init__(self, statement: Statement) -> None:
        nodes = statement.nodes
        self._is_clear = statement.is_clear
        self._whole = _tables_read_whole(statement)

        # If DuckDB could not parse the statement, each of its words may be a field.
        words = [] if statement.tree else [each.name for each in tokens_of(statement.sql) if each.name]

        converted = set(map(id, _operands_where(_takes_text, nodes))) | _result_keys(nodes)
        self._is_uncast = _among((each for each in nodes if id(each) not in converted), words)

        as_json = _operands_where(_takes_json, nodes)
        as_decimals = [part for node in nodes if _DECIMAL.search(_cast_of(node)) for part in walk(node)]
        self._uses = Uses(
            names=_among(nodes, words),
            computes=_with_origins(_computed(statement, as_json), nodes),
            takes_json=_with_origins(as_json, nodes),
            needs_digits=_with_origins(as_decimals, nodes),
        )

    def takes_all(self, table: str | None = None) -> bool:
        """Whether it may read fields without naming them, of one table or of any."""
        return not self._is_clear or (bool(self._whole) if table is None else table.lower() in self._whole)

    def of(self, table: str | None = None) -> Uses:
        """How it uses the fields of one table, or of any."""
        if self.takes_all(table):
            return self._uses
        names, is_uncast = self._uses.names, self._is_uncast
        # DuckDB makes up a name for a field whose own is empty.
        return replace(
            self._uses, reads=lambda it: not it or names(it), only_casts=lambda it: names(it) and not is_uncast(it)
        )


def _tables_read_whole(statement: Statement) -> set[str]:
    """Return the tables of which the statement needs every field, because of a `*` or a reference to a whole row."""
    rows = _row_names(statement.nodes)
    unread = _unread_stars(statement.nodes) | _ordering_stars(statement.nodes)
    return {each.name.lower() for each in statement.references if each.alias in rows or _takes_all(each, unread)}


def _computed(statement: Statement, as_json: list[Node]) -> list[Node]:
    """Return the nodes whose values the statement computes with, and the objects whose fields it names."""
    nodes = statement.nodes
    tested = _operands_where(_takes_any_type, nodes)
    untouched = set(map(id, (*as_json, *tested, *_only_shown(statement.tree), *_handed_on(statement))))

    computed = [each for each in nodes if id(each) not in untouched]
    objects = [{"column_names": each["column_names"][:-1]} for each in nodes if kind_of(each) == "COLUMN_REF"]
    return computed + objects


def _operands_where(matches: Callable[[Node], bool], nodes: list[Node]) -> list[Node]:
    return [part for node in nodes if matches(node) for part in _operands(node)]


def _among(nodes: Iterable[Node], words: Iterable[str] = ()) -> Callable[[str], bool]:
    names = {_plain(name) for name in (*words, *(each for node in nodes for each in _column_names(node))) if name}
    return lambda field: _plain(field) in names


def _with_origins(chosen: list[Node], nodes: list[Node]) -> Callable[[str], bool]:
    """As `_among`, with the keys in `o['key']`, and with the columns that the chosen ones are aliases of."""
    aliased = [each for each in nodes if each.get("alias") and (kind_of(each) == "COLUMN_REF" or _is_part(each))]
    while True:
        has = _among(chosen, (_text_of(part) for each in chosen if _is_part(each) for part in parts(each)))
        if not (more := [each for each in aliased if has(each["alias"])]):
            return has
        chosen = [*chosen, *(part for each in more for part in walk(each))]
        aliased = [each for each in aliased if not has(each["alias"])]


def _is_part(node: Node) -> bool:
    return node.get("type") in ("ARRAY_EXTRACT", "STRUCT_EXTRACT")


def _text_of(node: Node) -> str:
    """A constant as text; empty for other nodes."""
    if kind_of(node) != "CONSTANT":
        return ""
    return str(node.get("literal", {}).get("text") or node.get("value", {}).get("value", ""))


def _handed_on(statement: Statement) -> Iterator[Node]:
    """The columns that are only grouped by, or that a query in FROM or WITH gives to the one around it."""
    for node in statement.nodes:
        yield from (each for each in node.get("group_expressions", ()) if kind_of(each) == "COLUMN_REF")
        if kind_of(node) == "SUBQUERY" and node.get("column_name_alias") == []:
            yield from _only_shown(node["subquery"]["node"])
        for each in node.get("cte_map", {}).get("map", ()):
            if not each["value"].get("aliases"):
                yield from _only_shown(each["value"].get("query_node") or each["value"].get("query", {}).get("node"))


def _plain(name: str) -> str:
    return _RENAMED.sub("", name.lower())


def _operands(node: Node) -> Iterator[Node]:
    return (each.get("expression", each) for each in parts(node))


def _cast_of(node: Node) -> str:
    """A text that has the name of a cast's type in quotes, wherever DuckDB's version keeps it."""
    return str(node.get("type_expr") or node.get("cast_type")).lower()


def _takes_json(node: Node) -> bool:
    """Whether an expression treats its operands as JSON. `->` is parsed as a lambda."""
    is_arrow = kind_of(node) == "LAMBDA" and kind_of(node["expr"]) == "CONSTANT"
    may_unquote = kind_of(node) == "COMPARISON" or node.get("type") == "COMPARE_IN" or function_of(node) in _UNQUOTING
    if may_unquote and any(_text_of(each).startswith('"') for each in _operands(node)):
        return True
    return is_arrow or "'json'" in _cast_of(node) or _OF_JSON.fullmatch(function_of(node)) is not None


def _takes_text(node: Node) -> bool:
    """Whether an expression may be given the text of a number in its place."""
    is_test = node.get("type") in ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL")
    is_count = function_of(node) == "count" and not node.get("distinct")
    return is_test or is_count or _FROM_TEXT.search(_cast_of(node)) is not None


def _takes_any_type(node: Node) -> bool:
    is_test = node.get("type") in ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL")
    return is_test or node.get("try_cast", False) or function_of(node) == "count"


def _only_shown(tree: Node | None) -> list[Node]:
    """The columns of the result, unless another clause may refer to them by their place or alias."""
    if tree is None or kind_of(tree) != SELECT:
        return []
    keys = [order["expression"] for each in tree["modifiers"] for order in each.get("orders", ())]
    if any(kind_of(each) in ("CONSTANT", "STAR", "POSITIONAL_REFERENCE") for each in keys):
        return []
    is_named = _among(walk(tree))
    return [each for each in tree["select_list"] if kind_of(each) == "COLUMN_REF" and not is_named(each["alias"])]


def _column_names(node: Node) -> list[str]:
    """The names in a node that may be those of columns."""
    if function_of(node):
        return qualifiers_of(node)
    return [*node.get("column_names", ()), *node.get("using_columns", ()), node.get("relation_name", "")]


def _result_keys(nodes: list[Node]) -> set[int]:
    """The ids of the keys of ORDER BY that name a column of the result, which it prefers to a table's."""
    results = set()
    for select in (each for each in nodes if kind_of(each) == SELECT):
        aliases = [[each["alias"]] for each in select["select_list"]]
        keys = (order["expression"] for each in select["modifiers"] for order in each.get("orders", ()))
        results |= {id(each) for each in keys if each.get("column_names") in aliases}
    return results


def _row_names(nodes: list[Node]) -> set[str]:
    """The names that stand for a whole row if they are a table's, as in `o.*` and `to_json(o)`."""
    results = _result_keys(nodes)
    paths = (list(filter(None, _column_names(node))) for node in nodes if id(node) not in results)
    return {path[-1].lower() for path in paths if path}


def _unread_stars(nodes: list[Node]) -> set[int]:
    """The ids of the stars in `exists (select * ...)`."""
    found = set()
    for select in (each["subquery"]["node"] for each in nodes if each.get("subquery_type") == "EXISTS"):
        if select.get("aggregate_handling") == "STANDARD_HANDLING" and not (
            select["modifiers"] or select["group_sets"]
        ):
            found |= {id(each) for each in select["select_list"] if set(filter(each.get, each)) == {"class", "type"}}
    return found


def _ordering_stars(nodes: list[Node]) -> set[int]:
    """The ids of the stars that `order by all` is parsed as. They stand for the result's columns, not a table's."""
    modifiers = [modifier for node in nodes if kind_of(node) == SELECT for modifier in node["modifiers"]]

    found = set()
    for modifier in modifiers:
        match modifier.get("orders"):
            case [{"expression": key}] if set(filter(key.get, key)) == {"class", "type", "columns"}:
                found.add(id(key))
    return found


def _takes_all(reference: Reference, unread: set[int]) -> bool:
    """Whether a query depends on which columns a table in its FROM has, or on their order."""
    if reference.table["column_name_alias"]:
        return True
    if any(kind_of(each) != "JOIN" or each["ref_type"] == "NATURAL" or each["alias"] for each in reference.between):
        return True
    return any(
        kind_of(each) in ("STAR", "POSITIONAL_REFERENCE") and not each.get("relation_name") and id(each) not in unread
        for each in walk(reference.select, lambda node: kind_of(node) == SELECT)
    )
