"""A task is out of reach of those who may only send to another queue, or hold another task's handle."""

import json
import subprocess
import sys

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.tasks.store.emulated.notes import Notes
from openmessaging.testing import TestApp

PAY = {"step": "run", "task": "pay", "id": "forged", "queue": "payroll", "call": {}}


class Office:
    def __init__(self, **options):
        self.app = oms.App("memory://never-opened", **options)
        self.payments = 0

        @self.app.task(name="greet", queue=["tasks", "payroll"])
        async def greet():
            return "hello"

        @self.app.task(name="pay", queue="payroll")
        async def pay():
            self.payments += 1
            return "paid"

        self.greet = greet
        self.pay = pay


@pytest.mark.parametrize(
    ("task", "call"),
    [
        ("pay", {}),
        ("pay", {"routing": "movable"}),
        ("pay", {"routing": "moved"}),
        ("greet", {"then": [PAY]}),
        ("greet", {"then": [{**PAY, "queue": "tasks"}]}),
        ("greet", {"then": [{**PAY, "queue": "not a name"}]}),
        ("greet", {"then": [{**PAY, "task": "greet", "queue": "tasks", "call": {"then": [PAY]}}]}),
        ("greet", {"then": [{"step": "group", "id": "g", "queue": "tasks", "members": [[PAY]]}]}),
        ("greet", {"then": [{"step": "join", "id": "g", "queue": "payroll", "index": 0}]}),
        ("greet", {"ttl": 1, "due_ms": 1, "then": [{**PAY, "on_failure": True}]}),
        ("pay", {"then": [{**PAY, "on_failure": True}]}),
    ],
)
async def test_a_raw_message_cannot_reach_a_task_of_another_queue(task, call):
    office = Office(restrict_tasks=True)
    async with TestApp(office.app, raise_errors=False) as test:
        await office.app.send("tasks", call, properties={"task.name": task})
        await test.settle()

        report = await office.app.access_point.resource_manager().redrive("tasks", "default")
        await test.settle()

    assert report.redriven == 1
    assert office.payments == 0


async def test_a_forged_plan_fails_its_group():
    office = Office(restrict_tasks=True)
    app = office.app
    async with TestApp(app) as test:
        notes = Notes(await app.access_point.get_driver(), app.producer, "default://tasks.default")
        plan = json.dumps({"members": 1, "then": [PAY]}).encode()
        await notes.write("group:g/plan", plan)

        join = {"step": "join", "id": "g", "queue": "tasks", "index": 0}
        await app.send("tasks", {"then": [join]}, properties={"task.name": "greet"})
        await test.settle()

        assert office.payments == 0
        assert "restrict_tasks" in (await app.job("g")).error


async def test_a_sender_is_told_at_once_and_can_use_the_declared_queues():
    office = Office(restrict_tasks=True)
    async with TestApp(office.app):
        for step in (office.pay.using(queue="tasks").step(), office.greet.step().then(office.pay.step())):
            with pytest.raises(oms.OMSRuntimeException, match="restrict_tasks"):
                await step.aenqueue()

        handle = await group([office.greet.using(queue="payroll").step()]).then(office.pay.step()).aenqueue()
        assert await handle.aresult() == "paid"


async def test_by_default_a_sender_may_choose_any_queue():
    office = Office()
    async with TestApp(office.app):
        handle = await office.pay.using(queue="tasks").aenqueue()
        assert await office.pay.handle(handle.id).aresult() == "paid"


async def test_a_handle_neither_shows_nor_cancels_a_job_of_another_task():
    office = Office()
    async with TestApp(office.app) as test:
        payment = await office.pay.using(delay=5).aenqueue()
        other = office.greet.handle(payment.id)

        assert not await other.acancel()
        await test.advance(5)
        assert await payment.aresult() == "paid"
        assert (await other.ajob()).state == "unknown"
        with pytest.raises(oms.OMSRuntimeException, match="unknown"):
            await other.aresult()


@pytest.mark.slow
@pytest.mark.parametrize("restricted", [False, True])
def test_oms_check_gives_advice_without_failing(tmp_path, restricted):
    (tmp_path / "office.py").write_text(
        "import openmessaging as oms\n"
        f"app = oms.App('./store', restrict_tasks={restricted})\n"
        "app.task(lambda: None, name='greet')\n"
        "app.task(lambda: None, name='pay', queue='payroll')\n"
    )
    command = [sys.executable, "-m", "openmessaging", "check", "office:app", "--strict"]
    output = subprocess.check_output(command, cwd=tmp_path)
    assert (b"restrict_tasks=True" in output) is not restricted
