"""Kafka's clients on three nodes."""

import re
from contextlib import closing

import pytest
from confluent_kafka import Producer

from openmessaging.ledger.raft.progress import Progress
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error
from openmessaging.server.cluster.file import read_cluster_file
from openmessaging.server.cluster.node import ClusterNode
from openmessaging.server.config import ClusterSection, Config, KafkaSection
from openmessaging.server.kafka import brokers
from openmessaging.server.kafka import messages as m
from openmessaging.testing.servers import LocalCluster, free_port
from tests.endpoint.security.helpers import add_user
from tests.server.cluster.nodes import Nodes
from tests.server.kafka.test_clients import consumer_of
from tests.server.kafka.test_security import sign_in
from tests.server.kafka.wire import Fetching, Sharing, Transacting, Wire, batch, fetch, join, produce
from tests.waiting import PATIENCE, until


class Brokers(Nodes):
    optional = ("kafka",)

    def connect(self, name):
        return self.enter_context(Wire(self[name].file.nodes[name].kafka))


@pytest.fixture
def nodes(tmp_path, caplog):
    with Brokers(tmp_path) as nodes:
        nodes.start("abc")
        yield nodes
        assert "the background task" not in caplog.text


def test_a_follower_forwards_what_any_broker_must_answer_and_sends_the_rest_to_the_leader(nodes):
    wire = nodes.connect(nodes.follower())
    assert (wire.create("t").replication_factor, wire.alter("t", "retention.ms", "5000")) == (3, 0)
    assert wire.settings("t")["retention.ms"] == "5000"
    found = wire.call(m.MetadataRequest([m.MetadataRequestTopic(name="on-first-use")]))
    addresses = {each.node_id: f"{each.host}:{each.port}" for each in found.brokers}
    leader = found.topics[0].partitions[0].leader_id
    assert (len(addresses), addresses[leader]) == (3, nodes["a"].file.nodes[nodes.leader()].kafka)
    assert wire.call(m.FindCoordinatorRequest("g"), 2).node_id == leader
    assert wire.produce("t", batch(b"x")).error_code == wire.fetch("t").error_code == Error.NOT_LEADER_OR_FOLLOWER
    offsets = m.OffsetFetchRequest("g", [m.OffsetFetchRequestTopic("t", [0])])
    codes = {wire.call(offsets, 7).error_code, wire.call(offsets, 1).topics[0].partitions[0].error_code}
    codes |= {wire.commit("g", "t", 0), wire.call(join("g")).error_code, Transacting(wire).refusal}
    assert codes == {Error.NOT_COORDINATOR}
    for api in m.APIS:
        if not api.request.__name__.startswith(("Sasl", "Produce")):
            assert wire.call(api.request()) is not None, api


def test_transactions_sequences_and_members_outlast_a_change_of_leader(nodes):
    old, successor = nodes.connect(nodes.leader()), nodes.follower()
    old.create("t")
    joined, producer = old.join_alone("g"), Transacting(old).send("t", b"before")
    refused = nodes.connect(successor)
    refused.produce("t", batch(b"first"))
    nodes.transfer(successor)
    assert (old.next_frame(), refused.call(produce("t", batch(b"would overtake the first")))) == (None, None)
    wire = producer.wire = nodes.connect(successor)
    producer.sequences.clear()
    producer.send("t", b"before").send("t", b"after")
    assert (producer.send_offset("g", "t", 2, joined.generation_id, joined.member_id), producer.commit()) == (0, 0)
    assert (wire.read_committed("t"), wire.committed("g", "t").committed_offset) == ({0: b"before", 1: b"after"}, 2)


def test_a_share_group_keeps_its_acknowledgements_and_gets_the_rest_again(nodes):
    old, successor = nodes.connect(nodes.leader()), nodes.follower()
    old.create("t")
    consumer = Sharing(old)
    old.produce("t", batch(b"held", b"accepted"))
    assert (len(consumer.fetch()), consumer.acknowledge(1, 1, 1)) == (2, 0)
    consumer.wire, consumer.epoch = nodes.connect(successor), 0
    assert consumer.results()[0].error_code == Error.NOT_LEADER_OR_FOLLOWER
    nodes.transfer(successor)
    assert consumer.wire.call(m.ShareGroupHeartbeatRequest("g", consumer.name, 1)).error_code == 0
    consumer.epoch = 0
    assert consumer.fetch() == {0: (b"held", 2)}


def test_a_fetch_session_ends_with_its_leader(nodes):
    old, new = Fetching(nodes.connect(nodes.leader())), Fetching(nodes.connect(successor := nodes.follower()))
    old.wire.create("t")
    old.fetch({0: 0})
    assert (new.fetch({0: 0})[0].error_code, new.id) == (Error.NOT_LEADER_OR_FOLLOWER, 0)
    nodes.transfer(successor)
    assert old.wire.next_frame() is None
    assert new.wire.call(fetch("t", session_id=old.id, session_epoch=1)).error_code == Error.FETCH_SESSION_ID_NOT_FOUND
    assert (new.fetch({0: 0})[0].error_code, new.fetch({0: 0})) == (0, {})


def test_a_leader_without_a_majority_gives_no_final_answer(nodes, monkeypatch):
    leader = nodes.leader()
    wires = [nodes.connect(leader) for _ in range(4)]
    wires[0].create("t")
    wires[0].produce("t", batch(b"x", producer_id=1, epoch=0, sequence=0))
    for name in set("abc") - {leader}:
        nodes.stop(name)
    replica = nodes[leader].leadership.replica
    monkeypatch.setattr(type(replica).read_index, "__defaults__", (0.05,))
    end = m.ListOffsetsRequest(-1, 0, [m.ListOffsetsTopic("t", [m.ListOffsetsPartition(timestamp=-1)])])
    offsets = m.OffsetFetchRequest(groups=[m.OffsetFetchRequestGroup("g")])
    requests = produce("t", batch(b"x", producer_id=1, epoch=0, sequence=7)), fetch("t", 9), end, offsets
    assert [wire.call(request) for wire, request in zip(wires, requests, strict=True)] == [None] * 4


def test_a_node_without_a_leader_does_not_say_that_there_are_no_groups_or_transactions(tmp_path):
    with Brokers(tmp_path) as nodes:
        nodes.start("a")
        for request in (m.ListGroupsRequest(), m.ListTransactionsRequest()):
            assert nodes.connect("a").call(request).error_code == Error.COORDINATOR_LOAD_IN_PROGRESS


def test_a_dead_broker_is_listed_for_a_while_but_not_as_in_sync(nodes, monkeypatch):
    wire, core = nodes.connect(nodes.leader()), nodes[nodes.leader()].leadership.replica.core
    wire.create("t")
    nodes.stop(dead := nodes.follower())
    monkeypatch.setattr(Progress, "reachable", property(lambda progress: progress is not core.progress.get(dead)))
    for seconds, listed in ((1e6, 3), (0, 2)):
        monkeypatch.setattr(brokers, "_LINGER", seconds)
        found = wire.call(m.MetadataRequest(None))
        assert (len(found.brokers), len(found.topics[0].partitions[0].isr_nodes)) == (listed, 2)


def test_a_forwarded_request_has_its_users_rights(tmp_path):
    users = tmp_path / "users.json"
    tokens = {name: add_user(users, name, f"manage default://{name}*") for name in ("alice", "bob")}
    (tmp_path / "secret").write_text("s" * 32)
    with Brokers(tmp_path, head='secret_file = "secret"', security={"users": str(users)}) as nodes:
        nodes.start("abc")
        for name, token in tokens.items():
            sign_in(wire := nodes.connect(nodes.follower()), name, token)
            assert [wire.create(topic).error_code for topic in (name, "other")] == [0, Error.TOPIC_AUTHORIZATION_FAILED]
            assert [*wire.topics()] == [name]


def test_nothing_is_written_that_a_node_of_an_earlier_release_cannot_read(tmp_path, monkeypatch):
    monkeypatch.setattr(ClusterNode, "outdated_nodes", lambda _: ["c"])
    with Brokers(tmp_path, "a") as nodes:
        nodes.start("a")
        assert "earlier release: c" in nodes.connect(nodes.leader()).create("t").error_message


def test_every_node_tells_the_addresses_of_the_listener_that_was_asked(tmp_path):
    with Brokers(tmp_path) as nodes:
        nodes.file.write_text(re.sub('kafka = "', lambda found: f"{found[0]}{free_port()}, ", nodes.file.read_text()))
        nodes.start("abc")
        inside, outside = nodes[nodes.leader()].kafka.all_bootstrap_servers()
        for addresses in (inside.split(","), outside.split(",")):
            for wire in map(nodes.enter_context, map(Wire, addresses)):
                assert {f"{x.host}:{x.port}" for x in wire.call(m.MetadataRequest([])).brokers} == {*addresses}
                assert len(wire.call(m.DescribeQuorumRequest()).topics[0].partitions[0].current_voters) == 3


def test_every_node_needs_its_address_in_the_cluster_file(tmp_path):
    with Nodes(tmp_path) as nodes:
        config = Config(kafka=KafkaSection("9092"), cluster=ClusterSection(str(nodes.file), "a"))
        with pytest.raises(OMSRuntimeException, match="give each node kafka"):
            ClusterNode(config)
        nodes.file.write_text(nodes.file.read_text() + 'kafka = "9092"')
        with pytest.raises(OMSRuntimeException, match=r"nodes\.a\.kafka: it is missing"):
            read_cluster_file(str(nodes.file))


@pytest.mark.slow
def test_confluent_kafka_finishes_its_transaction_and_keeps_its_partitions_when_the_leader_is_killed(tmp_path):
    with LocalCluster(3, tmp_path, kafka=True) as cluster:
        follower, assigned = cluster.followers()[0].bootstrap_servers, []
        settings = {"bootstrap.servers": follower, "transactional.id": "one", "transaction.timeout.ms": 600_000}
        with closing(Producer(settings)) as producer, consumer_of(follower) as consumer:
            producer.init_transactions(PATIENCE)
            producer.begin_transaction()
            producer.produce("t", b"before")
            assert producer.flush(PATIENCE) == 0
            consumer.subscribe(["t"], on_assign=lambda *_: assigned.append(True))
            until(lambda: consumer.poll(0) or assigned)
            cluster.leader().kill()
            producer.produce("t", b"after")
            producer.commit_transaction(PATIENCE)
            assert [each.value() for each in consumer.consume(2, PATIENCE)] == [b"before", b"after"]
            assert assigned == [True]
