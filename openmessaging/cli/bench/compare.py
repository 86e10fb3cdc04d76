"""`oms bench compare`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import json_option
from openmessaging.cli.output import escape_controls, print_json, print_table

if TYPE_CHECKING:
    from openmessaging.benchmark.results.comparison import Comparison, Test, WorkloadComparison


@click.command("compare")
@click.argument("a")
@click.argument("b")
@click.option(
    "--driver-files",
    nargs=2,
    metavar="A B",
    help="Driver files that give the durability of the Java benchmark's results.",
)
@click.option(
    "--check",
    is_flag=True,
    help="Exit with 1 if B is worse in a figure, has a failed run or lacks a workload, or if runs are too few to tell.",
)
@json_option
def command(a: str, b: str, driver_files: tuple[str, str] | None, check: bool, as_json: bool) -> int:
    """Compare the results B with the results A: the ratio of each figure, its 95 % interval, and a verdict.

    A and B are each a result file, a directory, a quoted pattern, or DIR:SYSTEM for one system of a directory.
    Intervals and verdicts need 5 runs on each side.
    """
    from openmessaging.benchmark import compare

    comparison = compare(a, b, driver_files=driver_files or ())
    if as_json:
        print_json(comparison)
    else:
        _print(comparison)
    if check and (objection := _objection(comparison)):
        click.echo(f"oms bench: {objection}", err=True)
        return FAILED
    return 0


def _objection(comparison: Comparison) -> str:
    verdicts = comparison.verdicts
    if "worse" in verdicts:
        return f"B is worse in {verdicts.count('worse')} of {len(verdicts)} figures"
    if comparison.failed_b:
        return "B has failed runs"
    if comparison.missing_b:
        return escape_controls(f"B lacks {', '.join(comparison.missing_b)}")
    is_judged = "too few runs" not in verdicts and all(each.changes for each in comparison.workloads)
    return "" if is_judged else "there are too few runs to tell"


def _print(comparison: Comparison) -> None:
    click.echo(escape_controls(f"A: {comparison.a}    B: {comparison.b}"))
    for side, failures in (("A", comparison.failed_a), ("B", comparison.failed_b)):
        for failure in failures:
            click.secho(escape_controls(f"FAILED, left out of {side}: {failure}"), fg="red", bold=True)
    for note in comparison.notes:
        click.echo(escape_controls(note))
    for workload in comparison.workloads:
        sides = zip("AB", workload.runs, workload.durability, strict=True)
        click.secho(f"\n{escape_controls(workload.workload)}", bold=True)
        click.echo("    ".join(f"{side}: {runs} run{'s' * (runs != 1)} ({level})" for side, runs, level in sides))
        for caution in workload.cautions:
            click.secho(f"!!! {escape_controls(caution)}", fg="yellow", bold=True)
        _print_figures(workload)
    if set(comparison.verdicts) - {"too few runs"}:
        click.echo("\nA verdict allows for the number of figures, so it can be stricter than one interval or p.")


def _print_figures(workload: WorkloadComparison) -> None:
    from openmessaging.benchmark.results.comparison import MIN_RUNS
    from openmessaging.benchmark.results.figures import FIGURES, FLAG, number

    for side, warnings in zip("AB", workload.warnings, strict=True):
        for warning in warnings:
            click.secho(escape_controls(f"{FLAG} {side}: {warning}"), fg="yellow")
    flag_a, flag_b = (FLAG if each else "" for each in workload.warnings)
    medians, tests, periods = [], [], []
    for change in workload.changes:
        name = f"{FIGURES[change.figure].name}, {change.unit}"
        medians.append([name, number(change.a) + flag_a, number(change.b) + flag_b, _ratio(change.ratio)])
        if change.interval and change.runs:
            tests.append([*medians[-1], " to ".join(map(_ratio, change.interval)), *_test(change.runs), change.verdict])
        if test := change.periods:
            periods.append([name, number(test.a), number(test.b), *_test(test)])
    if tests:
        print_table(("median", "A", "B", "B/A", "95 % interval", "U", "p", "effect", "B is"), tests)
        return
    if medians:
        print_table(("median", "A", "B", "B/A"), medians)
    missing = (
        f"{MIN_RUNS - runs} more of {side}" for side, runs in zip("AB", workload.runs, strict=True) if runs < MIN_RUNS
    )
    click.echo(
        f"No interval and no verdict: they need {MIN_RUNS} runs a side, so {' and '.join(missing) or 'a figure'}."
    )
    if periods:
        click.echo("\nThe periods within these runs (Mann-Whitney). This says nothing of repeatability:")
        print_table(("median of periods", "A", "B", "U", "p", "effect"), periods)


def _ratio(ratio: float) -> str:
    return f"{ratio:,.0f}" if ratio >= 1000 else f"{ratio:#.4g}"


def _test(test: Test) -> tuple[str, str, str]:
    return f"{test.u:,.1f}".removesuffix(".0") + f" of {test.pairs:,}", f"{test.p:.2g}", f"{test.effect:+.2f}"
