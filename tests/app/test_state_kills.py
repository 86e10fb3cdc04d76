"""A counter per key is exact on `oms serve` while two workers compete and are killed."""

import os
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from openmessaging import blocking
from openmessaging.testing.servers import OmsServer
from openmessaging.testing.servers.oms import child_environment
from tests.waiting import PATIENCE, until

KEYS = 12
BACKLOG = 100
WORKER = """
import asyncio, os, sys
import openmessaging as oms

app = oms.App(sys.argv[1])
retry = oms.Backoff(0.01, maximum=0.01, max_delivery=1000)

@app.listener("in", order="key", state="counts", sends_to="out", concurrency=4, invisible_time=1, retry=retry)
async def count(number: int, state: oms.jobs.KeyState[int]) -> dict:
    before = state.get(0)
    await asyncio.sleep(number % 3 / 1000)
    state.put(before + 1)
    return {"number": number, "count": before + 1, "pid": os.getpid()}

app.run()
"""


class Run:
    """Two workers with a backlog, and the results that they have committed."""

    def __init__(self, server, mq, seed):
        self.server, self.mq = server, mq
        self.random = random.Random(seed)
        self.keys = []
        """The key of each message, by its number."""
        self.results = []
        self.by_worker = Counter()
        self.workers = []
        for queue in ("in", "out"):
            mq.resource_manager().create_queue(queue, retention="keep")

    def start_worker(self):
        command = [sys.executable, "-c", WORKER, self.server.url]
        self.workers.append(subprocess.Popen(command, env=child_environment()))

    def kill(self, *workers):
        for worker in workers:
            worker.kill()
            self.workers.remove(worker)
        assert [worker.wait() for worker in workers] == [-signal.SIGKILL] * len(workers)

    def read(self):
        for message in self.mq.resource_manager().browse("out", start=f"offset:{len(self.results)}"):
            self.results.append(result := message.json())
            self.by_worker[result["pid"]] += 1
        return len(self.results)

    def feed(self):
        if len(self.keys) < self.read() + BACKLOG // 2:
            with self.mq.create_producer() as producer:
                keys = [f"k{self.random.randrange(KEYS)}" for _ in range(BACKLOG)]
                numbered = enumerate(keys, len(self.keys))
                producer.send([producer.create_message("in", number, key=key) for number, key in numbered])
                self.keys += keys

    def let_work(self, workers, results):
        """Keep up the backlog until each of some workers has committed that many more results."""
        self.read()
        before = self.by_worker.copy()
        until(lambda: self.feed() or min(self.by_worker[each.pid] - before[each.pid] for each in workers) >= results)

    def kill_one(self):
        self.kill(self.random.choice(self.workers))
        self.start_worker()

    def kill_both(self):
        self.kill(*self.workers)
        self.start_worker()
        self.start_worker()

    def freeze_one(self):
        """Stop a worker until the other has counted its messages too. It then commits with leases that have ended."""
        frozen = self.random.choice(self.workers)
        os.kill(frozen.pid, signal.SIGSTOP)
        until(self.read, lambda count: count >= len(self.keys))
        os.kill(frozen.pid, signal.SIGCONT)

    def kill_server(self):
        self.server.restart()

    def check(self):
        def unsettled():
            group = self.mq.resource_manager().describe_group("in", "default")
            return group.lag + group.in_flight

        until(self.read, lambda count: count >= len(self.keys))
        until(unsettled, lambda count: not count)
        self.read()
        true_counts, expected = Counter(), []
        for number, key in enumerate(self.keys):
            true_counts[key] += 1
            expected.append((number, true_counts[key]))
        assert sorted((each["number"], each["count"]) for each in self.results) == expected
        assert {each.key: each.json() for each in self.mq.table("counts")} == true_counts


def count_through(faults, folder, seed):
    with ExitStack() as stack:
        server = stack.enter_context(OmsServer(folder))
        mq = stack.enter_context(blocking.connect(server.url, {"OPERATION_TIMEOUT": int(PATIENCE * 1000)}))
        run = Run(server, mq, seed)
        stack.callback(lambda: run.kill(*run.workers))
        run.start_worker()
        run.start_worker()
        for fault in faults:
            run.let_work(run.workers, run.random.randrange(5, 40))
            fault(run)
        run.let_work(run.workers, 5)
        run.check()


@pytest.mark.slow
def test_a_counter_is_exact_through_kills(tmp_path):
    count_through([Run.kill_one, Run.freeze_one, Run.kill_one, Run.kill_both], tmp_path, seed=0)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_a_counter_is_exact_through_many_kills_of_workers_and_the_server(tmp_path, seed):
    faults = [Run.kill_one] * 25 + [Run.kill_both, Run.freeze_one, Run.kill_server] * 5
    random.Random(seed).shuffle(faults)
    count_through(faults, tmp_path, seed)
