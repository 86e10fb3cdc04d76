"""Some processes share a directory, and again and again the one that holds it ends; then check what was promised.

    python -m tests.durability.handover [--rounds 100] [--processes 4] [--seed N]

The holder is killed, or (one time in three) closes; another process takes its place among them. Nobody may see an
error; nothing a returned send promised is missing or stored twice, nothing whose acknowledgement was on disk comes
again, and messages of a key arrive in order the first time. What comes again otherwise is counted. A pause is the
longest time between two sends that return, for each of the others.
"""

from __future__ import annotations

import argparse
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from itertools import pairwise
from pathlib import Path

from openmessaging.storage.lock import holder
from tests.durability.findings import Findings
from tests.waiting import PATIENCE

ROOT = Path(__file__).parents[2]
PROGRESS = 4
"""Sends of each process in a round before its holder ends."""


class Sharer:
    """One process, and what it says."""

    def __init__(self, place: str, name: str, face: str, *role: str) -> None:
        command = [sys.executable, "-m", "tests.durability.sharer", place, name, face, *role]
        self.name = name
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)
        self.lines: list[str] = []
        self.sends: list[int] = []
        """When they returned, ns."""
        self._said = threading.Condition()
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            if not line.endswith("\n"):
                break
            with self._said:
                self.lines.append(line)
                if line[0] == "S":
                    self.sends.append(int(line.split(" ", 2)[1]))
                self._said.notify_all()

    def wait_for_sends(self, count: int) -> bool:
        """Wait until so many sends have returned in all."""
        with self._said:
            return self._said.wait_for(lambda: len(self.sends) >= count, PATIENCE)

    def wait_for_lines(self, count: int) -> bool:
        """Wait until it has said so much in all."""
        with self._said:
            return self._said.wait_for(lambda: len(self.lines) >= count, PATIENCE)

    def end(self, signal_number: int) -> bool:
        """End it and read what it still said; whether it ended as it should."""
        self.process.send_signal(signal_number)
        try:
            code = self.process.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            self.process.kill()
            code = 1
        self._thread.join()
        return code == 0 or signal_number == signal.SIGKILL


def drain(place: str, findings: Findings) -> list[str]:
    """Receive what is left in another process; what it said."""
    last = Sharer(place, "last", "threads", "drain")
    try:
        if last.process.wait(PATIENCE) != 0:
            findings.errors.append("the draining process failed")
    except subprocess.TimeoutExpired:
        findings.errors.append("the group has messages that are not delivered")
    finally:
        last.end(signal.SIGKILL)
    return last.lines


def judge(lines: list[str], findings: Findings) -> None:
    """Check what all processes have said, in the order of the clock."""
    for kind, _, *fields in sorted(map(str.split, lines), key=lambda fields: int(fields[1])):
        if kind == "E":
            findings.errors.append(" ".join(fields))
        elif kind != "O":
            findings.record(kind, fields[0], int(fields[1]), *fields[2:])
    findings.check()


class Handovers:
    """The processes of now, and those that were."""

    def __init__(self, directory: str, processes: int, chance: random.Random) -> None:
        self.directory = directory
        self.chance = chance
        self.findings = Findings()
        self.pauses: list[float] = []
        """Seconds."""
        self.made = 0
        self.lines: list[str] = []
        self.sharers = [self.start() for _ in range(processes)]

    def start(self) -> Sharer:
        self.made += 1
        return Sharer(self.directory, f"p{self.made}", "asyncio" if self.made % 2 else "threads")

    def round(self) -> None:
        """Let all make progress, end the holder, let the others make progress, put another in its place."""
        for sharer in self.sharers:
            if not sharer.wait_for_sends(len(sharer.sends) + PROGRESS):
                self.findings.errors.append(f"{sharer.name} does not get on")
                return
        time.sleep(self.chance.uniform(0.0, 0.1))  # the random moment is the point of this program
        pid = (holder(self.directory) or {}).get("pid")
        ending = next(sharer for sharer in self.sharers if sharer.process.pid == pid)
        others = [sharer for sharer in self.sharers if sharer is not ending]
        began = time.monotonic_ns()
        how = signal.SIGTERM if self.chance.random() < 1 / 3 else signal.SIGKILL
        if how == signal.SIGKILL:
            ending.process.kill()
        elif not ending.end(how):
            self.findings.errors.append(f"{ending.name} did not close")
        ending.end(signal.SIGKILL)
        for sharer in others:
            if not sharer.wait_for_sends(len(sharer.sends) + PROGRESS):
                self.findings.errors.append(f"{sharer.name} does not get on without {ending.name}")
                return
            self.pauses.append(longest_gap(sharer.sends, began))
        self.lines += ending.lines
        self.sharers = [*others, self.start()]

    def finish(self) -> None:
        """End all in order, receive what is left, and judge."""
        for sharer in self.sharers:
            sharer.wait_for_lines(1)  # a process that has only begun to start does not heed the signal yet
            if not sharer.end(signal.SIGTERM):
                self.findings.errors.append(f"{sharer.name} did not close")
            self.lines += sharer.lines
        lines = drain(self.directory, self.findings)
        judge(self.lines + lines, self.findings)


def run(rounds: int, processes: int, seed: int, *, verbose: bool = False) -> Handovers:
    """So many rounds, then the check."""
    with tempfile.TemporaryDirectory(prefix="oms-handover-") as directory:
        handovers = Handovers(directory, processes, random.Random(seed))
        try:
            for number in range(rounds):
                handovers.round()
                if handovers.findings.errors:
                    break
                if verbose and number % 10 == 9:
                    print(f"{number + 1} hand-overs, pauses {shown(handovers.pauses)}", flush=True)
            handovers.finish()
        finally:
            for sharer in handovers.sharers:
                sharer.end(signal.SIGKILL)
    return handovers


def longest_gap(times: list[int], since: int) -> float:
    """The longest time between two that follow each other and end after a moment, s."""
    return max(after - before for before, after in pairwise(times) if after > since) / 1e9


def shown(pauses: list[float]) -> str:
    """p50, p99 and the longest, in ms."""
    if not pauses:
        return "none"
    ordered = sorted(pauses)
    return " / ".join(f"{ordered[int(part * (len(ordered) - 1))] * 1000:.0f}" for part in (0.5, 0.99, 1.0)) + " ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args()
    print(f"seed {options.seed}")
    done = run(options.rounds, options.processes, options.seed, verbose=True)
    print(
        f"{options.rounds} hand-overs among {options.processes} processes: {done.findings}; "
        f"pause p50 / p99 / max {shown(done.pauses)}"
    )
    for text in done.findings.errors[:10]:
        print("WRONG:", text)
    sys.exit(bool(done.findings.errors))


if __name__ == "__main__":
    main()
