"""What an app does when a queue or its namespace has reached a limit on its backlog."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.app.outbox import OutboxRow
from openmessaging.errors import ErrorKind, OMSRuntimeException
from tests.app.outbox.test_relay import Rows
from tests.drivers.full_queues import drain
from tests.tasks.conftest import disconnect
from tests.waiting import PATIENCE, until_async


def shop(url: str, **options):
    app = oms.App(url, tasks={"run_in": "thread"})

    @app.task(name="double", **options)
    async def double(number: int) -> int:
        return 2 * number

    return app, double


async def refusals(mq: oms.AccessPoint, queue: str) -> None:
    """Wait until a queue has refused a message."""
    await until_async(lambda: mq.resource_manager().describe_queue(queue), lambda info: info.backlog.refused)


ENQUEUES = {
    "aenqueue": lambda task: task.aenqueue(2),
    "enqueue": lambda task: asyncio.to_thread(task.enqueue, 2),
    "aenqueue_many": lambda task: oms.jobs.aenqueue_many([task.step(2), task.step(3)]),
    "enqueue_many": lambda task: asyncio.to_thread(oms.jobs.enqueue_many, [task.step(2), task.step(3)]),
    "chain": lambda task: task.step(2).then(task).aenqueue(),
    "unique": lambda task: task.using(unique=True).aenqueue(2),
}


@pytest.mark.parametrize("way", ENQUEUES)
async def test_an_enqueue_is_refused_or_waits_for_room(tmp_path, way) -> None:
    sender, double = shop(str(tmp_path))
    async with oms.connect(str(tmp_path)) as mq:
        manager = mq.resource_manager()
        await manager.create_queue("tasks", max_backlog=1)
        await double.aenqueue(1)

        with pytest.raises(OMSRuntimeException) as refusal:
            await ENQUEUES[way](double)
        assert refusal.value.kind == ErrorKind.QUEUE_FULL
        refused = (await manager.describe_queue("tasks")).backlog.refused

        waiting = asyncio.ensure_future(ENQUEUES[way](double.using(wait_for_room=PATIENCE)))
        await until_async(lambda: manager.describe_queue("tasks"), lambda info: info.backlog.refused > refused)
        await manager.update_queue("tasks", max_backlog=None)
        await waiting

        assert (await manager.describe_queue("tasks")).counts.accepted == (3 if "many" in way else 2)
    disconnect(sender)


async def test_a_worker_gets_through_retries_and_next_steps_while_its_namespace_is_full(tmp_path) -> None:
    app, double = shop(str(tmp_path), wait_for_room=PATIENCE)

    @app.task(retry=oms.Backoff(initial=0.001, max_delivery=3))
    async def flaky(number: int) -> int:
        if oms.jobs.current_job().attempt == 1:
            raise OSError("not yet")
        return number

    async with oms.connect(str(tmp_path)) as mq, app:
        await mq.resource_manager().update_namespace("default", max_backlog=1)
        steps = [oms.jobs.group([double.step(n).then(flaky), double.step(n)]) for n in range(3)]
        handles = [await each.aenqueue() for each in steps]

        assert [await each.aresult(PATIENCE) for each in handles] == [[0, 0], [2, 2], [4, 4]]


async def test_a_send_of_an_app_waits_for_room(tmp_path) -> None:
    async with oms.App(str(tmp_path)) as app, oms.connect(str(tmp_path)) as mq:
        await mq.resource_manager().create_queue("orders", max_backlog=1)
        await app.send("orders", "first")

        waiting = asyncio.create_task(asyncio.to_thread(app.send_sync, "orders", "second", wait_for_room=PATIENCE))
        await refusals(mq, "orders")
        assert await drain(mq, "orders", 2) == ["first", "second"]
        await waiting


async def test_a_relay_keeps_the_rows_of_a_full_queue_in_order_and_sends_the_others(tmp_path, caplog) -> None:
    rows = Rows(12)
    rows.rows.append(OutboxRow("bill", "bills", b"bill", None, {}))
    app = oms.App(str(tmp_path))
    app.relay(rows, interval=0.01, batch=8)

    async with oms.connect(str(tmp_path)) as mq:
        await mq.resource_manager().create_queue("orders", max_backlog=1)
        await mq.send("orders", "first")

        async with app:
            assert await drain(mq, "bills", 1) == ["bill"]
            assert await drain(mq, "orders", 13) == ["first", *map(str, range(12))]
            await until_async(lambda: not rows.rows)

    assert caplog.text.count("rows stay in the outbox until there is room") == 1
    assert "could not be sent" not in caplog.text


async def test_a_cron_run_that_is_done_does_not_fail_for_its_full_queue(tmp_path, caplog) -> None:
    app = oms.App(str(tmp_path))
    runs = []

    @app.cron(every=0.1)
    async def tidy() -> None:
        runs.append(oms.jobs.current_job().attempt)

    async with oms.connect(str(tmp_path)) as mq:
        await mq.resource_manager().update_namespace("default", max_backlog=1)
        async with app:
            await until_async(lambda: len(runs) >= 2)

    assert set(runs) == {1}
    assert "failed" not in caplog.text


async def test_a_workflow_that_is_sent_in_parts_is_taken_whole_or_not_at_all(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("openmessaging.tasks.store.broker.MAX_ENTRY_BYTES", 2_000)
    app, double = shop(str(tmp_path))
    async with oms.connect(str(tmp_path)) as mq, app.sending():
        await mq.resource_manager().create_queue("tasks", max_backlog=3)

        await oms.jobs.group([double.step(n) for n in range(20)]).then(double).aenqueue()
        with pytest.raises(OMSRuntimeException, match="is full"):
            await oms.jobs.group([double.step(n) for n in range(20)]).then(double).aenqueue()

        assert (await mq.resource_manager().describe_queue("tasks")).counts.accepted == 20


async def test_the_cancellation_of_a_member_lets_its_group_go_on_in_a_full_queue(tmp_path) -> None:
    app, double = shop(str(tmp_path))

    @app.task
    async def count(outcomes: list) -> int:
        return len(outcomes)

    async with oms.connect(str(tmp_path)) as mq:
        async with app.sending():
            member = double.using(job_id="member").step(1)
            handle = await oms.jobs.group([member], despite_failures=True).then(count).aenqueue()
            await double.using(delay=3_600).aenqueue(2)
            await mq.resource_manager().update_queue("tasks", max_backlog=1)
            assert await app.cancel_job("member")

        async with app:
            assert await handle.aresult(PATIENCE) == 1


@pytest.mark.parametrize("way", ENQUEUES)
async def test_a_namespace_that_is_full_of_jobs_which_enqueue_jobs_drains(tmp_path, way) -> None:
    app, double = shop(str(tmp_path))

    @app.task(retry=oms.Backoff(max_delivery=1))
    async def parent() -> None:
        await ENQUEUES[way](double)

    async with oms.connect(str(tmp_path)) as mq:
        await mq.resource_manager().update_namespace("default", max_backlog=3)
        async with app.sending():
            handles = [await parent.aenqueue() for _ in range(3)]

        async with app:
            for handle in handles:
                await handle.aresult(PATIENCE)


async def test_a_job_that_enqueues_without_end_is_refused(tmp_path) -> None:
    app, double = shop(str(tmp_path))
    later = double.using(delay=3_600)

    @app.task(retry=oms.Backoff(max_delivery=1))
    async def flood() -> str:
        try:
            while True:
                await oms.jobs.aenqueue_many([later.step(n) for n in range(400)])
        except OMSRuntimeException as refusal:
            return refusal.kind

    async with oms.connect(str(tmp_path)) as mq, app:
        await mq.resource_manager().update_namespace("default", max_backlog=1)
        assert await (await flood.aenqueue()).aresult(PATIENCE) == ErrorKind.QUEUE_FULL
        assert (await mq.resource_manager().describe_queue("tasks")).delayed == 800


async def test_a_listener_waits_for_room_in_another_namespace(tmp_path) -> None:
    app = oms.App(str(tmp_path))

    @app.listener("orders", sends_to="lab://inbox", retry=oms.Backoff(max_delivery=1))
    async def forward(text: str) -> str:
        return text

    async with oms.connect(str(tmp_path)) as mq:
        manager = mq.resource_manager()
        await manager.create_namespace("lab")
        await manager.create_queue("lab://inbox", max_backlog=1)
        await mq.send("lab://inbox", "first")
        await mq.send("orders", "second")

        async with app:
            await refusals(mq, "lab://inbox")
            await manager.purge_queue("lab://inbox")
            orders = await until_async(lambda: manager.describe_queue("orders"), lambda info: info.counts.settled)

        assert (orders.counts.dead, (await manager.describe_queue("lab://inbox")).messages) == (0, 1)


async def test_an_app_does_not_take_the_schedule_of_another_namespace(tmp_path) -> None:
    def team(namespace: str) -> oms.App:
        app = oms.App(str(tmp_path), namespace=namespace)
        app.schedule("nightly", "reports", "run", every=3_600)
        return app

    async with oms.connect(str(tmp_path)) as mq:
        manager = mq.resource_manager()
        await manager.create_namespace("shop")
        await manager.create_namespace("lab")
        async with team("shop"):
            pass

        with pytest.raises(OMSRuntimeException, match="the schedule nightly belongs to the namespace shop"):
            async with team("lab"):
                pass

        assert [each.queue for each in await manager.list_schedules()] == ["shop://reports"]
