"""What the log says of jobs."""

import asyncio
import logging

import openmessaging as oms
from openmessaging.model.errors import error
from openmessaging.model.jobs.types import LOST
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
    async with TestApp(app, raise_errors=False) as test:
        await pay.aenqueue()
        await test.settle()
    [line] = [each for each in caplog.records if "dead-letter" in each.message]
    assert (line.levelname, line.exc_info[1], line.task) == ("ERROR", failure, "pay")
    assert "of pay failed with ValueError" in line.message


async def test_a_task_is_not_called_a_listener(app, caplog):
    caplog.set_level(logging.INFO)
    pay = raising(app, oms.Retry)
    async with TestApp(app) as test:
        handle = await pay.aenqueue()
        await test.advance(11)
        assert (await handle.ajob()).error == "the task asked for another attempt"
    assert "of pay will be retried in 10.0 s: the task asked" in caplog.text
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
    assert "because the task rejected it" in caplog.text


def lines_of_jobs(caplog):
    return [record for record in caplog.records if hasattr(record, "outcome")]


async def test_a_job_has_one_line_with_its_fields_and_without_its_values(app, caplog):
    caplog.set_level(logging.INFO)

    @app.task(name="pay")
    async def pay(card):
        await asyncio.sleep(3)  # The clock is virtual.
        return card

    async with TestApp(app) as test:
        handle = await pay.aenqueue("my card")
        await test.advance(4)

    [line] = lines_of_jobs(caplog)
    times = f"waited {line.wait_seconds:.3f} s, ran {line.run_seconds:.3f} s"
    assert line.message == f"the job {handle.id} of pay is done (attempt 1 of 2, {times})"
    assert line.name == "openmessaging.jobs"
    assert (line.task, line.job_id, line.outcome, line.attempt) == ("pay", handle.id, "done", 1)
    assert line.run_seconds > 2.9
    assert "my card" not in repr(vars(line))


async def test_a_failure_says_what_comes_next_even_if_jobs_are_silenced(app, caplog):
    caplog.set_level(logging.ERROR, "openmessaging.jobs")
    pay = raising(app, ValueError("\x1b[2J"))
    async with TestApp(app, raise_errors=False) as test:
        await pay.aenqueue()
        await test.advance(11)

    first, last = lines_of_jobs(caplog)
    assert "of pay failed with ValueError, and will be retried in 10.0 s (attempt 1 of 2, " in first.message
    assert "and stays failed" in last.message
    assert last.exc_text.endswith(r"ValueError: \x1b[2J")


async def test_failures_beyond_the_tenth_keep_their_line_but_not_their_traceback(app, caplog):
    caplog.set_level(logging.INFO)
    pay = raising(app, ValueError)
    async with TestApp(app, raise_errors=False) as test:
        for _ in range(12):
            await pay.aenqueue()
        await test.settle()

    found = [(line.levelname, bool(line.exc_info)) for line in lines_of_jobs(caplog)]
    assert found == [("ERROR", True)] * 10 + [("INFO", False)] * 2


async def test_a_record_factory_may_use_the_names_of_our_fields(app, caplog, monkeypatch):
    def make_record(*arguments):
        record = logging.LogRecord(*arguments)
        record.job_id = "-"
        return record

    monkeypatch.setattr(logging, "_logRecordFactory", make_record)
    pay = raising(app, ValueError)
    async with TestApp(app, raise_errors=False) as test:
        handle = await pay.aenqueue()
        await test.settle()

    assert [line.job_id for line in lines_of_jobs(caplog)] == [handle.id]


async def test_a_lost_last_attempt_is_not_logged_as_one_more(caplog):
    app = oms.App(memory())
    pay = raising(app, ValueError, retry=oms.Backoff(max_delivery=1))
    async with oms.connect(app.url) as mq:
        async with app:
            pass
        async with app.sending():
            handle = await pay.aenqueue()
        async with mq.create_pull_consumer("tasks", group=app.group) as consumer:
            await (await consumer.receive(PATIENCE)).nack(delay=0)

        async with app:
            assert (await handle.ajob(PATIENCE)).error == LOST
    assert "(attempt 1 of 1)" in caplog.text
