"""Tasks on PostgreSQL beside PgQueuer and Procrastinate: rates, the queries of an idle worker, and a million jobs.

`PEERS_PYTHON` names a Python that has `pgqueuer[asyncpg] procrastinate psycopg[binary] uvloop`. Without it, only this
package is measured.
"""

import math
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from measurements import postgresql_peers as peers
from measurements.common import MIN_SECONDS, Table, folder, log_row, main, scaled
from measurements.postgresql_peers import BACKLOG, BATCH, BATCH_SIZE, CONCURRENCY, DONE, SENT
from measurements.tasks import PYTHON, version
from openmessaging.testing.servers import Postgresql

OURS = {"openmessaging": "OpenMessaging", "openmessaging_results": "OpenMessaging with results"}
PEERS = {"pgqueuer": "PgQueuer", "procrastinate": "Procrastinate"}
MAX_BACKLOG = 5_000
TIME_LIMIT = 900
"""Seconds of the whole run after which the steady work ends early."""
STALL_TIMEOUT = 120
IDLE_QUERY = re.compile(rb"^idle_(\w+) LOG:  (?:statement|execute \S+): (?!BEGIN|COMMIT)", re.MULTILINE)


class Trial:
    """A library's sender and worker on a database of their own."""

    def __init__(self, library: str, url: str, here: Path) -> None:
        self.counts = peers.shared_counts(here)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._library, self._url, self._here = library, url, here

    def start(self, role: str) -> None:
        command = [PYTHON if self._library in PEERS else sys.executable, "-m", peers.__name__, self._library, role]
        environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent.parent)}
        with (self._here / "log").open("a") as log:
            options = {"cwd": self._here, "env": environment, "stdout": log, "stderr": log}
            self.processes[role] = subprocess.Popen([*command, self._url], **options)

    def stop(self, role: str) -> None:
        with self.processes.pop(role) as process:
            process.kill()

    def wait(self, holds: Callable[[], bool]) -> None:
        """Wait for a condition. Exits if a process has ended, or no job is sent or done for too long."""
        seen, since = None, 0.0
        while True:
            if seen != self.counts.tolist():
                seen, since = self.counts.tolist(), time.monotonic()
            has_ended = any(each.poll() is not None for each in self.processes.values())
            if has_ended or time.monotonic() > since + STALL_TIMEOUT:
                raise SystemExit(f"{self._library} has failed: {(self._here / 'log').read_text()[-2000:]}")
            if holds():
                return
            time.sleep(0.02)

    def rate(self, place: int, seconds: float, goal: float = math.inf) -> float:
        """The growth of a count per second, for some time or until it reaches a goal."""
        began, before = time.monotonic(), self.counts[place]
        self.wait(lambda: time.monotonic() >= began + seconds or self.counts[place] >= goal)
        return (self.counts[place] - before) / (time.monotonic() - began)


@contextmanager
def running(server: Postgresql, library: str, database: str, backlog: int, *, logged: bool = False) -> Iterator[Trial]:
    """A trial whose worker has begun. `logged`: whether the server logs its statements."""
    server.execute(f"CREATE DATABASE {database} OWNER oms")
    if logged:
        server.execute(f"ALTER DATABASE {database} SET log_statement = 'all'")
    with folder() as here:
        trial = Trial(library, f"postgresql://oms@127.0.0.1:{server.port}/{database}", here)
        trial.counts[BATCH_SIZE], trial.counts[BACKLOG] = min(BATCH, backlog), backlog
        try:
            trial.start("sender")
            trial.wait(lambda: trial.counts[SENT] >= backlog)
            trial.start("worker")
            trial.wait(lambda: trial.counts[DONE] > 0)
            yield trial
            trial.wait(lambda: True)  # an idle worker that has died makes no queries either
        finally:
            for role in list(trial.processes):
                trial.stop(role)
    server.execute(f"DROP DATABASE {database} WITH (FORCE)")  # or the next trial would pay for its vacuum


def rates(server: Postgresql, library: str, backlog: int, seconds: float) -> tuple[float, float, float]:
    """Jobs a second: enqueued one by one, enqueued in batches, and done."""
    with running(server, library, library, backlog) as trial:
        trial.rate(DONE, seconds / 10)
        server.execute("ANALYZE", role="oms", database=library)  # as autovacuum would within a minute
        done = trial.rate(DONE, seconds)
        trial.stop("worker")
        trial.counts[BACKLOG] = sys.maxsize
        batched = trial.rate(SENT, seconds)
        trial.counts[BATCH_SIZE], sent = 1, trial.counts[SENT]
        trial.wait(lambda: trial.counts[SENT] > sent)  # the last batch
        return trial.rate(SENT, seconds), batched, done


def steady_work(server: Postgresql, jobs: int, backlog: int, deadline: float) -> list[tuple[int, float, float]]:
    """The jobs done, their rate and the megabytes of the tables, after each tenth that ends before the deadline."""
    size, rows = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables", []
    with running(server, "openmessaging", "steady", backlog) as trial:
        for goal in range(jobs // 10, jobs + 1, jobs // 10):
            rate = trial.rate(DONE, deadline - time.monotonic(), goal)
            if trial.counts[DONE] < goal:
                break
            rows.append((goal, rate, int(server.execute(size, database="steady")) / 1e6))
            log_row(rows[-1])
    return rows


@contextmanager
def idle_workers(server: Postgresql, libraries: list[str]) -> Iterator[dict[str, float]]:
    """Keep a worker of each library idle. Afterwards the dict has their queries per second."""
    found: dict[str, float] = {}
    with ExitStack() as stack:
        for library in libraries:
            trial = stack.enter_context(running(server, library, f"idle_{library}", 1, logged=True))
            trial.stop("sender")
        with (server.folder / "log").open("rb") as log:
            log.seek(0, os.SEEK_END)
            began = time.monotonic()
            yield found
            names = IDLE_QUERY.findall(log.read())
            found.update({each: names.count(each.encode()) / (time.monotonic() - began) for each in libraries})


def measure(scale: float) -> list[Table]:
    deadline = time.monotonic() + TIME_LIMIT * max(scale, 1)
    seconds, jobs, backlog = MIN_SECONDS * scale, scaled(1_000_000, scale, 10), scaled(MAX_BACKLOG, scale, BATCH)
    names, rows = dict(OURS), {}
    if "PEERS_PYTHON" in os.environ:
        names |= {library: f"{name} {version(library).split()[-1]}" for library, name in PEERS.items()}
    server = Postgresql()
    server.settings = ("--log_line_prefix=%d ",)
    with server:
        release = server.execute("SHOW server_version").split()[0]
        for library, name in names.items():
            rows[library] = name, *rates(server, library, backlog, seconds)
            log_row(rows[library])
        with idle_workers(server, list(names)) as idle:
            steady = steady_work(server, jobs, backlog, deadline)
    compared = (
        f"Jobs a second of an empty `async def` on PostgreSQL {release} with stock settings, each rate over "
        f"{seconds:g} s. One sender and one worker run on uvloop. Enqueuing is measured without the worker. "
        f"For *done*, the sender's batches keep up to {backlog:,} jobs waiting, "
        f"and the worker runs {CONCURRENCY} at a time. PgQueuer fetches up to {CONCURRENCY // 2} at once, and "
        "Procrastinate one. Both peers record the states of jobs, but no results."
    )
    columns = "library", "enqueued one by one", f"in batches of {BATCH}", "done", "queries a second of an idle worker"
    aged = (
        f"The same work of OpenMessaging without results, for longer. A rate is that of the last {jobs // 10:,} jobs."
    )
    if not steady or steady[-1][0] < jobs:
        aged += f" **The time ran out before {jobs:,} jobs.**"
    return [
        Table(compared, columns, [(*row, idle[library]) for library, row in rows.items()]),
        Table(aged, ("after jobs", "jobs a second", "tables and indexes, MB"), steady[:1] + steady[1:][-1:]),
    ]


if __name__ == "__main__":
    main(measure)
