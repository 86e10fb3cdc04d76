"""Which seeds the tests of the simulations run."""

from collections.abc import Callable
from itertools import chain
from typing import Any

import pytest

from openmessaging.simulation.seeds import run_seed

QUICK_SEEDS = 4


def seeds(count: int) -> list[Any]:
    """Parameters for `count` seeds, all but the first few of them slow. `make simulate` runs many more."""
    return [seed if seed < QUICK_SEEDS else pytest.param(seed, marks=pytest.mark.slow) for seed in range(count)]


def is_violation(failure: BaseException) -> bool:
    return isinstance(failure, AssertionError)


def finds(
    make: Callable[[int], Any],
    known: int = 0,
    counts: Callable[[BaseException], object] = is_violation,
    within: int = 200,
) -> bool:
    """Whether a seed finds a planted mistake.

    `known` is one that did. It only saves time: a change of the product can shift what a seed does, and then the others
    are searched.
    """
    for seed in chain([known], (seed for seed in range(within) if seed != known)):
        failure = run_seed(make, seed)[2]
        if failure is not None and counts(failure):
            return True
    return False
