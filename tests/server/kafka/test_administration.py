"""Topics, groups and their offsets."""

import struct
import time

import httpx
import pytest

from openmessaging.cli import serve
from openmessaging.endpoint.security import Security
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.configure import configure
from openmessaging.testing.servers import free_port
from tests.server.kafka.conftest import KAFKA
from tests.server.kafka.test_idle_groups import opened
from tests.server.kafka.wire import Transacting, Wire, batch, join, sized
from tests.servers import config_of, memory, serving
from tests.waiting import PATIENCE, until


@pytest.mark.parametrize(
    "settings",
    [
        {"retention": "1"},
        {"retention.ms": "1d"},
        {"retention.ms": None},
        {"max.message.bytes": "3000000000"},
    ],
)
def test_a_wrong_setting_is_refused_by_name(wire, settings):
    refused = wire.create("new", settings=settings)
    assert refused.error_code == Error.INVALID_CONFIG
    assert [*settings][-1] in refused.error_message
    assert "new" not in wire.topics()


def test_a_topic_is_checked_created_and_deleted_with_its_offsets(wire):
    assert wire.create("t").error_code == Error.TOPIC_ALREADY_EXISTS
    assert {wire.create("new", count).error_code for count in (0, -2, 1025)} == {Error.INVALID_PARTITIONS}
    assert wire.create("new", -1, validate_only=True).num_partitions == 1
    (before,) = wire.topics().values()
    wire.commit("g", "t", 5)
    delete = m.DeleteTopicsRequest([m.DeleteTopicState(None, before.topic_id)])
    assert wire.call(delete).responses[0].name == "t"
    assert wire.create("t").topic_id != before.topic_id
    assert wire.call(delete).responses[0].error_code == Error.UNKNOWN_TOPIC_ID
    assert wire.committed("g", "t").committed_offset == -1


@pytest.mark.parametrize(("server", "client"), [(True, True), (True, False), (False, True)])
def test_a_topic_is_created_on_first_use_if_both_sides_allow_it(server, client):
    with (
        serving(memory(), {"auto_create": server, "partitions": 3}, kafka=KAFKA) as served,
        Wire(served.node.kafka.bootstrap_servers) as wire,
    ):
        (found,) = wire.call(m.MetadataRequest([m.MetadataRequestTopic(name="new")], client)).topics
        assert (found.error_code, len(found.partitions)) == ((0, 3) if server and client else (3, 0))


def test_tools_find_the_brokers_settings_and_the_sizes(wire):
    wire.produce("t", batch(bytes(5000)))
    asked = m.DescribeConfigsRequest([m.DescribeConfigsResource(4, "1", ["default.replication.factor"])])
    assert [each.value for each in wire.call(asked).results[0].configs] == ["1"]
    assert 5000 < wire.call(m.DescribeLogDirsRequest(None)).results[0].topics[0].partitions[0].partition_size < 5200


def test_tools_find_the_disk_and_the_quorum(tmp_path):
    with opened(tmp_path) as (_, wire):
        (disk,) = wire.call(m.DescribeLogDirsRequest(None)).results
        assert 0 < disk.usable_bytes <= disk.total_bytes
        (log,) = wire.call(m.DescribeQuorumRequest()).topics[0].partitions
        assert [(each.replica_id, each.log_end_offset) for each in log.current_voters] == [(1, log.high_watermark)]


def test_the_fields_that_only_old_clients_have(wire):
    body = b"\0\1g" + struct.pack(">ihi", -1, 0, 1) + b"\0\1t" + struct.pack(">iiqq", 1, 0, 7, -1) + b"\0\1m"
    wire.socket.sendall(sized(struct.pack(">hhih", 8, 1, 0, -1) + body))
    assert wire.next_frame()
    assert wire.committed("g", "t") == m.OffsetFetchResponsePartition(0, 7, -1, "m")
    wire.alter("t", "retention.ms", "5")
    (found,) = wire.call(m.DescribeConfigsRequest([m.DescribeConfigsResource(2, "t", None)]), 0).results
    assert [each.name for each in found.configs if not each.is_default] == ["retention.ms"]


def test_the_servers_defaults_are_for_new_topics_only(tmp_path):
    with opened(tmp_path):
        pass
    with opened(tmp_path, topic_defaults={"retention": {"ms": 5000}}) as (served, wire):
        wire.call(m.MetadataRequest([m.MetadataRequestTopic(name="used")]))
        wire.create("created")
        wire.create("table", settings={"cleanup.policy": "compact"})
        for topic in ("own", "reset"):
            wire.create(topic, settings={"retention.ms": "-1"})
        assert wire.alter("t", "segment.ms", "7") == wire.alter("reset", "retention.ms", None, operation=1) == 0
        ages = {topic: queue.retention()[0] for topic, queue in served.node.driver.runner.engine.topics.items()}
        assert ages == {"t": None, "used": 5000, "created": 5000, "table": None, "own": None, "reset": 5000}


def test_what_kafka_refuses_is_logged_or_refused_but_what_is_stored_stays_usable(tmp_path, caplog):
    odd = {"segment.bytes": "100", "segment.ms": "0", "min.insync.replicas": "0", "max.message.bytes": "20000000"}
    with opened(tmp_path) as (_, wire):
        assert wire.create("a.b.c", settings=odd).error_code == wire.create("a_b_c").error_code == 0
        assert all(word in caplog.text for word in (*odd, "collide"))
        assert wire.settings("a.b.c")["max.message.bytes"] == "4194256"
    with opened(tmp_path, strict=True) as (_, wire):
        for name, text in odd.items():
            assert wire.create("new", 1, {name: text}).error_code == wire.alter("t", name, text) == Error.INVALID_CONFIG
        assert wire.create("a.b_c").error_code == Error.INVALID_TOPIC_EXCEPTION
        assert wire.alter("a.b.c", "retention.ms", "5") == 0


def test_each_listener_advertises_its_own_address():
    ports = free_port(), free_port()
    given = serve.command.make_context("serve", ["--store", "s", *(f"--kafka={port}" for port in ports)]).params
    listen = serve.configured(**{name: given[name] for name in given.keys() - {"check", "as_json"}}).kafka.listen
    with serving(memory(), kafka={"listen": listen, "advertise": "inside:1, outside:2"}):
        for port, told in zip(ports, [("inside", 1), ("outside", 2)], strict=True):
            with Wire(f"127.0.0.1:{port}") as wire:
                found = *wire.call(m.MetadataRequest([])).brokers, wire.call(m.FindCoordinatorRequest("g"), 2)
                assert {(each.host, each.port) for each in found} == {told}


def test_an_offset_is_given_back_as_it_was_committed(wire):
    wire.create("two", 2)
    wire.produce("two", batch(b"a", b"b", b"c"))
    for offset in (99, 1):
        assert wire.commit("g", "two", offset, metadata="ü") == 0
        wire.delete_records("two", 2)
        assert wire.committed("g", "two") == m.OffsetFetchResponsePartition(0, offset, 0, "ü")
    assert wire.committed("g", "two", 1).committed_offset == -1
    assert wire.commit("g", "two", 0, metadata="x" * 5000) == Error.OFFSET_METADATA_TOO_LARGE
    assert wire.commit("g", "two", 0, 2) == Error.UNKNOWN_TOPIC_OR_PARTITION
    (everything,) = wire.call(m.OffsetFetchRequest(groups=[m.OffsetFetchRequestGroup("g", topics=None)])).groups
    assert [(each.name, len(each.partitions)) for each in everything.topics] == [("two", 1)]


def state(wire):
    return wire.call(m.DescribeGroupsRequest(["g"])).groups[0].group_state


@pytest.mark.parametrize("whole", [True, False])
def test_a_group_or_its_offsets_are_deleted_only_without_members(wire, whole):
    def delete():
        if whole:
            return wire.call(m.DeleteGroupsRequest(["g"])).results[0].error_code
        found = wire.call(
            m.OffsetDeleteRequest("g", [m.OffsetDeleteRequestTopic("t", [m.OffsetDeleteRequestPartition()])])
        )
        return found.error_code or found.topics[0].partitions[0].error_code

    joined = wire.join_alone("g", group_instance_id="one")
    assert (wire.commit("g", "t", 0), wire.commit("g", "t", 0, joined=joined)) == (Error.UNKNOWN_MEMBER_ID, 0)
    assert (delete(), state(wire)) == (Error.NON_EMPTY_GROUP if whole else Error.GROUP_SUBSCRIBED_TO_TOPIC, "Stable")
    wire.call(m.LeaveGroupRequest("g", members=[m.MemberIdentity("", "one")]))
    assert (state(wire), delete(), state(wire), delete()) == ("Empty", 0, "Dead", Error.GROUP_ID_NOT_FOUND)


@pytest.mark.parametrize("version", [5, 9])
def test_a_static_leader_that_restarts_does_not_assign_again(wire, version):
    first = wire.join_alone("g", group_instance_id="one")
    second = wire.call(join("g", group_instance_id="one"), version)
    assert second.generation_id == first.generation_id
    assert (second.leader == second.member_id) == second.skip_assignment == (version == 9)


def test_operators_see_the_client_and_its_group():
    with (
        serving(memory(), kafka=KAFKA, http={"listen": "127.0.0.1:0"}) as served,
        Wire(served.node.kafka.bootstrap_servers) as wire,
        httpx.Client(base_url=served.http, timeout=PATIENCE, trust_env=False) as http,
    ):
        wire.create("t")
        wire.produce("t", batch(b"a", b"b", b"c"))
        joined = wire.join_alone("g")
        for offset in (0, 2):
            wire.commit("g", "t", offset, joined=joined)
        Transacting(wire).add("t")
        (client,) = http.get("/v1/connections").json()["connections"]
        assert (client["client"], client["groups"]) == ("test (Kafka)", [["default://t", "g"]])
        assert set(http.get("/metrics").text.splitlines()) > {
            'oms_connections{protocol="kafka"} 1',
            "oms_kafka_open_transactions 1",
            'oms_group_consumers{queue="default://t",group="g"} 1',
            'oms_group_lag_messages{queue="default://t",group="g"} 1',
            'oms_group_acknowledged_messages_total{queue="default://t",group="g"} 2',
        }


def test_nothing_is_ready_for_a_group_that_has_only_a_marker_left(served, wire):
    wire.create("t")
    producer = Transacting(wire)
    producer.send("t", b"a")
    producer.commit()
    wire.commit("g", "t", 1)

    time.sleep(0.01)  # The marker must be older than the scrape's millisecond.
    scrape = served.run(served.node.metrics.text()).splitlines()
    assert 'oms_group_oldest_ready_age_seconds{queue="default://t",group="g"} 0' in scrape


def test_a_silent_member_is_removed(served, wire):
    joined = wire.call(join("g", session_timeout_ms=20), 3)
    until(lambda: state(wire) == "Dead")
    assert wire.commit("g", "t", 0, joined=joined) == Error.UNKNOWN_MEMBER_ID
    assert not served.node.driver.runner.assigned


@pytest.mark.parametrize(
    ("sections", "reason"),
    [
        ({"kafka": {"listen": "0.0.0.0:9092"}}, "no users"),
        ({"kafka": {"listen": "PLAINTEXT://127.0.0.1:9092"}}, "HOST:PORT"),
        ({"kafka": {**KAFKA, "advertise": "PLAINTEXT://broker:9092"}}, "HOST:PORT"),
        ({"kafka": {**KAFKA, "advertise": "broker"}}, "HOST:PORT"),
        ({"kafka": {"listen": "9092,0.0.0.0:9093"}}, "no users"),
        ({"kafka": {"listen": "9092,9092"}}, "twice"),
        ({"kafka": {"listen": "9092,9093", "advertise": "broker:9092"}}, "one HOST:PORT for each"),
        ({"kafka": {**KAFKA, "topic_defaults": {"retention": {"ms": "7d"}}}}, "topic_defaults: retention.ms"),
    ],
)
def test_what_cannot_work_is_refused_at_the_start(sections, reason):
    with pytest.raises(OMSRuntimeException, match=reason):
        configure(config_of(memory(), **sections), Security())


def test_cluster_and_topic_ids_differ_between_stores_and_outlast_a_restart(tmp_path):
    def ids(store):
        with serving(str(tmp_path / store), kafka=KAFKA) as server, Wire(server.node.kafka.bootstrap_servers) as wire:
            wire.create("t")
            found = wire.call(m.MetadataRequest(None))
            return {found.cluster_id, bytes(found.topics[0].topic_id)}

    first = ids("a")
    assert ids("a") == first
    assert not ids("b") & first


def test_a_later_flag_for_the_same_port_overrides_the_earlier():
    flags = ["--kafka", "9092", "--kafka", "9093", "--kafka", "localhost:9092"]
    assert serve.command.make_context("serve", flags).params["kafka"] == [("127.0.0.1", 9093), ("localhost", 9092)]
