"""Simulation of a cluster under faults of the network, processes, clocks and disks.

Prints failing seeds, and how often the runs reached each situation. `--seed` prints a timeline; if the seed fails, it
is first shrunk to the faults that matter.
"""

from __future__ import annotations

import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any

from openmessaging.simulation.seeds import quiet, run_seed, seed_parser
from tests.simulation.cluster.faults import Fault
from tests.simulation.cluster.levels import LEVELS
from tests.simulation.cluster.run import Run
from tests.simulation.cluster.shrink import shrink, violated


def main(arguments: list[str] | None = None) -> int:
    """Run the command line. Return the exit code: 1 if a seed failed."""
    parser = seed_parser(__doc__)
    parser.prog = "python -m tests.simulation.cluster"
    parser.add_argument("--level", choices=LEVELS, action="append", help="what to run; by default all")
    options = parser.parse_args(arguments)
    levels = options.level or list(LEVELS)
    with quiet():
        if options.seed is not None:
            failed = sum(not replay(level, options.seed) for level in levels)
        else:
            failed = survey(levels, range(options.first, options.first + options.seeds))
    return 1 if failed else 0


def survey(levels: Sequence[str], seeds: range) -> int:
    """Run seeds and print what they reached; return how many failed."""
    reached: dict[str, Counter[str]] = {level: Counter() for level in levels}
    failed: Counter[str] = Counter()
    slowest: dict[str, float] = {}
    for level in levels:
        started = time.process_time()
        for seed in seeds:
            _, run, failure = run_seed(LEVELS[level], seed)
            if run is not None:
                reached[level] += run.reached
                slowest |= {what: max(took, slowest.get(what, 0)) for what, took in run.slowest.items()}
            if failure is not None:
                failed[level] += 1
                print(f"--level {level} --seed {seed}: {type(failure).__name__}: {failure}", flush=True)
        each_ms = (time.process_time() - started) * 1000 / max(1, len(seeds))
        print(f"{level}: {len(seeds):,} seeds, {failed[level]} failed, {each_ms:.0f} ms of CPU each", flush=True)
    print(f"\n{'reached':48}" + "".join(f"{level:>14}" for level in levels))
    for what in sorted(set().union(*reached.values())):
        print(f"{what:48}" + "".join(f"{reached[level][what]:14,}" for level in levels))
    for what, seconds in sorted(slowest.items()):
        print(f"{what} within {seconds:.2f} s")
    return failed.total()


def replay(level: str, seed: int) -> bool:
    """Print the timeline of a seed, shrunk if it fails; return whether it passed."""

    def attempt(faults: list[Fault]) -> tuple[str, Run[Any] | None, BaseException | None]:
        return run_seed(partial(LEVELS[level], faults=faults), seed)

    planned = LEVELS[level](seed).faults
    trace, run, failure = attempt(planned)
    if (original := violated(failure)) is not None:
        print(f"{level}, seed {seed}: {failure}\nshrinking {len(planned)} faults", flush=True)
        faults = shrink(planned, lambda some: violated(attempt(some)[2]) == original)
        print(f"it fails with {len(faults)}:", *faults, "\ntimeline:", sep="\n")
        _, run, failure = attempt(faults)
    assert run is not None
    print(*run.cluster.timeline, sep="\n")
    if failure is None:
        print(f"{level}, seed {seed}: passed; trace {trace}")
    else:
        traceback.print_exception(failure, limit=-8, file=sys.stdout)
    return failure is None


if __name__ == "__main__":
    sys.exit(main())
