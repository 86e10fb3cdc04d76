"""Raft as a state machine without I/O.

"Paper" is Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (extended version), and "thesis"
is Ongaro, *Consensus: Bridging Theory and Practice*. docs/design/raft.md argues what goes beyond them.
`policy.py` chooses when to campaign, to whom to hand over, and which damaged follower to refill.

A node starts as a follower, and changes its role like this:

- Follower or candidate to pre-candidate: its election timer expires. It asks for pre-votes, which change no term.
- Pre-candidate to candidate: it has enough pre-votes, and starts a new term. A node to which the leader hands over
  (`TimeoutNow`) becomes a candidate without a pre-vote.
- Candidate to leader: it has enough votes.
- Any role to follower: it learns of a later term or another leader, or its disk fails. A pre-candidate also gives way
  to a better one. A leader also steps down when it hears no majority, cannot commit, or has been removed.

From the thesis come pre-votes, leadership transfer, reads by read index, learners, and membership changes of one voter
at a time. These extensions are in neither text:

- A node is *recovering*, or *doubted*, if it may have lost entries or a vote, for example because its disk was
  replaced. It counts for no majority until the leader has *refilled* it with entries or a snapshot.
- A cluster's first election needs the vote of every voter. So does an election that relies on a node whose files may
  be an old copy.
- A leader steps down if its followers answer heartbeats but acknowledge no entries.
- A closed connection to the leader starts an election early.

A snapshot is a copy of the leader's files, so "sending files" means sending a snapshot.

The owner makes one call at a time:

1. It reports what happened: `receive`, `tick`, `disconnected`, `set_disk`. On a `writable` leader it appends entries of
   the current term to the log and calls `appended`.
2. It carries out the `duties`.
3. It syncs the log whenever that has staged entries, and calls `synced`.
4. It applies entries up to `commit_index`, and sets `applied`.

The steps may overlap, because the core releases a message only when what it promises is on disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Container, Iterable
from math import inf

from openmessaging.ledger.raft.health import DiskHealth, DiskState
from openmessaging.ledger.raft.log import Log, last_up_to_term
from openmessaging.ledger.raft.membership import Membership
from openmessaging.ledger.raft.messages import (
    REVISION,
    UNKNOWN,
    Append,
    AppendReply,
    Conflict,
    Heartbeat,
    Message,
    PreVote,
    PreVoteReply,
    Recovered,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from openmessaging.ledger.raft.policy import TURN, Policy
from openmessaging.ledger.raft.progress import Flow, Progress
from openmessaging.ledger.raft.state import HEARTBEATS_PER_TIMEOUT, Doubt, Duties, Random, Refused, Role, Settings, Vote

# In election timeouts:
START_DELAY = 2 / HEARTBEATS_PER_TIMEOUT  # before a node's first campaign, so that a running leader is heard first
PRE_VOTE_GRACE = 3 * TURN  # after granting a pre-vote, so that the candidate can win before this node campaigns

# In seconds, because a longer election timeout must not slow commits down:
BUSY = 0.002  # a leader that gets new entries within this time of its last sync is busy
DEFER_LIMIT = 0.01  # between its batches to a follower that it does not need for a majority

REPLAY_ENTRIES = 5_000  # committed and not applied: more than a follower that keeps up has
MAX_HELD_MESSAGES = 256
MAX_MISSED_HEARTBEATS = 2  # of a follower that keeps up: the one that is about to be sent, and one late reply
DEFAULTS = Settings()


class Core:
    """One node's part in Raft.

    Args:
        node: The node's id.
        initial: The membership that holds until the log has one.
        log: The node's log.
        vote: The vote that was saved last, or None on a new or wiped node.
        random: The source of timeouts, and of the numbers that tell fresh replies from old ones.
        now: The time in seconds on a monotonic clock, as in every method.
        settings: The timing and the limits.
        commit_index: An index that is known to be committed, such as that of a snapshot. Default: -1.
    """

    def __init__(
        self,
        node: str,
        initial: Membership,
        log: Log,
        vote: Vote | None,
        random: Random,
        now: float,
        settings: Settings = DEFAULTS,
        commit_index: int = -1,
    ) -> None:
        self.node = node
        self.log = log
        self.settings = settings
        self._initial = initial
        self._random = random
        self._now = self._started_at = now
        self._timeout = settings.election_timeout
        self._health = DiskHealth(log, self._timeout)
        self._policy = Policy(self, self._health)

        vote = vote or Vote(recovering=True)
        self.term = vote.term
        self.voted_for = vote.voted_for
        self._recovery_id = self._nonce() if vote.recovering else 0
        """A random number that identifies this node's current recovery, or 0 if it is not recovering.

        Messages carry it as `recovery`, so that a message about an earlier recovery is not applied to this one.
        """
        self._doubt = vote.doubt
        self._unsaved: Vote | None = None
        """The vote that is not on disk yet. No message is released until it is."""
        self._duties = Duties(None, [], [])

        self.role = Role.FOLLOWER
        self.leader: str | None = None
        self.commit_index = max(commit_index, log.min_index() - 1)
        """The last index known to be committed. It can be ahead of this node's own sync."""
        self.applied = inf
        """The state machine's last index; -inf while it loads. A hint for choosing leaders that any thread may set."""
        self.reluctant = False
        """A similar hint that another node should lead, because this node's clock is wrong or its disk nearly full."""
        self.short_of_space = False
        """A similar hint that this node would soon refuse new messages, so nothing is gained by making it lead."""
        self.arriving = 0
        """The bytes received so far of an incomplete `Append`. Any thread may set it."""
        self.warnings: deque[str] = deque(maxlen=16)
        """Warnings for the operator. The owner removes and logs them."""
        self.membership_index, self.membership = self._membership_at(log.max_index())
        self._round = 0  # the leader's current one; on a follower, the highest seen in this term
        self._deadline = now  # of the next heartbeat on a leader, else of the next campaign

        # As a follower
        self.leader_commit = -1
        """The highest commit index that a leader has named, which may be beyond this node's log."""
        self.contradicted = False
        """A leader lacks an entry that this node knows to be committed. The owner must stop, and keep the log."""
        self._heard_at = -inf
        self._matched = UNKNOWN  # the last index at which the log is known to equal the leader's
        self._acknowledged = UNKNOWN  # the last index that was reported to the leader as synced

        # As a candidate
        self._campaign = 0  # a random number that identifies the current pre-vote
        self._pre_votes: dict[str, int] = {}  # the recovery id of each node that granted one
        self._votes: set[str] = set()  # empty unless this node can still win this term
        self._doubted: dict[str, int] = {}  # the recovery id of each recovering voter in this node's last election
        self._hurry_until = -inf  # until then, a failed campaign is repeated quickly
        self._vouches_for: tuple[int, int] | None = None  # term and index, in place of the last entry's

        # As the leader
        self.progress: dict[str, Progress] = {}
        self.term_start = -1
        """The index of the leader's first entry."""
        self.transferee: str | None = None
        self.confirmed_read = -1
        """The highest confirmed ticket of `read_index` in this term."""
        self._wanted_read = -1
        self._transfer_round = -1
        self._commit_at_heartbeat = -1
        self._busy_until = -inf
        self._deferred: list[str] = []  # the followers that get the newest entries later
        self._deferred_until = inf

        last_term = log.term_at(log.max_index())
        if last_term > self.term:  # the log was synced before the vote, and nothing was sent in between
            self._enter_term(last_term)
        if node not in self.membership.voters:
            self._reset_election_timer()
        elif len(self.membership.voters) > 1:  # the others may be waiting for this node to make a majority
            self._campaign_in_turn(self.membership.voters, START_DELAY)

    @property
    def recovering(self) -> bool:
        """Whether this node may have lost some of its state, and counts for no majority yet."""
        return self._recovery_id != 0

    @property
    def doubt(self) -> Doubt | None:
        """Why this node is `recovering`."""
        return self._doubt if self._recovery_id else None

    @property
    def replaying(self) -> bool:
        """Whether the state machine is so far behind that clients would wait for it if this node led."""
        return self.commit_index - self.applied > REPLAY_ENTRIES

    @property
    def disk(self) -> DiskState:
        """What `set_disk` reported last."""
        return self._health.state

    @property
    def established(self) -> bool:
        """Whether this node leads and has committed an entry of its term, so its commit index is current (paper 8)."""
        return self.role is Role.LEADER and self.commit_index >= self.term_start

    @property
    def writable(self) -> bool:
        """Whether this node leads and is not about to hand over."""
        return self.role is Role.LEADER and self.transferee is None and self.node in self.membership.voters

    @property
    def has_successor(self) -> bool:
        """Whether this node leads, and a healthy voter could take over."""
        return self._policy.successor() is not None

    # Inputs and duties

    def receive(self, sender: str, message: Message, now: float) -> None:
        """Handle a message from another node, which need not be a known member (thesis 4.1)."""
        self._now = now
        if message.term != self.term and not self._reconcile_terms(sender, message):
            return

        match message:
            case AppendReply():
                self._on_append_reply(sender, message)
            case Append():
                self._on_append(sender, message)
            case Heartbeat():
                self._on_heartbeat(sender, message)
            case PreVote():
                self._on_pre_vote(sender, message)
            case PreVoteReply():
                self._on_pre_vote_reply(sender, message)
            case RequestVote():
                self._on_request_vote(sender, message)
            case VoteReply(granted=True) if self._votes:  # also after the timeout: the voter's disk may be slow
                self._count_vote(sender)
            case TimeoutNow() if self._may_campaign() and self._health.ok and not self.recovering:
                self._become_candidate(transfer=True)
            case Recovered() if message.recovery == self._recovery_id:
                self._on_recovered(sender)

    def tick(self, now: float) -> None:
        """Handle the timers that are due. This does nothing before `next_deadline`."""
        self._now = now
        if now >= self._deferred_until:
            self._replicate_to_all()
        if now < self._deadline:
            return

        self._health.check(now)
        if self.role is Role.LEADER:
            self._on_heartbeat_timeout()
        elif self.replaying and now < self._started_at + self._timeout:  # its early campaign waits for its state
            self._deadline = now + TURN * self._timeout
        elif self._may_campaign():
            self._become_pre_candidate()
        else:
            self._become_follower()

    def next_deadline(self) -> float:
        """Return the time at which to call `tick`. Any input can move it."""
        return min(self._deadline, self._deferred_until)

    def appended(self, now: float) -> None:
        """Send the leader's new entries, while it syncs them itself (thesis 10.2.1).

        A busy leader sends them to a majority first. The others get larger batches, which cost both sides less.
        """
        self._now = now
        not_needed = self._beyond_majority() if now < self._busy_until else ()
        self._deferred = [peer for peer in not_needed if now < self.progress[peer].sent_at + DEFER_LIMIT]
        self._deferred_until = now + DEFER_LIMIT if self._deferred else inf
        for peer, progress in self.progress.items():
            self._replicate(peer, progress)

    def synced(self, now: float) -> None:
        """Act on a finished sync of the log."""
        self._now = now
        if self.role is Role.LEADER:
            self._busy_until = now + BUSY
            if self._deferred:  # by then the leader is idle, or one of the majority is late
                self._deferred_until = min(self._deferred_until, self._busy_until)
            self._advance_commit()
            if self.transferee is not None:
                self._continue_transfer(self.transferee)
        elif self.leader is not None and self._acknowledgeable() > self._acknowledged:
            self._reply(self.leader, self._round)

    def vote_saved(self, vote: Vote, now: float) -> None:
        """Report that `Duties.vote` is on disk, which releases the messages that waited for it."""
        self._now = now
        if vote != self._unsaved:
            return

        self._unsaved = None
        if self.role is not Role.LEADER:
            self._reset_election_timer()  # The wait for the disk does not mean that the election has failed.
        if self.role is Role.CANDIDATE:
            self._count_vote(self.node)

    def disconnected(self, peer: str, now: float) -> None:
        """Take a closed connection as a hint that a peer has died. A wrong hint costs only a pre-vote."""
        self._now = now
        if self.role is Role.FOLLOWER and peer == self.leader:
            self.leader = None
            others = [voter for voter in self.membership.voters if voter != peer]
            delay = self._policy.early_campaign_delay(now) if self.node in others else None
            if delay is not None:
                self._campaign_in_turn(others, delay)
                self.tick(now)
        elif peer in self.progress:
            self.progress[peer].keeps_up = False
            if peer == self.transferee:
                self.transferee = None

    def set_disk(self, state: DiskState, now: float) -> None:
        """Report the state of the disk.

        A leader steps down at once if its disk has failed. In any other state but OK, it hands the leadership over.
        """
        self._now = now
        self._health.state = state
        self._health.check(now)
        if state is DiskState.FAILED and self.role is not Role.FOLLOWER:
            self._resign()

    def set_disk_wait(self, seconds: float) -> None:
        """Report how long the oldest pending disk read or write has taken. Any thread may call this."""
        self._health.call_seconds = seconds

    def duties(self) -> Duties:
        """Return and clear what the owner must do after the inputs since the last call."""
        duties = self._duties
        self._duties = Duties(None, [], [])
        if self._must_hold_messages():
            self._duties.messages = duties.messages[-MAX_HELD_MESSAGES:]
            duties.messages = []
        return duties

    # Safety rules. The simulator breaks them one at a time, to show that it would notice.

    def _must_hold_messages(self) -> bool:
        """Term and vote are on disk before anybody hears of them (paper, figure 2)."""
        return self._unsaved is not None

    def _is_stale(self, term: int) -> bool:
        """A message of an earlier term has no effect (paper 5.1)."""
        return term < self.term

    def _vote_is_free(self, candidate: str) -> bool:
        """A node has one vote in a term (paper 5.2)."""
        return self.voted_for in (None, candidate)

    def _last_entry(self) -> tuple[int, int]:
        """Logs are compared by term and index of their last entries, not by the nodes' terms (paper 5.4.1)."""
        index = self.log.max_index()
        return self.log.term_at(index), index

    def _is_up_to_date(self, last_term: int, last_index: int) -> bool:
        """A candidate's log is at least as up to date as its voter's (paper 5.4.1); see also `_give_up`."""
        return (last_term, last_index) >= (self._vouches_for or self._last_entry())

    def _may_vote(self, last_term: int) -> bool:
        """A node that has lost state votes only in a cluster's first election. For a copy, see `_wins_election`."""
        return not self.recovering or last_term == 0 or self._doubt is Doubt.COPIED

    def _has_enough_votes(self, votes: Container[str]) -> bool:
        """An election needs a majority. The first needs every voter, as one alone may hold the entries of term 0."""
        last_term, _ = self._last_entry()
        if last_term == 0:
            return self.membership.has_all(votes)
        return self.membership.has_majority(votes)

    def _wins_election(self, votes: Collection[str], doubted: Container[str]) -> bool:
        """Return whether these votes make this node the leader.

        The nodes in `doubted` may have been restored from an old copy, and have forgotten entries or a vote. After the
        first election, such a node counts as a voter or a candidate only if the vote is unanimous. A unanimous vote
        is safe, because every node that has forgotten nothing has then checked the candidate's log and voted for it.
        """
        last_term, _ = self._last_entry()
        if last_term == 0:
            return self._has_enough_votes(votes)

        trusted_votes = [voter for voter in votes if voter not in doubted]
        if self.node not in doubted and self._has_enough_votes(trusted_votes):
            return True
        return self.membership.has_all(votes)

    def _hears_leader(self) -> bool:
        """A node that hears from a leader helps nobody to depose it (thesis 4.2.3)."""
        return self.role is Role.LEADER or (self.leader is not None and self._now < self._heard_at + self._timeout)

    def _has_quorum(self) -> bool:
        """A leader steps down when it does not hear from a majority (thesis 6.2)."""
        heard = [peer for peer, progress in self.progress.items() if progress.reachable]
        return self.membership.has_majority([self.node, *heard])

    def _can_commit(self) -> bool:
        """A leader also steps down when a majority answers, but will not acknowledge its entries."""
        able = [peer for peer, progress in self.progress.items() if self._will_count(progress) and not progress.stuck]
        return self.membership.has_majority([self.node, *able])

    def _has_forgotten(self, acknowledged: int) -> bool:
        """Within a term, a follower keeps what it has acknowledged."""
        return acknowledged > self.log.max_index()

    def _contradicts(self, index: int, term: int) -> bool:
        """Every leader has the committed entries (paper 5.4), unless a majority has lost them unnoticed."""
        start = self.log.min_index() - 1
        if index < start:
            return term > self.log.term_at(start)
        return index <= self.commit_index and self.log.term_at(index) != term

    def _matches(self, index: int, term: int) -> bool:
        """Two logs with the same term at an index are equal up to it (paper 5.3)."""
        return index <= self.log.max_index() and self.log.term_at(index) == term

    def _last_shared(self, append: Append) -> int:
        """A follower keeps the entries that it already has, so a late message deletes nothing (paper, figure 2)."""
        end = min(append.last_index, self.log.max_index())
        if end == append.prev_index or self.log.term_at(append.prev_index + 1) != append.last_term:
            return append.prev_index
        return last_up_to_term(self.log, append.last_term, end)

    def _acknowledgeable(self) -> int:
        """A follower acknowledges only what matches and is synced."""
        return min(self._matched, self.log.durable_index())

    def _follower_commit(self, leader_commit: int) -> int:
        """A follower commits only entries that it knows to be the leader's (paper, figure 2)."""
        return min(leader_commit, self._matched)

    def _own_match(self) -> int:
        """The leader counts itself only for what it has synced (thesis 10.2.1)."""
        return self.log.durable_index()

    def _counts(self, progress: Progress) -> bool:
        """A recovering node confirms nothing, as it may have forgotten a later term."""
        return not progress.recovery

    def _majority_value(self, values: list[int]) -> int:
        """The highest value that a majority has reached, given one for each voter."""
        values.sort()
        return values[(len(values) - 1) // 2]

    def _may_commit(self, index: int) -> bool:
        """Only an entry of the leader's term is committed by counting replicas (paper 5.4.2)."""
        return index >= self.term_start

    def _confirmed_round(self) -> int:
        """A node was still the leader when a round began if a majority has answered that round (thesis 6.4)."""
        rounds = {peer: progress.round for peer, progress in self.progress.items() if self._counts(progress)}
        rounds[self.node] = self._round
        return self._majority_value([rounds.get(voter, -1) for voter in self.membership.voters])

    def _may_read(self) -> bool:
        """A new leader serves no read before it knows what is committed (thesis 6.4)."""
        return self.established

    def _may_change_membership(self) -> bool:
        """A change waits for the previous one (thesis 4.1), and for a commit in this term.

        Without the latter, changes by two leaders can have majorities that do not overlap.
        """
        return self.established and self.membership_index <= self.commit_index

    def _reload_membership(self) -> None:
        """The last membership in the log holds, committed or not, and a truncation undoes it (thesis 4.1)."""
        self.membership_index, self.membership = self._membership_at(self.log.max_index())

    def _lacks(self, index: int, term: int) -> bool:
        """A snapshot replaces only a log without its last entry, as later ones may be acknowledged (paper 7)."""
        return index > self.commit_index and not self._matches(index, term)

    def _has_recovered(self, peer: str, progress: Progress) -> bool:
        """Whether a node that lost its disk may vote again: it has caught up, and no candidate holds its old vote."""
        since = progress.recovery_round
        if progress.match < progress.recovery_index:
            return False
        if peer not in self.membership.voters:
            return self.membership_index <= self.commit_index and self._confirmed_round() >= since
        return all(other.round >= since for other in self._other_voters()) and not self._majority_forgot()

    def _majority_forgot(self) -> bool:
        """A later leader's majority must include a node that remembers it.

        Recovering nodes that voted for this leader are not counted as forgetful, because they knew of no later leader.
        """
        forgetful = []
        for peer, progress in self.progress.items():
            voted_during_this_recovery = progress.recovery == self._doubted.get(peer)
            if progress.recovery and not voted_during_this_recovery:
                forgetful.append(peer)

        return self.membership.has_majority(forgetful)

    # Terms (paper 5.1)

    def _reconcile_terms(self, sender: str, message: Message) -> bool:
        """Handle a message's term that differs from this node's. Return whether to handle the message itself."""
        if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
            return True

        if self._is_stale(message.term):
            if isinstance(message, Append | Heartbeat):
                self._send(sender, AppendReply(self.term, round=-1))
            return False

        if isinstance(message, RequestVote) and not message.transfer and self._hears_leader():
            return False
        if message.term > self.term:
            self._enter_term(message.term)
            self._become_follower()
        return True

    def _enter_term(self, term: int) -> None:
        self.term = term
        self._round = 0
        self._matched = self._acknowledged = UNKNOWN
        self._hurry_until = -inf
        self._save_vote(None)

    def _save_vote(self, candidate: str | None) -> None:
        self.voted_for = candidate
        self._unsaved = self._duties.vote = Vote(self.term, candidate, self.recovering, self.doubt or Doubt.EMPTY)

    def _become_follower(self) -> None:
        self.role = Role.FOLLOWER
        self.leader = self.transferee = None
        self.progress = {}
        self._votes.clear()
        self._duties.snapshots.clear()
        self._reset_election_timer()

    def _send(self, peer: str, message: Message) -> None:
        self._duties.messages.append((peer, message))

    def _nonce(self) -> int:
        return 1 + int(self._random.random() * 2**53)

    # Elections (paper 5.2, thesis 9.6)

    def _reset_election_timer(self) -> None:
        self._deadline = self._policy.campaign_time(1 + self._random.random(), self._now, self._hurry_until)

    def _campaign_in_turn(self, voters: Iterable[str], delay: float) -> None:
        """Schedule an early election, `delay` election timeouts from now.

        Each voter that ranks before this node adds a `TURN`. For one election timeout, failed attempts repeat quickly.
        """
        turn = sorted(voters, key=self._policy.rank).index(self.node)
        self._deadline = self._now + (delay + turn * TURN) * self._timeout
        self._hurry_until = self._now + self._timeout

    def _may_campaign(self) -> bool:
        if self.disk is DiskState.FAILED or self._unsaved is not None:
            return False

        last_term, _ = self._last_entry()
        if not self._may_vote(last_term):
            return False
        if self.node in self.membership.voters:
            return True

        # Until its removal is committed, a node may be the only one that can win (thesis 4.2.2).
        if self.membership_index <= self.commit_index:
            return False
        _, previous = self._membership_at(self.membership_index - 1)
        return self.node in previous.voters

    def _become_pre_candidate(self) -> None:
        if self.role is not Role.PRE_CANDIDATE or self._now >= self._hurry_until:  # quick repeats may outrun replies
            self._campaign = self._nonce()
            self._pre_votes = {self.node: self._recovery_id}

        self.role = Role.PRE_CANDIDATE
        self.leader = None
        self._reset_election_timer()
        for voter in self.membership.voters:
            if voter != self.node:
                self._request_pre_vote(voter)
        self._count_pre_votes()

    def _request_pre_vote(self, voter: str) -> None:
        last_term, last_index = self._last_entry()
        self._send(voter, PreVote(self.term, last_index, last_term, self._campaign, counts_copies=True))

    def _supports(self, request: PreVote | RequestVote) -> bool:
        """Return whether this node's disk, state and log allow it to vote for a candidate."""
        return (
            self.disk is not DiskState.FAILED
            and self._may_vote(request.last_term)
            and self._is_up_to_date(request.last_term, request.last_index)
        )

    def _on_pre_vote(self, sender: str, request: PreVote) -> None:
        granted = request.term >= self.term and not self._hears_leader() and self._supports(request)

        # A candidate of release 0.2.0 does not set `counts_copies`, and would count a copy's vote like any other.
        is_first_election = request.last_term == 0
        if self.doubt is Doubt.COPIED and not is_first_election and not request.counts_copies:
            granted = False
        self._send(sender, PreVoteReply(self.term, granted, request.campaign, self._recovery_id))

        their_last_entry = (request.last_term, request.last_index)
        own_last_entry = self._last_entry()
        if granted:
            # Two candidates at once would split the vote, so the worse one gives way.
            rank = self._policy.rank
            has_better_log = their_last_entry > own_last_entry
            if self.role is Role.PRE_CANDIDATE and (has_better_log or rank(sender) < rank(self.node)):
                self._become_follower()
            self._deadline = max(self._deadline, self._now + PRE_VOTE_GRACE * self._timeout)
        elif self.role is Role.PRE_CANDIDATE and their_last_entry < own_last_entry and sender not in self._pre_votes:
            self._request_pre_vote(sender)  # it may have been down when this campaign began

    def _on_pre_vote_reply(self, sender: str, reply: PreVoteReply) -> None:
        if self.role is Role.PRE_CANDIDATE and reply.granted and reply.campaign == self._campaign:
            self._pre_votes[sender] = reply.recovery
            self._count_pre_votes()

    def _count_pre_votes(self) -> None:
        doubted = {voter: recovery for voter, recovery in self._pre_votes.items() if recovery}
        if self._wins_election(self._pre_votes, doubted):
            self._become_candidate(doubted)

    def _become_candidate(self, doubted: dict[str, int] | None = None, *, transfer: bool = False) -> None:
        self.role = Role.CANDIDATE
        self.leader = None
        self._doubted = doubted or {}
        last_term, last_index = self._last_entry()
        if last_term == 0:  # every voter has said that the cluster is new
            self._recovery_id = 0

        self._enter_term(self.term + 1)
        self._save_vote(self.node)
        self._reset_election_timer()
        for voter in self.membership.voters:
            if voter != self.node:
                self._send(voter, RequestVote(self.term, last_index, last_term, transfer, self._doubted.get(voter, 0)))
        self._votes.clear()

    def _on_request_vote(self, sender: str, request: RequestVote) -> None:
        # A recovering node must not take a request from before it was wiped for proof that the cluster is new.
        is_fresh = not self.recovering or request.recovery == self._recovery_id
        granted = is_fresh and self._vote_is_free(sender) and self._supports(request)
        if granted and self.voted_for != sender:
            if request.last_term == 0:
                self._recovery_id = 0
            self._save_vote(sender)
            self._become_follower()
        self._send(sender, VoteReply(self.term, granted))

    def _count_vote(self, voter: str) -> None:
        self._votes.add(voter)
        if self._wins_election(self._votes, self._doubted):
            self._become_leader()

    def _become_leader(self) -> None:
        self.role = Role.LEADER
        self.leader = self.node
        self._vouches_for = None

        if not self.membership.has_all(self._votes):
            self._doubted = {}
        if self.recovering:  # no voter has a better log
            self._recovery_id = 0
            self._save_vote(self.node)

        self._votes.clear()
        self.term_start = self._commit_at_heartbeat = self.log.max_index() + 1
        self.confirmed_read = self._wanted_read = -1
        self._policy.transfer_deadline = -inf
        self._deadline = self._now + self._timeout / self.settings.heartbeats

        # The first entry of a new cluster is its membership. Any later term starts with an empty entry.
        is_new_cluster = self.membership_index < 0
        if not self._append_control(self.membership if is_new_cluster else None):
            self._become_follower()

    # Replication: the follower (paper 5.3)

    def _follow(self, leader: str, leader_round: int, leader_commit: int) -> None:
        """Record that a leader was heard, and postpone the next campaign."""
        if self.leader != leader:
            self._hurry_until = -inf
            self._vouches_for = None
            self.arriving = 0
            self._become_follower()
            self.leader = leader

        self._reset_election_timer()
        self._heard_at = self._now
        if leader_round > self._round:
            self._round = leader_round
        if leader_commit > self.leader_commit:
            self.leader_commit = leader_commit

    def _on_heartbeat(self, sender: str, heartbeat: Heartbeat) -> None:
        self._follow(sender, heartbeat.round, heartbeat.commit_index)
        self._health.check(self._now)
        if not self._recovery_id and self._has_forgotten(heartbeat.acknowledged):
            self._start_own_recovery(sender, heartbeat.acknowledged)
        self.commit_index = max(self.commit_index, self._follower_commit(heartbeat.commit_index))
        self._reply(sender, self._round)

    def _on_append(self, sender: str, append: Append) -> None:
        self._follow(sender, append.round, append.commit_index)
        log = self.log
        start = log.min_index() - 1
        if append.prev_index < self.commit_index and self._contradicts_append(append):
            self.contradicted = True
            return

        if append.prev_index < start:  # what is committed matches every later leader
            self._matched = max(self._matched, self.commit_index)
        elif self._matches(append.prev_index, append.prev_term):
            self._matched = max(self._matched, self._store(append))
        elif self._contradicts(append.prev_index, append.prev_term):
            self.contradicted = True
            return
        else:
            # The logs differ here. Tell the leader the last index at which they may still match.
            search_end = min(append.prev_index - 1, log.max_index())
            index = max(start, last_up_to_term(log, append.prev_term, search_end))
            self._reply(sender, append.round, Conflict(index, log.term_at(index)))
            return

        self.commit_index = max(self.commit_index, self._follower_commit(append.commit_index))
        if not append.payload or self._acknowledgeable() == self._matched:  # otherwise `synced` replies
            self._reply(sender, self._round)

    def _contradicts_append(self, append: Append) -> bool:
        """Return whether an append that begins among the committed entries differs from them."""
        if self._contradicts(append.prev_index, append.prev_term):
            return True
        if not append.payload:
            return False

        # All entries of an append have the same term, so it is enough to check both ends.
        first = append.prev_index + 1
        last = min(append.last_index, self.commit_index)
        return self._contradicts(first, append.last_term) or self._contradicts(last, append.last_term)

    def _store(self, append: Append) -> int:
        """Stage the entries that the log lacks, in place of conflicting ones; return the last matching index."""
        log = self.log
        shared = self._last_shared(append)
        if shared == append.last_index or self._health.state is DiskState.FAILED:
            return shared

        assert shared >= self.commit_index, "the leader contradicts a committed entry"
        if shared == log.max_index() or log.truncate_after(shared):
            log.append_batch(append.payload, shared + 1)
            shared = log.max_index()  # a full disk may have taken only some

        self._reload_membership()
        return shared

    def _reply(self, leader: str, answered_round: int, conflict: Conflict | None = None) -> None:
        synced = self._acknowledged = self._acknowledgeable()
        health = self._health
        log = self.log
        is_syncing = log.durable_index() < log.max_index() or health.call_seconds > 0

        reply = AppendReply(
            term=self.term,
            round=answered_round,
            matched=self._matched,
            synced=synced,
            conflict=conflict,
            disk_ok=health.ok,
            ready=health.stable and not self._policy.hesitates(self._now),
            recovery=self._recovery_id,
            arriving=self.arriving,
            syncing=is_syncing,
            damaged=health.state is DiskState.DAMAGED,
            revision=REVISION,
        )
        self._send(leader, reply)

    # Replication: the leader (paper 5.3, thesis 10.2.2)
    #
    # The leader tracks these indexes of each follower:
    #
    #   progress.next      The first entry that has not been sent: the paper's nextIndex.
    #   progress.received  The last matching entry, on disk or not. The follower reports it as `reply.matched`.
    #   progress.match     The last matching entry on disk: the paper's matchIndex. It is reported as `reply.synced`.
    #   progress.promised  The highest `match` so far. A follower that has less than this has lost entries.

    def _on_heartbeat_timeout(self) -> None:
        """Do the leader's periodic work: check that it can still lead, then send heartbeats and probes."""
        self._deadline = self._now + self._timeout / self.settings.heartbeats
        for progress in self.progress.values():
            progress.count_heartbeat(self.log.max_index())
            is_responsive = progress.missed <= MAX_MISSED_HEARTBEATS
            progress.keeps_up = is_responsive and progress.match >= self._commit_at_heartbeat

        self._commit_at_heartbeat = max(self.commit_index, self.term_start)
        if not self._has_quorum():
            self._become_follower()
            return
        if not self._can_commit():
            self._give_up()
            return

        self._send_heartbeats()
        for peer, progress in self.progress.items():
            if progress.state is not Flow.SNAPSHOT and progress.received < progress.next - 1:
                self._send_probe(peer, progress)  # it is rejected if a batch was lost

        self._review_members()
        self._follow_policy()

    def _follow_policy(self) -> None:
        """Start the leadership transfer and the refills that the policy asks for."""
        if self._now >= self._policy.transfer_deadline:
            self.transferee = None
        if successor := self._policy.better_leader(self._now):
            self._begin_transfer(successor)
        for peer in self._policy.take_refills(self._now):
            self.progress[peer].state = Flow.SNAPSHOT
            self._duties.snapshots.append(peer)

    def _send_heartbeats(self) -> None:
        self._round += 1
        for peer, progress in self.progress.items():
            self._send(peer, Heartbeat(self.term, self._round, self.commit_index, progress.promised))

    def _send_probe(self, peer: str, progress: Progress) -> None:
        """Send an append without entries, to find out where a follower's log matches."""
        index = max(progress.next, self.log.min_index()) - 1
        term = self.log.term_at(index)

        # The range of entries is empty, so it ends at the entry that precedes it.
        probe = Append(
            self.term,
            self._round,
            self.commit_index,
            prev_index=index,
            prev_term=term,
            last_index=index,
            last_term=term,
        )
        self._send(peer, probe)

    def _beyond_majority(self) -> list[str]:
        """Return the in-sync followers that a commit does not need: the leader and those further ahead are a quorum."""
        voters = self.membership.voters
        in_sync = [peer for peer in voters if self.caught_up(peer)]
        in_sync.sort(key=lambda peer: -self.progress[peer].match)
        return in_sync[len(voters) // 2 :]

    def _replicate_to_all(self) -> None:
        self._deferred = []
        self._deferred_until = inf
        for peer, progress in self.progress.items():
            self._replicate(peer, progress)

    def _replicate(self, peer: str, progress: Progress) -> None:
        """Send a follower the entries that it lacks, as far as flow control allows. Each batch has one term."""
        if peer in self._deferred:
            return

        log = self.log
        end = log.max_index()
        while progress.next <= end and progress.has_room():
            first = progress.next
            if first < log.min_index():
                self._rewind(progress, first)
                return

            if first > self.term_start:
                prev_term = term = self.term
                last = end
            else:
                prev_term = log.term_at(first - 1)
                term = log.term_at(first)
                last = last_up_to_term(log, term, end)

            batch = log.read_batch(first, last, self.settings.batch_bytes)
            if batch is None:
                return

            last, payload = batch
            progress.sent(last, len(payload), self._now)
            append = Append(self.term, self._round, self.commit_index, first - 1, prev_term, last, term, payload)
            self._send(peer, append)

    def _rewind(self, progress: Progress, next_index: int) -> None:
        """Probe a follower from an index, in a new round, so that replies to earlier appends are ignored."""
        self._round += 1
        progress.probe(next_index, self._round)

    def _on_append_reply(self, sender: str, reply: AppendReply) -> None:
        progress = self.progress.get(sender)
        if progress is None or reply.round < progress.first_round:
            return

        progress.answered(reply)
        if reply.recovery != progress.recovery:
            progress.recovery = reply.recovery
            if reply.recovery:
                self._start_peer_recovery(sender, progress)
                return

        if reply.round > progress.round:
            progress.round = reply.round

        if progress.state is not Flow.SNAPSHOT:
            if reply.conflict is None:
                self._on_accepted(sender, progress, reply)
            else:
                self._on_rejected(sender, progress, reply.conflict)

        if progress.recovery and self._has_recovered(sender, progress):
            self._send(sender, Recovered(self.term, progress.recovery))
        if progress.match > self.commit_index:
            self._advance_commit()
        if self.transferee is not None:
            self._continue_transfer(self.transferee)
        if self._wanted_read > self.confirmed_read:
            self._confirm_reads()

    def _on_accepted(self, peer: str, progress: Progress, reply: AppendReply) -> None:
        progress.received = reply.matched
        if reply.synced > progress.match:
            progress.acknowledged(reply.synced)
        if reply.matched >= progress.next - 1:
            progress.next = reply.matched + 1
            if progress.state is Flow.PROBE:
                self._resume(peer, progress)
        self._replicate(peer, progress)

    def _on_rejected(self, peer: str, progress: Progress, conflict: Conflict) -> None:
        index = last_up_to_term(self.log, conflict.term, min(conflict.index, self.log.max_index()))
        self._rewind(progress, index + 1)
        if index < progress.promised:  # the next heartbeat tells it, before it is refilled
            self._send(peer, Heartbeat(self.term, self._round, self.commit_index, progress.promised))
        if progress.next < self.log.min_index():
            self._resume(peer, progress)
        elif progress.disk_ok and index >= progress.promised:  # a bad disk may refuse the same entries again
            self._send_probe(peer, progress)

    def _resume(self, peer: str, progress: Progress) -> None:
        """End probing, with entries or with a snapshot."""
        entries_are_gone = progress.next < self.log.min_index()
        if entries_are_gone:
            # A snapshot also cures a full or damaged disk. Only a stalled disk could not take it.
            disk_is_stalled = not progress.disk_ok and progress.syncing
            needs_snapshot = not disk_is_stalled
        else:
            may_take_snapshot = progress.disk_ok and not progress.after_snapshot
            needs_snapshot = may_take_snapshot and self.log.prefers_snapshot(progress.next)

        if needs_snapshot:
            progress.state = Flow.SNAPSHOT
            self._duties.snapshots.append(peer)
        elif not entries_are_gone:
            progress.state = Flow.REPLICATE
            progress.after_snapshot = False

    def _advance_commit(self) -> None:
        """Raise the commit index to the highest index that a majority has synced."""
        matches = []
        for voter in self.membership.voters:
            if voter == self.node:
                matches.append(self._own_match())
            else:
                progress = self.progress[voter]
                matches.append(progress.match if self._counts(progress) else -1)

        index = self._majority_value(matches)
        if index > self.commit_index and self._may_commit(index):
            self.commit_index = index  # followers learn it from the next batch or heartbeat
            if self._wanted_read > self.confirmed_read:
                self._confirm_reads()
            if self.node not in self.membership.voters and index >= self.membership_index:
                self._resign()

    # Reads (thesis 6.4)

    def read_index(self, now: float) -> int:
        """Start a read and return its ticket. Raises `Refused` unless this node leads.

        Once `confirmed_read` reaches the ticket in the same term, the state at `commit_index` is linearizable.
        """
        self._require_leader(now)
        is_idle = self._wanted_read <= self.confirmed_read
        ticket = self._wanted_read = self._round + 1
        if is_idle:  # otherwise it shares the next round with all reads that arrive until then
            self._send_heartbeats()
        self._confirm_reads()
        return ticket

    def _confirm_reads(self) -> None:
        while self._may_read():
            confirmed = self._confirmed_round()
            if confirmed <= self.confirmed_read:
                return

            self.confirmed_read = confirmed
            if self._wanted_read > self._round:
                self._send_heartbeats()

    def _require_leader(self, now: float) -> None:
        self._now = now
        if self.role is not Role.LEADER:
            raise Refused(f"node {self.node!r} is not the leader", "Ask the leader.")

    # Leadership transfer (thesis 3.10)

    def transfer(self, node: str | None, now: float) -> None:
        """Start to hand leadership to a voter, or with None to the best one. Raises `Refused`.

        `transferee` is set until this node is deposed, or gives up after two election timeouts.
        """
        self._require_leader(now)
        node = node or self._policy.successor()
        if node is None:
            raise Refused("no other voter can lead", "Check the other nodes.", len(self.membership.voters) > 1)
        if node not in self.membership.voters:
            raise Refused(f"node {node!r} is not a voter", f"Choose one of {', '.join(self.membership.voters)}.")
        if node == (self.transferee or self.node):
            return
        if self.transferee is not None:
            raise Refused(f"leadership is being transferred to {self.transferee!r}", "Try again.", temporary=True)
        if not self.progress[node].healthy or self.progress[node].state is Flow.SNAPSHOT:
            reason = f"node {node!r} does not answer, is being refilled or cannot write"
            raise Refused(reason, "Check that node, or choose another.", temporary=True)
        self._begin_transfer(node)

    def give_way(self, now: float) -> bool:
        """Start a transfer now if a voter is ready for it, and none has just failed. Returns whether it has begun."""
        self._now = now
        successor = self._policy.ready_successor(now)
        if successor is None:
            return False
        self._begin_transfer(successor)
        return True

    def _begin_transfer(self, node: str) -> None:
        self.transferee = node
        self._transfer_round = -1
        self._policy.transfer_begun(self._now)
        self._replicate_to_all()
        self._continue_transfer(node)

    def _continue_transfer(self, node: str) -> None:
        """Tell the transferee to campaign, once it has the whole log."""
        # Waiting for the commit as well spares the last writers an unknown outcome.
        last = self.log.max_index()
        ready = self.progress[node].match == last and (self.commit_index == last or not self._health.ok)
        if ready and self._transfer_round < self._round:  # once per heartbeat, in case it is lost
            self._transfer_round = self._round
            self._send(node, TimeoutNow(self.term))

    def _resign(self) -> None:
        """Step down now, and spare the others the election timeout."""
        successor = self._policy.successor(can_catch_up=False)
        if successor is not None:
            self._send(successor, TimeoutNow(self.term))
        self._become_follower()

    def _give_up(self) -> None:
        """Step down because nothing can be committed, and let the others try before this node does again."""
        stuck = sorted(peer for peer, progress in self.progress.items() if progress.reachable and progress.stuck)
        if not stuck:
            self.warnings.append("steps down: too few nodes answer for a majority, since recovering nodes do not count")
            self._become_follower()
            return
        self.warnings.append(
            f"steps down: heartbeats are answered by {', '.join(stuck)}, but entries are not acknowledged. "
            "Check their disks, and whether the network passes large packets (MTU)"
        )
        self._policy.probation.begin(self._now)

        # Nobody else can commit entries of this term by counting this node, so it need not insist on them in a vote.
        # If it did, a follower that they never reached could not win without a third node.
        index = max(self.commit_index, self.term_start - 1)
        self._vouches_for = self.log.term_at(index), index
        self._resign()

    # Membership (thesis 4)

    @property
    def can_change_membership(self) -> bool:
        """Whether this node leads and no earlier change or transfer is in the way."""
        return self.writable and self._may_change_membership()

    def caught_up(self, node: str) -> bool:
        """Return whether a follower is healthy and at most a heartbeat behind (thesis 4.2.1)."""
        progress = self.progress.get(node)
        return progress is not None and progress.healthy and progress.keeps_up

    def change_membership(self, new: Membership, now: float) -> int:
        """Append a membership that differs by at most one voter, and return its index. Raises `Refused`."""
        self._require_leader(now)
        if not self.can_change_membership:
            raise Refused("a change of members or of the leader is in progress", "Try again.", temporary=True)
        if not new.voters:
            raise Refused("the last voter cannot be removed", "Add another node first.")
        if len(set(new.voters) ^ set(self.membership.voters)) > 1:
            raise Refused("more than one voter would change", "Add or remove one node at a time.")

        working = [self.node, *(peer for peer, progress in self.progress.items() if progress.healthy)]
        if not new.has_majority(working):
            reason = f"no majority of {', '.join(new.voters)} is working, so the cluster would stop"
            raise Refused(reason, "Start or remove the failed nodes first.", temporary=True)
        if not self._append_control(new):
            raise Refused(f"node {self.node!r} cannot write its log", "Check its disk.")
        return self.membership_index

    def _membership_at(self, index: int) -> tuple[int, Membership]:
        """Return the membership that holds at an index, with the index of its entry, or -1 for the initial one."""
        return self.log.membership_at(index) or (-1, self._initial)

    def _append_control(self, membership: Membership | None) -> bool:
        """Append and send a new membership, or with None an empty entry. Return False if the log refuses it."""
        if not self.log.append_control(self.term, membership):
            return False

        previous_nodes = self.membership.nodes
        self._reload_membership()
        self._round += 1
        for peer in self.membership.nodes:
            if peer != self.node and (peer not in self.progress or peer not in previous_nodes):
                self.progress[peer] = Progress(self.log.max_index(), self._round, self.settings)

        self._replicate_to_all()
        return True

    def _review_members(self) -> None:
        """Forget removed nodes once they have been told or are gone, and promote a learner that has caught up."""
        if not self.can_change_membership:
            return

        for peer, progress in list(self.progress.items()):
            was_removed = peer not in self.membership.nodes
            if was_removed and (progress.match >= self.membership_index or not progress.healthy):
                del self.progress[peer]

        learner = next(filter(self.caught_up, self.membership.learners), None)
        if learner:
            self._append_control(self.membership.with_voter(learner))

    # Snapshots (paper 7)

    def snapshot_ended(self, peer: str, now: float) -> None:
        """Go on after a transfer from `Duties.snapshots`. The next heartbeat finds out whether it succeeded."""
        self._now = now
        progress = self.progress.get(peer)
        if progress is not None and progress.state is Flow.SNAPSHOT:
            progress.after_snapshot = True
            progress.refilling = False
            self._rewind(progress, self.log.max_index() + 1)

    def accepts_snapshot(self, sender: str, term: int, last_index: int, last_term: int, now: float) -> bool:
        """Return whether a leader's files, which end with the given entry, may replace the log right now."""
        self._now = now
        repairs_damage = self.disk is DiskState.DAMAGED and last_index >= self.log.max_index()
        return term == self.term and sender == self.leader and (repairs_damage or self._lacks(last_index, last_term))

    def snapshot_installed(self, commit_index: int, now: float) -> None:
        """Go on with a log that was replaced by synced files, committed up to an index."""
        self._now = now
        self.commit_index = max(self.commit_index, commit_index, self.log.min_index() - 1)
        self._matched = self.commit_index
        self._reload_membership()

    def can_spare(self, peer: str) -> bool:
        """Return whether the leader and its healthy followers are a majority without this peer."""
        healthy = [other for other, progress in self.progress.items() if progress.healthy and other != peer]
        return self.membership.has_majority([self.node, *healthy])

    # Nodes that lost their state

    def _other_voters(self) -> list[Progress]:
        return [self.progress[voter] for voter in self.membership.voters if voter != self.node]

    def _will_count(self, progress: Progress) -> bool:
        """Whether a follower answers, and counts now or once it has caught up."""
        if not progress.recovery:
            return progress.reachable
        return all(other.reachable for other in self._other_voters()) and not self._majority_forgot()

    def _start_own_recovery(self, leader: str, acknowledged: int) -> None:
        """Stop voting, because this node's log lacks entries that it had acknowledged."""
        self.warnings.append(
            f"has lost entries: it had acknowledged {acknowledged} to node {leader}, but its log ends at "
            f"{self.log.max_index()}. It does not vote until it is refilled"
        )
        self._recovery_id = self._nonce()
        self._doubt = Doubt.OLDER
        self._save_vote(self.voted_for)

    def _start_peer_recovery(self, peer: str, progress: Progress) -> None:
        """Forget the progress of a follower that reports that it has lost state."""
        if progress.promised >= 0:
            self.warnings.append(
                f"no longer counts on node {peer}, which had acknowledged entry {progress.promised}: it was emptied, "
                "damaged or put back from a copy. It votes again once it is refilled"
            )

        sending_snapshot = progress.state is Flow.SNAPSHOT
        self._rewind(progress, self.log.max_index() + 1)
        progress.forget()
        progress.recovery_index = self.log.max_index()
        progress.recovery_round = self._round
        if sending_snapshot:  # the owner has yet to report the end of that transfer
            progress.state = Flow.SNAPSHOT
        else:
            self._send_probe(peer, progress)

    def _on_recovered(self, leader: str) -> None:
        self._recovery_id = 0
        self._save_vote(leader)  # it may have voted in this term before
        self._reply(leader, self._round)
