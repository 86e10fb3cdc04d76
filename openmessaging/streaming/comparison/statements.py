"""Rewriting a statement so that it compares captured text as the source does, with a warning wherever it cannot."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

import duckdb

from openmessaging.connectors.text_types import MySqlType, read_text_types
from openmessaging.streaming.comparison.collations import Macros
from openmessaging.streaming.comparison.notes import note_of
from openmessaging.streaming.comparison.rules import Rule
from openmessaging.streaming.comparison.scopes import Column, Scope
from openmessaging.streaming.comparison.selects import Selects
from openmessaging.streaming.comparison.trees import Builder, Unsupported, bare
from openmessaging.streaming.queries.database import describe
from openmessaging.streaming.queries.statement import inner_query
from openmessaging.streaming.queries.syntax import (
    Node,
    changed_sql,
    function_of,
    parsed,
    qualifiers_of,
    to_sql,
    tokens_of,
)

logger = logging.getLogger("openmessaging.streaming")

View = tuple[str | None, str]
"""The schema, if any, and the name of a table in the database."""
Rules = dict[View, dict[str, Rule]]
_NOT_BOUND = duckdb.BinderException, duckdb.CatalogException, duckdb.ParserException, duckdb.NotImplementedException
_COMPARE_UNNAMED = frozenset(("distinct", "natural", "columns", "union", "except", "intersect", "all"))
"""The words by which a statement may compare columns that it does not name."""
_SIMPLIFY = (
    "Write a SELECT, or a COPY of one, that names its columns and compares text only with text, "
    "and do the rest in a second query on its result"
)


class SourceComparisons:
    """Rewrites the statements for one database. Each warning is logged once, after `prefix`."""

    def __init__(self, database: Any, prefix: str = "") -> None:
        self._database = database
        self._prefix = prefix
        self._builder = Builder(database)
        self._macros = Macros(database)
        self._logged: set[str] = set()

    def rewrite(self, sql: str, schemas: Mapping[View, Any], parameters: Mapping[str, Any]) -> str:
        """Return a statement with the same columns that compares as the sources do; the same text if it does already.

        The database must have the views, whose Arrow `schemas` have the notes. A faulty statement stays as it is.
        """
        rules = _rules_of(schemas)
        if not any(rules.values()) and "collate" not in sql.lower():
            return sql

        try:
            sql, warnings = self._rewritten(sql, rules, parameters)
        except Unsupported, RecursionError:
            warnings = [rule.warning(_SIMPLIFY) for rule in _mentioned(sql, rules)]

        for warning in warnings:
            if warning not in self._logged:
                self._logged.add(warning)
                logger.warning("%s%s", self._prefix, warning)
        return sql

    def _rewritten(self, sql: str, rules: Rules, parameters: Mapping[str, Any]) -> tuple[str, list[str]]:
        query = inner_query(sql) or sql
        tree = parsed(self._database, query)
        if tree is None or "'/dev/" in query:  # describing a pipe would consume it
            raise Unsupported

        selects = Selects(self._builder, self._macros, partial(self._columns, rules, parameters))
        selects.visit(tree, Scope())
        applied = selects.expressions.applied
        warnings = selects.expressions.warnings
        if not applied:
            return sql, warnings

        # As it was written, DuckDB refuses a statement that names a collation of MySQL.
        is_explicit = any(rule.is_explicit for rule in applied)
        columns = None if is_explicit else self._describe(query, parameters)
        if columns is None and not is_explicit:
            return sql, []

        names = [name for name, _ in columns or ()]
        rewritten = changed_sql(self._database, bare(tree), names)
        if columns and columns != self._describe(rewritten, parameters):
            return sql, warnings + [rule.warning(_SIMPLIFY) for rule in applied]
        return sql.replace(query, f" {rewritten} ", 1), warnings

    def _columns(self, rules: Rules, parameters: Mapping[str, Any], table: Node) -> list[Column] | None:
        if function_of(table.get("function", {})) in ("query", "query_table"):
            raise Unsupported

        source = table | {"column_name_alias": []} if "table_name" in table else table
        select = self._builder.query("from t") | {"from_table": source}
        described = self._describe(to_sql(self._database, select), parameters)
        if described is None:
            return None

        schema = next((each for each in qualifiers_of(table) if each not in ("memory", "main", "temp")), None)
        noted = rules.get((schema, table.get("table_name", "").lower()), {})
        columns = []
        for name, kind in described:
            rule = noted.get(name) or noted.get(name.removeprefix("body."))
            is_uuid = kind == "UUID" and rule is not None and rule.kind == MySqlType("uuid")
            columns.append(Column(name, rule if kind == "VARCHAR" or is_uuid else None, kind == "VARCHAR"))
        return columns

    def _describe(self, query: str, parameters: Mapping[str, Any]) -> list[tuple[str, str]] | None:
        try:
            return describe(self._database, query, parameters)
        except _NOT_BOUND:
            return None


def _rules_of(schemas: Mapping[View, Any]) -> Rules:
    rules: Rules = {}
    for (schema, name), columns in schemas.items():
        types = read_text_types(note_of(columns))
        rules[schema, name.lower()] = {column: Rule(name, column, kind) for column, kind in types.items()}
    return rules


def _mentioned(sql: str, rules: Rules) -> list[Rule]:
    """Return the rules of the columns that a statement may compare, going by its words alone."""
    words = {token.name.lower() for token in tokens_of(sql) if token.name}
    takes_all = not words.isdisjoint(_COMPARE_UNNAMED)
    return [rule for table in rules.values() for rule in table.values() if takes_all or rule.column.lower() in words]
