"""How long sends pause when a real cluster meets each kind of fault.

No pause is too long here. The program fails only if `oms chaos` does: when a message is lost, doubled, reordered or
stranded, or the cluster does not recover.
"""

from __future__ import annotations

import subprocess
import sys
from collections import defaultdict
from statistics import median

import msgspec

from measurements.common import Table, main, scaled
from openmessaging.chaos.report import Report

FAULTS = (
    "leader-kill",
    "random-kill",
    "leader-suspend",
    "random-suspend",
    "leader-partition",
    "random-partition",
    "bridge",
    "partition-majorities-ring",
    "random-loss",
    "random-delay",
)


def run_chaos(*options: str) -> Report:
    """Run `oms chaos`, and exit with its problems if it has any."""
    command = [sys.executable, "-m", "openmessaging.cli", "chaos", "--json", *options]
    output = subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout
    if not output:
        sys.exit("oms chaos has ended without a report; see its error above")

    report = msgspec.json.decode(output, type=Report)
    if not report.valid:
        sys.exit(f"oms chaos {' '.join(options)} --seed {report.seed}: {'; '.join(report.problems)}")

    return report


def recovery_table(caption: str, report: Report) -> Table:
    """Tabulate the longest pause of each round, by its fault and by whether that left a quorum."""
    pauses: dict[tuple[str, str], list[float]] = defaultdict(list)
    for round_ in report.timeline:
        (fault,) = round_.faults
        quorum = "kept" if round_.quorum else "lost"
        pauses[fault.name, quorum].append(max(round_.rto))

    rows = [(*kind, len(seconds), median(seconds), max(seconds)) for kind, seconds in sorted(pauses.items())]
    return Table(f"{caption} Seed {report.seed}.", ("fault", "quorum", "rounds", "median, s", "max"), rows)


def measure(scale: float) -> list[Table]:
    leader_kills = run_chaos(f"--rounds={scaled(30, scale)}", "--interval=0", "--rate=1000")

    # Each fault needs a round, so a short run has only the first of them.
    rounds = scaled(20, scale)
    faults = [f"--fault={name}" for name in FAULTS[:rounds]]
    all_faults = run_chaos(f"--rounds={rounds}", "--interval=5s", "--nodes=5", *faults)

    return [
        recovery_table("Three nodes at up to 1,000 sends a second.", leader_kills),
        recovery_table("Five nodes at up to 200 sends a second, with faults of 5 s.", all_faults),
    ]


if __name__ == "__main__":
    main(measure)
