"""A worker's end of the channel to its supervisor."""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import os
import signal
import socket
import sys
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from queue import SimpleQueue
from time import monotonic
from typing import TYPE_CHECKING, Any, NoReturn

import msgspec

from openmessaging.app.run.supervision import channel
from openmessaging.app.run.supervision.running_calls import RunningCalls
from openmessaging.app.run.supervision.watchdog import LAST_WORDS
from openmessaging.runtime.calls import Call as Context
from openmessaging.system.fork import keep_private
from openmessaging.system.loops import runs_here
from openmessaging.system.processes import inherited_socket
from openmessaging.system.signals import stop_once
from openmessaging.system.stacks import is_in_debugger
from openmessaging.system.supervisor import SupervisedThread, detach, detach_thread, failure_counts
from openmessaging.system.user_threads import on_thread
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.wire import Refusal

if TYPE_CHECKING:
    from openmessaging.app.application import App
    from openmessaging.app.asgi import Endpoints
    from openmessaging.app.declare.callee import Call, Callee

UNTIMED = 900.0
"""Seconds for which a service or a route, which have no `max_processing`, may stall a worker."""
_ABANDONED = ("cannot be ended", "until a cancelled one ends", "busy with expired requests")
"""How the reasons of `Health` end that a new process cures for certain."""
_PR_SET_PDEATHSIG = 1


class SupervisorChannel:
    """Sends heartbeats, and does what the supervisor asks. `orphaned` is called when that has ended."""

    def __init__(self, descriptor: int, orphaned: Callable[[], object]) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._socket.set_inheritable(False)
        keep_private(self._socket)
        self._orphaned = orphaned
        self._pid = os.getpid()
        self._sending, self._asking = threading.Lock(), threading.Lock()
        self._answers: SimpleQueue[channel.Kept] = SimpleQueue()
        self._lines = self._socket.makefile("rb")
        welcome = msgspec.json.decode(self._lines.readline(), type=channel.Welcome)
        self.name = welcome.name
        """The supervisor's client name."""
        self._calls = RunningCalls(welcome.running_calls)
        self._calls.keep_from_children()
        self._slots: dict[asyncio.Task[Any] | None, int] = {}
        self._served: tuple[App, asyncio.AbstractEventLoop] | None = None
        self._endpoints: Endpoints | None = None
        self._has_turned = True
        self._abandoned = ""
        self._ended = threading.Event()
        self._reported_failures: dict[str, int] = {}
        self._reported_jobs = b"[]"
        self._reporting = threading.Lock()

        # A failure closes the socket, and a worker that cannot hear its supervisor could not be stopped.
        SupervisedThread("worker-channel", self._listen, on_failure=lambda _: self._on_closed()).start()
        SupervisedThread("worker-heartbeat", self._beat).start()

    def tell(self, message: channel.ToSupervisor) -> None:
        """Send a message, from any thread."""
        if os.getpid() == self._pid:
            with self._sending, suppress(OSError):  # the supervisor is gone
                self._socket.sendall(channel.encoded(message))

    def keep(self, directory: str, options: dict[str, Any] | None) -> None:
        """See `Keeper.keep`."""
        with self._asking:
            self.tell(channel.Keep(os.fsencode(directory), options))
            if (failure := self._answers.get().failure) is not None:
                raise Refusal(*failure).error()

    @asynccontextmanager
    async def serving(self, app: App) -> AsyncIterator[None]:
        """Report on an app and on this event loop inside the block."""
        self._served = app, asyncio.get_running_loop()
        try:
            yield
        except Exception:
            self.tell(channel.Failed())
            raise
        finally:
            self._served = None

    def watch(self, of: Callee | TaskDefinition, call: Call) -> Call:
        """Wrap the calls of a function, so that each is listed while it runs."""
        calls, slots, name, thread = self._calls, self._slots, of.name.encode(), threading.get_native_id()
        loop = asyncio.get_running_loop()

        async def listed(body: Any, message: Any, context: Any) -> Any:
            deadline = monotonic() + (context.limit if isinstance(context, Context) else UNTIMED)
            slot = calls.add(deadline, thread, name)

            # Within a run, a thread begins the call. It then has no task, and cannot block the event loop.
            task = asyncio.current_task() if runs_here(loop) else None
            if task is not None:
                slots[task] = slot

            on_thread.set(partial(calls.move, slot))
            try:
                return await call(body, message, context)
            finally:
                calls.remove(slot)
                slots.pop(task, None)

        return listed

    def _listen(self) -> None:
        decode = msgspec.json.Decoder(channel.ToWorker).decode
        with suppress(OSError, msgspec.DecodeError), self._socket, self._lines:
            for line in self._lines:
                match message := decode(line):
                    case channel.Stop(number):
                        stop_once(number)
                    case channel.Kept():
                        self._answers.put(message)
                    case channel.Log(name, level, text):  # the app's handlers may block, or use the store
                        detach_thread("store-log", partial(logging.getLogger(name).log, level, text))
                    case channel.Get():
                        self._in_loop(partial(self._answer, message))
        self._on_closed()

    def _on_closed(self) -> None:
        self._ended.set()
        self._orphaned()

    def _in_loop(self, function: Callable[[App], object]) -> None:
        if (served := self._served) is not None:
            with suppress(RuntimeError):  # the loop is closed
                served[1].call_soon_threadsafe(function, served[0])

    def _answer(self, request: channel.Get, app: App) -> None:
        from openmessaging.app.asgi import Endpoints  # most workers are never asked

        async def send(endpoints: Endpoints) -> None:
            self.report_jobs()
            self.tell(channel.Got(request.number, await endpoints.get_of_app(request.path)))

        self._endpoints = self._endpoints or Endpoints(app)
        detach("probe-answer", send(self._endpoints))

    def _beat(self) -> None:
        self._has_turned = True  # A failure may have come before the event loop was asked.
        while not self._ended.wait(channel.BEAT):
            self._report_failures()
            self.report_jobs()

            served, beat = self._served, channel.Beat()
            if served is not None and self._has_turned:
                self._has_turned = False
                self._in_loop(self._turn)
                beat = channel.Beat(abandoned=self._abandoned)
            elif served is not None:
                beat = channel.Beat(True, self._slots.get(asyncio.current_task(served[1])), self._abandoned)
            if (beat.is_blocked or beat.abandoned) and any(map(is_in_debugger, sys._current_frames().values())):
                beat = channel.Beat()
            self.tell(beat)

    def _report_failures(self) -> None:
        """Let the supervisor keep the totals, which then cover all workers and survive their replacement."""
        counts = failure_counts()
        if counts != self._reported_failures:
            new = Counter(counts) - Counter(self._reported_failures)
            self.tell(channel.BackgroundFailures(dict(new)))
            self._reported_failures = counts

    def report_jobs(self) -> None:
        """Send the figures of the app's jobs, if they have changed. Any thread may call this."""
        served = self._served
        if served is None:
            return

        with self._reporting:  # Older figures must not overtake newer ones.
            stats = served[0]._job_stats()
            encoded = msgspec.json.encode(stats)
            if stats and encoded != self._reported_jobs:
                self.tell(channel.JobStats(msgspec.Raw(encoded)))
                self._reported_jobs = encoded

    def _turn(self, app: App) -> None:
        self._has_turned = True
        health = app.health()
        self._abandoned = "" if health.live else "; ".join(each for each in health.reasons if each.endswith(_ABANDONED))


def open_channel(descriptor: int) -> SupervisorChannel:
    """Make this process a worker, which ends when its supervisor does, and says where it hangs when it is given up."""
    if sys.platform == "linux":  # to see the channel close, a thread needs the GIL
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if LAST_WORDS is not None:
        faulthandler.register(LAST_WORDS, 2, chain=True)
    return SupervisorChannel(inherited_socket(descriptor), _end)


def _end() -> NoReturn:
    """End without grace: the leases of a supervisor's store end with it, so other workers may have these jobs soon."""
    os._exit(1)
