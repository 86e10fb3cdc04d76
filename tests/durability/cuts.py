"""The network between a broker and its clients is cut again and again; then check what was promised.

    unshare --map-root-user --net python -m tests.durability.cuts [--rounds 30] [--longest 3] [--seed N]

All of it runs in a network of its own, where every packet to and from the broker is dropped for a
while: nobody is told that a connection is gone, as with a pulled cable or a firewall that forgot. The processes and
what is checked are those of `broker_kills.py`. One cut in ten lasts longer than a silent peer is kept.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time

from openmessaging.transport.connection import SILENT_HEARTBEATS
from tests.durability.broker_kills import Fleet
from tests.durability.findings import Findings

HEARTBEAT = 2.0
"""Seconds. With the default, a send would time out before a silent peer is dropped."""
DROP = """
add table inet cut
add chain inet cut input {{ type filter hook input priority 0; }}
add rule inet cut input tcp dport {port} drop
add rule inet cut input tcp sport {port} drop
"""


def cut(port: int, seconds: float) -> None:
    """Lose every packet of a port for some seconds."""
    subprocess.run(["nft", "-f", "-"], input=DROP.format(port=port), text=True, check=True)
    try:
        time.sleep(seconds)  # a cut is a time without a network
    finally:
        subprocess.run(["nft", "delete", "table", "inet", "cut"], check=True)


def run(rounds: int, longest: float, seed: int) -> Findings:
    """So many cuts, then the check."""
    chance = random.Random(seed)
    with tempfile.TemporaryDirectory(prefix="oms-cuts-") as directory:
        fleet = Fleet(directory, chance, {"OMS_SERVE_LIMITS_HEARTBEAT": str(HEARTBEAT)})
        try:
            for number in range(rounds):
                if not fleet.progress(f"before cut {number}"):
                    break
                dead = number % 10 == 9
                cut(fleet.broker.port, (SILENT_HEARTBEATS + 2) * HEARTBEAT if dead else chance.uniform(0.05, longest))
                if not fleet.progress(f"after cut {number}"):
                    break
            fleet.finish()
        finally:
            fleet.close()
    return fleet.findings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--longest", type=float, default=3.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    print(f"seed {options.seed}", flush=True)
    findings = run(options.rounds, options.longest, options.seed)
    print(f"{options.rounds} cuts: {findings}")
    for text in findings.errors[:10]:
        print("WRONG:", text)
    sys.exit(bool(findings.errors) or not findings.counts["S"])


if __name__ == "__main__":
    main()
