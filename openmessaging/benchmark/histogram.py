"""Latencies in an HdrHistogram of microseconds, exact to three digits."""

from __future__ import annotations

import functools
import operator
from bisect import bisect_left
from itertools import accumulate, pairwise
from typing import Self

import msgspec
from hdrh.histogram import HdrHistogram

from openmessaging.model.errors import error

HIGHEST_US = 12 * 3600 * 1_000_000
"""A longer time is counted as this."""
DIGITS = 3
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
    """Counts of latencies."""

    def __init__(self) -> None:
        self._hdr = HdrHistogram(1, HIGHEST_US, DIGITS)

    def __del__(self) -> None:
        del self._hdr.encoder  # it refers back, so that 200 KB would wait for the garbage collector

    @property
    def count(self) -> int:
        """The number of latencies."""
        return int(self._hdr.total_count)

    def record(self, ns: int, count: int = 1) -> None:
        """Count a latency. A negative one is counted as 0."""
        us, hdr = (ns + 500) // 1000, self._hdr
        if hdr.min_value <= us <= hdr.max_value:  # the library's own way costs as much as a send to a fast system
            hdr.counts[_index(us)] += count
            hdr.total_count += count
        else:
            hdr.record_value(max(0, min(us, HIGHEST_US)), count)

    def record_ages(self, oldest_ns: int, interval_ns: float, count: int) -> None:
        """Count the ages of messages that were due one after the other."""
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
        if other.count:
            self._hdr.add(other._hdr)

    def capped(self, ns: int) -> Histogram:
        """Its counts, with every latency above a limit counted as that limit."""
        if self._hdr.max_value * 1000 <= ns:
            return self
        capped = Histogram()
        for index, count in enumerate(self._hdr.counts):
            if count:
                capped.record(min(ns, self._hdr.get_value_from_index(index) * 1000), count)
        return capped

    def summary(self) -> Latency:
        """Its mean and percentiles."""
        hdr = self._hdr
        if not hdr.total_count:
            return Latency()
        # The library's own loops take 20 times as long, and the load's schedule would wait for them.
        counts = hdr.counts[: hdr.get_counts_array_index(hdr.max_value) + 1]
        below = list(accumulate(counts))
        middles, highest = _buckets()
        at = (bisect_left(below, hdr.get_target_count_at_percentile(each)) for each in (*PERCENTILES, 100))
        mean = sum(map(operator.mul, counts, middles)) / hdr.total_count
        return Latency(mean / 1000, *(highest[index] / 1000 for index in at))

    def quantiles(self) -> dict[float, float]:
        """Milliseconds by percentile, in steps that get finer toward 100."""
        steps = self._hdr.get_percentile_iterator(100) if self.count else ()
        return {step.percentile: step.value_iterated_to / 1000 for step in steps}

    def encode(self) -> str:
        """Its compressed V2 encoding in base64, which Java's HdrHistogram reads."""
        return str(self._hdr.encode().decode())

    @classmethod
    def decode(cls, text: str) -> Self:
        """The reverse of `encode`, for any precision. Raises OMSRuntimeException 1400."""
        histogram = cls()
        try:
            histogram._hdr.decode_and_add(text)
        except Exception as cause:  # the library's errors have no common base
            raise error(1400, f"this is no HdrHistogram: {cause!r}") from None
        return histogram


_index = functools.lru_cache(1 << 14)(HdrHistogram(1, HIGHEST_US, DIGITS).get_counts_array_index)


@functools.cache
def _buckets() -> tuple[list[int], list[int]]:
    """The middle and the highest value of each counter."""
    hdr = HdrHistogram(1, HIGHEST_US, DIGITS)
    starts = [hdr.get_value_from_index(index) for index in range(hdr.counts_len + 1)]
    return [(low + high) // 2 for low, high in pairwise(starts)], [each - 1 for each in starts[1:]]
