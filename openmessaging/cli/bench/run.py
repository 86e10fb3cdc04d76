"""`oms bench run`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from typing import Any

import click

from openmessaging.cli.bench.report import conclude
from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import duration, json_option
from openmessaging.cli.output import print_json


def _rate(text: str) -> float:
    from openmessaging.benchmark import FLAT_OUT

    with suppress(ValueError):
        if (rate := FLAT_OUT if text == "max" else float(text)) >= 0:
            return min(rate, FLAT_OUT)
    raise click.BadParameter(f"{text!r} is not a rate; write a number such as 5000, 0 or max.")


def _bound(text: str) -> float:
    """Parse a duration that has a unit: a plain number could be meant as milliseconds or as seconds."""
    with suppress(click.BadParameter):
        if text[-1:].isalpha() and (seconds := duration(text)):
            return seconds
    raise click.BadParameter(
        f"{text!r} is not a latency bound; write a time above 0 with its unit, such as 20ms or 1s."
    )


def _names(given: tuple[str, ...]) -> list[str]:
    """Split at commas, except in URLs and the names of files."""
    is_one = (each.startswith("oms:") or "://" in each or os.path.exists(each) for each in given)
    return [name for each, one in zip(given, is_one, strict=True) for name in ([each] if one else each.split(","))]


@contextmanager
def _ending_in_order() -> Iterator[None]:
    """Let SIGTERM and a closed terminal end a run as Ctrl-C does: with its result, and no topic or server left."""

    def interrupt(number: int, _: object) -> None:
        if number != signal.SIGTERM:  # a write to the terminal would now fail
            with open(os.devnull, "wb") as nowhere:
                for descriptor in (1, 2):
                    os.dup2(nowhere.fileno(), descriptor)
        signal.raise_signal(signal.SIGINT)

    # A shell starts background jobs with SIGINT ignored.
    handlers: dict[int, Any] = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: interrupt}
    if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as it is under nohup
        handlers[signal.SIGHUP] = interrupt
    with ExitStack() as stack:
        for number, handler in handlers.items():
            stack.callback(signal.signal, number, signal.signal(number, handler))
        yield


@click.command("run", context_settings={"show_default": True})
@click.argument("workloads", metavar="[WORKLOAD]...", nargs=-1)
@click.option(
    "--on",
    metavar="SYSTEM",
    multiple=True,
    default=["embedded"],
    help="A system to start, a URL, a driver file or module:Class. Repeat it, or separate names by commas.",
)
@click.option("--output", metavar="DIR", default="bench-results", help="The directory for results and their report.")
@click.option(
    "--repeats",
    type=click.IntRange(1),
    default=1,
    help="Number of runs of each workload on each system. The systems alternate.",
)
@click.option("--time-scale", type=float, default=1.0, help="A factor for durations and backlogs, such as 0.1.")
@click.option(
    "--rate",
    type=_rate,
    metavar="RATE",
    help="Override the rate, in messages per second. 0 searches for the highest rate; max is unthrottled.",
)
@click.option(
    "--max-p99",
    type=_bound,
    metavar="DURATION",
    help="A bound on the 99th percentile of delivery time, such as 10ms.",
)
@click.option(
    "--client",
    type=click.Choice(["native", "api", "both"]),
    default="native",
    help="Use each system's own Python client, this library's API, or both.",
)
@click.option(
    "--sync",
    type=click.Choice(["always", "later"]),
    default="always",
    help="Whether the systems that it starts sync before each acknowledgement.",
)
@click.option(
    "--workers",
    metavar="N|URL,...",
    multiple=True,
    default=["1"],
    help="Processes to start for the load, or URLs of workers, whose token is read from OMS_BENCH_TOKEN.",
)
@click.option("--folder", metavar="DIR", help="A directory on the disk to measure. Default: the temporary one.")
@json_option
def command(
    workloads: tuple[str, ...],
    on: tuple[str, ...],
    rate: float | None,
    max_p99: float | None,
    workers: tuple[str, ...],
    as_json: bool,
    **given: Any,
) -> int:
    """Run workloads on systems, and write a result file for each run and a report.

    WORKLOAD is a workload file or set of the OpenMessaging Benchmark, or a built-in one; the default is `simple`.
    It starts these systems itself: embedded, oms, oms-cluster, oms-kafka, kafka, redis, nats, rabbitmq,
    pulsar, rocketmq, mosquitto, artemis; `all` that are installed; and null, which measures the generator. The exit
    code is 1 if a run failed.
    """
    from msgspec.structs import replace

    from openmessaging.benchmark import read_workloads, run
    from openmessaging.benchmark.results.result_file import to_document
    from openmessaging.cli.bench.progress import Printer

    chosen = [each.scaled(rate=rate) for source in workloads or ["simple"] for each in read_workloads(source)]
    if max_p99 is not None:
        chosen = [replace(each, max_p99_ms=max_p99 * 1000) for each in chosen]
    team = ",".join(workers)
    sys.path.append("")  # for the module of a driver
    printer = Printer(sys.stderr if as_json else sys.stdout)
    with redirect_stdout(printer.figures):
        try:
            with _ending_in_order(), printer:
                given["workers"] = int(team) if team.isdecimal() else team.split(",")
                results = run(chosen, _names(on), progress=printer, **given)
        finally:
            if printer.results:  # also after Ctrl-C
                conclude(printer.results, given["output"])
    if as_json:
        print_json([to_document(result) for result in results])
    if failed := sum(result.failed for result in results):
        click.echo(f"oms bench: {failed} of {len(results)} runs failed", err=True)
    return FAILED if failed else 0
