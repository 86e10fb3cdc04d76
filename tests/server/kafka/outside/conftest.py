"""The servers that other people's Kafka clients and suites run against."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from openmessaging.testing.servers import LocalCluster, OmsServer


@pytest.fixture(scope="module")
def bootstrap() -> Iterator[str]:
    """The address of a server on which a topic made on first use has four partitions."""
    with OmsServer(kafka=True, environment={"OMS_SERVE_STORE_PARTITIONS": "4"}) as server:
        yield server.bootstrap_servers


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster(3, tmp_path / "cluster", kafka=True) as nodes:
        yield nodes
