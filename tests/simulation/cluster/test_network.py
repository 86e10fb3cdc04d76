"""The event queue and the network do what the faults are named for."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from tests.simulation.cluster.events import Events
from tests.simulation.cluster.network import Network, across_ring, between

SENT = list(range(100))


@pytest.fixture
def events():
    return Events()


@pytest.fixture
def network(events):
    return Network(events, Random(0), Counter())


def arrivals(events, network, link=("a", "b")):
    arrived = []
    for number in SENT:
        network.send(link, arrived.append, number)
    events.run_for(10)
    return arrived


def test_a_sound_link_delivers_once_and_in_order(events, network):
    assert arrivals(events, network) == SENT


def test_loss(events, network):
    network.loss = 0.5
    assert set() < set(arrivals(events, network)) < set(SENT)


def test_duplication(events, network):
    network.duplication = 1
    assert sorted(arrivals(events, network)) == sorted(SENT * 2)


def test_reordering(events, network):
    network.reordering = 0.5
    arrived = arrivals(events, network)
    assert arrived != sorted(arrived) == SENT


def test_overlapping_cuts_heal_separately(events, network):
    network.cut([("a", "b")])
    network.cut(between("a", "b"))
    network.heal(between("a", "b"))
    assert arrivals(events, network) == []
    assert arrivals(events, network, ("b", "a")) == SENT


def test_in_a_ring_each_node_reaches_its_neighbours():
    assert {"".join(sorted(link)) for link in across_ring("abcde")} == {"ac", "ad", "bd", "be", "ce"}


def test_a_blocked_caller_cannot_swallow_a_violation(events):
    def block():
        with suppress(ZeroDivisionError):
            events.run_for(5)

    events.after(1, block)
    events.after(2, divmod, 1, 0)
    with pytest.raises(ZeroDivisionError):
        events.run_for(10)


def test_a_livelock_ends(events):
    def again():
        events.after(0, again)

    events.limit = 100
    again()
    with pytest.raises(AssertionError, match="livelock"):
        events.run_for(1)
