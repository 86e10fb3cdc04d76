"""The benchmark's driver for MQTT, and its Mosquitto."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from openmessaging.benchmark import DriverFile, Workload
from openmessaging.benchmark.servers import SERVERS, BenchServer
from openmessaging.model.errors import OMSRuntimeException
from tests.benchmark.drivers.runs import BACKLOG, PLAIN, SPREAD, balanced, by_url, in_order, measure, written

FILE = """
name: MQTT
driverClass: io.openmessaging.benchmark.driver.mqtt5.MqttBenchmarkDriver
client:
  serverUri: tcp://127.0.0.1:{port}
  username:
  password:
  topicPrefix: some/where
  qos: {qos}
consumer:
  cleanSession: false
  sessionExpiryIntervalSeconds: 60
  receiveMaximum: 8
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, mosquitto_server: object) -> Iterator[BenchServer]:
    """The benchmark's own Mosquitto. That for tests is asked for because it skips where none is installed."""
    with SERVERS["mosquitto"](tmp_path_factory.mktemp("mosquitto"), True) as started:
        yield started


def driver_with(**keys: Any) -> DriverFile:
    return DriverFile("mqtt", "mqtt", keys)


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({}, "client.serverUri"),
        ({"client": {"serverUri": "ws://127.0.0.1:1"}}, "client.serverUri"),
        ({"client": {"qos": "3"}}, "client.qos"),
        ({"client": {"topicPrefix": "a/#"}}, "client.topicPrefix"),
        ({"consumer": {"receiveMaximum": "0"}}, "consumer.receiveMaximum"),
        ({"url": "mqtt://127.0.0.1:1", "client": {"password": "a"}}, "client.password"),
    ],
)
def test_a_bad_value_is_refused_with_its_key(keys: dict[str, Any], named: str) -> None:
    with pytest.raises(OMSRuntimeException, match=f"{named}: "):
        driver_with(**keys).create()


@pytest.mark.parametrize(("qos", "quorum"), [(0, 0), (1, None)])
def test_a_file_tells_only_whether_sends_are_acknowledged(qos: int, quorum: int | None, tmp_path: Path) -> None:
    driver = written(tmp_path, FILE.format(port=1, qos=qos)).create()
    assert (driver.durability.level, driver.warnings) == (("unknown", None, quorum), [])


def test_a_broker_that_is_not_there_is_named(unused_port: int, tmp_path: Path) -> None:
    (problem,) = measure(PLAIN, driver_with(url=f"mqtt://127.0.0.1:{unused_port}"), tmp_path).problems
    assert f"127.0.0.1:{unused_port}" in problem
    assert "refused" in problem


@pytest.mark.parametrize(("client", "workload"), [("mqtt", SPREAD), ("mqtt", BACKLOG), ("api", SPREAD)])
def test_counts_balance(server: BenchServer, client: str, workload: Workload, tmp_path: Path) -> None:
    result = balanced(workload, by_url(server, client), tmp_path, server=server)
    assert in_order(result)
    assert sum("no partitions" in each for each in result.warnings) == 1
    assert result.durability.level == ("later", 1, 1)
    assert result.details
    assert "mosquitto" in result.details.versions


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_a_file_of_the_java_benchmark_runs(server: BenchServer, qos: int, tmp_path: Path) -> None:
    driver = written(tmp_path, FILE.format(port=server.port, qos=qos))
    workload = replace(PLAIN, message_size=100_000, key_distributor="RANDOM_NANO")
    result = balanced(workload, driver, tmp_path, workers=2)
    assert sum("no keys" in each for each in result.warnings) == 1


def test_the_end_of_the_broker_fails_sends_and_consumers(mosquitto_server: object, tmp_path: Path) -> None:
    async def run(server: BenchServer) -> None:
        driver = by_url(server, "mqtt").create()
        send, deliveries = await driver.create_producer("t"), await driver.create_consumer("t", "s")
        server.kill()
        for call in (send([b"a"], None), anext(deliveries), send([b"b"], None)):
            with pytest.raises(ConnectionError):
                await call
        await driver.close()

    with SERVERS["mosquitto"](tmp_path, True) as server:
        asyncio.run(run(server))
