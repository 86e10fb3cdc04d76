"""The benchmark's driver and server for RocketMQ."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from openmessaging.benchmark import DriverFile
from openmessaging.benchmark.servers import SERVERS
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Rocketmq
from openmessaging.testing.servers.rocketmq.requests import ask
from tests.benchmark.drivers.runs import BACKLOG, PLAIN, SPREAD, balanced, by_url, measure, written

FILE = """
name: RocketMQ
driverClass: io.openmessaging.benchmark.driver.rocketmq.RocketMQBenchmarkDriver
clusterName: DefaultCluster
namesrvAddr: 127.0.0.1:{names_port}
grpcEndpoint: {proxy}
vipChannelEnabled: false
batchCQ: true
enableBackpressure: true
backpressureConcurrency: 4
accessKey:
secretKey:
"""
_GROUPS = 201


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({}, "namesrvAddr"),
        ({"namesrvAddr": "127.0.0.1:1", "backpressureConcurrency": "0"}, "backpressureConcurrency"),
        ({"namesrvAddr": "127.0.0.1:1", "grpcEndpoint": "127.0.0.1:port"}, "grpcEndpoint"),
        ({"url": "rocketmq://127.0.0.1:1"}, "attributes.name_server"),
        ({"url": "rocketmq://127.0.0.1:1", "attributes": {"TLS_AUTHORITY": "a.pem"}}, "attributes.TLS_AUTHORITY"),
    ],
)
def test_a_bad_value_is_refused_with_its_key(keys: dict[str, Any], named: str) -> None:
    with pytest.raises(OMSRuntimeException, match=f"{named}: "):
        DriverFile("rocketmq", "rocketmq", keys).create()


def test_a_file_without_a_proxy_is_told_which_one_is_tried(tmp_path: Path) -> None:
    proxy, key = written(tmp_path, FILE.format(names_port=1, proxy="")).create().warnings
    assert "127.0.0.1:8081; grpcEndpoint" in proxy
    assert "batchCQ has no effect" in key


def test_a_proxy_that_is_not_there_is_named(unused_port: int, tmp_path: Path) -> None:
    driver = written(tmp_path, FILE.format(names_port=unused_port, proxy=f"127.0.0.1:{unused_port}"))
    (problem,) = measure(PLAIN, driver, tmp_path).problems
    assert f"no proxy answers at 127.0.0.1:{unused_port}" in problem


@pytest.mark.parametrize("client", [pytest.param("rocketmq", marks=pytest.mark.soak), "api"])
def test_counts_balance(rocketmq_server: Rocketmq, client: str, tmp_path: Path) -> None:
    balanced(replace(SPREAD, topics=1), by_url(rocketmq_server, client), tmp_path)


@pytest.mark.soak
def test_a_file_of_the_java_benchmark_builds_a_backlog(rocketmq_server: Rocketmq, tmp_path: Path) -> None:
    def groups() -> int:
        return ask(rocketmq_server.broker_port, _GROUPS, {}).count(b'"groupName":"bench-')

    before = groups()
    file = FILE.format(names_port=rocketmq_server.names_port, proxy=f"127.0.0.1:{rocketmq_server.port}")
    result = balanced(BACKLOG, written(tmp_path, file), tmp_path, workers=2)
    assert result.durability.level == ("always", None, 1)
    assert groups() == before


def test_the_client_still_works_after_a_close_with_sends_in_flight(rocketmq_server: Rocketmq) -> None:
    async def run() -> None:
        first, second = (by_url(rocketmq_server, "rocketmq").create() for _ in range(2))
        await first.open()
        await first.create_topic("bench-cancelled", 1)
        send = await first.create_producer("bench-cancelled")
        sending = asyncio.ensure_future(send([b"a"] * 50, None))
        await asyncio.sleep(0)
        sending.cancel()
        await first.close()
        await second.open()
        await (await second.create_producer("bench-cancelled"))([b"b"], None)
        await second.delete_topic("bench-cancelled")
        await second.close()

    asyncio.run(run())


@pytest.mark.soak
@pytest.mark.system("rocketmq")
def test_the_server_has_the_durability_that_it_states(tmp_path: Path) -> None:
    with SERVERS["rocketmq"](tmp_path, False) as server:
        assert (
            balanced(PLAIN, by_url(server, "rocketmq"), tmp_path).durability.sync == server.durability.sync == "later"
        )
        balanced(PLAIN, by_url(server, "api"), tmp_path)
