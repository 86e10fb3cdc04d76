import json
import struct
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from openmessaging.connectors.converters import SchemaNeeded
from openmessaging.connectors.converters.avro_types import from_avro, to_avro
from openmessaging.connectors.converters.json_types import from_json_schema, to_json_schema
from openmessaging.connectors.converters.registered import AvroConverter, JsonSchemaConverter, ProtobufConverter
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.records.inference import PLAIN, mismatch
from openmessaging.records.record import Field, FieldType, Record, Schema
from openmessaging.records.typed_json import plain
from openmessaging.schemas.formats import parse
from tests.records.samples import tables

DERIVING = pytest.mark.parametrize("kind", [AvroConverter, JsonSchemaConverter])
ROW = Schema(FieldType.STRUCT, tuple(Field(name, Schema(FieldType.INT64, optional=False)) for name in ("id", "n")))
PROTO = 'syntax = "proto3"; message Row { int64 id = 1; int64 n = 2; }'


@asynccontextmanager
async def opened(kind, registry, **settings):
    converter = kind(registry=str(registry), **settings)
    try:
        yield converter
    finally:
        await converter.close()


async def call(method, *arguments):
    for _ in range(2):
        try:
            return method(*arguments, "q")
        except SchemaNeeded as needed:
            await needed.fetch()
    return method(*arguments, "q")


async def through(converter, record):
    return await call(converter.decode, *await call(converter.encode, record))


def test_derived_schemas_hold_their_rows():
    for schema, rows in tables(300):
        avro = parse("AVRO", json.dumps(to_avro(schema)))
        mapped, described = from_avro(json.loads(avro.normal_form)), to_json_schema(schema)
        assert to_json_schema(from_json_schema(described)) == described
        for row in filter(None, rows):
            assert mapped.read(avro.decode(avro.encode(mapped.write(row)))) == row
            assert mismatch(mapped.schema, row) is None
            if "inf" not in repr(row):
                parse("JSON", json.dumps(described)).encode(plain(row))


@DERIVING
@pytest.mark.parametrize("framing", ["property", "confluent"])
async def test_inferred_schema_grows_and_survives_a_restart(kind, framing, tmp_path):
    rows = [{"a": 1, "b": None}, {"a": 1.5, "b": Decimal("1.10")}, {"a": None, "b": None, "c": datetime.now(UTC)}, None]
    sent = []
    for row in rows:
        async with opened(kind, tmp_path, framing=framing) as converter:
            sent.append(await call(converter.encode, Record(row)))
    async with opened(kind, tmp_path) as converter:
        arrived = [await call(converter.decode, *message) for message in sent]
        assert [(record.data, record.extensions) for record in arrived] == [(row, None) for row in rows]
        with pytest.raises(ValueError, match=r"\$\.a"):
            await call(converter.encode, Record({"a": "text"}))
        assert converter.decode(*converter.encode(Record(rows[2]), "q"), "q").data == rows[2]


@pytest.mark.parametrize("kind", [AvroConverter, JsonSchemaConverter, ProtobufConverter])
async def test_columns_that_a_change_leaves_out_stay_out(kind, tmp_path):
    async with opened(kind, tmp_path, schema=PROTO if kind is ProtobufConverter else None) as converter:
        for operation, row in {"create": {"id": 0, "n": 0}, "update": {"id": 1}, "truncate": {}}.items():
            arrived = await through(converter, Record(row, operation=operation, schema=ROW))
            assert (arrived.operation, arrived.data) == (operation, row)


@DERIVING
async def test_incompatible_table_fails_the_task_instead_of_every_record(kind, tmp_path):
    async with opened(kind, tmp_path) as converter:
        await through(converter, Record({"id": 1, "n": 1}, schema=ROW))
        changed = Schema(FieldType.STRUCT, (Field("id", PLAIN[FieldType.STRING]),))
        with pytest.raises(ConnectException, match=r"\$\.id"):
            await through(converter, Record({"id": "x"}, schema=changed))


@DERIVING
async def test_empty_array_gets_its_type_later(kind, tmp_path):
    async with opened(kind, tmp_path) as converter:
        for row in ({"a": []}, {"a": [{"b": 1}]}, {"a": []}):
            assert (await through(converter, Record(row))).data == row


async def test_given_avro_schema_drops_and_rounds_nothing(tmp_path):
    fields = [{"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}]
    at = datetime(2024, 1, 1, tzinfo=UTC)
    rows = {
        "x is not in": {"at": at, "x": 1},
        "would lose": {"at": at.replace(microsecond=1)},
        "does not fit": {"at": at.replace(tzinfo=None)},
    }
    async with opened(AvroConverter, tmp_path, schema={"type": "record", "name": "R", "fields": fields}) as converter:
        for text, row in rows.items():
            with pytest.raises(ValueError, match=text):
                await through(converter, Record(row))
        with pytest.raises(ValueError, match="no schema with the id 99"):
            await call(converter.decode, b"\0\0\0\0\x63", None, None)


@pytest.mark.parametrize("framing", ["property", "confluent"])
async def test_an_avro_duration_keeps_its_months_and_days_apart(tmp_path, framing):
    duration = {"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"}
    fields = [{"name": "month", "type": duration}, {"name": "days", "type": ["null", "D"]}]
    schema = {"type": "record", "name": "R", "fields": fields}
    row = {"month": struct.pack("<III", 1, 0, 0), "days": struct.pack("<III", 0, 30, 0)}

    async with opened(AvroConverter, tmp_path, schema=schema, framing=framing) as converter:
        arrived = await through(converter, Record(row))

    assert arrived.data == row
    assert mismatch(arrived.schema, row) is None


async def test_registry_down_is_retriable(unused_port):
    async with opened(AvroConverter, f"http://127.0.0.1:{unused_port}") as converter:
        with pytest.raises(RetriableException):
            await call(converter.encode, Record({"a": 1}))
        with pytest.raises(RetriableException):
            await call(converter.decode, b"\0\0\0\0\1a", None, None)
