"""Empty `async def` jobs beside the fastest task queues: enqueued one by one, enqueued in bulk, and drained.

`PEERS_PYTHON` names a Python of the same version that has `ardiq pgqueuer[asyncpg] uvloop`. Without it, only this
package is measured.
"""

import json
import os
import select
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from operator import truediv
from pathlib import Path
from statistics import median
from typing import NamedTuple

from measurements.common import Table, cell, folder, log_row, main, scaled
from measurements.postgresql_peers import DONE, shared_counts
from measurements.processes import cpu_seconds_of, end
from measurements.tasks import PYTHON, version
from openmessaging.testing.servers import Postgresql
from openmessaging.testing.servers.redis import RedisStock

APP = "measurements.async_job_peers"
WORKERS = {
    "openmessaging": ("-m", "openmessaging", "run", f"{APP}:app"),
    "ardiq": ("-c", "from ardiq.cli import console_main; console_main()", "run", f"{APP}:app"),
    "pgqueuer": ("-m", APP, "worker"),
}
NAMES = {"ardiq": "ArdiQ", "pgqueuer": "PgQueuer"}
PEERS = {"Redis": "ardiq", "PostgreSQL": "pgqueuer"}
STORES = (*PEERS, "a directory")

ROUNDS = 5
SINGLE_JOBS = 4_000
BULK_JOBS = 100_000
DRAINED_JOBS = 20_000
WARM_UP = 0.1
"""The uncounted start of each phase, as a share of its jobs."""
STALL_TIMEOUT = 120

COLUMNS = (
    "CPU of one enqueue, µs",
    "the same in bulk",
    "jobs drained a second",
    "CPU draining, µs",
    "a worker's CPU until its first job, ms",
)


class Contender(NamedTuple):
    """A library and its store."""

    library: str
    store: str


class Trial:
    """A contender's processes on an empty store. They end with `stack`."""

    def __init__(self, contender: Contender, stack: ExitStack) -> None:
        self._contender = contender
        self._stack = stack
        self._folder = stack.enter_context(folder())
        self._counts = shared_counts(self._folder)
        self._servers: list[subprocess.Popen[bytes]] = []
        self._database: Postgresql | None = None
        self._url = self._start_store()

    @contextmanager
    def sender(self) -> Iterator[Callable[[bool, int], float]]:
        """Yield a function that enqueues jobs, in bulk or not, and returns the CPU microseconds of one."""
        process = self._start("-m", APP, "sender", piped=True)

        def enqueue(is_bulk: bool, count: int) -> float:
            cpu_before = cpu_seconds_of([process, *self._servers])
            process.stdin.write(json.dumps([is_bulk, count]).encode() + b"\n")
            is_answered = select.select([process.stdout], [], [], STALL_TIMEOUT)[0]
            if not is_answered or not process.stdout.readline():
                raise self._failure("the sender has failed")
            return (cpu_seconds_of([process, *self._servers]) - cpu_before) / count * 1e6

        yield enqueue
        end(process)

    def drain(self, count: int) -> tuple[float, float, float]:
        """Start a worker. Returns its jobs a second, the CPU microseconds of one, and its start's CPU milliseconds."""
        if self._database is not None:  # Autovacuum would do this within a minute, and PgQueuer's plans depend on it.
            self._database.execute("ANALYZE", role="oms", database="jobs")

        worker = self._start(*WORKERS[self._contender.library])
        self._wait_for(1, worker, pause=0.001)
        start_cpu = cpu_seconds_of([worker])

        def reading(jobs: float) -> tuple[int, float, float]:
            self._wait_for(jobs, worker, pause=0.01)
            return self._counts[DONE], time.monotonic(), cpu_seconds_of([worker, *self._servers])

        first = reading(count * WARM_UP)
        last = reading(first[0] + count)
        jobs, seconds, cpu = (after - before for before, after in zip(first, last, strict=True))
        return jobs / seconds, cpu / jobs * 1e6, start_cpu * 1000

    def _start_store(self) -> str:
        if self._contender.store == "Redis":
            server = RedisStock()
            server.settings = ("--appendonly", "yes", "--save", "", "--auto-aof-rewrite-percentage", "0")
            self._servers += self._stack.enter_context(server).processes
            return f"redis://127.0.0.1:{server.port}"

        if self._contender.store == "PostgreSQL":
            database = self._database = self._stack.enter_context(Postgresql())
            database.execute("CREATE DATABASE jobs OWNER oms")
            self._servers += database.processes
            return f"postgresql://oms@127.0.0.1:{database.port}/jobs"

        return "./store"

    def _start(self, *arguments: str, piped: bool = False) -> subprocess.Popen[bytes]:
        library = self._contender.library
        python = sys.executable if library == "openmessaging" else PYTHON
        variables = {"JOBS_LIBRARY": library, "JOBS_URL": self._url, "PYTHONPATH": str(Path(__file__).parent.parent)}

        with (self._folder / "log").open("a") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE if piped else log, "stderr": log}
            process = subprocess.Popen(
                [python, *arguments], cwd=self._folder, env=os.environ | variables, bufsize=0, **streams
            )

        self._stack.enter_context(process)
        self._stack.callback(end, process)
        return process

    def _wait_for(self, jobs: float, worker: subprocess.Popen[bytes], pause: float) -> None:
        deadline = time.monotonic() + STALL_TIMEOUT
        while self._counts[DONE] < jobs:
            if worker.poll() is not None or time.monotonic() > deadline:
                raise self._failure("the worker has ended or stalled")
            time.sleep(pause)

    def _failure(self, reason: str) -> SystemExit:
        log = (self._folder / "log").read_text()[-2000:]
        return SystemExit(f"{self._contender.library} on {self._contender.store}: {reason}. Its log ends with:\n{log}")


def one_round(contender: Contender, scale: float) -> tuple[float, ...]:
    """Return a figure for each column. The worker drains a part of the backlog that the sender has left."""
    # However small the scale, the backlog outlasts the jobs that a quick worker runs between two readings.
    bulk_jobs = max(scaled(BULK_JOBS, scale), 5_000)

    with ExitStack() as stack:
        trial = Trial(contender, stack)
        with trial.sender() as enqueue:
            enqueue(False, scaled(SINGLE_JOBS, scale * WARM_UP))
            single = enqueue(False, scaled(SINGLE_JOBS, scale))
            bulk = enqueue(True, bulk_jobs)
        return single, bulk, *trial.drain(scaled(DRAINED_JOBS, scale))


def name_of(library: str) -> str:
    """The name of a library as its makers write it, and for a peer its installed version."""
    if library not in NAMES:
        return version(library)
    return f"{NAMES[library]} {version(library).split()[-1]}"


def rows_on(store: str, scale: float) -> list[tuple[str | float, ...]]:
    """Measure the libraries on one store in alternating rounds. Our row has the ratios to the peer."""
    peer = PEERS.get(store) if "PEERS_PYTHON" in os.environ else None
    names = {library: name_of(library) for library in ("openmessaging", peer) if library is not None}

    rounds = defaultdict(list)
    for _ in range(scaled(ROUNDS, min(scale, 1))):
        for library in names:
            rounds[library].append(one_round(Contender(library, store), scale))
            log_row((library, store, *rounds[library][-1]))

    columns = {library: list(zip(*turns, strict=True)) for library, turns in rounds.items()}
    ours = columns["openmessaging"]
    if peer is None:
        return [(names["openmessaging"], store, *map(median, ours))]

    compared = map(with_median_ratio, ours, columns[peer], strict=True)
    return [(names["openmessaging"], store, *compared), (names[peer], store, *map(median, columns[peer]))]


def with_median_ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Return a table cell that shows our median result and, in brackets, its ratio to the other library's.

    That ratio is the median of one ratio per round, because the machine's speed changes from round to round.
    """
    return f"{cell(median(ours))} ({median(map(truediv, ours, theirs, strict=True)):.2f})"


def measure(scale: float) -> list[Table]:
    caption = (
        f"A sender on uvloop awaits {scaled(SINGLE_JOBS, scale):,} enqueues of an empty `async def`, and then enqueues "
        f"{scaled(BULK_JOBS, scale):,} in bulk, 1,000 to a write. One worker drains {scaled(DRAINED_JOBS, scale):,} of "
        "them, 32 at a time. It is started by its library's own command, with the default logging; that of PgQueuer "
        "runs on uvloop. Redis syncs once a second, PostgreSQL has stock settings, and the directory syncs every "
        "write. All but PgQueuer keep results, and ArdiQ fetches jobs before it has slots for them.\n\n"
        "The CPU time of a job includes the server's. The figures are medians of "
        f"{scaled(ROUNDS, min(scale, 1))} alternating rounds, with the median of each round's ratio in brackets."
    )
    rows = [row for store in STORES for row in rows_on(store, scale)]
    return [Table(caption, ("library", "on", *COLUMNS), rows)]


if __name__ == "__main__":
    main(measure)
