"""How far a push consumer fetches ahead."""

import pytest

from openmessaging.runtime.prefetch import Prefetch


def grown(body_bytes=100, *, call_size=1, concurrency=1):
    prefetch = Prefetch(32, call_size, concurrency, looks_across=False, may_grow=True)
    prefetch.grow([body_bytes])
    return prefetch


@pytest.mark.parametrize(("pace", "calls"), [(None, 0), (1.0, 0), (0.01, 10), (0.001, 32), (0.0001, 200), (1e-6, 500)])
def test_a_listener_fetches_by_its_pace(pace, calls):
    assert grown().calls(pace) == calls


def test_large_bodies_and_batches_keep_it_small():
    assert grown(100_000).calls(1e-6) == 83
    assert grown(1_000_000).calls(1e-6) == 32
    assert grown(call_size=100).calls(1e-6) == 5


def test_only_a_listener_that_has_fetched_more_turns_slow_and_only_once():
    prefetch = grown()
    assert not prefetch.has_turned_slow(1.0)

    prefetch.calls(1e-6)
    assert not prefetch.has_turned_slow(0.001)
    assert prefetch.has_turned_slow(1.0)
    assert not prefetch.has_turned_slow(1.0)
