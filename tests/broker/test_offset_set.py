from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from openmessaging.broker.offset_set import OffsetSet

OFFSET = st.integers(0, 50)
STEPS = st.lists(st.tuples(st.sampled_from(["add", "add", "remove", "trim"]), OFFSET, OFFSET), max_size=10)


def build(steps) -> tuple[OffsetSet, set[int]]:
    offsets, model = OffsetSet(), set()
    for kind, start, end in steps:
        if kind == "add":
            offsets.add(start, end)
            model.update(range(start, end))
        elif kind == "remove":
            offsets.remove(start, end)
            model.difference_update(range(start, end))
        else:
            offsets.trim(start)
            model.difference_update(range(start))
    return offsets, model


def listed(offsets: OffsetSet, *bounds: int) -> list[int]:
    return [offset for span in offsets.ranges(*bounds) for offset in range(*span)]


@given(STEPS, STEPS, OFFSET, OFFSET)
def test_against_a_set(steps, other_steps, start, end):
    with patch("openmessaging.broker.offset_set.PAGE", 4):
        offsets, model = build(steps)
        other, other_model = build(other_steps)
        union = offsets.copy()
        union.update(other)
        inside = sorted(model.intersection(range(start, end)))

        assert (listed(offsets), offsets.size) == (sorted(model), len(model))
        assert (listed(union), union.size) == (sorted(model | other_model), len(model | other_model))
        assert (listed(offsets, start, end), offsets.count(start, end)) == (inside, len(inside))
        assert offsets.count_not_in(other, end) == sum(offset < end for offset in model - other_model)
        assert offsets.run_start(end) == max(set(range(-1, end)) - model) + 1
        assert not model or offsets.first() == min(model)
