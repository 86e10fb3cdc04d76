"""The generate source."""

import jsonschema
import pytest

from openmessaging.connectors.builtin.generate.values import Values
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.testing import check_source

SCHEMAS = [
    {"type": "integer", "exclusiveMinimum": -9, "maximum": 40, "multipleOf": 3},
    {"type": ["number", "null"], "exclusiveMaximum": 0.001, "minimum": 0},
    {"type": "number", "maximum": -5, "multipleOf": 0.25},
    {"type": "string", "minLength": 1000, "maxLength": 1000},
    {"type": "string", "pattern": r"^([A-Z]{2}|x)-\d+[^a-z]\S\1$"},
    {"properties": {name: {"format": name} for name in ("date", "date-time", "uuid", "email", "ipv4", "ipv6")}},
    {"type": "array", "items": {"enum": [1, 2, 3, 4]}, "uniqueItems": True, "minItems": 3, "contains": {"const": 2}},
    {"type": "array", "prefixItems": [{"type": "boolean"}, {"type": "integer"}], "items": False},
    {"type": "object", "additionalProperties": {"type": "integer"}, "minProperties": 2},
    {"properties": {"id": {"type": "integer"}, "next": {"$ref": "#"}}, "required": ["id"]},
    {"allOf": [{"type": "integer", "minimum": 1}, {"minimum": 5000}], "not": {"multipleOf": 2}},
    {"oneOf": [{"type": "integer"}, {"type": "number"}]},
    {"properties": {"a": {"enum": [1, 2]}}, "if": {"properties": {"a": {"const": 1}}}, "then": {"required": ["b"]}},
]


@pytest.mark.parametrize("schema", SCHEMAS)
def test_seeded_resumable_and_true_to_the_schema(schema):
    first, again, other = (
        [record.data for record in check_source("generate", {"schema": schema, "count": 12, "seed": seed})]
        for seed in (1, 1, 2)
    )
    assert first == again != other
    assert all(map(jsonschema.Draft202012Validator(schema, format_checker=jsonschema.FormatChecker()).is_valid, first))


def test_numbered_without_a_schema():
    assert [record.data for record in check_source("generate", {"count": 2, "rate": 30})] == [{"id": 0}, {"id": 1}]


@pytest.mark.parametrize(
    ("schema", "message"),
    [
        ({"type": "text"}, "not a JSON Schema"),
        ({"properties": {"a": {"minimum": 2, "maximum": 1}}}, r"no value for \$.a"),
        ({"$ref": "other.json"}, "other.json"),
        ({"$ref": "#"}, "endless recursion"),
    ],
)
def test_schemas_that_cannot_be_met(schema, message):
    with pytest.raises(ConnectException, match=message):
        Values(schema, 0).make(0)
