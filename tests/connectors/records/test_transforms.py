import copy
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from openmessaging.connectors import plugins
from openmessaging.connectors.builtin.transforms import TRANSFORMS
from openmessaging.connectors.chain import Chain
from openmessaging.connectors.expressions import expression, predicate
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.inference import UNKNOWN, fields_of, fit, mismatch
from openmessaging.records.record import Field, FieldType, Record, Schema
from tests.records.samples import tables

NESTED = {"a": {"b": 1, "c": 2}, "b": "x"}
DATA = [
    ("cast", {"fields": {"a.b": "string"}}, {"a": [{"b": 1}, None]}, {"a": [{"b": "1"}, None]}),
    ("cast", {"fields": {"b": "decimal(5,2)"}}, {"b": 1.1}, {"b": Decimal("1.10")}),
    ("cast", {"to": "string"}, {"b": 1}, '{"b":1}'),
    ("change_case", {"to": "snake"}, {"HTTPStatus": 1, "Größe cm": 2}, {"http_status": 1, "größe_cm": 2}),
    ("change_case", {"to": "pascal"}, {"ORDER_ID": 1}, {"OrderId": 1}),
    ("extract_field", {"field": "a.b"}, NESTED, 1),
    ("extract_field", {"field": "b", "into": "a.c"}, NESTED, {"a": {"b": 1, "c": "x"}, "b": "x"}),
    ("filter", {"keep": "data.b"}, {"b": 0}, {"b": 0}),
    ("flatten", {}, NESTED, {"a.b": 1, "a.c": 2, "b": "x"}),
    ("format_json", {"fields": ["b"]}, {"b": [date.min]}, {"b": '["0001-01-01"]'}),
    ("header_from", {"fields": {"a": "h"}, "move": True}, NESTED, {"b": "x"}),
    ("hoist_field", {"field": "line"}, "x", {"line": "x"}),
    ("insert_field", {"values": {"a.x": [1]}}, {}, {"a": {"x": [1]}}),
    ("insert_field", {"expressions": {"q": "queue", "b": "data.a.b"}}, {}, {"q": "q", "b": None}),
    ("map", {"expression": "{n: data.a.b, l: [data.b, `1`]}"}, NESTED, {"n": 1, "l": ["x", 1]}),
    ("map", {"expression": "merge(data, {a: data.b})"}, NESTED, {"a": "x", "b": "x"}),
    ("mask_field", {"fields": ["a.b", "b"]}, {"a.b": 7, "b": {"c": 1}}, {"a.b": 0, "b": {}}),
    ("mask_field", {"fields": ["a", "b"], "replacement": 999}, {"a": 1, "b": "x"}, {"a": 999, "b": "999"}),
    ("parse_json", {"fields": ["b"]}, {"b": "[1]"}, {"b": [1]}),
    ("parse_json", {}, b'{"a": 1}', {"a": 1}),
    ("pattern_rename", {"pattern": "^(a)", "replacement": r"\1_"}, {"aa": 1}, {"a_a": 1}),
    ("replace_field", {"include": ["a.b"]}, NESTED, {"a": {"b": 1}}),
    (
        "replace_field",
        {"exclude": ["a.b"], "rename": {"a": "b", "b": "a", "a.c": "d"}},
        NESTED,
        {"b": {"d": 2}, "a": "x"},
    ),
    ("set_maximum_precision", {"precision": 10}, {"b": Decimal(1)}, {"b": Decimal(1)}),
    ("set_null", {"part": "data"}, 1, None),
    ("set_schema_metadata", {"name": "n"}, 1, 1),
    ("split", {"field": "b"}, {"a": 1, "b": [2]}, {"a": 1, "b": 2}),
    ("timestamp_converter", {"to": "date", "fields": ["b"]}, {"b": -1}, {"b": date(1969, 12, 31)}),
    ("timestamp_converter", {"to": "unix", "format": "%d.%m.%Y", "timezone": "Europe/Berlin"}, "1.1.1970", -3_600_000),
    ("timestamp_converter", {"to": "string", "unit": "seconds"}, 0.3, "1970-01-01T00:00:00.300000+00:00"),
]
OTHER = [
    ("drop_headers", {"headers": ["e"]}, "extensions", None),
    ("insert_header", {"values": {"n": 1}}, "extensions", {"e": "x", "n": "1"}),
    ("header_from", {"fields": {"a.c": "h"}}, "extensions", {"e": "x", "h": "2"}),
    ("map", {"expression": "data.b", "part": "key"}, "key", "x"),
    ("value_to_key", {"fields": ["a.b", "b"]}, "key", {"a.b": 1, "b": "x"}),
    ("regex_router", {"pattern": "(.*)", "replacement": r"new-\1"}, "queue", "new-q"),
    ("route", {"expression": "data.b"}, "queue", "x"),
    ("timestamp_router", {}, "queue", "q-19700101"),
]


def chain(kind, **settings):
    return Chain([Step(kind, TRANSFORMS[kind](**settings))])


def test_every_transform_has_a_case_and_documented_settings():
    assert {case[0] for case in DATA + OTHER} == set(TRANSFORMS)
    assert all(setting.doc for name in TRANSFORMS for setting in plugins.find("transform", name).settings.values())


@pytest.mark.parametrize(("name", "settings", "data", "expected"), DATA)
def test_data_and_key(name, settings, data, expected):
    plugin = plugins.find("transform", name)
    for schema in (None, fit(UNKNOWN, data)):
        (made,) = Chain([Step(name, plugin.bind(settings))])(Record(data, queue="q", schema=schema))
        assert repr(made.data) == repr(expected)
    if "part" in plugin.settings and name != "map":
        (made,) = chain(name, **settings | {"part": "key"})(Record("same", key=data, queue="q"))
        assert (made.data, made.key) == ("same", expected)


@pytest.mark.parametrize(("name", "settings", "attribute", "expected"), OTHER)
def test_metadata(name, settings, attribute, expected):
    (made,) = chain(name, **settings)(Record(NESTED, queue="q", timestamp=0, extensions={"e": "x"}))
    assert getattr(made, attribute) == expected


@pytest.mark.parametrize("count", [100, pytest.param(1500, marks=pytest.mark.soak)])
def test_every_transform_keeps_the_schema_true_and_its_input_unchanged(count, caplog):
    caplog.set_level("ERROR", "openmessaging.connectors")
    chains = [(case[:2], chain(case[0], **case[1])) for case in DATA + OTHER]

    for schema, rows in tables(count):
        before = copy.deepcopy(rows)
        for case, transform in chains:
            for row in rows:
                made, refusal = [], None
                try:
                    made = transform(Record(row, row, queue="q", timestamp=0, schema=schema, key_schema=schema))
                except TransformError as error:
                    refusal = error.__cause__
                except ConnectException as error:  # a nested field cannot be hidden in a text
                    refusal = None if "has JSON as text" in str(error) else error
                assert isinstance(refusal, ValueError | None), case
                for record in made:
                    assert record.schema or case[0] == "set_null"
                    assert mismatch(record.schema or UNKNOWN, record.data) is None, case
                    assert mismatch(record.key_schema or UNKNOWN, record.key) is None, case
            assert rows == before, case


@pytest.mark.parametrize(
    ("name", "settings", "data", "text"),
    [
        ("flatten", {}, {"a.b": 1, "a": {"b": 2}}, "two fields would be named 'a.b'"),
        ("mask_field", {"fields": ["card"]}, '{"card": 1}', "parse_json"),
        ("extract_field", {"field": "x"}, NESTED, "The fields are: a, b"),
        ("filter", {"keep": "data > `1`"}, "2", "cannot compare str with int"),
        ("filter", {"keep": "amount > `1`"}, 1, "Write data.amount"),
        ("filter", {"keep": "data > 1"}, 1, "numbers as `1`"),
        ("filter", {"keep": "len(data)"}, 1, "no function len"),
        ("regex_router", {"pattern": "(.*)", "replacement": "$1"}, 1, "as Java does"),
        ("set_maximum_precision", {"precision": 2}, {"a": Decimal("1.25")}, "more than 2 digits"),
        ("timestamp_converter", {"to": "string", "format": "yyyy"}, 1, "%Y"),
        ("timestamp_converter", {"to": "unix", "timezone": "Europe/Berlin"}, "2024-10-27T02:30", "skip or repeat"),
    ],
)
def test_mistakes_name_the_cure(name, settings, data, text):
    with pytest.raises(ValueError, match=text):
        chain(name, **settings)(Record(data, schema=fit(UNKNOWN, data)))


def test_field_that_no_record_has_is_logged_once(caplog):
    mask = chain("mask_field", fields=["iban", "items.card"])
    for _ in range(2):
        mask(Record({"card": 1, "items": [{"card": 2}]}))
    assert ["'iban'" in line for line in caplog.messages] == [True]


def test_truncate_passes_every_transform():
    for name, settings, *_ in DATA + OTHER:
        (made,) = chain(name, **settings)(Record({}, queue="q", timestamp=0, operation="truncate"))
        assert (made.data or {}, made.key, made.operation) == ({}, None, "truncate"), name


@pytest.mark.parametrize("operation", ["update", "delete"])
def test_column_that_a_change_leaves_out_is_not_null(operation):
    record = Record({"id": 1, "n": None}, operation=operation, schema=fit(UNKNOWN, {"id": 1, "n": 1, "text": "x"}))
    assert chain("filter", keep="data.text == 'x'")(record) == [record]
    assert chain("filter", drop=f"operation == '{operation}'")(record) == []
    assert chain("map", expression="data.{m: n, t: upper(text)}")(record)[0].data == {"m": None}
    assert chain("insert_field", expressions={"t": "data.text"})(record)[0].data == record.data


def test_map_keeps_the_declared_type_of_a_null():
    price = Schema(FieldType.DECIMAL, parameters={"scale": "2"})
    (made,) = chain("map", expression="{p: data.price}")(
        Record({"price": None}, schema=Schema(FieldType.STRUCT, (Field("price", price),)))
    )
    assert made.schema.fields == (Field("p", price),)


def test_expressions_understand_decimals_and_times():
    record = Record({"p": Decimal("1.10"), "at": datetime(2024, 1, 2, tzinfo=UTC)})
    assert predicate("data.p == `1.1` && data.p > `1` && data.at > '2024-01-01' && starts_with(data.at, '2024')")(
        record
    )
    assert expression("[sum([data.p, data.p]), to_number(data.p), to_string(data.p)]")(record) == [
        Decimal("2.2"),
        Decimal("1.1"),
        "1.10",
    ]


def test_chain_applies_conditions_and_keeps_the_position():
    steps = [
        Step("split", TRANSFORMS["split"]()),
        Step("drop", lambda _: None, "data == `2`"),
        Step("new", lambda record: Record(-record.data)),
    ]
    assert Chain(steps)(Record([1, 2, 3], None, "p", 7, "q")) == [Record(n, None, "p", 7, "q") for n in (-1, -3)]


def test_chain_adjusts_the_schema_after_a_plain_function():
    def rename(record):
        record.data["new"] = record.data.pop("old")
        return record

    transform, schema = Chain([Step("rename", rename)]), fit(UNKNOWN, {"old": 1})
    first, second = (transform(Record({"old": value}, schema=schema))[0] for value in (1, None))
    assert fields_of(first.schema) == {"new": Schema(FieldType.INT64)}
    assert first.schema is second.schema
    with pytest.raises(TransformError, match="transform rename: KeyError: 'old'"):
        transform(Record({}))
    with pytest.raises(ConnectException, match="returned a dict"):
        Chain([Step("data", lambda record: record.data)])(Record({}))
