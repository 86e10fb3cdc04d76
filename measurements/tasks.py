"""The CPU time of a job that does nothing, and the time to its result, beside Huey, Dramatiq and Celery.

`PEERS_PYTHON` names a Python of the same version that has `huey dramatiq[redis,rabbitmq] celery[redis] hiredis`.
Without it, only this package is measured.
"""

import os
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from statistics import median

from measurements.common import MIN_SECONDS, Table, cell, log_row, main, scaled
from measurements.task_deployment import PYTHON, SLOTS, Contender, Deployment

HUEY = Contender("huey", "SQLite", "thread")
CONTENDERS = (
    Contender("openmessaging", "a directory", "process"),
    Contender("openmessaging", "`oms serve`", "process"),
    Contender("openmessaging", "Redis", "process"),
    Contender("openmessaging", "Redis", "thread"),
    HUEY,
    Contender("huey", "Redis", "thread"),
    Contender("dramatiq", "Redis", "thread"),
    Contender("celery", "Redis", "process"),
)
VARIANTS = (Contender("openmessaging", "a directory", "thread"),)
"""These are only measured back to back."""

ROUNDS = 9
"""One contender's rounds differ by a fifth on a virtual machine, so the median of a few would be luck."""
TURN_SECONDS = MIN_SECONDS / 3
WARM_UP = 0.2
"""The size of a workload's uncounted first round, as a share of a counted one."""
BACKLOG = 500
STEADY_RATE = 40
STEADY_JOBS = 80
AWAITED_JOBS = 15
SHORT_WAIT = 0.05
"""Seconds in which a worker stores its last results, or a resumed process runs its overdue timers."""
INDEX_WAIT = 1.1
"""Seconds in which our store indexes new jobs and results, which it does once a second."""

BACK_TO_BACK = "CPU back to back, µs"
DRAINING = "CPU draining, µs"
STEADY = f"CPU at {STEADY_RATE} a second, µs"
LATENCY = "enqueue to result, ms"
THROUGHPUT = "jobs a second, back to back"
COLUMNS = (BACK_TO_BACK, DRAINING, STEADY, LATENCY, THROUGHPUT)
HEADINGS = ("library", "on", "a job runs in a", *COLUMNS)

Figures = dict[str, float]
Workload = Callable[[Deployment, float], Figures]
"""One turn of a suspended deployment, at a scale."""


def back_to_back(deployment: Deployment, scale: float) -> Figures:
    """Enqueue each job as soon as the one before it is stored."""
    cpu_before = deployment.cpu_seconds()
    deployment.resume()

    began = time.monotonic()
    jobs = deployment.send("send_for", TURN_SECONDS * scale)
    deployment.wait_for_jobs()
    elapsed = time.monotonic() - began

    time.sleep(SHORT_WAIT)
    cpu = deployment.cpu_seconds() - cpu_before
    return {BACK_TO_BACK: cpu / jobs * 1e6, THROUGHPUT: jobs / elapsed}


def draining(deployment: Deployment, scale: float) -> Figures:
    """Run a backlog. All of the turn counts, except for building that backlog."""
    index_wait = INDEX_WAIT * min(scale, 1)
    cpu_before = deployment.cpu_seconds()
    deployment.resume()
    time.sleep(SHORT_WAIT)

    cpu_before_filling = deployment.cpu_seconds()
    with deployment.occupied():
        jobs = deployment.send("send", scaled(BACKLOG, scale))
        time.sleep(index_wait)
        cpu_of_filling = deployment.cpu_seconds() - cpu_before_filling

    deployment.wait_for_jobs()
    time.sleep(max(index_wait, SHORT_WAIT))
    cpu = deployment.cpu_seconds() - cpu_before - cpu_of_filling
    return {DRAINING: cpu / jobs * 1e6}


def steady(deployment: Deployment, scale: float) -> Figures:
    """Enqueue jobs at a rate that leaves the worker idle between them."""
    cpu_before = deployment.cpu_seconds()
    deployment.resume()

    jobs = deployment.send("send_at", STEADY_RATE, scaled(STEADY_JOBS, scale))
    deployment.wait_for_jobs()

    time.sleep(SHORT_WAIT)
    cpu = deployment.cpu_seconds() - cpu_before
    return {STEADY: cpu / jobs * 1e6}


def awaiting(deployment: Deployment, scale: float) -> Figures:
    """Wait for the result of each job."""
    deployment.resume()
    times = deployment.time_results(scaled(AWAITED_JOBS, scale), 1 / STEADY_RATE)

    time.sleep(SHORT_WAIT)
    return {LATENCY: median(times)}


def deploy(contender: Contender, stack: ExitStack) -> Deployment:
    """Start a contender with all of its worker's children, and suspend it."""
    deployment = Deployment(contender, stack)
    with deployment.occupied():
        deployment.send("send", SLOTS)
    deployment.wait_for_jobs()

    time.sleep(SHORT_WAIT)
    deployment.suspend()
    return deployment


def compare(workload: Workload, deployments: dict[Contender, Deployment], scale: float) -> dict[Contender, Figures]:
    """The medians of a workload's rounds, in each of which every deployment has a turn.

    A deployment is suspended between its turns, so work that it defers is counted in its next one. To wait for that
    work instead would charge the contenders that poll for being idle.
    """
    for deployment in deployments.values():
        workload(deployment, scale * WARM_UP)
        deployment.suspend()

    rounds: dict[Contender, list[Figures]] = defaultdict(list)
    for _ in range(scaled(ROUNDS, min(scale, 1))):
        for contender, deployment in deployments.items():
            figures = workload(deployment, scale)
            deployment.suspend()
            rounds[contender].append(figures)
            log_row((workload.__name__, *contender, *figures.values()))

    return {contender: medians(turns) for contender, turns in rounds.items()}


def medians(turns: list[Figures]) -> Figures:
    """The median of each figure."""
    return {column: median(turn[column] for turn in turns) for column in turns[0]}


def with_ratio(figure: float | None, baseline: float | None) -> str:
    """A table's cell with a figure and its ratio to a baseline, as far as they were measured."""
    if figure is None:
        return ""
    if baseline is None:
        return cell(figure)
    return f"{cell(figure)} ({figure / baseline:.2f})"


def version(library: str) -> str:
    """The name of a library, and for a peer its installed version."""
    if library == "openmessaging":
        return "OpenMessaging"

    program = f"from importlib.metadata import version; print(version({library!r}))"
    found = subprocess.check_output([PYTHON, "-c", program], text=True).strip()
    return f"{library.title()} {found}"


def caption(scale: float) -> str:
    """What was measured, and how the contenders differ."""
    rounds = scaled(ROUNDS, min(scale, 1))
    return (
        f"One sender enqueues calls of an empty `def` one by one, and one worker runs {SLOTS} at a time. Jobs and "
        "results are synced: Redis has `appendfsync always`, and SQLite `fsync=True`. All acknowledge after the job "
        "but Huey, which loses the job of a killed worker. Huey looks for a result every millisecond on SQLite, and "
        "has `notify_result` on Redis.\n\n"
        "CPU time is for one job, in the sender, the worker, its children and the broker together. Draining leaves out "
        f"the enqueueing of its {scaled(BACKLOG, scale):,} jobs. The figures are medians of {rounds} alternating "
        "rounds, with the ratio to Huey on SQLite in brackets. Each contender is suspended between its turns, so that "
        "its background work, such as indexing jobs and saving that index, falls into them."
    )


def rows_of(contenders: Sequence[Contender], baseline: Contender, scale: float) -> list[tuple[str, ...]]:
    """Measure those of the contenders that are installed, and return a row for each, with ratios to `baseline`."""
    has_peers = "PEERS_PYTHON" in os.environ
    chosen = [each for each in contenders if has_peers or each.library == "openmessaging"]
    # A missing peer fails here, before any run.
    names = {each.library: version(each.library) for each in chosen}

    results: dict[Contender, Figures] = defaultdict(dict)
    with ExitStack() as stack:
        everyone = {each: deploy(each, stack) for each in chosen}
        without_variants = {each: everyone[each] for each in chosen if each not in VARIANTS}

        # The light workloads come first, so that they do not pay for what the heavy ones have deferred.
        for workload in (steady, awaiting, draining, back_to_back):
            deployments = everyone if workload is back_to_back else without_variants
            for contender, figures in compare(workload, deployments, scale).items():
                results[contender] |= figures

    rows = []
    for each in chosen:
        cells = [with_ratio(results[each].get(column), results[baseline].get(column)) for column in COLUMNS]
        rows.append((names[each.library], each.store, each.run_in, *cells))
    return rows


def measure(scale: float) -> list[Table]:
    return [Table(caption(scale), HEADINGS, rows_of((*CONTENDERS, *VARIANTS), HUEY, scale))]


if __name__ == "__main__":
    main(measure)
