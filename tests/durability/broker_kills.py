"""A broker, two producers, two consumers over the network, each killed again and again; then check what was promised.

    python -m tests.durability.broker_kills [--rounds 100] [--seed N]

A round kills the broker, a producer or a consumer at a random moment and starts another in its place. What is checked
is what `handover.py` checks: nobody sees an error; nothing that a returned send promised is missing or stored twice,
nothing whose acknowledgement was on disk comes again, and messages of a key arrive in order the first time.
"""

from __future__ import annotations

import argparse
import random
import signal
import sys
import tempfile
import time
from pathlib import Path

from openmessaging.testing.servers import OmsServer
from tests.durability.findings import Findings
from tests.durability.handover import PROGRESS, Sharer, drain, judge

API_FEATURES = ("asyncio", "threads")
ROLES = ("send", "send", "consume", "consume")
VICTIMS = ("broker", "send", "consume")


class Fleet:
    """All processes of now, and what those before them said."""

    def __init__(self, directory: str, chance: random.Random, environment: dict[str, str] | None = None) -> None:
        self.chance = chance
        self.findings = Findings()
        self.lines: list[str] = []
        self.made = 0
        self.broker = OmsServer(Path(directory), environment=environment).start()
        self.clients = [(role, self.start(role)) for role in ROLES]

    def start(self, role: str) -> Sharer:
        self.made += 1
        return Sharer(self.broker.url, f"p{self.made}", API_FEATURES[self.made % 2], role)

    def round(self, victim: str) -> None:
        """Let producers make progress, kill, start anew, and see that all get on."""
        if not self.progress("before"):
            return
        time.sleep(self.chance.uniform(0.0, 0.1))  # the random moment is the point of this program
        if victim == "broker":
            self.broker.restart()
        else:
            place = self.chance.choice([at for at, (role, _) in enumerate(self.clients) if role == victim])
            killed = self.clients[place][1]
            killed.end(signal.SIGKILL)
            self.lines += killed.lines
            self.clients[place] = victim, self.start(victim)
        self.progress(f"after the end of a {victim}")

    def progress(self, when: str) -> bool:
        """Whether every process says more than it has."""
        wanted = [(client, len(client.lines) + PROGRESS) for _, client in self.clients]
        for client, count in wanted:
            if not client.wait_for_lines(count):
                self.findings.errors.append(f"{client.name} does not get on {when}")
                return False
        return True

    def finish(self) -> None:
        """End the clients in order, receive what is left, and judge."""
        for _, client in self.clients:
            if not client.end(signal.SIGTERM):
                self.findings.errors.append(f"{client.name} did not close")
            self.lines += client.lines
        judge(self.lines + drain(self.broker.url, self.findings), self.findings)

    def close(self) -> None:
        """End everything."""
        for _, client in self.clients:
            client.end(signal.SIGKILL)
        self.broker.kill()


def run(rounds: int, seed: int, *, verbose: bool = False) -> Findings:
    """So many rounds, then the check."""
    with tempfile.TemporaryDirectory(prefix="oms-kills-") as directory:
        fleet = Fleet(directory, random.Random(seed))
        try:
            for number in range(rounds):
                fleet.round(VICTIMS[number % len(VICTIMS)])
                if fleet.findings.errors:
                    break
                if verbose and number % 10 == 9:
                    print(f"{number + 1} rounds", flush=True)
            fleet.finish()
        finally:
            fleet.close()
    return fleet.findings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args()
    print(f"seed {options.seed}")
    findings = run(options.rounds, options.seed, verbose=True)
    print(f"{options.rounds} kills: {findings}")
    for text in findings.errors[:10]:
        print("WRONG:", text)
    sys.exit(bool(findings.errors))


if __name__ == "__main__":
    main()
