"""What a job is waiting for, and which workers are there."""

import pytest

import openmessaging as oms
from openmessaging.jobs import Debounce, Limit, group
from openmessaging.model.jobs.call import TaskCall
from openmessaging.tasks import presence
from openmessaging.tasks.admin.waiting import wait_reasons
from openmessaging.tasks.by_name import NamedCall, enqueue_by_name
from openmessaging.tasks.directory import Destination
from tests.tasks.admin.conftest import on_every_store
from tests.waiting import PATIENCE, until_async

HOUR = 3600


async def waits_for(billing, job_id, *kinds):
    async def reasons():
        catalog = billing.catalog
        return await wait_reasons(catalog, *await catalog.record(job_id, billing.queue, None))

    return await until_async(reasons, lambda found: tuple(each.kind for each in found) == kinds)


async def started(handle):
    return await until_async(handle.ajob, lambda job: job.state == "running")


@on_every_store
async def test_its_time_its_retry_and_an_unknown_task(billing, each_job_store):
    async with billing.app:
        delayed = await billing.bill.using(delay=HOUR).aenqueue()
        [reason] = await waits_for(billing, delayed.id, "time")
        assert reason.until_ms == round((await delayed.ajob()).due_at.timestamp() * 1000)

        retrying = await billing.bill.using(retry=oms.Backoff(HOUR, maximum=HOUR, jitter=0)).aenqueue("no")
        [reason] = await waits_for(billing, retrying.id, "retry")
        [row] = await billing.listed(search=retrying.id)
        assert reason.until_ms == row.retry_ms == row.since_ms + HOUR * 1000

        unknown, _ = await enqueue_by_name(billing.catalog, NamedCall("gone", TaskCall()), Destination(billing.queue))
        [reason] = await waits_for(billing, unknown, "task")
        assert "has no task gone" in reason.text


@on_every_store
async def test_earlier_steps_lead_to_the_one_that_runs(billing, each_job_store):
    async with billing.app:
        last = await group([billing.bill.step(), billing.held.step().then(billing.bill)]).then(billing.held).aenqueue()

        job_id = last.id
        for task in ("oms.group", "bill", "held"):
            [reason] = await waits_for(billing, job_id, "step")
            assert f"the step {task}," in reason.text
            job_id = reason.job.id

        await waits_for(billing, job_id)
        billing.gate.set()
        await last.aresult(PATIENCE)


async def test_its_turn_a_pause_and_a_worker(billing):
    billing.app.concurrency = 1
    async with billing.app:
        await started(await billing.held.aenqueue())
        job = await billing.bill.aenqueue()
        await waits_for(billing, job.id, "turn")

        await billing.app.access_point.resource_manager().pause_group(billing.queue, "default")
        await waits_for(billing, job.id, "pause")
        billing.gate.set()

    async with billing.app.sending():
        await waits_for(billing, job.id, "pause", "worker")


async def test_the_limits_of_its_key(billing):
    export = billing.app.task(name="export", limit=Limit(key="customer", concurrency=1, rate="1/h"))(
        billing.wait_at_gate
    )
    async with billing.app:
        await started(await export.aenqueue("acme"))
        job = await export.aenqueue("acme")
        at_once, rate = await waits_for(billing, job.id, "limit", "limit")
        billing.gate.set()

    assert at_once.text == "the limit of its key acme: 1 of 1 running"
    assert rate.until_ms


async def test_its_debounce_and_the_run_before_it(billing):
    slow = billing.app.task(name="slow", debounce=Debounce(HOUR, key="error"))(billing.fail_with)
    quick = billing.app.task(name="quick", debounce=Debounce(0.01))(billing.wait_at_gate)
    async with billing.app:
        await slow.aenqueue("", version=1)
        [reason] = await waits_for(billing, (await slow.aenqueue("", version=2)).id, "debounce")
        assert reason.until_ms
        assert [job.arguments for job in await billing.listed()] == ['"", version=2']

        first = await quick.aenqueue()
        await billing.at_gate.wait()
        second = await quick.aenqueue()
        [reason] = await until_async(lambda: waits_for(billing, second.id, "debounce"), lambda found: found[0].job)
        assert reason.job.id == first.id
        billing.gate.set()


async def test_an_idle_worker_is_connected_until_it_stops(billing):
    async def connected():
        workers = await presence.list_workers(billing.catalog)
        return [each.connected for each in workers if f"default://{billing.queue}" in each.queues]

    async with billing.app:
        await until_async(connected, lambda found: found == [True])
    async with billing.app.sending():
        assert await connected() == []


@pytest.mark.parametrize(
    "new_app", [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")], indirect=True
)
async def test_the_entry_of_a_killed_worker_lapses(billing):
    queue = f"default://{billing.queue}"
    async with billing.app.sending():
        table = (await billing.app.access_point.get_driver()).job_table
        await table.announce(queue, "killed:1", 50)
        await table.announce(queue, "alive:2", HOUR * 1000)
        await until_async(lambda: table.workers(queue), lambda workers: workers == ["alive:2"])
