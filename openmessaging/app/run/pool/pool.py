"""A worker's children: started when needed, lent to one call at a time, and replaced."""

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
from openmessaging.app.run.limits import Limits
from openmessaging.app.run.pool.calls import job_request_of, request_of, result_of
from openmessaging.app.run.pool.child import EXIT_TIMEOUT, Child, Launcher
from openmessaging.app.run.pool.protocol import Raised, Returned, Setup, TaskReturned, TaskSuspended
from openmessaging.app.run.pool.starting import StartMethod
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.drivers.embedded.ownership import directory_of
from openmessaging.model.errors import bad_argument
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.calls import Call
from openmessaging.runtime.drivers import resolve
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.system.greenlets import is_patched
from openmessaging.system.heap import keep_buffers_on_heap
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import detach, supervise
from openmessaging.system.terminal import input_terminal
from openmessaging.system.threads import in_thread
from openmessaging.tasks.context import Suspended
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.worker.execution import Execution

logger = logging.getLogger("openmessaging.app")
FORKS = sys.platform not in ("win32", "darwin")
"""Whether children may be forks. The libraries of macOS crash in one."""
START_TIMEOUT = 300.0
"""Seconds for a child to import the app and enter its lifespan."""
SLOW_START = 10.0
"""Seconds for the start of the first child, above which the worker says how to avoid loading things twice."""
PAUSES = (0.25, 30.0)
"""The first and the longest pause after a failed start, in seconds."""
_THREADS = 'run the functions with run_in="thread", as App(tasks={"run_in": "thread"}) does for all tasks'


class Pool:
    """The children of a worker. Create it before the app connects, so that they inherit nothing open.

    `hold` is told when no child can be had, so that jobs should be left to other workers, and when that is over.
    `runs_all_code` says that no function of the app runs in the worker itself.
    """

    def __init__(self, app: Declared, limits: Limits, hold: Callable[[bool], object], *, runs_all_code: bool) -> None:
        if is_patched():
            step = f"Start the worker without its patches, or {_THREADS}"
            raise bad_argument("gevent would run the worker on in its child processes", next_step=step, field="run_in")
        keep_buffers_on_heap()
        self._app = app
        self._limits = limits
        self._hold = hold
        self._state, self._context = dict(app.state), copy_context()
        self._loop = asyncio.get_running_loop()
        self._stack = ExitStack()
        self._url = ""
        self._children: set[Child] = set()
        """Those that have started and are not gone."""
        self._idle: list[Child] = []
        self._waiting: deque[asyncio.Future[Child | None]] = deque()
        self._tasks: set[asyncio.Task[None]] = set()
        self._starting: set[asyncio.Task[Any] | None] = set()
        self._failure: Exception | None = None
        """Why the last start has failed."""
        self._pause = 0.0
        self._is_opening = self._is_closed = False
        self._prepare(may_fork=FORKS, has_sole_user=runs_all_code and limits.children == 1)

    def _prepare(self, *, may_fork: bool, has_sole_user: bool = False) -> None:
        """Prepare to start children that have the app as it is now."""
        self._method = self._context.copy().run(
            StartMethod, self._app, self._state, may_fork=may_fork, has_sole_user=has_sole_user
        )
        self._known = set(self._app._in_children().values())
        self._is_outdated = False

    async def open(self) -> None:
        """Start the first child. Raises OMSRuntimeException 1418 with the reason if that fails."""
        self._is_opening = True
        began = self._loop.time()
        if (child := await self._wait()) is None:
            assert self._failure is not None
            text = f"a child process cannot start: {text_of(self._failure)}"
            duty = "import the app and enter the lifespan" if self._method.imports else "enter the lifespan"
            step = f"Each child has to {duty}. Or {_THREADS}"
            raise bad_argument(text, next_step=step, field="run_in") from self._failure
        self._is_opening = False
        self._offer(child)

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
        """Say why no job can run, if that is so."""
        if self._failure is None or self._serving():
            return []
        return [f"no child process can start: {text_of(self._failure)}"]

    def handler(self, callee: TaskDefinition | Listener) -> Handler:
        """The handler that has a child run a function's own handler, with its middleware and rules."""
        if callee not in self._known:  # declared after the start
            self._is_outdated = True
            self._retire_idle()
        app, key = self._app, key_of(callee)
        has_handlers = any(callable(it) and it not in (Reject, Retry) for it in {**app.rules, **callee.rules}.values())
        is_plain = isinstance(callee, TaskDefinition) and not (app.middlewares or has_handlers)

        async def handle(message: ReceivedMessage, call: Any) -> Any:
            request = job_request_of(key, call.job) if is_plain else request_of(key, message)
            data = request.framed()

            answer = None
            while answer is None:
                child = self._idle.pop() if self._idle else await self._wait_for(call)
                try:
                    if isinstance(call, Execution):
                        await call.count_attempt()
                    answer = await child.call(data, call)
                    child.is_leaving |= answer is not None and answer.is_spent
                finally:
                    self._offer(child)
            if call.cancelled:
                raise asyncio.CancelledError
            if isinstance(answer, Raised):
                raise answer.exception()
            if isinstance(answer, TaskReturned):
                return answer.result
            if isinstance(answer, TaskSuspended):
                raise Suspended
            assert isinstance(answer, Returned)
            return result_of(answer, message)

        return handle

    async def _wait_for(self, call: Call) -> Child:
        """Wait for a child, outside of the time limit. If none can start, give the message back and end the call."""
        call.is_timed = False
        try:
            while (child := await self._wait()) is None:
                if call.has_pending():
                    call.release()
                    raise asyncio.CancelledError
        finally:
            call.since, call.is_timed = call.now(), True
        return child

    async def _wait(self) -> Child | None:
        waiter = self._loop.create_future()
        self._waiting.append(waiter)
        self._grow()
        try:
            child: Child | None = await waiter
        except asyncio.CancelledError:
            if waiter in self._waiting:
                self._waiting.remove(waiter)
            elif not waiter.cancelled() and (child := waiter.result()) is not None:
                self._offer(child)
            raise
        return child

    def _offer(self, child: Child) -> None:
        """Pass a child on to the next call, or replace it."""
        has_old_app = self._is_outdated or child.launcher is not self._method.launcher
        is_old = has_old_app or child.jobs == self._limits.max_jobs
        if child.is_leaving or is_old or self._is_closed:
            child.retire()
            self._grow()
            return
        while self._waiting:
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_result(child)
                return
        self._idle.append(child)

    def _retire_idle(self) -> None:
        while self._idle:
            self._idle.pop().retire()

    def _serving(self) -> int:
        return sum(not each.is_leaving for each in self._children)

    def _grow(self) -> None:
        """Start a child for each call that waits, and keep at least one."""
        size, serving = self._limits.children, self._serving()
        wanted = min(len(self._waiting) or not serving, size - serving, 2 * size - len(self._children))
        while not self._is_closed and len(self._starting) < (min(wanted, 1) if self._failure else wanted):
            task = supervise("child-process", self._keep_child, on_failure=self._replace, context=self._context.copy())
            self._starting.add(task)
            self._track(task)

    def _replace(self, _failure: BaseException) -> None:
        """Make up for a child that was killed because the task that looked after it has failed."""
        self._starting.discard(asyncio.current_task())
        self._pause = max(self._pause, PAUSES[0])
        self._grow()

    def _close_soon(self, method: StartMethod) -> None:
        self._track(detach("child-launcher", method.close(), context=self._context.copy()))

    def _track(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _keep_child(self) -> None:
        """The life of one child."""
        try:
            await asyncio.sleep(self._pause)
            child = await self._start()
        except Exception as failure:
            self._starting.discard(asyncio.current_task())
            self._failed(failure)
            return
        self._starting.discard(asyncio.current_task())
        try:
            self._children.add(child)
            if self._failure is not None:
                logger.warning("child processes start again")
                self._failure = None
                self._hold(False)
            self._pause = 0.0
            self._offer(child)
            self._grow()
            await child.watch()
        finally:
            self._children.discard(child)
            if child in self._idle:
                self._idle.remove(child)
                logger.warning("an idle child process %s", child.how)
            if not child.jobs and not child.is_leaving:  # it may do so every time
                self._pause = max(self._pause, PAUSES[0])
            await child.close()
        self._grow()

    async def _start(self) -> Child:
        if self._is_outdated or not self._method.launcher.is_alive:
            old = self._method
            keeps_importing = old.imports and not self._is_outdated
            self._prepare(may_fork=FORKS and not keeps_importing)
            self._close_soon(old)
        self._url = self._url or self._url_for_children()

        method = self._method
        method.announce()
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

    def _failed(self, failure: Exception) -> None:
        self._failure, self._pause = failure, min(max(2 * self._pause, PAUSES[0]), PAUSES[1])
        if not self._serving():
            self._hold(True)
            while self._waiting:
                settle(self._waiting.popleft(), None, None)
        if not self._is_opening:
            logger.error("a child process cannot start; trying again in %g s", self._pause, exc_info=failure)
            self._grow()

    def _url_for_children(self) -> str:
        """The app's URL, with a full path since a job may change its directory. A store in memory is served to them."""
        url = self._app.url
        point, directory = resolve(url, self._app.attributes), directory_of(url)
        if point.driver == "memory":
            directory = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="oms-"))
            self._stack.callback(embedded._share_memory(point, directory).close)
        return url if directory is None else "?".join(filter(None, (resolve(Path(directory)).url, point.query)))
