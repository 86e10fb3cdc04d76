"""Calls in an app's source that need a capability, which no declaration shows: `delay=`, `table(…)` and their like.

They are recognised by their names, so each is a hint and not a proof.
"""

from __future__ import annotations

import ast
import inspect
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from openmessaging.model.driver.checking import Problem
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.spi import Capability

_SENDING = frozenset(("message", "create_message", "send", "send_sync", "send_async"))
_KEYWORDS = {
    "delay": Capability.DELAY,
    "deliver_at": Capability.DELAY,
    "ttl": Capability.EXPIRY,
    "priority": Capability.PRIORITY,
}
_OF_TASKS = _KEYWORDS.keys() - {"ttl"}
"""Those of `Task.using`. Workers apply a job's ttl themselves."""
_METHODS = {
    "access_point.table": Capability.TABLE,
    "producer.transaction": Capability.TRANSACTIONS,
    "producer.prepare": Capability.PREPARE,
    "producer.send_once": Capability.UNIQUE,
}
"""By the last two names of what is called."""
STEPS = "steps"
"""`FeatureCall.what` of the calls that put tasks together."""


class Hint(Problem, frozen=True):
    """The warning about a `FeatureCall`. Unlike other warnings, it means that a call will probably be refused."""

    fatal: bool = False


class FeatureCall(NamedTuple):
    """A call that needs a capability."""

    place: str
    """File and line."""
    what: str
    capability: Capability


def feature_calls(
    functions: Iterable[Callable[..., Any]], has: frozenset[Capability], tasks_have: frozenset[Capability] = frozenset()
) -> list[FeatureCall]:
    """The calls that need a capability other than `has`, in the modules of some functions: the first of each kind.

    The options of a task may also use the capabilities `tasks_have`.
    """
    if has >= {*_KEYWORDS.values(), *_METHODS.values()}:
        return []
    found: dict[tuple[str, str], FeatureCall] = {}
    for name, file, tree in _modules_of(functions):
        for line, what, capability in sorted(_calls(tree, tasks_have)):
            if capability not in has:
                found.setdefault((name, what), FeatureCall(f"{file}:{line}", what, capability))
    return list(found.values())


def job_delays(functions: Iterable[Callable[..., Any]]) -> Iterator[tuple[str, float | None]]:
    """Yield each place in the modules of some functions that delays a job, with the seconds if they are a number."""
    for _, file, tree in _modules_of(functions):
        for node in ast.walk(tree):
            if not isinstance(node, ast.Call) or getattr(node.func, "attr", "") != "using":
                continue

            for keyword in node.keywords:
                if _KEYWORDS.get(keyword.arg or "") is Capability.DELAY and not _is_neutral(keyword):
                    value = keyword.value.value if isinstance(keyword.value, ast.Constant) else None
                    yield f"{file}:{node.lineno}", value if isinstance(value, int | float) else None


def _modules_of(functions: Iterable[Callable[..., Any]]) -> Iterator[tuple[str, str, ast.AST]]:
    """Yield the name, the file name and the syntax tree of each module of some functions."""
    for name in dict.fromkeys(getattr(function, "__module__", "") for function in functions):
        if name == "openmessaging.django.calling":  # it only passes on what a send has asked for
            continue
        try:
            module = sys.modules[name]
            file, tree = os.path.basename(inspect.getfile(module)), ast.parse(inspect.getsource(module))
        except KeyError, OSError, TypeError, SyntaxError:  # no source, or it was edited since
            continue
        yield name, file, tree


def _calls(tree: ast.AST, tasks_have: frozenset[Capability]) -> Iterator[tuple[int, str, Capability]]:
    of_tasks = {name for name in _OF_TASKS if _KEYWORDS[name] not in tasks_have}
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            method, owner = node.func.attr, node.func.value
            called = f"{getattr(owner, 'attr', getattr(owner, 'id', ''))}.{method}"
            if called in _METHODS:
                yield node.lineno, f"{method}(…)", _METHODS[called]
            if method in ("then", "on_failure") and _has_step(owner):
                yield node.lineno, STEPS, Capability.TRANSACTIONS
            if method in _SENDING or method == "using":
                yield from (
                    (node.lineno, f"{each.arg}=", _KEYWORDS[each.arg])
                    for each in node.keywords
                    if each.arg and each.arg in (of_tasks if method == "using" else _KEYWORDS) and not _is_neutral(each)
                )


def _has_step(tree: ast.AST) -> bool:
    return any(getattr(node, "attr", "") == "step" or getattr(node, "id", "") == "group" for node in ast.walk(tree))


def _is_neutral(keyword: ast.keyword) -> bool:
    """Whether an option is given a value that turns it off."""
    neutral = (None, DEFAULT_PRIORITY if keyword.arg == "priority" else 0)
    return isinstance(keyword.value, ast.Constant) and keyword.value.value in neutral
