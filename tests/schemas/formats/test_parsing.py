import json
import sys
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from openmessaging.errors import OMSMessageFormatException, OMSRuntimeException, OMSUnsupportException
from openmessaging.schemas.formats import check, parse
from tests.schemas.formats import avro_evolutions, json_evolutions


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("THRIFT", ""), "AVRO, JSON, PROTOBUF"),
        (("AVRO", "{"), "not JSON"),
        (("AVRO", "\ud800"), "Unicode"),
        (("PROTOBUF", " " * (2 << 20)), "the limit is 1048576"),
        (("JSON", "{}", {str(n): "{}" for n in range(101)}), "the limit is 100"),
        (("JSON", "[" * 200 + "]" * 200), "100 levels"),
        (("AVRO", "[" * 200_000), "100 levels"),
    ],
)
def test_refusals(arguments, reason):
    with pytest.raises(OMSMessageFormatException, match=reason):
        parse(*arguments)


def test_a_missing_library_names_the_extra(monkeypatch):
    monkeypatch.delitem(sys.modules, "openmessaging.schemas.formats.avro.schema", raising=False)
    monkeypatch.setitem(sys.modules, "fastavro", None)
    with pytest.raises(OMSUnsupportException, match=r"openmessaging\[schemas\]"):
        parse("AVRO", '"int"')


def test_normal_forms_stay_as_they_are():
    """The registry derives GUIDs from them."""
    assert parse("AVRO", '{"type": "array", "items": {"type": "int"}}').normal_form == '{"items":"int","type":"array"}'
    assert parse("JSON", '{"type": "null", "title": "a"}').normal_form == '{"title":"a","type":"null"}'
    assert (
        parse("PB", "message M{optional M m=1;}").normal_form
        == 'syntax = "proto2";\nmessage M {\n  optional .M m = 1;\n}\n'
    )


def test_findings_name_their_version():
    versions = {7: parse("AVRO", '"long"'), 2: parse("JSON", "{}")}
    found = check("BACKWARD_TRANSITIVE", parse("AVRO", '"int"'), versions)
    assert [(each.version, each.rule) for each in found] == [(7, "type-changed"), (2, "format-changed")]
    assert str(found[0]).startswith("$: type-changed (reader: the new schema, writer: version 7): ")
    assert not check("FULL", versions[7], [])
    with pytest.raises(OMSRuntimeException, match="not a compatibility mode"):
        check("BACKWARDS", versions[7], [])


KEYS = "type name namespace aliases default logicalType size items $ref $id id $schema $defs $anchor"
KEYS += " dependencies enum title minimum"
JUNK = [None, True, -1, 1.5, 10**400, "", "a", "#", "#a", "record", "decimal", [], [[]], ["a"], {}, {"a": 1}]
VALUES = [{"a": 1}, 1, "a", [], None]


def damaged(node, random):
    if isinstance(node, list) and node:
        return [*node[:-1], damaged(node[-1], random)]
    if isinstance(node, dict) and random.random() < 0.9:
        key = random.choice(list(node) if node and random.random() < 0.6 else KEYS.split())
        return node | {key: damaged(node.get(key), random)}
    return random.choice(JUNK)


@pytest.mark.parametrize("rounds", [500, pytest.param(20_000, marks=pytest.mark.soak)])
@pytest.mark.parametrize("kit", [avro_evolutions, json_evolutions], ids=lambda kit: kit.FORMAT)
def test_damaged_definitions_are_refused_or_work(kit, rounds):
    schemas = [parse(kit.FORMAT, each) for family in kit.FAMILIES.values() for each in family]
    outcomes = Counter()
    for random in map(Random, range(rounds)):
        old = random.choice(schemas)
        try:
            new = parse(kit.FORMAT, json.dumps(damaged(json.loads(old.definition), random)))
        except OMSMessageFormatException:
            outcomes["refused"] += 1
            continue
        outcomes["accepted"] += 1
        check("FULL", new, [old])
        assert parse(kit.FORMAT, new.definition).normal_form == new.normal_form
        for value in VALUES:
            with suppress(OMSMessageFormatException):
                new.decode(new.encode(value))
                outcomes["carried a value"] += 1
    assert min(outcomes[each] for each in ("refused", "accepted", "carried a value")) > rounds / 20, outcomes
