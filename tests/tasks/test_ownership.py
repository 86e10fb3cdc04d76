"""A job has one owner, and only an attempt that has started counts."""

import asyncio
import subprocess
import sys

import msgspec
import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.jobs import current_job
from openmessaging.model.errors import Code, ErrorKind, error
from openmessaging.tasks.store.base import QueueJobStore
from openmessaging.testing import TestApp
from openmessaging.testing.servers import OmsServer
from openmessaging.testing.servers.oms import child_environment
from tests.servers import memory
from tests.waiting import PATIENCE, until_async

ONCE = oms.Backoff(max_delivery=1)


def acknowledge_first(handle):
    async def call(message, context):
        await message.ack()
        return await handle(message, context)

    return call


class Kitchen:
    """An app whose task `cook` runs until `ready` is set."""

    def __init__(self, url, **settings):
        self.app = oms.App(url, **settings)
        self.ready = asyncio.Event()
        self.events = []

        @self.app.task(name="cook", retry=ONCE)
        async def cook(dish):
            self.events.append(f"start {dish}")
            try:
                await self.ready.wait()
            except asyncio.CancelledError:
                self.events.append(f"stop {dish}")
                raise

            if dish == "burnt":
                raise ValueError("burnt")
            return dish

        @self.app.task(name="apologize")
        async def apologize(job_id, error): ...

        self.cook = cook
        self.apologize = apologize

    async def end_leases(self, queue="tasks"):
        """Take the running jobs from the worker without telling it."""
        await self.app.access_point.resource_manager().seek_group(queue, "default", "earliest")


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_a_running_job_stays_with_its_worker_through_a_restart_of_the_server(tmp_path, end):
    with OmsServer(tmp_path) as server:
        first = Kitchen(server.url)
        second = Kitchen(server.url)
        async with first.app, second.app:
            handle = await first.cook.using(unique=True).aenqueue("soup")
            await until_async(handle.ajob, lambda job: job.state == "running")

            await asyncio.to_thread(getattr(server, end))
            await asyncio.to_thread(server.start)
            for kitchen in (first, second):  # A second delivery would come before these jobs.
                await (await kitchen.apologize.aenqueue("", "")).aresult(PATIENCE)
            assert (await second.cook.using(unique=True).aenqueue("soup")).id == handle.id

            first.ready.set()
            second.ready.set()
            job = await handle.ajob(PATIENCE)

    assert (job.state, job.attempt) == ("done", 1)
    assert first.events + second.events == ["start soup"]


@pytest.mark.slow
async def test_a_job_whose_delivery_was_lost_with_the_server_keeps_its_only_attempt(tmp_path):
    with OmsServer(tmp_path) as server, Proxy("127.0.0.1", server.port) as proxy:
        worker = Kitchen(f"oms://127.0.0.1:{proxy.port}")
        worker.ready.set()
        async with worker.app, oms.connect(server.url) as direct:
            manager = direct.resource_manager()
            await manager.pause_group("tasks", "default")
            handle = await worker.cook.aenqueue("soup")

            proxy.drops_responses = True
            await manager.resume_group("tasks", "default")
            await until_async(lambda: manager.describe_group("tasks", "default"), lambda group: group.in_flight)
            await direct.send("other", "This send puts the lease on disk.")

            server.kill()
            await asyncio.to_thread(server.start)
            proxy.drops_responses = False
            job = await handle.ajob(PATIENCE)

    assert (job.state, job.attempt) == ("done", 1)
    assert worker.events == ["start soup"]


async def check_that_a_redelivery_stops_the_first_run(url, queue):
    kitchen = Kitchen(url, tasks={"queue": queue})
    async with kitchen.app:
        handle = await kitchen.cook.aenqueue("soup")
        await until_async(lambda: kitchen.events)
        await kitchen.end_leases(queue)
        await until_async(lambda: kitchen.events.count("start soup") == 2)

        kitchen.ready.set()
        assert await handle.aresult(PATIENCE) == "soup"

    assert kitchen.events == ["start soup", "stop soup", "start soup"]


async def test_a_run_is_stopped_before_its_worker_starts_the_same_job_again():
    await check_that_a_redelivery_stops_the_first_run(memory(), "tasks")


async def test_a_heartbeat_stops_a_run_that_has_lost_its_lease():
    kitchen = Kitchen(memory())

    @kitchen.app.task
    async def stir():
        kitchen.events.append("start")
        try:
            await asyncio.sleep(3600)  # The test kit's clock decides.
        finally:
            kitchen.events.append(current_job().cancelled)

    async with TestApp(kitchen.app) as test:
        handle = await stir.aenqueue()
        await test.settle()
        await kitchen.app.access_point.resource_manager().purge_queue("tasks")
        await test.advance(16)

        assert kitchen.events == ["start", True]
        assert (await handle.ajob()).error == "it was dropped, because its queue was purged"


@pytest.mark.parametrize("dish", ["soup", "burnt"])
async def test_the_outcome_of_a_run_that_has_lost_its_lease_is_not_recorded(dish, caplog):
    kitchen = Kitchen(memory())
    async with kitchen.app:
        manager = kitchen.app.access_point.resource_manager()
        handle = await kitchen.cook.step(dish).on_failure(kitchen.apologize).aenqueue()
        await until_async(lambda: kitchen.events)
        await manager.pause_group("tasks", "default")
        await kitchen.end_leases()

        kitchen.ready.set()
        await until_async(lambda: "has lost its lease" in caplog.text)

        assert (await handle.ajob()).state == "waiting"
        assert (await manager.describe_queue("tasks")).messages == 1


async def test_a_busy_worker_keeps_no_job_from_an_idle_one(each_job_store):
    url = memory()
    busy = Kitchen(url, concurrency=2)
    idle = Kitchen(url)
    idle.ready.set()
    async with busy.app:
        for _ in range(50):  # Quick jobs must not make it claim ahead.
            await (await busy.apologize.aenqueue("", "")).aresult(PATIENCE)
        handles = [await busy.cook.aenqueue(str(number)) for number in range(6)]
        await until_async(lambda: len(busy.events) == 2)

        group = await busy.app.access_point.resource_manager().describe_group("tasks", "default")
        assert group.in_flight == 2
        async with idle.app:
            assert [await handle.aresult(PATIENCE) for handle in handles[2:]] == ["2", "3", "4", "5"]
        busy.ready.set()


@pytest.mark.parametrize("queue_of_other", ["tasks", "other"])
async def test_a_healthy_job_gets_its_turn_among_retries(queue_of_other):
    app = oms.App(memory(), concurrency=1)
    calls = []
    has_started = asyncio.Event()

    @app.task(retry=oms.Backoff(0, max_delivery=50))
    async def failing():
        await has_started.wait()  # The first queue is already served while the second is being opened.
        calls.append("failing")
        raise oms.Retry

    @app.task(queue=queue_of_other)
    async def healthy():
        calls.append("healthy")

    async with oms.connect(app.url):  # It keeps the store open.
        async with app.sending():
            for _ in range(10):
                await failing.aenqueue()
            handle = await healthy.aenqueue()
        async with app:
            has_started.set()
            await handle.aresult(PATIENCE)

    assert calls.index("healthy") <= 21


async def test_a_worker_with_an_older_signature_spends_no_attempt(each_job_store):
    url = memory()
    old = oms.App(url, on_error={Exception: oms.Reject}, tasks={"retry": ONCE, "run_in": "thread"})
    new = oms.App(url, on_error={Exception: oms.Reject}, tasks={"retry": ONCE, "run_in": "thread"})
    old.task(name="mail")(lambda to: "old")
    mail = new.task(name="mail")(lambda to, language="en": (language, current_job().attempt))

    async with oms.connect(url):  # It keeps the store open.
        async with new.sending():
            handle = await mail.aenqueue("ann", language="de")
            await old.run(once=True)

            job = await handle.ajob()
            assert (job.state, job.attempt) == ("waiting", 0)
            assert "unexpected keyword argument 'language'" in job.error

        async with new:
            assert await handle.aresult(PATIENCE) == ("de", 1)


@pytest.mark.parametrize("operation", ["heartbeat", "finish"])
async def test_a_full_disk_costs_no_attempt_and_no_second_run(operation, each_job_store, monkeypatch):
    kitchen = Kitchen(memory())
    kitchen.ready.set()
    real = getattr(QueueJobStore, operation)
    is_full = True

    async def refuse_while_full(*arguments):
        if is_full:
            raise error(Code.STORAGE_SERVICE_ERROR, "the disk is full", kind=ErrorKind.DISK_FULL)
        return await real(*arguments)

    monkeypatch.setattr(QueueJobStore, operation, refuse_while_full)
    async with kitchen.app:
        handle = await kitchen.cook.aenqueue("soup")
        health = await until_async(kitchen.app.health, lambda health: not health.ready)
        assert health.live
        assert "the disk is full" in health.reasons[0]

        is_full = False
        assert await handle.aresult(PATIENCE) == "soup"

    assert kitchen.events == ["start soup"]


@pytest.mark.parametrize("dish", ["soup", "burnt"])
async def test_a_waiter_gets_the_same_job_as_a_later_lookup(dish):
    kitchen = Kitchen(memory())
    async with kitchen.app:
        handle = await kitchen.cook.aenqueue(dish)
        await until_async(lambda: kitchen.events)

        asyncio.get_running_loop().call_soon(kitchen.ready.set)
        awaited = await handle.ajob(PATIENCE)

        assert awaited.ended
        assert msgspec.structs.asdict(awaited) == msgspec.structs.asdict(await handle.ajob())


async def test_a_failed_job_outlives_its_results():
    kitchen = Kitchen(memory(), tasks={"keep_results": 60})
    kitchen.ready.set()
    async with TestApp(kitchen.app) as test:
        done = await kitchen.cook.aenqueue("soup")
        failed = await kitchen.cook.aenqueue("burnt")
        await test.settle()
        await kitchen.app.access_point.resource_manager().purge_queue("tasks.default.job-states")

        job = await failed.ajob()
        assert (await done.ajob()).state == "unknown"
        assert (job.state, job.task, job.args, job.error) == ("failed", "cook", ("burnt",), "ValueError: burnt")
        assert "raise ValueError" in job.attempts[-1].traceback


@pytest.mark.parametrize(("dish", "state"), [("soup", "done"), ("burnt", "failed")])
async def test_middleware_can_acknowledge_before_the_call(dish, state, each_job_store):
    kitchen = Kitchen(memory(), middleware=[acknowledge_first])
    async with kitchen.app:
        handle = await kitchen.cook.using(retry=oms.Backoff()).aenqueue(dish)
        await until_async(lambda: kitchen.events)
        assert (await handle.ajob()).state == "running"

        kitchen.ready.set()
        assert (await handle.ajob(PATIENCE)).state == state


async def test_a_job_that_was_acknowledged_early_fails_if_its_worker_stops(each_job_store):
    kitchen = Kitchen(memory(), middleware=[acknowledge_first], grace=0)
    async with oms.connect(kitchen.app.url):  # It keeps the store open.
        async with kitchen.app:
            handle = await kitchen.cook.aenqueue("soup")
            await until_async(lambda: kitchen.events)

        async with kitchen.app.sending():
            assert (await handle.ajob()).state == "failed"


async def test_middleware_can_adapt_arguments_and_the_rest_wait_uncounted(each_job_store):
    def rename(handle):
        async def call(message, context):
            message.data = message.data.replace(b'"meal"', b'"dish"')
            return await handle(message, context)

        return call

    kitchen = Kitchen(memory(), middleware=[rename], on_error={Exception: oms.Reject})
    kitchen.ready.set()
    async with TestApp(kitchen.app) as test:
        older = await test.send("tasks", {"kwargs": {"meal": "soup"}}, properties={"task.name": "cook"})
        newer = await test.send("tasks", {"kwargs": {"course": "soup"}}, properties={"task.name": "cook"})
        await test.advance(10)

        assert await kitchen.app.job_result(older.message_id) == "soup"
        assert (await kitchen.app.job(newer.message_id)).state == "waiting"
        assert len(test.messages("tasks")) == 3


CRASHING = """
import os, sys
import openmessaging as oms

app = oms.App("./store", concurrency=4)

@app.task(retry=oms.Backoff(max_delivery=1))
async def work(number):
    if number == 20:
        os._exit(1)

if sys.argv[1] == "send":
    for number in range(30):
        work.using(job_id=str(number)).enqueue(number)
elif sys.argv[1] == "work":
    app.run_sync(once=True)
else:
    print(*(number for number in range(30) if work.handle(str(number)).job().state != "done"))
"""


@pytest.mark.slow
def test_a_job_that_crashes_its_worker_fails_neither_earlier_nor_later_ones(tmp_path):
    (tmp_path / "crashing.py").write_text(CRASHING)

    def run(role):
        command = [sys.executable, "crashing.py", role]
        return subprocess.run(command, cwd=tmp_path, env=child_environment(), capture_output=True, check=False)

    assert [run(role).returncode for role in ("send", "work", "work")] == [0, 1, 0]
    assert run("report").stdout.split() == [b"20"]


@pytest.mark.slow
async def test_a_queue_with_an_operators_rate_limit_gets_a_shared_slot():
    app = oms.App(memory(), concurrency=1, grace=0)
    calls = []

    @app.task(queue="slow")
    async def slow():
        calls.append("slow")
        await asyncio.sleep(1.3)  # This is longer than a claimed job usually waits for a slot.

    @app.task(queue="limited")
    async def limited():
        calls.append("limited")

    async with app:
        await app.access_point.resource_manager().limit_group("limited", "default", 0.4)
        for _ in range(8):
            await slow.aenqueue()
        await until_async(lambda: calls)
        await (await limited.aenqueue()).aresult(PATIENCE)

    assert calls.index("limited") < 6
