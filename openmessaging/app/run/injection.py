"""Dependency injection: a listener's arguments, dependencies and cleanup are planned once, at startup.

For each message the plan fills numbered slots: body, message, context, app, then one per step in dependency order.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing, asynccontextmanager, contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, NamedTuple

from openmessaging.app.declare.callee import APP, BODY, Call
from openmessaging.app.declare.signature import Parameter, bad, signature
from openmessaging.app.run import orm
from openmessaging.runtime.listener import function_of, yields
from openmessaging.system.loops import is_awaitable
from openmessaging.system.threads import Job, submit
from openmessaging.system.user_threads import OneThread, ThreadCall, in_user_thread

Overrides = Mapping[Callable[..., Any], Callable[..., Any]]
"""Replacements for dependencies, in tests."""
Given = Callable[[Parameter], int | None]
"""The slot of a parameter that is given its value by its type; None for any other."""
Arguments = tuple[tuple[str, int], ...]
"""Names of parameters, and the slots where their values are."""
_NO_LOOP = ("no running event loop", "There is no current event loop")
"""How asyncio's errors begin in a thread without a loop."""
own_thread: ContextVar[Callable[[Job], object] | None] = ContextVar("own_thread", default=None)
"""In a child process, hands a job to the main thread."""


class _Step(NamedTuple):
    function: Callable[..., Any]
    arguments: Arguments
    waits: bool
    """Whether the result is awaited."""
    cleans: bool
    """Whether the result is a context manager (asynchronous if `waits`)."""


_LEFT_OUT = _Step(lambda: None, (), waits=False, cleans=False)
"""Placeholder for a step that runs in the listener's thread."""


class Planner:
    """Collects the steps of one listener."""

    def __init__(self, given: Given, overrides: Overrides) -> None:
        self._given = given
        self._overrides = overrides
        self._steps: list[_Step] = []
        self._cached: dict[Callable[..., Any], int] = {}
        self._open: list[Callable[..., Any]] = []

    def add(self, function: Callable[..., Any], *slots: tuple[str, int]) -> int:
        """Add a plain step; returns its slot."""
        self._steps.append(_Step(function, slots, waits=False, cleans=False))
        return APP + len(self._steps)

    def slot(self, owner: Callable[..., Any], parameter: Parameter) -> int | None:
        """The slot of a parameter, or None to use its default. Raises `ErrorKind.BAD_ARGUMENT` if it has neither."""
        if parameter.depends is not None:
            return self._depend(parameter.depends.dependency, cached=parameter.depends.use_cache)
        given = self._given(parameter)
        if given is None and parameter.default is inspect.Parameter.empty:
            step = "Give it a default, or Annotated[..., Depends(...)]; dependencies get no body"
            raise bad(owner, parameter.name, "there is no value to pass for it", step)
        return given

    def _depend(self, function: Callable[..., Any], *, cached: bool) -> int:
        function = self._overrides.get(function, function)
        if cached and function in self._cached:
            return self._cached[function]
        if function in self._open:
            raise bad(function, "", "it depends on itself", "Break the cycle")
        self._open.append(function)
        arguments = []
        for parameter in signature(function).parameters:
            slot = self.slot(function, parameter)
            if slot is not None:
                arguments.append((parameter.name, slot))
        self._open.pop()
        self._steps.append(_step(function, tuple(arguments)))
        slot = APP + len(self._steps)
        if cached:
            self._cached[function] = slot
        return slot

    def call(self, function: Callable[..., Any], arguments: Arguments, app: object, *, may_stay: bool = False) -> Call:
        """The planned call of a listener. A plain function runs in a thread, so that it may block; and so do its plain
        dependencies, unless a coroutine needs them or one of them asks for the event loop.

        For `may_stay`, see `in_user_thread`. It has no effect if a dependency needs the event loop.
        """
        steps = tuple(self._steps)
        if yields(function):
            return _streaming(function, steps, arguments, app)
        if waits(function):
            return _planned(steps, function, arguments, app)

        stays = may_stay and not any(step.waits for step in steps)
        if all(step.waits for step in steps):
            return _planned(steps, partial(_call_in_thread, function, stays), arguments, app)

        in_loop = _planned(steps, partial(call_in_thread, function), arguments, app)
        threaded = _planned(*_threaded(steps, function, arguments, stays=stays), app)
        needs_loop = False

        async def call(body: Any, message: Any, context: Any) -> Any:
            nonlocal needs_loop
            # Another thread may still be in its run when the need turns up.
            if not needs_loop or asyncio._get_running_loop() is None:
                try:
                    return await threaded(body, message, context)
                except _NeedsLoop:  # written for 0.1.0, which ran all dependencies there
                    needs_loop = True
            return await in_loop(body, message, context)

        return call


class _NeedsLoop(BaseException):
    """A dependency asked for the event loop in the listener's thread. The listener has not been called.

    It is no `Exception`, so that dependencies that are open do not report or swallow it.
    """


def _planned(steps: Sequence[_Step], function: Callable[..., Any], arguments: Arguments, app: object) -> Call:
    """Plan the call of a coroutine function after its steps."""
    if not steps and len(arguments) == 1 and arguments[0][1] == BODY:
        name = arguments[0][0]
        return lambda body, _message, _context: function(**{name: body})
    if not any(step.cleans for step in steps):

        async def call(body: Any, message: Any, context: Any) -> Any:
            values = [body, message, context, app]
            for step in steps:
                value = step.function(**{name: values[slot] for name, slot in step.arguments})
                values.append(await value if step.waits else value)
            return await function(**{name: values[slot] for name, slot in arguments})

        return call

    async def call_and_clean(body: Any, message: Any, context: Any) -> Any:
        values = [body, message, context, app]
        async with AsyncExitStack() as stack:
            await _fill(values, steps, stack)
            return await function(**{name: values[slot] for name, slot in arguments})

    return call_and_clean


def _threaded(
    steps: Sequence[_Step], function: Callable[..., Any], arguments: Arguments, *, stays: bool
) -> tuple[tuple[_Step, ...], Callable[..., Any], Arguments]:
    """Wrap a plain function to run in a thread. Returns the steps left in the loop, the wrapper and its arguments."""
    beside: dict[int, _Step] = {}
    needed: set[int] = set()
    for slot in range(APP + len(steps), APP, -1):
        step = steps[slot - APP - 1]
        if step.waits or slot in needed:
            needed.update(at for _, at in step.arguments)
        else:
            beside[slot] = step
    ordered = sorted(beside.items())

    def work(**given: Any) -> Any:
        values = {int(slot): value for slot, value in given.items()}
        with ExitStack() as stack:
            for slot, step in ordered:
                try:
                    value = step.function(**{name: values[at] for name, at in step.arguments})
                    values[slot] = stack.enter_context(value) if step.cleans else value
                except RuntimeError as failure:
                    if str(failure).startswith(_NO_LOOP):
                        raise _NeedsLoop from failure
                    raise
            return function(**{name: values[at] for name, at in arguments})

    left = tuple(_LEFT_OUT if slot in beside else step for slot, step in enumerate(steps, APP + 1))
    used = {at for part in (arguments, *(step.arguments for step in beside.values())) for _, at in part}
    return left, partial(_call_in_thread, work, stays), tuple((str(at), at) for at in sorted(used - beside.keys()))


def call_in_thread(function: Callable[..., Any], /, **named: Any) -> Coroutine[Any, Any, Any]:
    """Call a function in a thread, and await the result if it is a coroutine (as behind a plain decorator)."""
    return _call_in_thread(function, False, **named)


async def _call_in_thread(function: Callable[..., Any], may_stay: bool, /, **named: Any) -> Any:
    work = partial(orm.with_fresh_connections, function, **named)
    if (main := own_thread.get()) is None:
        result = await in_user_thread(work, may_stay=may_stay)
    else:
        result = await submit(main, partial(ThreadCall().run, work))
    return await result if is_awaitable(result) else result


async def _fill(values: list[Any], steps: Sequence[_Step], stack: AsyncExitStack) -> None:
    """Run steps; what they open is closed with the stack."""
    for step in steps:
        value = step.function(**{name: values[slot] for name, slot in step.arguments})
        if step.cleans:
            enter = stack.enter_async_context if step.waits else stack.enter_context
            value = enter(value)
        values.append(await value if step.waits else value)


def _streaming(function: Callable[..., Any], steps: Sequence[_Step], arguments: Arguments, app: object) -> Call:
    """Plan the call of a generator, whose dependencies stay open until the stream ends."""

    async def items(body: Any, message: Any, context: Any) -> AsyncIterator[Any]:
        values = [body, message, context, app]
        async with AsyncExitStack() as stack:
            if orm.is_in_use():
                stack.callback(orm.thread_for_orm().close)
            await _fill(values, steps, stack)
            made = function(**{name: values[slot] for name, slot in arguments})
            async with aclosing(made if inspect.isasyncgen(made) else _walk(made)) as walked:
                async for item in walked:
                    yield item

    async def call(body: Any, message: Any, context: Any) -> Any:
        return items(body, message, context)

    return call


async def _walk(items: Generator[Any]) -> AsyncGenerator[Any]:
    """Iterate over a blocking generator in one thread and one context, which its cursors and variables need."""
    thread, over = OneThread(orm.fresh_connections), object()
    step = partial(thread.submit, copy_context().run)
    try:
        while (item := await asyncio.wrap_future(step(next, items, over))) is not over:
            yield item
    except GeneratorExit:  # its cleanup comes before that of its dependencies
        await asyncio.wrap_future(step(items.close))
        raise
    except asyncio.CancelledError:  # the thread may hang, so do not wait for it
        step(items.close)
        raise
    finally:
        thread.close()


def waits(function: Callable[..., Any]) -> bool:
    """Whether a call of a function is to be awaited."""
    return inspect.iscoroutinefunction(function_of(function))


def _step(function: Callable[..., Any], arguments: Arguments) -> _Step:
    if inspect.isasyncgenfunction(function_of(function)):
        return _Step(asynccontextmanager(function), arguments, waits=True, cleans=True)
    if inspect.isgeneratorfunction(function_of(function)):
        return _Step(contextmanager(function), arguments, waits=False, cleans=True)
    return _Step(function, arguments, waits(function), cleans=False)
