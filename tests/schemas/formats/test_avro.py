import json
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from openmessaging.errors import OMSMessageFormatException
from openmessaging.schemas.formats import parse
from tests.schemas.formats.avro_evolutions import NEXT, A, B, array, enum, field, fixed, logical, record


def schema(document, *references):
    return parse("AVRO", json.dumps(document), {each["name"]: json.dumps(each) for each in references})


def test_identity_ignores_spelling_but_not_defaults():
    plain = schema(record(A, name="shop.R")).normal_form
    assert schema(record(field("a", {"type": "int"}), namespace="shop")).normal_form == plain
    assert schema(record(A | {"default": 1}, name="shop.R")).normal_form != plain


def test_references_in_any_order_and_used_twice():
    order = record(field("unit", "Unit"), field("lines", array("Line")), name="shop.Order")
    line = record(field("unit", "Unit"), name="shop.Line")
    old, new = (schema(["shop.Order", "shop.Line"], order, line, enum(each, "shop.Unit")) for each in ("A", "AB"))
    for value in ({"unit": "A", "lines": [{"unit": "A"}]}, {"unit": "A"}):
        assert new.decode(old.encode(value), old) == value
    assert [(each.path, each.rule) for each in old.incompatibilities(new)] == [("$.unit", "missing-symbol")]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (logical("long", "timestamp-micros"), datetime(2020, 1, 2, 3, 4, 5, 6, UTC)),
        (fixed(4, logicalType="decimal", precision=6, scale=2), Decimal("-12.50")),
        (["string", "bytes"], b"\xff"),
    ],
)
def test_round_trip(kind, value):
    assert schema(kind).decode(schema(kind).encode(value)) == value


@pytest.mark.parametrize(
    ("kind", "default", "value"),
    [
        (["double", "string"], "n/a", "n/a"),
        ({"type": "double", "unit": "m"}, 0, 0.0),
        (["double", "long"], 1.5, 1.5),
        (["double", array("int")], 0, 0.0),
        (["double", "null"], None, None),
        ([array("int"), "null"], None, None),
        (record(A, name="S"), {"a": 1}, {"a": 1}),
    ],
)
def test_defaults(kind, default, value):
    old, new = schema(record(A)), schema(record(A, field("f", kind, default=default)))
    assert new.decode(old.encode({"a": 1}), old) == {"a": 1, "f": value}
    assert new.decode(new.encode({"a": 1})) == {"a": 1, "f": value}


@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [
        ("int", 1.5, "R.f is 1.5, not int"),
        ("int", 1 << 40, "not int"),
        (["null", "boolean"], "false", "not null or boolean"),
        (array("string"), "abc", "R.f is 'abc'"),
        (logical("string", "uuid"), "x", "(?i)uuid"),  # the wording depends on the version of fastavro
        (logical("int", "date"), 1.5, "R.f is 1.5, not date"),
        (record(A, B, name="S"), {"a": 1}, "b is null or missing"),
        (["null", record(A, name="S")], {"a": 1, "typo": 2}, "typo"),
    ],
)
def test_values_are_not_bent_to_fit(kind, value, reason):
    with pytest.raises(OMSMessageFormatException, match=reason):
        schema(record(field("f", kind))).encode({"f": value})


@pytest.mark.parametrize("data", [b"", b"\2\0\0", b"\2\x08", b"\2" * 200_000], ids=["short", "long", "branch", "deep"])
def test_damaged_data(data):
    with pytest.raises(OMSMessageFormatException, match="cannot be read"):
        schema(record(A, NEXT)).decode(data)


def doubling(level):
    fields = [field("a", doubling(level - 1)), field("b", f"R{level - 1}")] if level else []
    return record(*fields, name=f"R{level}")


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (record(A, A), "field a appears 2 times"),
        (record(field("a b", "int")), "not an Avro name"),
        (record(field("a", "integer")), r"\$.a: the Avro type 'integer' is unknown"),
        (record(field("a", enum("A"), default="B")), "default B"),
        (record(field("a", "R")), "contains itself"),
        (record(field("a", record())), "defined twice"),
        (record(namespace="n" * 600), "500 characters"),
        (["int", ["null"]], "contains a union"),
        (enum("A", default="B"), "[Dd]efault"),
        (logical("bytes", "decimal"), "precision"),
        (array(record(field("a", "null"))), "take no bytes"),
        (doubling(30), "100000 fields"),
    ],
)
def test_invalid_definitions(document, reason):
    with pytest.raises(OMSMessageFormatException, match=reason):
        schema(document)


V1, V2 = (record(A | {"default": 0, "name": name}, name=f"{name}.Order") for name in ("v1", "v2"))


@pytest.mark.parametrize(
    ("written", "read", "value"),
    [
        ("long", ["null", "double", "long"], 2**60 + 1),
        (["double", "long"], ["double", "long"], ("long", 2**60 + 1)),
        ("int", ["float", "int"], 2**30 + 1),
        ([V1, V2], [V1, V2], {"v2": 7}),
        (["null", V1], ["null", V2, V1], {"v1": 7}),
        (V1, [V2, V1], {"v1": 7}),
    ],
)
def test_a_union_reads_a_value_with_the_branch_of_its_own_type(written, read, value):
    again = [each["name"] if isinstance(each, dict) else each for each in read]
    old = schema(record(field("f", written)))
    new = schema(record(field("f", read), field("more", array(again), default=[])))
    data = old.encode({"f": value})
    assert not new.incompatibilities(old)
    assert repr(new.decode(data, old)["f"]) == repr(old.decode(data)["f"])


def test_branches_that_share_a_name_are_told_apart_by_namespace():
    assert [each.rule for each in schema([V1, V2]).incompatibilities(schema(record(name="v3.Order")))] == [
        "missing-branch"
    ]
