"""The engine's own defence against what could not be read back, behind the conversions of the API."""

import pytest

from openmessaging.broker.atomic.idempotent import Place
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.driver.routing import Route
from openmessaging.model.errors import ErrorKind
from openmessaging.model.spi import OutgoingBatch, Unique
from tests.broker.cluster import Cluster
from tests.broker.stores import QUEUE, code_of, failure_of, open_client


def send_once(client, key):
    batches = [OutgoingBatch(QUEUE, None, client.batch("once"), unique=Unique(key=key))]
    client.runner.change(lambda engine, now_ms: engine.decide_commit(now_ms, batches, []).entry)


def ack(client, offset):
    group = client.join("acks")
    client.ack(group, client.fetch(group)[0], [offset])


SLIPS = {
    "partitions": lambda client: client.admin.create_queue("default://jobs", 8 / 2, {}),
    "jitter": lambda client: client.join(jitter=False),
    "key": lambda client: send_once(client, 17),
    "trace": lambda client: client.admin.create_route(Route("default://r", QUEUE, ["default://b"], trace=1), "latest"),
    "name": lambda client: client.admin.create_namespace("\ud800"),
    "ranges": lambda client: ack(client, 0.0),
}


def refuse_all(client):
    client.admin.create_queue(QUEUE, 1, {"deduplication_window": 60})
    client.send("before")
    for field, slip in SLIPS.items():
        failure = failure_of(slip, client)
        assert (failure.code, failure.kind, failure.field) == (1418, ErrorKind.BAD_ARGUMENT, field)
    client.send("after")
    assert client.receive(client.join()) == ["before", "after"]


def test_a_refused_entry_leaves_the_store_as_it_was(tmp_path, client):
    refuse_all(client)
    client.close()
    again = open_client(tmp_path)
    assert (again.browse(), list(again.runner.engine.queues)) == (["before", "after"], [QUEUE])
    again.close()


def test_a_leader_refuses_it_too():
    cluster = Cluster()
    refuse_all(cluster.start())
    cluster.check_agreement()
    cluster.close()


def spoil(engine, key):
    engine.once.keys[QUEUE] = PagedDict([(key, Place(0, 0, 0, None))])


@pytest.mark.parametrize("key", [17, 1 << 64], ids=["not decoded", "not encoded"])
def test_an_unreadable_snapshot_replaces_none_and_lets_no_segment_go(tmp_path, client, key):
    group = client.join()
    client.store.maintenance.snapshot()
    before = sorted((tmp_path / "snapshots").iterdir())
    spoil(client.runner.engine, key)
    for _ in range(200):
        client.send(bytes(900))
    client.receive(group, 1000)
    client.send("last")
    assert "could not be read back" in failure_of(client.maintain).reason
    assert code_of(BlockingEmbeddedDriver(client.store, lambda: None).begin_backup) == 1501
    assert not client.runner.backup_pins.any(client.runner.clock.monotonic())
    assert (len(client.runner.storage.segments()) > 1, client.runner.storage.min_index()) == (True, 0)
    client.close()
    assert sorted((tmp_path / "snapshots").iterdir()) == before
    again = open_client(tmp_path)
    assert again.receive(again.join()) == ["last"]
    again.close()


def test_a_follower_saves_no_unreadable_snapshot():
    cluster = Cluster()
    cluster.start().send("a")
    cluster.settle()
    follower = cluster.nodes["b"]
    spoil(follower.state.engine, 17)
    assert code_of(follower.state.snapshot) == 1501
    assert not follower.disk.list("/store/snapshots")
    cluster.close()
