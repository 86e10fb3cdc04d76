"""Kafka itself, as it is started for tests."""

import time

import pytest

from openmessaging.testing.servers.kafka import Kafka


@pytest.mark.soak
@pytest.mark.system("kafka")
def test_it_keeps_what_it_has_when_it_is_killed() -> None:
    admin = pytest.importorskip("confluent_kafka.admin")
    with Kafka() as server:
        client = admin.AdminClient({"bootstrap.servers": f"127.0.0.1:{server.port}"})
        assert client.create_topics([admin.NewTopic("kept", 1, 1)])["kept"].result(20) is None
        server.kill()
        began = time.monotonic()
        server.start()
        assert "kept" in client.list_topics(timeout=20).topics
        assert time.monotonic() - began < 60
        assert server.url == f"oms:kafka://127.0.0.1:{server.port}/local"
    assert server.processes == []
