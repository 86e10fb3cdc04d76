"""A client that sends exactly the requests it is given, for what real clients do not do on demand."""

import socket
import struct
from collections import Counter, deque

from openmessaging.model.kafka import batch as kafka
from openmessaging.model.kafka.batch import KafkaRecord
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.codec import Reader, encode
from tests.waiting import PATIENCE

APIS = {api.request: api for api in m.APIS}
LONG_MS = int(10 * PATIENCE * 1000)


def record(value=b"x", key=None, time=1_700_000_000_000, headers=()):
    return KafkaRecord(0, time, key, value, headers)


def batch(*values, **header):
    """A producer's batch of values or records."""
    records = [each if isinstance(each, KafkaRecord) else record(each) for each in values]
    for delta, each in enumerate(records):
        each.delta = delta
    return kafka.encode(records, kafka.Header(**{"last_delta": len(records) - 1, **header}))


def batches_in(pieces):
    data = b"".join(pieces)
    while data:
        size = kafka.header_of(data).length + kafka.UNCOUNTED
        yield data[:size]
        data = data[size:]


def records_in(pieces):
    """The records of a fetch by offset."""
    return {kafka.header_of(data).base_offset + x.delta: x for data in batches_in(pieces) for x in kafka.records(data)}


def committed_in(pieces, aborted):
    """The values that a `read_committed` consumer takes from a fetch, given producer ids by first aborted offset."""
    ahead, aborting, found = sorted(aborted.items()), set(), {}
    for data in batches_in(pieces):
        header = kafka.header_of(data)
        while ahead and ahead[0][0] <= header.base_offset + header.last_delta:
            aborting.add(ahead.pop(0)[1])
        if header.attributes & kafka.CONTROL:
            aborting -= {header.producer_id} if next(kafka.records(data)).key == bytes(4) else set()
        elif not (header.attributes & kafka.TRANSACTIONAL and header.producer_id in aborting):
            found |= {offset: each.value for offset, each in records_in([data]).items()}
    return found


def frame(request, version, number=0):
    api = APIS[type(request)]
    flexible = version >= api.flexible_since
    head = struct.pack(">hhih", api.key, version, number, 4) + b"test" + b"\0" * flexible
    return sized(head + b"".join(encode(request, version, flexible)))


def sized(data):
    return len(data).to_bytes(4) + data


def produce(topic, data, partition=0, acks=-1):
    return m.ProduceRequest(
        None, acks, LONG_MS, [m.TopicProduceData(topic, [m.PartitionProduceData(partition, [data])])]
    )


def fetch(topic, offset=0, partition=0, max_bytes=1 << 20, **more):
    wanted = m.FetchPartition(partition, fetch_offset=offset, partition_max_bytes=max_bytes)
    return m.FetchRequest(topics=[m.FetchTopic(topic, [wanted])], **more)


def join(group, topic="t", member_id="", **more):
    subscription = struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + bytes(4)
    fields = {"session_timeout_ms": LONG_MS, "rebalance_timeout_ms": LONG_MS, "protocol_type": "consumer", **more}
    protocols = [m.JoinGroupRequestProtocol("range", subscription)]
    return m.JoinGroupRequest(group, member_id=member_id, protocols=protocols, **fields)


class Wire:
    def __init__(self, address, tls=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), PATIENCE)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self._file = self.socket.makefile("rb")
        self._asked = deque()
        self._number = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._file.close()
        self.socket.close()

    def send(self, request, version=None):
        api = APIS[type(request)]
        version = api.newest if version is None else version
        self._number += 1
        if getattr(request, "acks", 1):
            self._asked.append((api, version, self._number))
        self.socket.sendall(frame(request, version, self._number))

    def next_frame(self):
        """The next frame; None if the server has hung up."""
        try:
            head = self._file.read(4)
        except ConnectionError:
            return None
        return self._file.read(int.from_bytes(head)) if head else None

    def receive(self):
        api, version, number = self._asked.popleft()
        if (data := self.next_frame()) is None:
            return None
        reader, flexible = Reader(data), version >= api.flexible_since
        assert int.from_bytes(reader.take(4)) == number
        if flexible and api.request is not m.ApiVersionsRequest:
            reader.skip_tags()
        response = reader.message(api.response, version, flexible)
        assert reader.at == len(data)
        return response

    def call(self, request, version=None):
        self.send(request, version)
        return self.receive()

    def create(self, topic, partitions=1, settings=None, **more):
        configs = [m.CreatableTopicConfig(*pair) for pair in (settings or {}).items()]
        return self.call(m.CreateTopicsRequest([m.CreatableTopic(topic, partitions, 1, [], configs)], **more)).topics[0]

    def topics(self):
        return {each.name: each for each in self.call(m.MetadataRequest(None)).topics}

    def produce(self, *arguments, **more):
        return self.call(produce(*arguments, **more)).responses[0].partition_responses[0]

    def fetch(self, *arguments, **more):
        return self.call(fetch(*arguments, **more)).responses[0].partitions[0]

    def values(self, *arguments, **more):
        found = self.fetch(*arguments, **more)
        assert found.error_code == 0
        return {offset: each.value for offset, each in records_in(found.records).items()}

    def read_committed(self, *arguments, **more):
        found = self.fetch(*arguments, isolation_level=1, **more)
        assert found.error_code == 0
        return committed_in(found.records, {each.first_offset: each.producer_id for each in found.aborted_transactions})

    def offset_at(self, topic, time, isolation=0):
        request = m.ListOffsetsRequest(
            -1, isolation, [m.ListOffsetsTopic(topic, [m.ListOffsetsPartition(timestamp=time)])]
        )
        found = self.call(request).topics[0].partitions[0]
        assert found.error_code == 0
        return found.offset, found.timestamp

    def delete_records(self, topic, offset):
        request = m.DeleteRecordsRequest([m.DeleteRecordsTopic(topic, [m.DeleteRecordsPartition(0, offset)])])
        return self.call(request).topics[0].partitions[0]

    def commit(self, group, topic, offset, partition=0, metadata="", joined=None):
        topics = [
            m.OffsetCommitRequestTopic(topic, [m.OffsetCommitRequestPartition(partition, offset, 0, -1, metadata)])
        ]
        member = (joined.generation_id, joined.member_id) if joined else ()
        return self.call(m.OffsetCommitRequest(group, *member, topics=topics)).topics[0].partitions[0].error_code

    def committed(self, group, topic, partition=0):
        request = m.OffsetFetchRequest(group, [m.OffsetFetchRequestTopic(topic, [partition])], require_stable=True)
        return self.call(request, 7).topics[0].partitions[0]

    def join_alone(self, group, topic="t", **more):
        joined = self.call(join(group, topic, **more), 5 if "group_instance_id" in more else 3)
        if not joined.error_code:
            assert self.call(m.SyncGroupRequest(group, joined.generation_id, joined.member_id)).error_code == 0
        return joined

    def settings(self, topic):
        found = self.call(m.DescribeConfigsRequest([m.DescribeConfigsResource(2, topic, None)])).results[0]
        return {each.name: each.value for each in found.configs}

    def alter(self, topic, name, value, operation=0, kind=2):
        change = m.IncrementalAlterConfigsAlterableConfig(name, operation, value)
        request = m.IncrementalAlterConfigsRequest([m.IncrementalAlterConfigsResource(kind, topic, [change])])
        return self.call(request).responses[0].error_code


class Fetching:
    """A consumer of a topic. It takes all its offsets, and returns the results that it gets, by partition number."""

    def __init__(self, wire, version=None, *, session=True, topic="t"):
        self.wire, self.version, self.topic = wire, version, topic
        self.id, self.epoch, self._offsets = 0, 0 if session else -1, {}

    def send(self, offsets, **more):
        before, self._offsets = self._offsets if self.id else {}, dict(offsets)
        named = [m.FetchPartition(x, -1, at, -1, -1, 1 << 20) for x, at in offsets.items() if before.get(x) != at]
        request = m.FetchRequest(session_id=self.id, session_epoch=self.epoch, **more)
        request.topics = [m.FetchTopic(self.topic, named)]
        request.forgotten_topics_data = [m.ForgottenTopic(self.topic, [*before.keys() - offsets.keys()])]
        self.wire.send(request, self.version)

    def receive(self):
        response = self.wire.receive()
        assert response.error_code == 0
        self.id, self.epoch = response.session_id, self.epoch + bool(response.session_id)
        return {each.partition_index: each for topic in response.responses for each in topic.partitions}

    def fetch(self, offsets, **more):
        self.send(offsets, **more)
        return self.receive()


class Transacting:
    """A transactional producer. Its methods return error codes, and its `wire` can be replaced."""

    def __init__(self, wire, name="tx", timeout_ms=LONG_MS):
        self.wire, self.name, self.timeout_ms, self.id, self.epoch = wire, name, timeout_ms, -1, -1
        self.refusal = self.init()

    def init(self):
        given = self.wire.call(m.InitProducerIdRequest(self.name, self.timeout_ms, self.id, self.epoch))
        if not given.error_code:
            self.id, self.epoch, self.sequences = given.producer_id, given.producer_epoch, Counter()
        return given.error_code

    def add(self, *topics):
        wanted = [m.AddPartitionsToTxnTopic(topic, [0]) for topic in topics]
        response = self.wire.call(m.AddPartitionsToTxnRequest(self.name, self.id, self.epoch, wanted))
        return [each.results_by_partition[0].partition_error_code for each in response.results_by_topic_v3_and_below]

    def produce(self, topic, *values):
        numbers = {"producer_id": self.id, "epoch": self.epoch, "sequence": self.sequences[topic]}
        code = self.wire.produce(topic, batch(*values, attributes=kafka.TRANSACTIONAL, **numbers)).error_code
        self.sequences[topic] += 0 if code else len(values)
        return code

    def send(self, topic, *values):
        assert (self.add(topic), self.produce(topic, *values)) == ([0], 0)
        return self

    def send_offset(self, group, topic, offset, generation=-1, member=""):
        assert self.wire.call(m.AddOffsetsToTxnRequest(self.name, self.id, self.epoch, group)).error_code == 0
        topics = [m.TxnOffsetCommitRequestTopic(topic, [m.TxnOffsetCommitRequestPartition(0, offset)])]
        request = m.TxnOffsetCommitRequest(self.name, group, self.id, self.epoch, generation, member, None, topics)
        return self.wire.call(request).topics[0].partitions[0].error_code

    def commit(self, version=None, *, committed=True):
        response = self.wire.call(m.EndTxnRequest(self.name, self.id, self.epoch, committed), version)
        return response and response.error_code

    def abort(self):
        return self.commit(committed=False)


class Sharing:
    """A member of the share group `g` that reads a topic's first partition."""

    def __init__(self, wire, name="member", topic="t"):
        self.wire, self.name, self.epoch = wire, name, 0
        joined = wire.call(m.ShareGroupHeartbeatRequest("g", name, 0, None, [topic]))
        self.topic_id = joined.assignment.topic_partitions[0].topic_id

    def _call(self, kind, **fields):
        self.epoch += 1
        return self.wire.call(kind("g", self.name, self.epoch - 1, **fields))

    def results(self, count=500, wait_ms=0):
        topics = [m.ShareFetchFetchTopic(self.topic_id, [m.ShareFetchFetchPartition(0)])]
        return (
            self._call(m.ShareFetchRequest, topics=topics, max_records=count, max_wait_ms=wait_ms)
            .responses[0]
            .partitions
        )

    def fetch(self, *arguments, **more):
        """The value and the delivery count of each acquired record, by offset."""
        (found,) = self.results(*arguments, **more)
        assert found.error_code == 0
        records = records_in(found.records)
        runs = [(range(x.first_offset, x.last_offset + 1), x.delivery_count) for x in found.acquired_records]
        return {offset: (records[offset].value, count) for offsets, count in runs for offset in offsets}

    def acknowledge(self, first, last, *types):
        partition = m.AcknowledgePartition(0, [m.ShareAcknowledgeAcknowledgementBatch(first, last, types)])
        response = self._call(m.ShareAcknowledgeRequest, topics=[m.AcknowledgeTopic(self.topic_id, [partition])])
        return response.error_code or response.responses[0].partitions[0].error_code
