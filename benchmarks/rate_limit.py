"""Four workers that share a rate limit, of which one is killed: `python -m benchmarks.rate_limit`.

Each worker is a process with an app's listener and default settings. It notes when each call begins. Halfway, one
worker gets SIGKILL. The bar: 45 to 55 calls a second over the whole time, with a limit of 50.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import openmessaging as oms
from openmessaging import blocking
from openmessaging.testing.servers import OmsServer

WORKERS, RATE = 4, 50
LOW, HIGH = 45, 55


def work(url: str, log: str) -> None:
    """Run one worker until it is ended."""
    app = oms.App(url)
    notes = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    @app.listener("jobs", group="workers", rate_limit=RATE)
    async def job(_number: int) -> None:
        os.write(notes, f"{time.time()}\n".encode())

    app.run_sync()


def calls(log: Path) -> list[float]:
    """When a worker's calls began."""
    return [float(line) for line in log.read_text().split()] if log.exists() else []


def measure(url: str, folder: Path, seconds: int) -> bool:
    """Print the rates; return whether the bar is held."""
    logs = [folder / f"worker-{number}" for number in range(WORKERS)]
    with blocking.connect(url) as mq, mq.create_producer() as producer:
        producer.send([producer.create_message("jobs", b"1") for _ in range(RATE * (seconds + 120))])
    command = [sys.executable, "-m", "benchmarks.rate_limit", "--url", url, "--worker"]
    workers = [subprocess.Popen([*command, str(log)]) for log in logs]
    try:
        while not all(map(calls, logs)):
            if any(worker.poll() is not None for worker in workers):
                sys.exit("a worker did not start")
            time.sleep(0.1)
        begun = time.time()
        time.sleep(seconds / 2)
        workers[0].kill()
        time.sleep(begun + seconds - time.time())
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
    times = [[at - begun for at in calls(log) if 0 <= at - begun < seconds] for log in logs]
    counts = Counter(int(at) for each in times for at in each)
    rates = [counts[second] for second in range(seconds)]
    print(f"{sum(rates) / seconds:.1f} calls a second over {seconds} s; single seconds {min(rates)} to {max(rates)}")
    print("by worker before the kill:", *(sum(at < seconds / 2 for at in each) for each in times))
    print("by worker after it:", *(sum(at >= seconds / 2 for at in each) for each in times))
    return LOW <= sum(rates) / seconds <= HIGH


def main() -> int:
    """The exit code: 1 if the bar is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", help="a system without a queue `jobs`; by default an `oms serve` is started")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--worker", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        work(options.url, options.worker)
        return 0
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        url = options.url or stack.enter_context(OmsServer(folder / "server")).url
        return 0 if measure(url, folder, options.seconds) else 1


if __name__ == "__main__":
    sys.exit(main())
