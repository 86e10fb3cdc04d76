"""`oms chaos`."""

from __future__ import annotations

import asyncio
import math
import secrets
import shutil
import tempfile
from pathlib import Path
from typing import Any

import click
import msgspec

from openmessaging.chaos.report import Report
from openmessaging.chaos.run import ChaosRun, Plan
from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import duration, json_option
from openmessaging.cli.output import print_fields, print_json, print_table

PLOT_ROWS = 12
PLOT_WIDTH = 40


@click.command("chaos", context_settings={"show_default": True})
@click.option(
    "--fault",
    "faults",
    metavar="NAME[+NAME]",
    multiple=True,
    default=["leader-kill"],
    help="The fault to inject. Join faults with + to combine them; repeat the option to alternate them.",
)
@click.option("--fault-nodes", metavar="a,b", help="The nodes that the fixed faults hit.")
@click.option("--rounds", type=click.IntRange(1), help="Total number of rounds. Default: three for each --fault.")
@click.option(
    "--interval",
    type=duration,
    default="3s",
    metavar="DURATION",
    help="Duration of each fault and of the pause before it. With 0, wait only for recovery.",
)
@click.option(
    "--nodes", type=click.IntRange(3, 7), default=3, help="Number of nodes. They are named a, b, c and so on."
)
@click.option(
    "--clients", type=click.IntRange(1, 64), default=4, help="Number of producers. Each sends one message at a time."
)
@click.option("--rate", type=click.IntRange(1), default=200, help="Maximum sends per second, over all producers.")
@click.option(
    "--seed", type=click.IntRange(0), help="Random seed that selects the nodes and links to hit. Default: random."
)
@click.option(
    "--max-rto",
    type=duration,
    metavar="DURATION",
    help="Fail if the 99th percentile of the recovery time (RTO) exceeds this.",
)
@json_option
def command(
    faults: tuple[str, ...], fault_nodes: str | None, rounds: int | None, seed: int | None, as_json: bool, **given: Any
) -> int:
    """Inject faults into a local cluster under load, and check what clients saw.

    The command starts its own nodes on loopback, and does not need root. The exit code is 1 if a message was
    lost, duplicated, unexpected, out of order or stranded, or if the cluster did not recover.

    \b
    Faults:
      {leader,minor,major,random,fixed}-{kill,suspend,partition,loss,delay}
      bridge, partition-majorities-ring, noop
    """
    plan = Plan(
        faults=[together.split("+") for together in faults],
        fault_nodes=fault_nodes.split(",") if fault_nodes else [],
        rounds=rounds or 3 * len(faults),
        seed=secrets.randbelow(1_000_000) if seed is None else seed,
        **given,
    )
    folder, report = Path(tempfile.mkdtemp(prefix="oms-chaos-")), None
    try:
        report = asyncio.run(ChaosRun(plan, folder, _progress).run())
    finally:
        if report is None or report.valid:
            shutil.rmtree(folder)
    if as_json:
        print_json(report)
    else:
        _print(report)
    if report.valid:
        return 0
    click.echo(f"oms chaos: the sends and the nodes' stores and logs are kept in {folder}", err=True)
    return FAILED


def _progress(seconds: float, text: str) -> None:
    click.echo(f"{seconds:7.1f} s  {text}", err=True)


def _plot_waits(by_second: list[float]) -> None:
    """Draw the longest wait in each part of the run as a bar."""
    if not any(by_second):
        return

    step = math.ceil(len(by_second) / PLOT_ROWS)
    full_bar = max(by_second)
    rows = []
    for start in range(0, len(by_second), step):
        longest = max(by_second[start : start + step])
        bar = "#" * round(PLOT_WIDTH * longest / full_bar)
        rows.append((f"{start}-{start + step}", longest, bar))

    print_table(("confirmed at, s", "longest wait, s", ""), rows)
    print()


def _print(report: Report) -> None:
    rounds = [
        (
            each.injected,
            each.healed,
            each.whole,
            " + ".join(map(str, each.faults)),
            "kept" if each.quorum else "lost",
            f"{each.leader_before} -> {each.leader_after or '?'}",
            " ".join(f"{seconds:.2f}" for seconds in each.rto),
            each.longest_wait,
        )
        for each in report.timeline
    ]
    columns = ("injected", "healed", "caught up", "faults", "quorum", "leader", "RTO per client, s", "longest wait, s")
    print_table(columns, rounds)
    print()

    _plot_waits(report.wait_by_second)

    times = {
        "send": report.send_latency,
        "end to end": report.end_to_end_latency,
        "RTO": report.rto,
        "wait": report.wait,
    }
    rows = [(name, *(1000 * at for at in msgspec.structs.astuple(each))) for name, each in times.items() if each]
    print_table(("ms", "p50", "p99", "p99.9", "max"), rows)
    print()
    print_fields(
        {
            "sends": ", ".join(f"{count:,} {outcome}" for outcome, count in report.sends.items()),
            "delivered": report.delivered,
            "redelivered": report.redelivered,
            "unknown, arrived": report.unknown_arrived,
            "lost": "not checked" if report.lost is None else f"{report.lost:,} (RPO {report.rpo:g} s)",
            "duplicate": report.duplicate,
            "unexpected": report.unexpected,
            "out of order": report.out_of_order,
            "stranded": report.stranded,
            "seed": str(report.seed),
        }
    )
    print("\nEvery guarantee held." if report.valid else "".join(f"\nFAILED: {each}" for each in report.problems))
