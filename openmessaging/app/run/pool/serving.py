"""The program of a child: makes one call at a time, until the worker closes its socket.

Functions run in the main thread, where a signal can interrupt them. The lifespan, middleware and rules run in an event
loop in another thread, which is started only if there are any, or a function sends.
"""

from __future__ import annotations

import asyncio
import atexit
import faulthandler
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from contextvars import copy_context
from functools import cache, partial
from queue import SimpleQueue
from typing import Any

import msgspec

from openmessaging.app.declare.callee import Handler, unwatched
from openmessaging.app.declare.declared import Declared
from openmessaging.app.declare.listener import Listener
from openmessaging.app.run import orm
from openmessaging.app.run.debugger import BreakpointHook
from openmessaging.app.run.handler import apply_rules, handler, with_rules
from openmessaging.app.run.injection import own_thread
from openmessaging.app.run.listener_job import ListenerJob
from openmessaging.app.run.pool import importing, logs, windows
from openmessaging.app.run.pool.calls import ChildContext, ChildJob, Reports, returned
from openmessaging.app.run.pool.inherited import Inherited
from openmessaging.app.run.pool.posix import flush_streams
from openmessaging.app.run.pool.protocol import (
    LENGTH,
    Answer,
    Frame,
    JobRequest,
    Raised,
    Ready,
    Request,
    Setup,
    TaskReturned,
    TaskSuspended,
    read_request,
    read_setup,
)
from openmessaging.app.run.pool.status import BEGUN, STOP, Status
from openmessaging.app.run.tasks import arguments_of, task_handler, written_result
from openmessaging.drivers.embedded.ownership import never_own
from openmessaging.model.jobs.call import read_call
from openmessaging.runtime.bridge import bridge_loop
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.runtime.state import ServiceState
from openmessaging.system.fork import exit_if_forked, keep_private
from openmessaging.system.loops import is_awaitable
from openmessaging.system.machine import used_memory
from openmessaging.system.pipes import write_utf8
from openmessaging.system.signals import SIGNALS, Signals
from openmessaging.system.threads import Job
from openmessaging.tasks.context import (
    ATTRIBUTE,
    JobContext,
    current,
    is_suspension,
    linked,
    postponement_in,
    set_attempts,
)
from openmessaging.tasks.definition import TaskDefinition

logger = logging.getLogger("openmessaging.app")


def forked(app: Declared, state: dict[str, Any], inherited: Inherited, channel: int, status: int) -> None:
    """The program of a fork. `state` is the app's from before its lifespan."""
    asyncio._set_running_loop(None)
    sys.set_asyncgen_hooks(None, None)
    atexit._clear()
    if (numpy := sys.modules.get("numpy.random")) is not None:  # or all children would draw the same numbers
        numpy.seed()
    inherited.after_fork()
    kept = orm.leave_connections(), dict(app.state)  # freeing them may close what the worker uses
    app.state.clear()
    app.state.update(state)
    _run(*_opened(channel, status), app, inherited, kept)


def spawned() -> None:
    """The program of a new interpreter."""
    write_utf8()
    if sys.platform == "win32":
        _run(*windows.inherited(sys.argv[1]), None)
    else:
        _run(*_opened(*map(int, sys.argv[1:])), None)


def _opened(channel: int, status: int) -> tuple[socket.socket, Status]:
    os.set_inheritable(status, False)
    return socket.socket(fileno=channel), Status(os.fdopen(status, "r+b", buffering=0))


def _run(
    connected: socket.socket,
    status: Status,
    app: Declared | None,
    inherited: Inherited | None = None,
    _kept: object = None,
) -> None:
    channel = _Channel(connected)
    _take_signals(status)
    with suppress(AttributeError, ValueError):  # so that what a job has printed survives its crash
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    try:
        setup = read_setup(channel.receive())
        never_own(setup.url)
        if app is None:
            recipe = msgspec.msgpack.decode(setup.recipe, type=importing.Recipe)
            server = _Server(importing.app_of(recipe), setup, channel, status)
            logs.after_import(channel.send, recipe.logging)
        else:
            logs.after_fork(channel.send)
            server = _Server(app, setup, channel, status)
        if inherited is not None:
            server.check_connections(inherited)
    except BaseException as failure:
        with suppress(OSError):
            channel.send(Raised.of(failure))
    else:
        with suppress(OSError, asyncio.CancelledError):  # the worker is gone, or has interrupted between two calls
            server.serve(setup.max_memory)
        server.close()
    _flush_reports()
    atexit._run_exitfuncs()
    logging.shutdown()
    flush_streams()
    os._exit(0)  # without waiting for threads that jobs have left behind


def _take_signals(status: Status) -> None:
    def interrupt(*_: object) -> None:
        if status.flags[STOP]:
            raise asyncio.CancelledError

    faulthandler.enable(status.file, all_threads=False)
    if sys.platform == "win32":
        signal.signal(signal.SIGINT, interrupt)
    else:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)  # what a job's own forks get back
        Signals(lambda _: None).__enter__()  # systemd signals all processes, but only the worker knows the grace
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        faulthandler.unregister(signal.SIGUSR1)
        signal.signal(signal.SIGUSR1, interrupt)
        faulthandler.register(signal.SIGUSR1, status.file, all_threads=False, chain=True)
        signal.siginterrupt(signal.SIGUSR1, True)  # or a blocking read would go on


class _Channel:
    """The socket to the worker. Any thread may send."""

    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(True)
        connected.set_inheritable(False)
        keep_private(connected)
        self._socket = connected
        self._read = connected.makefile("rb").read
        self._mutex = threading.RLock()

    def send(self, frame: Frame) -> None:
        data = frame.framed()
        with self._mutex:
            self._socket.sendall(data)

    def receive(self) -> bytes:
        if not (head := self._read(LENGTH.size)):
            raise ConnectionResetError
        return self._read(*LENGTH.unpack(head))


class _Server:
    """An app in a child. Creating it enters the lifespan."""

    def __init__(self, app: Declared, setup: Setup, channel: _Channel, status: Status) -> None:
        self._app = app
        self._channel = channel
        self._status = status
        self._pid = os.getpid()
        self._functions = app._in_children()
        self._handler = cache(self._build)
        self._connection = app._become_child(setup.url)
        self._debugger = BreakpointHook(setup.terminal)
        sys.breakpointhook = self._debugger
        self._closing = asyncio.Event()
        self._life: Future[None] | None = None
        if app.lifespan or app.middlewares or any(isinstance(each, Listener) for each in self._functions.values()):
            self._open()  # these may use `app.producer`

    def _open(self) -> None:
        entered: Future[None] = Future()

        async def live() -> None:
            app, connection = self._app, self._connection
            lifespan = app.lifespan or nullcontext
            try:
                async with connection.access_point, connection.producer, lifespan(app):
                    entered.set_result(None)
                    await self._closing.wait()
            except BaseException as failure:
                if entered.done():
                    logger.exception("a child process has failed to leave the app's lifespan")
                else:
                    entered.set_exception(failure)

        self._life = asyncio.run_coroutine_threadsafe(live(), bridge_loop())
        entered.result()

    def check_connections(self, inherited: Inherited) -> None:
        """Leave the lifespan and raise `ConnectionNotInherited` if a function needs a connection that was lost."""
        try:
            inherited.check_functions()
        except Exception:
            self.close()
            raise

    def close(self) -> None:
        if self._life is not None:
            bridge_loop().call_soon_threadsafe(self._closing.set)
            self._life.result()
        elif self._connection.producer.current_state is ServiceState.STARTED:
            _in_loop(self._connection.access_point.close)
        orm.close_connections()

    def serve(self, max_memory: int | None) -> None:
        channel, flags = self._channel, self._status.flags
        channel.send(Ready())
        while not flags[STOP]:
            data = channel.receive()
            flags[BEGUN] = 1
            answer = copy_context().run(self._answer, read_request(data))
            answer.is_spent = max_memory is not None and used_memory() > max_memory
            flush_streams()
            if flags[STOP]:  # the answer is followed by the kill
                _flush_reports()
            channel.send(answer)

    def _answer(self, request: Request | JobRequest) -> Answer:
        reports = Reports(self._channel.send, self._channel.receive, self._status)
        try:
            if request.trace:
                _continue_trace(request.trace)
            if isinstance(request, JobRequest):
                return self._run_job(request, reports)
            return self._run_handler(request, reports)
        except BaseException as failure:
            exit_if_forked(self._pid, failure)
            if is_suspension(failure):
                return TaskSuspended(False, postponement_in(failure))

            self._debugger.explain(failure)
            return Raised.of(failure)
        finally:
            if self._debugger.has_terminal:
                self._debugger.release_terminal()
            reports.end()

    def _run_handler(self, request: Request, reports: Reports) -> Answer:
        """Call a function inside its middleware and rules."""
        callee = self._functions[request.function]
        context = ChildContext(request, reports, self._status)
        job = _job_of(callee, request, context, reports)
        if job is not None:
            context.attributes[ATTRIBUTE] = job
            current.set(job)

        result = _in_loop(lambda: self._handler(callee)(context.message, context))
        return returned(callee, result) if isinstance(callee, Listener) else TaskReturned(False, result)

    def _run_job(self, request: JobRequest, reports: Reports) -> TaskReturned:
        """Do what `task_handler` does, without the event loop unless a rule has to be applied."""
        task = self._functions[request.function]
        assert isinstance(task, TaskDefinition)
        current.set(ChildJob(request, reports, self._status))

        try:
            given = arguments_of(task, read_call(request.call or b"{}"))
            made = orm.with_fresh_connections(partial(task.function, *given.args, **given.kwargs))
            exit_if_forked(self._pid, None)
            result = _in_loop(lambda: made) if is_awaitable(made) else made
        except Exception as failure:
            exit_if_forked(self._pid, failure)
            if isinstance(failure, Reject | Retry) or not any(rules := (task.rules, self._app.rules)):
                raise
            result = _in_loop(partial(apply_rules, rules, failure, message=None))
        return TaskReturned(False, written_result(task, result))

    def _build(self, callee: TaskDefinition | Listener) -> Handler:
        app = self._app
        if isinstance(callee, TaskDefinition):
            return task_handler(callee, app, unwatched)
        return with_rules(handler(callee, app, app.dependency_overrides, unwatched), callee, app)


def _job_of(
    callee: TaskDefinition | Listener, request: Request, context: ChildContext, reports: Reports
) -> JobContext | None:
    """Return the job of a call, or None for a listener that has no jobs."""
    if request.attempts is not None:
        job = JobContext(context.message, context, reports.progress)
        set_attempts(job, *request.attempts)
        return linked(job, reports)

    if isinstance(callee, TaskDefinition) or callee.keep_results is None:
        return None
    return ListenerJob(context.message, context, reports.progress, reports.is_stopping)


def _continue_trace(trace: dict[str, str]) -> None:
    from opentelemetry import context, propagate

    context.attach(propagate.extract(trace))


def _in_loop(call: Callable[[], Awaitable[Any]]) -> Any:
    """Await a call in the event loop, while this thread runs the plain function that it comes to."""
    jobs: SimpleQueue[Job | None] = SimpleQueue()
    outcome: Future[Any] = Future()

    async def run() -> None:
        own_thread.set(jobs.put)
        try:
            outcome.set_result(await call())
        except BaseException as failure:  # SystemExit would end the loop
            outcome.set_exception(failure)
        jobs.put(None)

    running = asyncio.run_coroutine_threadsafe(run(), bridge_loop())
    while True:
        try:
            while job := jobs.get():
                job()
        except asyncio.CancelledError:  # interrupted while a coroutine was at work
            running.cancel()
        else:
            if (failure := outcome.exception()) is not None:  # `result` would put its own frames into the traceback
                raise failure
            return outcome.result()


def _flush_reports() -> None:
    """Send what Sentry and OpenTelemetry have buffered. A fork must not run the exit handlers that would."""
    with suppress(Exception):
        sys.modules["sentry_sdk"].flush()
    with suppress(Exception):
        sys.modules["opentelemetry.trace"].get_tracer_provider().force_flush()
    with suppress(Exception):
        sys.modules["opentelemetry.metrics"].get_meter_provider().force_flush()
    with suppress(Exception):
        sys.modules["opentelemetry._logs"].get_logger_provider().force_flush()
