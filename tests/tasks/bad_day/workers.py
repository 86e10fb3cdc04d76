"""The `oms run` processes of a bad day."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import AbstractContextManager, suppress

from openmessaging.testing.servers import free_port
from openmessaging.testing.servers.oms import child_environment
from openmessaging.transport.http import HttpClient
from tests.tasks.bad_day.shop import WORKER_PROGRAM
from tests.waiting import PATIENCE, until_async


class Workers(AbstractContextManager):
    """Workers by name. Each has a log in the directory, and its children in a process group."""

    def __init__(self, site, directory):
        self.serving = []
        """The names of those that have not been told to stop, the oldest first."""
        self._site = site
        self._directory = directory
        self._processes = {}
        (directory / "worker.py").write_text(WORKER_PROGRAM)

    def __exit__(self, *_):
        for process in self._processes.values():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    async def add(self):
        """Start a worker, and wait until it is ready."""
        name = f"worker-{len(self._processes) + 1}"
        port = free_port()
        command = [sys.executable, "-m", "openmessaging.cli", "run", "worker:app", "--health", f"127.0.0.1:{port}"]
        environment = {**child_environment(), "SHOP": json.dumps({**self._site.connection_of(name), "worker": name})}

        with (self._directory / f"{name}.log").open("wb") as log:
            options = {"cwd": self._directory, "env": environment, "stdout": log, "stderr": log}
            self._processes[name] = await asyncio.to_thread(
                subprocess.Popen, command, start_new_session=True, **options
            )
        self.serving.append(name)

        await until_async(lambda: asyncio.to_thread(self._is_ready, port), seconds=2 * PATIENCE)

    def _is_ready(self, port):
        self.check_alive()
        with suppress(OSError):
            status, _, _ = HttpClient(5.0).request("GET", f"http://127.0.0.1:{port}/health/ready")
            return status == 200
        return False

    def check_alive(self):
        for name in self.serving:
            assert self._processes[name].poll() is None, f"{name} has ended by itself: {self._end_of_log(name)}"

    def remove(self, name):
        """Tell a worker to stop. It finishes its jobs in the background."""
        self.check_alive()
        self.serving.remove(name)
        self._processes[name].terminate()

    async def wait_for_exits(self):
        """Wait for the workers that were told to stop, each of which must exit with 0."""
        for name, process in self._processes.items():
            if name not in self.serving:
                code = await until_async(process.poll, lambda code: code is not None)
                assert code == 0, f"{name} has exited with {code}: {self._end_of_log(name)}"

    def _end_of_log(self, name):
        return (self._directory / f"{name}.log").read_text()[-2000:]
