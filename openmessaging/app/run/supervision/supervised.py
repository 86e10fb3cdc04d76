"""One worker process, as its supervisor sees it."""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic

import msgspec

from openmessaging.app.run.supervision import channel
from openmessaging.app.run.supervision.running_calls import RunningCalls
from openmessaging.app.run.supervision.watchdog import LAST_WORDS, Watchdog, cpu_of_threads
from openmessaging.drivers.embedded.endpoint import client_name
from openmessaging.system.processes import OWN_GROUP, SIGKILL, Tether, signal_group, spawn_with_socket
from openmessaging.system.signals import BLOCKED
from openmessaging.system.supervisor import count_failures, detach
from openmessaging.system.threads import in_thread
from openmessaging.tasks.worker.metrics import JobTotals

POLL = 0.3
"""Seconds between checks of files and processes."""
LONG_STALL = 10.0
"""Seconds after which a stall is logged, although its call is within its time limit."""
CLEANUP = 60.0
"""Seconds after its grace period for a worker that is replaced. Its lifespan may wait for the very call that hangs."""
_ADVICE = 'Write it as a plain function with run_in="process"'


class Supervised(asyncio.Protocol):
    """Starts a worker, and watches it until it has ended.

    Args:
        command: `--line` and the descriptor of the channel are appended.
        environment: None for that of this process.
        is_sole: leave it in the terminal's foreground. Otherwise Ctrl-C goes to the supervisor alone.
        keep: answers a request about a store; called in a thread.
        say: prints status messages.
        job_totals: gets the figures of its jobs.
    """

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str] | None,
        is_sole: bool,
        keep: Callable[[channel.Keep], channel.Kept],
        say: Callable[[str], None],
        job_totals: JobTotals,
    ) -> None:
        self._job_totals = job_totals
        self._is_sole, self._keep, self._say = is_sole, keep, say
        calls = RunningCalls()
        self._socket, other = socket.socketpair()
        with other:
            self.process = spawn_with_socket([*command, "--line"], environment, other, **({} if is_sole else OWN_GROUP))
            # A worker must end with its supervisor even while a call holds the GIL. For Linux, see `open_channel`.
            self._tether = Tether(self.process) if sys.platform == "win32" else None
            calls.keep_from_children()
            self._socket.sendall(channel.encoded(channel.Welcome(client_name(), calls.address)))
        self.watchdog = Watchdog(calls.entries, partial(cpu_of_threads, self.process.pid))
        self.loaded: channel.Loaded | None = None
        self.refusal: str | None = None
        self.has_started = self.is_working = False
        self.is_given_up = False
        """Whether it is ended in order to be replaced."""
        self._stop: tuple[int, float] | None = None
        """The signal that it was told to stop with, and when."""
        self._has_warned = False
        self._transport: asyncio.Transport | None = None
        self._closed = asyncio.Event()
        self._unread = b""
        self._decode = msgspec.json.Decoder(channel.ToSupervisor).decode
        self._numbers = itertools.count()
        self._requests: dict[int, asyncio.Future[tuple[int, str, bytes] | None]] = {}
        self._keeping: asyncio.Task[None] | None = None

    async def watch(self) -> int:
        """Wait for its end, and bring that about if it hangs. Returns its status, which is negative for a signal."""
        transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, sock=self._socket)
        self._transport = transport
        ended = asyncio.ensure_future(in_thread(self.process.wait))
        status = None
        while not (await asyncio.wait([ended], timeout=POLL))[0]:
            if self._must_be_killed():
                if LAST_WORDS is not None:
                    self.process.send_signal(LAST_WORDS)
                    await asyncio.wait([ended], timeout=BLOCKED)
                self.kill()
                status = 128 + (signal.SIGTERM if self._stop is None else self._stop[0])
                await ended
        if self._tether is not None:
            self._tether.close()
        with suppress(TimeoutError):  # a process that it started may keep the other end open
            await asyncio.wait_for(self._closed.wait(), POLL)
        transport.abort()
        if self._keeping is not None:
            await self._keeping
        return status or ended.result()

    def _must_be_killed(self) -> bool:
        dog, loaded, who = self.watchdog, self.loaded, f"worker {self.process.pid}"
        dog.tick(now := monotonic())
        if self.is_given_up and loaded and self._stop and now > self._stop[1] + loaded.grace + CLEANUP:
            self._say(f"{who} does not end, and is killed")
            return True
        if loaded is None or not self.is_working:  # imports and lifespans take as long as they need
            return False
        if self._stop is not None and now > self._stop[1] + loaded.grace + 2 * BLOCKED and dog.stalled > 2 * BLOCKED:
            self._say(f"{who} is killed after its grace period: {dog.stall()}")
            return True
        if loaded.is_replaceable and self.is_stuck():
            self._say(f"{who} is stuck, and is killed: {dog.stall()}, past its time limit. {_ADVICE}")
            self.is_given_up = True
            return True
        if loaded.is_replaceable and self._stop is None and (reason := dog.abandoned()):
            self._say(f"{who} is replaced once its other calls have ended: {reason}. {_ADVICE}")
            self.is_given_up = True
            self.stop(signal.SIGTERM)
        if dog.stalled > LONG_STALL and not self._has_warned:
            self._say(f"all jobs of {who} wait, and a broker may give them to another: {dog.stall()}. {_ADVICE}")
        self._has_warned = dog.stalled > LONG_STALL
        return False

    def is_stuck(self) -> bool:
        """Whether a call stalls it past its time limit."""
        return self.is_working and self.loaded is not None and self.watchdog.is_stuck(self.loaded.limit)

    def is_responsive(self) -> bool:
        """Whether it is at work, and can be expected to read a message soon."""
        return self.is_working and self._stop is None and self.watchdog.stalled < BLOCKED

    def stop(self, number: int) -> None:
        """Have it stop as on a signal."""
        if self._stop is None:
            self._stop = number, monotonic()
            if self.loaded is not None:
                self.tell(channel.Stop(number))
            else:  # it has no work to finish
                self.process.send_signal(number if os.name == "posix" else signal.SIGTERM)

    def kill(self) -> None:
        """End it at once, and its process group if it has its own."""
        if not self._is_sole:
            signal_group(self.process, SIGKILL)
        self.process.kill()

    def tell(self, message: channel.ToWorker) -> None:
        """Send it a message."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(channel.encoded(message))

    async def get(self, path: str, timeout: float) -> tuple[int, str, bytes] | None:
        """Ask one of its app's endpoints; None without an answer within `timeout` seconds."""
        if self.loaded is None or self.watchdog.stalled > BLOCKED:
            return None
        number = next(self._numbers)
        answer = self._requests[number] = asyncio.get_running_loop().create_future()
        self.tell(channel.Get(number, path))
        try:
            await asyncio.wait([answer], timeout=timeout)
        finally:
            self._requests.pop(number, None)
        return answer.result() if answer.done() else None

    def data_received(self, data: bytes) -> None:
        """Take its messages."""
        *lines, self._unread = (self._unread + data).split(b"\n")
        for message in map(self._decode, lines):
            match message:
                case channel.Beat():
                    self.watchdog.beat(message)
                case channel.Loaded():
                    self.loaded = message
                case channel.Refused(text):
                    self.refusal = text
                case channel.Working(now):
                    self.has_started, self.is_working = True, now
                    self.watchdog.beat(channel.Beat())
                case channel.Failed():
                    self.has_started = False
                case channel.Restart():
                    self._expect_restart()
                case channel.StoreReplaced():
                    os._exit(1)  # The other workers end with this process.
                case channel.BackgroundFailures(counts):
                    for name, count in counts.items():
                        count_failures(name, count)
                case channel.JobStats(stats):
                    self._job_totals.update(self, stats)
                case channel.Got(number, answer) if number in self._requests:
                    self._requests.pop(number).set_result(answer)
                case channel.Keep():
                    self._keeping = detach("store-request", self._answer(message))

    def _expect_restart(self) -> None:
        self._stop = self._stop or (signal.SIGTERM, monotonic())
        if self.loaded is not None and self.loaded.is_replaceable:
            self._say(f"worker {self.process.pid} can no longer work, and is replaced once its calls have ended")
            self.is_given_up = True

    def connection_lost(self, _: Exception | None) -> None:
        """Expect no more answers."""
        self._closed.set()
        self._job_totals.retire(self)
        self.is_working = False
        while self._requests:
            self._requests.popitem()[1].set_result(None)

    async def _answer(self, request: channel.Keep) -> None:
        try:
            self.tell(await in_thread(self._keep, request))
        except Exception:
            self.kill()  # It would wait for the answer for ever.
            raise
