"""The life of a service, both APIs."""

from time import monotonic

import pytest

from openmessaging.runtime.aio import lifecycle
from openmessaging.runtime.aio.lifecycle import Service, end
from openmessaging.runtime.aio.primitives import Event, Task
from openmessaging.runtime.state import ServiceState
from tests.waiting import PATIENCE, calls_of


class Probe(Service):
    def __init__(self) -> None:
        super().__init__()
        self.calls: list[str] = []
        self.fail = ""

    async def _open(self) -> None:
        self.calls.append(f"open {self.current_state}")
        if self.fail == "open":
            raise ValueError("cannot open")

    async def _close(self) -> None:
        self.calls.append(f"close {self.current_state}")
        if self.fail == "close":
            raise ValueError("cannot close")


async def test_states_in_order_and_again() -> None:
    probe = Probe()
    assert probe.current_state is ServiceState.INITIALIZED
    await probe.stop()
    await probe.start()
    await probe.start()
    assert probe.current_state is ServiceState.STARTED
    await probe.stop()
    await probe.stop()
    assert probe.current_state is ServiceState.STOPPED
    async with probe:
        assert probe.current_state is ServiceState.STARTED
    assert probe.calls == ["open starting", "close stopping"] * 2


async def test_a_failed_start_goes_back_and_a_failed_stop_is_stopped() -> None:
    probe = Probe()
    probe.fail = "open"
    with pytest.raises(ValueError, match="open"):
        await probe.start()
    assert probe.current_state is ServiceState.INITIALIZED
    probe.fail = "close"
    await probe.start()
    with pytest.raises(ValueError, match="close"):
        await probe.stop()
    assert probe.current_state is ServiceState.STOPPED


async def test_a_root_does_nothing_by_itself() -> None:
    with pytest.raises(NotImplementedError):
        await Service().start()
    with pytest.raises(NotImplementedError):
        await Service()._close()


async def test_what_does_not_end_is_given_up_together() -> None:
    """Twenty listeners that cannot be stopped do not take twenty times as long as one."""
    begun, go = Event(), Event()

    async def hang() -> None:
        begun.set()
        await go.wait_within(PATIENCE)

    async def stubborn() -> None:
        while not go.is_set():
            try:
                await hang()
            except BaseException:
                continue

    work = [Task(stubborn) for _ in range(20)]
    await begun.wait_within(PATIENCE)
    with calls_of(Task, "join") as joins:
        await end(work, monotonic())
    assert joins.called
    assert sum(call.args[1] for call in joins.call_args_list) < 10 * lifecycle.CANCELLED
    go.set()
    for each in work:
        assert await each.join(PATIENCE)
