"""Translation of filter conditions into broker-side expressions.

Brokers have fewer operators and treat every property as a string. They get an expression that matches a superset, and
the consumer applies the exact condition.

An evaluation error, such as `n >= 5` for `abc`, rejects the message regardless of the rest of the expression. So an OR
may contain only one term that can fail, and it comes last.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from openmessaging.drivers.rocketmq.codec import REST, TAG, is_tag
from openmessaging.filters import Condition, tree

_WORD = re.compile(
    r"(?!(?:NOT|AND|OR|BETWEEN|IN|TRUE|FALSE|NULL|IS|CONTAINS|STARTSWITH|ENDSWITH)\Z)[a-z_]\w*\Z", re.I | re.A
)
_OWN = re.compile(r"[A-Z_]+\Z")
"""Names reserved for system properties; user properties with such names are escaped."""
_SMALLEST = 1e-300
"""Brokers refuse 0.0 as too small for a double."""
_WIDER = {"<": "<=", ">": ">=", "<=": "<=", ">=": ">=", "=": "="}
"""Strict comparisons are relaxed, because different numbers may be equal as doubles."""
_MIRRORED = {"<": ">", ">": "<", "<=": ">=", ">=": "<=", "=": "="}


class _Text(NamedTuple):
    sql: str
    fails: bool
    """Whether it may fail for a message."""


def expression(types: Any, condition: Condition | None) -> Any:
    """The filter expression to subscribe with."""
    tags = _tags(condition.root) if condition is not None else None
    if tags:
        return types.FilterExpression(type=types.FilterType.TAG, expression=" || ".join(tags))
    text = _widened(condition.root) if condition is not None else None
    if text is None:
        return types.FilterExpression(type=types.FilterType.TAG, expression="*")
    # Properties that overflowed into the body are filtered by the consumer.
    return types.FilterExpression(type=types.FilterType.SQL, expression=f"{REST} IS NOT NULL OR {text.sql}")


def _tags(node: tree.Node) -> list[str]:
    """The tags of a condition that tests only the tag."""
    match node:
        case tree.Compare(operator="=", left=tree.Property(name=name), right=tree.Literal(value=str(tag))):
            items = [tag]
        case tree.In(operand=tree.Property(name=name), items=found):
            items = [each.value for each in found if isinstance(each, tree.Literal) and isinstance(each.value, str)]
            items = items if len(items) == len(found) else []
        case _:
            return []
    return items if name == TAG and all(is_tag(each) and each == each.strip() for each in items) else []


def _widened(node: tree.Node) -> _Text | None:
    """An expression that matches a superset of the condition; None matches everything."""
    match node:
        case tree.And(terms=terms):
            return _widened_and(terms)
        case tree.Or(terms=terms):
            return _widened_or(terms)
        case tree.Compare(operator=operator, left=tree.Property(name=name), right=tree.Literal(value=value)):
            return _comparison(name, operator, value)
        case tree.Compare(operator=operator, left=tree.Literal(value=value), right=tree.Property(name=name)):
            return _comparison(name, _MIRRORED.get(operator, operator), value)
        case tree.In(operand=tree.Property(name=name), items=items):
            return _widened_in(name, items)
        case tree.IsNull(operand=tree.Property(name=name)) if _is_word(name):
            return _Text(f"{name} IS NULL", False)
    return None


def _widened_and(terms: Sequence[tree.Node]) -> _Text | None:
    """Translate an AND. Leaving out a term that cannot be translated only makes it match more."""
    texts = [text for text in map(_widened, terms) if text is not None]
    return _joined(" AND ", texts) if texts else None


def _widened_or(terms: Sequence[tree.Node]) -> _Text | None:
    """Translate an OR. It needs all of its terms, and at most one of them may fail, which then comes last."""
    texts = [text for text in map(_widened, terms) if text is not None]
    if len(texts) < len(terms) or sum(text.fails for text in texts) > 1:
        return None
    return _joined(" OR ", sorted(texts, key=lambda text: text.fails))


def _widened_in(name: str, items: Sequence[tree.Node]) -> _Text | None:
    """Translate an IN to an OR of equalities, none of which may fail."""
    texts = []
    for item in items:
        text = _comparison(name, "=", item.value) if isinstance(item, tree.Literal) else None
        if text is None or text.fails:
            return None
        texts.append(text)
    return _joined(" OR ", texts)


def _comparison(name: str, operator: str, value: tree.Constant) -> _Text | None:
    if not _is_word(name) or operator not in _WIDER:
        return None
    if isinstance(value, bool):
        return _Text(f"{name} = {str(value).upper()}", False) if operator == "=" else None
    if isinstance(value, str):
        if operator != "=" or not value or not value.isprintable():
            return None
        quoted = value.replace("'", "''")
        return _Text(f"{name} = '{quoted}'", False)
    if value is None or value < 0:  # brokers parse a sign as an operator
        return None
    if value < _SMALLEST:
        return _Text(f"{name} < {_SMALLEST}", True) if operator in ("=", "<", "<=") else None
    return _Text(f"{name} {_WIDER[operator]} {float(value):.17e}", True)


def _is_word(name: str) -> bool:
    return _WORD.match(name) is not None and (name == TAG or _OWN.match(name) is None) and not name.startswith(REST)


def _joined(word: str, texts: list[_Text]) -> _Text:
    return _Text(f"({word.join(each.sql for each in texts)})", any(each.fails for each in texts))
