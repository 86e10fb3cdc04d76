import base64
import math
import sys
from datetime import UTC, datetime, timedelta

import pytest
from google.protobuf import struct_pb2

from openmessaging.errors import OMSMessageFormatException, OMSRuntimeException
from openmessaging.schemas.formats import MODES, check, parse
from openmessaging.schemas.formats.protobuf import compiler
from tests.schemas.formats.protobuf_evolutions import proto

ORDER = """
syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto";
import "google/type/date.proto";
option java_package = "shöp";
message Order {  // a comment
  message Line { int64 cents = 1 [json_name = "c"]; }
  map<bool, Line> lines = 1;
  message Note { string text = 1; }
  enum State { NEW = 0; PAID = 1; reserved 5 to 7; }
  optional bytes raw_data = 2;
  oneof payer { string name = 3; State state = 4; }
  google.protobuf.Timestamp at = 5;
  google.protobuf.Duration late = 6;
  google.protobuf.Int64Value count = 7;
  google.protobuf.Struct more = 8;
  google.type.Date day = 9;
  repeated double weights = 10;
  reserved 20, 30 to max; reserved "gone";
}
message Refund { string reason = 1; }
"""
PROTO_2 = r"""
import "google/protobuf/descriptor.proto";
message M {
  required string a = 1 [default = "\"ü\n", (label) = {text: "x"}];
  optional bytes b = 2 [default = "\377\""];
  repeated group G = 3 { optional float f = 4 [default = -inf]; }
  extensions 100 to max;
}
message Label { optional string text = 1; }
extend google.protobuf.FieldOptions { optional Label label = 50000; }
service S { rpc Call(stream M) returns (M) { option deprecated = true; } }
"""
EDITION = 'edition = "2023"; message M { int32 a = 1 [features.field_presence = IMPLICIT]; reserved b; }'


@pytest.fixture(scope="module")
def order():
    return parse("PB", ORDER)


@pytest.mark.parametrize("text", [ORDER, PROTO_2, EDITION], ids=["proto3", "proto2", "edition"])
def test_text_and_descriptor_are_the_same_schema(text):
    first = parse("PROTOBUF", text)
    second = parse("PROTOBUF", first.serialized)
    assert (second.normal_form, second.serialized) == (first.normal_form, first.serialized)
    assert "message " in second.definition


def test_descriptor_of_generated_code():
    parsed = parse("PROTOBUF", base64.b64encode(struct_pb2.DESCRIPTOR.serialized_pb).decode())
    assert parsed.name == "google.protobuf.Struct"
    assert "json_name" not in parsed.definition


def test_confluents_own_types_need_no_reference():
    text = proto('confluent.type.Decimal d = 1 [(confluent.field_meta).doc = "x"];')
    assert parse("PROTOBUF", text + 'import "confluent/meta.proto"; import "confluent/type/decimal.proto";').name == "M"


def test_the_package_with_confluents_types_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "confluent_kafka.schema_registry.confluent.meta_pb2", None)
    with pytest.raises(OMSMessageFormatException, match=r"pip install .confluent-kafka\[protobuf\]"):
        parse("PROTOBUF", 'import "confluent/meta.proto";')


def test_indexes_without_map_entries_are_read_unless_they_could_be_another_message(order):
    assert order.split_indexes(b"\4\0\2")[0].name == "shop.Order.Note"
    two = parse("PROTOBUF", proto("map<int32, int32> m = 1; message Paid {} message Refunded {}"))
    with pytest.raises(OMSMessageFormatException, match="before maps"):
        two.split_indexes(b"\4\0\0")


def test_plain_values(order):
    value = {
        "lines": {True: {"cents": 1 << 62}},
        "raw_data": b"\xff\xfe",
        "name": None,
        "state": "PAID",
        "at": datetime(1960, 1, 2, 3, 4, 5, 6, UTC),
        "late": timedelta(seconds=-1.5),
        "count": 0,
        "more": {"a": [None, "b"]},
        "day": {"year": 2020, "month": 1, "day": 2},
        "weights": [0.1, math.inf],
    }
    assert order.decode(order.encode(value)) == value


@pytest.mark.parametrize(
    "value",
    [
        {"typo": 1},
        {"count": 1.5},
        {"name": "a", "state": "NEW"},
        {"state": "X"},
        [],
        {"raw_data": "not base64!?x"},
        {"at": datetime(2020, 1, 1)},
    ],
)
def test_values_that_do_not_fit(order, value):
    with pytest.raises(OMSMessageFormatException, match="does not fit"):
        order.encode(value)


def test_message_indexes(order):
    for indexes, name in [(b"\0", "Order"), (b"\2\0", "Order"), (b"\2\2", "Refund"), (b"\4\0\4", "Order.Note")]:
        selected, rest = order.split_indexes(indexes + b"rest")
        assert (selected.name, selected.message_indexes, rest) == (f"shop.{name}", indexes, b"rest")
    assert order.decode(selected.encode({"text": "a"}), selected) == {"text": "a"}
    for damaged in (b"", b"\2", b"\1", b"\2\x08", b"\4\0\6", b"\xfe" * 20):
        with pytest.raises(OMSMessageFormatException, match="indexes"):
            order.split_indexes(damaged)


def test_selecting_a_message_by_name(order):
    assert [order.message(name).message_indexes for name in ("shop.Order", "Note")] == [b"\0", b"\4\0\4"]
    many = parse("PROTOBUF", "".join(f"message M{n} {{}}" for n in range(70)))
    assert many.split_indexes(many.message("M69").message_indexes)[0].name == "M69"
    with pytest.raises(OMSRuntimeException, match=r"shop\.Refund"):
        order.message("Other")


def test_references_as_text_and_as_descriptors():
    text = 'syntax = "proto3"; import "shop/m.proto"; message Order { M m = 1; }'
    old = parse("PROTOBUF", text, {"shop/m.proto": parse("PROTOBUF", proto("int32 a = 1;")).serialized})
    new = parse("PROTOBUF", old.serialized, {"shop/m.proto": proto("int64 a = 1;")})
    assert [(each.path, each.direction) for each in check("FULL", new, [old])] == [("$.m.a", "forward")]


def test_a_field_may_be_reserved_but_a_reservation_not_used():
    used, reserved = (
        parse("PROTOBUF", proto(each))
        for each in ("int32 a = 1; int32 b = 3; int32 c = 4;", 'reserved 2 to 3; reserved "a";')
    )
    assert not check("FULL", reserved, [used])
    for mode in set(MODES) - {"NONE"}:
        assert [(f.path, f.rule) for f in check(mode, used, [reserved])] == [
            (p, "reserved-reused") for p in ("M.a", "M.b")
        ]


def test_messages_are_found_by_name():
    old, new = (parse("PROTOBUF", each) for each in ("message A {} message B {}", "message C {} message A {}"))
    assert [(each.path, each.rule) for each in new.incompatibilities(old)] == [("B", "missing-message")]


def test_a_file_of_enums():
    old, new = (parse("PROTOBUF", f"enum E {{ A = {number}; }}") for number in (0, 1))
    assert [each.rule for each in new.incompatibilities(old)] == ["number-changed"]
    with pytest.raises(OMSMessageFormatException, match="no message"):
        new.encode({})


def test_only_references_are_read_and_written(tmp_path, monkeypatch):
    (tmp_path / "m.proto").write_text(proto(""))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    for path in ("m.proto", "../../m.proto", (tmp_path / "m.proto").as_posix()):
        with pytest.raises(OMSMessageFormatException, match="as a reference"):
            parse("PROTOBUF", f'import "{path}";')
    for path in ("../../new.proto", str(tmp_path / "new.proto")):
        with pytest.raises(OMSMessageFormatException, match="relative import path"):
            parse("PROTOBUF", proto(""), {path: ""})
    assert [each.name for each in tmp_path.iterdir()] == ["m.proto"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (proto("int a = 1;"), 'line 1, column 32: "int" is not defined'),
        (" ", "empty"),
        ("nonsense", "neither"),
        ("message M {" * 500 + "}" * 500, "recursion"),
    ],
    ids=range(4),
)
def test_invalid_definitions(text, reason):
    with pytest.raises(OMSMessageFormatException, match=reason):
        parse("PROTOBUF", text)


def test_protoc_is_ended_when_time_is_up(monkeypatch):
    monkeypatch.setattr(compiler, "_PROTOC", "import time; time.sleep(600)")
    with pytest.raises(OMSMessageFormatException, match="protoc needed more"):
        compiler.compile_files(proto(""), {}, timeout=0.01)
