"""Frames: the same as pamqp's, and those that RabbitMQ passes on but pamqp cannot decode."""

import struct
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp import encode, frame
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel
from pamqp.header import ContentHeader

from openmessaging.drivers.rabbitmq.codec import copy_of, from_native, to_native
from openmessaging.drivers.rabbitmq.wire import (
    Message,
    Properties,
    content_frames,
    publish_method,
    read_deliver,
    read_frame,
    read_properties,
)
from openmessaging.model.keys import bytes_of_key

RAW = bytes(range(200, 216))


def short(data):
    return bytes((len(data),)) + data


def table(*entries):
    data = b"".join(short(name) + value for name, value in entries)
    return struct.pack(">I", len(data)) + data


def message(properties):
    return Message("", "", raw=properties)


def test_a_correlation_id_of_raw_bytes_is_read_and_written_as_it_is():
    found = message(b"\x04\x00" + short(RAW))
    record = from_native(b"", found.properties)
    assert bytes_of_key(record.headers["correlationId"]) == RAW
    assert short(RAW) in to_native(record, 0).marshal()


@pytest.mark.parametrize("unit", [1, 10**3, 10**6, 10**9])
def test_a_timestamp_in_any_unit(unit):
    found = message(struct.pack(">HQ", 0x0040, 1_700_000_000 * unit))
    assert from_native(b"", found.properties).headers == {"bornTimestamp": 1_700_000_000_000}


def test_odd_headers_are_read_and_a_copy_has_them_unchanged():
    odd = [(b"\xff", b"t\x01"), (b"when", b"T" + struct.pack(">Q", 1 << 62)), (b"price", b"d" + struct.pack(">d", 0.1))]
    found = message(b"\x20\x00" + table(*odd, (b"CC", b"A\0\0\0\0"), (b"x-delivery-count", b"b\x02")))
    assert list(from_native(b"", found.properties).properties.values()) == [True, 1 << 62, 0.1]
    attempts = b"oms-attempts", encode.encode_table_value(3)  # Its width depends on the version of pamqp.
    assert copy_of(found, 3, {}).marshal() == b"\x30\x00" + table(*odd, attempts) + b"\x02"


def test_a_routing_key_that_is_not_text():
    data = frame.marshal(Basic.Deliver("tag", 5, True, "events", "????"), 1).replace(b"????", RAW[:4])
    consumer, found = read_deliver(data)
    assert consumer == "tag"
    assert (found.delivery_tag, found.redelivered, found.exchange) == (5, True, "events")
    assert bytes_of_key(found.routing_key) == RAW[:4]


def test_an_error_text_that_was_cut_within_a_character():
    found = read_frame(frame.marshal(Channel.Close(404, "no queue ?", 50, 10), 1).replace(b"?", b"\xc3"))
    assert (found.reply_code, bytes_of_key(found.reply_text), found.method_id) == (404, b"no queue \xc3", 10)


TEXT = st.text(st.characters(max_codepoint=0xD000), min_size=1, max_size=20)
FIELDS = {name: TEXT for name in Basic.Properties.attributes() if name != "cluster_id"} | {
    "headers": st.dictionaries(TEXT, TEXT | st.booleans() | st.integers(-(1 << 63), (1 << 63) - 1), max_size=4),
    "delivery_mode": st.integers(1, 2),
    "priority": st.integers(0, 255),
    "timestamp": st.integers(0, (1 << 32) - 1).map(lambda seconds: datetime.fromtimestamp(seconds, UTC)),
}


@given(st.fixed_dictionaries({}, optional=FIELDS), TEXT, st.booleans(), st.binary(max_size=20))
def test_a_message_has_the_bytes_that_pamqp_would_write(fields, key, mandatory, body):
    theirs = [Basic.Publish(0, "events", key, mandatory), ContentHeader(0, len(body), Basic.Properties(**fields))]
    theirs += [ContentBody(body[at : at + 4]) for at in range(0, len(body), 4)]
    raw = Properties(**fields).marshal()
    ours = [publish_method(7, "events", key, mandatory), *content_frames(7, raw, body, 4)]
    assert b"".join(ours) == b"".join(frame.marshal(each, 7) for each in theirs)
    assert read_properties(raw) == Properties(**fields)


def test_equal_headers_of_different_types_keep_them():
    for value in (1, True, 1):
        assert type(read_properties(Properties(headers={"n": value}).marshal()).headers["n"]) is type(value)
