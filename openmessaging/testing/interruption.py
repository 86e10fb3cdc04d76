"""Stops a function between two of its statements, as the end of its worker would.

Only the function's own body is traced. What it calls runs whole, so a test's fake of a service stays atomic.
"""

from __future__ import annotations

import ast
import inspect
import sys
import types
from collections.abc import Awaitable, Callable, Generator, Iterator
from functools import lru_cache, partial
from typing import Any

from openmessaging.runtime.listener import function_of
from openmessaging.system.user_threads import around_call

_CHANGES = ast.Assign | ast.AugAssign | ast.AnnAssign | ast.Delete


class Interrupted(BaseException):
    """Ends a call in place of its worker. It is no `Exception`, since a real end cannot be caught."""


class Interruption:
    """Raises `Interrupted` in one call of a function, unless that ends before.

    Args:
        share: how far the call gets, from 0 to 1.
        is_allowed: asked at that moment.
    """

    def __init__(self, function: Callable[..., Any], share: float, is_allowed: Callable[[], bool]) -> None:
        self._code = getattr(inspect.unwrap(function_of(inspect.unwrap(function))), "__code__", None)
        self._statements = _statements(self._code) if self._code else {}
        self._left = 1 + int(share * len(set(self._statements.values())))
        self._is_allowed = is_allowed
        self._statement: int | None = None
        self.place = ""
        """The file and line before which the call was stopped."""

    @types.coroutine
    def run[T](self, call: Callable[[], Awaitable[T]]) -> Generator[Any, Any, T]:
        """Await a call. The trace is on only during its own steps, in the event loop and in a thread."""
        steps = self._with_threads(call)
        step: Callable[[], Any] = partial(steps.send, None)
        while True:
            try:
                awaited = self._traced(step)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            try:
                step = partial(steps.send, (yield awaited))
            except BaseException as thrown:
                step = partial(steps.throw, thrown)

    async def _with_threads[T](self, call: Callable[[], Awaitable[T]]) -> T:
        token = around_call.set(self._traced)
        try:
            return await call()
        finally:
            around_call.reset(token)

    def _traced[T](self, function: Callable[[], T]) -> T:
        before = sys.gettrace()  # of a debugger, or of coverage
        sys.settrace(self._trace)
        try:
            return function()
        finally:
            sys.settrace(before)

    def _trace(self, frame: types.FrameType, event: str, _: object) -> Any:  # pragma: no cover - nothing traces a trace
        # Under SyncTestApp, other calls of the function may run in this thread while this one waits.
        if frame.f_code is not self._code or around_call.get() != self._traced:
            return None
        if event == "line" and (statement := self._statements.get(frame.f_lineno)) != self._statement:
            self._statement = statement
            if statement is not None:
                self._left -= 1
                if self._left == -1 and self._is_allowed():
                    self.place = f"{frame.f_code.co_filename}:{statement}"
                    raise Interrupted(self.place)
        return self._trace


@lru_cache(256)
def _statements(code: types.CodeType) -> dict[int, int]:
    """For each line of a statement that a function may be stopped before, its first. Empty without the source."""
    try:
        lines, first = inspect.getsourcelines(code)
        heading = ["if True:\n"] if lines[0][0].isspace() else []  # dedenting would fail on a text of several lines
        tree = ast.parse("".join([*heading, *lines]))
    except OSError, SyntaxError:
        return {}
    ast.increment_lineno(tree, first - 1 - len(heading))
    return {
        line: each.lineno
        for each in (_stops(tree) if code.co_name != "<lambda>" else ())
        for line in range(each.lineno, (each.end_lineno or 0) + 1)
    }


def _stops(node: ast.AST) -> Iterator[ast.stmt]:
    """The statements with an effect. Cleanup is left out: it releases what a real end would take with the process."""
    for child in ast.iter_child_nodes(node):
        if child in getattr(node, "finalbody", ()):
            continue
        if not isinstance(child, _CHANGES | ast.Expr | ast.Return):
            yield from _stops(child)
        elif child.lineno != getattr(node, "lineno", 0) and any(
            isinstance(each, _CHANGES | ast.Call | ast.Await) for each in ast.walk(child)
        ):
            yield child
