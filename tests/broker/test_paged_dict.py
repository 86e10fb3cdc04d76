from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from openmessaging.broker.paged_dict import PagedDict

KINDS = st.sampled_from(["set", "set", "set", "pop", "popitem", "capture", "clear"])


@given(st.lists(st.tuples(KINDS, st.integers(0, 9)), min_size=20))
def test_it_is_a_dictionary_whose_captures_do_not_change(steps):
    paged, model, captures = PagedDict(), {}, []
    with patch("openmessaging.broker.paged_dict.PAGE_ITEMS", 2):
        for value, (kind, key) in enumerate(steps):
            if kind == "set":
                paged[key] = model[key] = value
            elif kind == "pop":
                assert paged.pop(key, None) == model.pop(key, None)
            elif kind == "popitem" and model:
                oldest = next(iter(model))
                assert paged.popitem() == (oldest, model.pop(oldest))
            elif kind == "capture":
                captures.append((paged.capture(), list(model.items())))
            else:
                paged.clear()
                model.clear()
            assert (list(paged.items()), len(paged), paged.get(key)) == (
                list(model.items()),
                len(model),
                model.get(key),
            )

    for captured, items in captures:
        assert list(captured) == items


def test_eviction_stops_at_the_first_item_that_may_stay():
    paged = PagedDict((number, number) for number in range(1_000))
    captured = paged.capture()

    assert paged.evict(990, lambda number: number not in (5, 700)) == list(range(700))
    assert (len(paged), list(paged)) == (300, list(range(700, 1_000)))
    assert len(list(captured)) == 1_000
