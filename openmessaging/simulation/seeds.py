"""The seed runner and command line shared by all simulations.

    python -m PACKAGE.MODULE --seeds 1000
    python -m PACKAGE.MODULE --seed 17

The second form replays one seed. If it fails, the last disk calls and the traceback are shown.
"""

from __future__ import annotations

import argparse
import logging
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from openmessaging.simulation.disk import SimulatedDisk


class Simulation(Protocol):
    """One seeded run."""

    def run(self) -> str:
        """Return the hash of its trace, or raise if an invariant is violated."""
        ...


class DiskSimulation(Simulation, Protocol):
    """A run on one disk. Its `faults` (a list of names) and `crashes` (a count) are reported if it has them."""

    disk: SimulatedDisk


def run_seed[Run: Simulation](make: Callable[[int], Run], seed: int) -> tuple[str, Run | None, BaseException | None]:
    """Run one seed. Return the trace hash, the run (None if its setup failed) and the failure, if any."""
    run = None
    try:
        run = make(seed)
        return run.run(), run, None
    except Exception as failure:
        return "", run, failure


def seed_parser(description: str | None) -> argparse.ArgumentParser:
    """A parser of the options that choose seeds."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds to run")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="replay this seed in detail")
    return parser


@contextmanager
def quiet() -> Iterator[None]:
    """Silence the package's log, since reports of injected faults are expected."""
    logger = logging.getLogger("openmessaging")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


def main(make: Callable[[int], DiskSimulation], arguments: list[str] | None = None) -> int:
    """Run the seeds given on the command line. Return the exit code: 1 if any failed."""
    options = seed_parser(sys.modules[make.__module__].__doc__).parse_args(arguments)
    replay = options.seed is not None
    seeds = [options.seed] if replay else range(options.first, options.first + options.seeds)
    failed = crashes = 0
    with quiet():
        for seed in seeds:
            trace, run, failure = run_seed(make, seed)
            crashes += getattr(run, "crashes", 0)
            failed += failure is not None
            if replay or failure is not None:
                result = f"passed; trace {trace}" if failure is None else f"{type(failure).__name__}: {failure}"
                faults = ", ".join(getattr(run, "faults", ()))
                print(f"seed {seed}: {result}" + (f"; faults: {faults}" if faults else ""))
            if replay and failure is not None:
                if run is not None:
                    print("\n".join(run.disk.lines))
                traceback.print_exception(failure)
    print(f"{len(seeds)} seeds, " + (f"{crashes:,} crashes, " if crashes else "") + f"{failed} failed")
    return 1 if failed else 0
