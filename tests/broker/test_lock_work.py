"""The tool that counts work under the lock sees what it is meant to."""

import pytest

from tests.broker.lock_work import assert_bounded, lock_work, work_of

PILES = [list(range(2_000)), list(range(8_000))]


def test_a_loop_in_the_function_that_holds_the_lock_is_seen(client):
    def walk(pile):
        with client.runner.lock:
            for _ in pile:
                pass

    with pytest.raises(AssertionError, match=r"lines grew .*walk"):
        assert_bounded(*[lock_work(client.runner, lambda pile=pile: walk(pile)) for pile in PILES])


def test_a_copy_in_c_is_seen():
    with pytest.raises(AssertionError, match="bytes grew"):
        assert_bounded(*[work_of(pile.copy) for pile in PILES])


def test_work_between_holds_does_not_count(client):
    def send_and_walk(pile):
        client.send("a")
        return [each + 1 for each in pile]

    lock = client.runner.lock
    assert_bounded(*[lock_work(client.runner, lambda pile=pile: send_and_walk(pile)) for pile in PILES])
    assert client.runner.lock is lock
