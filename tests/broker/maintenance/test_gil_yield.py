import threading

from openmessaging.broker.maintenance.gil_yield import WORK, GilYield
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.system import SystemClock


class Pauses(threading.Event):
    """Counts the pauses that were taken whole."""

    def __init__(self) -> None:
        super().__init__()
        self.taken = 0

    def wait(self, timeout: float | None = None) -> bool:
        self.taken += not self.is_set()
        return self.is_set()


def test_work_pauses_each_time_it_has_gone_on_for_long():
    clock = SimulatedClock()
    breaks = GilYield(clock)
    breaks._over = pauses = Pauses()
    breaks.begin()
    for _ in range(10):
        breaks()
    assert pauses.taken == 1
    clock.advance(WORK * 1.5)
    breaks()
    breaks()
    assert pauses.taken == 2


def test_nobody_pauses_before_there_is_a_thread_and_after_it_was_stopped():
    breaks = GilYield(SystemClock())
    breaks()
    assert breaks._next == 0
    breaks.begin()
    breaks()
    last = breaks._next
    assert last > 0
    breaks.end()
    while SystemClock.monotonic() < last:
        pass
    breaks()
    assert breaks._next == last
