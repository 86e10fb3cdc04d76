"""An event loop that shares its thread with blocking functions."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable

from openmessaging.system.loops import runs_here
from openmessaging.system.threads import Job, start

BUSY_ITERATIONS = 1_000
"""Iterations after which a loop that never becomes idle pauses all the same."""


class PausingLoop(asyncio.SelectorEventLoop):
    """An event loop that stops for blocking jobs when it is idle. A job may run it again, as `app.send_sync` does.

    A send never leaves it idle, so no listener runs in the middle of the code that sends.
    """

    def __init__(self) -> None:
        super().__init__()
        self._jobs: deque[Job] = deque()
        self._check: asyncio.Handle | None = None

    def pause_for(self, job: Job) -> None:
        """Queue a job. One from another event loop gets a thread, since that loop runs inside an earlier job."""
        if not runs_here(self):
            start(job)
            return

        self._jobs.append(job)
        if self._check is None:
            self._check = self.call_soon(self._stop_if_idle, BUSY_ITERATIONS)

    def _stop_if_idle(self, iterations: int) -> None:
        if self._ready and iterations:  # type: ignore[attr-defined] # what `call_soon` fills
            self._check = self.call_soon(self._stop_if_idle, iterations - 1)
        else:
            self.stop()

    def run_until_complete[T](self, future: Awaitable[T]) -> T:
        """Run the loop and its jobs in turn, until a future is done."""
        task = asyncio.ensure_future(future, loop=self)
        task.add_done_callback(lambda _: self.stop())
        outer = asyncio._get_running_loop()
        view = None if outer is None else asyncio.current_task(outer)
        if view is not None:  # a thread has one current task, whatever its loop
            asyncio._leave_task(view.get_loop(), view)
        asyncio._set_running_loop(None)  # that of an async view waits meanwhile
        try:
            while not task.done():
                if self._check is not None:
                    self._check.cancel()
                self._check = self.call_soon(self._stop_if_idle, BUSY_ITERATIONS) if self._jobs else None
                self.run_forever()
                if self._jobs and not task.done():
                    self._jobs.popleft()()
        finally:
            asyncio._set_running_loop(outer)
            if view is not None:
                asyncio._enter_task(view.get_loop(), view)
        return task.result()

    def finish(self) -> None:
        """Cancel the tasks that are left, and close."""
        try:
            if left := asyncio.all_tasks(self):
                for task in left:
                    task.cancel()
                self.run_until_complete(asyncio.wait(left, timeout=1.0))
            self.run_until_complete(self.shutdown_asyncgens())
        finally:
            self.close()
