"""Messages as messages of RocketMQ and back: nothing is lost, and nothing foreign breaks it."""

import gzip
import zlib
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from openmessaging.drivers.rocketmq.codec import from_native, to_native
from openmessaging.model.message import Record

types: Any = pytest.importorskip("rocketmq.grpc_protocol.definition_pb2")

TEXTS = st.text(st.characters(codec="utf-8"), max_size=12)
NAMES = TEXTS.filter(bool) | st.sampled_from(
    ["TAGS", "KEYS", "oms-x-a", "a b", "empty", "prepared", "omsRest", "__x", "aB_c"]
)
VALUES = TEXTS | st.binary(max_size=8) | st.booleans() | st.integers(-(1 << 63), (1 << 63) - 1)
HEADERS = st.fixed_dictionaries(
    {"messageId": st.just("0192"), "bornTimestamp": st.integers(0, 1 << 40), "bornHost": st.just("h:1")},
    optional={"correlationId": TEXTS.filter(bool), "priority": st.integers(1, 10)},
)
RECORDS = st.builds(
    Record,
    st.binary(max_size=20),
    st.none() | TEXTS.filter(bool),
    st.none() | st.dictionaries(NAMES, VALUES, min_size=1, max_size=5),
    HEADERS,
)


@given(RECORDS)
@example(Record(b"", None, {"prepared": "", "empty": ""}, {"messageId": "0", "bornTimestamp": 1, "bornHost": "h"}))
def test_every_message_comes_back(record: Record) -> None:
    native = to_native(types, "orders", record)
    assert native.body
    for name, text in native.user_properties.items():
        assert name.isascii()
        assert name.upper() != name or name.startswith("oms-")
        assert text
        assert text.isprintable()
    back = from_native(types.Message.FromString(native.SerializeToString()))
    assert (back.data, back.message_key, back.properties) == (record.data, record.message_key, record.properties)
    assert back.headers == {**(record.headers or {}), "storeTimestamp": 0}


def test_the_properties_are_what_the_page_says() -> None:
    properties = {"service": "hello", "price": 2.5, "TAGS": "a\nb"}
    headers = {"messageId": "0192", "bornTimestamp": 1_000, "bornHost": "h"}
    native = to_native(types, "orders", Record(b"", "alice", properties, headers))
    assert dict(native.user_properties) == {
        "oms-messageId": "0192",
        "oms-bornTimestamp": "1000",
        "oms-bornHost": "h",
        "oms-messageKey": "alice",
        "service": "hello",
        "price": "2.5",
        "oms-types": "price=double",
        "oms-x-TAGS": "=a%0Ab",
        "oms-x:empty": "true",
    }
    assert (native.body, list(native.system_properties.keys), native.topic.name) == (b"\0", ["alice"], "orders")


def test_what_another_program_wrote_is_never_refused() -> None:
    system = types.SystemProperties(message_id="theirs", keys=["a", "b"], born_host="")
    odd = {"oms-x-%zz": "=%", "oms-x-y": "plain", "colour": "red", "oms-x-oms-messageKey": "=%zz"}
    record = from_native(types.Message(system_properties=system, user_properties=odd, body=b"b"))
    del odd["oms-x-oms-messageKey"]
    assert (record.data, record.message_key, record.properties) == (b"b", "a b", odd)
    assert (record.headers or {})["messageId"] == "theirs"


def test_more_fields_than_it_takes_follow_the_body() -> None:
    properties: dict[str, Any] = {f"p{at}": "ü" * 3_000 for at in range(10)} | {"n": 5, "TAGS": "blue"}
    headers = {"messageId": "0192", "bornTimestamp": 1_000, "bornHost": "h"}
    native = to_native(types, "orders", Record(b"body", "alice", properties, headers))
    assert dict(native.user_properties) == {"omsRest": "4"}
    assert native.system_properties.tag == "blue"
    assert native.body.startswith(b'body[["oms-')
    back = from_native(native)
    assert (back.data, back.message_key, back.properties) == (b"body", "alice", properties)


@pytest.mark.parametrize("compress", [gzip.compress, zlib.compress])
def test_compressed_bodies_of_other_clients_are_read(compress: Any) -> None:
    system = types.SystemProperties(message_id="theirs", body_encoding=types.Encoding.GZIP)
    assert from_native(types.Message(system_properties=system, body=compress(b"long"))).data == b"long"


def test_the_message_group_of_another_client_is_the_key_and_its_keys_go_on() -> None:
    system = types.SystemProperties(message_id="theirs", keys=["order-7"], message_group="alice")
    record = from_native(types.Message(system_properties=system, body=b"b"))
    assert (record.message_key, record.properties) == ("alice", {"rocketmq_keys": "order-7"})
    again = to_native(types, "next", record, "alice", repeat_key=False)
    assert list(again.system_properties.keys) == ["order-7"]
    assert (from_native(again).message_key, from_native(again).properties) == ("alice", record.properties)


@pytest.mark.parametrize("key", ["alice", "a b", "a  b", "\0\0\0\7", "\uf780", "x" * 9_000, "x" * 40_000], ids=len)
def test_a_key_comes_back_within_the_limit_of_properties(key: str) -> None:
    record = Record(b"b", key, None, {"messageId": "0192", "bornTimestamp": 1})
    native = to_native(types, "orders", record, "group", repeat_key=False)
    texts = [*native.user_properties, *native.user_properties.values(), *native.system_properties.keys]
    assert len("".join(texts).encode()) <= 16 << 10
    assert from_native(native).message_key == key
