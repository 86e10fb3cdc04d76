"""Which node should lead, and what to do about bad disks. Only availability depends on this, never safety."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import TYPE_CHECKING

from openmessaging.ledger.raft.health import DiskHealth, Probation
from openmessaging.ledger.raft.progress import Flow

if TYPE_CHECKING:
    from openmessaging.ledger.raft.core import Core

# In election timeouts:
TURN = 1 / 30  # between the campaigns of nodes that know that there is no leader
TRANSFER_LIMIT = 2
TRANSFER_BACKOFF = 10  # after a failed transfer, before the leader starts one by itself
BAD_DISK_DELAY = 2  # lets every node with a good disk campaign first
REPLAY_DELAY = 6 * TURN  # lets nodes that could serve at once have their turns first
REFILL_BACKOFF = 100  # between attempts to replace the files of a damaged follower


class Policy:
    """The choices that Raft leaves open. It reads a core's public state, and the core carries its answers out."""

    def __init__(self, core: Core, health: DiskHealth) -> None:
        self._core = core
        self._health = health
        self._timeout = core.settings.election_timeout
        self.probation = Probation(self._timeout)
        self.transfer_deadline = -inf

    def hesitates(self, now: float) -> bool:
        """Whether this node could lead, but another would do better."""
        core = self._core
        return core.replaying or core.reluctant or core.short_of_space or now < self.probation.until

    def rank(self, node: str) -> tuple[bool, str]:
        """The order in which nodes with equal logs campaign."""
        return node not in self._core.settings.preferred, node

    def campaign_time(self, timeouts: float, now: float, hurry_until: float) -> float:
        """When to campaign, given the election timeouts that a fit node would wait."""
        if not self._health.ok:
            timeouts += BAD_DISK_DELAY
        elif now < hurry_until:
            timeouts *= 3 * TURN
        elif self.hesitates(now):
            timeouts += 1
        return now + timeouts * self._timeout

    def early_campaign_delay(self, now: float) -> float | None:
        """Election timeouts from the leader's disconnection to an early campaign; None to leave that to others."""
        if not self._health.ok:
            return None
        return REPLAY_DELAY if self.hesitates(now) else 0

    def successor(self, *, can_catch_up: bool = True) -> str | None:
        """The best next leader. If it gets no more entries from this one, it needs the longest log to win."""
        core = self._core
        fit = [peer for peer, progress in core.progress.items() if progress.healthy and peer in core.membership.voters]

        def merit(peer: str) -> tuple[bool, bool, int]:
            progress = core.progress[peer]
            return progress.keeps_up, progress.ready and can_catch_up, progress.match

        return max(sorted(fit, key=self.rank), key=merit, default=None)

    def ready_successor(self, now: float) -> str | None:
        """The best next leader, if it is ready and no transfer has just failed."""
        successor = self.successor()
        return successor if successor and self._may_take_over(successor) and not self._backs_off(now) else None

    def better_leader(self, now: float) -> str | None:
        """The node to which this leader should hand over unasked, if any."""
        core, health, preferred = self._core, self._health, self._core.settings.preferred
        if self._backs_off(now):
            return None
        if health.ok and not core.reluctant:
            return None if core.node in preferred else next(filter(self._may_take_over, preferred), None)
        if health.ok or health.only_slow:  # if all disks are slow, going from one to the next only adds elections
            return self.ready_successor(now)
        successor = self.successor()
        return successor if successor and core.caught_up(successor) else None

    def transfer_begun(self, now: float) -> None:
        """Set the time at which a transfer counts as failed."""
        self.transfer_deadline = now + TRANSFER_LIMIT * self._timeout

    def _backs_off(self, now: float) -> bool:
        return now < self.transfer_deadline + TRANSFER_BACKOFF * self._timeout

    def _may_take_over(self, peer: str) -> bool:
        """A leader hands over by itself only to a voter that has caught up and says that it is ready."""
        core = self._core
        return peer in core.membership.voters and core.caught_up(peer) and core.progress[peer].ready

    def take_refills(self, now: float) -> Iterator[str]:
        """The damaged followers that get new files now. They get no entries meanwhile, so they must not be needed."""
        for peer, progress in self._core.progress.items():
            due = progress.damaged and progress.state is Flow.REPLICATE and now >= progress.next_refill
            if due and progress.reachable and self._health.ok and self._core.can_spare(peer):
                progress.refilling, progress.next_refill = True, now + REFILL_BACKOFF * self._timeout
                yield peer
