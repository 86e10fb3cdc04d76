"""Reduces a failing run to the faults that matter."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import combinations
from math import comb

MAX_SUBSETS = 100
"""The most subsets of one size that are all tried."""


def shrink[T](faults: Sequence[T], fails: Callable[[list[T]], bool]) -> list[T]:
    """Return a failing sublist from which no single fault can be left out.

    If it has up to eight faults, no shorter sublist of it fails either.
    """
    kept = list(faults)
    while True:
        before = size = len(kept)
        while size:
            for start in reversed(range(0, len(kept), size)):
                if fails(rest := kept[:start] + kept[start + size :]):
                    kept = rest
            size //= 2
        if len(kept) == before:  # some faults can only be left out together
            sizes = [size for size in range(1, before - 1) if comb(before, size) <= MAX_SUBSETS]
            kept = next(filter(fails, (list(some) for size in sizes for some in combinations(kept, size))), kept)
        if len(kept) == before:
            return kept


def violated(failure: BaseException | None) -> str | None:
    """The name of the property that a failure violates, or else of its class."""
    if isinstance(failure, AssertionError):
        return str(failure).partition(":")[0]
    return None if failure is None else type(failure).__name__
