"""confluent-kafka and aiokafka, with their stock settings, beside native clients."""

import sys
from contextlib import closing

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

from openmessaging.model.kafka.batch import header_of
from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.settings import GROUP
from openmessaging.testing.servers.plugin import oms_kafka  # noqa: F401
from tests.server.kafka.wire import batch, batches_in
from tests.waiting import PATIENCE, until


def consumer_of(address, **more):
    settings = {"bootstrap.servers": address, "group.id": "g", "auto.offset.reset": "earliest", "check.crcs": True}
    return closing(Consumer(settings | {name.replace("_", "."): value for name, value in more.items()}))


def only(futures):
    (future,) = futures.values()
    return future.result(PATIENCE)


@pytest.mark.parametrize(("code", "compression"), list(enumerate(["none", "gzip", "snappy", "lz4", "zstd"])))
def test_both_protocols_receive_what_kafkas_producer_sends(address, wire, native, code, compression):
    sent = [(b"k%d" % n, b"%d" % n * 500, [("n", b"%d" % n)], 1_000 + n) for n in range(300)]
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "compression.type": compression})
    for key, value, headers, time in sent:
        producer.produce("t", value, key, headers=headers, timestamp=time)
    assert producer.flush(PATIENCE) == 0
    producer.close()
    assert {header_of(each).attributes for each in batches_in(wire.fetch("t").records)} == {code}
    with consumer_of(address) as consumer:
        consumer.subscribe(["t"])
        assert [(x.key(), x.value(), x.headers(), x.timestamp()[1]) for x in consumer.consume(300, PATIENCE)] == sent
        assert consumer.offsets_for_times([TopicPartition("t", 0, 1_123)], PATIENCE)[0].offset == 123
    assert wire.committed("g", "t").committed_offset == 300
    with native.create_pull_consumer("t", "ours", prefetch=70) as ours:
        found = [ours.receive(PATIENCE) for _ in sent]
    assert [
        (x.key.encode(), x.data, [("n", x.properties["n"].encode())], x.header.born_timestamp) for x in found
    ] == sent
    assert len({x.message_id for x in found}) == 300


def test_kafkas_consumer_receives_native_messages(address, native):
    with native.create_producer() as producer:
        message = producer.create_message("orders", b"tea", key="alice", properties={"shop": "north"})
        result = producer.send(message)
    with consumer_of(address) as consumer:
        consumer.subscribe(["orders"])
        found = consumer.poll(PATIENCE)
    assert (found.key(), found.value(), found.timestamp()[1]) == (b"alice", b"tea", message.header.born_timestamp)
    assert dict(found.headers())["shop"] == b"north"
    assert dict(found.headers())["oms"].startswith(result.message_id.encode())


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky", "by the server"])
def test_consumers_share_the_partitions_and_take_over(address, wire, strategy):
    wire.create("four", 4)
    settings = {"partition_assignment_strategy": strategy, "heartbeat_interval_ms": 50}
    if strategy == "by the server":
        settings = {"group_protocol": "consumer"}
        wire.alter("g", "consumer.heartbeat.interval.ms", "50", kind=GROUP)

    def shares(*consumers):
        assert [each.poll(0) for each in consumers] == [None] * len(consumers)
        return [{part.partition for part in each.assignment()} for each in consumers]

    with consumer_of(address, **settings) as first:
        first.subscribe(["four"])
        with consumer_of(address, **settings) as second:
            second.subscribe(["four"])
            mine, other = until(lambda: shares(first, second), lambda found: [*map(len, found)] == [2, 2])
            assert mine | other == {0, 1, 2, 3}
        until(lambda: shares(first) == [{0, 1, 2, 3}])


def test_the_admin_client_manages_a_topic(address):
    admin = AdminClient({"bootstrap.servers": address})
    only(admin.create_topics([NewTopic("a", 2, 3, config={"retention.ms": "60000", "segment.bytes": "2000000"})]))
    only(admin.create_partitions([NewPartitions("a", 5)]))
    assert len(admin.list_topics(timeout=PATIENCE).topics["a"].partitions) == 5
    found = only(admin.describe_configs([ConfigResource("topic", "a")]))
    own = {name: each.value for name, each in found.items() if not each.is_default}
    assert own == {"retention.ms": "60000", "segment.bytes": "2000000"}
    only(admin.delete_topics(["a"]))
    assert admin.list_topics(timeout=PATIENCE).topics == {}


def test_a_transaction_takes_records_and_offsets_together_and_a_successor_fences(address, wire):
    settings = {"bootstrap.servers": address, "transactional.id": "one"}
    first = Producer(settings)
    with closing(Producer(settings)) as second, consumer_of(address) as consumer:
        first.init_transactions(PATIENCE)
        consumer.subscribe(["t"])
        until(lambda: consumer.poll(0) or consumer.assignment())
        wire.create("source")
        ends = first.abort_transaction, first.commit_transaction, second.init_transactions
        for number, end in enumerate(ends):
            first.begin_transaction()
            first.produce("t", b"%d" % number)
            first.send_offsets_to_transaction([TopicPartition("source", 0, number)], consumer.consumer_group_metadata())
            first.flush()
            end(PATIENCE)
        with pytest.raises(KafkaException, match="fenced"):
            first.commit_transaction(PATIENCE)
        del first, ends  # once it is fenced, `close` raises too
        wire.produce("t", batch(b"last"))
        assert [each.value() for each in consumer.consume(2, PATIENCE)] == [b"1", b"last"]
    assert wire.committed("g", "source").committed_offset == 1


async def test_aiokafka_reads_only_what_was_committed(address):
    at = {"bootstrap_servers": address}
    async with AIOKafkaProducer(**at, transactional_id="one") as producer:
        for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
            await producer.begin_transaction()
            await producer.send_and_wait("t", value)
            await end()
    async with AIOKafkaConsumer("t", **at, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
        assert (await consumer.getone()).value == b"committed"


def test_the_newer_protocol_goes_on_from_the_classic_one_and_follows_a_pattern(address, wire):
    wire.alter("g", "consumer.heartbeat.interval.ms", "50", kind=GROUP)
    wire.produce("t", batch(b"done", b"next"))
    wire.commit("g", "t", 1)
    admin = AdminClient({"bootstrap.servers": address})
    with consumer_of(address, group_protocol="consumer") as consumer:
        consumer.subscribe(["^t[0-9]*"])
        assert consumer.poll(PATIENCE).value() == b"next"
        for topic in ("tea", "t2"):
            wire.create(topic)
            wire.produce(topic, batch(b"x"))
        assert consumer.poll(PATIENCE).topic() == "t2"
        (member,) = only(admin.describe_consumer_groups(["g"])).members
        assert [each.topic for each in member.assignment.topic_partitions] == ["t", "t2"]
    found = only(admin.describe_consumer_groups(["g"]))
    assert (found.type.name, found.state.name, wire.committed("g", "t").committed_offset) == ("CONSUMER", "EMPTY", 2)


def test_a_member_of_the_newer_protocol_is_told_why_it_cannot_join(wire, monkeypatch):
    def join(group="g", **fields):
        return wire.call(m.ConsumerGroupHeartbeatRequest(group, **fields))

    wire.join_alone("old")
    assert "has members of the classic protocol" in join("old").error_message
    assert join(server_assignor="sticky").error_code == Error.UNSUPPORTED_ASSIGNOR
    assert join(subscribed_topic_regex="(").error_code == Error.INVALID_REGULAR_EXPRESSION
    monkeypatch.setitem(sys.modules, "re2", None)
    assert "pip install google-re2" in join(subscribed_topic_regex="t").error_message


async def test_aiokafka_goes_on_from_its_commit_after_a_kill(oms_kafka):  # noqa: F811
    at = {"bootstrap_servers": oms_kafka.bootstrap_servers}
    async with AIOKafkaProducer(**at, enable_idempotence=True, compression_type="snappy") as producer:
        for value in (b"one" * 99, b"two" * 99):
            await producer.send_and_wait("new", value)

    async def take_one():
        settings = {"group_id": "g", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        async with AIOKafkaConsumer("new", **at, **settings) as consumer:
            found = await consumer.getone()
            await consumer.commit()
            return found.value

    assert await take_one() == b"one" * 99
    oms_kafka.kill()
    oms_kafka.start()
    assert await take_one() == b"two" * 99
