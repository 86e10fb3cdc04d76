"""Jobs, pauses, rate limits and windows that a release has begun are continued by today's code."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from openmessaging import blocking
from tests.released import ROOT, THIRD, oms, run, since
from tests.streaming.windows import test_changes
from tests.streaming.windows.harness import catch_up, define, flush, messages, opened
from tests.streaming.windows.test_time import COUNT, counts, send
from tests.waiting import PATIENCE

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(THIRD), indirect=True)]

JOBS = """
import asyncio, json, sys
import openmessaging as oms

app, step, called = oms.App("./store"), sys.argv[1], []

@app.listener("reports", keep_results=3600)
async def report(name: str) -> dict[str, str]:
    called.append(name)
    if name == "failed" and step == "begin":
        raise oms.Reject("no paper")
    if name == "retrying":
        raise oms.Retry(delay=3600)
    return {"by": step}

async def send(*names):
    return {name: (await app.send("reports", {"name": name})).message_id for name in names}

async def main():
    ids = json.loads(sys.argv[2])
    if step == "begin":
        ids = await send("retrying", "failed", "done")
        async with app:
            await app.job_result(ids["done"], timeout=60)
        async with app.sending():
            ids |= await send("cancelled", "waiting")
            assert await app.cancel_job(ids["cancelled"])
    if step == "continue":
        assert await app.cancel_job(ids["retrying"])
        async with app:
            for name in ("waiting", "failed"):
                await app.job_result(ids[name], timeout=60)
    async with app.sending():
        jobs = {name: await app.job(each) for name, each in ids.items()}
    print(json.dumps([ids, {name: [it.state, it.result, it.attempt, it.error] for name, it in jobs.items()}, called]))

asyncio.run(main())
"""


def test_jobs_keep_their_states_and_go_on(then: Path, tmp_path: Path) -> None:
    def step(sources: Path, name: str, ids: object = None) -> list[Any]:
        return json.loads(run(sources, "-c", JOBS, name, json.dumps(ids), directory=tmp_path))

    ids, before, _ = step(then, "begin")
    assert [state for state, *_ in before.values()] == list(ids)
    assert step(ROOT, "look", ids) == [ids, before, []]

    with blocking.connect(tmp_path / "store") as mq:
        mq.resource_manager().redrive("reports", "default")
    _, after, called = step(ROOT, "continue", ids)
    assert sorted(called) == ["failed", "waiting"]
    assert {name: job[:2] for name, job in after.items()} == {
        "done": ["done", {"by": "begin"}],
        "failed": ["done", {"by": "continue"}],
        "waiting": ["done", {"by": "continue"}],
        "retrying": ["cancelled", None],
        "cancelled": ["cancelled", None],
    }


THROTTLE = """
import os, sys
import openmessaging.blocking as oms

with oms.connect("./store") as mq:
    for group in ("paused", "limited"):
        with mq.create_pull_consumer("mails", group):
            pass
    mq.resource_manager().pause_group("mails", "paused")
    mq.resource_manager().limit_group("mails", "limited", "1/h")
    for name in ("alice", "bob"):
        mq.send("mails", name)
    if sys.argv[1] == "crash":
        os._exit(0)
"""


@pytest.mark.parametrize("end", ["close", "crash"])
def test_a_pause_and_a_limit_hold_until_they_are_lifted(then: Path, end: str, tmp_path: Path) -> None:
    run(then, "-c", THROTTLE, end, directory=tmp_path)
    with blocking.connect(tmp_path / "store") as mq:
        manager = mq.resource_manager()
        found = {each.name: (each.paused, each.rate_limit) for each in manager.list_groups("mails")}
        assert found == {"paused": (True, None), "limited": (False, pytest.approx(1 / 3600))}
        with mq.create_pull_consumer("mails", "paused") as consumer:
            assert consumer.receive(0) is None
            manager.resume_group("mails", "paused")
            assert consumer.receive(PATIENCE).text == "alice"
        with mq.create_pull_consumer("mails", "limited") as consumer:
            assert consumer.receive(PATIENCE).text == "alice"
            assert consumer.receive(0) is None
            manager.limit_group("mails", "limited", None)
            assert consumer.receive(PATIENCE).text == "bob"


WINDOWS = """
import openmessaging as oms

app = oms.App("./store")
kinds = {"tumbling": {"size": 3600}, "hopping": {"size": 7200, "every": 3600}, "session": {"gap": 2400}}
for name, kind in kinds.items():
    app.window("orders", time="placed", idle=None, sql="select sum(amount) as total from orders", sends_to=name, **kind)
"""


def test_windows_go_on_at_their_checkpoints(then: Path, tmp_path: Path) -> None:
    """Closed windows are not repeated, and open ones count the messages of both runs."""

    def totals_after(sources: Path, orders: dict[str, int]) -> list[list[int]]:
        send = f"""if True:
            import openmessaging.blocking as oms
            with oms.connect("./store") as mq:
                for time, amount in {orders}.items():
                    mq.send("orders", dict(placed="2020-03-01T" + time + ":00Z", amount=amount), key="ann")
        """
        run(sources, "-c", send, directory=tmp_path)
        oms(sources, "run", "shop:app", "--once", directory=tmp_path)
        return json.loads(run(sources, "-c", read, directory=tmp_path))

    read = """if True:
        import openmessaging.blocking as oms
        with oms.connect("./store") as mq:
            browse = mq.resource_manager().browse
            print([[each.json()["total"] for each in browse(name)] for name in ("tumbling", "hopping", "session")])
    """
    (tmp_path / "shop.py").write_text(WINDOWS)
    assert totals_after(then, {"10:05": 1, "10:10": 2, "11:05": 4}) == [[3], [3], [3]]
    assert totals_after(ROOT, {"10:15": 100, "11:30": 8, "13:05": 16}) == [[3, 12], [3, 115, 12], [3, 12]]


def test_captured_changes_in_open_windows_are_applied(then: Path, tmp_path: Path) -> None:
    change, send = test_changes.change, test_changes.send
    program = STEPPED.format(options={"size": 1, "idle": None}, seconds=[], dies=False)
    with blocking.connect(tmp_path / "store") as mq:
        send(mq, *test_changes.LIFE, *(change("create", n, 1_000, 0, n) for n in (2, 4, 8)), change("delete", 4))
    run(then, "-c", program.replace('"q"', '"in"'), directory=tmp_path)
    with blocking.connect(tmp_path / "store") as mq:
        last = test_changes.run(mq, change("update", 8, 1_000, 0, 16), ends=True)
        assert (test_changes.sums(mq), last.term) == ({1_000: 18}, 2)


STEPPED = """
import os, sys
import openmessaging as oms
from openmessaging import blocking
from openmessaging.streaming.windows import job, outgoing, writer

app = oms.App("./store")
app.window("q", time="t", sql="select count(*) as n from q", sends_to="out", **{options})
stepped = job.Job(mq := blocking.connect("./store"), app.windows[0], None, None)
try:
    stepped.open()
except oms.OMSRuntimeException as failure:
    sys.exit(print(failure))
outgoing._COMMIT_BYTES, commit = 1, writer.Writer.commit

def commit_and_die(self, checkpoint, records):
    commit(self, checkpoint, records)
    if checkpoint.sent != (0, 0) and {dies}:
        os._exit(0)

writer.Writer.commit = commit_and_die
for each in {seconds}:
    mq.send("q", dict(t=each * 1000), key="ann")
for now in (0, 100):
    while stepped.step(now):
        pass
os._exit({dies})
"""


@pytest.mark.parametrize(
    ("options", "without_49", "with_49"),
    [
        (
            {"size": 20, "every": 10},
            [(-10, 2), (0, 2), (10, 1), (20, 1), (30, 2), (40, 4), (50, 2)],
            [(-10, 2), (0, 2), (10, 1), (20, 1), (30, 2), (40, 5), (50, 2)],
        ),
        ({"gap": 10}, [(1, 2), (25, 1), (45, 4)], [(1, 2), (25, 1), (45, 5)]),
    ],
)
def test_windows_go_on_in_the_middle_of_closing(
    then: Path, options: Any, without_49: Any, with_49: Any, tmp_path: Path
) -> None:
    """The message at 49 is late for 0.3.0, and so must not count now. Later releases add it to its open window."""
    is_late = then.name == THIRD
    wanted = without_49 if is_late else with_49
    program = STEPPED.format(options=options, seconds=[1, 2, 25, 45, 46, 51, 49], dies=True)
    run(then, "-c", program, directory=tmp_path)
    with blocking.connect(tmp_path / "store") as mq:
        assert counts(mq) == wanted[:1]
        mq.send("q", {"t": 50_000}, key="ann")
        for work in (catch_up, flush):
            with opened(mq, define("q", sql=COUNT, **options)) as job:
                work(job)
        assert (counts(mq), len(messages(mq, "out.late"))) == (wanted, int(is_late))


def test_messages_catch_up_with_a_time_that_has_run_away(then: Path, tmp_path: Path) -> None:
    run(then, "-c", STEPPED.format(options={"size": 30}, seconds=[1, 2], dies=False), directory=tmp_path)
    with blocking.connect(tmp_path / "store") as mq, opened(mq, define("q", size=30, sql=COUNT)) as job:
        for now in range(0, 160, 10):
            catch_up(job, now)
            mq.send("q", {"t": now * 1000})
            catch_up(job, now)
        # For 0.3.0, all windows behind its watermark are final, even the empty ones.
        empty_before = [] if then.name == THIRD else [(30, 3), (60, 3)]
        assert counts(mq) == [(0, 2), *empty_before, (90, 3), (120, 3)]


@pytest.mark.parametrize("zone", ["UTC", "Asia/Kolkata"])
def test_a_release_takes_over_only_windows_that_it_knows(then: Path, zone: str, tmp_path: Path) -> None:
    with blocking.connect(tmp_path / "store") as mq, opened(mq, define("q", size=60, timezone=zone, sql=COUNT)) as job:
        send(mq, 1, 2, 61)
        catch_up(job)
    said = run(then, "-c", STEPPED.format(options={"size": 60}, seconds=[3, 62], dies=False), directory=tmp_path)
    if zone == "UTC":
        assert said == ""
    elif then.name == THIRD:
        assert "Upgrade openmessaging" in said
    else:
        assert zone in said  # it reads the checkpoint, and finds that its own window has another zone
    with blocking.connect(tmp_path / "store") as mq:
        assert counts(mq) == ([(0, 2), (60, 2)] if zone == "UTC" else [(0, 2)])
