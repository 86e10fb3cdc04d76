from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.emulation.waiting import PERIODS, period_for, retry_delay

DELAYS = st.floats(0, 60 * 86_400)


@given(DELAYS)
def test_periods_bring_a_message_to_its_queue_shortly_before_it_is_due(left):
    moves = 0
    while (period := period_for(left, PERIODS)) is not None:
        left, moves = left - period, moves + 1
        assert left >= 10
    assert left < 30
    assert moves <= 60


@given(DELAYS)
def test_retries_are_never_too_late_even_if_each_is_an_eighth_late(left):
    while period_for(left, PERIODS) is not None:
        left -= retry_delay(left) * 1.125
        assert left > 0
