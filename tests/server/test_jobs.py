"""A job's state, result and cancellation over the native protocol."""

import asyncio
import json
import math
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.model.jobs.workflow_record import WATCHED, parse_watch
from openmessaging.tasks.worker.upkeep import Upkeep
from tests.endpoint.security.helpers import add_user
from tests.servers import memory, serving
from tests.tasks.shop import Shop
from tests.tasks.test_workflows import Press, counts, state_of
from tests.waiting import ENDLESS

TASKS, REPORTS = "default://tasks", "default://slow.reports"


@asynccontextmanager
async def calls(url, **attributes):
    async with oms.connect(url, attributes) as broker:
        yield (await broker.get_driver())._channel.call_session_retrying


async def test_each_state_is_told_and_a_wait_ends_with_the_job():
    with serving(memory()) as node, Shop(node.url).working() as shop:
        ids = await asyncio.to_thread(shop.fill) | {"unknown": "nothing"}
        async with calls(node.url) as call:
            jobs = {
                state: await call("find_job", ids[state], REPORTS if state == "running" else TASKS) for state in ids
            }
            assert [each["state"] for each in jobs.values()] == list(ids)
            assert json.loads(jobs["done"]["result"])[0] == [{"$path": "a.pdf"}]
            assert json.loads(jobs["running"]["progress"]) == {"pages": 3}
            assert "declined" in jobs["failed"]["error"]
            assert jobs["failed"]["exception"] == "builtins.ValueError"

            waiting = asyncio.create_task(call("find_job", ids["running"], REPORTS, "default", math.inf))
            assert await call("cancel_job", ids["running"], REPORTS)
            assert (await waiting)["state"] == "cancelled"
            answers = [await call("cancel_job", ids[state], TASKS) for state in ("cancelled", "done", "unknown")]
            assert answers == [True, False, False]

            for code, *arguments in ((1404, TASKS, "other"), (1404, "absent"), (1418, TASKS, None, math.nan)):
                with pytest.raises(oms.OMSRuntimeException) as refusal:
                    await call("find_job", ids["done"], *arguments)
                assert refusal.value.code == code


async def test_the_id_of_a_workflow_cancels_all_of_it():
    with serving(memory()) as node:
        shop = Shop(node.url)
        async with shop.app.sending(), calls(node.url) as call:
            handle = await group([shop.report.step(), shop.mail.step()]).then(shop.echo).aenqueue()

            assert await call("cancel_job", handle.id, TASKS)
            assert [job.state for job in await handle.amembers()] == ["cancelled"] * 3


async def test_a_wait_does_not_hold_up_a_shutdown(monkeypatch):
    monkeypatch.setattr("openmessaging.server.jobs.LONGEST_WAIT", ENDLESS)
    url = memory()
    with serving(url, shutdown={"grace": ENDLESS}) as node:
        async with oms.connect(url) as broker, broker.create_producer() as producer:
            job_id = (await producer.send(TASKS, b"", properties={"task.name": "any"})).message_id
        async with calls(node.url) as call:
            waiting = asyncio.create_task(call("find_job", job_id, TASKS, None, ENDLESS))
            await asyncio.sleep(0)
            assert (await call("find_job", job_id, TASKS))["state"] == "waiting"
            await asyncio.to_thread(node.run, node.node.drain())
            assert not waiting.done()
            waiting.cancel()


async def test_a_client_has_its_own_rights(tmp_path):
    users, url, allowed = tmp_path / "users.json", memory(), []
    rights = ("browse,send", "browse", "send")
    tokens = [add_user(users, f"u{at}", f"{each} default://tasks*") for at, each in enumerate(rights)]
    with serving(url, security={"users": str(users)}) as node, Shop(url).working() as shop:
        for token in tokens:
            job = await shop.echo.using(delay=3600).aenqueue()
            async with calls(node.url, ACCOUNT_KEY=token) as call:
                asked = [call(name, job.id, TASKS) for name in ("find_job", "cancel_job")]
                answers = await asyncio.gather(*asked, return_exceptions=True)
            allowed.append([getattr(each, "code", "yes") for each in answers])
    assert allowed == [["yes", "yes"], ["yes", 1403], [1403, 1403]]


async def test_a_worker_without_rights_in_the_other_queues_deletes_its_part_of_a_record_in_time(tmp_path, monkeypatch):
    users, url = tmp_path / "users.json", memory()
    token = add_user(users, "mailer", "browse,send,receive default://tasks-mails*")
    with serving(url, security={"users": str(users)}) as node:
        press = Press(oms.App(url))
        mailer = Press(oms.App(node.url, attributes={"ACCOUNT_KEY": token}))

        async def watches_after_upkeep():
            await mailer.on_control(press.mails, lambda control: Upkeep(control, 0).do_round())
            page = await press.on_control(press.mails, lambda at: at.access.store.notes(at.access.home, WATCHED))
            return [parse_watch(key).concern for key in page.offsets]

        async with press.app, mailer.app.sending():
            mails = [press.report.using(delay=delay).step([]) for delay in (None, 3600)]
            handle = await group([press.page.step(1), *mails], despite_failures=True).aenqueue()
            assert await press.app.handle((await handle.amembers())[-1].id).acancel()
            assert await state_of(handle) == "done"

            assert await watches_after_upkeep() == ["notes"]
            assert counts(await handle.aworkflow()) == (2, 0, 1, 0)

            monkeypatch.setattr("openmessaging.tasks.workflows.review._UNSEEN_MS", 0)
            assert await watches_after_upkeep() == []
