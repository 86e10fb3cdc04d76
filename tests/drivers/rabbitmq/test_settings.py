"""Queue settings, and what they declare."""

import pytest

import openmessaging as oms
from openmessaging.drivers.rabbitmq.settings import Binding, plan_of


def test_a_stream_has_segments_small_enough_for_its_limit():
    plan = plan_of(1, {"retention": "keep", "retention_bytes": 1_000_000}, streams=False)
    assert plan.stream["x-stream-max-segment-size-bytes"] == 250_000
    assert plan.arguments["x-max-length-bytes"] == 1_000_000


def test_bindings_by_key_and_by_headers():
    plan = plan_of(1, {"rabbitmq": {"bindings": {"a": ["x.*", {"kind": "y"}], "b": ""}}}, streams=False)
    assert plan.bindings == [Binding("a", "x.*", {}), Binding("a", "", {"kind": "y"}), Binding("b", "", {})]


@pytest.mark.parametrize(
    "own",
    [
        "quorum",
        {"durable": False},
        {"exchange": "round"},
        {"exchange": "topic", "x-max-length": 1},
        {"bindings": ["events"]},
        {"bindings": {"events": 1}},
        {"x-queue-type": "stream"},
        {"x-max-priority": 9},
    ],
)
def test_wrong_ones_are_refused(own):
    with pytest.raises(oms.OMSRuntimeException) as caught:
        plan_of(1, {"rabbitmq": own}, streams=False)
    assert (caught.value.code, caught.value.field) == (1418, "rabbitmq")
