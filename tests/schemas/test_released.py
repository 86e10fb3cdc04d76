"""The registry beside the release that first had one: its store, its client and its server."""

import json

import pytest

from openmessaging.schemas import Definition, ErrorCode, connect
from openmessaging.schemas.copying import copy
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
