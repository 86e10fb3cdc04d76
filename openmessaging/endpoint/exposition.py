"""Metric types and the Prometheus text exposition format, version 0.0.4.

Source: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Hashable, Iterator, Mapping, Sequence
from typing import Literal

import msgspec

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
OTHERS = "(others)"
"""The label value under which series are summed once a metric has too many."""
SECONDS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Bounds for durations: from a tenth of a millisecond to ten seconds."""
_EXACT = 1 << 53
_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})

Sample = tuple[str, str, float]
"""Name suffix, labels as formatted by `labels`, and value."""

_MAX_ENTRIES = 10_000
"""Dropped label sets whose totals are kept in case they return."""


def labels(names: Mapping[str, str]) -> str:
    """Format a label set, once for all samples that share it."""
    label_set = ",".join(f'{name}="{text.translate(_ESCAPES)}"' for name, text in names.items())
    return f"{{{label_set}}}" if label_set else ""


def with_label(label_set: str, name: str, text: str) -> str:
    """Add a label to a formatted label set that is not empty."""
    return f"{label_set[:-1]},{labels({name: text})[1:]}"


class Family(msgspec.Struct):
    """A metric family: the samples of one name."""

    name: str
    kind: Literal["gauge", "counter", "histogram"]
    help: str
    samples: list[Sample] = []

    def add(self, value: float, names: Mapping[str, str]) -> None:
        """Add a sample with labels."""
        self.samples.append(("", labels(names), value))

    def add_histogram(
        self, bounds: Sequence[float], counts: Sequence[int], total: float, names: Mapping[str, str]
    ) -> None:
        """Add the samples of a histogram. `counts` ends with the values above all bounds; `total` is the sum of all."""
        seen = 0
        for bound, count in zip([*map(str, bounds), "+Inf"], counts, strict=True):
            seen += count
            self.samples.append(("_bucket", labels({**names, "le": bound}), seen))

        self.samples.append(("_sum", labels(names), total))
        self.samples.append(("_count", labels(names), seen))


def single(name: str, kind: Literal["gauge", "counter"], help: str, value: float) -> Family:
    """A family of one sample without labels."""
    return Family(name, kind, help, [("", "", value)])


def background_failures(counts: Mapping[str, int]) -> Family:
    """Return the metric of the supervisor's failure counts."""
    family = Family("oms_background_failures_total", "counter", "Unexpected exceptions in background work")
    for task, count in sorted(counts.items()):
        family.add(count, {"task": task})
    return family


class Gauge:
    """A gauge that merges samples with equal labels: by their sum, or with `is_maximum` by the greatest."""

    def __init__(self, name: str, help: str, *, is_maximum: bool = False) -> None:
        self._name = name
        self._help = help
        self._is_maximum = is_maximum
        self._values: dict[str, float] = {}

    def add(self, label_set: str, value: float) -> None:
        """Add a sample, with labels as formatted by `labels`."""
        before = self._values.get(label_set, 0)
        self._values[label_set] = max(before, value) if self._is_maximum else before + value

    def family(self) -> Family:
        """Export the gauge as a metric family."""
        samples = [("", label_set, value) for label_set, value in self._values.items()]
        return Family(self._name, "gauge", self._help, samples)


class Histogram:
    """A histogram. `observe` allows one thread at a time; readers may run concurrently."""

    __slots__ = ("_bounds", "_counts", "_sum")

    def __init__(self, bounds: Sequence[float] = SECONDS) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0.0

    def observe(self, value: float) -> None:
        """Count a value."""
        self._counts[bisect_left(self._bounds, value)] += 1
        self._sum += value

    @property
    def bounds(self) -> Sequence[float]:
        """Upper bounds of the buckets, without the final +Inf."""
        return self._bounds

    def counts(self) -> list[int]:
        """Values observed so far, by bucket."""
        return list(self._counts)

    def family(self, name: str, help: str) -> Family:
        """Export the histogram as a metric family."""
        family = Family(name, "histogram", help)
        family.add_histogram(self._bounds, self.counts(), self._sum, {})
        return family


def text(family: Family) -> str:
    """Format a family for a scrape; empty if it has no samples."""
    name = family.name
    lines = [
        f"{name}{suffix}{label_set} {int(value) if value == int(value) and abs(value) < _EXACT else float(value)!r}\n"
        for suffix, label_set, value in family.samples
    ]
    if lines:
        lines.insert(0, f"# HELP {name} {family.help.translate(_ESCAPES)}\n# TYPE {name} {family.kind}\n")
    return "".join(lines)


class Counters:
    """Monotonic counters over sources (queues, groups) that come and go and may share labels. Not thread-safe.

    Prometheus treats a decrease as a reset and counts the remainder as new. So counts stay under their labels even
    after their source is deleted.
    """

    def __init__(self) -> None:
        self._seen: dict[Hashable, tuple[str, Sequence[float]]] = {}
        """Last seen labels and values of each source."""
        self._sums: dict[str, list[float]] = {}
        self._shared: set[str] = set()
        self._gone: dict[str, list[float]] = {}

    def count(self, source: Hashable, label_set: str, values: Sequence[float], *, shared: bool = False) -> None:
        """Record a source's totals, one per family, adding the increase to its current labels. `shared` labels are used
        by other sources too, and outlive this one."""
        before = self._seen.get(source)
        if label_set not in self._sums:
            self._sums[label_set] = self._gone.pop(label_set, [0.0] * len(values))
        sums = self._sums[label_set]
        for index, value in enumerate(values):
            then = 0 if before is None else before[1][index]
            sums[index] += value - then if value >= then else value
        self._seen[source] = label_set, values
        if shared:
            self._shared.add(label_set)

    def is_shared(self, source: Hashable) -> bool:
        """Whether a source was last seen with shared labels."""
        return source in self._seen and self._seen[source][0] in self._shared

    def end(self, source: Hashable) -> None:
        """Remove a source, and its labels unless they are shared."""
        label_set, _ = self._seen.pop(source, ("", ()))
        if label_set and label_set not in self._shared:
            self.drop(label_set)

    def only(self, sources: Container[Hashable]) -> None:
        """Remove all sources except these."""
        for source in [each for each in self._seen if each not in sources]:
            self.end(source)

    def drop(self, label_set: str) -> None:
        """Omit a label set until it is counted again."""
        self._shared.discard(label_set)
        if label_set in self._sums:
            self._gone[label_set] = self._sums.pop(label_set)
            if len(self._gone) > _MAX_ENTRIES:
                del self._gone[next(iter(self._gone))]

    def samples(self, index: int) -> Iterator[tuple[str, str, float]]:
        """Yield the samples of the family at `index`."""
        for label_set, sums in self._sums.items():
            yield "", label_set, sums[index]
