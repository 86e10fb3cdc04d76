"""The index by key of the queues at a state URL. `tests/tasks/test_keyed_reads.py` has what all systems share."""

import asyncio
import shutil

import pytest

from openmessaging.broker.jobs import index, indexer
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.runtime.positions import messages_of
from openmessaging.storage import log
from tests.broker.jobs.client import CANCELLATIONS, KEEP, NOTES, QUEUE, STATES
from tests.broker.lock_work import assert_bounded, lock_work

RECORDS, TABLE, REQUESTS = (f"{name}.external" for name in (STATES, NOTES, CANCELLATIONS))


async def create(store):
    await store.driver.create_queue(RECORDS, 1, {"retention": "keep", "retention_age": KEEP})
    await store.driver.create_queue(TABLE, 1, {"compact": True})
    await store.driver.create_queue(REQUESTS, 1, {"compact": True})
    return store


@pytest.fixture
def store(open_jobs):
    return asyncio.run(create(open_jobs(segment_bytes=1 << 16)))


async def send(store, queue, *keys, body=b"1"):
    await store.driver.send([store.batch(*[Record(body, key) for key in keys], queue=queue)])


async def bodies(store, queue, key):
    return [each.data for each in messages_of((await store.driver.read_key(queue, 0, key)).deliveries)]


def rows_of(store):
    return store.runner.job_index._database._value("SELECT count(*) FROM notes")


def rest(store, seconds=61):
    for _ in range(3):
        store.clock.advance(seconds)
        store.maintain()


@pytest.mark.parametrize("file", ["kept", "older", "deleted"])
async def test_a_restart_finds_each_record_once(store, tmp_path, file):
    await send(store, RECORDS, "a", body=b"1")
    await bodies(store, RECORDS, "a")
    store.store.close()
    shutil.copytree(store.directory / "jobs", tmp_path / "older")

    store.open()
    await send(store, RECORDS, "a", body=b"2")
    await bodies(store, RECORDS, "a")
    store.store.close()

    if file != "kept":
        shutil.rmtree(store.directory / "jobs")
    if file == "older":
        shutil.copytree(tmp_path / "older", store.directory / "jobs")
    store.open()
    assert await bodies(store, RECORDS, "a") == [b"1", b"2"]


async def test_a_message_comes_without_the_rest_of_a_large_batch(store):
    await send(store, TABLE, *[f"job:{number}/waiting" for number in range(2_000)])
    [stored] = messages_of(await store.driver.read(TABLE, 0, 700, 1))

    [delivery] = (await store.driver.read_key(TABLE, 0, "job:700/waiting")).deliveries
    [found] = messages_of([delivery])
    assert (found.record, found.offset, found.message_id) == (stored.record, 700, stored.message_id)
    assert len(delivery.data) < 200


async def test_compaction_changes_no_answer(store):
    keys = [f"s/{number}" for number in range(300)]
    await send(store, TABLE, *keys, body=bytes(500))
    await send(store, TABLE, *keys[2:], body=b"")
    await send(store, TABLE, "s/1", body=b"new")
    for _ in range(4):
        await send(store, RECORDS, "filler", body=bytes(40_000))
    rest(store)
    assert store.runner.engine.queues[TABLE].partitions[0].compacted > 300

    for rebuilds in (False, True):
        if rebuilds:
            store.store.close()
            shutil.rmtree(store.directory / "jobs")
            store.open()
        assert [await bodies(store, TABLE, key) for key in keys[:3]] == [[bytes(500)], [b"new"], []]
        assert list((await store.driver.list_keys(TABLE, 0, "s")).offsets) == ["s/0", "s/1"]


@pytest.mark.parametrize("how", ["retention", "purge", "deletion", "replacement"])
async def test_the_rows_go_with_their_messages(store, how):
    await send(store, RECORDS, *map(str, range(1_000)))
    store.maintain()
    assert rows_of(store) == 1_000

    if how == "retention":
        store.clock.advance(2 * KEEP)
    elif how == "purge":
        await store.driver.purge_queue(RECORDS)
    else:
        await store.driver.delete_queue(RECORDS)
    if how == "replacement":
        await store.driver.create_queue(RECORDS, 1, {})

    rest(store)
    assert rows_of(store) == 0


async def test_a_deleted_note_leaves_no_row(store):
    await send(store, REQUESTS, "a")
    assert await bodies(store, REQUESTS, "a") == [b"1"]

    await send(store, REQUESTS, "a", body=b"")
    assert await bodies(store, REQUESTS, "a") == []
    assert rows_of(store) == 0


async def test_what_cannot_be_read_by_key_is_refused(store):
    await send(store, QUEUE, "a")
    for field, call in [
        ("queue", store.driver.read_key(QUEUE, 0, "a")),
        ("queue", store.driver.list_keys(RECORDS, 0, "a")),
        ("partition", store.driver.read_key(RECORDS, 1, "a")),
        ("partition", store.driver.list_keys(TABLE, -1, "a")),
    ]:
        with pytest.raises(OMSRuntimeException) as refusal:
            await call
        assert refusal.value.field == field

    await send(store, RECORDS, "a")
    for extreme in (-(2**63), 2**64 - 1):
        assert len((await store.driver.read_key(RECORDS, 0, "a", extreme)).deliveries) == (extreme < 0)
        assert (await store.driver.list_keys(TABLE, 0, "s", extreme)).total == 0


async def fill(store, count):
    for number in range(count):
        await send(store, RECORDS, str(number))
        await send(store, TABLE, f"s/{number}")
    store.runner.indexes.drain()


async def look(store):
    await store.driver.read_key(RECORDS, 0, "7")
    await store.driver.read_key(TABLE, 0, "s/7")
    await store.driver.list_keys(TABLE, 0, "other")


async def test_a_read_costs_the_same_with_many_jobs(open_jobs, tmp_path):
    async def instructions_with(count):
        store = await create(open_jobs(tmp_path / str(count), flush="never"))
        await fill(store, count)
        await look(store)

        instructions = []
        store.runner.job_index._database._connection.set_progress_handler(lambda: instructions.append(1), 1)
        await look(store)
        return len(instructions)

    assert await instructions_with(1_000) == pytest.approx(await instructions_with(20), rel=0.1)


def test_no_step_under_the_lock_grows_with_the_queues(open_jobs, tmp_path, monkeypatch):
    for module in (index, indexer):
        monkeypatch.setattr(module, "STEP", 20)
    monkeypatch.setattr(log, "BLOCK_BYTES", 1024)
    monkeypatch.setattr("openmessaging.storage.index.BLOCK_ENTRIES", 8)

    def work_with(count):
        store = asyncio.run(create(open_jobs(tmp_path / str(count), flush="never")))
        asyncio.run(fill(store, count))
        first_look = lock_work(store.runner, lambda: asyncio.run(look(store)))

        asyncio.run(store.driver.purge_queue(TABLE))
        return first_look, lock_work(store.runner, lambda: asyncio.run(look(store)))

    for small, large in zip(work_with(100), work_with(400), strict=True):
        assert_bounded(small, large)
