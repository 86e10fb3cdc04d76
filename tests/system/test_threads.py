import asyncio
import threading
from contextvars import ContextVar

import pytest

from openmessaging.system import threads
from openmessaging.system.threads import in_thread
from tests.waiting import PATIENCE, until


async def test_as_many_run_at_once_as_are_called() -> None:
    together = threading.Barrier(60)
    assert len(set(await asyncio.gather(*(in_thread(together.wait, PATIENCE) for _ in range(60))))) == 60


async def test_what_comes_back() -> None:
    variable: ContextVar[int] = ContextVar("variable")
    variable.set(7)
    assert await in_thread(variable.get) == 7
    assert await in_thread(dict, a=1) == {"a": 1}
    with pytest.raises(ZeroDivisionError):
        await in_thread(lambda: 1 // 0)
    with pytest.raises(RuntimeError, match="StopIteration"):
        await in_thread(next, iter(()))


async def test_a_cancelled_caller_goes_on() -> None:
    begun, end = threading.Event(), threading.Event()

    def work() -> None:
        begun.set()
        end.wait(PATIENCE)

    task = asyncio.create_task(in_thread(work))
    await in_thread(begun.wait, PATIENCE)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    end.set()


async def test_threads_end_when_there_is_nothing_to_do() -> None:
    ran: list[threading.Thread] = []
    worker = threads._Worker(idle_timeout=0.05)
    threads._jobs.append(lambda: ran.append(threading.current_thread()))
    worker.summonses.put(threads._Summons(is_answered=False))
    until(lambda: ran and not ran[0].is_alive())
    assert worker not in threads._idle
    assert await in_thread(threading.current_thread) is not ran[0]


async def test_a_call_that_blocks_holds_up_none_that_came_with_it() -> None:
    over = threading.Event()
    calls = [in_thread(over.wait, PATIENCE), *(in_thread(int) for _ in range(20)), in_thread(over.set)]
    assert (await asyncio.gather(*calls))[0]
