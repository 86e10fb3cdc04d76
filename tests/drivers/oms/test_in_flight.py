"""Reports of messages in flight."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from openmessaging.drivers.oms.in_flight import DONE, InFlightTracker
from openmessaging.wire import Kind, Started
from openmessaging.wire.bodies import AT_ONCE, NEVER, SOON, decode_body
from tests.waiting import until_async


class Line:
    """A channel and its link, which note what goes out, and in which order."""

    def __init__(self) -> None:
        self.link = self
        self.out: list[Any] = []

    def settle(self) -> None:
        self.out.append("settled")

    def put_first(self) -> None:
        self.out.append("got")

    def send_frame(self, kind: int, _: int, body: bytes) -> None:
        begun: Started = decode_body(kind, body)
        assert kind == Kind.STARTED
        self.out.append(begun.leases)

    def flush(self) -> None:
        self.out.append("sent")

    async def sent(self) -> None:
        self.flush()

    @property
    def reported(self) -> list[Any]:
        """What was in hand, frame by frame."""
        return [each for each in self.out if isinstance(each, list)]


def in_flight_tracker(line: Line, asked: int) -> InFlightTracker:
    found = InFlightTracker(line, line.settle)  # type: ignore[arg-type] # all that it needs of one
    found.urgency = asked
    return found


def test_a_server_that_does_not_know_it_hears_nothing() -> None:
    async def work() -> None:
        assert in_flight_tracker(Line(), NEVER).fetched(1) is None

    asyncio.run(work())


def test_one_frame_tells_of_many_messages() -> None:
    async def work() -> None:
        line = Line()
        noted = in_flight_tracker(line, SOON)
        one, other = noted.fetched(1), noted.fetched(2)
        assert one is not None
        assert other is not None
        for number in range(100):
            one(number, number + 1)
        other(7, 8)
        assert line.out == ["settled", "got", [(1, 0, 1)], "sent"], "the first in the same call"
        await until_async(lambda: len(line.reported) >= 2)
        assert sorted(line.reported[1]) == [(1, 99, 100), (2, 7, 8)]

    asyncio.run(work())


def test_it_has_gone_out_before_the_program_has_the_message() -> None:
    async def work() -> None:
        line = Line()
        noted = in_flight_tracker(line, AT_ONCE)
        assert noted.reports_each
        note = noted.fetched(1)
        assert note is not None
        for number in range(3):
            note(number, number + 1)
            await noted.reported()
            assert line.reported[-1] == [(1, number, number + 1)]
            assert line.out[-1] == "sent"
        line.out.clear()
        note(DONE, DONE)
        assert line.out == ["settled", "sent"], "what is done goes out before the program dies of another message"

    asyncio.run(work())


def test_threads_are_heard_too() -> None:
    async def work() -> None:
        line = Line()
        noted = in_flight_tracker(line, AT_ONCE)

        def handle(lease_id: int) -> None:
            note = noted.fetched(lease_id)
            assert note is not None
            for number in range(200):
                note(number, number + 1)
            asyncio.run_coroutine_threadsafe(noted.reported(), loop).result(30)

        loop = asyncio.get_running_loop()
        threads = [threading.Thread(target=handle, args=(lease_id,)) for lease_id in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            await asyncio.to_thread(thread.join)
        last = {lease_id: (first, behind) for frame in line.reported for lease_id, first, behind in frame}
        assert last == dict.fromkeys(range(4), (199, 200))

    asyncio.run(work())
