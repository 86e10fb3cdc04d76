"""The supervisor restarts or reports work that fails."""

import asyncio
import queue
import threading

import pytest

from openmessaging.system import supervisor
from openmessaging.system.supervisor import SupervisedThread, detach, failure_counts, problems, supervise
from tests.supervision.faults import ALWAYS, InjectedError
from tests.waiting import ENDLESS, PATIENCE, until, until_async


async def idle():
    await asyncio.sleep(ENDLESS)


def broken(*_):
    raise ValueError("broken")


async def test_a_task_is_logged_counted_and_restarted(faults, caplog):
    inbox = asyncio.Queue()
    task = supervise("reader", inbox.get)
    await asyncio.sleep(0)

    await faults.inject("reader").struck_async()
    inbox.put_nowait("message")
    await task

    assert inbox.empty()
    assert failure_counts() == {"reader": 1}
    assert "reader failed, and is restarted in 0.1 s" in caplog.text
    assert "InjectedError" in caplog.text


async def test_a_task_that_keeps_failing_is_a_problem_until_it_recovers(faults, monkeypatch):
    task = supervise("idler", idle)
    await faults.inject("idler", times=2).struck_async(2)
    assert problems() == []

    await faults.inject("idler").struck_async()
    assert problems() == ["the background task idler keeps failing with InjectedError"]

    monkeypatch.setattr(supervisor, "RECOVERED_AFTER", 0)
    assert problems() == []
    assert not task.done()


async def test_a_cancelled_task_is_no_longer_a_problem(faults):
    task = supervise("idler", idle)
    await faults.inject("idler", times=ALWAYS).struck_async(3)

    task.cancel()
    await asyncio.wait([task])

    assert task.cancelled()
    assert problems() == []


def test_the_pause_doubles_up_to_its_limit():
    supervision = supervisor._Supervision("idler", None)

    pauses = [supervision.fail(ValueError()) for _ in range(9)]

    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10]


async def test_the_owner_is_told_in_place_of_a_restart(faults):
    steps = []

    async def work():
        await asyncio.sleep(0)
        steps.append("began")
        await idle()

    faults.inject("idler", at="idle")
    await supervise("idler", work, on_failure=lambda failure: steps.append(type(failure)))

    assert steps == ["began", InjectedError]
    assert problems() == []


async def test_a_failed_clean_up_stays_a_problem(faults):
    faults.inject("idler")
    await supervise("idler", idle, on_failure=broken)

    assert problems() == ["the background task idler failed and could not be cleaned up: restart the process"]


async def test_a_cancellation_of_what_the_task_awaits_is_a_failure():
    awaited = asyncio.Future()
    awaited.cancel()
    failures = []

    await supervise("waiter", lambda: awaited, on_failure=failures.append)

    assert [type(each) for each in failures] == [asyncio.CancelledError]


async def test_a_task_that_fails_while_it_is_cancelled_ends():
    async def work():
        try:
            await idle()
        finally:
            broken()

    task = supervise("idler", work)
    await asyncio.sleep(0)
    task.cancel()

    with pytest.raises(asyncio.CancelledError):
        await task
    assert failure_counts() == {"idler": 1}


async def test_detached_work_is_reported_only_if_it_fails(caplog):
    detach("cancelled", idle()).cancel()
    detach("done", asyncio.sleep(0))
    detach("failed", asyncio.to_thread(broken))

    assert await until_async(failure_counts) == {"failed": 1}
    assert "ValueError: broken" in caplog.text


def test_a_task_is_struck_from_another_thread(faults):
    async def main():
        await supervise("idler", idle, on_failure=lambda _: None)

    thread = threading.Thread(target=asyncio.run, args=(main(),), daemon=True)
    thread.start()
    until(lambda: faults._tasks)

    faults.inject("idler").struck()
    thread.join()


@pytest.mark.parametrize("at", [None, "put"])
def test_a_thread_is_restarted(faults, at):
    inbox, outbox = queue.SimpleQueue(), queue.Queue()

    def copy():
        while item := inbox.get():
            outbox.put(item)

    thread = SupervisedThread("copier", copy)
    thread.start()
    fault = faults.inject("copier", times=3, at=at)
    for item in (1, 2, 3, 4):
        inbox.put(item)

    fault.struck(3)
    assert outbox.get(timeout=PATIENCE) == 4
    assert problems() == ["the background task copier keeps failing with InjectedError"]

    inbox.put(None)
    thread.join()
    assert problems() == []


def test_a_thread_that_is_being_stopped_is_not_restarted():
    thread = SupervisedThread("broken", broken)
    thread.stop_restarting()
    thread.start()
    thread.join()

    assert failure_counts() == {"broken": 1}
