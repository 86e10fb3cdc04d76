"""Makes the selected sums of a file's prices exact.

The columns themselves stay doubles. As decimals, their products could overflow, and DuckDB would cut their medians.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from openmessaging.streaming.queries import syntax
from openmessaging.streaming.queries.database import describe, quoted
from openmessaging.streaming.queries.syntax import Node, kind_of

Prices = Mapping[str, Mapping[str, int]]
"""By the schema of a file's view, the places of each column of prices."""
_Path = tuple[str, ...]


def with_exact_sums(database: Any, sql: str, prices: Prices, parameters: Mapping[str, Any]) -> tuple[str, set[str]]:
    """Return a query whose results of the form `sum(price)` are decimals, and the names of those results."""
    tree = syntax.parsed(database, sql) if prices else None
    if tree is None or kind_of(tree) != syntax.SELECT:
        return sql, set()

    places = dict(_price_columns(tree["from_table"], prices))
    used = {_path(node) for item in tree["select_list"] for node in syntax.walk(item)} - places.keys()
    names = set()
    for item in tree["select_list"]:
        column = _summed_column(item)
        is_reused = (item["alias"].lower(),) in used  # another result would change its type with it
        if column is None or _path(column) not in places or is_reused:
            continue

        item["alias"] = item["alias"] or (syntax.selecting(database, item) or "").removeprefix("SELECT ")
        names.add(item["alias"])
        _cast(database, column, places[_path(column)])

    exact = syntax.to_sql(database, tree) if names else None
    if exact is None or syntax.parsed(database, exact) != tree:
        return sql, set()

    describe(database, sql, parameters)  # so that an error quotes the user's own text
    return exact, names


def _price_columns(source: Node, prices: Prices) -> Iterator[tuple[_Path, int]]:
    """Yield each name by which a FROM clause has a column of prices straight from its file, with the places."""
    if kind_of(source) == "JOIN" and source["ref_type"] != "NATURAL":
        merged = {(name.lower(),) for name in source["using_columns"]}
        sides = ["left"] if source["join_type"] in ("SEMI", "ANTI") else ["left", "right"]
        for side in sides:
            yield from (each for each in _price_columns(source[side], prices) if each[0] not in merged)

    elif kind_of(source) == "BASE_TABLE" and not source["column_name_alias"]:
        table = (source["alias"] or source["table_name"]).lower()
        for name, places in prices.get(".".join(syntax.qualifiers_of(source)), {}).items():
            yield (name.lower(),), places
            yield (table, name.lower()), places


def _summed_column(item: Node) -> Node | None:
    """Return the column of an expression that is the sum of one."""
    if kind_of(item) != "FUNCTION" or syntax.function_of(item) != "sum":
        return None

    arguments = syntax.arguments_of(item)
    return arguments[0] if len(arguments) == 1 and _path(arguments[0]) else None


def _cast(database: Any, column: Node, places: int) -> None:
    """Replace a column in its tree with its cast to a decimal."""
    name = ".".join(map(quoted, column["column_names"]))
    query = syntax.parsed(database, f"select {name}::decimal(18, {places})")
    assert query

    syntax.overwrite(column, query["select_list"][0])


def _path(node: Node) -> _Path:
    return tuple(map(str.lower, node["column_names"])) if kind_of(node) == "COLUMN_REF" else ()
