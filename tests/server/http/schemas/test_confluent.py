"""Confluent's own client and serializers, given the server's plain URL."""

import json
from contextlib import contextmanager

import pytest
from confluent_kafka import schema_registry as theirs
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry import avro as their_avro
from confluent_kafka.schema_registry import json_schema as their_json
from confluent_kafka.schema_registry import protobuf as their_protobuf
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import message_factory

from openmessaging.schemas import Definition, Deserializer, Serializer, connect
from openmessaging.schemas.formats.protobuf.compiler import compile_files
from tests.schemas.samples import avro, wrapping

VALUE = {"x": {"a": 7}}
MONEY = 'syntax = "proto3"; package shop; message Money { int32 a = 1; }'
ORDER = 'syntax = "proto3"; package shop; import "shop/money.proto"; message First {} message Order { Money x = 1; }'


@pytest.fixture
def registry(node):
    with theirs.SchemaRegistryClient({"url": node.http, "timeout": 120}) as made:
        yield made


@contextmanager
def refused(status, code):
    with pytest.raises(theirs.SchemaRegistryError) as caught:
        yield
    assert (caught.value.http_status_code, caught.value.error_code) == (status, code)


def test_versions(registry, client, queue):
    one, two, bad = (Schema(avro(fields, "Versions").text) for fields in ("a", "a b?", "a c"))
    assert registry.test_compatibility(queue, one)
    first, second = registry.register_schema(queue, one), registry.register_schema(queue, two, normalize_schemas=True)
    registry.clear_caches()
    assert registry.get_schema(first) == one
    assert registry.lookup_schema(queue, one).version == 1
    latest = registry.get_latest_version(queue)
    assert (latest.schema_id, registry.get_schema_by_guid(latest.guid)) == (second, two)
    assert registry.get_subjects(queue) == registry.get_subjects_by_schema_id(first) == [queue]
    assert [each.version for each in registry.get_schema_versions(second)] == [2]
    assert registry.get_versions(queue, offset=1, limit=1) == [2]
    assert (registry.get_schema_types(), registry.get_contexts()) == (["AVRO", "JSON", "PROTOBUF"], ["."])
    assert not registry.test_compatibility(queue, bad, 1, verbose=True)
    assert not registry.test_compatibility_all_versions(queue, bad)
    for path in (f"/schemas/ids/{second}/schema", f"/subjects/{queue}/versions/-1/schema"):
        assert client.get(path).text == two.schema_str
    assert [each["id"] for each in client.get(f"/schemas?subjectPrefix={queue}&latestOnly=true").json()] == [second]
    with refused(409, 409):
        registry.register_schema(queue, bad)
    with refused(404, 40403):
        registry.lookup_schema(queue, bad)
    with refused(404, 40407):
        registry.delete_version(queue, 2, permanent=True)
    assert registry.delete_version(queue, 2) == 2
    assert registry.get_versions(queue, deleted_only=True) == [2]
    assert registry.get_version(queue, 2, deleted=True).schema_id == second
    assert registry.delete_subject(queue) == [1]
    assert (registry.get_subjects(queue), registry.get_subjects(queue, deleted=True)) == ([], [queue])
    assert registry.delete_subject(queue, permanent=True) == [1, 2]
    with refused(404, 40401):
        registry.get_versions(queue, deleted=True)


def test_config_mode_and_metadata(registry, client, queue):
    assert registry.get_compatibility() == "BACKWARD"
    with refused(404, 40408):
        registry.get_compatibility(queue)
    registry.set_config(queue, theirs.ServerConfig(compatibility=theirs.ConfigCompatibilityLevel.FULL))
    assert registry.get_config(queue).compatibility_level == registry.delete_config(queue).compatibility_level == "FULL"
    with refused(422, 42203):
        registry.set_compatibility(queue, "some")
    with refused(422, 42204):
        registry.update_mode(queue, "some")
    tagged = Schema('"int"', metadata=theirs.Metadata(None, theirs.MetadataProperties({"major": "1"}), None))
    assert registry.update_mode(queue, "READONLY") == registry.get_mode(queue) == "READONLY"
    with refused(422, 42205):
        registry.register_schema(queue, tagged)
    assert (registry.delete_mode(queue), registry.get_global_mode()) == ("READONLY", "READWRITE")
    taken = registry.register_schema(queue, tagged)
    assert registry.register_schema(queue, Schema('"int"')) == taken
    assert registry.get_latest_with_metadata(queue, {"major": "1"}).version == 1
    with refused(404, 40403):
        registry.get_latest_with_metadata(queue, {"major": "2"})
    with refused(422, 42205):
        registry.update_mode(queue, "IMPORT")
    registry.update_mode(queue, "IMPORT", force=True)
    for schema_id, version, status in ((taken, 9, 422), (5000, 1, 422), (5000, 9, 200), (5000, 9, 200)):
        body = {"schema": avro("a", "Imported").text, "id": schema_id, "version": version}
        assert client.post(f"/subjects/{queue}/versions", json=body).status_code == status
    assert registry.get_versions(queue) == [1, 9]


def sample(format, registry):
    """The module and name of Confluent's classes, the arguments of its serializer and deserializer, and a value."""
    if format == "PROTOBUF":
        _, pool = compile_files(ORDER, {"shop/money.proto": MONEY})
        kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
        return their_protobuf, "Protobuf", {"msg_type": kind}, {"message_type": kind}, kind(**VALUE)
    if format == "AVRO":
        registry.register_schema("inner", Schema(avro("a").text))
        outer = Schema(wrapping("Order", "inner").text, "AVRO", [SchemaReference("Order", "inner", 1)])
        outer_id = registry.register_schema("outer", outer)
        assert registry.get_referenced_by("inner", 1) == [outer_id]
        return their_avro, "Avro", {"schema_str": outer}, {}, VALUE
    registry.register_schema("inner.json", Schema('{"properties": {"a": {"type": "integer"}}}', "JSON"))
    text = json.dumps({"title": "Outer", "type": "object", "properties": {"x": {"$ref": "inner.json"}}})
    outer = Schema(text, "JSON", [SchemaReference("inner.json", "inner.json", 1)])
    return their_json, "JSON", {"schema_str": outer}, {"schema_str": None}, VALUE


@pytest.mark.parametrize("format", ["AVRO", "JSON", "PROTOBUF"])
async def test_serializers_interoperate_both_ways(node, registry, queue, format):
    module, name, writing, reading, value = sample(format, registry)
    plain, with_header = (SerializationContext(queue, MessageField.VALUE, []) for _ in range(2))
    body = getattr(module, f"{name}Serializer")(schema_registry_client=registry, **writing)(value, plain)
    async with connect(node.http) as ours, theirs.AsyncSchemaRegistryClient(registry.config()) as other:
        assert await Deserializer(ours).decode(body) == VALUE
        message = "shop.Order" if format == "PROTOBUF" else None
        mine, _ = (await Serializer.open(ours, f"{queue}-value", framing="confluent", message=message)).encode(VALUE)
        assert getattr(module, f"{name}Deserializer")(schema_registry_client=registry, **reading)(mine, plain) == value
        read = await getattr(module, f"Async{name}Deserializer")(schema_registry_client=other, **reading)
        assert await read(mine, plain) == await read(body, plain) == value

        conf = {"schema.id.serializer": theirs.header_schema_id_serializer, "auto.register.schemas": False}
        write = await getattr(module, f"Async{name}Serializer")(schema_registry_client=other, conf=conf, **writing)
        bare = await write(value, with_header)
        assert await Deserializer(ours).decode(bare, dict(with_header.headers)) == VALUE

        by_property = await Serializer.open(ours, f"{queue}-value", message=message)
        assert await Deserializer(ours).decode(*by_property.encode(VALUE)) == VALUE
        if format == "PROTOBUF":  # our text and their descriptor are one schema
            assert (await ours.register("shop/money.proto", Definition("PROTOBUF", MONEY))).version == 1


@pytest.mark.parametrize("value", [b"\x0aabcde", b"x" * 300], ids=["like a length", "long"])
async def test_avro_bytes_have_no_length_in_confluents_framing(node, registry, queue, value):
    async with connect(node.http) as ours:
        for place in (theirs.header_schema_id_serializer, theirs.prefix_schema_id_serializer):
            context = SerializationContext(queue, MessageField.VALUE, [])
            body = their_avro.AvroSerializer(registry, '"bytes"', conf={"schema.id.serializer": place})(value, context)
            assert await Deserializer(ours).decode(body, dict(context.headers)) == value
        assert (await Serializer.open(ours, f"{queue}-value", framing="confluent")).encode(value)[0] == body
        assert await Deserializer(ours).decode(*(await Serializer.open(ours, f"{queue}-value")).encode(value)) == value


@pytest.mark.parametrize("depth", [101, 5000])
def test_metadata_that_other_processes_might_not_parse_is_refused(client, queue, depth):
    body = '{"schema": "{}", "schemaType": "JSON", "metadata": {"a": ' + "[" * depth + "]" * depth + "}}"
    answer = client.post(f"/subjects/{queue}/versions", content=body)
    assert (answer.status_code, "100 levels" in answer.text) == (422, True)
