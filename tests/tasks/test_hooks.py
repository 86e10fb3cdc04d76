"""`before_enqueue`: hooks in the sender, whose properties reach middleware."""

from contextvars import ContextVar, copy_context

import pytest
from django.db import transaction

import openmessaging as oms
from openmessaging.jobs import current_job, group
from openmessaging.testing import SyncTestApp
from tests.tasks.test_systems import ALL, on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url

request_id = ContextVar("request_id", default=None)


def carry_request_ids(app):
    """Return the list that collects the request id of each attempt."""
    seen = []
    app.before_enqueue(lambda job: {"request_id": request_id.get()})

    @app.middleware
    def collect(handler):
        async def around(message, context):
            seen.append(message.properties.get("request_id"))
            return await handler(message, context)

        return around

    return seen


def in_request(function, *args):
    context = copy_context()
    context.run(request_id.set, "r-1")
    return context.run(function, *args)


async def check_steps_and_retries(app):
    seen = carry_request_ids(app)

    @app.task(retry=oms.Backoff(0.01))
    async def flaky(*_):
        if current_job().attempt == 1:
            raise oms.Retry

    async with app:
        request_id.set("r-1")
        handle = await group([flaky.step(), flaky.using(delay=0.01).step()]).then(flaky).aenqueue()
        await handle.aresult()
    assert seen == ["r-1"] * 6


async def test_properties_pass_through_steps_and_retries(app):
    await check_steps_and_retries(app)


@on([("redis", ALL), ("postgresql", {})])
async def test_properties_on_other_systems(url, queue):
    await check_steps_and_retries(oms.App(url, tasks={"queue": queue}))


@pytest.mark.usefixtures("django_project")
def test_the_hook_runs_before_the_commit(app):
    seen = carry_request_ids(app)
    task = app.task(name="task", on_commit=True)(lambda: None)
    with SyncTestApp(app) as test:
        with transaction.atomic():
            in_request(task.enqueue)
        test.settle()
        task.enqueue().result()
    assert seen == ["r-1", None]


def test_the_hook_sees_the_job(app):
    jobs = []
    app.before_enqueue(jobs.append)
    mail = app.task(name="mail")(lambda to, copies: None)
    with SyncTestApp(app):
        handle = mail.enqueue("ann", copies=2)

    [job] = jobs
    assert (job.id, job.task, job.queue) == (handle.id, "mail", "default://tasks")
    assert (job.args, job.kwargs) == (("ann",), {"copies": 2})


@pytest.mark.parametrize("returned", ["text", {"n": 1}, {"task.id": "x"}, {1: "x"}])
def test_a_wrong_return_value_enqueues_nothing(app, returned):
    app.before_enqueue(lambda job: returned)
    task = app.task(name="task")(lambda: None)
    with SyncTestApp(app) as test:
        with pytest.raises(TypeError, match="before_enqueue hook"):
            task.enqueue()
        assert test.enqueued(task) == []


def test_a_coroutine_is_no_hook():
    with pytest.raises(TypeError, match="plain function"):
        oms.App("memory://never-opened", before_enqueue=[check_steps_and_retries])
