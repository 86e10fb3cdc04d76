"""A worker's side of the channel, with the test as its supervisor."""

import logging
import signal
import socket
import threading
from collections.abc import Iterator

import msgspec
import pytest

import openmessaging as oms
from openmessaging.app.declare.selection import select
from openmessaging.app.run.supervision import channel
from openmessaging.app.run.supervision.running_calls import RunningCalls
from openmessaging.app.run.supervision.supervisor_channel import SupervisorChannel
from openmessaging.app.run.supervision.worker import attach, runs_users_code
from openmessaging.drivers.embedded import ownership
from openmessaging.system.signals import Signals, stop_once
from tests.waiting import PATIENCE, until, until_async


class Above:
    def __init__(self) -> None:
        self.socket, other = socket.socketpair()
        self.board, self.orphaned, self.heard = RunningCalls(), threading.Event(), []
        self.tell(channel.Welcome("above", self.board.address))
        self.line = SupervisorChannel(other.detach(), self.orphaned.set)
        threading.Thread(target=self._read, daemon=True).start()

    def tell(self, message) -> None:
        self.socket.sendall(channel.encoded(message))

    def _read(self) -> None:
        with self.socket, self.socket.makefile("rb") as lines:
            for line in lines:
                self.heard.append(msgspec.json.decode(line, type=channel.ToSupervisor))


@pytest.fixture
def above(monkeypatch: pytest.MonkeyPatch) -> Iterator[Above]:
    monkeypatch.setattr(ownership, "_keepers", {})
    yield (made := Above())
    assert not made.orphaned.is_set()
    made.socket.shutdown(socket.SHUT_WR)
    assert made.orphaned.wait(PATIENCE)


async def test_it_tells_how_far_it_came_and_what_stalls_it(above: Above) -> None:
    app, seen, may_end = oms.App("oms:memory:line"), [], threading.Event()

    @app.listener("block")
    async def block(_: int) -> None:
        (entry,) = above.board.entries()
        until(lambda: channel.Beat(True, entry.slot) in above.heard)
        seen.append(entry.name)

    @app.listener("hang", max_processing=0.5, retry=oms.Backoff(max_delivery=1))
    def hang(_: int) -> None:
        may_end.wait(PATIENCE)

    @app.listener("look")
    def look(_: int) -> None:
        seen.append([each.thread for each in above.board.entries()] == [threading.get_native_id()])

    attach(app, select(app), above.line, lambda: None)
    async with above.line.serving(app), app:
        above.tell(channel.Get(1, "/health"))
        await until_async(lambda: any(isinstance(each, channel.Got) and each.answer[0] == 200 for each in above.heard))
        await app.send("block", 1)
        await until_async(lambda: seen == ["block"])
        await app.send("look", 1)
        await until_async(lambda: seen == ["block", True])
        await app.send("hang", 1)
        await until_async(lambda: any("hang" in getattr(each, "abandoned", "") for each in above.heard))
        may_end.set()
    with pytest.raises(LookupError):
        async with above.line.serving(app):
            raise LookupError
    until(lambda: channel.Failed() in above.heard)
    assert [each for each in above.heard if not isinstance(each, channel.Beat | channel.Got)] == [
        channel.Loaded(30.0, 900.0, is_replaceable=False),
        channel.Working(True),
        channel.Working(False),
        channel.Failed(),
    ]


def test_a_stop_is_never_the_second_signal(above: Above) -> None:
    came, times = [], iter([0.0])
    with Signals(came.append, clock=lambda: next(times)):
        above.tell(channel.Stop(signal.SIGINT))
        until(lambda: came == [signal.SIGINT])
        stop_once(signal.SIGINT)


def test_errors_and_logs_of_the_store_reach_the_app(above: Above, caplog: pytest.LogCaptureFixture) -> None:
    above.tell(channel.Kept([1501, "OMSRuntimeException", "damaged"]))
    with pytest.raises(oms.OMSRuntimeException, match=r"1501.*damaged"):
        above.line.keep("store", {})
    above.tell(channel.Log("openmessaging.store", logging.WARNING, "99 % full"))
    until(lambda: "99 % full" in caplog.messages)


def test_a_worker_owns_its_store_only_if_all_functions_run_in_children() -> None:
    app = oms.App("unused")
    app.task(until_zero)
    app.listener("other")(until_zero)
    assert runs_users_code(app, select(app))
    assert not runs_users_code(app, select(app, "tasks"))
    app.task(name="threaded", run_in="thread", queue="elsewhere")(until_zero)
    assert runs_users_code(app, select(app, "tasks"))


def until_zero(number: int) -> None:
    pass
