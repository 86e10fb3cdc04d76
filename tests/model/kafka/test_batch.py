"""Kafka's batches, beside aiokafka's implementation, and under mutation."""

import random
import tracemalloc

import pytest
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from hypothesis import example, given
from hypothesis import strategies as st

from openmessaging.model import batch as native
from openmessaging.model.headers import FIELDS, check_types
from openmessaging.model.kafka import batch as kafka
from openmessaging.model.kafka import compression, stored
from openmessaging.model.kafka.errors import Error, KafkaError
from tests.server.kafka.wire import batch, record

BYTES = st.none() | st.binary(max_size=70) | st.sampled_from([63, 64, 8191, 8192]).map(bytes)
RECORDS = st.lists(
    st.builds(record, BYTES, BYTES, st.integers(0, (1 << 63) - 1), st.lists(st.tuples(st.text(), BYTES), max_size=3)),
    min_size=1,
    max_size=5,
)
COMPRESSED = (compression.GZIP, compression.SNAPPY, compression.LZ4, compression.ZSTD)


def fields(records):
    return [(x.key, x.value, x.timestamp_ms, list(x.headers)) for x in records]


def read_by_aiokafka(data):
    found = DefaultRecordBatch(data)
    assert found.validate_crc()
    return [(x.key, x.value, x.timestamp, x.headers) for x in found]


def in_store(data):
    wrapped = stored.wrap(kafka.check(data), 5, 1, 0)
    return wrapped.head + wrapped.payload


def sealed(payload, **header):
    return kafka._seal(kafka.Header(**{"count": 1, "first_ms": 0, **header}), payload)


def refusal(data):
    with pytest.raises(KafkaError) as caught:
        kafka.check(data)
    return caught.value.code


@given(RECORDS, st.integers(0, 4))
def test_each_reads_what_the_other_writes(records, kind):
    assert read_by_aiokafka(batch(*records, attributes=kind)) == fields(records)
    builder = DefaultRecordBatchBuilder(2, kind, 0, -1, -1, -1, 1 << 20)
    for each in records:
        builder.append(each.delta, each.timestamp_ms, each.key, each.value, each.headers)
    checked = kafka.check(data := bytes(builder.build()))
    assert checked.data == data
    assert checked.keyless == sum(each.key is None for each in records)
    assert fields(kafka.records(data)) == fields(records)


def test_offset_deltas_of_three_bytes_are_read():
    assert [x.delta for x in kafka.records(kafka.check(batch(*[b""] * 9000)).data)] == [*range(9000)]


@pytest.mark.parametrize("kind", range(5))
def test_whatever_passes_the_check_is_read_by_both_protocols(kind):
    chance, passed = random.Random(kind), 0
    sound = batch(record(b"v" * 70, b"key", headers=[("a", b"1"), ("b", None)]), None, b"", attributes=kind)
    for _ in range(4000):
        payload = bytearray(sound[kafka.HEADER.size :])
        for _ in range(chance.randint(1, 2)):
            at = chance.randrange(len(payload))
            payload[at : at + chance.choice((0, 1, 1, 1, 5))] = chance.randbytes(chance.choice((0, 1, 1, 1, 5)))
        try:
            data = kafka.check(sealed(bytes(payload), attributes=kind, count=3, last_delta=2, first_ms=999)).data
        except KafkaError:
            continue
        passed += 1
        assert len(native.decode(stored.as_native(in_store(data)))[2]) == 3
        assert read_by_aiokafka(data) == fields(kafka.records(data))
    assert 0 < passed < 4000


NAMES = st.sampled_from(["oms", "oms-types", "x", "", *(f"oms-{name}" for name in FIELDS)])
VALUES = BYTES | st.sampled_from([b"9" * 30, b"-1", b"1", b"x=long", b"id " + b"9" * 30 + b" host", b"id -5 host"])


@given(st.lists(st.tuples(NAMES, VALUES), max_size=4), BYTES)
@example([("oms-bornTimestamp", b"-1")], None)
@example([("oms", b"id -5 host")], None)
def test_no_header_stops_a_conversion_in_either_direction(headers, key):
    converted = stored.as_native(in_store(batch(record(b"body", key, headers=headers))))
    check_types(native.decode(converted)[2][0].headers)
    (back,) = kafka.records(kafka.check(batch(*stored.kafka_records(converted))).data)
    assert (back.key, back.value) == (key, b"body")


@pytest.mark.parametrize("kind", COMPRESSED)
def test_a_compression_bomb_is_refused_in_bounded_memory(kind):
    bomb = sealed(compression.compress(kind, bytes(64 << 20)), attributes=kind)
    tracemalloc.start()
    try:
        assert refusal(bomb) is Error.MESSAGE_TOO_LARGE
        assert tracemalloc.get_traced_memory()[1] < 40 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("kind", COMPRESSED)
def test_a_frame_must_be_whole_and_alone(kind):
    payload = batch(b"x" * 99, attributes=kind)[kafka.HEADER.size :]
    for wrong in (b"", payload[:-1], payload + b"\0", payload * 2):
        assert refusal(sealed(wrong, attributes=kind)) is Error.INVALID_RECORD


def test_a_missing_latest_time_is_filled_in():
    payload = batch(record(time=0), record(time=7))[kafka.HEADER.size :]
    data = kafka.check(sealed(payload, count=2, last_delta=1, max_ms=-1)).data
    assert kafka.header_of(data).max_ms == 7
    assert len(read_by_aiokafka(data)) == 2
