"""A window of Quix Streams with exactly-once processing, through changes of the leader."""

import json
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import pytest

from openmessaging.testing.servers import LocalCluster
from tests.server.kafka.outside import topics
from tests.server.kafka.outside.failover import Flow
from tests.server.kafka.outside.programs import Application, python_with

pytestmark = [pytest.mark.soak, pytest.mark.system("quix"), pytest.mark.timeout(1800)]
KEYS, WINDOW_MS = 7, 100


class Quix(Application):
    name = "quix"

    def launch(self) -> None:
        python = python_with(self.folder, "quixstreams==3.28.1")
        self.spawn([str(python), str(Path(__file__).with_name("quix_window.py")), self.bootstrap, str(WINDOW_MS)])


def test_each_window_is_whole_and_comes_once(cluster: LocalCluster, tmp_path: Path) -> None:
    topics.create(cluster.bootstrap_servers, "input", "output")
    producer, start = topics.idempotent_producer(cluster.bootstrap_servers), int(time.time()) * 1000

    def send(number: int) -> None:
        producer.produce("input", str(number), str(number % KEYS), timestamp=start + number)
        producer.poll(0)

    def numbers(value: bytes) -> list[int]:
        return json.loads(value)["value"]

    with Quix(tmp_path, cluster.bootstrap_servers) as quix, closing(Flow(cluster, quix, send, numbers)) as flow:
        flow.kill_leaders()
        for key in range(KEYS):  # a later record closes its key's last window
            send(flow.sent + WINDOW_MS + key)
        results = sorted(map(numbers, flow.results()))
    expected = defaultdict(list)
    for number in range(flow.sent):
        expected[number % KEYS, number // WINDOW_MS].append(number)
    assert results == sorted(expected.values())
