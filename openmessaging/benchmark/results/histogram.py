"""Latencies in an HdrHistogram of microseconds, exact to three digits."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate, compress
from typing import Self

import msgspec
from hdrh.histogram import HdrHistogram

from openmessaging.model.errors import Code, error

HIGHEST_US = 12 * 3600 * 1_000_000
"""A longer time is counted as this."""
DIGITS = 3
_EXACT_BITS = 11
"""The leading bits of a value that an HdrHistogram of three digits keeps."""
PERCENTILES = (50, 75, 95, 99, 99.9, 99.99)
TOGETHER_NS = 100_000
"""Messages that are due within this time of one another are counted together, at their mean."""


class Latency(msgspec.Struct, frozen=True):
    """The summary of a histogram in milliseconds; all 0 for an empty one."""

    mean: float = 0.0
    p50: float = 0.0
    p75: float = 0.0
    p95: float = 0.0
    p99: float = 0.0
    p999: float = 0.0
    p9999: float = 0.0
    max: float = 0.0


class Histogram:
    """Counts of latencies in HdrHistogram's buckets, of which it keeps only those in use.

    Periods are added and summarized on the loop that keeps the schedule. With the library's full arrays that would hold
    up one send in a hundred, and so set the 99th percentile.
    """

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        """By the highest microseconds of each bucket."""

    @property
    def count(self) -> int:
        """The number of latencies."""
        return sum(self._counts.values())

    def record(self, ns: int, count: int = 1) -> None:
        """Count a latency. A negative one is counted as 0."""
        us = (ns + 500) // 1000
        if us >> _EXACT_BITS:
            us = max(0, min(us, HIGHEST_US))
            us |= _width(us) - 1
        self._counts[us] = self._counts.get(us, 0) + count

    def record_ages(self, oldest_ns: int, interval_ns: float, count: int) -> None:
        """Record the latencies of messages that were scheduled at a fixed interval."""
        if count == 1 or not interval_ns:
            self.record(oldest_ns, count)
            return
        done = 0
        while done < count:
            age = oldest_ns - done * interval_ns
            # The histogram cannot tell apart ages within a thousandth of one another.
            width = max(TOGETHER_NS, age / 10**DIGITS)
            together = min(count - done, max(1, int(width / interval_ns)))
            self.record(int(age - (together - 1) * interval_ns / 2), together)
            done += together

    def add(self, other: Histogram) -> None:
        """Add the counts of another."""
        counts = self._counts
        if not counts:
            counts.update(other._counts)
            return
        for us, count in other._counts.items():
            counts[us] = counts.get(us, 0) + count

    def capped(self, ns: int) -> Histogram:
        """Its counts, with every latency above a limit counted as that limit."""
        capped = Histogram()
        for us, count in self._counts.items():
            capped.record(min(ns, us * 1000), count)
        return capped

    def summary(self) -> Latency:
        """Its mean and percentiles, as the library computes them."""
        if not (total := self.count):
            return Latency()
        counts, buckets = self._counts, sorted(self._counts)
        below = list(accumulate(map(counts.__getitem__, buckets)))
        at = (bisect_left(below, max(1, int(each * total / 100 + 0.5))) for each in (*PERCENTILES, 100))
        middles = sum([(us - (_width(us) - 1) // 2 if us >> _EXACT_BITS else us) * n for us, n in counts.items()])
        return Latency(middles / total / 1000, *(buckets[index] / 1000 for index in at))

    def quantiles(self) -> dict[float, float]:
        """Milliseconds by percentile, in steps that get finer toward 100."""
        with self._as_hdr() as hdr:
            steps = hdr.get_percentile_iterator(100) if self.count else ()
            return {step.percentile: step.value_iterated_to / 1000 for step in steps}

    def encode(self) -> str:
        """Its compressed V2 encoding in base64, which Java's HdrHistogram reads."""
        with self._as_hdr() as hdr:
            return str(hdr.encode().decode())

    @classmethod
    def decode(cls, text: str) -> Self:
        """The reverse of `encode`, for any precision. Raises OMSRuntimeException (`Code.BAD_REQUEST`)."""
        histogram = cls()
        with histogram._as_hdr() as hdr:
            try:
                hdr.decode_and_add(text)
            except Exception as cause:  # the library's errors have no common base
                raise error(Code.BAD_REQUEST, f"this is not an HdrHistogram: {cause!r}") from None
            counts = hdr.counts[: _index(hdr.max_value) + 1]
            for index, count in compress(enumerate(counts), counts):
                histogram.record(hdr.get_value_from_index(index) * 1000, count)
        return histogram

    @contextmanager
    def _as_hdr(self) -> Iterator[HdrHistogram]:
        hdr = HdrHistogram(1, HIGHEST_US, DIGITS)
        for us, count in self._counts.items():  # `record_value` would hold up a worker's schedule
            hdr.counts[_index(us)] = count
        if self._counts:
            hdr.total_count, hdr.min_value, hdr.max_value = self.count, min(self._counts), max(self._counts)
        try:
            yield hdr
        finally:
            del hdr.encoder  # it refers back, so that 200 KB would wait for the garbage collector


def _width(us: int) -> int:
    """The width of a value's bucket in microseconds."""
    return 1 << (us >> _EXACT_BITS).bit_length()


def _index(us: int) -> int:
    """The place of a value's bucket in an HdrHistogram."""
    shift = (us >> _EXACT_BITS).bit_length()
    return (shift << (_EXACT_BITS - 1)) + (us >> shift)
