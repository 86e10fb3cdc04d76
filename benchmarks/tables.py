"""The tables of results.md for the results of `oms bench run`."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from statistics import median

from benchmarks.common import Table, cell
from openmessaging.benchmark import FLAT_OUT
from openmessaging.benchmark.comparison import compare_series
from openmessaging.benchmark.figures import FIGURES, Figure
from openmessaging.benchmark.report import Report, markdown
from openmessaging.benchmark.series import Series, grouped

NAMES = {"oms": "`oms serve`", "oms-cluster": "three nodes"}
UNITS = "Messages a second, or milliseconds where the row says so"
COUNTS = ("acknowledged", "lost", "doubled", "reordered")
FACTS = ("Disk", "Withheld CPU", "Generator's ceiling")


def _rows(series: Series) -> dict[str, Figure]:
    """The figures that tell most about a workload, by the names of their rows."""
    keys = series.settings
    if keys["consumerBacklogSizeGB"]:
        return {series.workload: FIGURES["drain_rate"]}
    if not keys["subscriptionsPerTopic"]:
        return {series.workload: FIGURES["publish_rate"]}
    if 0 < keys["producerRate"] < FLAT_OUT:
        return {f"{series.workload}, {each}, ms": FIGURES[f"delivery_{each}"] for each in ("p50", "p99")}
    return {series.workload: FIGURES["consume_rate"]}


def _median(series: Series, figure: Figure) -> str:
    if values := series.values(figure):
        return cell(median(values))
    return "none" if series.runs else "**failed**"


def _with_range(series: Series, figure: Figure) -> str:
    values = series.values(figure)
    return _median(series, figure) + (f"<br>{cell(min(values))} to {cell(max(values))}" if len(values) > 1 else "")


def side_by_side(series: Sequence[Series], *, ranges: bool = True) -> Table:
    """A row for each workload and a column for each system."""
    systems, show = list(grouped(series, lambda each: each.system)), _with_range if ranges else _median
    rows = []
    for group in grouped(series, lambda each: each.workload).values():
        found = {each.system: each for each in group}
        for name, figure in _rows(group[0]).items():
            rows.append([name, *(show(found[each], figure) if each in found else "not run" for each in systems)])
    durability = "; ".join(dict.fromkeys(str(each.durability) for each in series))
    caption = f"{UNITS}. Durability: {durability}."
    return Table(caption, ["workload", *(NAMES.get(each, each) for each in systems)], rows)


def ratios(series: Sequence[Series], pairs: Sequence[tuple[str, str]]) -> Table:
    """A row for each workload and pair of systems, with their ratio and CPU times."""
    found = {(each.workload, each.system): each for each in series}
    sides = ("client", "server") if any(each.values(FIGURES["server_cpu"]) for each in series) else ("client",)
    rows = []
    for first, second in pairs:
        for workload in grouped(series, lambda each: each.workload):
            a, b = found.get((workload, first)), found.get((workload, second))
            if not (a and b):  # the command ended early
                continue
            [compared] = compare_series([(a, b)])
            changes = {change.figure: change for change in compared.changes}
            when = "draining_" if a.settings["consumerBacklogSizeGB"] else ""
            costs = (FIGURES[f"{when}{side}_cpu"] for side in sides)
            cpu = [f"{_median(a, cost)} / {_median(b, cost)}" for cost in costs]
            for name, figure in _rows(a).items():
                change = changes.get(figure.key)
                ratio = cell(change.ratio) if change else ""
                if change and change.interval:
                    ratio += " ({} to {})".format(*map(cell, change.interval))
                which = [f"{first} / {second}"] if len(pairs) > 1 else []
                rows.append([*which, name, _with_range(a, figure), _with_range(b, figure), ratio, *cpu])
    names = ("A", "B") if len(pairs) > 1 else [NAMES.get(each, each) for each in pairs[0]]
    caption = (
        f"{UNITS}. The ratio is that of {names[1]} to {names[0]}. "
        f"CPU is in seconds for a million messages, with {names[0]} / {names[1]}."
    )
    which = ["A / B"] if len(pairs) > 1 else []
    columns = [*which, "workload", *names, "ratio", *(f"{side}'s CPU" for side in sides)]
    return Table(caption, columns, rows)


def _warnings(series: Sequence[Series]) -> Iterator[str]:
    """A line for each kind of warning, with the number of runs that have it on each system."""
    kinds: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for each in series:
        for text in (text for run in each.runs for text in run.warnings):
            kinds[re.sub(r"(?<!\S)\d[\d,.]*", "…", text.partition(":")[0])][each.system] += 1
    for kind, systems in kinds.items():
        yield f'Runs with the warning "{kind}": {", ".join(f"{count} on {name}" for name, count in systems.items())}'


def described(series: Sequence[Series], pairs: Sequence[tuple[str, str]]) -> Iterator[str]:
    """The Markdown for the results of one command: failures, figures, conditions and warnings."""
    report = Report(series, anonymous=True)
    if alerts := report.alerts():
        yield "\n".join(f"> - {markdown.escape(each)}" for each in alerts)
    yield str(ratios(series, pairs) if pairs else side_by_side(series))
    yield markdown.table(report.systems())
    counts = [run.details.counts for each in series for run in (*each.runs, *each.failed) if run.details]
    totals = (f"{sum(getattr(each, name) for each in counts):,} {name}" for name in COUNTS)
    facts = {"Messages": ", ".join(totals), **{key: text for key, text in report.method().items() if key in FACTS}}
    lines = [*(f"{topic}: {text}" for topic, text in facts.items()), *_warnings(series)]
    yield "\n".join(f"- {markdown.escape(line)}." for line in lines)
