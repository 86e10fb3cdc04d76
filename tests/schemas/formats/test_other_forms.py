"""Schemas as other registries hold them, and as generated code writes them."""

import base64
import json

import pytest

from openmessaging.connectors.converters.avro_types import from_avro
from openmessaging.errors import OMSMessageFormatException
from openmessaging.schemas.formats import parse
from tests.schemas.formats.avro_evolutions import A, array, enum, field, fixed, logical, record

HYPHENS = enum(["on-time", "2nd"], "State")


@pytest.mark.parametrize(
    ("document", "data", "value"),
    [
        (record(field("f", "string", default=None)), b"\2a", {"f": "a"}),
        (record(field("f", array("int"), default=None)), b"\2\2\0", {"f": [1]}),
        (record(field("user-id", "int"), name="my-event"), b"\2", {"user-id": 1}),
        (record(field("f", logical("bytes", "decimal"))), b"\2\7", {"f": b"\7"}),
        (fixed(1, logicalType="decimal", precision=9), b"\7", b"\7"),
        (enum("AB", default="C"), b"\2", "B"),
        (array("null"), b"\4\0", [None, None]),
        (record(field("f", array(array(record(name="E"))))), b"\4\2\0\0\0", {"f": [[{}], []]}),
        (HYPHENS, b"\2", "2nd"),
        (["null", HYPHENS], b"\2\0", "on-time"),
        (array(HYPHENS), b"\2\0\0", ["on-time"]),
        (record(field("f", HYPHENS, default="2nd"), field("g", "State")), b"\0\2", {"f": "on-time", "g": "2nd"}),
    ],
)
def test_avro_with_a_flaw_is_refused_as_new_and_still_reads_its_data(document, data, value):
    with pytest.raises(OMSMessageFormatException):
        parse("AVRO", json.dumps(document))
    old = parse("AVRO", json.dumps(document), strict=False)
    assert (old.decode(data), old.encode(value), json.loads(old.resolved)) == (value, data, document)
    if isinstance(document, dict):
        assert parse("AVRO", json.dumps(document | {"doc": "next"}), strict=False).decode(data, old) == value


def test_items_that_take_no_bytes_are_counted():
    wide = record(*(field(f"f{number}", "null") for number in range(999)))
    with pytest.raises(OMSMessageFormatException, match="1000000 values"):
        parse("AVRO", json.dumps(array(wide)), strict=False).decode(b"\xfe\xff\xff\xff\x0f\0")


@pytest.mark.parametrize("name", ["record", "map", "array", "enum", "union", "error"])
@pytest.mark.parametrize("namespace", [{}, {"namespace": "org.apache.flink.avro.generated"}])
def test_only_the_names_of_primitive_types_are_reserved(name, namespace):
    fields = [field("next", ["null", name]), field("all", array(enum("AB", "E"))), field("one", "E")]
    old = parse("AVRO", json.dumps(record(*fields, name=name, **namespace)))
    new = parse("AVRO", json.dumps(record(*fields, A | {"default": 1}, name=name, **namespace)))
    inner = {"next": None, "all": ["B"], "one": "A"}
    assert new.decode(old.encode(inner | {"next": inner}), old) == inner | {"a": 1, "next": inner | {"a": 1}}
    assert new.incompatibilities(old) == []
    assert from_avro(json.loads(old.resolved)).read(inner) == inner
    with pytest.raises(OMSMessageFormatException, match="primitive"):
        parse("AVRO", json.dumps(record(name="int")), strict=False)
    assert list(parse("AVRO", json.dumps(record(name="int", namespace="n")), strict=False).flaws) == ["name n.int"]


@pytest.mark.parametrize("pattern", [r"^[\w-.]+$", r"^[.-\w]+$", r"^[a-z\d-.]+$"])
def test_a_hyphen_beside_a_class_is_a_hyphen(pattern):
    document = {"patternProperties": {pattern: {"pattern": pattern}}, "additionalProperties": False}
    schema = parse("JSON", json.dumps(document))
    assert schema.decode(b'{"a-b.c": "a-b.c"}')
    for data in (b'{"a/b": "a"}', b'{"a": "a/b"}'):
        with pytest.raises(OMSMessageFormatException):
            schema.decode(data)


def test_an_invalid_default_is_never_a_value():
    old = parse("AVRO", json.dumps(record(A)))
    wrong = parse("AVRO", json.dumps(record(A, field("f", "string", default=None))), strict=False)
    assert [each.rule for each in wrong.incompatibilities(old)] == ["missing-default"]
    for kind, value in ((["null", "int"], None), (["null", "string"], "null")):
        quoted = parse("AVRO", json.dumps(record(A, field("f", kind, default="null"))))
        assert quoted.decode(b"\2", old) == {"a": 1, "f": value}


def test_avro_as_java_writes_it_back():
    given = record(field("f", "double", default=1, order="ascending", aliases=[]), namespace="n", aliases=["n.Old"])
    written = record(field("f", "double", default=1.0), namespace="n", aliases=["Old"])
    other = record(field("f", "double", default=2), namespace="n", aliases=["Old"])
    forms = [parse("AVRO", json.dumps(each)).lookup_form for each in (given, written, other)]
    assert forms[0] == forms[1] != forms[2]


@pytest.mark.parametrize(
    "flawed",
    [
        {"required": True},
        {"type": "any"},
        {"pattern": "("},
        {"$ref": "https://example.org/gone.json"},
        {"items": [{"required": False, "exclusiveMinimum": True, "minimum": 1}]},
        {"patternProperties": {"(": {}}, "additionalProperties": False},
    ],
)
@pytest.mark.parametrize("top", [{}, {"$schema": "http://json-schema.org/draft-03/schema#", "title": 1}])
def test_json_schema_with_a_flaw_keeps_its_other_keywords(flawed, top):
    text = json.dumps(top | {"properties": {"a": flawed, "b": {"type": "integer"}}})
    with pytest.raises(OMSMessageFormatException):
        parse("JSON", text)
    old = parse("JSON", text, strict=False)
    assert old.decode(b'{"a": {"x": 1}, "b": 1}') == {"a": {"x": 1}, "b": 1}
    with pytest.raises(OMSMessageFormatException, match=r"\$\.b"):
        old.decode(b'{"b": "one"}')


def proto(text):
    return parse("PROTOBUF", f'syntax = "proto3"; {text}')


def test_protobuf_names_that_clash_are_a_flaw_and_read_as_written():
    text = """enum X { UNKNOWN = 0; } enum Y { UNKNOWN = 0; KNOWN = 1; }
      message M { int32 foo_bar = 1; oneof o { int32 fooBar = 2; } X x = 3; repeated Y y = 4; map<string, Y> z = 5; }"""
    with pytest.raises(OMSMessageFormatException):
        proto(text)
    old = parse("PROTOBUF", f'syntax = "proto3"; {text}', strict=False)
    value = {"foo_bar": 1, "fooBar": 2, "x": "UNKNOWN", "y": ["KNOWN", "UNKNOWN"], "z": {"a": "UNKNOWN"}}
    assert (old.decode(old.encode(value)), old.encode(value)[:4]) == (value, b"\x08\1\x10\2")
    assert sorted(old.flaws) == ["name UNKNOWN", "name fooBar"]
    assert b"Twin" not in base64.b64decode(old.serialized)


def test_a_map_as_java_writes_it_is_a_map_and_keeps_the_message_indexes():
    java = proto(
        """message Basket {
          repeated .Basket.LineCountsEntry line_counts = 1 [deprecated = true];  // option map_entry = true; }
          repeated Pair pairs = 2;
          message Line {}
          message LineCountsEntry { option map_entry = true; string key = 1; .Basket.Line value = 2; }
          message Pair { option map_entry = true; string key = 1; string value = 2; }
        }"""
    )
    plain = proto(
        """message Basket {
          message Line {}
          map<string, Line> line_counts = 1 [deprecated = true];
          message Pair { string key = 1; string value = 2; }
          repeated Pair pairs = 2;
        }"""
    )
    value = {"line_counts": {"a": {}}, "pairs": [{"key": "k", "value": "v"}]}
    assert java.decode(plain.encode(value)) == value
    assert (java.lookup_form, java.message("Pair").message_indexes) == (plain.lookup_form, b"\4\0\4")
    assert "LineCountsEntry {" in java.definition
    assert java.may_be(plain.definition)
    assert not java.may_be("message Basket { int32 pairs = 2; }")


def test_options_that_nothing_defines_tell_schemas_apart_and_change_no_data():
    text = """option (owner) = { team: "a;b" }; message M {
      int32 a = 1 [json_name = "b", (confluent.field_meta) = { params: [{ key: "connect.type", value: "%s" }] }];
    }"""
    small, large = proto(text % "int8"), proto(text % "int16")
    assert small.decode(large.encode({"b": 1})) == {"a": 1}
    assert small.normal_form != large.normal_form
    assert small.lookup_form != large.lookup_form
    removed = parse("PROTOBUF", "option php_generic_services = false; message M {}", strict=False)
    assert list(removed.flaws) == ["option php_generic_services"]


def test_protobuf_in_another_order_is_found_unless_its_data_would_differ():
    imports = ['import "google/protobuf/any.proto";', 'import public "google/protobuf/empty.proto";']
    members = ["oneof o { int32 a = 1; int32 b = 2; }", "map<int32, E> c = 3;", "map<int32, F> d = 4;"]
    members += ["enum E { E0 = 0; E1 = 1; E2 = 2; }", "enum F { F0 = 0; }", 'reserved "x", "y";', "reserved 5 to 7;"]
    one = " ".join([*imports, "message M {", *members, "}"])
    other = " ".join([*imports[::-1], "message M {", *members[::-1], "}"])
    other = other.replace("5 to 7", "7, 5 to 6").replace("E1 = 1; E2 = 2;", "E2 = 2; E1 = 1;")
    assert proto(one).lookup_form == proto(other).lookup_form
    assert proto("message A {} message B {}").lookup_form != proto("message B {} message A {}").lookup_form
    moved = ("message M { message N {} map<int32, N> m = 1; }", "message M { map<int32, N> m = 1; message N {} }")
    assert proto(moved[0]).lookup_form != proto(moved[1]).lookup_form
