"""Which hosts a client takes for its cluster, in whatever order they answer."""

from itertools import permutations

import pytest

from openmessaging.drivers.oms.binding import Binding
from openmessaging.wire.bodies import ClusterView

A, B, C, X, Y = ((name, 1) for name in "abcxy")
DOWN = object()


def view(cluster_id, *members, name="orders"):
    return ClusterView(name, 1, True, None, {host: (host, port) for host, port in members}, cluster_id)


OURS = view("01", A, B, C)
OLD = view("", A, B, C)
STRANGERS = [None, view("02", A), view("02", A, X, Y), view("", A, X, Y), view("01", A, B, C, name="billing")]


def ever_usable(answers):
    """The nodes to which there is no objection at some moment, and all such hosts once each has answered."""
    early, late = set(), set()
    for order in permutations(answers):
        binding, heard = Binding(list(answers)), []
        for address in order:
            if answers[address] is DOWN:
                binding.silent(address)
            else:
                binding.hear(address, answers[address])
                heard.append(address)
            early |= {each for each in heard if answers[each] and binding.objection(each) is None}
        late |= {each for each in heard if binding.objection(each) is None}
    return early | late


@pytest.mark.parametrize("stranger", STRANGERS[:4])
@pytest.mark.parametrize("ours", [OURS, OLD])
def test_at_first_contact_a_stranger_is_never_taken(stranger, ours) -> None:
    assert ever_usable({A: stranger, B: ours, C: ours}) == {B, C}
    assert ever_usable({A: stranger, B: ours, C: DOWN}) == {B}
    assert ever_usable({A: stranger, B: ours}) == {B}


def test_one_node_that_names_the_urls_hosts_is_enough() -> None:
    binding = Binding([A, B, C])
    binding.hear(B, OURS)
    assert binding.objection(B) is None


def test_hosts_may_have_other_names_in_the_url() -> None:
    assert ever_usable({X: OURS, Y: DOWN}) == {X}
    assert ever_usable({X: OURS, Y: None}) == {X}


def test_a_url_of_two_clusters_is_refused_and_one_of_single_servers_is_not() -> None:
    assert ever_usable({A: view("01", A), B: view("02", B)}) == set()
    assert ever_usable({A: None, B: None, C: DOWN}) == {A, B}


def test_a_node_that_the_url_does_not_list_must_be_of_the_listed_ones_cluster() -> None:
    binding = Binding([B])
    binding.hear(B, OURS)
    binding.hear(A, view("02", A, B, C))
    binding.hear(C, OURS)
    assert binding.objection(A)
    assert not binding.objection(C)


@pytest.mark.parametrize("stranger", [*STRANGERS, view("02", A, B, C)])
def test_a_connected_client_takes_no_other_cluster_and_learns_nothing_from_it(stranger) -> None:
    binding = Binding([A])
    binding.hear(A, OURS)
    binding.bind(A)
    binding.hear(A, stranger)
    assert binding.objection(A)
    assert binding.members == [A, B, C]


def test_the_id_is_learned_and_kept_while_nodes_are_upgraded() -> None:
    binding = Binding([A, B, C])
    for address, answer in ((A, OLD), (B, OURS), (C, OLD), (X, view("01", X, Y)), (Y, view("", X, Y))):
        binding.hear(address, answer)
        assert binding.objection(address) is None
        binding.bind(address)
    binding.hear(Y, view("02", X, Y))
    assert binding.objection(Y)


def test_a_single_server_may_restart_and_may_become_a_cluster() -> None:
    binding = Binding([A])
    for answer in (None, None, OURS):
        binding.hear(A, answer)
        assert binding.objection(A) is None
        binding.bind(A)
