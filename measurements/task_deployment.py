"""The processes of one contender of `measurements.tasks`: a sender, a worker with its children, and any broker."""

import fcntl
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from measurements.common import folder
from measurements.processes import cpu_seconds_of, end, send_signal
from openmessaging.testing.servers.oms import OmsServer
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from openmessaging.testing.servers.redis import Redis

PYTHON = os.environ.get("PEERS_PYTHON", sys.executable)
APP = "measurements.task_peers"
SLOTS = 8
WORKERS = {
    "openmessaging": f"openmessaging run {APP}:app --concurrency {SLOTS} --quiet",
    "celery": f"celery -A {APP}:app worker -c {SLOTS} -l WARNING --without-mingle --without-gossip --without-heartbeat",
    "dramatiq": f"dramatiq {APP}:app -p 1 -t {SLOTS} --skip-logging",
    "huey": f"huey.bin.huey_consumer {APP}.app -w {SLOTS} -q -n",
}
STALL_TIMEOUT = 60
CLASSIC_QUEUE = "a classic queue"
QUORUM_QUEUE = "a quorum queue"
"""The two stores that are RabbitMQ, with the results in Redis."""


class Contender(NamedTuple):
    """A library, where it stores jobs, and whether a job runs in a "process" or a "thread"."""

    library: str
    store: str
    run_in: str


class Deployment:
    """A contender's processes, which end with `stack`. Its methods raise SystemExit if one fails or stalls."""

    def __init__(self, contender: Contender, stack: ExitStack) -> None:
        self._contender = contender
        self._stack = stack
        self._folder = stack.enter_context(folder())
        self._roots: list[subprocess.Popen[bytes]] = []
        self._jobs_sent = 0
        (self._folder / "count").touch()

        self._results_url: str | None = None
        self._url = self._start_broker()
        has_broker = bool(self._roots)
        self._start_python("-m", *WORKERS[contender.library].split())
        if not has_broker:
            # Whoever opens a directory first owns it, and that should be the worker.
            self._wait_until((self._folder / self._url).exists)

        self._sender = self._start_python("-c", f"from {APP} import run_sender; run_sender()", piped=True)
        stack.callback(self.resume)

    def send(self, command: str, *arguments: object) -> int:
        """Run one of the sender's commands that enqueue. Returns the number of jobs."""
        count = self._ask_sender(command, *arguments)
        self._jobs_sent += count
        return count

    def time_results(self, count: int, pause: float) -> list[float]:
        """The milliseconds from the enqueue to the result of each of some jobs."""
        self._jobs_sent += count
        return self._ask_sender("time_results", count, pause)

    def wait_for_jobs(self) -> None:
        """Wait until the function of every job has been called."""
        self._wait_until(lambda: self._calls() >= self._jobs_sent)
        if self._calls() > self._jobs_sent:
            raise self._failure("a job has run twice")

    @contextmanager
    def occupied(self) -> Iterator[None]:
        """Keep all of the worker's slots busy, so that further jobs wait."""
        with (self._folder / "gate").open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            self.send("send", SLOTS, "hold")
            self.wait_for_jobs()

            calls = self._calls()
            yield
            if self._calls() > calls:
                raise self._failure(f"more than {SLOTS} jobs have run at once")

    def cpu_seconds(self) -> float:
        """The CPU time of all processes so far, including children that have ended."""
        return cpu_seconds_of(self._roots)

    def suspend(self) -> None:
        """Stop all processes, so that they do no work in another contender's turn."""
        send_signal(self._roots, signal.SIGSTOP)

    def resume(self) -> None:
        """Let all processes go on."""
        send_signal(self._roots, signal.SIGCONT)

    def _start_broker(self) -> str:
        """Start the broker if there is one, and return the URL or path of the store."""
        if self._contender.store in (CLASSIC_QUEUE, QUORUM_QUEUE):
            redis = self._stack.enter_context(Redis())
            self._roots += redis.processes
            self._results_url = f"redis://127.0.0.1:{redis.port}"

            server = self._stack.enter_context(Rabbitmq())
            scheme = "rabbitmq" if self._contender.library == "openmessaging" else "amqp"
        elif self._contender.store == "Redis":
            server = self._stack.enter_context(Redis())
            scheme = "redis"
        elif self._contender.store == "`oms serve`":
            server = self._stack.enter_context(OmsServer())
            scheme = "oms"
        else:
            return "./store"

        self._roots += server.processes
        return f"{scheme}://127.0.0.1:{server.port}"

    def _start_python(self, *arguments: str, piped: bool = False) -> subprocess.Popen[bytes]:
        library, store, run_in = self._contender
        python = sys.executable if library == "openmessaging" else PYTHON
        settings = json.dumps(
            {
                "library": library,
                "url": self._url,
                "run_in": run_in,
                "results_url": self._results_url,
                "has_quorum_queue": store == QUORUM_QUEUE,
            }
        )
        environment = {**os.environ, "TASKS_CONTENDER": settings, "PYTHONPATH": str(Path(__file__).parent.parent)}

        with (self._folder / "log").open("a") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE if piped else log, "stderr": log}
            process = subprocess.Popen([python, *arguments], cwd=self._folder, env=environment, bufsize=0, **streams)

        self._stack.enter_context(process)
        self._stack.callback(end, process)
        self._roots.append(process)
        return process

    def _ask_sender(self, *command: object) -> Any:
        self._sender.stdin.write(json.dumps(command).encode() + b"\n")
        self._wait_until(lambda: select.select([self._sender.stdout], [], [], 1)[0])

        answer = self._sender.stdout.readline()
        if not answer:
            raise self._failure("the sender has ended")
        return json.loads(answer)

    def _wait_until(self, condition: Callable[[], object]) -> None:
        calls = self._calls()
        deadline = time.monotonic() + STALL_TIMEOUT
        while not condition():
            if any(process.poll() is not None for process in self._roots):
                raise self._failure("a process has ended")

            if self._calls() > calls:
                calls = self._calls()
                deadline = time.monotonic() + STALL_TIMEOUT
            elif time.monotonic() > deadline:
                raise self._failure(f"no job has run for {STALL_TIMEOUT} s")

            time.sleep(0.01)

    def _calls(self) -> int:
        return (self._folder / "count").stat().st_size

    def _failure(self, reason: str) -> SystemExit:
        log = (self._folder / "log").read_text()[-2000:]
        return SystemExit(f"{self._contender.library} on {self._contender.store}: {reason}. Its log ends with:\n{log}")
