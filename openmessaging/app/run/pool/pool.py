"""`Pool`: the child processes in which a worker runs `def` tasks, and listeners with `run_in="process"`.

A call takes an idle child, or waits for one. The pool starts children on demand, up to `Limits.children`, and always
keeps at least one. Each child runs one call at a time. It is replaced when it dies, when it reaches `max_jobs` or
`max_memory`, and when the app has declared a function that the child does not have.

Each child has an asyncio task in the worker, `Pool._run_child`, which starts it and waits for its end. If no child can
start, the worker pauses, and the pool tries again with a growing delay.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import tempfile
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import copy_context
from pathlib import Path
from typing import Any

from openmessaging.app.declare.callee import Handler
from openmessaging.app.declare.declared import Declared, key_of
from openmessaging.app.declare.listener import Listener
from openmessaging.app.declare.selection import Selection
from openmessaging.app.run.limits import Limits
from openmessaging.app.run.pool.calls import job_request_of, request_of, result_of
from openmessaging.app.run.pool.child import EXIT_TIMEOUT, Child, Launcher
from openmessaging.app.run.pool.inherited import ConnectionNotInherited
from openmessaging.app.run.pool.protocol import Raised, Returned, Setup, TaskReturned, TaskSuspended
from openmessaging.app.run.pool.starting import ADVICE, StartMethod
from openmessaging.app.run.pool.users import ConnectionUsers, is_handler
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.drivers.embedded.ownership import directory_of
from openmessaging.model.errors import bad_argument
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.calls import Call
from openmessaging.runtime.drivers import resolve
from openmessaging.runtime.failures import text_of
from openmessaging.system.greenlets import is_patched
from openmessaging.system.heap import keep_buffers_on_heap
from openmessaging.system.loops import settle
from openmessaging.system.machine import resident_bytes
from openmessaging.system.supervisor import detach, supervise
from openmessaging.system.terminal import input_terminal
from openmessaging.system.threads import in_thread
from openmessaging.tasks.context import Suspended
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.worker.execution import Execution

logger = logging.getLogger("openmessaging.app")
FORKS = sys.platform not in ("win32", "darwin")
"""Whether children may be forked. The system libraries of macOS crash in a forked process."""
START_TIMEOUT = 300.0
"""Seconds for a child to import the app and enter its lifespan."""
SLOW_START = 10.0
"""If the first child takes more seconds than this to start, the worker explains how to avoid loading things twice."""
FIRST_RESTART_DELAY = 0.25
"""Seconds before the next start after a failed one. The delay doubles with each further failure."""
MAX_RESTART_DELAY = 30.0
_USE_THREADS = 'run the functions with run_in="thread", as App(tasks={"run_in": "thread"}) does for all tasks'


class Pool:
    """The child processes of a worker. Create it before the app connects, so that they inherit no open connection.

    Args:
        app: The app whose functions the children run.
        chosen: The parts of the app that this worker runs.
        limits: The number of children, and when they are replaced.
        set_paused: Is called with True when no child can start, so that the worker leaves jobs to other workers, and
            with False when one has started again.
    """

    def __init__(self, app: Declared, chosen: Selection, limits: Limits, set_paused: Callable[[bool], object]) -> None:
        if is_patched():
            text = "under gevent, a copy of the worker would keep running in each child process"
            step = f"Start the worker without gevent's patches, or {_USE_THREADS}"
            raise bad_argument(text, next_step=step, field="run_in")

        keep_buffers_on_heap()
        self._app = app
        self._users = ConnectionUsers(app, chosen)
        self._limits = limits
        self._set_paused = set_paused
        self._state = dict(app.state)
        self._context = copy_context()
        self._loop = asyncio.get_running_loop()
        self._stack = ExitStack()
        self._url = ""

        self._children: set[Child] = set()
        """The children that have started and have not exited, including those that are retiring."""
        self._idle: list[Child] = []
        self._waiting: deque[asyncio.Future[Child | None]] = deque()
        """One future for each call that waits for a child. Its result is None if no child can start."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._starting: set[asyncio.Task[Any] | None] = set()
        """The asyncio tasks whose children are not ready yet."""

        self._failure: Exception | None = None
        """Why the last start has failed, or None if it succeeded."""
        self._restart_delay = 0.0
        self._is_opening = False
        self._is_closed = False

        self._prepare(may_fork=FORKS, has_sole_child=limits.children == 1)

    def _prepare(self, *, may_fork: bool, has_sole_child: bool = False) -> None:
        """Choose how to start children from now on, so that they get the app in its current state."""
        self._method = self._context.copy().run(
            StartMethod, self._app, self._state, self._users, may_fork=may_fork, has_sole_child=has_sole_child
        )
        self._known = set(self._app._in_children().values())
        self._is_outdated = False

    async def open(self) -> None:
        """Start the first child. Raises `ErrorKind.BAD_ARGUMENT` with the reason if that fails."""
        self._is_opening = True
        began = self._loop.time()
        child = await self._next_child()
        if child is None:
            assert self._failure is not None
            if self._lacks_connection():
                step = f"{ADVICE}. Or {_USE_THREADS}"
                raise bad_argument(f"jobs would fail in child processes: {self._failure}", next_step=step)

            text = f"a child process cannot start: {text_of(self._failure)}"
            duty = "import the app and enter the lifespan" if self._method.imports else "enter the lifespan"
            step = f"Each child has to {duty}. Or {_USE_THREADS}"
            raise bad_argument(text, next_step=step, field="run_in") from self._failure

        self._is_opening = False
        self._put_back(child)

        seconds = self._loop.time() - began
        if self._app.lifespan is not None and seconds > SLOW_START:
            logger.warning(
                "the first child process took %.0f s to start, and has entered the lifespan again after the worker. "
                "Load what only jobs need, such as a model, in a function with @functools.cache that they call",
                seconds,
            )

    async def close(self) -> None:
        """End all children, after they have left their lifespans."""
        self._is_closed = True
        self._retire_idle()
        for task in filter(None, self._starting):
            task.cancel()
        self._close_soon(self._method)

        try:
            await asyncio.wait(self._tasks, timeout=2 * EXIT_TIMEOUT)
        finally:
            for task in self._tasks:
                task.cancel()
            await in_thread(self._stack.close)

    def problems(self) -> list[str]:
        """Return the reason why no job can run, if there is one."""
        if self._failure is None or self._count_serving():
            return self._method.problems()
        return [f"no child process can start: {text_of(self._failure)}"]

    def used_memory(self) -> int:
        """Return the resident bytes of all children. Only Linux tells them."""
        return sum(resident_bytes(child.pid) or 0 for child in self._children)

    def restart_reason(self) -> str | None:
        """Return why the worker must restart, if children lack a connection that only a new import would open."""
        if self._count_serving() or not self._lacks_connection():
            return None
        return f"a child process cannot be replaced, because {self._failure}"

    def _lacks_connection(self) -> bool:
        # The exception of a child arrives as a stand-in, whose class has only the name of the real one.
        return type(self._failure).__name__ == ConnectionNotInherited.__name__

    def handler(self, callee: TaskDefinition | Listener) -> Handler:
        """Return a handler that runs a function in a child. Its middleware and exception rules run there too."""
        if callee not in self._known:  # It was declared after the start, so the present children lack it.
            self._is_outdated = True
            self._retire_idle()

        key = key_of(callee)
        needs_message = self._needs_message(callee)

        async def handle(message: ReceivedMessage, call: Any) -> Any:
            request = request_of(key, message, call) if needs_message else job_request_of(key, call.job)
            data = request.framed()

            # Without an answer, the child has ended before it began the call, so another child is tried.
            answer = None
            while answer is None:
                child = self._idle.pop() if self._idle else await self._wait_for_child(call)
                try:
                    if isinstance(call, Execution):
                        await call.count_attempt()
                    answer = await child.call(data, call)
                    child.is_leaving |= answer is not None and answer.is_spent
                finally:
                    self._put_back(child)

                if answer is None and isinstance(call, Execution):
                    call.has_started = False

            if call.cancelled:
                raise asyncio.CancelledError

            self._method.record_call(has_failed=isinstance(answer, Raised))
            if isinstance(answer, Raised):
                raise answer.exception()
            if isinstance(answer, TaskReturned):
                return answer.result
            if isinstance(answer, TaskSuspended):
                raise Suspended(answer.delay)
            assert isinstance(answer, Returned)
            return result_of(answer, message)

        return handle

    def _needs_message(self, callee: TaskDefinition | Listener) -> bool:
        """Return whether a child needs the whole message. A task does only for middleware or exception handlers."""
        rules = {**self._app.rules, **callee.rules}
        has_handlers = any(map(is_handler, rules.values()))
        return not isinstance(callee, TaskDefinition) or bool(self._app.middlewares) or has_handlers

    async def _wait_for_child(self, call: Call) -> Child:
        """Wait for a child, with the call's time limit paused. If none can start, release the message and cancel."""
        call.is_timed = False
        try:
            while (child := await self._next_child()) is None:
                if call.has_pending():
                    call.release()
                    raise asyncio.CancelledError
        finally:
            call.since = call.now()
            call.is_timed = True
        return child

    async def _next_child(self) -> Child | None:
        """Wait for the next child that starts or becomes free. Returns None if no child can start."""
        waiter = self._loop.create_future()
        self._waiting.append(waiter)
        self._start_missing()

        try:
            child: Child | None = await waiter
        except asyncio.CancelledError:
            if waiter in self._waiting:
                self._waiting.remove(waiter)
            elif not waiter.cancelled():  # It was given a child just before the cancellation.
                child = waiter.result()
                if child is not None:
                    self._put_back(child)
            raise
        return child

    def _put_back(self, child: Child) -> None:
        """Give a free child to the next waiting call or to the idle list, or replace it if it must retire."""
        has_old_app = self._is_outdated or child.launcher is not self._method.launcher
        has_reached_max_jobs = child.jobs == self._limits.max_jobs
        if child.is_leaving or has_old_app or has_reached_max_jobs or self._is_closed:
            child.retire()
            self._start_missing()
            return

        while self._waiting:
            waiter = self._waiting.popleft()
            if not waiter.done():
                waiter.set_result(child)
                return

        self._idle.append(child)

    def _retire_idle(self) -> None:
        while self._idle:
            self._idle.pop().retire()

    def _count_serving(self) -> int:
        """Return the number of children that run a call or are ready for one."""
        return sum(not each.is_leaving for each in self._children)

    def _start_missing(self) -> None:
        """Start a child for each call that waits, and keep at least one."""
        size = self._limits.children
        serving = self._count_serving()
        needed = len(self._waiting)
        if not needed and not serving:
            needed = 1

        # Retired children may take a while to exit. Together with them, there are at most twice `size` processes.
        allowed = min(size - serving, 2 * size - len(self._children))
        to_start = min(needed, allowed)
        if self._failure:  # While starts fail, try one at a time.
            to_start = min(to_start, 1)

        while not self._is_closed and len(self._starting) < to_start:
            task = supervise("child-process", self._run_child, on_failure=self._on_crash, context=self._context.copy())
            self._starting.add(task)
            self._track(task)

    def _on_crash(self, _failure: BaseException) -> None:
        """Replace a child that was killed because its `_run_child` raised."""
        self._starting.discard(asyncio.current_task())
        self._restart_delay = max(self._restart_delay, FIRST_RESTART_DELAY)
        self._start_missing()

    def _close_soon(self, method: StartMethod) -> None:
        self._track(detach("child-launcher", method.close(), context=self._context.copy()))

    def _track(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_child(self) -> None:
        """Start one child, make it available, and wait until it exits."""
        try:
            await asyncio.sleep(self._restart_delay)
            child = await self._start()
        except Exception as failure:
            self._starting.discard(asyncio.current_task())
            self._on_start_failure(failure)
            return

        self._starting.discard(asyncio.current_task())
        try:
            self._children.add(child)
            if self._failure is not None:
                logger.warning("child processes start again")
                self._failure = None
                self._set_paused(False)
            self._restart_delay = 0.0

            self._put_back(child)
            self._start_missing()
            await child.watch()
        finally:
            self._children.discard(child)
            if child in self._idle:
                self._idle.remove(child)
                logger.warning("an idle child process %s", child.how)

            died_before_first_job = not child.jobs and not child.is_leaving
            if died_before_first_job:  # Its replacements may die too, so do not start them in a tight loop.
                self._restart_delay = max(self._restart_delay, FIRST_RESTART_DELAY)
            await child.close()

        self._start_missing()

    async def _start(self) -> Child:
        """Start a child. If that fails and there is another start method, such as forking, try that one."""
        if self._is_outdated or not self._method.launcher.is_alive:
            old = self._method
            keeps_importing = old.imports and not self._is_outdated
            self._prepare(may_fork=FORKS and not keeps_importing)
            self._close_soon(old)
        self._url = self._url or self._url_for_children()

        method = self._method
        method.before_start()
        launcher = method.launcher
        try:
            child = await self._launch(launcher, method.recipe())
        except Exception as failure:
            method.fall_back(failure)
            if method.launcher is launcher:
                raise
            return await self._start()

        method.confirm()
        return child

    async def _launch(self, launcher: Launcher, recipe: bytes) -> Child:
        """Launch a process, and wait until it has the app and has entered the lifespan."""
        child = Child(launcher)
        try:
            async with asyncio.timeout(START_TIMEOUT) as timeout:
                await child.start(Setup(self._url, self._limits.max_memory, recipe, input_terminal()))
        except BaseException:
            await child.close()
            if timeout.expired():
                raise TimeoutError(f"it was not ready after {START_TIMEOUT:g} s") from None
            raise
        return child

    def _on_start_failure(self, failure: Exception) -> None:
        """Try again later. If no child is left, also pause the worker and wake the waiting calls."""
        self._failure = failure
        self._restart_delay = min(max(2 * self._restart_delay, FIRST_RESTART_DELAY), MAX_RESTART_DELAY)

        if not self._count_serving():
            self._set_paused(True)
            while self._waiting:
                settle(self._waiting.popleft(), None, None)

        if not self._is_opening:
            logger.error("a child process cannot start; trying again in %g s", self._restart_delay, exc_info=failure)
            self._start_missing()

    def _url_for_children(self) -> str:
        """Return the app's URL for its children.

        A directory becomes an absolute path, because a job may change the working directory. A store in memory is
        shared with the children through a temporary directory.
        """
        url = self._app.url
        point = resolve(url, self._app.attributes)
        directory = directory_of(url)
        if point.driver == "memory":
            directory = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="oms-"))
            self._stack.callback(embedded._share_memory(point, directory).close)

        if directory is None:
            return url
        absolute_url = resolve(Path(directory)).url
        return f"{absolute_url}?{point.query}" if point.query else absolute_url
