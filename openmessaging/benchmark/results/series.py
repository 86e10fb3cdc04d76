"""Results grouped into series: the repeats of one workload on one system."""

from __future__ import annotations

import glob
import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.results.figures import FLAG, Figure
from openmessaging.benchmark.results.result import Result
from openmessaging.benchmark.results.result_file import read_result
from openmessaging.model.errors import OMSRuntimeException, bad_argument


@dataclass(eq=False)
class Series:
    """The repeats of one workload on one system. Its two names tell it from the others that it was read with."""

    workload: str
    system: str
    identity: str
    """The digest of its settings. The Java benchmark stores none, so there it is the name of its files."""
    runs: list[Result] = field(default_factory=list)
    """The successful runs."""
    failed: list[Result] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    """A sentence for each failed run."""

    @property
    def example(self) -> Result:
        """A representative run, for the settings that all repeats share."""
        return (self.runs or self.failed)[0]

    @property
    def durability(self) -> Durability:
        """The durability of the system."""
        return self.example.durability

    @property
    def settings(self) -> dict[str, Any]:
        """The keys of its workload, as far as its results have them."""
        run = self.example
        if run.details:
            return {key: value for key, value in run.details.workload.items() if key != "name"}
        labels = {
            "topics": run.topics,
            "partitionsPerTopic": run.partitions,
            "messageSize": run.message_size,
            "producersPerTopic": run.producers_per_topic,
            "consumerPerSubscription": run.consumers_per_topic,
        }
        return labels if run.topics else {}

    @property
    def flag(self) -> str:
        """The footnote symbol if a run has a warning; otherwise empty."""
        return FLAG if any(run.warnings for run in self.runs) else ""

    @property
    def warnings(self) -> list[str]:
        """The warnings of its runs. Of those that differ only in numbers, the first stands for all."""
        texts = [(re.sub(r"(?<!\S)[\d,.]+", "", text), text) for run in self.runs for text in run.warnings]
        first = dict(reversed(texts))
        return [
            first[kind] + (f" (in {count} of {len(self.runs)} runs)" if len(self.runs) > 1 else "")
            for kind, count in Counter(kind for kind, _ in texts).items()
        ]

    def values(self, figure: Figure) -> list[float]:
        """A figure of each run; empty unless all have it."""
        values = [figure.of_run(run) for run in self.runs]
        return values if all(value > 0 for value in values) else []


def series_of(results: Result | Iterable[Result], files: Sequence[str] = ()) -> list[Series]:
    """Group results, which may come with the names of their files, in the order in which they first appear."""
    found: dict[object, Series] = {}
    for at, run in enumerate([results] if isinstance(results, Result) else results):
        file = files[at] if files else ""
        # The files of repeats differ only in the time or the number at the end of their names.
        identity = run.details.digest if run.details else re.sub(r"[-_.\d]*\.json$", "", file)
        labels = (run.workload, run.driver, run.topics, run.partitions, run.message_size, identity)
        series = found.setdefault(labels, Series(run.workload or "unnamed", run.driver, identity))
        (series.failed if run.failed else series.runs).append(run)
        if run.failed:
            which = file or (run.details.started if run.details else "")
            where = f"{series.workload} on {series.system}" + (f" ({which})" if which else "")
            series.failures.append(f"{where}: {'; '.join(run.problems)}")
    everything = list(found.values())
    for alike in grouped(everything, lambda each: each.workload).values():
        _tell_workloads_apart(alike)
    for alike in grouped(everything, lambda each: each.system).values():
        _tell_systems_apart(alike)
    return everything


def grouped(series: Iterable[Series], name: Callable[[Series], str]) -> dict[str, list[Series]]:
    """Series by a name, in the order in which the names first appear."""
    groups = defaultdict(list)
    for each in series:
        groups[name(each)].append(each)
    return dict(groups)


def differing(settings: Sequence[Mapping[str, Any]]) -> list[str]:
    """The keys that have different values, where they are present."""
    keys = dict.fromkeys(key for each in settings for key in each)
    values = {key: [each[key] for each in settings if key in each] for key in keys}
    return [key for key, (first, *others) in values.items() if any(other != first for other in others)]


def _tell_workloads_apart(alike: Sequence[Series]) -> None:
    keys = differing([each.settings for each in alike])
    for each in alike:
        if words := [f"{key} {setting(each.settings[key])}" for key in keys if key in each.settings]:
            each.workload += f" ({', '.join(words)})"


def _tell_systems_apart(alike: Sequence[Series]) -> None:
    marks: tuple[Callable[[Series], str], ...] = (
        lambda _: "",
        lambda each: f" ({each.durability})",
        lambda each: f" (workers: {len(each.example.details.workers) if each.example.details else '?'})",
        lambda each: f" ({each.identity})",
        lambda each: f" ({alike.index(each) + 1})",
    )
    mark = next(mark for mark in marks if len({(each.workload, mark(each)) for each in alike}) == len(alike))
    for each in alike:
        each.system += mark(each)


def setting(value: object) -> str:
    """The value of a key as a file would have it."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(str, value))}]"
    return f"{value:.10g}" if isinstance(value, float) else str(value)


def files_of(source: str | os.PathLike[str]) -> list[Path]:
    """The file that a path names, the JSON files of a directory, or the files that a pattern matches."""
    path = Path(source)
    if os.path.isdir(path):
        return sorted(path.glob("*.json"))
    return [path] if os.path.exists(path) else sorted(filter(Path.is_file, map(Path, glob.glob(os.fspath(source)))))


def read_series(source: str | os.PathLike[str]) -> tuple[list[Series], list[str]]:
    """Read a file, a directory or a pattern in the order of the runs, with a note for each file that is no result.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if there is no result.
    """
    read: list[tuple[Result, Path]] = []
    skipped = []
    originals: dict[bytes, Path] = {}
    for path in files_of(source):
        try:
            result = read_result(path)
            if (original := originals.setdefault(sha256(msgspec.json.encode(result)).digest(), path)) is path:
                read.append((result, path))
            else:
                skipped.append(f"{path.name} is a copy of {original.name}, not a repeat")
        except OMSRuntimeException as failure:
            if path == Path(source):
                raise
            skipped.append(failure.reason.replace(str(path), path.name, 1))
    if not read:
        reason = f"there is no result in {source}" + "".join(f": {each}" for each in skipped[:1])
        raise bad_argument(reason, next_step="Name the directory that `oms bench run --output` wrote, or files in it")
    # Short runs can start within one second.
    read.sort(key=lambda each: (each[0].details.started, each[1].stat().st_mtime_ns) if each[0].details else ("", 0))
    return series_of((run for run, _ in read), [path.name for _, path in read]), skipped
