"""Event loops that something blocks."""

import asyncio
import logging
import sys
import threading

import pytest

from openmessaging.system import loop_watchdog
from openmessaging.system.loop_watchdog import Beat, place_of
from tests.waiting import PATIENCE


def test_a_thread_stands_in_and_tells_once(caplog: pytest.LogCaptureFixture) -> None:
    called = threading.Semaphore(0)

    async def main() -> None:
        def meanwhile() -> None:
            called.release()
            raise ValueError("and goes on when that fails")

        beat = Beat(0.02, meanwhile)
        for _ in range(3):
            assert called.acquire(timeout=PATIENCE)
        beat.stop()

    asyncio.run(main())
    told = [record.getMessage() for record in caplog.records if "stalled" in record.getMessage()]
    assert len(told) == 1
    assert ", in main. " in told[0]


def test_a_loop_that_is_not_run_does_not_stand_still(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    called: list[None] = []
    looked = threading.Event()

    async def begin(interval: float) -> Beat:
        return Beat(interval, lambda: called.append(None))

    stopped = asyncio.new_event_loop()
    beat = stopped.run_until_complete(begin(PATIENCE))
    beat.done -= 100 * PATIENCE  # long overdue
    loop_watchdog._watch._check(beat)

    async def another() -> None:
        other = Beat(0.02, looked.set)
        assert looked.wait(PATIENCE)
        other.stop()

    asyncio.run(another())
    beat.stop()
    stopped.close()
    assert called == []


def test_places_are_those_of_the_program() -> None:
    assert place_of(None) == "at an unknown place"
    assert (
        place_of(sys._getframe()) == f"{__file__}, line {sys._getframe().f_lineno}, in {sys._getframe().f_code.co_name}"
    )
