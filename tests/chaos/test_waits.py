"""Which messages of a made-up run count as stranded."""

import pytest

from openmessaging.chaos.waits import Period, Waits
from openmessaging.chaos.workload import Send

FIRST = Send(0, ("x", 0), 0.0, 0.25, "ok")


def steady(key: str, seconds: range) -> list[Send]:
    return [Send(1, (key, second), second, second + 0.25, "ok") for second in seconds]


@pytest.mark.parametrize("seconds", [range(1, 40), range(1, 40, 8), range(0)], ids=["busy", "slow", "draining"])
def test_a_message_that_waits_out_its_lease_is_stranded(seconds: range) -> None:
    waits = Waits([FIRST, *steady("y", seconds)], {FIRST.message: 30.25})
    assert waits.stranded() == [FIRST.message]


@pytest.mark.parametrize(("delivered", "stranded"), [(62, []), (90, [FIRST.message])])
def test_an_outage_excuses_only_its_own_length(delivered: float, stranded: list) -> None:
    outage = [Send(1, ("y", 0), 1, 30, "unknown"), Send(1, ("y", 1), 30, 59, "failed"), *steady("y", range(60, 61))]
    assert Waits([FIRST, *outage], {FIRST.message: delivered}).stranded() == stranded


def test_a_backlog_that_moves_strands_nothing() -> None:
    sends = steady("x", range(40))
    waits = Waits(sends, {send.message: 2 * send.end for send in sends})
    assert max(waits.lengths()) == 39.25
    assert waits.stranded() == []


def test_waits_are_placed_in_time() -> None:
    waits = Waits(steady("x", range(4)), {("x", 0): 1.75, ("x", 1): 1.75, ("x", 2): 2.125, ("x", 3): 3.5})
    assert waits.longest_by_second() == [1.5, 0.5, 0, 0.25]
    assert waits.longest_during(Period(1, 2)) == 1.5
    assert waits.longest_during(Period(2, 4)) == 0.25
