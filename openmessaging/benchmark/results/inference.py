"""Statistics for few runs: a rank test, an interval for a ratio, and one test for many figures at once."""

from __future__ import annotations

import functools
import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, combinations
from random import Random
from statistics import fmean
from typing import NamedTuple

TAIL = 0.025
"""The probability on each side of a 95 % interval."""
RESAMPLES = 4000
EXACT_UP_TO = 30
"""The most values of both sides for which U has its exact distribution. With more, the normal one is close."""

Pair = tuple[Sequence[float], Sequence[float]]
"""The values of a figure on sides A and B."""


class RankTest(NamedTuple):
    """A Mann-Whitney test."""

    u: float
    """The pairs in which A's value is above B's. A tie counts half."""
    pairs: int
    p: float
    """Two-sided."""

    @property
    def effect(self) -> float:
        """Cliff's delta: 1 if every value of B is above every value of A, -1 if below."""
        return 1 - 2 * self.u / self.pairs


def mann_whitney(a: Sequence[float], b: Sequence[float]) -> RankTest:
    """Test whether the values of one side tend to be above those of the other."""
    both, n, pairs = sorted((*a, *b)), len(a), len(a) * len(b)
    # Twice a rank is whole, also where ties share the mean of theirs.
    doubled = {value: bisect_left(both, value) + bisect_right(both, value) + 1 for value in both}
    u = (sum(doubled[value] for value in a) - n * (n + 1)) / 2
    distance, size = abs(u - pairs / 2), len(both)
    if size <= EXACT_UP_TO:
        chances = _u_distribution(tuple(doubled[value] for value in both), n)
        return RankTest(u, pairs, min(1.0, sum(p for other, p in chances if abs(other - pairs / 2) >= distance)))
    ties = sum(count**3 - count for count in Counter(both).values())
    variance = pairs / 12 * (size + 1 - ties / (size * (size - 1)))
    return RankTest(u, pairs, math.erfc((distance - 0.5) / math.sqrt(2 * variance)) if distance > 0.5 else 1.0)


@functools.lru_cache(256)
def _u_distribution(doubled_ranks: tuple[int, ...], n: int) -> list[tuple[float, float]]:
    """Each U with its probability, in order, if A is any `n` of the ranks."""
    sums: list[Counter[int]] = [Counter({0: 1}), *(Counter() for _ in range(n))]
    for rank in doubled_ranks:
        for taken in reversed(range(n)):
            for total, ways in sums[taken].items():
                sums[taken + 1][total + rank] += ways
    choices = math.comb(len(doubled_ranks), n)
    return sorted(((total - n * (n + 1)) / 2, ways / choices) for total, ways in sums[n].items())


def ratio_interval(a: Sequence[float], b: Sequence[float]) -> tuple[float, float]:
    """A 95 % interval for the ratio of B's median to A's, from at least 4 positive values on each side.

    It is the percentile bootstrap's, which promises nothing for so few values, widened to hold the Hodges-Lehmann
    interval, which is exact for any distribution that the two sides share but for a factor.
    """
    a, b = sorted(a), sorted(b)
    resampled = sorted(
        ((b[k] + b[m]) / (a[i] + a[j]), count) for (i, j, k, m), count in _resampled_middles(len(a), len(b)).items()
    )
    below = list(accumulate(count for _, count in resampled))
    low, high = (resampled[bisect_left(below, share * RESAMPLES)][0] for share in (TAIL, 1 - TAIL))
    ratios, outside = sorted(y / x for x in a for y in b), _critical_u(len(a), len(b))
    return min(low, ratios[outside]), max(high, ratios[-1 - outside])


@functools.lru_cache(64)
def _resampled_middles(n: int, m: int) -> Counter[tuple[int, ...]]:
    """The ranks of the two middle values of each side in the resamples, which are the same for every figure."""
    random = Random(0)  # noqa: S311 - the same results always give the same interval

    def middles(size: int) -> tuple[int, int]:
        drawn = sorted(random.choices(range(size), k=size))
        return drawn[(size - 1) // 2], drawn[size // 2]

    return Counter((*middles(n), *middles(m)) for _ in range(RESAMPLES))


def _critical_u(n: int, m: int) -> int:
    """The highest U that, together with all below it, has a probability of at most `TAIL`."""
    if n + m > EXACT_UP_TO:
        return int(n * m / 2 - 0.5 - 1.96 * math.sqrt(n * m * (n + m + 1) / 12))
    chances = _u_distribution(tuple(range(2, 2 * (n + m) + 1, 2)), n)
    return max(0, bisect_right(list(accumulate(p for _, p in chances)), TAIL) - 1)


def adjusted_p(groups: Sequence[Sequence[Pair]]) -> list[list[float]]:
    """For each figure, the probability that chance alone makes any of all figures differ as clearly.

    This is Westfall and Young's step-down test: the runs of a group are permuted between the two sides, and
    Student's t of each figure's logarithms is compared with each permutation's highest. Correcting the rank test
    would not do: with 5 runs a side its p is at least 0.008, so that among 7 figures none could ever differ.

    Args:
        groups: for each workload its figures, whose positive values come from the same runs in the same order.
    """
    dealt = {(at, index): _permuted_t(*pair) for at, group in enumerate(groups) for index, pair in enumerate(group)}
    order = sorted(dealt, key=lambda place: dealt[place][0])
    highest: dict[int, list[float]] = {}
    ranked: dict[int, list[float]] = {}
    found = [[1.0] * len(group) for group in groups]
    for at, index in order:
        ts = dealt[at, index]
        highest[at] = list(map(max, highest.get(at, ts), ts, strict=False))
        ranked[at] = sorted(highest[at])
        real = ts[0] * (1 - 1e-6)  # swapping the sides gives the same t, but for rounding
        found[at][index] = sum(1 - bisect_left(each, real) / len(each) for each in ranked.values())
    clearer = 0.0
    for at, index in reversed(order):
        found[at][index] = clearer = min(1.0, max(clearer, found[at][index]))
    return found


def _permuted_t(a: Sequence[float], b: Sequence[float]) -> list[float]:
    """The absolute t statistic of each permutation, the observed one first."""
    logs = [math.log(value) for value in (*a, *b)]
    mean, size = fmean(logs), len(logs)
    centred = [value - mean for value in logs]
    most = sum(value * value for value in centred) * len(a) * len(b) / size
    squares = (sum(map(centred.__getitem__, deal)) ** 2 for deal in _permutations(len(a), size))
    if most < 1e-20:
        return [0.0 for _ in squares]
    return [math.sqrt((size - 2) * square / max(most - square, 1e-9)) for square in squares]


@functools.lru_cache(64)
def _permutations(n: int, size: int) -> list[Sequence[int]]:
    """The ways to choose side A, the real one first; a sample of them where they are many."""
    if math.comb(size, n) <= RESAMPLES:
        return list(combinations(range(size), n))
    random = Random(0)  # noqa: S311 - the same results always give the same verdict
    return [range(n), *(random.sample(range(size), n) for _ in range(RESAMPLES - 1))]
