"""The messages between nodes. The connection tells who sent one.

A message is encoded as an array. A later version may add fields with defaults at the end, which older nodes skip.
"""

from __future__ import annotations

import msgspec

UNKNOWN = -2
"""In place of an index, where -1 would mean the empty log."""
REVISION = 2
"""Goes up with each release that reads entries which the one before it cannot."""


class _Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    term: int


class PreVote(_Message, frozen=True, tag=1):
    """The question whether the receiver would vote in the term after `term`. It changes no term (thesis 9.6)."""

    last_index: int
    last_term: int
    campaign: int = 0
    """A random number that the reply repeats."""
    counts_copies: bool = False
    """The sender counts the vote of a node with `Doubt.COPIED` only together with those of all other voters."""


class PreVoteReply(_Message, frozen=True, tag=2):
    """The answer to `PreVote`."""

    granted: bool
    campaign: int = 0
    recovery: int = 0
    """As in `AppendReply`."""


class RequestVote(_Message, frozen=True, tag=3):
    """A candidate's request for a vote (paper 5.2)."""

    last_index: int
    last_term: int
    transfer: bool = False
    """The leader asked for this election, so its followers may vote."""
    recovery: int = 0
    """Repeats the receiver's `PreVoteReply.recovery`."""


class VoteReply(_Message, frozen=True, tag=4):
    """The answer to `RequestVote`."""

    granted: bool


class Append(_Message, frozen=True, tag=5):
    """The entries after `prev_index` up to `last_index`, all of `last_term` (AppendEntries, paper 5.3).

    Without entries it only checks that the logs match.
    """

    round: int
    """A counter of the leader. A reply repeats it, which proves that it was sent after the round began."""
    commit_index: int
    prev_index: int
    prev_term: int
    last_index: int
    last_term: int
    payload: bytes = b""


class Heartbeat(_Message, frozen=True, tag=6):
    """The leader's sign of life. It names no entry, so it may overtake a large `Append`."""

    round: int
    commit_index: int
    acknowledged: int = -1
    """The highest index that the receiver has acknowledged in this term, so that it notices if it has lost that."""


class Conflict(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The follower's last entry that may still match the leader's log."""

    index: int
    term: int


class AppendReply(_Message, frozen=True, tag=7):
    """A follower's state, sent after a sync and in answer to `Heartbeat` and to an `Append` that needs no sync."""

    round: int
    matched: int = UNKNOWN
    """The last index known to match the leader's log."""
    synced: int = UNKNOWN
    """The last such index on disk: the acknowledgement."""
    conflict: Conflict | None = None
    """Set when an `Append` was rejected."""
    disk_ok: bool = True
    ready: bool = True
    """It would be a good leader: its disk has had no recent fault, and its state machine keeps up."""
    recovery: int = 0
    """0, or a random number that identifies this run of a node that may have lost some of its state."""
    arriving: int | None = None
    """Bytes that have arrived of an `Append` that is not whole yet; None from a release that does not tell."""
    syncing: bool = False
    """It is waiting for its disk."""
    damaged: bool = False
    """It cannot read a committed entry, and asks for the leader's files."""
    revision: int = 0
    """Its release's `REVISION`; 0 before 0.5.0."""


class TimeoutNow(_Message, frozen=True, tag=8):
    """The leader's request to start an election at once (thesis 3.10)."""


class Recovered(_Message, frozen=True, tag=9):
    """The leader's permission to vote again, for a node that may have lost some of its state."""

    recovery: int


Message = PreVote | PreVoteReply | RequestVote | VoteReply | Append | Heartbeat | AppendReply | TimeoutNow | Recovered
