"""The values that the core and its owner exchange."""

from __future__ import annotations

from enum import StrEnum
from typing import Protocol

import msgspec

from openmessaging.ledger.raft.messages import Message

HEARTBEATS_PER_TIMEOUT = 6


class Random(Protocol):
    """A source of randomness, such as `random.Random`. It must not repeat itself after a restart."""

    def random(self) -> float:
        """A number from 0 up to 1."""


class Role(StrEnum):
    """What a node does in its term. Learners are followers."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Doubt(StrEnum):
    """Why a node may have forgotten votes or entries."""

    EMPTY = "empty"
    """It started without its state."""
    SHORTER = "shorter"
    """Its log ends before an entry that it had synced."""
    OLDER = "older"
    """It has lost a term that it had saved, or its leader remembers an acknowledgement that it does not."""
    COPIED = "copied"
    """Nothing is known to be lost, but its files may be an old copy. It votes in an election that all voters join."""


class Settings(msgspec.Struct, frozen=True):
    """Timing and limits. Safety depends on none of them."""

    election_timeout: float = 0.6
    """A follower campaigns after one to two times as many seconds without a leader."""
    preferred: tuple[str, ...] = ()
    """The nodes that should lead when they can."""
    batch_bytes: int = 1 << 20
    """The most in one message, unless a single entry is larger."""
    inflight_bytes: int = 8 << 20
    """Sending to a follower pauses when this much, or `inflight_batches`, is unacknowledged."""
    inflight_batches: int = 64
    heartbeats: int = HEARTBEATS_PER_TIMEOUT
    """In one election timeout."""


class Vote(msgspec.Struct, frozen=True):
    """What a node keeps on disk besides its log."""

    term: int = 0
    voted_for: str | None = None
    recovering: bool = False
    """The node may have forgotten votes or entries, so it counts for no majority."""
    doubt: Doubt = Doubt.EMPTY
    """Why, while it is `recovering`."""


class Duties(msgspec.Struct, gc=False):
    """What the owner has to do, in any order."""

    vote: Vote | None
    """To be written and synced, after any earlier one; then call `Core.vote_saved`."""
    messages: list[tuple[str, Message]]
    """To be sent, each with its receiver. They may be lost, repeated or reordered."""
    snapshots: list[str]
    """The followers to send a snapshot to; then call `Core.snapshot_ended`, also after a failure."""


class Refused(Exception):
    """A request that the core did not start. If it is `temporary`, the same request may succeed shortly."""

    def __init__(self, reason: str, next_step: str, temporary: bool = False) -> None:
        super().__init__(reason, next_step)
        self.reason = reason
        self.next_step = next_step
        self.temporary = temporary
