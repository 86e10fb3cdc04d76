"""What a leader knows about one follower, and how much it may send to it."""

from __future__ import annotations

from collections import deque
from enum import StrEnum
from math import inf

from openmessaging.ledger.raft.messages import UNKNOWN, AppendReply
from openmessaging.ledger.raft.state import Settings

# In election timeouts, after which a commit is no longer expected of a follower:
STARVED_AFTER = 5  # nothing of what it is sent arrives
STALLED_AFTER = 50  # it syncs or installs, which another leader could not speed up


class Flow(StrEnum):
    """What the leader sends to a follower, besides heartbeats."""

    PROBE = "probe"
    """Empty appends, to find where the logs match."""
    REPLICATE = "replicate"
    """Batches, without waiting for each reply."""
    SNAPSHOT = "snapshot"
    """Nothing, while the owner sends files."""


class Progress:
    """A follower as its leader sees it, for one term."""

    def __init__(self, next_index: int, current_round: int, settings: Settings) -> None:
        self.state = Flow.REPLICATE
        self.match = -1
        """The last index that it has acknowledged."""
        self.promised = -1
        """The highest `match` so far, which a rejection does not lower. Only a follower that lost entries has less."""
        self.next = next_index
        """The first index that has not been sent."""
        self.received = UNKNOWN
        """The last matching index in its latest reply, synced or not."""
        self.round = -1
        """The highest round that it has answered."""
        self.first_round = current_round
        """Replies to earlier rounds are out of date."""
        self.missed = 0
        """Heartbeats since its last reply. Unlike seconds, they do not pass while the leader itself is paused."""
        self.keeps_up = False
        """At the last heartbeat it had everything that was committed at the one before."""
        self.sent_at = -inf
        """When the leader last sent it a batch."""
        self.disk_ok = True
        self.syncing = False
        self.ready = True
        self.damaged = False
        self.outdated = False
        """Its last reply was that of a release which reads no entries of format 2."""
        self.revision: int | None = None
        """Its `AppendReply.revision`; None until it answers."""
        self.refilling = False
        """It gets a snapshot because it is damaged, not because it needs one to go on."""
        self.next_refill = -inf
        self.after_snapshot = False
        """It was just sent a snapshot, so another would not be faster than the log."""
        self.recovery = 0
        """Its `AppendReply.recovery`."""
        self.recovery_index = -1
        """The leader's last index when it learned of that recovery."""
        self.recovery_round = 0
        """The round that the leader began then."""
        self._settings = settings
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0
        self._nearest = (UNKNOWN, 0)  # the most that it has received: an index, and bytes after that
        self._excused = True  # it waits for its disk, or does not tell what it waits for
        self._stalled = self._starved = 0  # heartbeats

    @property
    def reachable(self) -> bool:
        """Whether it has been silent for no more than an election timeout."""
        return self.missed <= self._settings.heartbeats

    @property
    def recovering(self) -> bool:
        """Whether it may have lost some of its state, and counts for no majority yet."""
        return self.recovery != 0

    @property
    def healthy(self) -> bool:
        """Whether the follower is reachable, has a working disk and is not recovering."""
        return self.round >= 0 and self.reachable and self.disk_ok and not self.recovery

    @property
    def stuck(self) -> bool:
        """Whether it lacks entries, and has come no nearer to having them for too long."""
        heartbeats = self._settings.heartbeats
        return self._starved > STARVED_AFTER * heartbeats or self._stalled > STALLED_AFTER * heartbeats

    def answered(self, reply: AppendReply) -> None:
        """Note the state that it reports."""
        self.missed = 0
        self.disk_ok, self.ready, self.damaged = reply.disk_ok, reply.ready, reply.damaged
        self.outdated = reply.arriving is None
        self.revision = reply.revision
        self.syncing = reply.syncing
        self._excused = reply.syncing or self.outdated
        # Only a new maximum counts: on a link that drops large packets, each new connection delivers a few bytes.
        if (nearest := (reply.matched, reply.arriving or 0)) > self._nearest:
            self._nearest = nearest
            self._stalled = self._starved = 0

    def count_heartbeat(self, last_index: int) -> None:
        """Let the time between two heartbeats pass, for a leader whose log ends at an index."""
        self.missed += 1
        lacks = self.match < last_index
        in_transit = self.state is Flow.PROBE or (self.state is Flow.REPLICATE and self.received < self.next - 1)
        self._stalled = self._stalled + 1 if lacks else 0
        self._starved = self._starved + 1 if lacks and in_transit and not self._excused else 0

    def received_files(self) -> None:
        """Note that more of a snapshot has arrived."""
        self._stalled = 0

    def forget(self) -> None:
        """Drop what it has acknowledged, since it may have lost that."""
        self.match = self.promised = -1
        self.keeps_up = False
        self._nearest = (UNKNOWN, 0)
        self._stalled = self._starved = 0

    def has_room(self) -> bool:
        """Whether another batch may be sent. One at a time is enough to find out that a bad disk works again."""
        return (
            self.state is Flow.REPLICATE
            and len(self._inflight) < (self._settings.inflight_batches if self.disk_ok else 1)
            and self._inflight_bytes < self._settings.inflight_bytes
        )

    def sent(self, last_index: int, size_bytes: int, now: float) -> None:
        """Count a batch as in flight."""
        self.sent_at = now
        self.next = last_index + 1
        self._inflight.append((last_index, size_bytes))
        self._inflight_bytes += size_bytes

    def acknowledged(self, index: int) -> None:
        """Advance `match` and make room for further batches."""
        self.match = index
        if index > self.promised:
            self.promised = index
            self._stalled = self._starved = 0
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            self._inflight_bytes -= inflight.popleft()[1]

    def probe(self, next_index: int, new_round: int) -> None:
        """Give up the batches in flight and their replies, and look for a match before an index."""
        self.state = Flow.PROBE
        self.next = next_index
        self.match = min(self.match, next_index - 1)
        self.received = UNKNOWN
        self.first_round = new_round
        self._inflight.clear()
        self._inflight_bytes = 0
