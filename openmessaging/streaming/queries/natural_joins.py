"""Natural joins of queues, which must match the fields of the bodies and not the columns that every message has."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

import duckdb

from openmessaging.model.errors import bad_argument
from openmessaging.streaming.queries import syntax
from openmessaging.streaming.queries.database import describe
from openmessaging.streaming.queries.statement import inner_query
from openmessaging.streaming.queries.syntax import Node
from openmessaging.streaming.rows import MESSAGE_COLUMNS, OPERATION
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

_MESSAGE_COLUMN = re.compile(rf"({'|'.join([*MESSAGE_COLUMNS, OPERATION])})([_:]\d+)*")
"""Also matches the numbered names that DuckDB gives to the duplicates from an earlier join."""
_NOT_REWRITTEN = (
    "In this statement, a natural join of two queues also compares _offset, _time and the other message columns. "
    "If it joins queues, write `join ... using (COLUMN)`"
)


def has_natural_join(sql: str) -> bool:
    """Return whether a statement has the keyword NATURAL."""
    return any(token.word == "natural" for token in syntax.tokens_of(sql))


def joining_on_fields(database: Any, sql: str, parameters: Mapping[str, Any]) -> str:
    """Rewrite each natural join of two queues as a join with USING. The database must have the statement's tables.

    A join stays as it is if one side selects only some of the message columns, since it is meant to match those. Logs a
    warning for a statement that cannot be rewritten. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if no field is
    shared.
    """
    query = inner_query(sql) or sql
    tree = syntax.parsed(database, query)
    if tree is None or syntax.reads_device(query):
        _log.warning(_NOT_REWRITTEN)
        return sql

    is_changed = False
    for join, ctes in _natural_joins(tree, {}):
        try:
            left = _columns(database, join["left"], ctes, parameters)
            right = _columns(database, join["right"], ctes, parameters)
        except duckdb.BinderException, duckdb.CatalogException:
            # A side that refers to an outer or recursive query cannot be described by itself.
            _log.warning(_NOT_REWRITTEN)
            continue

        shared = [name for name in left if name in right]
        if MESSAGE_COLUMNS.keys() <= set(shared):
            join.update(ref_type="REGULAR", using_columns=_body_fields([left[name] for name in shared]))
            is_changed = True

    if not is_changed:
        return sql

    rewritten = syntax.changed_sql(database, tree, _result_names(database, query, parameters))
    return sql.replace(query, f" {rewritten} ")


def _result_names(database: Any, query: str, parameters: Mapping[str, Any]) -> list[str]:
    """Return the names of a query's results, or none if it is faulty. Running it will then report the fault."""
    try:
        return [name for name, _ in describe(database, query, parameters)]
    except duckdb.BinderException, duckdb.CatalogException:
        return []


def _natural_joins(node: Node, ctes: dict[str, Node]) -> Iterator[tuple[Node, dict[str, Node]]]:
    """Yield the natural joins below a node, inner ones first, each with the WITH queries that are in its scope."""
    cte_map = node.get("cte_map", {})
    for cte in cte_map.get("map", ()):
        yield from _natural_joins(cte, ctes)
        ctes = ctes | {cte["key"].lower(): cte}

    for part in syntax.parts(node):
        if part is not cte_map:
            yield from _natural_joins(part, ctes)

    if node.get("ref_type") == "NATURAL":
        yield node, ctes


def _columns(database: Any, side: Node, ctes: dict[str, Node], parameters: Mapping[str, Any]) -> dict[str, str]:
    """Return the column names of one side of a join, by their lower-case form."""
    select = syntax.parsed(database, "select * from side") or {}
    select.update(from_table=side, cte_map={"map": list(ctes.values())})

    columns = describe(database, syntax.to_sql(database, select), parameters)
    return {name.lower(): name for name, _ in columns}


def _body_fields(shared: list[str]) -> list[str]:
    fields = [name for name in shared if not _MESSAGE_COLUMN.fullmatch(name)]
    if not fields:
        text = "the queues of a natural join have no field in common"
        raise bad_argument(text, next_step="Write `join ... on`, or `join ... using (_key)`", field="query")

    return fields
