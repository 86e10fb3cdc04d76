"""The tables of results.md for the stored results of `oms bench run`."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from measurements.common import Table, cell
from measurements.sections import REPEATS, WORKLOADS, workload_file
from openmessaging.benchmark import FLAT_OUT, Details, Result, read_result, read_workloads
from openmessaging.benchmark.report import Report, markdown
from openmessaging.benchmark.results.figures import FIGURES, FLAG, Figure, syncs_per_message
from openmessaging.benchmark.results.series import Series, files_of, series_of

UNFLUSHED = ", no flush"
COLUMNS = ("embedded", "oms", "kafka", f"kafka{UNFLUSHED}", "redis", "nats", "rabbitmq")
HEADINGS = ["workload", *("`oms serve`" if each == "oms" else each for each in COLUMNS)]
COUNTS = ("acknowledged", "lost", "doubled", "reordered")
NOISE = 2
"""Runs that differ by more than this factor have no median worth quoting."""


class Systems:
    """The results in some directories. A run that measured for less than `least_seconds` counts as failed."""

    def __init__(self, folders: Sequence[Path], least_seconds: float) -> None:
        runs = [read_result(path) for folder in folders for path in files_of(folder)]
        for run in runs:
            run.driver += UNFLUSHED * (run.durability.sync == "later")
            if not run.failed and (seconds := _seconds(run)) < least_seconds:
                run.problems.append(f"it measured {seconds:.1f} s, and a published run needs {least_seconds:g} s")
        self._series, self._details = series_of(runs), [run.details for run in runs]
        self._found = {(each.workload, each.system): each for each in self._series}
        self._seconds = min((_seconds(run) for run in runs if not run.failed), default=0)
        root = Path(__file__).parent.parent
        self._workloads = [each for name in WORKLOADS for each in read_workloads(root / workload_file(name))]
        self._report = Report(self._series, anonymous=True)
        self.failures = self._report.failures()
        self.host = next((worker.host for each in self._details for worker in each.workers), None)
        self.date = max(each.started[:10] for each in self._details)

    def parts(self) -> Iterator[str]:
        """The Markdown of the section."""
        if self.failures:
            yield _list([f"Failed and left out: {each}" for each in self.failures])
        yield str(self._side_by_side())
        if warnings := list(self._warnings()):
            yield _list(warnings)
        yield str(self._syncs())
        yield "### This library beside native clients"
        yield str(self._clients())
        yield "### Settings"
        yield str(self._settings())
        totals = (f"{sum(getattr(each.counts, name) for each in self._details):,} {name}" for name in COUNTS)
        versions = dict.fromkeys(" ".join(pair) for each in self._details for pair in each.versions.items())
        facts = [f"{key}: {text}" for key, text in self._report.method().items() if key in ("Disk", "Withheld CPU")]
        yield _list([f"Messages: {', '.join(totals)}", *facts, f"Versions: {', '.join(sorted(versions))}"])

    def _row(self, workload: str, show: Callable[..., str], *arguments: object) -> list[str]:
        found = (self._found.get((workload, system)) for system in COLUMNS)
        return [show(each, *arguments) if each else "not run" for each in found]

    def _side_by_side(self) -> Table:
        rows = []
        for each in self._workloads:
            figures = {each.name: "consume_rate" if each.subscriptions else "publish_rate"}
            if each.producer_rate < FLAT_OUT:
                figures = {f"{each.name}, p50, ms": "delivery_p50", "the same, p99, ms": "delivery_p99"}
            rows += [[name, *self._row(each.name, _with_range, FIGURES[key])] for name, key in figures.items()]
        caption = (
            f"Messages a second, or milliseconds where the row says so: medians of {REPEATS} runs of "
            f"{self._seconds:.0f} s, with their range below. "
            "Where the runs varied by more than a factor of two, the range replaces the median.\n"
            f"Every send is synced, except on *kafka{UNFLUSHED}*: Kafka is usually run so, and relies on replicas."
        )
        return Table(caption, HEADINGS, rows)

    def _syncs(self) -> Table:
        rows = [[each.name, *self._row(each.name, lambda one: syncs_per_message(one.runs))] for each in self._workloads]
        return Table("Syncs per message in the same runs, counted as cache flushes of the disk.", HEADINGS, rows)

    def _clients(self) -> Table:
        rate, rows = FIGURES["consume_rate"], []
        for api in (each for each in self._series if each.system.endswith("+api")):
            if native := self._found.get((api.workload, api.system.removesuffix("+api"))):
                ours, theirs = api.values(rate), native.values(rate)
                ratio = "none"
                if ours and theirs and not (_is_noise(ours) or _is_noise(theirs)):
                    ratio = cell(median(ours) / median(theirs)) + (_flag(api) or _flag(native))
                cpu = (_median(each, FIGURES["client_cpu"]) for each in (api, native))
                rows.append([native.system, _with_range(api, rate), ratio, syncs_per_message(api.runs), *cpu])
        caption = (
            "The same batches produced and consumed through this library's API, in turns with the runs above. "
            "The native client for Redis is one that we wrote on hiredis, and is much leaner than redis-py. "
            "[Driver performance](../docs/design/drivers.md#performance) explains the differences."
        )
        columns = ("system", "messages a second", "ratio to native", "syncs", "client's CPU, µs a message", "native's")
        return Table(caption, columns, rows)

    def _settings(self) -> Table:
        rows: dict[tuple[str, str], list[str]] = defaultdict(list)
        for system in (*COLUMNS, *(each.system for each in self._series if each.system.endswith("+api"))):
            server, client = (
                self._settings_of(system, lambda each: each.server),
                self._settings_of(system, lambda each: each.client),
            )
            if system.endswith("+api"):
                server = ["as above"]
            elif (base := system.removesuffix(UNFLUSHED)) != system:
                server = _differences(server, self._settings_of(base, lambda each: each.server))
                client = _differences(client, self._settings_of(base, lambda each: each.client))
            rows[", ".join(server), ", ".join(client)].append(system)
        caption = "Numbers in brackets are the rows of the first table to which a setting applies."
        cells = [[", ".join(systems), *map(markdown.escape, texts)] for texts, systems in rows.items()]
        return Table(caption, ("system", "server", "client"), cells)

    def _settings_of(self, system: str, read: Callable[[Details], Mapping[str, str]]) -> list[str]:
        """The settings of a system, with their rows if they differ between workloads."""
        rows: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
        for row, workload in enumerate(self._workloads, 1):
            if series := self._found.get((workload.name, system)):
                for key, value in read(series.example.details).items():
                    rows[key][value].append(str(row))
        return [
            f"{key}=" + " or ".join(value + f" ({','.join(at)})" * (len(values) > 1) for value, at in values.items())
            for key, values in rows.items()
        ]

    def _warnings(self) -> Iterator[str]:
        """The footnotes: one for each marked cell, with the warnings of its runs."""
        for each in self._series:
            summaries = Counter(text.partition(":")[0] for run in each.runs for text in run.warnings)
            if len(each.runs) < REPEATS:
                summaries["failed or missing"] = REPEATS - len(each.runs)

            if summaries:
                counted = (f"{summary} ({count} of {REPEATS} runs)" for summary, count in summaries.items())
                yield f"{FLAG} {each.system}, {each.workload}: {'; '.join(counted)}"


def _seconds(run: Result) -> float:
    """The measured duration of a run; for a backlog, the time to drain it."""
    backlog = run.details.backlog
    return backlog.drain_seconds if backlog else sum(period.seconds for period in run.periods)


def _flag(series: Series) -> str:
    return FLAG if len(series.runs) < REPEATS else series.flag


def _is_noise(values: Sequence[float]) -> bool:
    return max(values) > NOISE * min(values)


def _range(values: Sequence[float]) -> str:
    return f"{cell(min(values))}\N{EN DASH}{cell(max(values))}"


def _median(series: Series, figure: Figure) -> str:
    if values := series.values(figure):
        return (_range(values) if _is_noise(values) else cell(median(values))) + _flag(series)
    return "none" if series.runs else "**failed**"


def _with_range(series: Series, figure: Figure) -> str:
    values = series.values(figure)
    return _median(series, figure) + (f"<br>{_range(values)}" if len(values) > 1 and not _is_noise(values) else "")


def _differences(settings: Sequence[str], above: Sequence[str]) -> list[str]:
    lacking = (f"without {each}" for each in above if each not in settings)
    return ["as above", *lacking, *(f"with {each}" for each in settings if each not in above)]


def _list(lines: Sequence[str]) -> str:
    return "\n".join(f"- {markdown.escape(line)}." for line in lines)
