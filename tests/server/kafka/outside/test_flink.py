"""A Flink job with an exactly-once sink, through changes of the leader and crashes of its own."""

from contextlib import closing
from pathlib import Path

import pytest

from openmessaging.testing.servers import LocalCluster
from tests.server.kafka.outside import topics
from tests.server.kafka.outside.failover import Flow
from tests.server.kafka.outside.programs import LOGGER, JavaApplication, program

pytestmark = [pytest.mark.soak, pytest.mark.system("java"), pytest.mark.timeout(1800)]


class Flink(JavaApplication):
    """A mini-cluster, which starts from the newest checkpoint."""

    name = "flink"
    artifacts = (
        *LOGGER,
        "org.apache.flink:flink-clients:2.2.1",
        "org.apache.flink:flink-connector-base:2.2.1",
        "org.apache.flink:flink-connector-kafka:5.0.0-2.2",
    )

    def launch(self) -> None:
        program("javac")
        job, checkpoints = Path(__file__).with_name("FlinkCopy.java"), self.folder / "checkpoints"
        complete = sorted(checkpoints.glob("*/chk-*/_metadata"), key=lambda file: int(file.parent.name[4:]))
        places = [path.as_uri() for path in (checkpoints, *complete[-1:])]
        self.spawn(self.java(str(job), self.bootstrap, *places, options=[f"-Djava.io.tmpdir={self.folder}"]))


def test_each_record_is_copied_once(cluster: LocalCluster, tmp_path: Path) -> None:
    topics.create(cluster.bootstrap_servers, "input", "output")
    producer = topics.idempotent_producer(cluster.bootstrap_servers)

    def send(number: int) -> None:
        producer.produce("input", str(number), partition=number % topics.PARTITIONS)
        producer.poll(0)

    def crash_too(kill: int) -> None:
        """Leave transactions that another process must end at another leader."""
        if kill % 2 == 0:
            flink.restart()

    with (
        Flink(tmp_path, cluster.bootstrap_servers) as flink,
        closing(Flow(cluster, flink, send, lambda value: [int(value)])) as flow,
    ):
        flow.kill_leaders(crash_too)
        assert flow.doubled() == []
