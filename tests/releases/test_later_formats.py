"""What a later release has stored in a format of its own is refused, and is neither misread nor overwritten."""

import sqlite3
from contextlib import closing

import google_crc32c
import msgspec
import pytest

import openmessaging as oms
from openmessaging import blocking, schemas
from openmessaging.app.outbox import OutboxRow, orders
from openmessaging.app.run.providing import OWNERS, schedule_owners
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.manifest import MANIFESTS
from openmessaging.connectors.worker.table import Table
from openmessaging.drivers.emulation.state import STATE_QUEUE
from openmessaging.ledger.membership_file import MEMBER, Member
from openmessaging.mirror.writer import State
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.http.callbacks import registry as callbacks
from openmessaging.storage.files import read_record
from openmessaging.system import SystemDisk
from openmessaging.tasks import directory
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.testing import TestApp
from tests.app.outbox.test_relay import Rows
from tests.connectors.worker import support
from tests.releases.upgrading import on
from tests.streaming.capturing import rows
from tests.streaming.copying import Shop
from tests.waiting import until_async

LATER = {"oms.format": 2}
LATER_JSON = '{"format": 2}'


def refused(what):
    return pytest.raises(
        (OMSRuntimeException, ConnectException), match=f"has {what} in format 2.*Upgrade openmessaging"
    )


async def bodies_in(mq, queue):
    return [message.body async for message in mq.resource_manager().browse(queue)]


@pytest.mark.system("sqs-moto")
@pytest.mark.parametrize("part", ["states", "notes", "cancellations"])
async def test_jobs_at_a_state_url(part, sqs_moto_server, tmp_path):
    queue = f"later-{part}"
    app = oms.App(sqs_moto_server.url, state_url=str(tmp_path))
    calls = []
    task = app.task(calls.append, name="task", queue=queue, run_in="thread")
    async with app.sending():
        handle = await task.aenqueue(1)

    async with oms.connect(tmp_path) as state:
        name = f"{queue}.default.job-{part}.external"
        described = await state.resource_manager().describe_queue(name)
        key = f"job:{handle.id}/waiting" if part == "notes" else handle.id
        for partition in range(described.partitions):
            await state.send(name, b"?", key=key, partition=partition, properties=LATER)

    async with app.sending():
        with refused("states of jobs"):
            await handle.ajob()
        with refused("states of jobs"):
            await Catalog(app.running.jobs).page(queue, JobFilter())


@pytest.mark.system("sqs-moto")
async def test_a_worker_holds_its_job_and_is_not_ready(sqs_moto_server, tmp_path):
    app = oms.App(sqs_moto_server.url, state_url=str(tmp_path))
    calls = []
    task = app.task(calls.append, name="task", queue="held", run_in="thread", retry=oms.Backoff(max_delivery=1))
    async with app.sending():
        handle = await task.aenqueue(1)

    async with oms.connect(tmp_path) as state:
        cancellations = "held.default.job-cancellations.external"
        await state.send(cancellations, b"?", key=handle.id, properties=LATER)

        async with app:
            await until_async(lambda: "states of jobs in format 2" in str(app.health().reasons))
            assert not app.health().ready
            assert calls == []

            await state.resource_manager().purge_queue(cancellations)
            await until_async(lambda: calls == [1])


@on("redis+emulated", "postgresql+emulated")
async def test_the_state_of_emulations(url):
    async with oms.connect(url) as mq:
        await mq.resource_manager().create_schedule("nightly", "reports", b"", every=86_400)
        await mq.send(STATE_QUEUE, b"?", properties=LATER)

    async with oms.connect(url) as mq:
        with refused("shared state"):
            await mq.resource_manager().list_schedules()
        with refused("shared state"):
            await mq.resource_manager().delete_schedule("nightly")


async def test_the_queues_of_tasks_and_the_owners_of_schedules(tmp_path):
    async with oms.connect(tmp_path) as mq:
        for queue in (directory.TABLE, OWNERS):
            await mq.send(queue, b"?", key="shop", properties=LATER)

        with refused("queues of tasks"):
            await directory.TaskDirectory(await mq.get_driver()).destination("send_mail", "default", None, None)
        with refused("owners of schedules"):
            await schedule_owners(mq)


async def test_a_row_of_an_outbox_stays_and_the_others_are_sent(caplog):
    outbox = Rows(0)
    outbox.rows.append(OutboxRow("later", orders.ORDERS, LATER_JSON.encode(), None, {}))
    outbox.rows.append(OutboxRow("plain", "q", b"", None, {}))
    app = oms.App("memory://never-opened")
    app.relay(outbox, interval=0.01)

    async with TestApp(app):
        await until_async(lambda: len(outbox.rows) == 1)

    assert [row.id for row in outbox.rows] == ["later"]
    assert "has outbox entries in format 2" in caplog.text


@pytest.mark.parametrize("queue", ["oms-connect-configs", "oms-connect-offsets", "oms-connect-status"])
async def test_the_state_of_pipelines(queue, tmp_path):
    async with oms.connect(tmp_path) as mq:
        await support.run(mq, support.pipeline(source=support.numbers(1), queue="q"))
        await mq.send(queue, b"?", key="p", properties=LATER)

        with refused("pipeline state"):
            await support.run(mq, support.pipeline(source=support.numbers(2), queue="q"))
        assert len(await bodies_in(mq, "q")) == 1


async def test_an_open_table_of_pipelines_keeps_refusing_until_the_entry_is_deleted(tmp_path):
    async with oms.connect(tmp_path) as mq:
        table = Table(mq, "entries")
        await table.put({"a": b"1"})
        await mq.send("entries", b"?", key="a", properties=LATER)

        with refused("pipeline state"):
            await table.refresh()
        with refused("pipeline state"):
            await table.put({"a": b"2"})
        assert (await bodies_in(mq, "entries"))[-1] == b"?"

        await mq.send("entries", b"", key="a")
        await table.refresh()
        assert table.values == {}


@pytest.mark.parametrize(
    ("body", "properties", "what"),
    [(b'{"version": 2}', {}, "manifests"), (b"?", LATER, "pipeline state")],
    ids=["manifest", "notice"],
)
def test_manifests_stop_queries_and_the_capture(body, properties, what, tmp_path):
    with blocking.connect(tmp_path) as mq:
        shop = Shop(mq, {"t": 2}).run()
        [manifest] = shop.manifests().values()
        mq.send(MANIFESTS, body, key=manifest.message_key, properties=properties)

        with refused(what):
            rows(mq)
        with refused(what):
            shop.run(shop.tables["t"].insert(id=3, n=30))

        newest = {message.key: message.body for message in mq.resource_manager().browse(MANIFESTS)}
        assert newest[manifest.message_key] == body


async def test_the_offsets_of_the_sql_sink_stop_it_and_make_no_dead_letters(tmp_path):
    sink = {"type": "sql", "url": f"sqlite:///{tmp_path}/copy.db", "table": "t"}
    tolerant = {"tolerance": "all"}

    async def copy(mq):
        await mq.send("q", {"n": 1})
        await support.run(mq, support.pipeline(source=support.numbers(0), queue="q", sink=sink, errors=tolerant))

    async with oms.connect(tmp_path / "store") as mq:
        await copy(mq)
        with closing(sqlite3.connect(tmp_path / "copy.db", isolation_level=None)) as database:
            database.execute("UPDATE oms_connect_offsets SET ranges = ?", [LATER_JSON])

            with refused("a sink's progress"):
                await copy(mq)
            assert database.execute("SELECT count(*) FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize("suffix", ["id", "end"])
async def test_the_markers_of_the_file_sink(suffix, tmp_path):
    sink = {"type": "file", "path": str(tmp_path / "out"), "format": "jsonl"}

    async def export(mq):
        await mq.send("q", {"n": 1})
        await support.run(mq, support.pipeline(source=support.numbers(0), queue="q", sink=sink))

    async with oms.connect(tmp_path / "store") as mq:
        await export(mq)
        markers = list((tmp_path / "out").rglob(f".owners/*.{suffix}"))
        for marker in markers:
            marker.write_text(LATER_JSON)

        with refused("a sink's progress"):
            await export(mq)
        assert {marker.read_text() for marker in markers} == {LATER_JSON}


def test_the_positions_of_a_mirror(tmp_path):
    (tmp_path / "move.json").write_text(LATER_JSON)
    with refused("a mirror's positions"):
        State(tmp_path / "move.json")


def test_the_records_of_a_node(tmp_path):
    data = msgspec.msgpack.encode({"format": 2})
    (tmp_path / MEMBER).write_bytes(google_crc32c.value(data).to_bytes(4, "big") + data)
    with refused("a node's records"):
        read_record(SystemDisk(), str(tmp_path / MEMBER), Member)


async def test_the_schema_registry(tmp_path):
    async with oms.connect(tmp_path) as mq:
        async with schemas.connect(mq) as registry:
            await registry.register("notes", schemas.Definition("JSON", '{"type": "string"}'))
        await mq.send("oms.system://schemas", b"?", properties=LATER)

        with refused("changes of schemas"):
            async with schemas.connect(mq) as registry:
                await registry.subjects()


async def test_callbacks(tmp_path):
    async with oms.connect(tmp_path) as mq:
        registry = callbacks.Registry(await mq.get_driver(), {"k1": "a-secret-of-more-than-32-characters"})
        await registry.put(callbacks.Registration("default://orders", "crew", "http://127.0.0.1/", True))
        [sealed] = [message async for message in mq.resource_manager().browse(callbacks.QUEUE)]
        await mq.send(callbacks.QUEUE, sealed.body, key=sealed.key, properties={**sealed.properties, **LATER})

        with refused("callbacks"):
            await registry.load()
