"""One child as its worker sees it."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import sys
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from openmessaging.app.run.pool import logs
from openmessaging.app.run.pool.protocol import (
    LENGTH,
    Answer,
    AtBreakpoint,
    Logged,
    Progress,
    Question,
    Raised,
    Ready,
    Reply,
    Settle,
    Setup,
    read_from_child,
)
from openmessaging.app.run.pool.status import BEGUN, CANCELLED, LEASE_LOST, STOPPING, TIMED_OUT, Status
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.calls import Call
from openmessaging.runtime.failures import raised_in_child, text_of
from openmessaging.system.fork import keep_private
from openmessaging.system.loops import settle
from openmessaging.tasks.context import forward_progress, job_context, link_of
from openmessaging.tasks.worker.execution import Execution
from openmessaging.tasks.worker.link import ExecutionLink

if sys.platform == "win32":
    from openmessaging.app.run.pool.windows import Launcher as Launcher
    from openmessaging.app.run.pool.windows import Process
else:
    from openmessaging.app.run.pool.posix import Launcher as Launcher
    from openmessaging.app.run.pool.posix import Process

logger = logging.getLogger("openmessaging.app")
CLEANUP = 1.0
"""Seconds from the interruption of a job to the kill, for its `finally` blocks."""
EXIT_TIMEOUT = 10.0
"""Seconds for a child to leave its lifespan, and for a killed one to be gone."""


class Child(asyncio.Protocol):
    """A child process. One task calls `start`, `watch` and, in any case, `close`."""

    _process: Process
    _transport: asyncio.Transport

    def __init__(self, launcher: Launcher) -> None:
        self.launcher = launcher
        self.jobs = 0
        self.is_leaving = False
        """Whether it takes no more calls."""
        self.how = "has ended"
        """How it has ended, in words."""
        self._loop = asyncio.get_running_loop()
        self._stack = ExitStack()
        self._buffer = bytearray()
        self._call: Call | None = None
        self._answer: asyncio.Future[Any] = self._loop.create_future()
        """What it says next that ends a wait; None once it is gone."""
        self._hung_up = self._loop.create_future()
        self._gone = self._loop.create_future()
        self._had_begun = self._is_interrupted = False
        self._traceback = ""

    @property
    def pid(self) -> int:
        """The id of its process, once it has started."""
        return self._process.pid

    async def start(self, setup: Setup) -> None:
        """Start it, and wait until it takes calls. Raises OSError, or what its start has raised."""
        stack = self._stack
        self._status = Status()
        stack.callback(self._status.close)
        ours, theirs = socket.socketpair()
        keep_private(ours)
        keep_private(stack.enter_context(theirs))
        self._transport, _ = await self._loop.connect_accepted_socket(lambda: self, ours)
        stack.callback(self._transport.abort)
        self._process = await self.launcher.launch(theirs, self._status)
        stack.callback(self._process.close)
        stack.callback(self._process.kill)
        self._exit = self._loop.create_task(self._process.wait())
        self._transport.write(setup.framed())
        await asyncio.wait([self._answer, self._exit], return_when=asyncio.FIRST_COMPLETED)
        theirs.close()  # only now: Windows needs it until the child has opened its copy
        await asyncio.wait([self._answer, self._hung_up], return_when=asyncio.FIRST_COMPLETED)
        if not self._answer.done():
            await self.watch()
            raise self._located(ChildProcessError(f"it {self.how}"))
        if isinstance(said := self._answer.result(), Raised):
            raise said.exception()

    async def watch(self) -> None:
        """Wait until it has ended, and all that it said is read."""
        both = [self._exit, self._hung_up]
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        if self._exit.done() and self._exit.result() is None:  # its fork server has died, which is not the job's fault
            if self._call is None:
                self.retire()
            self.is_leaving = True
            await self._hung_up
        if (await asyncio.wait(both, timeout=CLEANUP))[1]:
            self._process.kill()
            await asyncio.wait([self._exit], timeout=EXIT_TIMEOUT)
        self.how = _ending(self._exit.result() if self._exit.done() else None)
        self._had_begun, self._traceback = bool(self._status.flags[BEGUN]), self._status.traceback()

    async def close(self) -> None:
        """Kill what is left of it."""
        self.is_leaving = True
        try:
            if hasattr(self, "_exit") and self._exit.cancel():
                await asyncio.wait([self._exit])  # it must stop reading before its socket closes
        finally:
            self._stack.close()
            settle(self._answer, None, None)
            settle(self._gone, None, None)

    def retire(self) -> None:
        """Have it leave its lifespan and exit."""
        self.is_leaving = True
        if not self._gone.done():
            self._hang_up()
            self._kill_in(EXIT_TIMEOUT)

    def _hang_up(self) -> None:
        with suppress(OSError, RuntimeError):  # it has just died
            self._transport.write_eof()

    async def call(self, request: bytes, call: Call) -> Answer | None:
        """Make a call. Returns None if the child has died before it began; raises ChildProcessError if afterwards.

        If this is cancelled, the child and its offspring are ended first.
        """
        if self._hung_up.done() or self.is_leaving:
            self.is_leaving = True
            return None
        self._call, self._answer = call, self._loop.create_future()
        self._status.flags[BEGUN] = 0
        self._had_begun = True  # Unless `watch` finds otherwise, a second run is a second attempt.
        self.jobs += 1
        self._status.flags[STOPPING] = call.is_shutting_down
        call.on_stopping = partial(self._set_flag, STOPPING, self.jobs)
        if not isinstance(call, Execution):
            call.on_lease_lost = partial(self._set_flag, LEASE_LOST, self.jobs)
            self._status.flags[LEASE_LOST] = call.lease_lost

        self._transport.write(request)
        try:
            answer: Answer | None = await self._answer
        except asyncio.CancelledError:
            await self._interrupt(call)
            raise
        finally:
            self._call = None
        if answer is None and self._had_begun:
            raise self._located(ChildProcessError(f"the job's process {self.how}"))
        return answer

    def _set_flag(self, flag: int, job_number: int) -> None:
        if job_number == self.jobs and not self._gone.done():
            self._status.flags[flag] = True

    async def _interrupt(self, call: Call) -> None:
        self.is_leaving = self._is_interrupted = True
        call.give_up_at += CLEANUP + EXIT_TIMEOUT  # no retry may run beside it
        if not self._gone.done():
            self._process.interrupt(self._status, TIMED_OUT if call.timed_out else CANCELLED)
            self._hang_up()  # This wakes any of its threads that waits for a reply.
            self._kill_in(CLEANUP if call.cancelled else CLEANUP / 2)  # a consumer that stops waits only a second
            await asyncio.wait([self._gone])
        if isinstance(call.failure, TimeoutError):
            self._located(call.failure)

    def _kill_in(self, seconds: float) -> None:
        self._stack.callback(self._loop.call_later(seconds, self._process.kill).cancel)

    def _located(self, failure: Exception) -> Exception:
        return raised_in_child(failure, f"{self._traceback}{text_of(failure)}\n")

    def data_received(self, data: bytes) -> None:
        """Handle the frames that are complete. If this raises, the connection is lost and the child killed."""
        buffer = self._buffer
        buffer += data
        while len(buffer) >= LENGTH.size and len(buffer) >= (end := LENGTH.size + LENGTH.unpack_from(buffer)[0]):
            frame = read_from_child(buffer[LENGTH.size : end])
            del buffer[:end]
            if isinstance(frame, (Answer, Ready)):
                settle(self._answer, frame, None)
                if self._is_interrupted:
                    self._process.kill()
            elif isinstance(frame, Logged):
                logs.write(frame)
            elif self._call is None:
                continue
            elif isinstance(frame, Question):
                self._forward(frame, self._call)
            else:
                _apply(frame, self._call)

    def _forward(self, question: Question, call: Call) -> None:
        link = link_of(job_context(call))
        assert isinstance(link, ExecutionLink)
        link.submit(question.operation, *question.arguments).add_done_callback(self._reply)

    def _reply(self, operation: Future[Any]) -> None:
        if operation.cancelled() or self._transport.is_closing():  # The call is being interrupted.
            return

        failure = operation.exception()
        reply = Reply(operation.result()) if failure is None else Reply(failure=Raised.of(failure))
        with suppress(RuntimeError):  # This end is closed already.
            self._transport.write(reply.framed())

    def connection_lost(self, _: Exception | None) -> None:
        """Note that it says no more."""
        settle(self._hung_up, None, None)


def _apply(frame: Progress | Settle | AtBreakpoint, call: Call) -> None:
    if isinstance(frame, Progress):
        forward_progress(job_context(call), frame.encoding, frame.body)
    elif isinstance(frame, AtBreakpoint):
        call.enter_debugger()
    elif frame.method == "cancel":
        call.cancel()
    else:
        try:
            getattr(call._messages[0].lease, frame.method)(*frame.arguments)
        except OMSRuntimeException as failure:
            logger.warning("a child process could not settle its message: %s", failure)


def _ending(status: int | None) -> str:
    if status is None or status >= 0:
        return "has ended" if status is None else f"ended with exit code {status}"
    name = next((each.name for each in signal.Signals if each == -status), f"signal {-status}")
    return f"was ended by {name}" + (", perhaps for lack of memory" if name == "SIGKILL" else "")
