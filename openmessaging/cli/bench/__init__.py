"""`oms bench`. Its commands import `openmessaging.benchmark` when they run, so that help needs no extra."""

import click

from openmessaging.cli.bench import compare, report, run, worker

__all__ = ["command", "compare", "report", "run", "worker"]


@click.group("bench", commands=[run.command, compare.command, report.command, worker.command])
def command() -> None:
    """Benchmark messaging systems with the workloads of the OpenMessaging Benchmark. It needs the extra `bench`.

    \b
    oms bench run
    oms bench run simple --on oms --on redis --repeats 5 --output results
    oms bench compare results:redis results:oms
    oms bench report results
    """
