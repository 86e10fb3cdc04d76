"""A node's health measurements, which Raft does not need: log lag, and whether the disk and all links work."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from openmessaging.endpoint.timing import Timing
from openmessaging.ledger.node import Node as LedgerNode
from openmessaging.ledger.raft import DiskState
from openmessaging.ledger.status import Status
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.cluster.backlog import Backlog, Pace
from openmessaging.server.cluster.links import SHORTEST_PAUSE, Links
from openmessaging.wire.cluster import LinkStatus

MAX_APPLY_LAG = 10_000
"""Committed entries that a follower may have left to apply and still be ready."""
_CANNOT_COMMIT = "it leads but cannot commit: "


class Watch:
    """A node's measurements. The event loop takes the samples, and any thread may read them."""

    def __init__(self, ledger: LedgerNode, timing: Timing) -> None:
        self.links = Links(ledger.check_link, timing)
        self.pace = Pace()
        self.uncommitted = Backlog()
        """On the leader: the entries that it has synced, and no majority yet."""
        self.lag_seconds: dict[str, float] = {}
        self.lag_bytes: dict[str, int] = {}
        self._ledger = ledger
        self._timing = timing
        self._term = -1
        self._wanted_at = 0.0
        self._awaited: tuple[int | None, float] = None, 0.0
        """The entry for whose commit the event loop waits, and since when."""
        self._members: dict[str, Backlog] = {}

    @property
    def damaged(self) -> bool:
        """Whether the node has found damage in its log, and waits to be refilled."""
        return self._ledger.replica.core.disk is DiskState.DAMAGED

    def want_fresh(self) -> None:
        """Have the disk and every link checked again soon."""
        self._wanted_at = time.monotonic()
        self.links.want_fresh()

    def sample(self, now: float) -> None:
        """Compare the indexes, and have the disk checked if that is due. `now` is in monotonic seconds."""
        replica = self._ledger.replica
        checked = replica.disk_checked_at
        if now >= checked + (SHORTEST_PAUSE if checked < self._wanted_at else self._timing.link_check):
            replica.check_disk()
        with replica.lock:
            status, core = replica.status(), replica.core
            synced, leader_commit, last_term = replica.log.durable_index(), core.leader_commit, replica.log.term
        leads = status.role == "leader"
        if self._term != status.term or not leads:
            self._term, self.uncommitted, self._members = status.term, Backlog(), {}
        if leads:
            self.uncommitted.update(now, status.commit_index, synced)
            self.pace.update(now, status.commit_index, status.commit_index, self._timing.behind)
        elif status.leader is not None:
            current = last_term == status.term
            self.pace.update(now, status.commit_index, leader_commit, self._timing.behind, current=current)
        known = {each.id: each.match_index for each in status.members if each.match_index is not None}
        self._members = {node: self._members.get(node) or Backlog() for node in known}
        for node, match in known.items():
            self._members[node].update(now, match, status.commit_index)
        self.lag_seconds = {node: round(each.seconds, 3) for node, each in self._members.items()}

    async def count_bytes(self) -> None:
        """Find out how many bytes each member lacks, which may take a read from the disk."""
        status = self._ledger.replica.status()
        if any(each.lag for each in status.members):
            with suppress(OMSRuntimeException):  # the log has changed meanwhile; the next count sees that
                self.lag_bytes = await asyncio.to_thread(self._bytes_lacking, status)
        else:
            self.lag_bytes = {each.id: 0 for each in status.members if each.lag is not None}

    def _bytes_lacking(self, status: Status) -> dict[str, int]:
        position = self._ledger.replica.log.position_of
        end = status.commit_index + 1
        return {
            each.id: position(end) - position(min(end, max(each.match_index + 1, status.first_index)))
            for each in status.members
            if each.match_index is not None
        }

    def link_statuses(self, addresses: dict[str, str], users_digest: str) -> list[LinkStatus]:
        """Describe the links to the peers at these addresses."""
        links = []
        for peer, address in sorted(addresses.items()):
            found = self.links.outcomes.get(peer)
            if found is None:
                links.append(LinkStatus(peer, address))
            else:
                same_users = None if found.note is None else found.note == users_digest
                age = time.monotonic() - found.began
                links.append(LinkStatus(peer, found.address, age, found.problem, found.skew, same_users))
        return links

    def unready(self, status: Status, applied: int, *, serving: bool) -> dict[str, str]:
        """Return the reasons why the node could neither serve nor take over, keyed by short name.

        They are about this node alone. What is wrong elsewhere would otherwise take all nodes out of service at once.
        """
        own = next((each for each in status.members if each.id == status.node), None)
        if status.role == "failed":
            return {"failed": f"it has failed: {status.problem}"}
        if own is None or status.role == "joining":
            step = f"see `oms cluster add {status.node} --cluster FILE`"
            return {"joining": status.problem or f"it is not a member; {step}"}
        if status.leader is None:
            return {"leader": status.problem or "it knows no leader: an election is running, or it reaches no majority"}
        found = {"log": status.problem} if status.problem else {}
        if status.role != "leader":
            if not own.voter or not self.pace.keeps_up or status.commit_index - applied > MAX_APPLY_LAG:
                found["behind"] = "it is catching up with the leader"
        elif not serving:
            found["leader"] = "it is taking or handing over the leadership"
        elif why := self.why_no_commits(status):
            found["commit"] = _CANNOT_COMMIT + why
        return found

    def why_no_commits(self, status: Status) -> str | None:
        """Why a send to this leader would wait; None if it would not."""
        voters = [each for each in status.members if each.voter]
        missing = [each.id for each in voters if each.recovering or each.reachable is False]
        if 2 * (len(voters) - len(missing)) <= len(voters):
            return f"no majority is left without {', '.join(missing)}, which do not answer or are being refilled"
        if self.uncommitted.seconds > self._timing.commit_stall:
            return _waited(self.uncommitted.seconds)
        return None

    def why_blocked(self, thread: int) -> str | None:
        """Why the node is not ready, if the event loop in that thread has waited too long for a commit.

        While commits are quick the loop waits for them itself, and takes no samples meanwhile.
        """
        storage, now = self._ledger.replica.storage, time.monotonic()
        index = None if storage is None else storage.awaited.get(thread)
        if index != self._awaited[0]:
            self._awaited = index, now
        seconds = now - self._awaited[1]
        return _CANNOT_COMMIT + _waited(seconds) if index is not None and seconds > self._timing.commit_stall else None


def _waited(seconds: float) -> str:
    return f"an entry has waited {seconds:.0f} s for a majority"
