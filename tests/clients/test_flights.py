"""The flights are sent from Go, filtered in C++ and summed in Python, and each process is killed once."""

import itertools
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from openmessaging import blocking
from openmessaging.chaos.proxy import Proxy
from openmessaging.demo.data import read
from openmessaging.testing.servers import OmsServer
from tests.clients.programs import program
from tests.waiting import until

PART_BYTES = 600_000
"""Less than a process needs for all flights, and more than for its first lists."""


@contextmanager
def running(command: list[str], url: str, arguments: list[str]) -> Iterator[subprocess.Popen]:
    with subprocess.Popen([*command, url, *arguments], stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def kill_midway(server: OmsServer, command: list[str], arguments: list[str]) -> None:
    """Kill a process whose connection has ended in the middle of its work, so that it cannot finish first."""
    limits = itertools.chain([PART_BYTES], itertools.repeat(1))
    with Proxy("127.0.0.1", server.port) as proxy:
        proxy.byte_limit = lambda: next(limits)
        with running(command, f"oms://127.0.0.1:{proxy.port}", arguments) as process:
            until(lambda: proxy.cut_at_limit or process.poll() is not None)
            assert process.poll() is None


def test_the_sums_equal_those_of_the_file(tmp_path: Path) -> None:
    flights = read(None)
    late = {line: flight for line, flight in enumerate(flights) if flight.delay > 0}
    file = tmp_path / "flights.json"
    file.write_bytes(msgspec.json.encode(flights))
    sender = [program("go", "flights-send")], [str(file), "flights"]
    filterer = [program("cpp", "flights-filter")], ["flights", "late"]
    summer = [sys.executable, str(Path(__file__).with_name("flights_sum.py"))], ["late", "sums"]

    with OmsServer() as server, blocking.connect(server.url) as mq:
        resources = mq.resource_manager()
        for queue, partitions in (("flights", 4), ("late", 4), ("sums", 1)):
            resources.create_queue(queue, partitions, retention="keep")

        def stored(queue: str) -> int:
            return sum(end for _, end in resources.describe_queue(queue).offsets)

        def sums() -> list[dict]:
            return [json.loads(each.data) for each in resources.browse("sums")]

        kill_midway(server, *sender)
        assert 0 < stored("flights") < len(flights)
        with running(sender[0], server.url, sender[1]) as process:
            assert process.wait() == 0
        assert stored("flights") == len(flights)

        kill_midway(server, *filterer)
        assert 0 < stored("late") < len(late)
        with running(filterer[0], server.url, filterer[1]) as process:
            until(lambda: resources.describe_group("flights", "filter").lag == 0)
            process.terminate()
            assert process.wait() == 0

        kill_midway(server, *summer)
        assert 0 < sum(len(each["lines"]) for each in sums()) < len(late)
        with running(summer[0], server.url, summer[1]):
            until(lambda: resources.describe_group("late", "sum").lag == 0)
        parts = sums()

    assert sorted(line for each in parts for line in each["lines"]) == list(late)
    wanted = Counter()
    for flight in late.values():
        wanted[flight.origin] += flight.delay
    assert sum((Counter(each["delays"]) for each in parts), Counter()) == wanted
