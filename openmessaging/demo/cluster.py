"""The demo on a cluster: the worker is a client and stays alive, while the leader is killed again and again."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from openmessaging.demo.data import read
from openmessaging.demo.job import FLIGHTS, LATE, PARTITIONS, Job, Outcome
from openmessaging.demo.report import Elected, LeaderKilled, Received, Started, Step
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system.files import CLUTTER
from openmessaging.testing.servers.cluster import LocalCluster

KILLS = 5


def run_on_cluster(nodes: int, directory: str, data: str | None, watch: Callable[[Step], None]) -> Outcome:
    """Run the demo on a new local cluster.

    Raises as `Job`, and `Code.BAD_PARAMETER` unless the directory is empty or new.
    """
    total = len(read(data))
    folder = _empty_folder(directory)

    def on_step(step: Step) -> None:
        watch(step)
        outcome = job.outcome
        while isinstance(step, Received) and outcome.leader_kills < min(KILLS, outcome.received * (KILLS + 1) // total):
            _replace_leader(cluster, outcome.received, watch)
            outcome.leader_kills += 1

    with LocalCluster(nodes, folder) as cluster:
        watch(Started(nodes, cluster.url, cluster.leader().id))
        cluster.create_queue(FLIGHTS, partitions=PARTITIONS)
        cluster.create_queue(LATE)
        job = Job(directory, data, on_step, cluster.url)
        return job.run()


def _replace_leader(cluster: LocalCluster, received: int, watch: Callable[[Step], None]) -> None:
    """Kill the leader, and bring it back as a follower. The worker goes on until its pipe of reports is full."""
    killed = cluster.leader()
    began = time.monotonic()
    killed.kill()
    watch(LeaderKilled(killed.id, received))
    watch(Elected(cluster.leader().id, time.monotonic() - began, killed.id))
    cluster.start()


def _empty_folder(directory: str) -> Path:
    folder = Path(directory)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        used = any(each.name not in CLUTTER for each in folder.iterdir())
    except OSError as cause:
        text = f"{directory} cannot be used: {cause.strerror}"
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step="Name another directory") from cause
    if used:
        raise bad_argument(f"{directory} is not empty", next_step="Name an empty or a new directory for the cluster")
    return folder
