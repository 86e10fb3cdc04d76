"""Workers of an app with schedules, as processes of today's code or of a release."""

import json
import subprocess
import sys
import time
from itertools import pairwise
from pathlib import Path

from tests.released import ROOT, environment
from tests.waiting import PATIENCE, until

APP = """
import asyncio, json, os, time
import openmessaging as oms

app = oms.App(os.environ["URL"], json.loads(os.environ["ATTRIBUTES"]), title="clock")
every = float(os.environ["EVERY"])

def note(file, *words):
    with open(file, "a") as lines:
        lines.write(" ".join(map(str, words)) + "\\n")

@app.task
async def job() -> None:
    pass

@app.cron(every=every)
async def tick(message: oms.ReceivedMessage) -> None:
    note("ticks", message.properties["schedule.time"], message.offset)

if os.environ["SKIPPING"]:
    @app.cron(every=every, skip_if_running=True)
    async def slow() -> None:
        began = time.time_ns()
        await asyncio.sleep(2 * every)
        note("slow", began, time.time_ns())
"""


class Fleet:
    """The workers of one test. `every` is the interval of their cron functions, in seconds."""

    def __init__(self, folder: Path, every: float, *, skipping: bool = False) -> None:
        self._folder = folder
        self._every = every
        self._variables = {"EVERY": str(every), "SKIPPING": "1" if skipping else ""}
        self._workers: list[subprocess.Popen] = []
        (folder / "clock.py").write_text(APP)

    def start(self, url: str, sources: Path = ROOT, attributes: dict | None = None) -> subprocess.Popen:
        """Start a worker, and wait until it runs."""
        log = self._folder / f"worker-{len(self._workers)}.log"
        command = [sys.executable, "-m", "openmessaging.cli", "run", "clock:app"]
        variables = environment(sources) | self._variables | {"URL": url, "ATTRIBUTES": json.dumps(attributes or {})}
        with log.open("w") as output:
            worker = subprocess.Popen(command, cwd=self._folder, env=variables, stdout=output, stderr=output)
        self._workers.append(worker)

        until(log.read_text, lambda text: "clock runs on" in text or worker.poll() is not None)
        assert worker.poll() is None, log.read_text()
        return worker

    def noted(self, file: str) -> list[tuple[int, ...]]:
        """Return the distinct lines that the workers wrote. So a message that was delivered again counts once."""
        path = self._folder / file
        lines = path.read_text().splitlines() if path.exists() else []
        return sorted({tuple(map(int, line.split())) for line in lines})

    def wait_for_ticks(self, count: int) -> None:
        """Wait for ticks that are due from now on."""
        now_ms = time.time() * 1000
        until(lambda: sum(due_ms > now_ms for due_ms, _ in self.noted("ticks")) >= count)

    def assert_each_tick_once(self) -> None:
        """Wait until no tick is missing, as that of a killed worker is for a while, and check that none is doubled."""

        def gaps() -> set[int]:
            return {later - earlier for (earlier, _), (later, _) in pairwise(self.noted("ticks"))}

        interval_ms = round(self._every * 1000)
        assert until(gaps, lambda found: max(found) <= interval_ms, seconds=2 * PATIENCE) == {interval_ms}

    def assert_no_overlap(self) -> None:
        """Wait for more runs of the function with `skip_if_running`, and check all of them."""
        before = len(self.noted("slow"))
        runs = until(lambda: self.noted("slow"), lambda found: len(found) >= before + 5)
        assert all(ended <= began for (_, ended), (began, _) in pairwise(runs))

    def close(self) -> None:
        """Kill the workers, and print their logs, which pytest shows for a failed test."""
        for worker in self._workers:
            worker.kill()
            worker.wait()

        for log in sorted(self._folder.glob("worker-*.log")):
            print(log.name, log.read_text())
