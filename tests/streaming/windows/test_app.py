"""Windows as a part of an app: declaring, starting, failing, stopping, and other systems."""

import asyncio
import secrets
import time
from dataclasses import dataclass

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.model.formats.window_checkpoint import Checkpoint
from openmessaging.runtime import clock
from tests.streaming.conftest import fill
from tests.streaming.windows.harness import catch_up, define, flush, messages, opened, results
from tests.waiting import until, until_async

COUNT = "select count(*) as n from q"


@dataclass
class Event:
    t: int


def counting(url, **options):
    app = oms.App(url)
    app.window("q", **{"size": 1, "time": "t", "idle": None, "sql": COUNT, "sends_to": "out", **options})
    return app


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"size": None}, "size"), ({"gap": 1}, "size"), ({"size": 0}, "size"), ({"size": True}, "size"),
        ({"size": float("inf")}, "size"), ({"every": 2}, "every"), ({"grace": -1}, "grace"), ({"time": 5}, "time"),
        ({"time": {"other": "t"}}, "time"), ({"sql": "selec"}, "sql"), ({"sql": "drop table q"}, "sql"),
        ({"sends_to": "q"}, "queue"), ({"schema": int}, "schema"), ({"tables": 1}, "tables"), ({"name": ""}, "name"),
    ],
)  # fmt: skip
def test_wrong_arguments_are_refused_where_they_are_written(options, field):
    with pytest.raises(oms.OMSRuntimeException) as refused:
        counting("memory://", **options)
    assert (refused.value.code, refused.value.field) == (1418, field)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"sql": None}, "nothing to compute"),
        ({"schema": Event, "sql": "select amount from q"}, "amount"),
        ({"schema": Event, "time": "when_", "name": "other"}, "Its columns are t, _key"),
        ({"schema": Event, "key": "k"}, "no field 'k'"),
        ({"size": 2}, "size was 1000, is 2000"),
    ],
)
def test_what_cannot_work_is_refused_at_the_start(mq, options, text):
    counting(mq.url).run_sync(once=True)
    with pytest.raises(oms.OMSRuntimeException, match=text):
        counting(mq.url, **options).run_sync(once=True)


def test_open_windows_wait_for_the_next_run_and_hold_back_retention(mq):
    for times, held in (([0, 1, 1_000], 2), ([1_001, 2_000], 4)):
        fill(mq, "q", [{"t": each} for each in times])
        counting(mq.url).run_sync(once=True)
        assert mq.resource_manager().describe_group("q", "window.out").committed_offsets == [held]
    assert [each["n"] for each in results(mq)] == [2, 2]


@pytest.mark.parametrize("fate", ["purged", "shorter", "longer"])
def test_a_job_whose_messages_are_gone_says_so(mq, fate):
    manager = mq.resource_manager()
    fill(mq, "q", [{"t": 0}, {"t": 1}])
    counting(mq.url).run_sync(once=True)
    if fate == "purged":
        manager.purge_queue("q")
    else:
        manager.delete_queue("q")
        fill(mq, "q", [{"t": 0}] * (1 if fate == "shorter" else 3))
    text = {"purged": "offsets 0 to 1 are needed", "shorter": "1 are gone", "longer": "recreated or restored"}[fate]
    with pytest.raises(oms.OMSRuntimeException, match=f"{text}.*delete the queue window.out"):
        counting(mq.url).run_sync(once=True)


def test_a_queue_that_is_made_anew_under_a_running_job_stops_it(mq):
    with opened(mq, define("q", size=1, sql=COUNT)) as job:
        fill(mq, "q", [{"t": 0}])
        catch_up(job)
        read_at = messages(mq, "q")[0].get_header("storeTimestamp")
        until(lambda: time.time() * 1000 > read_at + 1)
        mq.resource_manager().delete_queue("q")
        fill(mq, "q", [{"t": 0}] * 3)
        with pytest.raises(oms.OMSRuntimeException, match="recreated or restored"):
            catch_up(job)


def test_the_time_between_single_runs_is_silence(mq, monkeypatch):
    mq.resource_manager().create_queue("q", 2)
    fill(mq, "q", [{"t": 0}, {"t": 1}], partition=0)
    real = clock.time_ns
    for seconds, wanted in ((0, []), (300, []), (900, []), (3_000, []), (3_601, [2])):
        monkeypatch.setattr(clock, "time_ns", lambda seconds=seconds: real() + seconds * 10**9)
        counting(mq.url, size=3_600, idle=600).run_sync(once=True)
        assert [each["n"] for each in results(mq)] == wanted


@pytest.mark.parametrize("failure", [ValueError("no"), SystemExit(0)])
def test_a_single_run_ends_with_the_failure_of_its_function(mq, failure):
    app = oms.App(mq.url)

    @app.window("q", size=1, time="t", sends_to="out")
    def fail(window):
        raise failure

    fill(mq, "q", [{"t": 0}, {"t": 1_000}])
    with pytest.raises(oms.OMSRuntimeException, match=f"window out failed: {type(failure).__name__}"):
        app.run_sync(once=True)


def test_the_annotations_of_a_function_may_name_what_only_type_checkers_import(mq):
    app = oms.App(mq.url)

    @app.window("q", size=1, time="t", sends_to="out")
    def count(window: Unimported):  # noqa: F821
        return {"n": len(window)}

    fill(mq, "q", [{"t": 0}, {"t": 1}, {"t": 1_000}])
    app.run_sync(once=True)

    assert results(mq)[0]["n"] == 2


async def test_a_failing_function_shows_in_health_and_loses_no_window(mq):
    app, is_mended = oms.App(mq.url), asyncio.Event()

    @app.window("q", size=1, time="t", sends_to="out")
    async def count(window):
        if not is_mended.is_set():
            raise ValueError("not yet")
        return {"n": len(window)}

    async with app:
        for each in (0, 1, 1_000):
            await app.send("q", {"t": each})
        await until_async(lambda: app.health().reasons == ["window out, ValueError: not yet"])
        assert app.health().live
        is_mended.set()
        await until_async(lambda: app.health().ready)
    assert await asyncio.to_thread(lambda: results(mq)[0]["n"]) == 2


async def test_a_process_that_stands_by_takes_over_when_the_active_one_stops(mq):
    def newest():
        return messages(mq, "window.out")[-1].json(Checkpoint)

    async with counting(mq.url) as first:
        async with counting(mq.url):
            for each in (0, 1):
                await first.send("q", {"t": each})
        await first.send("q", {"t": 1_000})
        await asyncio.to_thread(until, lambda: [each["n"] for each in results(mq)] == [2])
    assert await asyncio.to_thread(lambda: newest().owner) == ""


async def test_the_test_kit_closes_windows_on_its_clock_and_listeners_get_the_results():
    app = oms.App("./unused")
    app.window("q", gap=86_400, sql=COUNT, sends_to="out")

    @app.listener("out")
    def report(result: dict) -> None:
        pass

    async with oms.testing.TestApp(app) as test:
        await test.send("q", {"a": 1}, key="k")
        await test.advance(86_399)
        assert test.received(report) == []
        await test.advance(2)
        assert len(test.received(report)) == 1


@pytest.mark.parametrize(
    ("system", "emulate"),
    [
        *(pytest.param(name, (), marks=pytest.mark.system(name)) for name in ("kafka", "nats", "redis", "postgresql")),
        *(
            pytest.param(name, (), marks=[pytest.mark.system(name), pytest.mark.soak])
            for name in ("pulsar", "rocketmq")
        ),
        *(
            pytest.param(name, ("transactions", "unique"), marks=[pytest.mark.system(name), pytest.mark.soak])
            for name in ("nats", "pulsar")
        ),
    ],
)
def test_on_other_systems(request, system, emulate):
    server, queue = request.getfixturevalue(f"{system}_server"), f"q{secrets.token_hex(4)}"
    definition = define(queue, size=1, sql=f"select count(*) as n from {queue}", sends_to=f"{queue}-out")
    with blocking.connect(server.url, server.attributes) as mq:
        mq.resource_manager().create_queue(queue, 2)
        for times in ([0, 1, 1_000], [1_001, 3, 2_000]):
            with opened(mq, definition, emulate) as job:
                assert job._writer.is_exact == (system in ("kafka", "redis", "postgresql") or bool(emulate))
                for partition in (0, 1):
                    fill(mq, queue, [{"t": each} for each in times], partition=partition)
                until(lambda job=job, last=times[-1]: catch_up(job) or job.progress()[0].watermark == last)
                job._move_groups()
        with opened(mq, definition, emulate) as job:
            flush(job)
        until(lambda: [each["n"] for each in results(mq, f"{queue}-out")], lambda found: found == [4, 4, 2])
        assert len(messages(mq, f"{queue}-out.late")) == 2
        if system == "rocketmq":  # it cannot purge
            return
        mq.resource_manager().purge_queue(queue)  # only used messages go, whatever offset the next one gets
        fill(mq, queue, [{"t": 0}], partition=0)
        with opened(mq, definition, emulate) as job:
            until(lambda: catch_up(job) or job.progress()[0].counts.late == 3)


@pytest.mark.parametrize("word", ["zone", "timezone"])
def test_a_window_takes_its_zone_as_a_schedule_does(word):
    app = oms.App("memory://never-opened")
    app.window("q", sends_to="r", size="1 day", sql="select 1", **{word: "Europe/Berlin"})
    assert app.windows[0].timezone == "Europe/Berlin"
