"""The benchmark's driver and server for NATS."""

import asyncio
from pathlib import Path
from typing import Any

import nats
import pytest

from openmessaging.benchmark import DriverFile, Workload
from openmessaging.benchmark.drivers.nats import NatsDriver, _Puller
from openmessaging.benchmark.servers import SERVERS
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import Server
from tests.benchmark.drivers.runs import (
    BACKLOG,
    PLAIN,
    SPREAD,
    balanced,
    by_url,
    goes_on_after,
    impatient,
    in_order,
    interrupted_by,
    measure,
    on_both_clients,
    refusal,
    written,
)
from tests.waiting import PATIENCE, until_async

FILE = """
name: NATS
driverClass: io.openmessaging.benchmark.driver.nats.NatsBenchmarkDriver
natsHostUrl: 127.0.0.1:{port}
replicationFactor: {replicas}
storageType: Memory
maxBytes: 1000000
"""


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({}, "natsHostUrl"),
        ({"natsHostUrl": "ws://127.0.0.1:1"}, "natsHostUrl"),
        ({"natsHostUrl": "al:hunter2@127.0.0.1:port"}, "natsHostUrl"),
        ({"natsHostUrl": "127.0.0.1:1", "storageType": "Tape"}, "storageType"),
        ({"natsHostUrl": "127.0.0.1:1", "replicationFactor": "7"}, "replicationFactor"),
        ({"url": "nats://127.0.0.1:1?partitions=3"}, "attributes.partitions"),
    ],
)
def test_a_bad_value_is_refused_with_its_key(keys: dict[str, Any], named: str) -> None:
    reason = refusal("nats", **keys)
    assert f"{named}: " in reason
    assert "hunter2" not in reason


def test_the_durability_of_a_file_is_what_it_sets(tmp_path: Path) -> None:
    assert written(tmp_path, FILE.format(port=1, replicas=3)).create().durability.level == ("never", 3, 2)
    on_disk = DriverFile("nats", "nats", {"natsHostUrl": "nats://al:pw@127.0.0.1:1,127.0.0.1:2"})
    assert on_disk.create().durability.level == ("unknown", None, None)


def test_a_server_that_is_not_there_is_named(unused_port: int, tmp_path: Path) -> None:
    (problem,) = measure(PLAIN, written(tmp_path, FILE.format(port=unused_port, replicas=1)), tmp_path).problems
    assert f"127.0.0.1:{unused_port}" in problem


@pytest.mark.parametrize("client", ["nats", "api"])
@pytest.mark.parametrize("workload", [SPREAD, BACKLOG], ids=lambda each: each.name)
def test_counts_balance(nats_server: Server, client: str, workload: Workload, tmp_path: Path) -> None:
    result = balanced(workload, by_url(nats_server, client, attributes={"sync_always": True}), tmp_path)
    assert result.durability.sync == "always"
    assert client == "api" or in_order(result)


def test_a_file_of_the_java_benchmark_runs_on_two_workers(nats_server: Server, tmp_path: Path) -> None:
    result = balanced(SPREAD, written(tmp_path, FILE.format(port=nats_server.port, replicas=1)), tmp_path, workers=2)
    assert result.durability.level == ("never", 1, 1)


async def test_a_send_fails_unless_a_stream_stores_it(nats_server: Server) -> None:
    driver, client = by_url(nats_server, "nats").create(), await nats.connect(f"127.0.0.1:{nats_server.port}")
    await driver.open()
    await driver.create_topic("refusing", 1)
    send, streams = await driver.create_producer("refusing"), client.jetstream()
    await streams.update_stream((await streams.stream_info("refusing-0")).config, max_msg_size=10)
    with pytest.raises(OMSRuntimeException, match="JetStream refused a message"):
        await send([b"fits", b"does not fit at all"], None)
    with pytest.raises(OMSRuntimeException, match="raise max_payload"):
        await send([bytes(client.max_payload + 1)], None)
    await driver.delete_topic("refusing")
    with pytest.raises(OMSRuntimeException, match="no stream took a message"):
        await send([b"fits"], None)
    await driver.close()
    await client.close()


async def test_a_pull_is_repeated_for_a_while_if_its_consumer_does_not_listen_yet(nats_server: Server) -> None:
    driver, client = by_url(nats_server, "nats").create(), await nats.connect(f"127.0.0.1:{nats_server.port}")
    assert isinstance(driver, NatsDriver)
    await driver.open()
    await driver.create_topic("late", 1)
    await (await driver.create_producer("late"))([b"body"], None)
    connection = await driver._readers.take()
    with pytest.raises(OMSRuntimeException, match=r"nothing answered \S+late-0.group for 0.1 s"):
        await anext(_Puller(connection, ["late-0"], "group", 0.1).deliveries())

    before = connection.client.stats["in_msgs"]
    deliveries = _Puller(connection, ["late-0"], "group", PATIENCE).deliveries()
    first = asyncio.ensure_future(anext(deliveries))
    await until_async(lambda: connection.client.stats["in_msgs"] > before + 1)
    await client.jetstream().add_consumer("late-0", durable_name="group")
    assert await first == {0: [b"body"]}
    await deliveries.aclose()
    await driver.delete_topic("late")
    await driver.close()
    await client.close()


@pytest.mark.system("nats")
@pytest.mark.parametrize("synced", [True, False])
def test_the_server_has_the_durability_that_it_states(synced: bool, tmp_path: Path) -> None:
    with SERVERS["nats"](tmp_path, synced) as server:
        result = balanced(PLAIN, by_url(server, "nats"), tmp_path, server=server)
        assert result.durability.level == ("always" if synced else "later", 1, 1)
        told = server.monitor("varz")  # type: ignore[attr-defined]
        assert told["jetstream"]["config"].get("sync_always", False) == synced
        assert server.versions() == {"nats-server": told["version"]}
        assert server.monitor("jsz")["streams"] == 0  # type: ignore[attr-defined]


@pytest.mark.system("nats")
def test_a_run_ends_when_the_server_dies(tmp_path: Path) -> None:
    with SERVERS["nats"](tmp_path, True) as server:
        assert "a consumer failed" in interrupted_by(server.kill, impatient(server, "nats"), tmp_path).problems[0]


@pytest.mark.system("nats")
@pytest.mark.parametrize("crashes", [True, False])
async def test_clients_go_on_after_a_restart(crashes: bool, tmp_path: Path) -> None:
    with SERVERS["nats"](tmp_path, True) as server:

        def restart() -> None:
            if not crashes:
                server.processes[0].terminate()
                server.processes[0].wait()
            server.restart()

        await goes_on_after(lambda: asyncio.to_thread(restart), by_url(server, "nats"))
        assert server.monitor("jsz")["streams"] == 0  # type: ignore[attr-defined]


def test_both_clients_compare_without_a_caution(nats_server: Server, tmp_path: Path) -> None:
    own, api = on_both_clients(nats_server, "nats", tmp_path, attributes={})
    assert own.durability.sync == api.durability.sync == "unknown"
