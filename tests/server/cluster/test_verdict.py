"""From the nodes' measurements to whether one may be stopped."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from openmessaging.server.cluster.findings import clock_is_odd, findings
from openmessaging.server.cluster.monitoring import FindingLog
from openmessaging.server.cluster.verdict import verdict
from openmessaging.wire.cluster import ClusterStatus, Finding, LinkStatus, MemberStatus

NOW = 1_800_000_000.0
DAY = 86_400


class Cluster:
    """The views of a healthy cluster that node a leads, to be spoilt."""

    def __init__(self, names="abc"):
        self.views, self.unready = {}, {}
        for node in names:
            leads = node == "a"
            progress = (9, 0, True) if leads else ()
            members = [
                MemberStatus(each, "leader" if each == "a" else "follower", f"{each}:1", f"{each}:2", None, *progress)
                for each in names
            ]
            links = [LinkStatus(each, f"{each}:1", 0.1, None, 0.0, True) for each in names if each != node]
            role = "leader" if leads else "follower"
            self.views[node] = ClusterStatus(
                "shop", node, role, 2, "a", leads, 9, 9, 9, "1.0", "users", [], members, "id", 2, links=links
            )

    def change(self, node, **fields):
        self.views[node] = replace(self.views[node], **fields)

    def link(self, node, peer, **fields):
        self.change(node, links=[replace(it, **fields) if it.node == peer else it for it in self.views[node].links])

    def member(self, node, **fields):
        self.change("a", members=[replace(it, **fields) if it.node == node else it for it in self.views["a"].members])

    def stop(self, node):
        del self.views[node]
        if node != "a":
            self.member(node, reachable=False)
        for other in self.views:
            self.link(other, node, problem="Connection refused")
            if node == "a":
                self.change(other, leader=None)

    def skew(self, node, seconds):
        for other in self.views.keys() - {node}:
            self.link(other, node, clock_skew=seconds)
            self.link(node, other, clock_skew=-seconds)

    def judged(self, denied_by=()):
        views = [
            replace(each, findings=findings(each, self.unready.get(node, {}), NOW, 5.0))
            for node, each in self.views.items()
        ]
        found = verdict(views, denied_by, 1.0)
        assert all(each.next_step for each in found.findings)
        return found

    def outcome(self):
        found = self.judged()
        return found.safe, [each.kind for each in found.findings], "".join(found.may_stop)


@pytest.mark.parametrize("names", ["abc", "abcd", "abcde"])
def test_any_node_of_a_healthy_cluster_may_be_stopped(names):
    assert Cluster(names).outcome() == (True, [], names)


@pytest.mark.parametrize("names", ["a", "ab"])
def test_fewer_than_three_voters_can_spare_none(names):
    assert Cluster(names).outcome() == (False, ["voters"], "")


def test_a_node_whose_test_write_does_not_end_is_not_relied_on():
    cluster = Cluster()
    cluster.change("b", disk_check_age=0.5)
    cluster.change("c", disk_check_age=1.5)
    assert cluster.outcome() == (False, ["unchecked"], "c")


def test_a_learner_is_no_third_voter():
    cluster = Cluster()
    cluster.member("c", role="learner")
    assert cluster.outcome() == (False, ["voters"], "c")


@pytest.mark.parametrize(
    ("spoil", "kinds", "may_stop"),
    [
        (lambda it: it.stop("c"), ["down", "link"], "c"),
        (lambda it: it.views.pop("c"), ["unchecked"], "c"),
        (lambda it: it.member("c", installing=True), ["behind"], "c"),
        (lambda it: it.change("a", lag_bytes={"c": 27_000_000}), ["behind"], "c"),
        (lambda it: it.change("a", lag_seconds={"c": 6.0}), ["behind"], "c"),
        (lambda it: it.unready.update(c={"joining": "it is being refilled"}), ["not_ready"], "c"),
        (lambda it: it.unready.update(a={"commit": "it cannot commit"}), ["not_ready"], "a"),
        (lambda it: it.link("b", "c", age=3.0), ["unchecked"], "bc"),
        (lambda it: it.link("b", "c", age=None), ["unchecked"], "bc"),
        (lambda it: it.skew("c", 7200), ["clock", "clock"], "c"),
        (lambda it: it.skew("a", -1.5), ["clock", "clock"], "a"),
        (lambda it: it.change("c", expiries={"certificate": NOW - 1}), ["certificate"], "c"),
        (lambda it: it.change("c", expiries={"authority": NOW + 60}), ["certificate"], "c"),
        (lambda it: it.change("c", users_digest="other"), ["users"], "c"),
        (lambda it: it.change("c", cluster_id="other"), ["stranger"], "c"),
        (lambda it: it.change("c", serving=True, cluster_id="other"), ["two_leaders", "stranger"], ""),
        (lambda it: it.stop("a"), ["no_leader", "down", "link"], ""),
    ],
)
def test_a_problem_leaves_only_the_nodes_that_it_is_about(spoil, kinds, may_stop):
    spoil(cluster := Cluster())
    assert cluster.outcome() == (False, kinds, may_stop)


@pytest.mark.parametrize(("node", "peer"), list(permutations("abc", 2)))
def test_each_link_counts_in_each_direction(node, peer):
    cluster = Cluster()
    cluster.link(node, peer, problem="timed out")
    assert cluster.outcome() == (False, ["link"], "".join(sorted(node + peer)))
    assert cluster.judged().findings[0].text == f"on node {node}: node {peer} cannot be reached at {peer}:1: timed out"


def test_five_nodes_can_spare_a_second_but_not_a_third():
    cluster = Cluster("abcde")
    cluster.stop("e")
    assert cluster.outcome() == (False, ["down", "link"], "abcde")
    cluster.stop("d")
    assert cluster.judged().may_stop == ["d", "e"]


def test_what_is_normal_under_load_is_no_problem():
    cluster = Cluster()
    cluster.member("c", lag=50_000)
    cluster.change("a", lag_bytes={"c": 8 << 20}, lag_seconds={"c": 0.5}, expiries={"certificate": NOW + 29 * DAY})
    cluster.skew("c", 0.3)
    assert cluster.outcome() == (True, [], "abc")


def test_a_certificate_that_expires_soon_is_a_warning():
    cluster = Cluster()
    cluster.change("b", expiries={"certificate": NOW + 2.5 * DAY})
    assert cluster.outcome() == (True, ["certificate"], "abc")
    assert "expires in less than 3 days, at 2027-01-17 20:00 UTC" in cluster.judged().findings[0].text


def test_a_node_that_refuses_the_credentials_is_a_problem():
    assert not Cluster().judged(["c:2"]).safe


def test_nodes_of_an_earlier_release_are_judged_by_what_they_tell():
    cluster = Cluster()
    cluster.change("a", links=None, cluster_id="", last_term=None)
    assert cluster.outcome() == (True, ["unknown"], "abc")
    cluster.member("b", lag=10_001)
    assert cluster.outcome() == (False, ["behind", "unknown"], "b")
    cluster.change("a", problems=["it is stopping"])
    assert cluster.judged().may_stop == []


def test_lost_directories_lead_to_the_recovery_of_the_best_log():
    cluster = Cluster("abcde")
    cluster.change("a", serving=False, leader=None, last_term=1, last_index=500)
    assert "Only if those are lost for good" in cluster.judged().findings[0].next_step
    cluster.change("c", role="joining", doubt="shorter", last_index=5)
    for node in "de":
        cluster.change(node, role="joining", cluster_id="", last_term=0, last_index=-1)
    found = cluster.judged().findings[0]
    assert "c, d, e started empty" in found.text
    assert "`oms cluster recover`; of the nodes that answer, b has the most" in found.next_step


def test_a_cluster_that_is_being_founded_is_not_told_to_recover():
    cluster = Cluster()
    for node in "abc":
        cluster.change(node, serving=False, term=0, cluster_id="", last_index=7 if node == "a" else -1)
    assert cluster.judged().findings[0].next_step == "A new cluster needs all of a, b, c running"


def test_only_the_clock_that_differs_from_most_is_odd():
    cluster = Cluster()
    cluster.skew("c", 60)
    assert [node for node, view in cluster.views.items() if clock_is_odd(view)] == ["c"]


def test_a_finding_is_logged_once_it_has_lasted_and_when_it_is_gone():
    log, link = FindingLog(), Finding("link", "it fails", "Mend it", "a", "b")
    steps = [(0, [link]), (1, []), (2, [link]), (3, [link]), (4, [link]), (9, [replace(link, text="still")]), (10, [])]
    lines = {now: line for now, found in steps for line in log.lines(found, now)}
    assert lines == {4: (True, "it fails. Mend it"), 10: (False, "resolved: it fails")}
