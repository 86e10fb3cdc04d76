"""Background write-back and segment preallocation.

With `flush=interval` and `never`, writes accumulate in the page cache, and the next sync or segment roll would stall
all senders. In every mode a busy store fills a segment in under a second, so the next one must be ready by then.
"""

from __future__ import annotations

from openmessaging.broker.runner import Runner
from openmessaging.broker.wakeups import do_nothing
from openmessaging.system.clock import Flag
from openmessaging.system.supervisor import SupervisedThread


class Writeback:
    """The write-back thread. It affects speed only, not correctness."""

    def __init__(self, runner: Runner) -> None:
        self._storage = runner.storage
        self._runner = runner
        self._wake = Flag()
        self._stopping = False
        self._thread = SupervisedThread("writeback", self._run)

    def start(self) -> None:
        """Arrange for the thread to start on first use."""
        self._storage.on_backlog = self._first

    def stop(self) -> None:
        """Stop the thread, if it runs, and wait for it."""
        self._storage.on_backlog = do_nothing
        self._stopping = True
        self._thread.stop_restarting()
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join()

    def _first(self) -> None:
        self._storage.on_backlog = self._wake.set
        self._wake.set()
        self._thread.start()

    def _run(self) -> None:
        while True:
            self._wake.wait()
            if self._stopping:
                return
            self._runner.write_back()
            self._storage.prepare()
