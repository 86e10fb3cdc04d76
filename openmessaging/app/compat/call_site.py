"""Tells whether the caller of a method hands the result to asyncio or drops it, by reading the caller's bytecode.

Outside an event loop, `app.request(…)` returns the reply, but programs of 0.1.0 write
`run_coroutine_threadsafe(app.request(…), loop)` and need a coroutine. No value is both None and a coroutine, and after
the request it is too late to find out. Only the call site tells the two apart.

This is frozen: it serves `send`, `request`, `resume` and `run` as they were released, and learns no further pattern.
A call that it turns into a sync one is warned of. Every other method has one name for sync code and one for asyncio.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
import sys
from collections import ChainMap
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import lru_cache, wraps
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple, cast

from openmessaging.app.mistakes import logger, warn_once

_RUNNERS = (asyncio.run, asyncio.Runner.run, asyncio.create_task, asyncio.ensure_future, asyncio.wait_for)
_RUNNER_NAMES = ("run_coroutine_threadsafe", "run_until_complete")
"""Runners that are known by their name, wherever they are taken from."""
_MAX_HELPERS = 3
"""How many of the program's own functions a coroutine is followed through."""
_PADDING = ("PUSH_NULL", "EXTENDED_ARG", "NOP")
_ATTRIBUTE = ("LOAD_ATTR", "LOAD_METHOD")
_VARIABLE = ("FAST", "NAME", "GLOBAL", "DEREF")

Callee = tuple[str, ...]
"""A dotted name, such as `("asyncio", "run")`. It begins with "" if its start is not a name."""


class _Step(NamedTuple):
    """An instruction, and the line and column where its expression starts and ends."""

    offset: int
    operation: str
    name: Any
    start: tuple[int, int]
    end: tuple[int, int]

    def covers(self, other: _Step) -> bool:
        return self.start <= other.start and other.end <= self.end

    def does(self, verb: str) -> bool:
        """Whether it is a `LOAD` or a `STORE` of a variable."""
        return self.operation.startswith(tuple(f"{verb}_{kind}" for kind in _VARIABLE))


def in_place_of[F: Callable[..., Coroutine[Any, Any, Any]]](method: F, call: Callable[..., Any]) -> F:
    """Make a plain function pass for a coroutine function, since mocks and frameworks ask whether to await it."""
    inspect.markcoroutinefunction(call)
    return cast(F, wraps(method)(call))


def runs_if_discarded[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Let a coroutine function run in an event loop of its own where none runs and its caller drops the result."""

    def call(*arguments: Any, **named: Any) -> Any:
        coroutine = method(*arguments, **named)
        if asyncio._get_running_loop() is None and is_discarded(sys._getframe(1)):
            warn_of_sync_call(method.__name__, sys._getframe(1))
            return asyncio.run(coroutine)
        return coroutine

    return in_place_of(method, call)


def warn_of_sync_call(name: str, caller: FrameType, *, in_app_loop: bool = False) -> None:
    """Warn, once for each line, of a coroutine method that is called as a plain one."""
    text = f"{name}() without await works only where its caller's code shows that it will not be awaited"
    step = f"Write {name}_sync(…){' in a thread' if in_app_loop else ''}, or await it"
    warn_once(f"{caller.f_code.co_filename}:{caller.f_lineno}: {text}. {step}")


def logged_if_dropped(name: str, coroutine: Coroutine[Any, Any, Any], caller: FrameType) -> Coroutine[Any, Any, Any]:
    """Wrap a coroutine, so that an error is logged if it never runs. Python's own warning is easily missed."""
    made = _Unstarted(name, coroutine, caller).run()
    made.__qualname__ = name  # type: ignore[attr-defined] # for that warning
    return made


class _Unstarted:
    __slots__ = ("_coroutine", "_has_run", "_site")

    def __init__(self, name: str, coroutine: Coroutine[Any, Any, Any], caller: FrameType) -> None:
        self._coroutine, self._has_run = coroutine, False
        self._site = caller.f_code.co_filename, caller.f_lineno, name

    async def run(self) -> Any:
        self._has_run = True
        return await self._coroutine

    def __del__(self) -> None:
        if not self._has_run:
            self._coroutine.close()
            text = "%s:%s: nothing was sent, because %s() never ran. Await it, or in sync code write %s_sync(…)"
            logger.error(text, *self._site, self._site[-1])


def is_discarded(caller: FrameType | None) -> bool:
    """Whether plain code drops the result of the call that it is making, itself or after returning it."""
    while caller is not None and not caller.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
        following = _after_call(caller.f_code, caller.f_lasti)
        if following != "RETURN_VALUE":
            return following == "POP_TOP"
        caller = caller.f_back
    return False


@lru_cache(1024)
def _after_call(code: CodeType, offset: int) -> str:
    """The instruction that takes the result of the call at an offset; empty if no call is there."""
    steps = list(dis.get_instructions(code))
    running = [step for step in steps if step.offset <= offset][-1]
    names = [step.opname for step in steps if step.offset >= running.offset and step.opname not in _PADDING]
    return names[1] if len(names) > 1 and names[0].startswith("CALL") else ""


def wants_coroutine(caller: FrameType) -> bool:
    """Whether the call that a frame is making becomes the first argument of a function that runs coroutines.

    The result may go there through a variable, and through functions of the program. In doubt, the answer is no.
    """
    if caller.f_code.co_qualname == "AsyncToSync.__call__":  # asgiref's, which Django's sync views use
        return True
    callees = _callees_of_call(caller.f_code, caller.f_lasti)
    return any(_runs(each, ChainMap(dict(caller.f_locals), caller.f_globals), _MAX_HELPERS) for each in callees)


def _runs(callee: Callee, names: Mapping[str, Any], helpers: int) -> bool:
    """Whether a function runs its first argument as a coroutine."""
    if callee[-1] in _RUNNER_NAMES:
        return True
    found, bound = names.get(callee[0]), False
    for attribute in callee[1:]:
        found, bound = inspect.getattr_static(found, attribute, None), not isinstance(found, ModuleType | type)
    if not isinstance(found, FunctionType):
        return False
    if found in _RUNNERS or found.__name__ in _RUNNER_NAMES:
        return True
    callees = _callees_of_parameter(found.__code__, int(bound)) if helpers else []
    return any(_runs(each, found.__globals__, helpers - 1) for each in callees)


@lru_cache(1024)
def _callees_of_call(code: CodeType, offset: int) -> list[Callee]:
    """The functions whose first argument is the result of the call at an offset."""
    steps = _steps(code)
    running = [step for step in dis.get_instructions(code) if step.offset <= offset][-1]
    at = next((at for at, step in enumerate(steps) if step.offset >= running.offset), None)
    if at is None or not steps[at].operation.startswith("CALL"):
        return []
    if steps[at + 1].does("STORE"):
        return _callees_of_variable(steps, steps[at + 1].name, at + 2)
    return _callees_of_value(steps, at)


@lru_cache(1024)
def _callees_of_parameter(code: CodeType, index: int) -> list[Callee]:
    return _callees_of_variable(_steps(code), code.co_varnames[index], 0) if index < code.co_argcount else []


def _callees_of_variable(steps: Sequence[_Step], name: str, first: int) -> list[Callee]:
    found = []
    for at, step in enumerate(steps[first:], first):
        if step.does("STORE") and step.name == name:
            break
        if step.does("LOAD") and step.name == name:
            found += _callees_of_value(steps, at)
    return found


def _callees_of_value(steps: Sequence[_Step], at: int) -> list[Callee]:
    """The function whose first argument is the value of a step, if there is one."""
    value = steps[at]
    outer = next((step for step in steps[at + 1 :] if step.covers(value)), value)
    calls = {(step.start, step.end) for step in steps if step.operation.startswith("CALL")}
    if value.covers(outer) or (outer.start, outer.end) not in calls:
        return []
    before = [step for step in steps[:at] if not value.covers(step)]
    if not before or before[-1].start != outer.start:  # an earlier argument, not the callee
        return []
    attributes: Callee = ()
    while before[-1].operation in _ATTRIBUTE:
        attributes = (before.pop().name, *attributes)
    return [(before[-1].name if before[-1].does("LOAD") else "", *attributes)]


def _steps(code: CodeType) -> list[_Step]:
    """The instructions that have a place in the source; none under `-X no_debug_ranges`."""
    steps = []
    for each in dis.get_instructions(code):
        line, end_line, column, end_column = each.positions or (None,) * 4
        if each.opname in _PADDING or line is None or end_line is None or column is None or end_column is None:
            continue
        name = each.argval[0] if "FAST" in each.opname and isinstance(each.argval, tuple) else each.argval  # two in one
        steps.append(_Step(each.offset, each.opname, name, (line, column), (end_line, end_column)))
    return steps
