"""Limits of jobs, on one server and across the slots of a cluster."""

import asyncio

import pytest

from openmessaging.drivers.redis.node import ConnectionLost, Node
from openmessaging.model.jobs.table import JobWrites
from openmessaging.model.jobs.types import LimitUsage, TaskLimit
from openmessaging.runtime.clock import now_ms
from tests.drivers.redis.jobs.tables import (
    GROUP,
    at_maxmemory,
    commands_since_reset,
    connected,
    id_of,
    kinds_of_keys,
)
from tests.waiting import PATIENCE, until_async

ONE_AT_A_TIME = TaskLimit(by_key=True, concurrency=1)
ONE_AN_HOUR = TaskLimit(by_key=True, starts=1, period_ms=3_600_000)
WIDE = TaskLimit(by_key=True, concurrency=1000)
KEYS_OF_LANES = {"lanes", "round", "lane-timers", "places", "running", "starts"}
BACKLOGS = [1000, pytest.param(100_000, marks=pytest.mark.soak)]


@pytest.fixture(params=["redis_server", "small_cluster"])
def server(request, redis_server):
    return request.getfixturevalue(request.param)


async def claim_ids(worker, limit=100):
    return [id_of(job) for job in await worker.claim(limit, "w")]


async def is_idle(worker):
    """Return whether a worker waits after its last claim."""
    waiting = asyncio.ensure_future(worker.wait_for_jobs())
    await asyncio.sleep(0)
    return waiting.cancel()


async def next_ids(worker):
    """Claim as a worker does, which is only when it is woken."""
    async with asyncio.timeout(PATIENCE):
        while True:
            await worker.wait_for_jobs()
            if ids := await claim_ids(worker):
                return ids


@pytest.mark.parametrize("backlog", BACKLOGS)
@pytest.mark.parametrize("earlier", [None, TaskLimit(concurrency=1), WIDE], ids=["none", "by task", "same"])
@connected
async def test_a_backlog_delays_no_other_key(jobs, backlog, earlier):
    worker = await jobs.worker(mail=earlier)
    await jobs.send(*[f"big{n}" for n in range(backlog)])
    assert await claim_ids(worker, 1) == ["big0"]

    others = [f"key-{n}-" for n in range(100)]
    await jobs.send(*others)
    await worker.declare_limits({"mail": WIDE})

    assert await claim_ids(worker, 102) == ["big1", *others, "big2"]
    assert await jobs.usage("big") == LimitUsage(WIDE, 3)
    info = await jobs.driver.describe_group(jobs.queue, GROUP)
    assert (info.lag, info.in_flight, info.retrying) == (backlog + 100, 103, 0)


@pytest.mark.parametrize("keys", BACKLOGS)
@connected
async def test_a_claim_takes_as_many_commands_with_many_keys(jobs, client, keys, monkeypatch):
    monkeypatch.setattr("openmessaging.drivers.redis.jobs.writer.Writer.trim_later", lambda *_: asyncio.sleep(0))
    worker = await jobs.worker(mail=ONE_AT_A_TIME)
    commands = []
    for count in (10, keys):
        await jobs.send(*[f"{count}-{n}-" for n in range(count)])
        await worker.claim(0, "w")

        client.config_resetstat()
        assert len(await claim_ids(worker, 9)) == 9
        commands.append(commands_since_reset(client))

    assert commands[1] <= 1.1 * commands[0]


@connected
async def test_priorities_come_first_and_other_jobs_get_every_other_turn(jobs):
    worker = await jobs.worker(mail=WIDE)
    await jobs.send("a1", "a2", "b1", "b2")
    await jobs.send("x1", "x2", task="other")
    await jobs.send("b3", priority=10)
    await jobs.send("a3", priority=1)
    assert await claim_ids(worker) == ["b3", "a1", "x1", "b1", "x2", "a2", "b2", "a3"]


@connected
async def test_only_a_valid_key_has_a_lane_across_partitions(jobs):
    await jobs.driver.create_queue(jobs.queue, 3, {})
    worker = await jobs.worker(mail=ONE_AT_A_TIME)
    expected = {"é" * 128: 1, "{a} /%": 1, "a": 1, "a ": 1, "é" * 129: 6, "a\n5": 6, "": 6, None: 6}
    for number, (key, count) in enumerate(expected.items()):
        await jobs.enqueue(JobWrites(messages=[jobs.message(f"{number}-{n}", key) for n in range(6)]))
        assert len(await claim_ids(worker)) == count


@pytest.mark.parametrize("how", ["finish", "fail", "commit", "skip", "trim", "lift"])
@connected
async def test_an_idle_worker_is_woken_when_a_lane_opens(jobs, client, queue, how):
    busy = await jobs.worker(mail=ONE_AN_HOUR if how == "skip" else ONE_AT_A_TIME)
    idle = await jobs.worker()
    await jobs.send("a1", "a2")
    (job,) = await busy.claim(5, "w")
    assert await claim_ids(idle) == []
    assert await is_idle(idle)

    if how == "skip":
        await jobs.finish(job, "cancelled", skipped=True)
    elif how == "trim":
        client.xtrim(queue, 1, approximate=False)
        assert await jobs.renew(job) == "lost"
    elif how == "lift":
        await busy.declare_limits({"mail": None})
    else:
        await getattr(jobs, how)(job)
    assert await next_ids(idle) == ["a2"]


@connected
async def test_a_rate_opens_its_lane_in_time_and_leaves_nothing_behind(jobs, client):
    busy = await jobs.worker(mail=TaskLimit(concurrency=1, starts=1, period_ms=320))
    idle = await jobs.worker()
    await jobs.send("a1", "b1")
    before = now_ms()
    (job,) = await busy.claim(5, "w")
    assert await claim_ids(idle) == []

    await jobs.finish(job)
    assert await next_ids(idle) == ["b1"]
    assert now_ms() >= before + 320

    await jobs.driver.purge_queue(jobs.queue)
    await until_async(lambda: not kinds_of_keys(client) & KEYS_OF_LANES)


@connected
async def test_a_start_outlasts_an_empty_lane_and_follows_a_new_period(jobs):
    worker = await jobs.worker(mail=ONE_AN_HOUR)
    await jobs.send("a1")
    before = now_ms()
    await jobs.finish(*await worker.claim(5, "w"))

    await jobs.send("a2")
    assert await claim_ids(worker) == []
    next_start = (await jobs.usage("a")).next_start_ms
    assert before <= next_start - 3_600_000 <= now_ms()

    await worker.declare_limits({"mail": TaskLimit(by_key=True, starts=1, period_ms=10)})
    assert await next_ids(worker) == ["a2"]


@connected
async def test_a_claim_whose_answer_is_lost_costs_no_place_and_no_start(jobs, monkeypatch):
    worker = await jobs.worker(mail=TaskLimit(concurrency=1, starts=1, period_ms=3_600_000))
    await jobs.send("a1", "a2")
    ask = Node.ask

    async def lose_the_job(node, *commands, **options):
        answers = await ask(node, *commands, **options)
        if "task.key" in repr(answers):
            monkeypatch.undo()
            raise ConnectionLost("the answer was lost")
        return answers

    monkeypatch.setattr(Node, "ask", lose_the_job)
    (job,) = await worker.claim(5, "w")
    assert (id_of(job), job.attempt, Node.ask) == ("a1", 1, ask)


@connected
async def test_limits_are_declared_and_kept_on_a_full_server(jobs, client):
    await jobs.send("a1", "a2")
    with at_maxmemory(client):
        worker = await jobs.worker(mail=TaskLimit(concurrency=1, starts=5, period_ms=60_000))
        (job,) = await worker.claim(5, "w")
        assert (await jobs.usage("")).running == 1
        await jobs.finish(job)
        assert await claim_ids(worker) == ["a2"]


@connected
async def test_each_worker_restores_its_limits_after_a_loss_of_data(jobs, client):
    workers = [await jobs.worker(mail=ONE_AT_A_TIME), await jobs.worker(other=WIDE)]
    client.flushall()
    await jobs.send("a1", "a2")

    assert [await claim_ids(each) for each in workers] == [["a1"], []]
    assert await jobs.usage("a", "other") == LimitUsage(WIDE)


@pytest.mark.parametrize("what", ["group", "queue"])
@connected
async def test_limits_are_deleted_with_their_group(jobs, client, what):
    worker = await jobs.worker(mail=ONE_AN_HOUR)
    await jobs.send("a1", "a2", "b1")
    await worker.claim(1, "w")

    if what == "group":
        await jobs.driver.delete_group(jobs.queue, GROUP)
    else:
        await jobs.driver.delete_queue(jobs.queue)
    assert await jobs.usage("a") is None
    assert kinds_of_keys(client) & KEYS_OF_LANES == {"starts"}, "which expire"

    await jobs.worker(mail=ONE_AN_HOUR)
    assert await jobs.usage("a") == LimitUsage(ONE_AN_HOUR)


@connected
async def test_trimmed_jobs_cost_their_lane_no_start(jobs, client, queue):
    worker = await jobs.worker(mail=ONE_AN_HOUR)
    await jobs.send(*[f"a{n}" for n in range(500)])
    await worker.claim(0, "w")

    client.xtrim(queue, 2, approximate=False)
    assert (await jobs.driver.describe_group(jobs.queue, GROUP)).lag == 2
    assert await next_ids(worker) == ["a498"]


@pytest.mark.parametrize(("limit", "expected"), [(ONE_AT_A_TIME, ["a1"]), (WIDE, ["a1", "a2"])])
@connected
async def test_a_limit_holds_after_another_program_has_moved_the_group_back(jobs, client, queue, limit, expected):
    worker = await jobs.worker(mail=limit)
    await jobs.send("a1", "a2")
    await worker.claim(5, "w")

    client.xgroup_setid(queue, GROUP, "0")
    await jobs.send("x1", task="other", priority=1)
    assert sorted(await claim_ids(worker) + await claim_ids(worker)) == [*expected, "x1"]
    assert (await jobs.usage("a")).running == len(expected)
