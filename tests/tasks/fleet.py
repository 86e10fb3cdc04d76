"""Real workers of the app in `jobs.py`, for tests that kill them."""

import os
import signal
import subprocess
import sys
import time

from openmessaging.testing.servers.oms import child_environment


class Fleet:
    """Workers by number, each with its children in a process group."""

    def __init__(self, directory):
        self.directory = directory
        self.alive = {}
        self.killed_at = {}

    def add(self):
        number = len(self.alive) + len(self.killed_at)
        command = [sys.executable, "-m", "openmessaging.cli", "run", "jobs:app", "--concurrency", "4"]
        environment = {**child_environment(), "WORKER": str(number)}
        self.alive[number] = subprocess.Popen(command, cwd=self.directory, env=environment, start_new_session=True)

    def kill(self, number):
        with self.alive.pop(number) as process:
            assert process.poll() is None, "a worker has ended by itself"
            self.killed_at[number] = time.time()
            os.killpg(process.pid, signal.SIGKILL)

    def __enter__(self):
        for _ in range(4):
            self.add()
        return self

    def __exit__(self, *_):
        for number in list(self.alive):
            self.kill(number)
