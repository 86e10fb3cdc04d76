"""Kafka itself, as it is started for tests."""

import pytest

from openmessaging.testing.servers.kafka import Kafka
from tests.waiting import PATIENCE


@pytest.mark.soak
@pytest.mark.system("kafka")
def test_it_keeps_what_it_has_when_it_is_killed() -> None:
    admin = pytest.importorskip("confluent_kafka.admin")
    with Kafka() as server:
        client = admin.AdminClient({"bootstrap.servers": f"127.0.0.1:{server.port}"})
        assert client.create_topics([admin.NewTopic("kept", 1, 1)])["kept"].result(PATIENCE) is None
        server.kill()
        server.start()
        assert "kept" in client.list_topics(timeout=PATIENCE).topics
        assert server.url == f"oms:kafka://127.0.0.1:{server.port}/local"
    assert server.processes == []
