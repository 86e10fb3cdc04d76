from collections.abc import Iterator

import pytest

from tests.server.cluster.nodes import Nodes
from tests.waiting import PATIENCE


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("cluster")) as made:
        made.timing.election_wait = PATIENCE
        made.start("abc")
        yield made


@pytest.fixture
def leader(nodes):
    return nodes.running[nodes.leader()]


@pytest.fixture
def follower(nodes):
    return nodes.running[nodes.follower()]
