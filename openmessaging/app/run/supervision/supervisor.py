"""Runs an app in worker processes, and replaces them after a crash, a hang or a file change.

The supervisor never imports the app. So a change to any file takes effect, and nothing that the app does can stall the
stores that the supervisor owns for its workers.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from time import monotonic

from openmessaging.app.run.supervision import channel
from openmessaging.app.run.supervision.supervised import POLL, Supervised
from openmessaging.drivers.embedded.kept_stores import KeptStores
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.signals import Signals, passed_on
from openmessaging.system.threads import in_thread
from openmessaging.tasks.worker.metrics import JobTotals
from openmessaging.wire import Refusal

logger = logging.getLogger("openmessaging.app")
PAUSE = 0.5
"""Seconds before a crashed worker is restarted; doubles with each further crash."""
MAX_PAUSE = 30.0
"""Longest such pause, in seconds."""
STABLE_AFTER = 10.0
"""Seconds of uptime after which the restart delay is reset."""
TRIES = 5
"""Consecutive failed starts after which the supervisor gives up."""
SKIPPED = {"__pycache__", "node_modules", "venv"}


class Supervisor:
    """Keeps worker processes running.

    A sole worker, when no folder is watched, stands for the whole command: it has the terminal and gets the signals.
    Unless it is replaced for hanging, its end is the supervisor's.

    Args:
        command: the worker's command; see `Supervised`.
        workers: the number of processes.
        folder: restart all workers when a Python file in it changes; None: do not watch.
        say: prints status messages.
        pause: seconds before a crashed worker is restarted for the first time.
        health: the host and port at which to answer for the workers.
        environment: that of the workers; None for that of this process.
    """

    def __init__(
        self,
        command: Sequence[str],
        workers: int,
        folder: Path | None,
        say: Callable[[str], None],
        pause: float = PAUSE,
        *,
        health: tuple[str, int] | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._folder, self._say, self._pause, self._health = folder, say, pause, health
        self._is_sole = workers == 1 and folder is None
        self._start = partial(Supervised, command, environment, self._is_sole)
        self._workers: list[Supervised | None] = [None] * workers
        self._job_totals = JobTotals()
        self._stopping = asyncio.Event()
        """Set while the workers stop, for good or for a changed file."""
        self._status: int | None = None
        """Set once they stop for good."""
        self._was_loaded = False
        self._stores = KeptStores()

    def run(self) -> int:
        """Run until SIGTERM or SIGINT; a second signal kills the workers.

        Returns 0, or the exit code of a worker that cannot start, or the status of a sole worker, which is negative for
        a signal. Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if the port for health checks is taken.
        """
        return asyncio.run(self._run())

    async def _run(self) -> int:
        loop = asyncio.get_running_loop()
        async with AsyncExitStack() as stack:
            stack.enter_context(Signals(partial(loop.call_soon_threadsafe, self._end, 0), self._kill))
            if self._is_sole:
                stack.enter_context(passed_on(self._pass_on))
            if self._health is not None:
                from openmessaging.app.asgi import served
                from openmessaging.app.run.supervision.probes import get

                port = await stack.enter_async_context(
                    served(partial(get, self._workers, self._job_totals), *self._health)
                )
                logger.info("health on http://%s:%d/health/ready", self._health[0], port)
            stack.enter_context(self._logging_through_workers(loop))
            stack.callback(self._kill)
            while self._status is None:
                await self._run_until_change()
        return self._status

    async def _run_until_change(self) -> None:
        self._stopping.clear()
        files = self._files()
        running = asyncio.gather(*map(self._keep_running, range(len(self._workers))))
        while not (await asyncio.wait([running], timeout=POLL))[0]:
            if not self._stopping.is_set() and self._files() != files:
                self._say("a file has changed, restarting")
                self._stop(signal.SIGTERM)
            if os.getpid() == 1:
                self._reap_orphans()
        running.result()

    async def _keep_running(self, place: int) -> None:
        """Run one worker after another. Their stores stay open in between, so that nobody else notices."""
        failures, pause = 0, 0.0
        while not self._stopping.is_set():
            since = monotonic()
            worker = self._workers[place] = self._start(partial(self._keep, place), self._say, self._job_totals)
            status = await worker.watch()
            self._was_loaded |= any(each.loaded for each in self._running())
            self._workers[place] = None
            failures = 0 if worker.has_started else failures + 1
            pause = self._pause if not pause or monotonic() - since > STABLE_AFTER else min(2 * pause, MAX_PAUSE)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._after(worker, status, failures, pause)):
                    await self._stopping.wait()
        await in_thread(self._stores.release, place)

    def _after(self, worker: Supervised, status: int, failures: int, pause: float) -> float | None:
        """Decide what follows a worker's end. Returns the seconds until the next starts; None if none does."""
        if self._stopping.is_set():
            if self._is_sole:
                self._status = status
            return None
        if worker.is_given_up:
            return 0.0
        sys.stderr.write(worker.refusal or "")
        code = 128 - status if status < 0 else status  # the shell's convention
        named = -status in list(signal.Signals)  # most real-time signals have no name
        how = f"was ended by {signal.Signals(-status).name}" if named else f"ended with exit code {code}"
        if self._is_sole or (worker.refusal and not self._was_loaded and len(self._workers) > 1):
            self._end(status)
        elif self._folder is not None and failures:
            self._say(f"a worker {how}; it restarts when a file changes")
        elif failures >= TRIES:
            self._say(f"a worker {how} {TRIES} times during startup; stopping all workers. See its errors above")
            self._end(code or 1)
        else:
            self._say(f"a worker {how}, starting another in {pause:g} s")
            return pause
        return None

    def _running(self) -> list[Supervised]:
        return [each for each in self._workers if each is not None]

    def _end(self, status: int, number: int = signal.SIGTERM) -> None:
        self._status = self._status or status
        self._stop(number if self._is_sole else signal.SIGTERM)

    def _stop(self, number: int) -> None:
        self._stopping.set()
        for worker in self._running():
            worker.stop(number)

    def _kill(self) -> None:
        for worker in self._running():
            worker.kill()

    def _pass_on(self, number: int) -> None:
        for worker in self._running():
            worker.process.send_signal(number)

    def _reap_orphans(self) -> None:
        """As the first process of a container, wait for what ended workers have left behind."""
        own = {each.process.pid for each in self._running()}
        with suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in own:
                os.waitpid(ended.si_pid, 0)

    def _keep(self, place: int, request: channel.Keep) -> channel.Kept:
        directory = os.fsdecode(request.directory)
        try:
            if request.options is None:
                self._stores.release(place, directory)
            else:
                self._stores.keep(place, directory, request.options)
        except Exception as cause:
            failure = (
                cause
                if isinstance(cause, OMSRuntimeException)
                else error(Code.STORAGE_SERVICE_ERROR, f"{directory}: {cause!r}")
            )
            fields = Refusal.of(failure).written()
            return channel.Kept([channel.printable(each) if isinstance(each, str) else each for each in fields])
        return channel.Kept()

    @contextmanager
    def _logging_through_workers(self, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        """Let a worker log what the stores have to say, so that it goes where the app's logging sends it."""

        def stays_here(record: logging.LogRecord) -> bool:
            worker = next((each for each in self._running() if each.is_responsive()), None)
            if worker is not None:
                text = channel.printable(logging.Formatter().format(record))
                loop.call_soon_threadsafe(worker.tell, channel.Log(record.name, record.levelno, text))
            return worker is None

        store_logger = logging.getLogger("openmessaging.store")
        store_logger.addFilter(stays_here)
        try:
            yield
        finally:
            store_logger.removeFilter(stays_here)

    def _files(self) -> dict[str, int]:
        """Modification times of the watched Python files."""
        found: dict[str, int] = {}
        if self._folder is not None:
            for folder, names, files in os.walk(self._folder):
                names[:] = [name for name in names if name not in SKIPPED and not name.startswith(".")]
                for name in files:
                    if name.endswith(".py"):
                        path = os.path.join(folder, name)
                        with suppress(OSError):  # gone meanwhile
                            found[path] = os.stat(path).st_mtime_ns
        return found
