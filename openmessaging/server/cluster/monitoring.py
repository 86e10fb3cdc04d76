"""A node's view of the replicated log, put into readiness, metrics and log lines."""

from __future__ import annotations

from collections.abc import Iterator

from openmessaging.ledger.status import Status
from openmessaging.serving.exposition import Family, single

MAX_APPLY_LAG = 10_000
"""Committed entries that a follower may have left to apply and still be ready."""


def cluster_problems(status: Status, applied: int, *, serving: bool) -> dict[str, str]:
    """Return the reasons why a node could neither serve nor take over, keyed by short name."""
    own = next((each for each in status.members if each.id == status.node), None)
    if status.role == "failed":
        return {"failed": f"it has failed: {status.problem}"}
    if own is None or status.role == "joining":
        return {"joining": status.problem or f"it is not a member; see `oms cluster add {status.node} --cluster FILE`"}
    if status.leader is None:
        return {"leader": status.problem or "it knows no leader: an election is running, or it reaches no majority"}
    if status.role == "leader":
        return {} if serving else {"leader": "it is taking or handing over the leadership"}
    if not own.voter or status.commit_index - applied > MAX_APPLY_LAG:
        return {"behind": "it is catching up with the leader"}
    return {}


def families(status: Status, applied: int, *, serving: bool) -> Iterator[Family]:
    """Yield the metrics of a node. Those of members come from the leader alone."""
    voters = sum(each.voter for each in status.members)
    yield single("oms_cluster_is_leader", "gauge", "1 while this node leads and serves", serving)
    yield single("oms_cluster_has_leader", "gauge", "1 while this node knows a leader", status.leader is not None)
    yield single("oms_cluster_term", "gauge", "The current term", status.term)
    yield single("oms_cluster_voters", "gauge", "Members that vote", voters)
    yield single("oms_cluster_commit_index", "gauge", "Last entry known to be committed", status.commit_index)
    yield single("oms_cluster_applied_index", "gauge", "Last committed entry that was applied", applied)
    yield single("oms_cluster_leader_changes_total", "counter", "New leaders seen", status.leader_changes)
    yield single("oms_cluster_snapshots_installed_total", "counter", "Snapshots received", status.snapshots_installed)
    reachable = Family("oms_cluster_member_reachable", "gauge", "1 while a member answers the leader")
    lag = Family("oms_cluster_member_lag_entries", "gauge", "Committed entries that a member lacks")
    for each in status.members:
        if each.reachable is not None:
            reachable.add(each.reachable, {"member": each.id})
        if each.lag is not None:
            lag.add(each.lag, {"member": each.id})
    yield from (reachable, lag)


class EventLog:
    """Turns successive views into lines for the log. The ledger itself logs each new leader."""

    def __init__(self, election_timeout: float) -> None:
        self._election_timeout = election_timeout
        self._members = ""
        self._leader: str | None = None
        self._term = 0
        self._elected_at = 0.0
        self._silent: set[str] = set()

    def lines(self, status: Status, now: float) -> Iterator[str]:
        """Describe what has happened since the last call. `now` is in monotonic seconds."""
        if self._members != (members := _members(status)):
            self._members = members
            yield f"the members are {members}"
        if (self._leader, self._term) != (status.leader, status.term):
            if self._leader == status.node:
                why = f"term {status.term} has begun" if status.term > self._term else "no majority answers it"
                yield f"this node no longer leads: {'it has failed' if status.role == 'failed' else why}"
            elif self._leader is not None and status.leader is None:
                yield f"node {self._leader} no longer leads, or cannot be heard; waiting for an election"
            self._leader, self._term, self._elected_at, self._silent = status.leader, status.term, now, set()
        if now < self._elected_at + self._election_timeout:  # a new leader has not heard from everyone yet
            return
        for each in status.members:
            if each.reachable is False and each.id not in self._silent:
                self._silent.add(each.id)
                yield f"node {each.id} does not answer at {each.address}"
            elif each.reachable and each.id in self._silent:
                self._silent.remove(each.id)
                yield f"node {each.id} answers"


def _members(status: Status) -> str:
    return ", ".join(sorted(each.id if each.voter else f"{each.id} (learner)" for each in status.members))
