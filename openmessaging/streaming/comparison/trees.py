"""Building and changing syntax trees. While a tree is rewritten, its nodes have annotations beside DuckDB's keys."""

from __future__ import annotations

from typing import Any

from openmessaging.streaming.queries.syntax import Node, copy_of, kind_of, overwrite, parsed, to_sql, walk

RULE = "_rule"
"""The annotation with an expression's `Rule`, or None."""
IS_EXACT = "_is_exact"
"""The annotation of an operand that makes a comparison DuckDB's own: it is no text, or the query has opted out."""
COLUMN = "_column"
"""The annotation with the `Column` that a name stands for."""


class Unsupported(Exception):
    """A statement has a part through which columns cannot be followed."""


class Builder:
    """Makes nodes from SQL, so that they have the form of the installed version of DuckDB."""

    def __init__(self, database: Any) -> None:
        self._database = database
        self._parsed: dict[str, Node | None] = {}

    def query(self, sql: str) -> Node:
        """Return a new tree of a SELECT."""
        if sql not in self._parsed:
            self._parsed[sql] = parsed(self._database, sql)
        tree: Node = copy_of(self._parsed[sql])
        return tree

    def expression(self, template: str, *operands: Node) -> Node:
        """Return an expression with copies of the operands in the places of `_1`, `_2` and so on."""
        made: Node = self.query(f"select {template}")["select_list"][0]
        by_name = {f"_{number}": each for number, each in enumerate(operands, 1)}
        for node in list(walk(made)):
            if kind_of(node) == "COLUMN_REF" and node["column_names"][0] in by_name:
                overwrite(node, by_name[node["column_names"][0]])
        return made

    def text_of(self, expression: Node) -> str:
        """Return an expression as DuckDB writes it, which is the name of its column in a result."""
        select = self.query("select 1") | {"select_list": [bare(expression)]}
        return to_sql(self._database, select).removeprefix("SELECT ")


def reference(*path: str) -> Node:
    """Return the node of a column's name. Empty parts are left out."""
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "alias": "", "column_names": list(filter(None, path))}


def bare(node: Node) -> Node:
    """Return a copy of a tree without annotations."""
    copy: Node = copy_of(node, (RULE, IS_EXACT, COLUMN))
    return copy


def signature(value: Any) -> object:
    """Return a value that is equal for equal expressions, however they spell their columns."""
    if isinstance(value, list):
        return list(map(signature, value))
    if not isinstance(value, dict):
        return value
    if COLUMN in value:
        return value[COLUMN]
    return {key: signature(each) for key, each in value.items() if key not in (RULE, IS_EXACT, "alias")}


def constant_of(node: Node) -> str | float | None:
    """Return the value of a text or an integer, NaN for another constant, and None for NULL or another node."""
    match node:
        case {"literal": {"kind": "STRING", "text": text}} | {"value": {"type": {"id": "VARCHAR"}, "value": text}}:
            return str(text)
        case {"literal": {"kind": "INTEGER", "text": text}} | {"value": {"type": {"id": "INTEGER"}, "value": text}}:
            return int(text) if str(text).isdecimal() else float("nan")
        case {"literal": {"kind": "NULL_LITERAL"}} | {"value": {"is_null": True}}:
            return None
    return float("nan") if kind_of(node) == "CONSTANT" else None
