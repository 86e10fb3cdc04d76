"""The tables that a query names, and the conditions on time and offset that all their rows must meet."""

from __future__ import annotations

import logging
import re
from typing import Any, NamedTuple

import sqlglot
from sqlglot import exp

from openmessaging.streaming.rows import OFFSET, PARTITION, TIME

_SIDES: dict[type, str] = {exp.GT: ">", exp.GTE: ">", exp.LT: "<", exp.LTE: "<", exp.EQ: "<>"}
_MIRRORED = str.maketrans("<>", "><")
_CONSTANT = (
    *(exp.Literal, exp.Cast, exp.DataType, exp.Interval, exp.Var, exp.Paren, exp.Neg, exp.Add, exp.Sub, exp.Mul),
    *(exp.CurrentTimestamp, exp.CurrentDate),
)


class Bound(NamedTuple):
    """A column is at least, or at most, the value of an SQL expression."""

    column: str
    is_lower: bool
    value: str


def parsed(query: str) -> Any:
    """A query's syntax tree; None if `sqlglot` does not understand it, though DuckDB may."""
    logging.getLogger("sqlglot").addHandler(_QUIET)  # it warns of statements that only DuckDB knows
    try:
        tree = sqlglot.parse_one(query, read="duckdb")
    except (sqlglot.errors.SqlglotError, RecursionError):
        return None
    return None if tree.find(exp.Command) else tree


def tables_of(query: str) -> dict[str, list[list[Bound]]]:
    """For each name that may be a queue, the bounds of each of its uses. The query still checks them itself."""
    tree = parsed(query)
    if tree is None:  # any word may be a queue
        return {quoted or word: [[]] for quoted, word in re.findall(r'"([^"]+)"|(\w+)', query)}
    found: dict[str, list[list[Bound]]] = {}
    for table in tree.find_all(exp.Table):
        if table.name and not table.db:
            found.setdefault(table.name, []).append(_bounds(table))
    return found


_QUIET = logging.NullHandler()


def _bounds(table: exp.Table) -> list[Bound]:
    select = table.parent and table.parent.parent
    if not isinstance(table.parent, exp.From | exp.Join) or not isinstance(select, exp.Select):
        return []
    where, joins = select.args.get("where"), select.args.get("joins") or []
    # In these, a row that the condition drops still decides about others, or the columns are not the queue's.
    if where is None or table.alias_column_names or select.find(exp.TableSample, exp.Pivot):
        return []
    if any(join.method or join.kind in ("ANTI", "SEMI") for join in joins):
        return []
    owners = {table.alias_or_name.lower()} if joins else {table.alias_or_name.lower(), ""}
    found = []
    for column, sides, value in _comparisons(where.this):
        is_ours = isinstance(column, exp.Column) and column.table.lower() in owners
        if is_ours and column.name.lower() in (TIME, OFFSET, PARTITION) and _is_constant(value):
            found += [Bound(column.name.lower(), side == ">", value.sql("duckdb")) for side in sides]
    return found


def _comparisons(condition: exp.Expression) -> list[tuple[exp.Expression, str, exp.Expression]]:
    """The comparisons that must all hold, each in both directions."""
    if isinstance(condition, exp.Paren):
        return _comparisons(condition.this)
    if isinstance(condition, exp.And):
        return _comparisons(condition.this) + _comparisons(condition.expression)
    if isinstance(condition, exp.Between) and not condition.args.get("symmetric"):
        return [(condition.this, ">", condition.args["low"]), (condition.this, "<", condition.args["high"])]
    if sides := _SIDES.get(type(condition)):
        left, right = condition.this, condition.expression
        return [(left, sides, right), (right, sides.translate(_MIRRORED), left)]
    return []


def _is_constant(value: exp.Expression) -> bool:
    return all(
        isinstance(node, _CONSTANT) or (isinstance(node, exp.Anonymous) and node.name.lower() == "now")
        for node in value.walk()
    )
