"""The registry's queue: crashes, backups, and what operators may do to it."""

import asyncio
import subprocess
import sys
import threading

import msgspec
import pytest

import openmessaging as oms
from openmessaging.schemas import Definition, Reference, RegistryError, connect
from openmessaging.schemas.log import QUEUE, ChangeLog, _Proposal
from tests.cli.conftest import ROOT, Oms
from tests.schemas.samples import avro

WRITER = """
import asyncio, json, sys
from openmessaging.schemas import Definition, connect

async def main():
    async with connect(sys.argv[1]) as registry:
        for number in range(25):
            name = f"{sys.argv[2]}_{number}"
            text = json.dumps({"type": "record", "name": "R", "fields": [{"name": name, "type": "int", "default": 0}]})
            found = await registry.register("s", Definition("AVRO", text))
            sys.stdout.write(f"{name} {found.id} {found.version}\\n")
            sys.stdout.flush()
            if number in (0, 24):  # wait for the others, and for the kill
                await asyncio.to_thread(input)

asyncio.run(main())
"""


def write_until_killed(store, names):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": ROOT}
    writers = [subprocess.Popen([sys.executable, "-c", WRITER, store, name], **pipes) for name in names]
    lines = []
    try:
        lines += [writer.stdout.readline() for writer in writers]
        for writer in writers:
            print(file=writer.stdin, flush=True)
        lines += [writer.stdout.readline() for writer in writers for _ in range(8)]
    finally:
        for writer in writers:
            writer.kill()
        for writer in writers:
            with writer:
                lines += writer.stdout
    return [line.split() for line in lines]


@pytest.mark.parametrize("rounds", [1, pytest.param(10, marks=pytest.mark.soak)])
def test_concurrent_registrations_survive_kill_backup_and_restore(tmp_path, rounds):
    store, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    told = [each for at in range(rounds) for each in write_until_killed(store, [f"{name}{at}" for name in "abc"])]
    Oms(tmp_path / "store")("backup", backup, "--store", store)
    Oms(tmp_path / "store")("restore", backup, "--store", restored)

    async def verify(path):
        async with connect(path) as registry:
            for name, schema_id, version in told:
                found = await registry.get("s", int(version))
                assert (found.id, f'"{name}"' in found.definition.text) == (int(schema_id), True)
            assert (await registry.register("t", avro("a"))).id > max(int(each[1]) for each in told)

    assert len({each[1] for each in told}) == len(told)
    asyncio.run(verify(store))
    asyncio.run(verify(restored))


async def test_the_queue_through_its_life(tmp_path):
    async with oms.connect(tmp_path) as store:
        registry, manager = connect(store), store.resource_manager()
        assert await registry.subjects() == await registry.check("s", avro("a")) == []
        assert await manager.list_namespaces() == {"default"}
        await registry.register("s", avro("a"))
        assert (await manager.describe_queue(QUEUE)).config["retention"] == "keep"
        await store.send(QUEUE, b"\xff a stray message")
        assert (await registry.register("s", avro("a b?"))).version == 2

        await manager.purge_queue(QUEUE)
        with pytest.raises(oms.errors.OMSRuntimeException, match="Restore a backup"):
            await connect(store).register("s", avro("c"))

        await manager.delete_queue(QUEUE)
        for name in "wxyz":
            await connect(store).register(name, avro("a"))
        assert await registry.subjects() == list("wxyz")

        newer = _Proposal(4, "", 0, msgspec.Raw(b'{"subject": "s", "novel": 1}'))
        newer.checksum = newer.computed_checksum()
        await store.send(QUEUE, msgspec.json.encode(newer))
        with pytest.raises(oms.errors.OMSRuntimeException, match="Upgrade"):
            await registry.subjects()


@pytest.mark.parametrize(
    "definition",
    [
        Definition("AVRO", '"int"', metadata=["owner"]),
        Definition("AVRO", '"int"', rule_set="none"),
        Definition("NONE", 17),
        Definition("NONE", None),
        Definition("NONE", "", (Reference(1, "s", 1),)),
    ],
)
async def test_a_definition_that_could_not_be_read_back_is_refused(tmp_path, definition):
    async with oms.connect(tmp_path) as store:
        await connect(store).register("s", avro("a"))
        with pytest.raises(RegistryError, match=r"cannot be stored: .*definition\.(metadata|rule_set|text|references)"):
            await connect(store).register("t", definition)
        assert await connect(store).subjects() == ["s"]


async def test_a_long_decision_holds_up_neither_messages_nor_reads(tmp_path):
    started, finish = threading.Event(), threading.Event()
    async with oms.connect(tmp_path) as store:
        log = ChangeLog(store)
        writing = asyncio.create_task(log.write(lambda _: (started.set(), finish.wait(120))))
        await asyncio.to_thread(started.wait, 120)
        await store.send("orders", "x")
        await log.read()
        finish.set()
        assert (await writing)[1]


@pytest.mark.parametrize(
    "fields",
    [
        {"revision": 99},
        {"change": 1},
        {"change": {"subject": "s", "versions": [{"number": 2, "id": 99}]}},
        {"change": msgspec.Raw(b"[" * 100_000 + b"]" * 100_000)},
    ],
)
async def test_a_message_that_only_looks_like_a_change_is_skipped(tmp_path, caplog, fields):
    async with oms.connect(tmp_path) as store:
        first = await connect(store).register("s", avro("a"))
        await store.send(QUEUE, {"revision": 1, "token": "", "time_ms": 0, "change": {}, "checksum": 0} | fields)
        assert await connect(store).get("s") == first
        assert (await connect(store).register("s", avro("a b?"))).version == 2
    assert "offset 1 is not the registry's" in caplog.text
