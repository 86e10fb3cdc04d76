"""One broker for both protocols."""

import pytest

from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.compression import ZSTD
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import Error
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from openmessaging.server.kafka import messages as m
from tests.server.kafka.wire import LONG_MS, batch, record, records_in
from tests.waiting import PATIENCE, until


def store(served, records, attributes=0):
    """Send a native batch that no producer of this library would make."""
    made = encode(records, shared=encode_shared({}), born_ms=1, producer_id=1, first_sequence=0, attributes=attributes)
    served.node.driver.runner.send([OutgoingBatch("default://t", 0, made)])


def test_a_native_property_of_a_wrong_type_stops_no_reader(served, wire):
    store(served, [Record(b"odd", properties={"list": [1], "nothing": None})])
    assert dict(records_in(wire.fetch("t").records)[0].headers)["list"] == b"[1]"


def test_a_native_consumer_gets_nulls_binary_keys_and_the_time_0(wire, native):
    wire.produce("t", batch(record(None, b"\xff", 0), record(b"", b"", 9, [("raw", b"\xfe")])))
    null, empty = native.resource_manager().browse("t")
    assert (null.key_bytes, null.header.born_timestamp, null.properties["kafka_tombstone"]) == (b"\xff", 0, True)
    assert (empty.key, empty.data, dict(empty.properties)) == ("", b"", {"raw": b"\xfe"})


def test_a_time_before_1970_and_a_header_name_that_is_no_text_fail_no_batch(wire, native):
    class NoText(str):
        def encode(self):
            return b"a\xff"

    sent = batch(record(time=-315_619_200_000), record(time=5, headers=[(NoText(), b"v")]), attributes=1)
    assert wire.produce("t", sent).error_code == 0
    first, second = records_in(wire.fetch("t").records).values()
    assert (first.timestamp_ms, second.headers, wire.offset_at("t", 0)) == (
        -315_619_200_000,
        [("a\uf7ff", b"v")],
        (1, 5),
    )
    assert [dict(each.properties) for each in native.resource_manager().browse("t")] == [{}, {"a\uf7ff": "v"}]
    far_apart = batch(*(record(time=each) for each in (0, (1 << 63) - 1, -2)))
    assert wire.produce("t", far_apart).error_code == Error.INVALID_TIMESTAMP


def test_routes_filters_copies_and_dead_letters_keep_a_record(wire, native):
    manager = native.resource_manager()
    manager.routing("t", "routed")
    wire.produce("t", batch(b"other", record(None, b"\xff", 7, [("shop", b"north")]), attributes=3))
    manager.copy_queue("t", "copied")
    with native.create_pull_consumer("t", "g", filter="shop = 'north'", order="key") as consumer:
        consumer.receive(PATIENCE).reject("no")
    for topic in ("routed", "copied", "t.g.dead-letter"):
        *_, last = records_in(wire.fetch(topic, max_wait_ms=LONG_MS, min_bytes=1).records).values()
        assert (last.value, last.key, last.timestamp_ms, dict(last.headers)["shop"]) == (None, b"\xff", 7, b"north")
    assert wire.offset_at("t.g.dead-letter", 0) == (0, 7)


def test_no_priority_hides_a_message(wire, native, caplog):
    native.send("read", b"plain")
    assert wire.values("read") == {0: b"plain"}
    for queue in ("read", "unread"):
        native.send(queue, b"urgent", priority=9)
    assert wire.values("read") == {0: b"plain", 1: b"urgent"}
    assert wire.fetch("unread").error_code == Error.INVALID_TOPIC_EXCEPTION
    assert "unread has priorities" in caplog.text
    assert wire.topics().keys() == {"t", "read"}


def test_delayed_messages_come_when_due_and_expired_ones_never(served, wire, native):
    native.send("t", b"tomorrow", delay=86_400)
    store(served, [Record(b"expired", headers={"expireTime": 2})], EXPIRES)
    native.send("t", b"soon", delay=0.01)
    until(lambda: wire.values("t") == {1: b"soon"})


def test_compressed_batches_reach_the_other_protocol_in_bounded_answers(served, wire, native):
    body = bytes(3 << 20)
    for _ in range(2):
        store(served, [Record(body)] * 5, ZSTD)
    assert [[*wire.values("t", offset)] for offset in (0, 2, 4, 5)] == [[0, 1], [2, 3], [4], [5, 6]]
    wire.create("back")
    for _ in range(5):
        wire.produce("back", batch(body, attributes=4))
    with native.create_pull_consumer("back", "g") as consumer:
        assert len(consumer.batch_receive(5, PATIENCE)) == 2


def test_a_group_goes_on_in_the_other_protocol_but_never_uses_both(wire, native):
    manager = native.resource_manager()
    wire.produce("t", batch(b"0", b"1", b"2", b"3"))
    joined = wire.join_alone("g")
    assert wire.commit("g", "t", 1, metadata="mine", joined=joined) == 0
    assert manager.describe_group("t", "g").lag == 3
    for refused in (
        native.create_pull_consumer("t", "g").start,
        lambda: manager.seek_group("t", "g", "earliest"),
        lambda: manager.pause_group("t", "g"),
        lambda: manager.delete_group("t", "g"),
    ):
        with pytest.raises(OMSRuntimeException, match="has Kafka consumers"):
            refused()
    assert wire.call(m.LeaveGroupRequest("g", joined.member_id), 2).error_code == 0
    with native.create_pull_consumer("t", "g", invisible_time=10 * PATIENCE) as consumer:
        one, two, three = consumer.batch_receive(3, PATIENCE)
        assert one.data == b"1"
        assert wire.join_alone("g").error_code == Error.INCONSISTENT_GROUP_PROTOCOL
        assert wire.commit("g", "t", 0) == Error.UNKNOWN_MEMBER_ID
        consumer.ack([one, three])
        two.nack()
        consumer.flush()
        assert (wire.committed("g", "t").committed_offset, wire.committed("g", "t").metadata) == (2, "")
        assert wire.join_alone("g").error_code == 0
        with pytest.raises(OMSRuntimeException, match="has Kafka consumers"):
            consumer.receive(PATIENCE)


def test_added_partitions_reach_the_groups_of_both_protocols(wire, native):
    wire.commit("theirs", "t", 0)
    with native.create_pull_consumer("t", "ours") as consumer:
        grow = m.CreatePartitionsRequest([m.CreatePartitionsTopic("t", 3, None)])
        assert [wire.call(grow).results[0].error_code for _ in range(2)] == [0, Error.INVALID_PARTITIONS]
        wire.produce("t", batch(b"new"), 2)
        assert consumer.receive(PATIENCE).partition == 2
    assert wire.committed("theirs", "t", 2).committed_offset == 0


def test_names(wire, native):
    manager = native.resource_manager()
    manager.create_namespace("sales")
    manager.create_queue("a b")
    topics = ["changelog__a", "data__2024", "x__-y", "sales__-orders", "__own"]
    assert {wire.create(topic).error_code for topic in topics} == {0}
    manager.create_namespace("x")
    assert wire.topics().keys() == {"t", "a__20b", *topics}
    assert manager.list_queues("sales") == {"sales://orders"}
    assert {"default://data__2024", "default://x__-y"} < manager.list_queues()
    assert {wire.create(name).error_code for name in ("", "..", "a b", "x" * 250)} == {Error.INVALID_TOPIC_EXCEPTION}
    groups = ["a/b", "a%2Fb", "a%2Fb%", " ", "", "grüße"]
    assert {wire.commit(group, "a__20b", offset) for offset, group in enumerate(groups)} == {0}
    assert [wire.committed(group, "a__20b").committed_offset for group in groups] == [*range(6)]
    assert [each.group_id for each in wire.call(m.ListGroupsRequest()).groups] == sorted(groups)


def test_settings_are_the_same_from_both_sides(wire, native):
    manager, most = native.resource_manager(), str((1 << 63) - 1)
    manager.create_queue("q", deduplication_window=5)
    assert (wire.settings("t")["retention.ms"], wire.settings("q")["retention.ms"]) == ("-1", "604800000")
    assert wire.alter("q", "retention.ms", "1500") == wire.alter("q", "segment.ms", "7") == 0
    assert manager.describe_queue("q").config == {"deduplication_window": 5, "retention": "keep", "retention_age": 1.5}
    manager.update_queue("q", retention_age=60)
    assert wire.alter("q", "retention.bytes", most) == 0
    assert wire.settings("q").items() > {("retention.ms", "60000"), ("retention.bytes", most), ("segment.ms", "7")}
    assert wire.alter("q", "cleanup.policy", "compact") == 0
    assert manager.describe_queue("q").config["compact"]
    assert wire.alter("q", "cleanup.policy", "delete") == Error.INVALID_CONFIG
