"""Rewriting the comparisons within an expression, so that they compare keys instead of texts."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from openmessaging.connectors.text_types import MySqlType
from openmessaging.streaming.comparison.collations import Macros
from openmessaging.streaming.comparison.rules import SAME, Operation, Rule, chosen_among, is_supported, prevailing
from openmessaging.streaming.comparison.scopes import Column, Scope
from openmessaging.streaming.comparison.trees import (
    COLUMN,
    IS_EXACT,
    RULE,
    Builder,
    Unsupported,
    constant_of,
    reference,
)
from openmessaging.streaming.queries.syntax import (
    Node,
    arguments_of,
    function_of,
    kind_of,
    overwrite,
    parts,
    qualifiers_of,
    walk,
)

_EQUALITY = re.compile(r"COMPARE_(NOT_?)?(EQUAL|IN|DISTINCT_FROM)")
_TO_TEXT = re.compile(r"'(text|varchar|string|char|bpchar)'", re.IGNORECASE)
_CHOOSES = re.compile(r"if|ifnull|greatest|least|(first|last|nth|any)(_value)?|arbitrary|lag|lead")
_CHOOSES_FIRST = re.compile(r"nullif|(arg_?)?(min|max)(_by|_null)?")
_EDITS = re.compile(
    r"\|\||concat(_ws)?|lower|upper|[lu]case|[lr]?trim|[lr]pad|left|right|substr(ing)?|split_part|reverse|repeat"
    r"|replace|translate|strip_accents|regexp_(replace|extract)|string_agg|group_concat|listagg"
)
_CLEANS = re.compile(r"r?trim|replace|translate|regexp_replace|lower|upper|count")
_SEARCHES = re.compile(r"(starts|ends)_with|prefix|suffix|\^@|(not_)?like_escape")
_RANKS = re.compile(r"median|mode|quantile(_disc)?|min|max")
_DURATION = re.compile(r"-?\d{1,3}(:[0-5]?\d){1,2}(\.\d+)?")
_WITHIN_GROUP = ("mode", 0), ("quantile_disc", 1), ("quantile_cont", 1)
"""The functions that return a value of their ORDER BY when they have this many arguments."""
_NAME_KEYS = "function_name", "qualified_name", "children", "arguments"


class Expressions:
    """Rewrites expressions in place, and annotates each with its rule. `subquery` does that for a query within one."""

    def __init__(self, builder: Builder, macros: Macros, subquery: Callable[[Node, Scope], list[Column]]) -> None:
        self._builder = builder
        self._macros = macros
        self._subquery = subquery
        self.applied: list[Rule] = []
        """The rules for which something was rewritten."""
        self.warnings: list[str] = []

    def visit(self, node: Node, scope: Scope) -> None:
        """Rewrite an expression, or those that a node holds. Raises Unsupported."""
        match kind_of(node):
            case "COLUMN_REF":
                self._resolve(node, scope)
            case "SUBQUERY":
                self._visit_subquery(node, scope)
            case "LAMBDA" if _is_parameters(node["lhs"]):
                parameters = [Column(name) for each in walk(node["lhs"]) for name in each.get("column_names", ())]
                self.visit(node["expr"], Scope(scope, scope.ctes, parameters))
            case "STAR" | "POSITIONAL_REFERENCE":
                raise Unsupported
            case _:
                self._unchain(node, scope)
                for part in parts(node):
                    self.visit(part, scope)
                self._rewrite(node)

    def visit_subqueries(self, node: Node, scope: Scope) -> None:
        """Rewrite only the subqueries below a node. Raises Unsupported."""
        for part in parts(node):
            if kind_of(part) == "SUBQUERY":
                self._visit_subquery(part, scope)
            else:
                self.visit_subqueries(part, scope)

    def template(self, rule: Rule | None, operation: Operation) -> str:
        """Return the SQL for a rule's key, which the caller must use. Notes a warning if there is none."""
        if rule is None:
            return SAME

        template = rule.template(operation, self._macros)
        if template is None:
            self.warnings.append(rule.warning())
        elif template != SAME:
            self.applied.append(rule)
        return template or SAME

    def compare(self, operands: Sequence[Node], operation: Operation) -> bool:
        """Replace visited operands by their keys, and return whether those are anything else."""
        if operands and all(function_of(each) == "row" for each in operands):
            columns = zip(*map(arguments_of, operands), strict=False)
            changes = [self.compare(each, operation) for each in columns]
            return any(changes)

        self._warn_of_positions(operands)
        if operation is not Operation.LIKE:
            self._warn_of_durations(operands)

        template = self.template(_rule_of(operands), operation)
        if template == SAME:
            return False

        for each in operands:
            overwrite(each, self._builder.expression(template, each))
        return True

    def key(self, node: Node, operation: Operation) -> Node | None:
        """Return the key of a visited expression; None if it is its own."""
        key = self._builder.expression(SAME, node)
        return key if self.compare([key], operation) else None

    def warn(self, rule: Rule | None, operation: Operation, step: str) -> None:
        """Note a warning for an operation that is not rewritten, unless it need not be."""
        if rule is None:
            return

        template = rule.template(operation, self._macros)
        if template != SAME:
            self.warnings.append(rule.warning(step if template else ""))

    def _resolve(self, node: Node, scope: Scope) -> None:
        column = scope.find(node["column_names"])
        if column is None:
            return

        rule = column.rule
        if column.merged and len(node["column_names"]) == 1:
            overwrite(node, column.merged)
            rule = column.merged[RULE]
        node.update({COLUMN: column, RULE: rule, IS_EXACT: not (column.may_be_text or rule)})

    def _unchain(self, node: Node, scope: Scope) -> None:
        """Write `name.lower()` as `lower(name)`, so that the column is seen."""
        path = qualifiers_of(node) if kind_of(node) == "FUNCTION" else []
        column = scope.find(path) if path and path != ["main"] else None
        if column and column.rule:
            self._call(node, function_of(node), reference(*path), *arguments_of(node))
            node.update(schema="", catalog="")

    def _visit_subquery(self, node: Node, scope: Scope) -> None:
        columns = self._subquery(node["subquery"]["node"], scope)
        if node["subquery_type"] == "SCALAR":
            node[RULE] = columns[0].rule and columns[0].rule.chosen()
        if not node.get("child"):
            return

        self.visit(node["child"], scope)
        operands = arguments_of(node["child"]) if len(columns) > 1 else [node["child"]]
        names = [f"_oms_{index}" for index in range(len(columns))]
        keys = [
            reference(name) | {RULE: column.rule, IS_EXACT: not column.may_be_text}
            for name, column in zip(names, columns, strict=True)
        ]
        changes = [
            self.compare(pair, _operation(node["comparison_type"])) for pair in zip(operands, keys, strict=False)
        ]
        if any(changes):
            around = self._builder.query(f"from (select 1) _oms_values({', '.join(names)})")
            around["from_table"]["subquery"]["node"] = node["subquery"]["node"]
            node["subquery"]["node"] = around | {"select_list": keys}

    def _rewrite(self, node: Node) -> None:
        """Rewrite a node whose parts have been visited."""
        match kind_of(node), node.get("type"):
            case "CONSTANT", _:
                node[IS_EXACT] = isinstance(constant_of(node), int | float)
            case "CAST", _:
                is_text = _TO_TEXT.search(str(node.get("type_expr") or node.get("cast_type")))
                node[IS_EXACT] = bool(node["child"].get(RULE)) or not is_text
            case "COLLATE", _:
                self._collate(node)
            case "COMPARISON", kind:
                self.compare([node["left"], node["right"]], _operation(str(kind)))
            case "BETWEEN", _:
                self.compare([node["input"], node["lower"], node["upper"]], Operation.LESS)
            case "OPERATOR", "COMPARE_IN" | "COMPARE_NOT_IN":
                self.compare(node["children"], Operation.EQUAL)
            case "OPERATOR", "OPERATOR_COALESCE":
                node[RULE] = _chosen(node["children"])
            case "OPERATOR", "ARRAY_SLICE" | "ARRAY_EXTRACT":
                node[RULE] = _edited(node["children"][:1])
            case "CASE", _:
                node[RULE] = _chosen([*(each["then_expr"] for each in node["case_checks"]), node["else_expr"]])
            case "FUNCTION" | "WINDOW", _:
                rule = self._result_rule(function_of(node), arguments_of(node))
                self._rewrite_clauses(node)
                self._rewrite_call(node)
                node[RULE] = rule

    def _collate(self, node: Node) -> None:
        collation = node["collation"].lower()
        if collation == "binary" or not is_supported(collation):  # one of DuckDB's
            node[IS_EXACT] = True
            return

        rule = Rule("the query", self._builder.text_of(node["child"]), MySqlType("text", collation), is_explicit=True)
        self.applied.append(rule)
        overwrite(node, node["child"] | {RULE: rule, IS_EXACT: False})

    def _result_rule(self, name: str, arguments: list[Node]) -> Rule | None:
        if _CHOOSES.fullmatch(name):
            return _chosen(arguments[1:] if name == "if" else arguments)
        if _CHOOSES_FIRST.fullmatch(name):
            return _chosen(arguments[:1])

        if not _CLEANS.fullmatch(name):
            rules = (each.get(RULE) for each in arguments)
            self.warnings += [rule.warning() for rule in rules if rule and rule.needs_conversion]
        return _edited(arguments) if _EDITS.fullmatch(name) else None

    def _rewrite_clauses(self, call: Node) -> None:
        """Rewrite the DISTINCT, PARTITION BY and ORDER BY of a call."""
        for each in call.get("partitions", ()):
            self.compare([each], Operation.GROUP)
        for each in call.get("orders", ()):
            self.compare([each["expression"]], Operation.SORT)

        name = function_of(call)
        orders = [each["expression"] for each in call.get("arg_orders") or call.get("order_bys", {}).get("orders", ())]
        if name == "approx_count_distinct" or (name == "count" and call["distinct"]):
            self.compare(arguments_of(call), Operation.GROUP)
        elif call["distinct"] and name not in ("min", "max"):
            step = f"Call {name} without DISTINCT, on a subquery with SELECT DISTINCT"
            self.warn(_rule_of(arguments_of(call)[:1]), Operation.SORT if orders else Operation.GROUP, step)
        elif (name, len(arguments_of(call))) in _WITHIN_GROUP:
            self.warn(_rule_of(orders), Operation.SORT, "Write ORDER BY with LIMIT instead of WITHIN GROUP")
        else:
            for each in orders:
                self.compare([each], Operation.SORT)

    def _rewrite_call(self, call: Node) -> None:
        name = function_of(call)
        arguments = arguments_of(call)
        match name, arguments:
            case "min" | "max", [value]:
                if key := self.key(value, Operation.LESS):
                    self._call(call, f"arg_{name}", value, key)
            case "greatest" | "least" | "nullif", _:
                self._choose(call, name, arguments)
            case "~~" | "!~~", [_, _]:
                self._like(call, arguments)
            case "~~*" | "!~~*", [value, _] if value.get(RULE) and value[RULE].collation:
                self.compare(arguments, Operation.LIKE)
            case "contains", [whole, _] if whole.get(RULE):
                self.compare(arguments, Operation.LIKE)
            case "contains" | "list_contains", [values, value]:  # as in `name in ?`
                self._among(values, value)
            case _, [_, key, *_] if _CHOOSES_FIRST.fullmatch(name) and name not in ("min", "max"):
                self.compare([key], Operation.LESS)
            case _, [value, pattern, *_] if name.startswith("regexp_") and not _is_exact_regexp(call):
                self._regexp(value, pattern)
            case "instr" | "position" | "strpos", _:
                self._locate(name, arguments)
            case _ if _SEARCHES.fullmatch(name):
                self.compare(arguments, Operation.LIKE)
            case _ if _RANKS.fullmatch(name):
                self.warn(_rule_of(arguments[:1]), Operation.LESS, f"Write ORDER BY with LIMIT instead of {name}")

    def _choose(self, call: Node, name: str, values: list[Node]) -> None:
        keys = [self._builder.expression(SAME, each) for each in values]
        if not self.compare(keys, Operation.EQUAL if name == "nullif" else Operation.LESS):
            return

        count = len(values)
        if name == "nullif":
            template = "case when _1 = _2 then null else _3 end"
        else:
            numbers = range(1, count + 1)
            branches = " ".join(f"when _{each} then _{each + count}" for each in numbers)
            template = f"case {name}({_places(count)}) {branches} end"
        overwrite(call, self._builder.expression(template, *keys, *values))

    def _like(self, call: Node, operands: list[Node]) -> None:
        rule = _rule_of(operands)
        pattern = constant_of(operands[1])
        self.compare(operands, Operation.LIKE)

        # MySQL takes a backslash as the escape, but at the end for itself. DuckDB is slower with an escape.
        may_escape = not isinstance(pattern, str) or "\\" in pattern
        if rule and rule.collation and may_escape:
            self.applied.append(rule)
            like = "like" if function_of(call) == "~~" else "not like"
            template = rf"_1 {like} regexp_replace(_2, '(?s)^((?:[^\\]|\\.)*)\\$', '\1\\\\') escape '\'"
            overwrite(call, self._builder.expression(template, *operands))

    def _locate(self, name: str, operands: list[Node]) -> None:
        rule = _rule_of(operands)
        if self.compare(operands, Operation.LIKE) and rule:
            text = f"{name} ignores the accents of {rule.column!r}, which the source may not do there"
            self.warnings.append(f"{rule.table}: {text}. Write LIKE to get its answer")

    def _warn_of_positions(self, operands: Sequence[Node]) -> None:
        """Warn if an ENUM or SET is compared with a number, which MySQL takes for the position of a member."""
        rule = prevailing(each.get(RULE) for each in operands)
        has_members = rule and isinstance(rule.kind, MySqlType) and rule.kind.name in ("enum", "set")
        if rule and has_members and any(isinstance(constant_of(each), int) for each in operands):
            self.warnings.append(rule.warning("Write the member in quotes, and not its position"))

    def _warn_of_durations(self, operands: Sequence[Node]) -> None:
        """Warn of a comparison of a TIME with a text, if MySQL compares texts there and MariaDB durations."""
        rule = _rule_of(operands)
        texts = [text for text in map(constant_of, operands) if isinstance(text, str)]
        if rule is None or rule.kind != MySqlType("time") or not texts:
            return

        is_column = any(kind_of(each) == "COLUMN_REF" for each in operands)
        if is_column and all(map(_DURATION.fullmatch, texts)):
            return

        text = f"{rule.column!r} is compared as a duration here, which the source may not do"
        self.warnings.append(f"{rule.table}: {text}. Compare the column itself with a time such as '09:00:00'")

    def _among(self, values: Node, value: Node) -> None:
        if isinstance(constant_of(values), str):
            self.compare([values, value], Operation.LIKE)
            return

        item = reference("_oms_item")
        if self.compare([value, item], Operation.EQUAL):
            overwrite(values, self._builder.expression("list_transform(_1, lambda _oms_item: _2)", values, item))

    def _regexp(self, value: Node, pattern: Node) -> None:
        rule = _rule_of([value, pattern])
        if rule and rule.collation.endswith("_ci"):
            self.applied.append(rule)
            overwrite(pattern, self._builder.expression("'(?i)' || _1", pattern))
        elif rule and not rule.collation and not rule.needs_conversion:
            self.template(rule, Operation.LIKE)

    def _call(self, call: Node, name: str, *arguments: Node) -> None:
        """Give a call another function and arguments. Its FILTER and OVER stay."""
        new = self._builder.expression(f'"{name}"({_places(len(arguments))})', *arguments)
        call.update({key: new[key] for key in _NAME_KEYS if key in new})


def _places(count: int) -> str:
    return ", ".join(f"_{number}" for number in range(1, count + 1))


def _is_parameters(node: Node) -> bool:
    """Tell whether the left side of an arrow may be that of a lambda. Otherwise it is JSON."""
    return kind_of(node) == "COLUMN_REF" or function_of(node) == "row"


def _is_exact_regexp(call: Node) -> bool:
    """Tell whether the options of a call ask for a case-sensitive or a literal match."""
    first = 3 if function_of(call) == "regexp_replace" else 2
    options = map(constant_of, arguments_of(call)[first:])
    return any("c" in each or "l" in each for each in options if isinstance(each, str))


def _operation(comparison: str) -> Operation:
    return Operation.EQUAL if _EQUALITY.fullmatch(comparison) else Operation.LESS


def _rule_of(operands: Sequence[Node]) -> Rule | None:
    if any(each.get(IS_EXACT) for each in operands):
        return None
    return prevailing(each.get(RULE) for each in operands)


def _chosen(values: Sequence[Node]) -> Rule | None:
    return chosen_among([each.get(RULE) for each in values if _may_be_text(each)])


def _may_be_text(node: Node) -> bool:
    is_null = kind_of(node) == "CONSTANT" and constant_of(node) is None
    return not (is_null or node.get(IS_EXACT))


def _edited(values: Sequence[Node]) -> Rule | None:
    return prevailing(each[RULE].edited() for each in values if each.get(RULE))
