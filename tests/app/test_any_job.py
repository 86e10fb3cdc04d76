"""`App.handle`, and the twins that blocking calls name in the event loop."""

import asyncio
from dataclasses import dataclass
from uuid import uuid4

import pytest

import openmessaging as oms


@dataclass
class Total:
    amount: int


async def total(amount: int) -> Total:
    return Total(amount)


async def test_a_handle_finds_the_jobs_of_tasks_and_listeners(tmp_path):
    app = oms.App(tmp_path)
    task = app.task(total)
    app.listener("amounts", keep_results=60)(total)
    app.cron(every=3600, name="tick")(lambda: None)

    async with app:
        job_id = uuid4()
        await task.using(job_id=job_id).aenqueue(1)
        assert await app.handle(job_id).aresult() == Total(1)

        sent = await app.send("amounts", 2)
        assert await asyncio.to_thread(app.handle(sent.message_id, Total).result) == Total(2)

        handle = app.handle((await task.using(delay=3600).aenqueue(3)).id)
        assert await asyncio.to_thread(handle.cancel)
        assert (await handle.ajob()).state == "cancelled"


async def test_a_blocking_call_in_the_event_loop_names_its_twin(tmp_path):
    app = oms.App(tmp_path)
    task = app.task(total)

    async with app.sending():
        handle = await task.aenqueue(1)
        calls = [
            ("aenqueue", lambda: task.enqueue(1)),
            ("aenqueue", task.step(1).enqueue),
            ("ajob", handle.job),
            ("aresult", handle.result),
            ("aresult", app.handle(handle.id).result),
            ("acancel", handle.cancel),
            ("alist_schedules", app.list_schedules),
            ("job", lambda: app.job_sync(handle.id)),
            ("send", lambda: app.send_sync("amounts", 1)),
        ]
        for twin, call in calls:
            with pytest.raises(oms.OMSRuntimeException, match=f"Await `{twin}` instead"):
                call()
