"""The benchmark's driver for AMQP 1.0, and its Artemis."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from openmessaging.benchmark import DriverFile, Workload
from openmessaging.benchmark.servers import SERVERS
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Server
from tests.benchmark.drivers.runs import BACKLOG, PLAIN, SPREAD, balanced, by_url, in_order, measure, written

pytest.importorskip("proton")

FILE = """
name: Artemis
driverClass: io.openmessaging.benchmark.driver.artemis.ArtemisBenchmarkDriver
brokerAddress: {address}
"""


@pytest.mark.parametrize("address", ["", "vm://0", "tcp://127.0.0.1:1?sslEnabled=true", "tcp://127.0.0.1:port"])
def test_a_bad_address_is_refused_with_its_key(address: str, tmp_path: Path) -> None:
    with pytest.raises(OMSRuntimeException, match="brokerAddress: "):
        written(tmp_path, FILE.format(address=address)).create()


def test_a_broker_that_is_not_there_is_named(unused_port: int, tmp_path: Path) -> None:
    (problem,) = measure(PLAIN, DriverFile("a", "amqp", {"url": f"amqp://127.0.0.1:{unused_port}"}), tmp_path).problems
    assert f"127.0.0.1:{unused_port}" in problem


@pytest.mark.parametrize(("client", "workload"), [("amqp", SPREAD), ("amqp", BACKLOG), ("api", SPREAD)])
def test_counts_balance(artemis_server: Server, client: str, workload: Workload, tmp_path: Path) -> None:
    result = balanced(workload, by_url(artemis_server, client), tmp_path)
    assert client == "api" or in_order(result)


def test_a_file_of_the_java_benchmark_runs_on_two_workers(artemis_server: Server, tmp_path: Path) -> None:
    driver = written(tmp_path, FILE.format(address=f"tcp://127.0.0.1:{artemis_server.port}"))
    result = balanced(replace(PLAIN, message_size=200_000, producer_rate=20), driver, tmp_path, workers=2)
    assert result.durability.settings["journal-sync-non-transactional"] == "true"


def test_a_topic_that_stores_nothing_is_named(artemis_server: Server, tmp_path: Path) -> None:
    result = balanced(replace(PLAIN, subscriptions_per_topic=0), by_url(artemis_server, "amqp"), tmp_path)
    assert any("stores nothing" in each for each in result.warnings)


@pytest.mark.parametrize("client", ["amqp", "api"])
def test_it_connects_on_the_event_loop_of_the_command(artemis_server: Server, client: str) -> None:
    async def connect() -> None:
        driver = by_url(artemis_server, client).create()
        try:
            await driver.open()
        finally:
            await driver.close()

    pytest.importorskip("uvloop").run(connect())


@pytest.mark.soak
@pytest.mark.system("artemis")
@pytest.mark.parametrize("synced", [True, False])
def test_the_server_has_the_durability_that_it_states(synced: bool, tmp_path: Path) -> None:
    with SERVERS["artemis"](tmp_path, synced) as server:
        told = balanced(PLAIN, by_url(server, "amqp"), tmp_path).durability
        assert told.settings["journal-sync-non-transactional"] == str(synced).lower()
        balanced(PLAIN, by_url(server, "api"), tmp_path)
        assert server.versions().keys() == {"artemis", "java"}
