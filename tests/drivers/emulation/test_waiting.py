import uuid

from hypothesis import given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.drivers.emulation.waiting import PERIODS, period_for, retry_delay
from openmessaging.model.errors import error
from tests.drivers.emulation.reduced_driver import ATTRIBUTES, Lesser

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


async def test_an_account_that_may_not_create_side_queues_still_sends_long_delays(monkeypatch, caplog):
    async def refuse(*_):
        raise error(1403, "no right to create queues")

    monkeypatch.setattr(Lesser, "create_queue", refuse, raising=False)
    async with oms.connect(f"oms:memory:{uuid.uuid4().hex}", ATTRIBUTES, emulate=["delay"]) as mq:
        for _ in range(2):
            await mq.send("orders", b"x", delay=3600)
        assert (await mq.resource_manager().describe_queue("orders")).messages == 2
    assert caplog.text.count("wait in its consumers") == 1
