"""Kill a process that sends and consumes, many times, at random moments; then check what it promised.

    python -m tests.durability.kill_loop [--kills 200] [--seed N]

Nothing a returned send promised is missing, nothing whose acknowledgement was on disk comes again, and messages of a
key arrive in order the first time.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.durability.findings import Findings

WORKER = Path(__file__).with_name("worker.py")
SENDERS = 3


def life(directory: str, findings: Findings, first: int, rng: random.Random, *, drain: bool = False) -> int:
    """One process, from its start to its end by SIGKILL (or, to drain, by itself). Returns the next unused number."""
    arguments = [sys.executable, str(WORKER), directory, str(rng.randrange(1 << 30)), str(SENDERS), str(first)]
    with subprocess.Popen(arguments + (["drain"] if drain else []), stdout=subprocess.PIPE, text=True) as process:
        try:
            lines = [process.stdout.readline()]
            assert lines == ["O\n"], lines
            if not drain:
                while not findings.counts["S"] and lines[-1][0] != "S":  # however busy the machine, something is sent
                    lines.append(process.stdout.readline())
                time.sleep(rng.uniform(0.0, 0.25))  # the random moment is the point of this program
                process.kill()
            lines += process.stdout
            process.wait()
        finally:
            process.kill()
    for kind, key, number in (line.split() for line in lines[1:] if line.endswith("\n")):
        findings.record(kind, key, int(number))
        first = max(first, int(number) + 1)
    if drain and process.returncode != 0:
        findings.errors.append(f"the draining process ended with {process.returncode}")
    return first


def run(kills: int, seed: int, *, verbose: bool = False) -> Findings:
    """Kill that many times, then drain and check."""
    rng, findings, first = random.Random(seed), Findings(), 0
    with tempfile.TemporaryDirectory(prefix="oms-kill-") as directory:
        for number in range(kills):
            first = life(directory, findings, first, rng)
            if verbose and number % 20 == 19:
                print(f"{number + 1} kills: {findings}", flush=True)
        life(directory, findings, first, rng, drain=True)
    findings.check()
    return findings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args()
    print(f"seed {options.seed}")
    findings = run(options.kills, options.seed, verbose=True)
    print(f"{options.kills} kills: {findings}")
    for text in findings.errors[:10]:
        print("WRONG:", text)
    sys.exit(bool(findings.errors))


if __name__ == "__main__":
    main()
