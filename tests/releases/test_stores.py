"""Clusters, pipelines, schemas, callbacks, proofs and benchmark results: a release writes them, today's code goes on.

Plain stores are in `tests/drivers/embedded/test_older_stores.py`.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from msgspec.structs import astuple

from openmessaging import blocking, connect, schemas
from openmessaging.benchmark import read_result
from openmessaging.benchmark.results.result_file import to_document
from openmessaging.ledger import Ledger
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.storage.inspect import verify
from openmessaging.testing.servers import LocalCluster
from tests.broker.receiving.test_downtime import HOLDER, lease_one
from tests.broker.stores import QUEUE, killed, open_client
from tests.released import FIFTH, FIRST, FOURTH, ROOT, SECOND, THIRD, environment, oms, released, run, server, since
from tests.releases.test_programs import assert_kept
from tests.server.http.binding.requests import consuming, produce
from tests.server.http.callbacks.receiver import Receiver
from tests.waiting import PATIENCE, until

pytestmark = pytest.mark.slow
PATIENT = {"OPERATION_TIMEOUT": int(PATIENCE * 1000)}
since_second = pytest.mark.parametrize("then", since(SECOND), indirect=True)
older_ones_at_night = pytest.mark.parametrize("then", since(SECOND, costly=True), indirect=True)

ADDED_IN_SIXTH = [
    # 0.5.0 ignores these, and refuses the others: see `tests/broker/test_backlog_limits.py`.
    *("Settle.reason", "Skip.reason", "Seek.reason", "Trim.reason", "Leave.reason", "_State.books"),
    "Extend.set_back_ms",
    *("UpdateNamespace", "_State.namespace_configs", "QueueConfig.max_backlog", "QueueConfig.max_backlog_bytes"),
]
"""Structs and fields that a store keeps and 0.5.0 does not know."""
ADDED_IN_FIFTH = [
    *("Lease.holder", "Select.holder", "_Lease.holder"),  # 0.4.0 ignores these, as tested below
    *("PutLimits", "CountStarts", "RefundStarts", "_State.limits"),  # these raise the format
]
"""Structs and fields that a store keeps and 0.4.0 does not know."""
ADDED_IN_FOURTH = ["RecordDeduplication.metadata", "Recent.metadata"]  # 0.3.0 may pass over these, as tested below
ADDED_IN_THIRD = [
    *("Skip.reserved", "_State.reserved"),  # 0.2.0 may pass over these; all others raise the format
    *("Throttle", "_State.throttles"),
    *("PutTopic", "AddPartitions", "RecordSequence", "CommitOffset", "_State.kafka"),
    *("InitTransactions", "AddToTransaction", "EndTransaction", "CountHoles"),
    *("PutMembers", "PutGroupSettings", "MarkGroup"),
]


def test_a_store_keeps_the_shapes_of_the_releases() -> None:
    """A release passes over fields that it does not know. So whoever stores more raises the format, which it does
    refuse: entries and snapshots that hold something new say a format above the released one.
    `tests/broker/receiving/test_released_readers.py` shows what a release makes of them."""

    def shapes(sources: Path, *without: str) -> dict[str, Any]:
        return json.loads(run(sources, str(Path(__file__).with_name("stored_shapes.py")), *without))

    first, second, third, fourth, fifth = (shapes(released(commit)) for commit in (FIRST, SECOND, THIRD, FOURTH, FIFTH))
    assert shapes(ROOT, *ADDED_IN_SIXTH) == fifth
    assert shapes(ROOT, *ADDED_IN_SIXTH, *ADDED_IN_FIFTH) == fourth
    assert shapes(ROOT, *ADDED_IN_SIXTH, *ADDED_IN_FIFTH, *ADDED_IN_FOURTH) == third
    assert shapes(ROOT, *ADDED_IN_SIXTH, *ADDED_IN_FIFTH, *ADDED_IN_FOURTH, *ADDED_IN_THIRD) == second
    if second["shapes"] != first["shapes"]:
        assert all(new > old for new, old in zip(second["formats"], first["formats"], strict=True))


@pytest.mark.parametrize("from_log", [False, True])
def test_a_release_passes_over_a_mirrors_history_and_keeps_its_position(tmp_path: Path, from_log: bool) -> None:
    """A higher format would stop a cluster's older nodes as soon as a mirror wrote to it."""
    source, target = tmp_path / "source", tmp_path / "target"
    for number, sources in enumerate((ROOT, released(THIRD), ROOT)):
        with blocking.connect(source) as mq:
            mq.send("q", str(number))
        oms(sources, "mirror", str(source), str(target), "--state", str(tmp_path / "state"))
        if from_log:
            shutil.rmtree(target / "snapshots")
    with blocking.connect(target) as mq:
        assert [each.text for each in mq.resource_manager().browse("q")] == ["0", "1", "2"]


RECEIVE_ONE = """
import sys
import openmessaging.blocking as oms

with oms.connect(sys.argv[1]) as mq, mq.create_pull_consumer("orders", group="billing") as consumer:
    message = consumer.receive(timeout=60)
    print(message.text, message.delivery_count)
"""


@pytest.mark.parametrize("from_log", [False, True])
@pytest.mark.parametrize("settings", [{}, {"filter": "color IS NULL"}], ids=["plain", "filtered"])
def test_a_release_passes_over_the_holder_and_keeps_the_lease(tmp_path: Path, settings: dict, from_log: bool) -> None:
    """Version 0.4.0 can read a lease that names its consumer, although it does not know that field.

    We did not raise the format version for the field, because older nodes would then stop during a rolling upgrade.
    """
    with closing(open_client(tmp_path / "store", clock=SimulatedClock())) as client:
        lease_one(client, HOLDER, name="billing", **settings)
        if not from_log:
            client.store.maintenance.snapshot()
        copy = killed(client, tmp_path / "store", tmp_path / "copy")

    # The second delivery shows that the release has read the lease, and then let it expire.
    assert run(released(FOURTH), "-c", RECEIVE_ONE, str(copy)) == "a 2\n"


STUCK = """
import sys
import openmessaging.blocking as oms

with oms.connect("oms:embedded://" + sys.argv[1], {"segment_bytes": 1 << 18}) as mq, mq.create_producer() as producer:
    mq.resource_manager().create_queue("prices", compact=True)
    producer.send([producer.create_message("prices", bytes(1000), message_key=str(key)) for key in range(150)])
    producer.send(producer.create_message("jobs", b"delay", delay=86400))
    with mq.create_pull_consumer("jobs", group="workers") as consumer:
        producer.send(producer.create_message("jobs", b"retry"))
        consumer.receive(timeout=60).nack(delay=86400)
        for _ in range(100):
            producer.send(producer.create_message("jobs", bytes(50_000), delay=0.001))
        for _ in range(100):
            consumer.receive(timeout=60).ack()
"""


@pytest.mark.parametrize("then", since(FIRST), indirect=True)
def test_a_store_that_a_release_could_not_free_shrinks_and_stays_readable_for_it(then: Path, tmp_path: Path) -> None:
    run(then, "-c", STUCK, str(tmp_path))
    assert len(list(tmp_path.glob("log/*.seg"))) > 30
    with blocking.connect(tmp_path, {"segment_bytes": 1 << 18}) as mq:
        until(lambda: len(list(tmp_path.glob("log/*.seg"))) <= 3)
        assert len(list(mq.table("prices"))) == 150
        assert len(mq.resource_manager().list_delayed("jobs")) == 1
    assert verify(str(tmp_path)).whole
    assert "retry" in oms(
        then, "receive", "jobs", "--group", "new", "--max", "1", "--url", f"oms:embedded://{tmp_path}"
    )


@pytest.fixture
def cluster(then: Path, tmp_path: Path) -> Iterator[LocalCluster]:
    """Three running nodes of the release. Without their `environment`, they start with today's code."""
    with closing(LocalCluster(3, tmp_path, settings={"election_timeout": 3.0})) as made:
        for node in made.nodes.values():
            node.environment["PYTHONPATH"] = str(then)
        yield made.start()


def send(cluster: LocalCluster, numbers: range) -> None:
    with blocking.connect(cluster.url, PATIENT) as mq:
        assert [mq.send("orders", b"%d" % number).offset for number in numbers] == list(numbers)


def stored(cluster: LocalCluster) -> list[int]:
    with blocking.connect(cluster.url, PATIENT) as mq:
        return [int(message.data) for message in mq.resource_manager().browse("orders")]


@older_ones_at_night
def test_the_directories_of_a_cluster(cluster: LocalCluster) -> None:
    cluster.create_queue("orders", retention="keep")
    send(cluster, range(20))
    with blocking.connect(cluster.url, PATIENT) as mq, mq.create_pull_consumer("orders", "crew"):
        mq.resource_manager().seek_group("orders", "crew", "offset:8")
    before = cluster.wait_until_whole().status()
    stopped, *killed = cluster.nodes.values()
    stopped.stop()
    for node in killed:
        node.kill()
    for node in cluster.nodes.values():
        assert verify(str(node.store)).whole
        node.environment.clear()

    after = cluster.start().leader().status()
    assert [member.node for member in after.members] == ["a", "b", "c"]
    assert after.term > before.term
    assert after.commit_index > before.commit_index
    send(cluster, range(20, 25))
    assert stored(cluster) == list(range(25))
    with blocking.connect(cluster.url, PATIENT) as mq, mq.create_pull_consumer("orders", "crew") as consumer:
        assert [int(consumer.receive(PATIENCE).data) for _ in range(8, 25)] == list(range(8, 25))
    cluster.wait_until_whole()


@older_ones_at_night
def test_a_cluster_is_upgraded_node_by_node(cluster: LocalCluster, then: Path) -> None:
    """An old leader feeds a new follower, and a new leader old ones."""
    cluster.create_queue("orders", retention="keep")
    for done, node in enumerate([*cluster.followers(), cluster.leader()]):
        node.stop()
        node.environment.clear()
        send(cluster, range(10 * done, 10 * done + 5))
        cluster.start()
        if cluster.leader() is not node and not done:
            cluster.transfer(node)
        send(cluster, range(10 * done + 5, 10 * done + 10))
        cluster.wait_until_whole()
        status = "cluster", "status", "--url", cluster.url, "--wait", str(PATIENCE), "--json"
        found = json.loads(oms(ROOT, *status))
        unchecked = 2 - done if then.name == SECOND else 0
        assert [each["kind"] for each in found["findings"]] == ["unknown"] * unchecked
    as_then = sys.executable, "-m", "openmessaging.cli", "cluster", "status", "--url", cluster.url
    until(lambda: subprocess.run(as_then, env=environment(then), capture_output=True, check=False).returncode == 0)
    assert stored(cluster) == list(range(30))


@since_second
def test_a_replicated_log(then: Path, tmp_path: Path) -> None:
    program = """if True:
        from openmessaging.ledger import Ledger
        with Ledger("journal", "a", {"a": "127.0.0.1:0"}) as ledger:
            ledger.wait_for_leader()
            ledger.append_batch([b"opened", b"paid"])
    """
    run(then, "-c", program, directory=tmp_path)
    with Ledger(str(tmp_path / "journal"), "a", {"a": "127.0.0.1:0"}) as ledger:
        ledger.wait_for_leader()
        ledger.append(b"shipped")
        assert [entry.body for entry in ledger.entries()] == [b"opened", b"paid", b"shipped"]


@older_ones_at_night
def test_a_pipeline_goes_on_at_its_offsets(then: Path, tmp_path: Path) -> None:
    def command(sources: Path, *arguments: str) -> str:
        return oms(sources, "connect", *arguments, "--url", "./store", directory=tmp_path)

    def moved(sources: Path) -> list[int]:
        return sorted(json.loads(line)["id"] for line in command(sources, "run", "orders.yaml").splitlines())

    (tmp_path / "orders.yaml").write_text("source: {type: file, path: in}\nsink: stdout\n")
    (tmp_path / "applied.yaml").write_text("queue: payments\nsink: stdout\n")
    folder = tmp_path / "in"
    folder.mkdir()
    (folder / "a.csv").write_text("id,item\n1,pizza\n2,salad\n")
    (folder / "b.jsonl").write_text('{"id": 3}\n')
    assert moved(then) == [1, 2, 3]
    command(then, "apply", "applied.yaml")
    assert verify(str(tmp_path / "store")).whole
    assert command(ROOT, "offsets", "orders.yaml", "--json") == command(then, "offsets", "orders.yaml", "--json")
    [now], [before] = (json.loads(command(sources, "list", "--json")) for sources in (ROOT, then))
    if then.name == SECOND:
        tasks = [task | {"skipped": {}, "behind_ms": None} for task in before["tasks"]]
        before |= {"behind_bytes": None, "retained_bytes": None, "tasks": tasks}
    assert now == before | {"incomplete_tables": {}}

    (folder / "a.csv").write_text("id,item\n1,pizza\n2,salad\n4,soup\n")
    (folder / "b.jsonl").write_text('{"id": 3}\n{"id": 5}\n')
    (folder / "c.jsonl").write_text('{"id": 6}\n')
    assert moved(ROOT) == [4, 5, 6]


FLIGHT = '{"type": "record", "name": "Flight", "fields": [{"name": "delay", "type": "int"}%s]}'
REGISTER = f"""
import asyncio, json
import openmessaging as oms
from openmessaging import schemas

async def main():
    async with oms.connect("./store") as mq, schemas.connect(mq) as registry:
        serializer = await schemas.Serializer.open(registry, "flights", schemas.Definition("AVRO", {FLIGHT % ""!r}))
        body, properties = serializer.encode({{"delay": 12}})
        await mq.send("flights", body, properties=properties)
        await registry.set_compatibility("flights", "FULL")
        await registry.register("notes", schemas.Definition("JSON", '{{"type": "string"}}'))
        await registry.register("parcels", schemas.Definition("PROTOBUF", 'syntax = "proto3"; message Parcel {{}}'))
        kept = [await registry.get(subject) for subject in await registry.subjects()]
        gone = await registry.register("gone", schemas.Definition("JSON", '{{"type": "integer"}}'))
        await registry.delete("gone")
        print(json.dumps([gone.id, [[each.subject, each.id, each.definition.text] for each in kept]]))

asyncio.run(main())
"""


@since_second
async def test_a_schema_registry(then: Path, tmp_path: Path) -> None:
    last_id, kept = json.loads(run(then, "-c", REGISTER, directory=tmp_path))
    assert verify(str(tmp_path / "store")).whole
    async with connect(tmp_path / "store") as mq, schemas.connect(mq) as registry:
        found = [await registry.get(subject) for subject in await registry.subjects()]
        assert [[each.subject, each.id, each.definition.text] for each in found] == kept
        assert (await registry.get("gone", 1, deleted=True)).id == last_id
        assert await registry.compatibility("flights") == "FULL"
        (message,) = [each async for each in mq.resource_manager().browse("flights")]
        assert await schemas.Deserializer(registry).decode(message.body, message.properties) == {"delay": 12}

        assert [await registry.register(each.subject, each.definition) for each in found] == found
        gate = ', {"name": "gate", "type": "int"%s}'
        assert await registry.check("flights", schemas.Definition("AVRO", FLIGHT % (gate % "")))
        added = await registry.register("flights", schemas.Definition("AVRO", FLIGHT % (gate % ', "default": 0')))
        assert (added.version, added.id) == (2, last_id + 1)


def contents(store: Path, queue: str) -> tuple[Any, ...]:
    """The settings of a queue, and the place, key, body, properties and headers of each of its messages."""
    with blocking.connect(store) as mq:
        info = mq.resource_manager().describe_queue(queue)
        found = [(it.partition, it.offset, *astuple(it.record)) for it in mq.resource_manager().browse(queue)]
    assert found
    return info.config, info.offsets, found


@since_second
def test_changes_of_schemas_are_stored_as_they_were(then: Path, tmp_path: Path) -> None:
    def written(sources: Path, folder: Path) -> str:
        folder.mkdir()
        run(sources, "-c", REGISTER, directory=folder)
        shown = repr(contents(folder / "store", "oms.system://schemas"))
        return re.sub(r'"(token|time_ms|checksum)":("[0-9a-f]{32}"|\d+)', r"\1", shown)

    assert written(ROOT, tmp_path / "now") == written(then, tmp_path / "then")


ENTRIES = """
import asyncio, sys
import openmessaging as oms
from openmessaging.connectors.worker.table import Table

# From 1,000 messages on, the store compacts in the background, and what it keeps would depend on the machine's speed.
sys.modules[Table.__module__].COMPACT_AFTER = COMPACT_AFTER = 500

async def main():
    async with oms.connect(sys.argv[1]) as mq:
        await mq.resource_manager().create_queue("copied", 1, retention="keep")
        for table in (Table(mq, "compacted"), Table(mq, "copied")):
            for number in range(COMPACT_AFTER // 100 + 3):
                await table.put({f"k{key}": b"%d" % number for key in range(100)})
            await table.put({"k0": b""})
            await table.compact()
            await table.put({"k1": b"last"})

asyncio.run(main())
"""


@since_second
def test_tables_of_connectors_are_stored_as_they_were(then: Path, tmp_path: Path) -> None:
    run(then, "-c", ENTRIES, str(tmp_path / "then"))
    run(ROOT, "-c", ENTRIES, str(tmp_path / "now"))
    for queue in ("compacted", "copied"):
        assert contents(tmp_path / "now", queue) == contents(tmp_path / "then", queue)
    assert "connect.original" in repr(contents(tmp_path / "now", "copied"))


CALLBACKS = """
[callbacks]
hosts = ["127.0.0.1:*"]
networks = ["127.0.0.0/8"]
plain_http = true
keys = [{id = "k1", secret = "a-secret-of-more-than-32-characters"}]
"""


@pytest.mark.parametrize("commit", since(FIRST, costly=True))
def test_callbacks_are_stored_as_they_were_and_resume(commit: str, tmp_path: Path) -> None:
    (config := tmp_path / "oms.toml").write_text(CALLBACKS)

    @contextmanager
    def client_of(sources: Path, folder: str) -> Iterator[httpx.Client]:
        running = server(sources, tmp_path / folder, "--config", str(config))
        with running, httpx.Client(base_url=running.http_url, timeout=PATIENCE, trust_env=False) as client:
            yield client

    with closing(Receiver()) as receiver:
        for sources, folder in ((released(commit), "then"), (ROOT, "now")):
            with client_of(sources, folder) as client:
                for queue, path in (("orders", "old"), ("stopped", "stopped"), ("orders", "new")):
                    fields = consuming(queue, **{"x-oms-callbackURL": f"{receiver.url}&{path}"})
                    client.post("/", headers=fields).raise_for_status()
                client.post("/", headers=consuming("stopped", **{"x-oms-callbackURL": ""})).raise_for_status()
        before, now = (contents(tmp_path / folder / "store", "oms.system://callbacks") for folder in ("then", "now"))
        assert now == before
        assert [bool(body) for _, _, body, *_ in now[2]] == [True, True, True, False]

        with client_of(ROOT, "then") as client:
            [resumed] = client.get("/v1/callbacks").json()["callbacks"]
            assert resumed["url"] == f"{receiver.url}&new"
            produce(client, "orders", b"pizza").raise_for_status()
            assert [call.body for call in receiver.wait(1)] == [b"pizza"]


@older_ones_at_night
def test_proofs_stay_valid_and_their_tree_grows(then: Path, tmp_path: Path) -> None:
    def ledger(sources: Path, *arguments: str) -> str:
        return oms(sources, "ledger", *arguments, directory=tmp_path)

    order = """if True:
        import sys, openmessaging.blocking as oms
        with oms.connect("./shop", {"proof_key": "shop.key"}) as mq:
            mq.send("orders", sys.argv[1].encode())
    """
    first, key = ("--queue", "orders", "--partition", "0", "--offset", "0"), ("--key", "shop.key.pub")
    ledger(then, "keygen", "shop.key")
    run(then, "-c", order, "pizza", directory=tmp_path)
    (tmp_path / "then.json").write_text(ledger(then, "prove", "shop", *first))
    assert "offset 0: pizza" in ledger(ROOT, "verify", "then.json", *key)

    run(ROOT, "-c", order, "salad", directory=tmp_path)
    ledger(ROOT, "verify", "shop", *key)
    (tmp_path / "now.json").write_text(ledger(ROOT, "prove", "shop", *first, "--since", "then.json"))
    assert (tmp_path / "now.json").read_text() != (tmp_path / "then.json").read_text()
    for sources in (ROOT, then):
        said = ledger(sources, "verify", "now.json", *key, "--since", "then.json")
        assert "offset 0: pizza" in said
        assert "continues the head" in said


@pytest.mark.parametrize("then", since(THIRD), indirect=True)
def test_benchmark_results_are_read_and_reported_with_new_ones(then: Path, tmp_path: Path) -> None:
    program = """if True:
        from openmessaging.benchmark import Workload, run
        workload = Workload(message_size=100, producer_rate=200, warmup_duration_minutes=0, test_duration_minutes=0.01)
        run(workload, on="embedded", output="results")
    """
    folder = tmp_path / "results"
    run(then, "-c", program, directory=tmp_path)
    [old] = folder.glob("*.json")
    written, result = json.loads(old.read_text()), read_result(old)
    assert result.details.counts.received > 0
    assert_kept(written, json.loads(json.dumps(to_document(result))), old.name)

    run(ROOT, "-c", program, directory=tmp_path)
    [new] = set(folder.glob("*.json")) - {old}
    assert json.loads(old.read_text()) == written
    assert "p99" in oms(ROOT, "bench", "compare", str(old), str(new))
    oms(ROOT, "bench", "report", str(folder))
    _, *runs = (folder / "results.csv").read_text().splitlines()
    assert len(runs) == 2


@pytest.mark.parametrize("then", since(FIRST), indirect=True)
@pytest.mark.parametrize("is_closed", [False, True])
def test_a_release_reads_a_store_whose_clock_was_set_back(then: Path, tmp_path: Path, is_closed: bool) -> None:
    clock = SimulatedClock()
    client = open_client(tmp_path / "store", clock=clock)
    client.send("before")
    client.maintain()
    if is_closed:
        client.close()
    clock.jump(-60)
    if is_closed:
        client = open_client(tmp_path / "store", clock=clock)

    client.maintain()
    client.send("after")
    copy = killed(client, tmp_path / "store", tmp_path / "copy")
    client.close()

    program = "import sys; from openmessaging.blocking import connect\nwith connect(sys.argv[1]) as mq: "
    program += "print(mq.resource_manager().describe_queue(sys.argv[2]).messages)"
    assert run(then, "-c", program, f"oms:embedded://{copy}", QUEUE).split() == ["2"]
