"""The kit's results on clusters with stock settings: a count per run, and the table of them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec

from openmessaging.conformance.case import Status
from openmessaging.conformance.report import Report
from openmessaging.testing.servers import SETUPS, Cluster

FILE = Path(__file__).parent.parent / "docs" / "reference" / "conformance" / "clusters" / "counts.json"
CLUSTERS = [name for name, setup in SETUPS.items() if issubclass(setup, Cluster)]


class Counts(msgspec.Struct):
    """The sum of one run."""

    date: str
    passed: int
    skipped: int
    failed: list[str]
    """The ids of the cases."""


def stored() -> dict[str, Counts]:
    """The last run of each cluster, and of each as a guest (`NAME-guest`)."""
    return msgspec.json.decode(FILE.read_bytes(), type=dict[str, Counts]) if FILE.exists() else {}


def store(report: Report) -> None:
    """Replace a cluster's last run."""
    counts = report.counts()
    passed = counts[Status.PASS] + counts[Status.UNDECLARED]
    run = Counts(report.date, passed, counts[Status.SKIPPED], [each.case for each in report.failed])
    FILE.parent.mkdir(exist_ok=True)
    runs = msgspec.json.encode(stored() | {report.system: run}, order="sorted")
    FILE.write_bytes(msgspec.json.format(runs, indent=1) + b"\n")


def clusters_table() -> Iterator[str]:
    """A row per cluster."""
    runs = stored()
    yield "| `oms servers up …` | with all rights | as a guest | run on |"
    yield "|---|---|---|---|"
    for name in CLUSTERS:
        both = runs.get(name), runs.get(f"{name}-guest")
        dates = [run.date for run in both if run is not None]
        yield f"| `{name}` | {' | '.join(map(_cell, both))} | {min(dates, default='')} |"


def _cell(run: Counts | None) -> str:
    if run is None:
        return "not run"
    failed = f"failed: {', '.join(f'`{case}`' for case in run.failed)}" if run.failed else "none failed"
    return f"{run.passed} passed, {run.skipped} skipped, {failed}"
