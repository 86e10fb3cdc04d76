"""The benchmark's cluster of `oms serve`."""

from pathlib import Path

import pytest

from openmessaging.benchmark.servers import SERVERS
from tests.benchmark.drivers.runs import SPREAD, balanced, by_url


@pytest.mark.slow
def test_it_always_syncs_and_its_nodes_end(tmp_path: Path) -> None:
    with SERVERS["oms-cluster"](tmp_path, False) as server:
        processes = server.all_processes
        result = balanced(SPREAD, by_url(server, "api"), tmp_path, server=server)
    assert result.durability.level == ("always", 3, 2)
    assert [each.poll() is not None for each in processes] == [True] * 3
