"""What the log says of a job that fails."""

import logging

import openmessaging as oms
from openmessaging.model.errors import error
from openmessaging.tasks.store.base import QueueJobStore
from openmessaging.testing import TestApp
from tests.servers import memory
from tests.waiting import PATIENCE, until_async


def raising(app, failure, **options):
    @app.task(name="pay", **options)
    async def pay():
        raise failure

    return pay


async def test_an_exception_that_a_rule_makes_final_has_its_task_and_traceback(app, caplog):
    pay = raising(app, failure := ValueError("no card"), on_error={Exception: oms.Reject})
    async with TestApp(app) as test:
        await pay.aenqueue()
        await test.settle()
    [line] = [each for each in caplog.records if "dead-letter" in each.message]
    assert (line.levelname, line.exc_info[1], line.message[:12]) == ("ERROR", failure, "the task pay")


async def test_a_task_is_not_called_a_listener(app, caplog):
    caplog.set_level(logging.INFO)
    pay = raising(app, oms.Retry)
    async with TestApp(app) as test:
        handle = await pay.aenqueue()
        await test.advance(11)
        assert (await handle.ajob()).error == "the task asked for another attempt"
    assert "as the task pay asked" in caplog.text
    assert not [each for each in caplog.messages if "listener" in each]


async def test_no_dead_letter_is_claimed_before_there_is_one(app, caplog, monkeypatch):
    finish = QueueJobStore.finish

    async def refuse(*arguments):
        if QueueJobStore.finish is refuse:
            raise error(1502, "the store is full")
        return await finish(*arguments)

    pay = raising(app, oms.Reject)
    app.url = memory()
    async with app:
        with monkeypatch.context() as patch:
            patch.setattr(QueueJobStore, "finish", refuse)
            handle = await pay.aenqueue()
            await until_async(lambda: "trying again: the store is full" in caplog.text)
        assert "dead-letter" not in caplog.text
        await app.job(handle.id, wait=PATIENCE)
    assert "because the task pay rejected it" in caplog.text
