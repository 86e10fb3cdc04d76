"""Schedules on the plain URLs of PostgreSQL and Redis."""

import asyncio
import re
import time
from contextlib import closing

import httpx
import pytest
import redis

import openmessaging as oms
from openmessaging.drivers.emulation.commits import CLAIM_MS
from openmessaging.drivers.emulation.occurrences import OccurrenceSender
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.server.standalone import dashboard
from openmessaging.testing.servers.plugin import serve
from tests import released
from tests.drivers.cron_fleet import Fleet
from tests.waiting import ENDLESS, PATIENCE, until, until_async

IDLE_SECONDS = 15
"""The time over which an idle worker's requests are counted. It covers the longest blocking read."""


def on(*setups):
    """Run a test with a new `server` of each setup."""
    marks = {name: pytest.mark.system("postgresql" if name == "postgresql" else "redis") for name in setups}
    return pytest.mark.parametrize("server", [pytest.param(name, marks=marks[name]) for name in setups], indirect=True)


@pytest.fixture
def server(request):
    yield from serve(request, request.param)


@on("redis", "postgresql", "redis-sentinel", "valkey-cluster")
async def test_cron_functions_and_scheduled_tasks_run(server):
    app = oms.App(server.url, server.attributes)
    runs = []

    @app.cron("* * * * * *", zone="Europe/Berlin", ttl=PATIENCE)
    async def plain():
        runs.append("plain")

    @app.cron(every=0.3, skip_if_running=True)
    async def skipping():
        runs.append("skipping")

    @app.task
    async def task(name):
        runs.append(name)

    app.schedule("urgent", task.step("task"), every=0.3, priority=9)

    assert not [each for each in await app.check() if each.fatal]
    async with app:
        await until_async(lambda: all(runs.count(name) >= 2 for name in ("plain", "skipping", "task")))


@on("redis")
@pytest.mark.parametrize("emulate", [(), "all"])
async def test_a_scheduled_task_keeps_its_priority_and_its_queue(server, emulate):
    async with oms.connect(server.url, emulate=emulate) as sender, oms.connect(server.url) as plain:
        task = {"task.name": "report"}
        await sender.resource_manager().create_schedule("s", "jobs", b"{}", every=0.1, priority=9, properties=task)
        assert (await anext(plain.receive("jobs", timeout=PATIENCE))).extension_header.priority == 9

        with pytest.raises(oms.OMSUnsupportException, match="emulate=priority"):
            await plain.resource_manager().create_schedule("message", "jobs", b"", every=1, priority=9)


@on("redis", "postgresql")
async def test_the_dashboard_lists_a_scheduled_task_and_runs_it_with_its_priority(server):
    async with oms.connect(server.url) as mq, dashboard(mq, "127.0.0.1", 0) as url:
        task = {"task.name": "report"}
        await mq.resource_manager().create_schedule("hourly", "jobs", b"{}", every=ENDLESS, priority=9, properties=task)

        async with httpx.AsyncClient(base_url=url, trust_env=False) as http:
            assert "hourly" in (await http.get("/v1/schedules")).text
            sent = await http.post("/v1/schedules/hourly/run", json={})
        assert sent.status_code == 201, sent.text

        message = await anext(mq.receive("jobs", timeout=PATIENCE))
        assert message.message_id in sent.text
        assert message.extension_header.priority == 9


@on("redis", "postgresql")
def test_a_worker_follows_the_command_line(server, tmp_path):
    def schedule(*arguments):
        return released.oms(released.ROOT, "schedule", *arguments, "--url", server.url)

    with closing(Fleet(tmp_path, ENDLESS)) as fleet:
        fleet.start(server.url)
        assert "cron.tick" in schedule("list")

        schedule("create", "more", "cron.tick", "--every", "1s")
        fleet.wait_for_ticks(1)
        schedule("pause", "more")
        assert "paused" in schedule("show", "more")
        schedule("resume", "more")
        fleet.wait_for_ticks(1)
        schedule("delete", "more", "--yes")
        assert "more" not in schedule("list")


@on("redis", "postgresql")
async def test_a_schedule_without_a_sender_is_reported_and_an_emulating_consumer_sends_it(server, monkeypatch):
    async with oms.connect(server.url) as mq:
        await mq.resource_manager().create_schedule("beat", "beats", b"", every=1)

    async with oms.connect(server.url) as mq:
        monkeypatch.setattr("openmessaging.drivers.emulation.schedules._OVERDUE_MS", 0)
        info = await until_async(lambda: mq.resource_manager().describe_schedule("beat"), lambda info: info.problem)
        assert "no client sends it" in info.problem

    async with oms.connect(server.url, emulate="schedule") as mq:
        assert await anext(mq.receive("beats", timeout=PATIENCE))


@on("redis", "postgresql")
def test_a_program_that_only_enqueues_or_has_no_schedule_loads_no_scheduler(server):
    program = """if True:
        import sys
        import openmessaging as oms

        def job(): pass

        sender, worker = oms.App(sys.argv[1]), oms.App(sys.argv[1])
        sender.cron(every=1, skip_if_running=True, name="tick")(lambda: None)
        sender.task(name="job")(job).enqueue()
        worker.task(name="job", run_in="thread")(job)
        worker.run_sync(once=True)
        print(*sys.modules)
    """
    assert "emulation.schedules" not in released.run(released.ROOT, "-c", program, server.url)
    assert not re.search(
        "oms-state|oms-order|schedule", released.oms(released.ROOT, "queue", "list", "--url", server.url)
    )


@on("redis")
async def test_an_account_without_scripts_is_told_its_missing_right_and_then_runs_cron(server):
    app = oms.App(f"redis://shop@127.0.0.1:{server.port}", {"ACCOUNT_KEY": "secret"})
    runs = []

    @app.cron(every=0.2)
    async def tick():
        runs.append(None)

    with redis.Redis(port=server.port) as client:
        client.execute_command("ACL SETUSER shop on >secret ~cron* +@stream -xread")
        assert any(each.fatal and "oms-state" in each.reason for each in await app.check())
        client.execute_command("ACL SETUSER shop ~oms-state")

    async with app:
        await until_async(lambda: len(runs) >= 3)


@on("redis", "postgresql")
@pytest.mark.parametrize("is_stored", [False, True])
async def test_a_tick_whose_sender_stops_midway_is_sent_once(server, monkeypatch, is_stored):
    send = OccurrenceSender.send
    stopped = asyncio.Event()

    async def stop_midway(sender, batches):
        if is_stored:
            await send(sender, batches)
        stopped.set()
        raise asyncio.CancelledError

    async with oms.connect(server.url) as mq:
        manager = mq.resource_manager()
        with monkeypatch.context() as patch:
            patch.setattr(OccurrenceSender, "send", stop_midway)
            first_ms = (await manager.create_schedule("beat", "beats", b"", every=1, count=2)).next_ms
            await stopped.wait()

        await manager.purge_queue("beats")  # As when a worker has finished the tick: no search finds it.
        message = await anext(mq.receive("beats", timeout=PATIENCE))
        assert message.properties["schedule.time"] == (first_ms + 1000 if is_stored else first_ms)


@on("redis", "postgresql")
def test_no_tick_is_lost_or_doubled_by_a_kill_and_a_restart(server, tmp_path):
    with closing(Fleet(tmp_path, 0.1)) as fleet:
        workers = [fleet.start(server.url) for _ in range(3)]
        fleet.wait_for_ticks(10)

        workers[0].kill()
        fleet.wait_for_ticks(10)

        server.kill()
        time.sleep(CLAIM_MS / 1000 + 2)  # The outage outlasts the claim of a worker that was sending.
        server.start()
        fleet.wait_for_ticks(10)

        fleet.assert_each_tick_once()


@on("redis-sentinel", "valkey-cluster")
def test_no_tick_is_lost_or_doubled_by_a_failover(server, tmp_path):
    with closing(Fleet(tmp_path, 0.2)) as fleet:
        for _ in range(2):
            fleet.start(server.url, attributes=server.attributes)
        fleet.wait_for_ticks(5)

        server.leader_of("oms-state").kill()
        fleet.wait_for_ticks(10)

        fleet.assert_each_tick_once()


@on("redis", "postgresql")
def test_three_workers_never_overlap_with_skip_if_running(server, tmp_path):
    with closing(Fleet(tmp_path, 0.5, skipping=True)) as fleet:
        for _ in range(3):
            fleet.start(server.url)

        fleet.assert_no_overlap()


@on("redis-stock")
def test_cron_goes_on_after_redis_has_lost_its_data(server, tmp_path):
    with closing(Fleet(tmp_path, 0.5)) as fleet:
        for _ in range(2):
            fleet.start(server.url)
        fleet.wait_for_ticks(2)

        server.restart()
        fleet.wait_for_ticks(6)


@on("redis")
@pytest.mark.parametrize("every", [0.5, ENDLESS])
def test_workers_restore_the_schedules_that_redis_has_lost(server, tmp_path, every):
    def schedule(*arguments):
        return released.oms(released.ROOT, "schedule", *arguments, "--url", server.url)

    with closing(Fleet(tmp_path, every)) as fleet, redis.Redis(port=server.port) as client:
        for name in ("resting", "unwanted"):
            schedule("create", name, "beats", "--every", "1h")
        schedule("pause", "resting")
        fleet.start(server.url)
        schedule("delete", "unwanted", "--yes")
        fleet.start(server.url)

        client.flushall()
        until(lambda: client.exists("oms-state"))
        listed = until(lambda: schedule("list"), lambda text: "cron.tick" in text and "resting" in text)
        assert "unwanted" not in listed
        assert "paused" in schedule("show", "resting")
        if every != ENDLESS:
            fleet.wait_for_ticks(4)
            due_times = [due_ms for due_ms, _ in fleet.noted("ticks")]
            assert len(due_times) == len(set(due_times))


@on("redis")
@pytest.mark.parametrize(("has_run", "only"), [(False, None), (True, None), (False, "tasks")])
async def test_a_worker_drains_a_full_redis_and_its_schedules_wait_for_room(server, has_run, only):
    app = oms.App(server.url)
    runs = []

    @app.task
    async def task(name):
        runs.append(name)

    @app.cron(every=0.3, skip_if_running=True)
    async def tick():
        runs.append("tick")

    app.schedule("often", task.step("scheduled"), every=0.3)
    if has_run:
        await app.start()
        await app.stop()
    async with app.sending():
        await asyncio.to_thread(task.enqueue, "backlog")

    with redis.Redis(port=server.port) as client:
        client.config_set("maxmemory", 1)
        await app.start(only=only)
        async with app:
            await until_async(lambda: "backlog" in runs)
            health = app.health()
            assert (health.live, health.ready) == (True, False)
            assert all(reason.endswith("will start when the store has room") for reason in health.reasons)

            runs.clear()
            client.config_set("maxmemory", 0)
            expected = ["scheduled"] if only else ["scheduled", "tick"]
            await until_async(lambda: all(runs.count(name) >= 3 for name in expected))
            await until_async(app.health, lambda health: health.ready)


@on("redis", "postgresql")
async def test_a_tick_that_arrives_while_its_consumer_closes_goes_to_the_next_one(server, monkeypatch):
    async with oms.connect(server.url) as mq:
        driver = await mq.get_driver()
        spec = SubscriptionSpec("default://ticks", "clock", GroupConfig(invisible_time=10 * PATIENCE))
        leaving = await driver.subscribe(spec)
        await mq.send("ticks", b"first")
        (first,) = await leaving.fetch(1, 1 << 20, PATIENCE)
        fetching = asyncio.create_task(leaving.fetch(1, 1 << 20, PATIENCE))
        acknowledge = leaving._source.acknowledge

        async def acknowledge_after_the_next_tick(messages):
            await mq.send("ticks", b"second")
            await fetching
            await acknowledge(messages)

        monkeypatch.setattr(leaving._source, "acknowledge", acknowledge_after_the_next_tick)
        leaving.ack(first.lease_id, None)
        await leaving.close()

        staying = await driver.subscribe(spec)
        deliveries = await staying.fetch(1, 1 << 20, PATIENCE)
        await staying.close()
        assert [each.attempt for each in deliveries] == [1]


def rate_of(count):
    """Return by how much a counter grows each second."""
    before = count()
    time.sleep(IDLE_SECONDS)  # The idle time is what is measured.
    return (count() - before) / IDLE_SECONDS


@on("redis")
def test_an_idle_worker_sends_redis_less_than_a_command_a_second(server, tmp_path):
    def commands():
        return sum(each["calls"] for name, each in client.info("commandstats").items() if name != "cmdstat_info")

    with closing(Fleet(tmp_path, ENDLESS)) as fleet, redis.Redis(port=server.port) as client:
        fleet.start(server.url)
        until(lambda: rate_of(commands), lambda rate: rate < 1)


@on("postgresql")
def test_an_idle_worker_sends_postgresql_about_a_query_a_second(server, tmp_path):
    def queries():
        return len(re.findall("LOG:  (?:execute|statement)", (server.folder / "log").read_text()))

    server.execute("ALTER DATABASE local SET log_statement = 'all'")
    with closing(Fleet(tmp_path, ENDLESS)) as fleet:
        fleet.start(server.url)
        until(lambda: rate_of(queries), lambda rate: 0 < rate < 1.3)
