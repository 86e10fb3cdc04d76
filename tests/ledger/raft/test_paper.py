"""The claims of the Raft paper and of Ongaro's thesis, by section. Their longer examples are in `scenarios/`."""

import msgspec
import pytest

from openmessaging.ledger.raft import (
    Append,
    AppendReply,
    Heartbeat,
    Membership,
    PreVote,
    Refused,
    RequestVote,
    Role,
    TimeoutNow,
    Vote,
    VoteReply,
)
from openmessaging.ledger.raft.core import BUSY, DEFER_LIMIT
from tests.ledger.raft.cluster import Cluster, Entry, decode_message, encode


@pytest.fixture
def cluster():
    cluster = Cluster().elect("a")
    cluster.sent.clear()
    return cluster


def with_log(*terms):
    return Cluster(logs=dict.fromkeys("abc", terms))


def ask(cluster, message, sender="a", to="b"):
    """The last answer to a message, after a sync."""
    cluster.network.clear()
    cluster.deliver(sender, to, message)
    cluster.sync(to)
    cluster.collect(to)
    return cluster.network[-1][2] if cluster.network else None


def append(term, after, count=1, commit=-1):
    index, prev_term = after
    return Append(term, 0, commit, index, prev_term, index + count, term, encode((index + 1, [Entry(term)] * count)))


def candidate(names="abc"):
    cluster = Cluster(names, logs={name: [1] for name in names})
    ask(cluster, TimeoutNow(1), sender="b", to="a")
    return cluster


def test_paper_5_1_a_higher_term_makes_a_follower(cluster):
    ask(cluster, AppendReply(7, -1), sender="b", to="a")
    assert (cluster["a"].role, cluster.votes["a"]) == (Role.FOLLOWER, Vote(7))


def test_paper_5_1_a_stale_request_is_rejected():
    cluster = with_log(1, 3)
    assert ask(cluster, append(2, (0, 1))).term == 3
    assert (cluster.terms("b"), cluster["b"].leader) == ([1, 3], None)


def test_paper_5_2_a_node_starts_as_a_follower(cluster):
    cluster.crash("a")
    cluster.start("a")
    assert (cluster["a"].role, cluster["a"].term) == (Role.FOLLOWER, 1)


def test_paper_5_2_heartbeats_prevent_elections(cluster):
    cluster.run(10)
    assert not cluster.messages(PreVote)


def test_paper_5_2_silence_starts_an_election(cluster):
    cluster.crash("a")
    cluster.run(2)
    assert cluster[cluster.leader].term == 2


@pytest.mark.parametrize(("names", "voters", "wins"), [("abc", "b", 1), ("abcd", "bbx", 0), ("abcde", "bc", 1)])
def test_paper_5_2_a_majority_of_the_voters_elects(names, voters, wins):
    cluster = candidate(names)
    for voter in voters:
        cluster.deliver(voter, "a", VoteReply(2, granted=True))
    assert (cluster.leader == "a") == wins


def test_paper_5_2_one_vote_in_a_term_even_after_a_restart():
    cluster = with_log(1)
    assert ask(cluster, RequestVote(2, 0, 1)).granted
    cluster.crash("b")
    cluster.start("b")
    assert not ask(cluster, RequestVote(2, 0, 1), sender="c").granted
    assert ask(cluster, RequestVote(2, 0, 1)).granted


def test_paper_5_2_a_candidate_follows_a_leader_of_its_term():
    cluster = candidate()
    cluster.deliver("b", "a", Heartbeat(2, 0, -1))
    assert (cluster["a"].role, cluster["a"].leader) == (Role.FOLLOWER, "b")


def test_paper_5_2_random_timeouts_resolve_a_split_vote():
    cluster = with_log(1)
    for name in "abc":
        cluster.deliver("x", name, TimeoutNow(1))
    cluster.settle()
    assert cluster.leader is None
    assert len({cluster[name].next_deadline() for name in "abc"}) == 3
    cluster.run(2)
    assert cluster[cluster.leader].term == 3


@pytest.mark.parametrize(("stalled", "commit"), [("", 1), ("a", 1), ("c", 1), ("bc", 0), ("ac", 0)])
def test_paper_5_3_an_entry_commits_when_a_majority_has_synced_it(cluster, stalled, commit):
    cluster.stalled.update(stalled)
    cluster.write("a")
    cluster.run(0.5)
    assert cluster["a"].commit_index == commit


def test_paper_5_3_the_next_append_carries_the_commit_index(cluster):
    for _ in range(5):
        cluster.write("a")
        cluster.run(0.01)
    assert (cluster["b"].commit_index, len(cluster.sent)) == (4, 5 * 4)


@pytest.mark.parametrize("after", [(1, 2), (2, 1)])
def test_paper_5_3_a_follower_refuses_entries_without_their_predecessor(after):
    cluster = with_log(1, 1)
    assert ask(cluster, append(2, after)).conflict
    assert cluster.terms("b") == [1, 1]


def test_paper_5_3_a_conflict_deletes_all_that_follows():
    cluster = with_log(1, 2, 2, 2)
    assert ask(cluster, append(3, (0, 1))).synced == 1
    assert cluster.terms("b") == [1, 3]


def test_paper_5_3_a_follower_commits_only_what_matches():
    cluster = with_log(1, 1, 1)
    ask(cluster, append(2, (0, 1), count=0, commit=2))
    assert cluster["b"].commit_index == 0


def test_paper_5_3_conflict_hints_skip_whole_terms():
    good = [1] + [2] * 100 + [4] * 100
    cluster = Cluster(logs={"a": good, "b": good, "c": [1] + [3] * 300}).elect("a")
    cluster.converged()
    assert sum(reply.conflict is not None for reply in cluster.messages(AppendReply)) == 2


@pytest.mark.parametrize("kind", [PreVote, RequestVote])
@pytest.mark.parametrize(("index", "term", "granted"), [(9, 1, False), (1, 2, False), (2, 2, True), (0, 3, True)])
def test_paper_5_4_1_only_an_up_to_date_log_gets_a_vote(kind, index, term, granted):
    assert ask(with_log(1, 2, 2), kind(4, index, term)).granted == granted


def test_paper_5_4_2_earlier_terms_commit_with_the_current_one():
    cluster = with_log(1, 1)
    cluster.campaign("a")
    for synced, commit in (1, -1), (2, 2):
        cluster.deliver("b", "a", AppendReply(2, 1, synced, synced))
        assert cluster["a"].commit_index == commit


def test_paper_5_5_repeated_and_overlapping_appends_do_no_harm():
    cluster = with_log(1)
    assert [ask(cluster, append(2, (0, 1), count)).synced for count in (2, 2, 3, 1)] == [2, 2, 3, 3]
    assert cluster.terms("b") == [1, 2, 2, 2]


def test_paper_7_a_snapshot_replaces_discarded_entries(cluster):
    cluster.isolate("c")
    cluster.write("a", 5)
    cluster.settle()
    cluster.compact("a")
    cluster.cuts.clear()
    cluster.run(1)
    cluster.converged()
    assert cluster.installed == 1


@pytest.mark.parametrize(("offer", "accepted"), [((2, 1, 1), 0), ((2, 1, 2), 1), ((2, 5, 1), 1), ((1, 5, 1), 0)])
def test_paper_7_a_stale_snapshot_or_a_prefix_of_the_log_is_refused(offer, accepted):
    cluster = with_log(1, 1, 1)
    ask(cluster, Heartbeat(2, 0, -1))
    assert cluster["b"].accepts_snapshot("a", *offer, 0) == accepted


def test_paper_8_a_term_begins_with_an_entry():
    cluster = with_log(1).elect("a")
    assert (cluster.terms("c"), cluster["c"].commit_index) == ([1, 2], 1)


def test_thesis_3_8_a_vote_is_sent_after_it_is_saved():
    cluster = with_log(1)
    cluster.deliver("a", "b", RequestVote(2, 0, 1))
    cluster.deliver("c", "b", RequestVote(3, 0, 1))
    cluster["b"].vote_saved(Vote(2, "a"), 0)
    assert not cluster["b"].duties().messages
    cluster["b"].vote_saved(Vote(3, "c"), 0)
    assert ("c", VoteReply(3, granted=True)) in cluster["b"].duties().messages


def test_thesis_3_8_a_term_is_never_behind_the_log():
    cluster = with_log(1, 5)
    cluster.votes["b"] = Vote(1, "a")
    cluster.start("b")
    assert cluster["b"].duties().vote == Vote(5)


def test_thesis_3_10_a_transfer_waits_until_the_target_has_every_entry(cluster):
    cluster.stalled.add("c")
    cluster.write("a")
    cluster["a"].transfer("c", cluster.now)
    cluster.settle()
    assert not cluster["a"].writable
    assert not cluster.messages(TimeoutNow)
    cluster.stalled.clear()
    cluster.settle()
    assert cluster["c"].established


def test_thesis_4_1_one_voter_changes_at_a_time(cluster):
    with pytest.raises(Refused, match="more than one voter"):
        cluster["a"].change_membership(Membership(("a", "b", "d")), cluster.now)


def test_thesis_4_1_a_leader_need_not_be_a_known_member():
    assert ask(with_log(1), append(2, (0, 1)), sender="x").synced == 1


def test_thesis_4_2_1_a_learner_counts_for_no_majority(cluster):
    cluster.stalled.update("bc")
    cluster.start("d")
    cluster["a"].change_membership(cluster.initial.with_learner("d"), cluster.now)
    cluster.run(1)
    assert (cluster["a"].progress["d"].match, cluster["a"].commit_index) == (1, 0)


def test_thesis_4_2_3_a_node_that_hears_its_leader_ignores_candidates(cluster):
    assert ask(cluster, RequestVote(9, 9, 8), sender="c") is None
    assert cluster["b"].term == 1


def test_thesis_6_2_a_leader_without_a_majority_steps_down(cluster):
    cluster.cut("bc", "a")
    cluster.run(1.2)
    assert cluster["a"].role is Role.FOLLOWER


def test_thesis_6_2_only_the_leader_takes_requests(cluster):
    with pytest.raises(Refused, match="not the leader"):
        cluster["b"].read_index(cluster.now)


def test_thesis_6_4_earlier_replies_confirm_no_read(cluster):
    cluster.run(0.5)
    ticket = cluster["a"].read_index(cluster.now)
    for reply in cluster.messages(AppendReply):
        cluster.deliver("b", "a", reply)
    assert cluster["a"].confirmed_read < ticket
    cluster.settle()
    assert cluster["a"].confirmed_read >= ticket


def test_thesis_6_4_a_read_waits_for_the_first_commit_of_the_term():
    cluster = with_log(1)
    cluster.campaign("a")
    cluster.stalled.update("bc")
    ticket = cluster["a"].read_index(cluster.now)
    cluster.settle()
    assert cluster["a"].confirmed_read < ticket
    cluster.stalled.clear()
    cluster.settle()
    assert cluster["a"].confirmed_read >= ticket


def test_thesis_6_4_reads_share_heartbeats(cluster):
    tickets = [cluster["a"].read_index(cluster.now) for _ in range(100)]
    cluster.settle()
    assert cluster["a"].confirmed_read >= max(tickets)
    assert len(cluster.messages(Heartbeat, "b")) == 2


def test_thesis_9_6_a_pre_vote_changes_nothing():
    cluster = with_log(1)
    assert ask(cluster, PreVote(5, 0, 1)).granted
    assert cluster.votes["b"] == Vote(1)


def test_thesis_10_2_1_the_leader_sends_before_its_own_sync(cluster):
    cluster.write("a", 100)
    assert [(to, sent.last_index) for to, sent in cluster["a"].duties().messages] == [("b", 100), ("c", 100)]


@pytest.mark.parametrize(("limit", "batches"), [({"inflight_batches": 3}, 3), ({"inflight_bytes": 1}, 1)])
def test_thesis_10_2_2_batches_are_pipelined_up_to_a_limit(limit, batches):
    cluster = Cluster(batch_bytes=2, **limit).elect("a")
    cluster.stalled.add("c")
    cluster.write("a", 20)
    cluster.run(1)
    assert cluster.logs["c"].max_index() == 2 * batches
    cluster.stalled.clear()
    cluster.settle()
    assert cluster.logs["c"].max_index() == 20


# Beyond the paper


def test_a_single_voter_leads_and_reads_at_once():
    cluster = Cluster("a")
    cluster.run(0)
    assert cluster["a"].read_index(0) <= cluster["a"].confirmed_read
    with pytest.raises(Refused, match="no other voter"):
        cluster["a"].transfer(None, 0)


def write_without_a_pause(cluster, count):
    for _ in range(count):
        cluster.write("a")
        cluster.run(BUSY / 2)


@pytest.mark.parametrize(("names", "spare"), [("ab", ""), ("abc", "c"), ("abcd", "d"), ("abcde", "de")])
def test_a_busy_leader_commits_with_a_majority_and_sends_the_others_larger_batches(names, spare):
    cluster = Cluster(names).elect("a")
    cluster.sent.clear()
    write_without_a_pause(cluster, 50)
    assert cluster["a"].commit_index == 50
    for name in names[1:]:
        batches = len(cluster.messages(Append, to=name))
        assert 4 <= batches <= 6 if name in spare else batches == 50
    cluster.run(BUSY)
    assert {log.durable for log in cluster.logs.values()} == {50}


@pytest.mark.parametrize("slow", ["a", "b"])
def test_a_slow_disk_in_that_majority_delays_one_commit_briefly(cluster, slow):
    write_without_a_pause(cluster, 2)
    cluster.stalled.add(slow)
    write_without_a_pause(cluster, 1)
    assert cluster["a"].commit_index == 2
    cluster.run(BUSY if slow == "b" else DEFER_LIMIT)
    assert cluster["a"].commit_index == 3
    write_without_a_pause(cluster, 1)
    assert cluster["a"].commit_index == 4


def test_a_node_that_counts_for_no_majority_is_not_chosen_for_one():
    cluster = Cluster("abcde").elect("a")
    cluster.crash("e")
    cluster.wipe("b")
    cluster.run(1)
    assert cluster["b"].recovering
    for count in range(1, 20):
        write_without_a_pause(cluster, 1)
        assert cluster["a"].commit_index == count


def test_a_transfer_does_not_wait_for_the_next_large_batch(cluster):
    write_without_a_pause(cluster, 2)
    assert cluster.logs["c"].max_index() == 1
    cluster["a"].transfer("c", cluster.now)
    cluster.settle()
    assert cluster.leader == "c"


def test_a_heartbeat_that_overtakes_a_batch_causes_no_resend(cluster):
    cluster.write("a")
    cluster["a"].tick(cluster["a"].next_deadline())
    cluster.collect("a")
    cluster.network.sort(key=lambda sent: isinstance(sent[2], Append))
    cluster.settle()
    assert sum(bool(sent.payload) for sent in cluster.messages(Append, "b")) == 1


def test_simultaneous_pre_votes_do_not_split_the_vote(cluster):
    cluster.crash("a")
    cluster.now += 2
    cluster.run(0)
    assert (cluster.leader, cluster["b"].term) == ("b", 2)


def test_a_wiped_node_does_not_repeat_its_vote_of_the_first_election():
    cluster = Cluster().elect("a")
    cluster.wipe("b")
    assert not ask(cluster, cluster.messages(RequestVote, "b")[0]).granted


def test_other_versions_may_have_more_or_fewer_fields():
    message = RequestVote(2, 0, 1)
    fields = msgspec.to_builtins(message)
    assert decode_message(encode([*fields, "new"])) == decode_message(encode(fields[:4])) == message


def test_a_vote_counts_after_the_timeout_but_elects_only_once():
    cluster = candidate()
    cluster.isolate("a")
    cluster.crash("c")
    for leader in "a", None:
        cluster.run(3)
        assert cluster.leader is None
        cluster["a"].receive("b", VoteReply(2, granted=True), cluster.now)
        assert cluster.leader == leader


def test_a_slow_pre_vote_counts_after_a_quick_repeat(cluster):
    cluster.kill("a")
    cluster.collect("b")
    reply = ask(cluster, cluster.messages(PreVote, "c")[0], sender="b", to="c")
    cluster.now = cluster["b"].next_deadline()
    cluster["b"].tick(cluster.now)
    cluster.deliver("c", "b", reply)
    assert cluster["b"].role is Role.CANDIDATE
