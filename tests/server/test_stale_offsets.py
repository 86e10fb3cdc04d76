"""Whatever keeps a position goes on rightly, or stops with the cause, when offsets come to mean other messages."""

import asyncio
import shutil
from contextlib import ExitStack
from functools import partial

import pytest
from click.testing import CliRunner

import openmessaging as oms
from openmessaging import blocking
from openmessaging.broker.entry import Entry, Placed
from openmessaging.broker.kafka import decisions
from openmessaging.cli import backup, restore
from openmessaging.connectors.interface import ConnectException
from openmessaging.drivers.interface import refuse
from openmessaging.jobs import KeyState
from openmessaging.mirror import Mirror
from openmessaging.model.kafka import stored
from openmessaging.records.record import Record
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming import Scan
from openmessaging.tasks.store.emulated.cancellations import Cancellations
from openmessaging.testing.servers import free_port
from tests.connectors.worker.support import Collected, pipeline, run, running
from tests.servers import serving
from tests.streaming.conftest import fill
from tests.streaming.windows.harness import catch_up, define, opened, results
from tests.waiting import PATIENCE, until, until_async

CAUSES = {"made again": "made again", "restored": "restored", "copied back": "earlier state"}


class Server:
    """A server that can be taken back to an earlier state while its clients run."""

    def __init__(self, folder):
        self.store, self.saved, self.how = folder / "store", folder / "saved", "restored"
        self._port, self._running = free_port(), ExitStack()
        self.url, self.stop = f"oms://127.0.0.1:{self._port}", self._running.close
        self.start()

    def start(self):
        self.node = self._running.enter_context(serving(str(self.store), {"flush": "never"}, port=self._port)).node

    def save(self):
        if self.how == "restored":
            assert CliRunner().invoke(backup.command, [str(self.saved), "--url", self.url]).exit_code == 0
        elif self.how == "copied back":
            self.node.driver.runner.store_id()
            self.stop()
            shutil.copytree(self.store, self.saved)
            self.start()

    def add_partitions(self, count):
        runner = self.node.driver.runner
        runner.change(lambda engine, ms: decisions.put_topic(engine, ms, engine.queue("default://q"), "q", {}, {}))
        runner.change(lambda engine, ms: decisions.add_partitions(engine, ms, engine.queue("default://q"), count))
        grown_ms = runner.clock.now_ms()
        until(lambda: runner.clock.now_ms() > grown_ms)

    def go_back(self, then=lambda mq: None):
        """Lose all since `save`. `then` uses the store before any client is back."""
        self.stop()
        if self.how != "made again":
            shutil.rmtree(self.store)
        if self.how == "restored":
            assert CliRunner().invoke(restore.command, [str(self.saved), "--store", str(self.store)]).exit_code == 0
        elif self.how == "copied back":
            shutil.copytree(self.saved, self.store)
        with blocking.connect(self.store, {"flush": "never"}) as mq:
            manager = mq.resource_manager()
            for queue in manager.describe_queues() if self.how == "made again" else ():
                if "connect" not in queue.name:
                    manager.delete_queue(queue.name)
                    manager.create_queue(queue.name, queue.partitions, **queue.config)
            then(mq)
        self.start()


@pytest.fixture
def server(tmp_path):
    made = Server(tmp_path)
    yield made
    made.stop()


@pytest.fixture
def mq(server):
    with blocking.connect(server.url, {"OPERATION_TIMEOUT": int(PATIENCE * 1000)}) as made:
        made.resource_manager().create_queue("q", 1, compact=True)
        yield made


@pytest.fixture(params=CAUSES)
def cause(request, server, mq):
    server.how = request.param
    server.save()
    return CAUSES[request.param]


def put(keys, mq):
    for key in keys:
        mq.send("q", f'"{key}"', key=key)


def keys_in(url):
    with blocking.connect(url) as mq:
        return "".join(each.key for each in mq.resource_manager().browse("q"))


@pytest.mark.parametrize("new", ["x", "xy", "xyz"])
def test_a_table_loads_again_and_other_readers_stop(server, mq, cause, new):
    put("ab", mq)
    table, scan = mq.table("q").follow(), Scan(mq, "q", schema=bytes)
    with mq.create_streaming_consumer() as streams:
        iterator = streams.seek_to_end("q#0")
        server.go_back(partial(put, new))
        for read in (iterator.has_next, iterator.previous, scan.to_arrow):
            with pytest.raises(oms.OMSRuntimeException, match=cause):
                read()
    assert {each.key: bool(each.body) for each in table.refresh()} == {key: key in new for key in "ab" + new}
    assert "".join(table.messages()) == new


def test_a_reader_goes_on_if_all_that_it_has_read_was_restored(server, mq):
    put("ab", mq)
    table = mq.table("q").follow()
    server.save()
    put("c", mq)
    server.go_back(partial(put, "xy"))
    assert [each.key for each in table.refresh()] == ["x", "y"]


def test_a_table_follows_a_purge_and_the_restore_that_undoes_it(server, mq):
    put("ab", mq)
    table = mq.table("q").follow()
    server.save()
    mq.resource_manager().purge_queue("q")
    assert [(each.key, each.body) for each in table.refresh()] == [("a", b""), ("b", b"")]
    assert table.messages() == {}
    server.go_back()
    assert "".join(table.messages()) == "ab"


def test_every_reader_of_a_table_finds_a_key_that_added_partitions_have_moved(server, mq):
    table, rows = mq.table("q"), {}
    live = table.follow()
    for count in (2, 3, 5):
        server.add_partitions(count)
        rows |= {str(key): b"" if key % 7 == count else b"%d" % count for key in range(30)}
        with blocking.connect(server.url) as writer:
            for key, body in rows.items():
                writer.send("q", body, key=key)
    expected = sorted((key, body) for key, body in rows.items() if body)
    for found in (live.messages().values(), table.follow().messages().values(), table, map(table.get, rows)):
        assert sorted((each.key, each.body) for each in found if each) == expected
    assert len(Scan(mq, "q", schema=bytes).to_arrow()) == len(expected)


def test_a_consumer_gets_the_new_messages(server, mq, cause):
    put("a", mq)
    with mq.create_pull_consumer("q", "g", prefetch=0) as consumer:
        consumer.ack(consumer.receive(PATIENCE))
        consumer.flush()
        server.go_back(partial(put, "xy"))
        assert [consumer.receive(PATIENCE).key for _ in range(2)] == ["x", "y"]


async def test_a_worker_counts_from_the_value_that_is_stored(server, mq, cause):
    app, totals = oms.App(server.url), asyncio.Queue()

    @app.listener("payments", order="key", state="q")
    async def add(amount: int, total: KeyState[int]) -> None:
        total.put(total.get(0) + amount)
        totals.put_nowait(total.get())

    async with app:
        for expected in (1000, 2000):
            await app.send("payments", 1000, key="k")
            assert await totals.get() == expected
        await until_async(lambda: mq.resource_manager().describe_group("payments", "default").lag == 0)
        await asyncio.to_thread(server.go_back, lambda mq: mq.send("q", "100", key="k"))
        await app.send("payments", 1, key="k")
        assert await totals.get() == 101
        await until_async(lambda: mq.resource_manager().describe_group("payments", "default").lag == 0)
        mq.resource_manager().delete_queue("q")
        await app.send("payments", 1, key="k")
        assert await totals.get() == 1


async def test_a_job_never_has_the_result_of_another(server, mq, cause):
    async def work(names):
        worker = oms.App(server.url)

        @worker.listener("reports", keep_results=3600)
        async def report(name: str) -> str:
            return name

        ids = {mq.send("reports", name).message_id: name for name in names}
        await worker.run(once=True)
        return ids

    async def shown(ids):
        return {each: (await site.job(each, queue="reports")).result for each in ids}

    async with oms.App(server.url) as site:
        old = await work("abcdefgh")
        assert await shown(old) == old
        assert (await site.job(mq.send("reports", "-").message_id, queue="reports")).state == "waiting"
        await asyncio.to_thread(server.go_back)
        new = await work([f"new {number}" for number in range(40)])
        assert await shown(old | new) == dict.fromkeys(old) | new
        assert (await site.job(mq.send("reports", "-").message_id, queue="reports")).state == "waiting"


async def test_cancellations_are_those_that_are_stored(server, mq, cause):
    async with oms.connect(server.url) as own:
        cancelled = Cancellations(await own.get_driver(), "default://q.g")
        mq.send(cancelled.queue, "1", key="old")
        await cancelled.refresh()
        await asyncio.to_thread(server.go_back, lambda mq: mq.send(cancelled.queue, "1", key="new"))
        await cancelled.refresh()
        assert list(cancelled.ids) == ["new"]
        mq.resource_manager().purge_queue(cancelled.queue)
        await cancelled.refresh()
        assert not cancelled.ids


def test_a_window_looks_up_in_a_table_that_was_made_again_with_as_many_rows(mq):
    with opened(mq, define("in", size=1, tables=["q"], sql='select rate from "in", q')) as job:
        fill(mq, "in", [{"t": 0}])
        for rate in (1, 2):
            mq.resource_manager().delete_queue("q")
            mq.table("q").put("EUR", {"rate": rate})
            fill(mq, "in", [{"t": rate * 1_000}])
            catch_up(job)
    assert [each["rate"] for each in results(mq)] == [1, 2]


async def mirror(source, target, tmp_path, **options):
    async with oms.connect(source) as reading, oms.connect(target) as writing:
        made = Mirror(reading, writing, name="m", state=tmp_path / "state", **options)
        return await made.run(await made.plan(["q"]), lambda *_: None)


async def test_a_mirror_refuses_a_source_that_has_grown_past_its_position(server, mq, cause, tmp_path):
    put("ab", mq)
    assert await mirror(server.url, tmp_path / "target", tmp_path) == 2
    assert not (tmp_path / "state").exists()
    server.go_back(partial(put, "xyz"))
    with pytest.raises(oms.OMSRuntimeException, match=f"{cause}.*another --name"):
        await mirror(server.url, tmp_path / "target", tmp_path)
    assert keys_in(tmp_path / "target") == "ab"


async def test_a_mirror_compares_its_last_message_where_reads_are_not_checked(server, mq, tmp_path, monkeypatch):
    monkeypatch.setattr(
        "openmessaging.runtime.timeouts.BoundedDriver.read_page", staticmethod(partial(refuse, "read_page"))
    )
    server.save()
    put("ab", mq)
    assert [await mirror(server.url, tmp_path / "target", tmp_path) for _ in range(2)] == [2, 0]
    server.go_back(partial(put, "xyz"))
    with pytest.raises(oms.OMSRuntimeException, match="has other messages now"):
        await mirror(server.url, tmp_path / "target", tmp_path)


async def test_a_mirror_from_the_latest_message_begins_at_its_first_run(server, mq, tmp_path):
    for key in "abc":
        put(key, mq)
        await mirror(server.url, tmp_path / "target", tmp_path, start="latest")
    assert keys_in(tmp_path / "target") == "bc"


@pytest.mark.parametrize("follow", [False, True])
async def test_a_mirror_from_the_latest_message_copies_an_added_partition_whole(server, mq, tmp_path, follow):
    copy = partial(mirror, server.url, tmp_path / "target", tmp_path, start="latest", follow=follow)
    first = asyncio.create_task(copy())
    await until_async(lambda: mq.resource_manager().describe_queue("q").groups == ["mirror.m"])  # for the tombstones
    server.add_partitions(2)
    mq.get_driver().seek_group("default://q", "mirror.m", [0])  # as one that has not seen the new partition yet
    with blocking.connect(server.url) as writer:
        writer.send("q", "1", key="a", partition=1)
    if not follow:
        await first
        await copy()
    await until_async(lambda: keys_in(tmp_path / "target") == "a")
    first.cancel()
    await asyncio.wait([first])


async def test_a_deleted_marker_of_a_transaction_is_no_loss_to_a_mirror(server, mq, tmp_path):
    mq.resource_manager().delete_queue("q")
    put("a", mq)
    runner = server.node.driver.runner
    with runner.lock:
        partition, now_ms = runner.engine.queue("default://q").partitions[0], runner.clock.now_ms()
        marker = stored.marker(1, 0, now_ms, committed=True)
        runner.stage_locked(Entry(now_ms, (), [Placed(partition.id, 1, 1, now_ms)], [marker]))
    runner.flush()
    assert await mirror(server.url, tmp_path / "target", tmp_path) == 1
    mq.resource_manager().purge_queue("q")
    put("b", mq)
    assert await mirror(server.url, tmp_path / "target", tmp_path) == 1


async def test_a_mirror_leaves_no_gap_in_a_target_that_was_restored(server, mq, tmp_path):
    with blocking.connect(tmp_path / "source") as source:
        put("a", source)
        following = asyncio.create_task(mirror(tmp_path / "source", server.url, tmp_path, follow=True))
        await until_async(lambda: keys_in(server.url) == "a")
        server.save()
        put("b", source)
        await until_async(lambda: keys_in(server.url) == "ab")
        await asyncio.to_thread(server.go_back)
        put("c", source)
        with pytest.raises(oms.OMSRuntimeException, match=r"restored.*start it again"):
            await following
    await mirror(tmp_path / "source", server.url, tmp_path)
    assert keys_in(server.url) == "abc"


async def test_new_producer_names_evict_neither_a_mirror_nor_one_that_sends(server, mq, tmp_path, monkeypatch):
    monkeypatch.setattr("openmessaging.broker.atomic.idempotent.MAX_PRODUCERS", 6)
    with blocking.connect(tmp_path / "source") as source:
        put("ab", source)
    await mirror(tmp_path / "source", server.url, tmp_path)
    with mq.create_producer(name="steady") as steady:
        for number in range(20):
            steady.send("other", "x")
            with mq.create_producer(name=f"pod-{number}"):
                pass
    assert await mirror(tmp_path / "source", server.url, tmp_path) == 0


@pytest.mark.parametrize("tasks", [1, 2])
@pytest.mark.parametrize("how", CAUSES)
async def test_a_sink_writes_all_new_messages(server, mq, how, tasks):
    sink, server.how = Collected(), how
    async with (
        oms.connect(server.url) as own,
        running(own, pipeline(queue="q", sink={"type": sink, "batch": {"count": 1}}, tasks=tasks)),
    ):
        put("a", mq)
        await until_async(lambda: sink.data and not mq.resource_manager().list_groups("q")[0].lag)
        await asyncio.to_thread(server.save)
        put("b", mq)
        await until_async(lambda: sink.data == list("ab"))
        await asyncio.to_thread(server.go_back, partial(put, "xyz"))
        await until_async(lambda: sink.data, lambda data: data == list("abxyz"))


async def test_a_file_sink_keeps_the_records_that_a_restore_has_taken(server, mq, tmp_path):
    files = tmp_path / "files"
    given = pipeline(queue="q", sink={"type": "file", "path": str(files), "batch": {"count": 1}})
    async with oms.connect(server.url) as own:
        for count, (key, step) in enumerate((("a", server.save), ("b", partial(server.go_back, partial(put, "x")))), 1):
            put(key, mq)
            async with running(own, given):
                await until_async(lambda: len(list(files.glob("q+*.jsonl"))), count.__eq__)
            await asyncio.to_thread(step)
        with pytest.raises(ConnectException, match="would be overwritten with other records"):
            await run(own, given)
    assert [each.read_text() for each in sorted(files.glob("q+*"))] == ['"a"\n', '"b"\n']


async def test_a_source_leaves_out_nothing_that_a_restore_has_taken(server, mq):
    allowed = {key: asyncio.Event() for key in "abc"}

    async def source(context):
        for offset, key in list(enumerate(allowed, 1))[context.offsets.get("n", 0) :]:
            await allowed[key].wait()
            yield Record(key, key=key, partition="n", offset=offset)

    given = pipeline(queue="q", source=source)
    async with oms.connect(server.url) as own:
        task = asyncio.create_task(run(own, given))
        for keys, step in (("a", server.save), ("ab", server.go_back)):
            allowed[keys[-1]].set()
            await until_async(partial(keys_in, server.url), keys.__eq__)
            await asyncio.to_thread(step)
        allowed["c"].set()
        with pytest.raises(ConnectException, match="restore"):
            await task
        await run(own, given)
    assert keys_in(server.url) == "abc"


def test_a_group_is_not_moved_to_an_offset_of_another_history(server, mq, cause):
    put("ab", mq)
    reader = Reader(mq.get_driver(), "default://q", 0)
    reader.read(0, 2)
    server.go_back(partial(put, "xyz"))
    with mq.create_pull_consumer("q", "g", prefetch=0) as consumer:
        with pytest.raises(oms.OMSRuntimeException, match=cause):
            reader.commit("g", 2)
        assert consumer.receive(PATIENCE).key == "x"


def test_a_copy_ends_with_its_queue(mq):
    put("ab", mq)
    driver = mq.get_driver()
    driver.begin_copy("c", "default://q", "default://copies", [(0, 2)], False)
    driver.advance_copy("c", 1)
    mq.resource_manager().delete_queue("q")
    put("xyz", mq)
    with pytest.raises(oms.OMSRuntimeException, match="there is no copy"):
        driver.advance_copy("c", 10)
