import pytest
import redis

from tests.drivers.redis.jobs.servers import OneNodeCluster


@pytest.fixture(scope="module")
def small_cluster(redis_server):
    with OneNodeCluster() as server:
        yield server


@pytest.fixture
def client(server):
    with redis.Redis(port=server.port) as client:
        client.flushall()
        yield client
