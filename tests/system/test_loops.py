import asyncio

import pytest

from openmessaging.model.errors import Code, error
from openmessaging.system.loops import is_awaitable, runs_here, shielded


def test_a_loop_runs_where_its_callbacks_are_called() -> None:
    async def ask(other: asyncio.AbstractEventLoop) -> tuple[bool, bool, bool]:
        loop = asyncio.get_running_loop()
        return runs_here(loop), runs_here(other), await asyncio.to_thread(runs_here, loop)

    other = asyncio.new_event_loop()
    assert asyncio.run(ask(other)) == (True, False, False)
    other.close()


async def test_what_can_be_awaited() -> None:
    waiting = asyncio.sleep(0)
    future = asyncio.get_running_loop().create_future()
    assert is_awaitable(waiting)
    assert is_awaitable(future)
    assert not any(map(is_awaitable, (None, b"answer", [waiting], asyncio.sleep)))
    await waiting


async def give_up_on(work):
    caller = asyncio.create_task(shielded(work))
    await asyncio.sleep(0)
    caller.cancel()
    with pytest.raises(asyncio.CancelledError):
        await caller


async def test_shielded_work_goes_on_for_the_next_caller():
    work = asyncio.get_running_loop().create_future()
    await give_up_on(work)

    asyncio.get_running_loop().call_soon(work.set_result, "done")
    assert await shielded(work) == "done"


@pytest.mark.parametrize(
    ("failure", "reports"), [(error(Code.REQUEST_TIMEOUT, "no answer"), 0), (KeyError("a mistake"), 1)]
)
async def test_only_an_unexpected_failure_is_reported_after_the_callers_have_given_up(failure, reports):
    loop = asyncio.get_running_loop()
    reported = []
    loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
    work = loop.create_future()
    await give_up_on(work)
    await give_up_on(work)

    work.set_exception(failure)
    await asyncio.sleep(0)
    assert reported == [failure] * reports
