import pytest
import redis

from tests.drivers.redis.jobs.servers import OneNodeCluster
from tests.drivers.redis.jobs.tables import Jobs


@pytest.fixture(scope="module")
def small_cluster(redis_server):
    with OneNodeCluster() as server:
        yield server


@pytest.fixture
def client(server):
    with redis.Redis(port=server.port) as client:
        client.flushall()
        yield client


@pytest.fixture
def jobs(server, client, queue):
    return Jobs(server.url, queue)
