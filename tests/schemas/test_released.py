"""The registry beside the release that first had one: its store, its client and its server."""

import json

import pytest

from openmessaging.schemas import Definition, ErrorCode, connect
from openmessaging.schemas.copying import copy
from openmessaging.schemas.formats import parse
from tests import released
from tests.schemas.samples import avro, refused
from tests.servers import serving

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, json, sys
from openmessaging.schemas import Definition, connect

async def main():
    async with connect(sys.argv[1]) as registry:
        given = json.loads(sys.argv[2])
        ids = [(await registry.register(subject, Definition(*each))).id for subject, each in given]
        print(json.dumps([ids, await registry.compatibility("order")]))

asyncio.run(main())
"""
FIELDS = ("int32 a = 1;", "map<string, int32> b = 2;")
STORED = [
    ("order", ("PROTOBUF", f'syntax = "proto3"; message M {{ {" ".join(FIELDS)} }}')),
    ("order", ("PROTOBUF", f'syntax = "proto3"; message M {{ {" ".join(FIELDS[::-1])} }}')),
    ("tagged", ("AVRO", avro("a").text, [], {"properties": {"owner": "shop"}})),
    ("tagged", ("AVRO", avro("a").text)),
    ("json", ("JSON", '{"properties": {"a": {"type": "integer"}}}')),
    (":.prod:tagged", ("AVRO", '"int"')),
    (":.:tagged", ("AVRO", '"string"')),
]


def registered_by_the_release(url, definitions):
    return json.loads(released.run(released.released(released.SECOND), "-c", PROGRAM, url, json.dumps(definitions)))


async def test_stored_schemas_keep_their_ids_for_old_and_new_clients(tmp_path):
    expected = registered_by_the_release(str(tmp_path), STORED)
    assert expected == [[1, 2, 3, 4, 5, 6, 7], "BACKWARD"]
    with serving(str(tmp_path), http={"listen": "127.0.0.1:0"}) as node:
        assert registered_by_the_release(node.http, STORED) == expected
        async with connect(node.http) as registry:
            for schema_id, (subject, definition) in enumerate(STORED, 1):
                assert (await registry.lookup(subject, Definition(*definition))).id == schema_id
                assert (await registry.get(subject)).subject == subject
            assert (await registry.register(":.prod:tagged", Definition("AVRO", '"long"'))).version == 2
            with refused(ErrorCode.INVALID_SUBJECT):
                await registry.register(":.prod:new", avro("a"))


async def test_what_was_stored_without_its_detail_is_found_and_reserved_ids_are_heeded(tmp_path):
    text = 'syntax = "proto3"; message M { map<int32, int32> m = 1; message N {} }'
    descriptor, bound = ("PROTOBUF", parse("PROTOBUF", text).serialized), '{"maximum": 99999999999999999999.98}'
    stored = [("order", descriptor), ("bound", ("JSON", bound))]
    assert registered_by_the_release(str(tmp_path), stored)[0] == [1, 2]
    async with connect(tmp_path) as registry:
        for subject, definition, schema_id in (
            ("order", descriptor, 1),
            ("order", ("PROTOBUF", text), 1),
            ("bound", ("JSON", bound), 2),
            ("other", ("JSON", bound.replace(" ", "")), 2),
            ("bound", ("JSON", '{"maximum": 1e20}'), 3),
        ):
            assert (await registry.register(subject, Definition(*definition))).id == schema_id
        await registry.reserve(50)
    assert registered_by_the_release(str(tmp_path), [("new", ("AVRO", '"int"'))])[0] == [51]


async def test_a_target_that_cannot_reserve_ids_is_not_called_whole(tmp_path):
    with released.server(released.released(released.SECOND), tmp_path / "server") as old:
        async with connect(tmp_path / "a") as source, connect(old.http_url) as target:
            await source.register("s", avro("a"))
            await source.reserve(5)
            report = await copy(source, target, lambda *_: None)
            assert (report.copied, len(report.differences), report.reserved, report.mode) == (1, 1, False, "IMPORT")


async def test_a_registry_is_copied_from_and_to_the_release(tmp_path):
    with released.server(released.released(released.SECOND), tmp_path / "server") as old:
        async with connect(tmp_path / "a") as first, connect(old.http_url) as second, connect(tmp_path / "b") as third:
            for subject in ("own", "default"):
                await first.register(subject, avro("a"))
            await first.set_compatibility("own", "NONE")
            for source, target in ((first, second), (second, third)):
                report = await copy(source, target, lambda *_: None)
                assert (report.copied, report.differences) == (2, [])
            assert (await copy(first, third, lambda *_: None, write=False)).differences == []
            await third.set_compatibility(None, "FULL")
            assert [await third.compatibility(each) for each in ("own", "default")] == ["NONE", "FULL"]


READ = """
import asyncio, sys
from openmessaging.schemas import connect
from openmessaging.schemas.formats import parse

async def main():
    async with connect(sys.argv[1]) as registry:
        print(parse("PROTOBUF", (await registry.definition(1)).text).split_indexes(bytes([4, 0, 2]))[0].name)

asyncio.run(main())
"""


async def test_the_client_of_the_release_reads_a_new_descriptor_with_a_map(tmp_path):
    text = 'syntax = "proto3"; message M { map<int32, int32> m = 1; message N {} }'
    with serving(str(tmp_path), http={"listen": "127.0.0.1:0"}) as node:
        async with connect(node.http) as registry:
            registered = await registry.register("order", Definition("PROTOBUF", parse("PROTOBUF", text).serialized))
        assert "map_entry" in registered.definition.text
        assert released.run(released.released(released.SECOND), "-c", READ, node.http).strip() == "M.N"
