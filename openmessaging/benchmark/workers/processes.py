"""Workers that the coordinator starts on its own machine."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import ClassVar

from openmessaging.benchmark.workers.protocol import TOKEN_VARIABLE
from openmessaging.benchmark.workers.server import LISTENING
from openmessaging.model.errors import Code, error
from openmessaging.testing.servers import Server
from openmessaging.testing.servers.oms import OMS, child_environment


class WorkerProcess(Server):
    """An `oms bench worker` on loopback, with the variables, modules and working directory of this process.

    Like every `Server`, it ends with this process, and gets no signal from the terminal.
    """

    name: ClassVar[str] = "worker"
    ready_within: ClassVar[float] = 120.0

    def __init__(self, token: str) -> None:
        super().__init__()
        self._token = token

    @property
    def url(self) -> str:
        """Its URL, once it answers."""
        return f"http://127.0.0.1:{self.port}"

    def launch(self) -> None:
        """Start it."""
        in_this_directory = ["/bin/sh", "-c", 'cd "$0" && exec "$@"', os.getcwd()]
        command = [*in_this_directory, *OMS, "bench", "worker", "--listen", "0"]
        self.spawn(command, child_environment() | {TOKEN_VARIABLE: self._token})

    def answers(self) -> bool:
        """Whether it has told its port."""
        if told := re.search(rf"{LISTENING}\S+:(\d+)\n", self.log_tail()):
            self.port = int(told[1])
        return bool(told)

    def last_words(self) -> str:
        """Its exit code and the end of its log; empty if it still runs."""
        try:
            code = self.processes[0].wait(0.5)  # its connections close a moment before it has ended
        except subprocess.TimeoutExpired:
            return ""
        return f"it ended with {code}, and its log with: {self.log_tail().strip().rpartition(os.linesep)[2][-300:]}"


@contextmanager
def started(count: int, token: str) -> Iterator[list[WorkerProcess]]:
    """Start workers, and stop them at the end. Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`)."""
    with ExitStack() as stack:
        processes = []
        try:
            for _ in range(count):
                processes.append(stack.push(WorkerProcess(token)))
                processes[-1].begin()
            for process in processes:
                process.wait()
        except OSError as cause:
            raise error(
                Code.SERVICE_NOT_AVAILABLE, f"a worker did not start: {cause}", next_step="Use fewer workers"
            ) from None
        yield processes
