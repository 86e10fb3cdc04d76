"""Raft's safety properties (paper, figure 3), checked after every step by an observer who forgets nothing."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from openmessaging.ledger.raft import Core, Doubt, Membership, Message, RequestVote, Role, VoteReply
from tests.simulation.cluster.node import Node

EntryId = tuple[int, int]
"""Term and index, which is the order in which elections compare logs."""


class _Commit(NamedTuple):
    entry_term: int
    in_term: int


@dataclass(slots=True)
class _Seen:
    """A node after its last step."""

    summary: tuple[object, ...] = ()
    terms: list[int] = field(default_factory=list)
    """The term of each entry in its log."""
    compared: int = -1
    """The last index whose content was compared since the process started."""
    min_index: int = 0
    durable_index: int = -1
    commit_index: int = -1
    leads: int = 0
    """The term in which it leads, or 0."""
    membership: Membership | None = None
    announced_term: int = 0


class Invariants:
    """The observer of a cluster. Its methods raise AssertionError, with the property's name first."""

    def __init__(self, note: Callable[[Node, str, str], None], reached: Counter[str]) -> None:
        self.leaders: dict[int, str] = {}
        """By term."""
        self.committed: list[_Commit] = []
        self.membership: Membership | None = None
        """The last committed one."""
        self._note = note
        self._reached = reached
        self._seen: defaultdict[str, _Seen] = defaultdict(_Seen)
        self._entries: dict[EntryId, tuple[int, object]] = {}
        self._synced: defaultdict[str, set[EntryId]] = defaultdict(set)
        self._states: dict[EntryId, tuple[str, bytes]] = {}
        self._best_synced: dict[str, EntryId] = {}
        self._votes: defaultdict[str, dict[int, str]] = defaultdict(dict)
        self._last_copy: str | None = None

    def stopped(self, node: Node) -> None:
        """Allow a node to forget what was only in its memory."""
        seen = self._seen[node.name]
        seen.summary, seen.leads, seen.commit_index, seen.compared = (), 0, -1, -1

    def wiped(self, node: Node) -> None:
        """Allow a node to forget everything."""
        self._seen[node.name] = _Seen()
        self._votes[node.name].clear()
        if node.name == self._last_copy:
            self._last_copy = None

    def lost(self, keeper: Node, index: int) -> None:
        """Allow the cluster to forget its commits from an index on. One node has them, unchecked until it is wiped."""
        del self.committed[index:]
        self._seen[keeper.name], self._last_copy = _Seen(), keeper.name

    def sent(self, node: Node, receiver: str, message: Message) -> None:
        """Check that a node stands by its term and its vote, also after a restart."""
        seen, term = self._seen[node.name], message.term
        assert term >= seen.announced_term, f"durable term: {node.name} fell from term {seen.announced_term} to {term}"
        seen.announced_term = term
        if isinstance(message, RequestVote):
            self._check_vote(node, term, node.name)
        elif isinstance(message, VoteReply) and message.granted:
            self._check_vote(node, term, receiver)

    def _check_vote(self, node: Node, term: int, candidate: str) -> None:
        votes = self._votes[node.name]
        if term not in votes:
            votes[term] = candidate
            self._note(node, "votes", f"for {candidate} in term {term}")
        assert votes[term] == candidate, f"one vote: {node.name} chose {votes[term]} and {candidate} in term {term}"

    def confirmed(self, node: Node, term: int, index: int) -> None:
        """Check an entry that a client is told is committed."""
        committed = index < len(self.committed) and self.committed[index].entry_term == term
        assert committed, f"confirmation: {node.name} confirmed entry {index} of term {term}, which is not committed"

    def applied(self, node: Node, term: int, index: int, state: bytes) -> None:
        """Check that a state machine is after an entry what the others were."""
        other, expected = self._states.setdefault((term, index), (node.name, state))
        assert state == expected, f"equal replicas: {node.name} and {other} differ after entry {index}"
        self._reached["states compared"] += other != node.name

    def check(self, node: Node, core: Core) -> None:
        """Check a node after a step."""
        if node.name == self._last_copy:
            return
        seen, log = self._seen[node.name], core.log
        last = log.max_index()
        summary = (core.term, core.role, core.commit_index, last, log.term_at(last), log.durable_index())
        if log.min_index() > seen.min_index:
            seen.min_index = log.min_index()
            self._note(node, "drops the start of its log", f"before index {seen.min_index}")
        excused = node.lacks_state or node.rolled_back
        assert excused or core.doubt in (None, Doubt.EMPTY), f"needless doubt: {node.name} has lost nothing"
        if summary == seen.summary:
            return
        self._check_truncation(node, core, seen)
        self._check_new_entries(node, core, seen)
        self._check_role(node, core, seen)
        self._check_commit(node, core, seen)
        if core.membership != seen.membership and seen.leads:
            self._check_change(core)
            learners = "".join(f", learner {name}" for name in core.membership.learners)
            self._note(node, "changes the members", f"to {' '.join(core.membership.voters)}{learners}")
        seen.summary, seen.membership = summary, core.membership

    def _check_change(self, core: Core) -> None:
        if self.membership is not None and core.term >= self.committed[-1].in_term:
            changed = sorted(set(core.membership.voters) ^ set(self.membership.voters))
            assert len(changed) <= 1, f"membership: {changed} change at once, so majorities need not overlap"

    def _check_truncation(self, node: Node, core: Core, seen: _Seen) -> None:
        log, terms = core.log, seen.terms
        kept = min(len(terms), log.max_index() + 1)
        while kept and terms[kept - 1] != self._term_at(core, kept - 1):
            kept -= 1
        if kept == len(terms):
            return
        assert not seen.leads or seen.leads != core.term, f"leader append-only: {node.name} deleted its entry {kept}"
        if kept <= seen.durable_index and kept < len(self.committed):
            commit = self.committed[kept]
            # A leader of an earlier term may still overwrite a copy that the commit did not count on.
            allowed = commit.entry_term != terms[kept] or core.term < commit.in_term
            assert allowed, f"durability: {node.name} lost the committed entry {kept}"
        found = log.membership_at(log.max_index())
        assert found is None or found[1] == core.membership, f"membership: {node.name} uses one that is not in its log"
        self._note(node, "truncates its log" if seen.summary else "has lost unsynced entries", f"from index {kept}")
        del terms[kept:]
        seen.durable_index, seen.compared = min(seen.durable_index, kept - 1), min(seen.compared, kept - 1)

    def _term_at(self, core: Core, index: int) -> int:
        if index >= core.log.min_index() - 1:
            return core.log.term_at(index)
        if index < len(self.committed):
            return self.committed[index].entry_term
        assert core.log.term_at(core.log.min_index() - 1) == 0, f"snapshot: {core.node} dropped uncommitted entries"
        return 0

    def _check_new_entries(self, node: Node, core: Core, seen: _Seen) -> None:
        log, terms = core.log, seen.terms
        last = log.max_index()
        if seen.compared < last:
            terms += [self._term_at(core, index) for index in range(len(terms), last + 1)]
            for index in range(max(seen.compared + 1, log.min_index()), last + 1):
                if (content := node.entry(index)) is not None:
                    entry = (terms[index - 1] if index else 0, content)
                    first = self._entries.setdefault((terms[index], index), entry)
                    assert entry == first, f"log matching: {node.name} has another entry {index} of term {terms[index]}"
            seen.compared = last
        while seen.durable_index < log.durable_index():
            seen.durable_index += 1
            synced = (terms[seen.durable_index], seen.durable_index)
            self._synced[node.name].add(synced)
            self._best_synced[node.name] = max(synced, self._best_synced.get(node.name, synced))

    def _check_role(self, node: Node, core: Core, seen: _Seen) -> None:
        leads = core.term if core.role is Role.LEADER else 0
        if leads == seen.leads:
            return
        seen.leads = leads
        if not leads:
            self._note(node, "steps down", "")
            return
        self._note(node, "is elected", f"in term {leads} with {len(seen.terms) - 1} entries")
        assert leads not in self.leaders, f"election safety: {self.leaders[leads]} and {node.name} lead term {leads}"
        self.leaders[leads] = node.name
        for index, commit in enumerate(self.committed):
            has = seen.terms[index : index + 1] == [commit.entry_term]
            assert has or commit.in_term > leads, f"leader completeness: {node.name} lacks the committed entry {index}"

    def _check_commit(self, node: Node, core: Core, seen: _Seen) -> None:
        commit, known = core.commit_index, len(self.committed)
        assert commit >= seen.commit_index, f"commit index: it fell from {seen.commit_index} to {commit} on {node.name}"
        assert commit < len(seen.terms), f"commit index: {commit} is beyond the log of {node.name}"
        for index in range(seen.commit_index + 1, min(commit + 1, known)):
            same = self.committed[index].entry_term == seen.terms[index]
            assert same, f"state machine safety: {node.name} committed another entry {index}"
        seen.commit_index = commit
        if commit < known:
            return
        term = seen.terms[commit]
        if term:  # a former single node has committed its entries alone
            self._check_quorum(core, seen, (term, commit))
        if not known or self.committed[-1].in_term != core.term:
            self._note(node, "commits first", f"in term {core.term}, up to index {commit}")
        self.committed += [_Commit(each, core.term) for each in seen.terms[known : commit + 1]]
        self._reached["entries committed"] += commit + 1 - known
        if found := core.log.membership_at(commit):
            self.membership = found[1]

    def _check_quorum(self, core: Core, seen: _Seen, entry: EntryId) -> None:
        """Check that no crash or election could undo a commit, without waiting for one that does."""
        term, index = entry
        holders = [name for name, synced in self._synced.items() if entry in synced]
        membership = core.membership if core.membership.has_majority(holders) else seen.membership or core.membership
        assert membership.has_majority(holders), f"quorum: entry {index} is committed, but synced only on {holders}"
        for name, rival in self._seen.items():
            if rival.terms and rival.terms[-1] > term and rival.terms[index : index + 1] != [term]:
                last = (rival.terms[-1], len(rival.terms) - 1)
                votes = [voter for voter in membership.voters if self._best_synced.get(voter, last) <= last]
                wins = membership.has_majority(votes)
                assert not wins, f"leader completeness: {name} could be elected without the committed entry {index}"
