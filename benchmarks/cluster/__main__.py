"""Three nodes on this machine, beside one node, NATS JetStream and a RabbitMQ quorum queue. All sync. Linux only.

python -m benchmarks.cluster [PART ...] [options]

sends      lone sends and batches: rate, latency, and the servers' CPU time and disk writes
disk       three bare write-and-sync loops against one: what sharing the disk costs
failover   time from SIGKILL of the leader until a send is confirmed
large      a long log: opening it, and an empty follower's catch-up under load; writing it first takes some minutes
changes    how long sends pause for a transfer of leadership, an added node and a removed one
"""

from __future__ import annotations

import argparse
import os

from benchmarks.cluster import comparison, disk, operations
from benchmarks.common import run

PARTS = {
    "sends": comparison.sends,
    "disk": disk.disk,
    "failover": comparison.failover,
    "large": operations.large,
    "changes": operations.changes,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--systems", nargs="+", choices=comparison.SYSTEMS, default=list(comparison.SYSTEMS))
    parser.add_argument("--turns", type=int, default=3, help="repetitions of each measurement")
    parser.add_argument("--seconds", type=float, default=2.0, help="length of a turn of sends")
    parser.add_argument("--sizes", type=int, nargs="+", default=[128, 1024], help="bytes of a body")
    parser.add_argument("--batches", type=int, nargs="+", default=[1, 64, 500], help="messages of a send")
    parser.add_argument("--messages", type=int, default=10_000_000, help="messages of the long log")
    parser.add_argument("--per-entry", type=int, default=1, help="messages of each entry there; more fill it sooner")
    parser.add_argument("--folder", type=os.path.abspath, help="a directory on the disk to be measured")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    for part in options.parts or PARTS:
        print(f"\n== {part}", flush=True)
        run(PARTS[part](options))


if __name__ == "__main__":
    main()
