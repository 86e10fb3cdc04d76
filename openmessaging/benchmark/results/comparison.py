"""The comparison of two systems, or of one system before and after a change: the work of `oms bench compare`."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median
from typing import Literal

import msgspec

from openmessaging.benchmark.driver_file import DriverFile
from openmessaging.benchmark.results import fairness, inference
from openmessaging.benchmark.results.figures import FIGURES, Figure, in_order, mattering
from openmessaging.benchmark.results.result import Result
from openmessaging.benchmark.results.series import Series, differing, files_of, grouped, read_series, series_of
from openmessaging.model.errors import bad_argument

MIN_RUNS = 5
"""The runs on each side from which there are intervals and verdicts."""
FALSE_ALARMS = 0.025
"""The family-wise false positive rate of a comparison. It is half of the usual 5 %, as real
runs are not quite independent."""
SMALLEST = 1.01
"""A ratio closer to 1 is no difference, however steady: two runs that both hold a rate differ by less."""

Verdict = Literal["better", "worse", "no difference shown", "too few runs"]
Side = str | os.PathLike[str] | Result | Sequence[Result]


class Test(msgspec.Struct, kw_only=True):
    """The medians of two sides, and a Mann-Whitney test of their values."""

    a: float
    b: float
    u: float
    """The pairs in which A's value is above B's."""
    pairs: int
    p: float
    effect: float
    """Cliff's delta: 1 if every value of B is above every value of A, -1 if below."""


class Change(msgspec.Struct, kw_only=True):
    """A figure on both sides."""

    figure: str
    """A key of `FIGURES`."""
    unit: str
    a: float
    """The median of the runs."""
    b: float
    ratio: float
    """B / A."""
    verdict: Verdict = "too few runs"
    """B compared with A."""
    interval: tuple[float, float] | None = None
    """95 %, for this ratio alone."""
    runs: Test | None = None
    adjusted_p: float | None = None
    """The probability that chance makes any figure of the whole comparison differ as clearly."""
    periods: Test | None = None
    """Only with too few runs. It says nothing of what another run would give."""


class WorkloadComparison(msgspec.Struct, kw_only=True):
    """A workload on both sides. Pairs are A and B."""

    workload: str
    runs: tuple[int, int]
    """Without the failed ones."""
    durability: tuple[str, str]
    cautions: list[str]
    """Differences in durability, workload or hosts."""
    changes: list[Change]
    warnings: tuple[Sequence[str], Sequence[str]] = ((), ())
    """The warnings of each side's runs."""


class Comparison(msgspec.Struct, kw_only=True):
    """A comparison of B with A, for each workload that both ran."""

    a: str
    """The system's name."""
    b: str
    failed_a: list[str]
    """A sentence for each failed run. No figure includes one."""
    failed_b: list[str]
    workloads: list[WorkloadComparison]
    missing_b: list[str]
    """The workloads that only A has."""
    notes: list[str]
    """Files and workloads that were left out."""

    @property
    def verdicts(self) -> list[Verdict]:
        """The verdicts of all figures."""
        return [change.verdict for each in self.workloads for change in each.changes]


def compare(a: Side, b: Side, *, driver_files: Sequence[str | os.PathLike[str]] = ()) -> Comparison:
    """Compare the results of system B with those of system A.

    Intervals and verdicts need at least 5 runs on each side.

    Args:
        a: The results of system A, or their file, directory or glob pattern. `DIR:SYSTEM` selects one system from a
            directory that has several.
        b: The results of system B, in any of the same forms.
        driver_files: The driver files of A and B. They supply the durability, which results of the Java benchmark do
            not state.

    Raises:
        OMSRuntimeException: A side has no result or has several systems, or the sides have no workload in common
            (`ErrorKind.BAD_ARGUMENT`).
    """
    if len(driver_files) not in (0, 2):
        raise bad_argument(f"there are {len(driver_files)} driver files", next_step="Give two: that of A, that of B")
    (first, skipped_a), (second, skipped_b) = _read(a), _read(b)
    if driver_files:
        first, second = _with_durability(first, driver_files[0]), _with_durability(second, driver_files[1])
    pairs = list(_pairs(first, second))
    if not pairs:
        has = (", ".join(each.workload for each in side) for side in (first, second))
        reason = "no workload is on both sides: A has {}; B has {}".format(*has)
        raise bad_argument(reason, next_step="Run the same workloads, or name one file for each side")
    paired = [each for pair in pairs for each in pair]
    notes = [f"skipped: {each}" for each in dict.fromkeys((*skipped_a, *skipped_b))]
    for name, side in (("A", first), ("B", second)):
        notes += [f"only {name} has {each.workload}" for each in side if each not in paired]
    return Comparison(
        a=first[0].system,
        b=second[0].system,
        failed_a=[failure for each in first for failure in each.failures],
        failed_b=[failure for each in second for failure in each.failures],
        workloads=compare_series([(replace(x, system="A"), replace(y, system="B")) for x, y in pairs]),
        missing_b=[each.workload for each in first if each not in paired],
        notes=notes,
    )


def compare_series(pairs: Sequence[tuple[Series, Series]]) -> list[WorkloadComparison]:
    """Compare pairs of series. The verdicts allow for the number of figures in all of them."""
    compared = [
        WorkloadComparison(
            workload=a.workload if a.workload == b.workload else f"{a.workload} / {b.workload}",
            runs=(len(a.runs), len(b.runs)),
            durability=(str(a.durability), str(b.durability)),
            cautions=list(fairness.cautions([a, b])),
            warnings=(a.warnings, b.warnings),
            changes=[
                _change(figure, a, b)
                for figure in in_order(mattering([*a.runs, *b.runs]))
                if a.values(figure) and b.values(figure)
            ],
        )
        for a, b in pairs
    ]
    judged = [(each.changes, pair) for each, pair in zip(compared, pairs, strict=True) if min(each.runs) >= MIN_RUNS]
    groups = [
        [(a.values(FIGURES[change.figure]), b.values(FIGURES[change.figure])) for change in changes]
        for changes, (a, b) in judged
    ]
    for (changes, _), chances in zip(judged, inference.adjusted_p(groups), strict=True):
        for change, chance in zip(changes, chances, strict=True):
            change.adjusted_p, change.verdict = chance, _verdict(change, chance)
    return compared


def _change(figure: Figure, a: Series, b: Series) -> Change:
    xs, ys = a.values(figure), b.values(figure)
    change = Change(figure=figure.key, unit=figure.unit, a=median(xs), b=median(ys), ratio=median(ys) / median(xs))
    if min(len(xs), len(ys)) >= MIN_RUNS:
        change.interval, change.runs = inference.ratio_interval(xs, ys), _test(xs, ys)
    elif read := figure.of_period:
        # A period without messages has a rate, but no latency.
        xs, ys = (
            [read(period) for run in side.runs for period in run.periods if figure.more_is_better or read(period)]
            for side in (a, b)
        )
        change.periods = _test(xs, ys) if xs and ys else None
    return change


def _test(a: Sequence[float], b: Sequence[float]) -> Test:
    test = inference.mann_whitney(a, b)
    return Test(a=median(a), b=median(b), u=test.u, pairs=test.pairs, p=test.p, effect=test.effect)


def _verdict(change: Change, chance: float) -> Verdict:
    low, high = change.interval or (1, 1)
    if chance > FALSE_ALARMS or low <= 1 <= high or 1 / SMALLEST < change.ratio < SMALLEST:
        return "no difference shown"
    return "better" if (change.ratio > 1) == FIGURES[change.figure].more_is_better else "worse"


def _read(side: Side) -> tuple[list[Series], list[str]]:
    if isinstance(side, str | os.PathLike):
        source, wanted = _split(os.fspath(side))
        series, skipped = read_series(source)
    else:
        source, wanted, series, skipped = "", "", series_of(side), []
    systems = grouped(series, lambda each: each.system)
    if wanted in systems or (len(systems) == 1 and not wanted):
        return systems.get(wanted, series), skipped
    if not source:
        raise bad_argument(f"a side has {len(systems)} systems", next_step="Give the results of one system for each")
    reason = f"{source} has no system {wanted}" if wanted else f"{source} has results of {len(systems)} systems"
    raise bad_argument(reason, next_step=f"Write one of {', '.join(repr(f'{source}:{name}') for name in systems)}")


def _split(side: str) -> tuple[str, str]:
    """A source and a system, either of which may have colons."""
    ends = [len(side), *(at for at, mark in enumerate(side) if mark == ":")]
    end = next((at for at in ends if at and (os.path.isdir(side[:at]) or files_of(side[:at]))), len(side))
    return side[:end], side[end + 1 :]


def _with_durability(side: Sequence[Series], file: str | os.PathLike[str]) -> list[Series]:
    durability = DriverFile.read(file).create().durability

    def stated(runs: Sequence[Result]) -> list[Result]:
        return [run if run.durability.is_known else msgspec.structs.replace(run, durability=durability) for run in runs]

    return [replace(each, runs=stated(each.runs), failed=stated(each.failed)) for each in side]


def _pairs(first: Sequence[Series], second: Sequence[Series]) -> Iterator[tuple[Series, Series]]:
    """Pair series by workload name, and by workload settings where names are ambiguous."""
    if len(first) == len(second) == 1:
        yield first[0], second[0]
        return
    ours, theirs = (grouped(side, lambda each: each.example.workload) for side in (first, second))
    for name, alike in ours.items():
        candidates = [(a, b) for a in alike for b in theirs.get(name, ())]
        yield from ((a, b) for a, b in candidates if len(candidates) == 1 or not differing([a.settings, b.settings]))
