"""A message as a record of Kafka, both ways."""

from random import Random
from typing import Any, NamedTuple
from unittest import mock

import pytest
from confluent_kafka import TIMESTAMP_CREATE_TIME, Message
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.kafka import codec
from openmessaging.drivers.kafka.codec import placement_of, to_records
from openmessaging.model.batch import encode, encode_own, encode_shared, with_own
from openmessaging.model.formats.cloud_event import CloudEvent, from_cloudevent, to_cloudevent
from openmessaging.model.kafka import mapping
from openmessaging.model.kafka.mapping import natives, to_record
from openmessaging.model.keys import key_of_bytes
from openmessaging.model.message import Message as OurMessage
from openmessaging.model.message import Record
from tests.model.batches import ROUNDS, random_batch

BORN = 1_533_780_827_824
ID = "01651c761eb0a1b2c3d4e50000000001"


class Native(NamedTuple):
    value: bytes | None
    key: str | bytes | None
    timestamp_ms: int
    headers: list[tuple[str, str | bytes | None]]


def sent(*records: Record, compact: bool = False, crc32c: bool = True) -> list[Native]:
    shared = encode_shared({"bornHost": "web-1:4711"})
    batch = encode(records, shared=shared, born_ms=BORN, producer_id=0xA1B2C3D4E5, first_sequence=1)
    return [Native(*each) for each in natives(*batch.decoded(), compact, crc32c)]


def read(native: Native) -> Record:
    return to_records([fetched(native)])[0]


def fetched(native: Native, offset: int = 7) -> Message:
    key = native.key.encode() if isinstance(native.key, str) else native.key
    headers = [(name, value.encode() if isinstance(value, str) else value) for name, value in native.headers]
    stamp = (TIMESTAMP_CREATE_TIME, native.timestamp_ms)
    return Message(topic="q", partition=0, offset=offset, key=key, value=native.value, headers=headers, timestamp=stamp)


def test_a_plain_message_costs_one_header() -> None:
    first, second = sent(Record(b"a"), Record(b"b", "alice"))
    assert first == Native(b"a", None, BORN, [("oms", f"{ID} {BORN} web-1:4711".encode())])
    assert (second.key, second.headers) == ("alice", [("oms", f"{ID[:-1]}2 {BORN} web-1:4711".encode())])
    record = read(second)
    assert (record.data, record.message_key, record.properties) == (b"b", "alice", None)
    place = {"bornTimestamp": BORN, "storeTimestamp": BORN, "offset": 7}
    assert record.headers == {"messageId": ID[:-1] + "2", "bornHost": "web-1:4711", **place}


def test_properties_and_fields_are_headers_too() -> None:
    properties: dict[str, Any] = {"s": "x", "n": 7, "f": 2.5, "b": True, "raw": b"ok", "oms-x": "y"}
    (native,) = sent(Record(b"a", None, properties, {"priority": 9, "traceId": "t"}))
    assert dict(native.headers)["oms-types"] == "n=long,f=double,b=boolean,raw=binary"
    record = read(native)
    assert record.properties == properties
    assert record.headers is not None
    assert (record.headers["priority"], record.headers["traceId"]) == (9, "t")
    assert (record.headers["bornTimestamp"], record.headers["messageId"]) == (BORN, ID)


def test_a_text_with_a_nul_goes_as_bytes_for_the_client_would_end_it_there() -> None:
    assert (b"a\0b") in dict(sent(Record(b"", None, {"x": "a\0b"}))[0].headers).values()


def test_where_the_broker_writes_its_own_time_the_senders_is_a_header() -> None:
    for record in (Record(b"a"), Record(b"a", None, {"x": "y"})):
        (native,) = sent(record)
        later = native._replace(timestamp_ms=BORN + 5)
        found = read(later).headers
        assert found is not None
        assert (found["bornTimestamp"], found["storeTimestamp"]) == (BORN, BORN + 5)


def test_an_empty_body_is_a_tombstone_where_the_queue_is_compacted() -> None:
    assert [each.value for each in sent(Record(b"", "k"), Record(b"v", "k"), compact=True)] == [None, b"v"]
    assert [each.value for each in sent(Record(b"", "k"))] == [b""]
    assert read(Native(None, "k", BORN, [])).data == b""


def test_what_other_programs_write_is_kept() -> None:
    record = read(Native(b"x", b"\xff\x00", BORN, [("h", b"v"), ("bin", b"\xff"), ("none", None)]))
    assert record.properties == {"kafka-key": b"\xff\x00", "h": "v", "bin": b"\xff", "none": ""}
    assert record.message_key == key_of_bytes(b"\xff\x00")
    odd = read(Native(b"x", None, BORN, [("oms", b"not ours"), ("oms", None)]))
    assert odd.properties == {"oms": ""}
    batch = encode_own([Record(b"x", record.message_key, record.properties, {"messageId": "m", "bornTimestamp": 5})], 9)
    ((_, key, timestamp_ms, headers),) = natives(*batch.decoded(), False, True)
    assert (key, timestamp_ms) == (b"\xff\x00", 9)  # of the copy: retention goes by it
    assert dict(headers) == {"oms-messageId": "m", "oms-bornTimestamp": "5", "h": "v", "bin": b"\xff", "none": ""}


def test_a_tombstone_can_be_told_from_an_empty_body_and_sent_to_any_topic() -> None:
    foreign = read(Native(None, "k", BORN, []))
    assert foreign.properties == {"kafka_tombstone": True}
    assert read(Native(b"", "k", BORN, [])).properties is None
    (forwarded,) = sent(Record(b"", "k", foreign.properties))
    assert (forwarded.value, read(forwarded).properties) == (None, foreign.properties)
    (filled,) = sent(Record(b"new", "k", foreign.properties))
    assert (filled.value, read(filled).properties) == (b"new", None)
    assert sent(Record(b"", "k", {"kafka_tombstone": False}), compact=True)[0].value == b""


def test_the_property_for_binary_keys_of_earlier_releases_still_sets_the_key() -> None:
    (native,) = sent(Record(b"", None, {"kafka-key": b"\xff"}))
    assert (native.key, read(native).properties) == (b"\xff", {"kafka-key": b"\xff"})


def test_a_record_tells_whether_its_key_was_placed_by_crc32c() -> None:
    for record in (Record(b"", "k"), Record(b"", "k", {"x": 1})):
        for crc32c in (True, False):
            (native,) = sent(record, crc32c=crc32c)
            assert placement_of(fetched(native)) == (BORN, crc32c)
            assert read(native).headers["bornTimestamp"] == BORN
    assert placement_of(fetched(sent(Record(b"no key"))[0])) is None
    assert placement_of(fetched(Native(b"of another client", "k", BORN, []))) is None


def test_an_event_is_one_of_the_binding_for_kafka() -> None:
    given = {"specversion": "1.0", "id": "1", "source": "/s", "type": "t", "datacontenttype": "application/json"}
    event = CloudEvent(given, b"{}")
    message = from_cloudevent(event, "default://q")
    (native,) = sent(message.record)
    headers = dict(native.headers)
    assert (headers["content-type"], headers["ce_id"], headers["ce_specversion"]) == ("application/json", "1", "1.0")
    assert "ce_datacontenttype" not in headers
    record = read(native)
    back = to_cloudevent(OurMessage(Record(record.data, record.message_key, record.properties), "default://q"))
    assert back.data == b"{}"
    assert {name: back.attributes[name] for name in event.attributes} == event.attributes
    foreign = [("ce_specversion", b"1.0"), ("ce_type", b"t"), ("content-type", b"text/plain")]
    assert read(Native(b"", None, BORN, foreign)).properties == {
        "ce_specversion": "1.0", "ce_type": "t", "ce_datacontenttype": "text/plain",
    }  # fmt: skip


names = st.text(min_size=1).filter(lambda name: "\x00" not in name) | st.sampled_from(
    ["oms", "content-type", "ce_specversion", "ce_datacontenttype", "oms-types", "oms-p-x"]
)
values = st.text() | st.binary() | st.booleans() | st.integers(-(1 << 63), (1 << 63) - 1) | st.floats(allow_nan=False)


@given(st.binary(), st.none() | st.binary().map(key_of_bytes), st.dictionaries(names, values, max_size=6))
def test_whatever_we_send_comes_back(body: bytes, key: str | None, properties: dict[str, Any]) -> None:
    (native,) = sent(Record(body, key, properties or None))
    record = read(native)
    assert (record.data, record.message_key, record.properties or {}) == (body, key, properties)


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.parametrize("crc32c", [False, True])
def test_a_batch_is_converted_as_its_messages_would_be_one_by_one(compact: bool, crc32c: bool) -> None:
    random = Random(1)
    together = 0
    for _ in range(ROUNDS):
        header, shared, records = random_batch(random).decoded()
        with mock.patch.object(mapping, "_native", wraps=mapping._native) as general_path:
            found = list(natives(header, shared, records, compact, crc32c))
        together += not general_path.called

        singles = [encode_own([with_own(header, shared, each, at)], header.born_ms) for at, each in enumerate(records)]
        assert found == [native for each in singles for native in natives(*each.decoded(), compact, crc32c)]

    assert together > ROUNDS / 5


ODD_NAMES = ["oms", "oms-messageId", "oms-offset", "oms-qos", "oms-types", "content-type", "ce_specversion"]
ODD_VALUES = [None, b"", b"\xff", b"17", b"-1", b"id 5 host", b"id soon host", b"\xc3\xa4 5 host", b"n=long"]


def random_messages(random: Random) -> list[Message]:
    """Return the Kafka records of a batch. Another client has changed some of their headers."""
    messages = []
    for each in natives(*random_batch(random).decoded(), random.random() < 0.5, random.random() < 0.5):
        native = Native(*each)
        if random.random() < 0.3:
            at = random.randrange(len(native.headers) + 1)
            replaced = random.randrange(2)
            native.headers[at : at + replaced] = [(random.choice(ODD_NAMES), random.choice(ODD_VALUES))]
        messages.append(fetched(native, offset=len(messages)))
    return messages


def test_records_are_read_together_as_by_the_general_path() -> None:
    random = Random(1)
    messages = [each for _ in range(ROUNDS) for each in random_messages(random)]
    with mock.patch.object(codec, "to_record", wraps=to_record) as general_path:
        records = to_records(messages)

    for message, record in zip(messages, records, strict=True):
        expected = codec._to_record(message)
        assert (record.data, record.message_key) == (expected.data, expected.message_key)
        assert record.headers == expected.headers
        assert repr(record.properties) == repr(expected.properties)  # `repr` also compares types, order and NaN.
    assert general_path.call_count < len(messages) / 2
