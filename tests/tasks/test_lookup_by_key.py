"""Jobs at a state URL whose system has an index by key."""

import asyncio

import pytest
import redis

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.model.jobs.records import Report, new_record, unique_lock_key
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.intervals import Intervals
from openmessaging.tasks.store.base import state_message
from openmessaging.tasks.store.emulated.cancellations import Cancellations
from openmessaging.tasks.store.emulated.index import Index
from openmessaging.tasks.store.emulated.locks import take_unique_lock
from openmessaging.tasks.store.external.sweeper import Sweeper
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import queue as queue
from tests.waiting import PATIENCE, until_async

pytestmark = pytest.mark.system("nats")
SYSTEMS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("redis", "postgresql")]
DERIVED = ("index", "newest", "tombstones")
"""The kinds of keys that Redis has beside a stream."""


@pytest.fixture(params=["directory", *SYSTEMS])
def new_shop(request, nats_server, queue, tmp_path):
    is_directory = request.param == "directory"
    state_url = tmp_path if is_directory else request.getfixturevalue(f"{request.param}_server").url
    return lambda: shop_on(nats_server.url, queue, {"STATE_URL": state_url})


async def lookup_of(shop):
    client = shop.app.running.jobs
    store = await client.store()
    return await store._lookup(client.queue(shop.double._tasks, shop.queue))


async def record(lookup, job_id, state, attempt):
    report = Report(state, 3600, attempt, worker="worker" if state is JobState.RUNNING else None, run=f"run-{attempt}")
    await lookup._producer.send(state_message(lookup._producer, lookup.stem, new_record(job_id, report)))


async def test_no_process_reads_the_records_or_notes_of_other_jobs(new_shop, monkeypatch):
    whole_reads = []
    monkeypatch.setattr(Index, "entries", lambda index, *_: whole_reads.append(index.queue))
    monkeypatch.setattr(Cancellations, "refresh", lambda table, *_: whole_reads.append(table.queue))
    worker, web = new_shop(), new_shop()
    total = worker.app.task(name="total", run_in="thread")(lambda numbers: sum(numbers))

    async with web.app.sending():
        unique = await web.double.using(unique=True).aenqueue(1)
        assert (await web.double.using(unique=True).aenqueue(1)).id == unique.id
        cancelled = await web.double.using(job_id="chosen").aenqueue(2)
        assert await cancelled.acancel()
        assert (await unique.ajob()).state == "waiting"

        async with worker.app:
            assert await unique.aresult(PATIENCE) == 2
            summed = await group([worker.double.step(number) for number in range(40)]).then(total).aenqueue()
            assert await summed.aresult(PATIENCE) == 2 * sum(range(40))

        assert (await cancelled.ajob()).state == "cancelled"
        assert len((await unique.ajob()).attempts) == 1
    assert whole_reads == []


async def test_records_that_were_purged_are_not_remembered(new_shop):
    shop = new_shop()
    async with shop.app.sending():
        lookup = await lookup_of(shop)
        await record(lookup, "job", JobState.DONE, 1)
        assert (await lookup.records.of("job")).state.state == "done"

        await lookup.state_driver._driver.purge_queue(f"{lookup.records.queue}.external")
        await record(lookup, "job", JobState.RUNNING, 1)
        assert (await lookup.records.of("job")).state.state == "running"


async def test_expired_records_do_not_count_although_they_are_still_stored(new_shop, monkeypatch):
    shop = new_shop()
    async with shop.app.sending():
        lookup = await lookup_of(shop)
        described = await lookup.records._keyed.describe()
        monkeypatch.setattr(lookup.records._keyed, "_described_until", float("inf"))
        await record(lookup, "job", JobState.RETRYING, 3)

        described.config["retention_age"] = 0.2
        await asyncio.sleep(0.3)  # The record expires.
        assert await lookup.records.of("job") is None

        await record(lookup, "job", JobState.RUNNING, 1)
        monkeypatch.setattr("openmessaging.tasks.store.emulated.records.now_ms", lambda: 0)
        assert (await lookup.records.of("job")).owner.attempt == 1


async def test_a_holder_that_rewrites_its_unique_lock_keeps_the_key(new_shop, monkeypatch):
    """The sender of a delayed job writes its lock again, which puts it behind that of a rival."""
    shop = new_shop()
    async with shop.app.sending():
        holder = await shop.double.aenqueue(1)
        lookup = await lookup_of(shop)
        write = lookup.notes.write

        async def write_before_the_holder(key, body):
            await write(key, body)
            if body:
                await write(unique_lock_key("digest", holder.id), b'{"message_id": "1"}')

        monkeypatch.setattr(lookup.notes, "write", write_before_the_holder)
        assert await take_unique_lock(lookup, unique_lock_key("digest", "rival")) == holder.id


async def test_a_sweep_keeps_a_job_that_is_not_due_and_finds_it_later(new_shop, monkeypatch):
    shop = new_shop()
    async with shop.app.sending():
        earlier = await shop.double.aenqueue(1)
        later = await shop.double.using(delay=3600).aenqueue(2)
        store = await shop.app.running.jobs.store()
        sweeper = Sweeper(store._driver, store._state, shop.app.running.jobs.queue(shop.double._tasks, shop.queue), 0)

        async def is_empty(_lookup):
            return True

        async def sweep_at(at_ms):
            monkeypatch.setattr("openmessaging.tasks.store.external.sweeper.now_ms", lambda: at_ms)
            for _ in range(3):
                await sweeper._look()
            return [(await handle.ajob()).state for handle in (earlier, later)]

        monkeypatch.setattr(sweeper, "_is_empty", is_empty)
        due_ms = int((await later.ajob()).due_at.timestamp() * 1000)
        assert await sweep_at(due_ms - 1000) == ["unknown", "waiting"]
        assert await sweep_at(due_ms + 1000) == ["unknown", "unknown"]
        assert await sweep_at(due_ms + 2000) == ["unknown", "unknown"]
        assert await sweeper._unswept() == {}


async def test_an_idle_worker_frees_all_that_has_expired_on_redis(nats_server, redis_server, queue, monkeypatch):
    attributes = {"STATE_URL": redis_server.url}
    busy = shop_on(nats_server.url, queue, attributes)
    async with busy.app:
        handles = [await busy.double.using(unique=number % 2 == 0).aenqueue(number) for number in range(20)]
        for handle in handles:
            await handle.aresult(PATIENCE)

    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.02))
    idle = shop_on(nats_server.url, queue, attributes)
    stem = f"{queue}.{queue}"
    async with idle.app, oms.connect(redis_server.url) as state:
        driver = await state.get_driver()
        await driver.update_queue(f"default://{stem}.job-states.external", {"retention_age": 0.05})
        await driver.update_queue(f"default://{stem}.job-notes.external", {"tombstone_age": 0.05})

        with redis.Redis("127.0.0.1", redis_server.port) as client:

            def leftovers():
                entries = [key for key in client.keys(f"{stem}.*") if client.xlen(key)]
                return entries + [key for kind in DERIVED for key in client.keys(f"__oms:{kind}/{stem}.*")]

            await until_async(leftovers, lambda keys: not keys)
