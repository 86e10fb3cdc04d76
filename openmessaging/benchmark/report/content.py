"""The sentences and tables of a report, in no format yet."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.benchmark.results import fairness
from openmessaging.benchmark.results.comparison import MIN_RUNS, Change, compare_series
from openmessaging.benchmark.results.figures import (
    FIGURES,
    FLAG,
    MS,
    Figure,
    in_order,
    kind_of,
    mattering,
    number,
    span,
    syncs_per_message,
)
from openmessaging.benchmark.results.result import Details, Step
from openmessaging.benchmark.results.series import Series, grouped, setting
from openmessaging.benchmark.workload import FLAT_OUT

TITLE = "Benchmark report"
TIMES = "\N{MULTIPLICATION SIGN}"
_AT_FOUND_RATE = ("response_p50", "response_p99", "service_p50", "service_p99", "delivery_p50", "delivery_p99")
_PATH = re.compile(r"(?:(?<![\w/.])|(?<=://))/(?:[\w.+@-]+/)+")


class Cell(NamedTuple):
    """A text with smaller lines below it."""

    text: str
    notes: Sequence[str] = ()
    verdict: str = ""
    """That of a comparison, or `failed`."""


class Table(NamedTuple):
    """A table, whose first column names its rows."""

    columns: Sequence[Cell]
    rows: Sequence[Sequence[Cell]]
    has_figures: bool = True


class Report:
    """The content of a report. In each workload, the first system that has figures is the one that ratios are to.

    Args:
        series: at least one.
        skipped: a note for each file that was no result.
        anonymous: leave out the names of hosts, devices and directories, and the settings of drivers.
    """

    def __init__(self, series: Sequence[Series], skipped: Sequence[str] = (), *, anonymous: bool = False) -> None:
        self._series, self.skipped, self._anonymous = series, skipped, anonymous
        self.system_names = list(grouped(series, lambda each: each.system))
        self.workloads = {
            name: sorted(group, key=lambda each: self.system_names.index(each.system))
            for name, group in grouped(series, lambda each: each.workload).items()
        }
        pairs: dict[tuple[str, str], list[tuple[Series, Series]]] = {}
        for group in self.workloads.values():
            measured = [each for each in group if each.runs]
            for other in measured[1:]:
                pairs.setdefault((measured[0].system, other.system), []).append((measured[0], other))
        self._changes: dict[tuple[Series, str], Change] = {
            (other, change.figure): change
            for alike in pairs.values()
            for (_, other), compared in zip(alike, compare_series(alike), strict=True)
            for change in compared.changes
        }

    def scope(self) -> str:
        """The numbers of runs, workloads and systems, and the days."""
        runs = sum(len(each.runs) + len(each.failed) for each in self._series)
        days = sorted({each.started[:10] for each in _details(self._series)})
        when = f", {' to '.join(dict.fromkeys((days[0], days[-1])))}" if days else ""
        workloads, systems = _counted(len(self.workloads), "workload"), _counted(len(self.system_names), "system")
        return f"{_counted(runs, 'run')} of {workloads} on {systems}{when}"

    def failures(self) -> list[str]:
        """A sentence for each failed run."""
        return [self._public(failure) for each in self._series for failure in each.failures]

    def cautions(self, workload: str | None = None) -> list[str]:
        """The reasons for which a workload's comparison is not fair, or those of any workload."""
        groups = self.workloads.values() if workload is None else [self.workloads[workload]]
        found = (fairness.cautions([each for each in group if each.runs]) for group in groups)
        return list(dict.fromkeys(self._public(each) for texts in found for each in texts))

    def alerts(self) -> list[str]:
        """Failures and cautions, which a reader must see before any figure."""
        return [*(f"failed: {each}" for each in self.failures()), *self.cautions()]

    def warnings(self, workload: str | None = None) -> list[str]:
        """The warnings of all runs; or those of a workload, as footnotes to its marked figures."""
        if workload is None:
            lines = (f"{each.workload} on {each.system}: {text}" for each in self._series for text in each.warnings)
            return list(map(self._public, lines))
        group = self.workloads[workload]
        return [self._public(f"{FLAG} {each.system}: {text}") for each in group for text in each.warnings]

    def clients(self, workload: str) -> list[str]:
        """The settings of each system's client in a workload, where its driver tells them."""
        told = {each.system: _pairs(one.client for one in _details([each])) for each in self.workloads[workload]}
        return [self._public(f"{system}: {settings}") for system, settings in told.items() if settings]

    def figures(self, workload: str) -> list[Figure]:
        """The figures that matter for a workload, the most telling first."""
        return mattering([run for each in self.workloads[workload] for run in each.runs])

    def change(self, series: Series, figure: Figure) -> Change | None:
        """A figure beside that of the first system."""
        return self._changes.get((series, figure.key))

    def cell(self, series: Series, figure: Figure) -> Cell:
        """A figure's median, its range over the runs, and its ratio to the first system's with the verdict."""
        if not (values := series.values(figure)):
            return Cell("\N{EN DASH}") if series.runs else Cell("", verdict="failed")
        notes, verdict = [span(values)] if len(values) > 1 else [], ""
        if change := self.change(series, figure):
            notes.append(f"{TIMES}{number(change.ratio)}" + (f" [{span(change.interval)}]" if change.interval else ""))
            verdict = change.verdict if change.interval else ""
        return Cell(number(median(values)) + series.flag, notes, verdict)

    def overview(self) -> Table:
        """The most telling figure of each workload on each system."""
        rows = []
        for name, group in self.workloads.items():
            figure = next(iter(self.figures(name)), FIGURES["publish_rate"])
            cells = {each.system: self._short_cell(each, figure) for each in group}
            heading = Cell(name, [f"{figure.name}, {figure.unit}"])
            rows.append([heading, *(cells.get(system, Cell("")) for system in self.system_names)])
        systems = grouped(self._series, lambda each: each.system).items()
        return Table([Cell("workload"), *(Cell(name, _durabilities(group)) for name, group in systems)], rows)

    def _short_cell(self, series: Series, figure: Figure) -> Cell:
        change = self.change(series, figure)
        notes = [f"{TIMES}{number(change.ratio)}"] if change else []
        if series.runs and series.failed:
            notes.append(f"{_counted(len(series.failed), 'run')} failed")
        return self.cell(series, figure)._replace(notes=notes)

    def table(self, workload: str, keys: Sequence[str], *, counts: bool = False) -> Table:
        """Some figures of a workload, by their keys, with a row for each system and perhaps its syncs and losses."""
        figures, group = [FIGURES[key] for key in keys], self.workloads[workload]
        columns = [Cell("system"), *(Cell(figure.name, [figure.unit]) for figure in figures)]
        rows = [[_heading(each), *(self.cell(each, figure) for figure in figures)] for each in group]
        if counts:
            columns += [Cell("syncs", ["per message"]), Cell("lost / doubled / reordered", ["in all runs"])]
            rows = [
                [*row, Cell(syncs_per_message(each.runs)), _counts(each)] for row, each in zip(rows, group, strict=True)
            ]
        return Table(columns, rows)

    def tables(self, workload: str) -> list[Table]:
        """The result tables of a workload: throughput and CPU time, latencies, and the backlog."""
        figures, group = in_order(self.figures(workload)), self.workloads[workload]
        rates = [figure.key for figure in figures if figure.unit != MS] or ["publish_rate"]
        tables = [self.table(workload, rates, counts=any(each.example.details for each in group))]
        latencies = [figure.key for figure in figures if figure.unit == MS]
        kind = kind_of([run for each in group for run in each.runs])
        if kind == "search":  # they have no ratio, as each system has them at its own rate
            latencies = [key for key in _AT_FOUND_RATE if any(each.values(FIGURES[key]) for each in group)]
        if kind == "backlog":
            columns, rows, _ = self.table(workload, latencies)
            more = (Cell("backlog", ["messages"]), Cell("built in", ["s"]), Cell("drained in", ["s"]))
            rows = [[*row, *_backlog(each)] for row, each in zip(rows, group, strict=True)]
            return [*tables, Table([*columns, *more], rows)]
        return [*tables, self.table(workload, latencies)] if latencies else tables

    def description(self, workload: str) -> str:
        """The main settings of a workload in words."""
        keys = max((each.settings for each in self.workloads[workload]), key=len)
        if not keys:
            return "Its results do not state its settings."
        size = "mixed sizes" if keys.get("messageSizeDistribution") else f"{keys.get('messageSize', 0):,} B"
        partitions = _counted(keys.get("partitionsPerTopic", 0), "partition")
        topics = f"{_counted(keys.get('topics', 0), 'topic')} with {partitions}"
        if keys.get("existingTopics"):
            topics = _counted(keys["topics"], "existing topic")
        producers = keys.get("producersPerTopic", 0)
        source = "sample data" if keys.get("sampleData") else size
        words = [f"Messages of {source if producers else 'other programs'}", topics, _counted(producers, "producer")]
        consumers = _counted(keys.get("consumerPerSubscription", 0), "consumer")
        if (rate := keys.get("producerRate")) is None:
            return f"{', '.join(words)}, {consumers} in each subscription."
        subscriptions = keys.get("subscriptionsPerTopic", 0)
        words.append(f"{_counted(subscriptions, 'subscription')} of {consumers}" if subscriptions else "no consumers")
        pace = "As fast as sends are answered" if rate >= FLAT_OUT else f"{rate:,.0f} a second"
        load = [pace if rate else "The highest rate that holds" if producers else "From the oldest message on"]
        if bound := keys.get("maxP99Ms"):
            load.append(f"with a p99 of at most {bound:g} ms")
        if backlog := keys.get("consumerBacklogSizeGB"):
            load.append(f"until a backlog of {number(backlog * 1024)} MiB is built, which then drains")
        elif minutes := keys.get("testDurationMinutes"):
            load.append(f"for {round(minutes * 60, 2):,g} s")
        if producers and (minutes := keys.get("warmupDurationMinutes")):
            load[-1] += f", after a warm-up of {round(minutes * 60, 2):,g} s"
        return f"{', '.join(words)}. {' '.join(load)}."

    def settings(self, workload: str) -> str:
        """All keys of a workload."""
        return self._public(_pairs([max((each.settings for each in self.workloads[workload]), key=len)]))

    def searches(self, workload: str) -> list[str]:
        """The steps of each search for a rate."""
        return [
            f"{series.system}: " + self._public("; ".join(map(_step, each.search)))
            for series in self.workloads[workload]
            for each in _details([series])
            if each.search
        ]

    def reading(self) -> str:
        """The meaning of the numbers in a cell."""
        text = "A figure is the median of the runs that did not fail, with their range below it."
        if any(each.flag for each in self._series):
            text += f" {FLAG} marks one that includes a run with a warning, which stands with its workload."
        if not self._changes:
            return text
        text += f" {TIMES} is its ratio to the first system"
        if not any(change.interval for change in self._changes.values()):
            return f"{text}. With fewer than {MIN_RUNS} runs of each system, no difference is claimed."
        return (
            f"{text}, with a 95 % interval in brackets. A verdict needs {MIN_RUNS} runs of both, and allows for the "
            "number of figures that are compared, so it can be stricter than the interval."
        )

    def systems(self) -> Table:
        """The durability, versions and settings of each system."""
        rows = []
        for name, group in grouped(self._series, lambda each: each.system).items():
            details = _details(group)
            settings = [_pairs(each.server for each in details)]
            if not self._anonymous:
                settings.append(
                    _pairs({key: each.driver[key] for key in each.driver if key != "name"} for each in details)
                )
            reasons = _pairs(each.durability.settings for each in group)
            rows.append(
                [
                    Cell(name),
                    Cell("; ".join(_durabilities(group)), [reasons] if reasons else []),
                    Cell(_pairs((each.versions for each in details), " ")),
                    Cell(self._public(settings[0]), [each for each in settings[1:] if each]),
                ]
            )
        return Table([Cell(each) for each in ("system", "durability", "versions", "settings")], rows, has_figures=False)

    def method(self) -> dict[str, str]:
        """The machines and the conditions of the runs, by topic."""
        facts = dict(self._conditions(_details(self._series)))
        if any(each.example.details is None for each in self._series):
            facts["Java benchmark"] = (
                "Its results state no host, settings or durability, and count no lost messages. Its publish latency "
                "is service time. Files whose names differ only in a time or number at the end count as repeats."
            )
        facts["Times"] = (
            "Response and delivery time run from when a message was due, until its acknowledgement and its receipt. "
            "Service and end-to-end time run from when it was sent, and so hide the wait before a late send."
        )
        facts["CPU"] = "Seconds for a million messages, each sent and consumed. An embedded store counts as client."
        facts["Syncs"] = "Cache flushes of the disk, known only for a system that was started on a quiet machine."
        facts["Percentiles"] = "One is left out if a run has too few messages for it, such as p99 with fewer than 100."
        return facts

    def _conditions(self, details: Sequence[Details]) -> Iterator[tuple[str, str]]:
        """Yield the conditions under which the runs were measured, each as a title and a description."""
        yield from self._hosts(details)
        yield from self._disks(details)
        yield from _load(details)
        yield from _ceiling(details)

    def _hosts(self, details: Sequence[Details]) -> Iterator[tuple[str, str]]:
        workers = [worker for each in details for worker in each.workers]
        if not workers:
            return

        hosts = [worker.host for worker in workers]
        if self._anonymous:
            hosts = [replace(host, name="") for host in hosts]
        yield "Host", "; ".join(dict.fromkeys(f"{fairness.machine(host)}, {host.python}" for host in hosts))

        counts = "\N{EN DASH}".join(map(str, sorted({len(each.workers) for each in details if each.workers})))
        if all(worker.same_host for worker in workers):
            yield "Workers", f"{counts}, on the same host"
        else:
            bound = 2 * max(worker.clock_bound_ms for worker in workers)
            yield "Workers", f"{counts}, clocks within {number(bound)} ms"

    def _disks(self, details: Sequence[Details]) -> Iterator[tuple[str, str]]:
        probed = [each.disk for each in details if each.disk]
        disks = [disk for disk in probed if disk.holds_data] or probed
        if not disks:
            return

        names = (disk.file_system + ("" if self._anonymous else f" on {disk.device}") for disk in disks)
        whose = "" if disks[0].holds_data else " (the client's, which may not be the system's)"
        p50 = span([disk.sync_p50_ms for disk in disks])
        p99 = span([disk.sync_p99_ms for disk in disks])
        probe = f"writing and syncing 4 KiB before each run: p50 {p50} ms, p99 {p99} ms"
        yield "Disk", f"{', '.join(dict.fromkeys(names))}{whose}; {probe}"

    def _public(self, text: str) -> str:
        if not self._anonymous:
            return text
        for name in {worker.host.name for each in _details(self._series) for worker in each.workers} - {""}:
            text = re.sub(rf"(?<![\w-]){re.escape(name)}(?![\w-])", "a host", text)
        return _PATH.sub("", text)


def _load(details: Sequence[Details]) -> Iterator[tuple[str, str]]:
    """Yield how much CPU time the host withheld, and how busy the load generator was."""
    if not details:
        return

    withheld = [each.cpu.withheld_share for each in details]
    yield "Withheld CPU", f"{median(withheld):.1%} in the median run, {max(withheld):.1%} at most"

    share = max(each.cpu.client_share for each in details)
    lag = max(each.loop_lag.p99 for each in details)
    yield "Client", f"a worker used at most {share:.0%} of a core; its timers' p99 lag was at most {number(lag)} ms"


def _ceiling(details: Sequence[Details]) -> Iterator[tuple[str, str]]:
    """Yield the rates that the load generator reaches on its own, for each size of message."""
    ranges = []
    for size in sorted({size for each in details for size in each.ceiling}):
        rates = [each.ceiling[size] for each in details if size in each.ceiling]
        distinct_ends = dict.fromkeys((f"{min(rates):,.0f}", f"{max(rates):,.0f}"))
        ranges.append(f"{' to '.join(distinct_ends)} messages of {size:,} B")

    if ranges:
        yield "Generator's ceiling", f"{' and '.join(ranges)} in a CPU second, on a system that costs nothing"


def _details(series: Iterable[Series]) -> list[Details]:
    return [run.details for each in series for run in each.runs if run.details]


def _durabilities(series: Iterable[Series]) -> list[str]:
    return list(dict.fromkeys(map(durability_of, series)))


def durability_of(series: Series) -> str:
    """Its durability, in words that need no heading."""
    return "durability unknown" if str(series.durability) == "unknown" else str(series.durability)


def _heading(series: Series) -> Cell:
    runs = _counted(len(series.runs), "run") + (f", {len(series.failed)} more failed" if series.failed else "")
    return Cell(series.system, [durability_of(series), runs if series.runs else f"{len(series.failed)} failed"])


def _counts(series: Series) -> Cell:
    counts = [run.details.counts for run in (*series.runs, *series.failed) if run.details]
    totals = [sum(getattr(each, name) for each in counts) for name in ("lost", "doubled", "reordered")]
    if not any(each.sent and (each.received or each.lost) for each in counts):
        return Cell("\N{EN DASH}")
    return Cell(" / ".join(f"{total:,}" for total in totals), verdict="failed" if totals[0] else "")


def _backlog(series: Series) -> list[Cell]:
    backlogs = [each.backlog for each in _details([series]) if each.backlog]
    columns = ([getattr(each, name) for each in backlogs] for name in ("messages", "build_seconds", "drain_seconds"))
    return [_spread(values, series.flag) if values else Cell("") for values in columns]


def _spread(values: Sequence[float], flag: str) -> Cell:
    return Cell(number(median(values)) + flag, [span(values)] if len(values) > 1 else [])


def _pairs(mappings: Iterable[Mapping[str, Any]], between: str = "=") -> str:
    pairs = ((key, value) for each in mappings for key, value in each.items() if value not in (None, "", {}, []))
    return ", ".join(dict.fromkeys(f"{key}{between}{' '.join(setting(value).split())}" for key, value in pairs))


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _step(step: Step) -> str:
    return f"{step.rate:,.0f} held" if step.held else f"{step.rate:,.0f} did not ({step.reason})"
