"""Run suites of tests, or list them if none is named. Each suite writes its log to build/logs.

Exit codes: 0 passed, 1 failed, 2 wrong arguments, 75 a foreign server could not be installed or did not start.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Sequence

from . import runner
from .outcome import Outcome, worst
from .suites import CI, NIGHTLY, SUITES, Suite

GROUPS: dict[str, Sequence[Suite]] = {"ci": CI, "nightly": NIGHTLY}


def run_suites(suites: Sequence[Suite]) -> Outcome:
    """Run suites one at a time, also after one has failed, and print a summary."""
    run_began = time.monotonic()

    cases = {}
    if any(suite.tests for suite in suites):
        cases = runner.collect()
    for suite in suites:
        if suite.tests and suite.name not in cases:
            sys.exit(f"ci: the suite {suite.name} has no tests. Correct or delete it in scripts/ci/suites.py")

    outcomes = []
    summary = []
    for suite in suites:
        suite_began = time.monotonic()
        outcome = runner.run(suite, cases.get(suite.name, []))
        outcomes.append(outcome)
        summary.append(_summary_line(suite.name, outcome, suite_began))

    overall = worst(outcomes)
    summary.append(_summary_line("in all", overall, run_began))
    print(*summary, f"ci: the logs are in {runner.LOGS}", sep="\n")
    return overall


def _summary_line(name: str, outcome: Outcome, began: float) -> str:
    minutes, seconds = divmod(round(time.monotonic() - began), 60)
    return f"ci: {minutes:3}:{seconds:02}  {name:16}{outcome}"


def list_suites() -> None:
    """Print each suite with its description."""
    for group, suites in GROUPS.items():
        print(f"{group}:")
        for suite in suites:
            print(f"  {suite.name:16}{suite.description}")


def main(arguments: Sequence[str]) -> int:
    """Run the command line, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m scripts.ci", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a suite, or all those of `ci` or `nightly`")
    names = parser.parse_args(arguments).names
    if not names:
        list_suites()
        return 0

    suites: list[Suite] = []
    for name in names:
        if name in GROUPS:
            suites += GROUPS[name]
        elif name in SUITES:
            suites.append(SUITES[name])
        else:
            parser.error(f"there is no suite {name}. Choose from: {', '.join(SUITES)}")

    return run_suites(suites).exit_code


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    under_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    if not under_nohup:
        signal.signal(signal.SIGHUP, signal.default_int_handler)

    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("ci: interrupted")
