"""A worker is stuck only once the call that stalls it is past its limit."""

import math
import os
import sys
import threading

import pytest

from openmessaging.app.run.supervision.channel import Beat
from openmessaging.app.run.supervision.running_calls import SLOTS, RunningCall, RunningCalls
from openmessaging.app.run.supervision.watchdog import PATIENCE, Watchdog, cpu_of_threads

CALLS = [RunningCall(0, 20.0, 100, "short"), RunningCall(1, 200.0, 101, "long")]


@pytest.mark.parametrize(
    ("calls", "beat", "load", "stuck_at", "said"),
    [
        (CALLS, None, {100: 0.9, 101: 0.003}, 21, "short has held the GIL"),
        (CALLS, None, {100: 0.003, 101: 0.9}, 201, "long has held the GIL"),
        (CALLS, None, {100: 1.0, 101: 0.8}, 201, "long or short"),
        (CALLS, None, {100: 0.003}, 201, "long or short"),
        (CALLS, None, {}, 201, "long or short"),
        (CALLS, Beat(True, 0), {}, 21, "short has blocked the event loop"),
        (CALLS, Beat(True, 1), {100: 1.0}, 201, "long has blocked"),
        (CALLS, Beat(), {100: 1.0}, None, ""),
        ([RunningCall(0, math.inf, 100, "endless")], None, {}, None, "endless"),
        ([RunningCall(0, 0.1, 100, "brief")], None, {}, PATIENCE, "brief"),
        ([], None, {}, 61, "code outside"),
    ],
)
def test_whose_limit_counts(calls, beat, load, stuck_at, said) -> None:
    now, found = 0, None
    dog = Watchdog(lambda: calls, lambda: {thread: 50 + share * now for thread, share in load.items()})
    for now in range(300):
        if beat is not None:
            dog.beat(beat)
        dog.tick(now)
        found = found or (now if dog.is_stuck(60) else None)
    assert found == stuck_at
    assert dog.stall().startswith(said)


def test_time_in_which_all_were_suspended_does_not_count() -> None:
    dog = Watchdog(lambda: CALLS, dict)
    dog.tick(0)
    dog.tick(3600)
    assert not dog.is_stuck(60)


def test_abandoned_calls_count_only_while_they_last() -> None:
    dog, found = Watchdog(list, dict), []
    for now, reason in enumerate(["hangs"] * 4 + [""] + ["hangs"] * 5):
        dog.beat(Beat(abandoned=reason))
        dog.tick(now)
        found.append(dog.abandoned())
    assert found == [None] * 9 + ["hangs"]


@pytest.mark.skipif(sys.platform != "linux", reason="others do not tell")
def test_the_cpu_of_threads() -> None:
    assert cpu_of_threads(os.getpid())[threading.get_native_id()] > 0


def test_a_board_takes_any_number_of_calls_with_any_name() -> None:
    board = RunningCalls()
    board.keep_from_children()
    first, *rest = [board.add(1.0, 7, ("x" + "é" * 99).encode()) for _ in range(SLOTS + 5)]
    for slot in rest:
        board.remove(slot)
    assert board.entries() == [RunningCall(first, 1.0, 7, "x" + "é" * 39)]
