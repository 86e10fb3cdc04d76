"""Time to import the package, to print `oms --help`, and until `oms serve` is ready, beyond bare Python.

python -m benchmarks.startup [--times 15]

The bytecode is that of an installed package: made before the first run, whatever the environment says of writing it.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.common import folder
from openmessaging.testing.servers import OmsServer

COMMANDS = {
    "bare python": ["-c", "pass"],
    "import openmessaging": ["-c", "import openmessaging"],
    "import openmessaging, connect named": ["-c", "import openmessaging; openmessaging.connect"],
    "import openmessaging.blocking": ["-c", "import openmessaging.blocking"],
    "oms --help": ["-m", "openmessaging.cli", "--help"],
}

SERVERS = {"oms serve, ready": False, "oms serve with HTTP, ready": True}
"""Each with whether it serves HTTP."""


def ready(http: bool) -> float:
    """Until a server of a new store says where it listens, ms."""
    with folder(None) as path:
        server = OmsServer(Path(path), http=http)
        server.outlives = True  # no watchdog starts beside it
        try:
            start = time.perf_counter()
            server.begin()
            while not server.answers():  # `wait` looks only every 50 ms
                if server.process.poll() is not None:
                    sys.exit(f"the server did not start: {server.log_tail()}")
                time.sleep(0.0005)
            return (time.perf_counter() - start) * 1000
        finally:
            server.stop()


def once(arguments: list[str]) -> float:
    start = time.perf_counter()
    subprocess.run([sys.executable, *arguments], check=True, stdout=subprocess.DEVNULL)
    return (time.perf_counter() - start) * 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=15)
    options = parser.parse_args()
    runs: dict[str, list[float]] = {name: [] for name in (*COMMANDS, *SERVERS)}
    with tempfile.TemporaryDirectory(prefix="oms-bytecode-") as bytecode:
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        os.environ["PYTHONPYCACHEPREFIX"] = bytecode
        for number in range(options.times + 1):
            for name in runs:
                taken = once(COMMANDS[name]) if name in COMMANDS else ready(SERVERS[name])
                if number:
                    runs[name].append(taken)
    bare = statistics.median(runs["bare python"])
    for name, times in runs.items():
        middle = statistics.median(times)
        print(f"{name:36} {middle:7.1f} ms, {middle - bare:+7.1f} beyond bare Python (least {min(times):.1f})")


if __name__ == "__main__":
    main()
