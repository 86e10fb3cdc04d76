"""Rewriting the GROUP BY, DISTINCT and ORDER BY of a SELECT, so that they go by keys instead of texts."""

from __future__ import annotations

from functools import cache

from openmessaging.streaming.comparison.expressions import Expressions
from openmessaging.streaming.comparison.rules import SAME, Operation
from openmessaging.streaming.comparison.scopes import Scope, named
from openmessaging.streaming.comparison.trees import RULE, Builder, Unsupported, constant_of, signature
from openmessaging.streaming.queries.database import open_database
from openmessaging.streaming.queries.syntax import Node, arguments_of, function_of, kind_of, overwrite, parts, walk

_AGGREGATES = "select distinct function_name from duckdb_functions() where function_type = 'aggregate'"


class Clauses:
    """The clauses of one SELECT whose other expressions have been visited. `names` are those of its result."""

    def __init__(
        self, select: Node, names: list[str], scope: Scope, expressions: Expressions, builder: Builder
    ) -> None:
        self._select = select
        self._results: list[Node] = select["select_list"]
        self._names = [each.lower() for each in names]
        self._scope = scope
        self._expressions = expressions
        self._builder = builder

    def rewrite(self) -> None:
        """Rewrite the clauses in place. Raises Unsupported."""
        for modifier in self._select["modifiers"]:
            if kind_of(modifier) == "ORDER_MODIFIER":
                self._order(modifier)
            elif kind_of(modifier) == "DISTINCT_MODIFIER":
                self._distinct(modifier)
            else:
                self._expressions.visit(modifier, self._scope)

        self._group()

    def _order(self, modifier: Node) -> None:
        first = modifier["orders"][0]
        if kind_of(first["expression"]) == "STAR" and not first["expression"]["expr"]:  # ORDER BY ALL
            modifier["orders"] = [first | {"expression": each} for each in self._positions()]

        for order in modifier["orders"]:
            self._use_key(order["expression"], Operation.SORT)

    def _distinct(self, modifier: Node) -> None:
        targets = modifier["distinct_on_targets"] or self._positions()
        values = [self._use_key(each, Operation.GROUP) for each in targets]
        if any(values):
            modifier["distinct_on_targets"] = targets

    def _group(self) -> None:
        select = self._select
        if select["aggregate_handling"] == "FORCE_AGGREGATES" and any(each.get(RULE) for each in self._results):
            pairs = zip(self._positions(), self._results, strict=True)
            if terms := [position for position, result in pairs if _is_group(result)]:
                select.update(group_expressions=terms, group_sets=[list(range(len(terms)))])
                select.update(aggregate_handling="STANDARD_HANDLING")

        keys = []
        others = []
        for term in select["group_expressions"]:
            result = self._result(term, prefers_tables=True)
            if value := self._use_key(term, Operation.GROUP, prefers_tables=True):
                keys.append((signature(value), term))
            else:
                others.append(signature(result or term))

        if keys:
            for node in filter(None, [*self._results, select["having"], select["qualify"], *select["modifiers"]]):
                self._represent(node, keys, others)

    def _represent(self, node: Node, keys: list[tuple[object, Node]], others: list[object]) -> None:
        """Replace each text that is now grouped by its key with the least spelling in its group."""
        if signature(node) in others:
            return

        if key := _key_of(node, keys):
            has_totals = len(self._select["group_sets"]) > 1
            template = "case when grouping(_2) = 0 then min(_1) end" if has_totals else "min(_1)"
            overwrite(node, self._builder.expression(template, node, key))
        elif node.get("type") == "GROUPING_FUNCTION":
            node["children"] = [_key_of(each, keys) or each for each in node["children"]]
        elif any(_key_of(each, keys) for each in walk(node)) and not _is_aggregate(node):
            for part in parts(node):
                self._represent(part, keys, others)

    def _use_key(self, term: Node, operation: Operation, *, prefers_tables: bool = False) -> Node | None:
        """Replace a term by its key, and return the expression that it stood for; None if it needs no key."""
        value = self._result(term, prefers_tables=prefers_tables)
        if value is None:
            self._expressions.visit(term, self._scope)
            value = self._builder.expression(SAME, term)

        key = self._expressions.key(value, operation)
        if key is None:
            return None
        if isinstance(constant_of(term), int) and any(map(_may_be_several, self._results)):
            raise Unsupported

        overwrite(term, key)
        return value

    def _result(self, term: Node, *, prefers_tables: bool) -> Node | None:
        """Return the column of the result that a term names, by its position or its name."""
        position = constant_of(term)
        if isinstance(position, int) and 1 <= position <= len(self._results):
            return self._results[position - 1]

        match term.get("column_names"):
            case [name] if name.lower() in self._names and not (prefers_tables and named(name, self._scope.columns)):
                aliased = (each for each in reversed(self._results) if each["alias"].lower() == name.lower())
                return next(aliased, self._results[self._names.index(name.lower())])
        return None

    def _positions(self) -> list[Node]:
        return [self._builder.expression(str(index + 1)) for index in range(len(self._results))]


def _key_of(node: Node, keys: list[tuple[object, Node]]) -> Node | None:
    own = signature(node)
    return next((key for value, key in keys if value == own), None)


def _may_be_several(result: Node) -> bool:
    """Tell whether a result may be the fields of a struct, so that the positions of the columns are unknown."""
    if function_of(result) != "unnest":
        return False
    return not any("split" in function_of(each) for each in arguments_of(result))


def _is_group(result: Node) -> bool:
    """Tell whether GROUP BY ALL groups by a column of the result."""
    nodes = list(walk(result))
    kinds = set(map(kind_of, nodes))
    return "COLUMN_REF" in kinds and "WINDOW" not in kinds and not any(map(_is_aggregate, nodes))


def _is_aggregate(node: Node) -> bool:
    return kind_of(node) == "FUNCTION" and function_of(node) in _aggregates()


@cache
def _aggregates() -> set[str]:
    with open_database(threads=1) as database:
        return {name for (name,) in database.execute(_AGGREGATES).fetchall()}
