"""Kafka Connect in distributed mode, with Debezium on PostgreSQL, through changes of the leader."""

import json
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from openmessaging.testing.servers import LocalCluster
from openmessaging.testing.servers.server import listens
from tests.connectors.databases.servers import Postgres
from tests.server.kafka.outside import topics
from tests.server.kafka.outside.failover import Flow
from tests.server.kafka.outside.programs import KAFKA_VERSION, LOGGER, JavaApplication

pytestmark = [pytest.mark.soak, pytest.mark.system("java"), pytest.mark.timeout(1800)]
WORKER = {
    "group.id": "connect",
    "config.storage.topic": "connect-configs",
    "offset.storage.topic": "connect-offsets",
    "status.storage.topic": "connect-status",
    "key.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": "false",
    "offset.flush.interval.ms": 1000,
    "plugin.discovery": "service_load",
}
CONNECTOR = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "database.hostname": "127.0.0.1",
    "database.user": "postgres",
    "database.dbname": "postgres",
    "poll.interval.ms": 20,
    "topic.prefix": "shop",
    "transforms": "rename",
    "transforms.rename.type": "org.apache.kafka.connect.transforms.RegexRouter",
    "transforms.rename.regex": "shop.public.numbers",
    "transforms.rename.replacement": "output",
}


class Connect(JavaApplication):
    name = "connect"
    artifacts = (
        *LOGGER,
        f"org.apache.kafka:connect-runtime:{KAFKA_VERSION}",
        "io.debezium:debezium-connector-postgres:3.7.1.Final:tar.gz:plugin",
    )

    def __init__(self, folder: Path, bootstrap: str, exactly_once: str) -> None:
        super().__init__(folder, bootstrap)
        self._settings = {**WORKER, "listeners": self.url, "exactly.once.source.support": exactly_once}

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @classmethod
    def class_path(cls) -> list[str]:
        return [*super().class_path(), f"{cls.fetched()}/debezium-connector-postgres/*"]

    def launch(self) -> None:
        self.spawn(self.java("org.apache.kafka.connect.cli.ConnectDistributed", self.properties(self._settings)))

    def answers(self) -> bool:
        return listens(self.port) and self.ask("GET", "health").is_success

    def ask(self, method: str, path: str, body: object = None) -> httpx.Response:
        return httpx.request(method, f"{self.url}/{path}", json=body, timeout=topics.PATIENCE, trust_env=False)

    def check(self) -> None:
        status = self.ask("GET", "connectors/numbers/status").text
        assert '"FAILED"' not in status, status


@pytest.mark.parametrize("exactly_once", ["disabled", "enabled"])
def test_every_row_arrives(cluster: LocalCluster, tmp_path: Path, exactly_once: str) -> None:
    import psycopg2

    topics.create(cluster.bootstrap_servers, "output")
    with (
        Postgres() as postgres,
        closing(psycopg2.connect(postgres.url)) as database,
        Connect(tmp_path, cluster.bootstrap_servers, exactly_once) as connect,
    ):
        database.autocommit = True
        database.cursor().execute("CREATE TABLE numbers (n integer PRIMARY KEY)")
        created = connect.ask("PUT", "connectors/numbers/config", {**CONNECTOR, "database.port": postgres.port})
        assert created.is_success, created.text

        def insert(number: int) -> None:
            database.cursor().execute("INSERT INTO numbers VALUES (%s)", [number])

        with closing(Flow(cluster, connect, insert, lambda value: [json.loads(value)["after"]["n"]])) as flow:
            flow.kill_leaders()
            doubled = flow.doubled()
    if exactly_once == "enabled":
        assert doubled == []
