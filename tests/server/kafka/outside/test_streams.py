"""Kafka Streams' own smoke test: a driver feeds aggregations, windows and joins, and checks their results."""

from pathlib import Path

import pytest

from tests.server.kafka.outside import topics
from tests.server.kafka.outside.programs import KAFKA_VERSION, LOGGER, JavaApplication, run

pytestmark = [pytest.mark.soak, pytest.mark.system("java"), pytest.mark.timeout(1800)]
TOPICS = "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg fk"


class Streams(JavaApplication):
    name = "streams"
    artifacts = (
        *LOGGER,
        f"org.apache.kafka:kafka-streams:{KAFKA_VERSION}",
        f"org.apache.kafka:kafka-streams:{KAFKA_VERSION}:jar:test",
        f"org.apache.kafka:kafka-clients:{KAFKA_VERSION}:jar:test",
    )

    def __init__(self, folder: Path, bootstrap: str) -> None:
        super().__init__(folder, bootstrap)
        file = self.properties({"processing.guarantee": "exactly_once_v2"})
        options = [f"-Djava.io.tmpdir={folder}", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        self.command = self.java("org.apache.kafka.streams.tests.StreamsSmokeTest", file, options=options)

    def launch(self) -> None:
        self.spawn([*self.command, "process"])


def test_smoke_test_exactly_once(bootstrap: str, tmp_path: Path) -> None:
    topics.create(bootstrap, *TOPICS.split())
    with Streams(tmp_path, bootstrap) as streams:
        told = run(*streams.command, "run", seconds=900)
        assert {"ALL-RECORDS-DELIVERED", "SUCCESS"} <= set(told.splitlines()), told[-4000:] + streams.log_tail()
