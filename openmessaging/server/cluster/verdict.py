"""Whether a node of a cluster may be stopped: the decision behind `oms cluster status`, without I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations
from math import inf

import msgspec
from msgspec.structs import replace

from openmessaging.server.cluster.findings import COPY_USERS, READ_LOG, WAIT
from openmessaging.wire.cluster import ClusterStatus, Finding

_MAX_LAG = 10_000
"""Entries that a member may lack, where its leader is too old to tell bytes and seconds."""


class Verdict(msgspec.Struct, frozen=True):
    """What is wrong with a cluster, and what it can spare."""

    findings: list[Finding]
    may_stop: list[str]
    """The members of which any one may be stopped, because the rest would go on. All of them if `safe`."""

    @property
    def safe(self) -> bool:
        """Whether there are at most warnings."""
        return all(each.warning for each in self.findings)


def verdict(views: Sequence[ClusterStatus], denied_by: Sequence[str] = (), max_age: float = inf) -> Verdict:
    """Judge a cluster. What should be known and is not counts as a problem, unless a node is too old to tell.

    Args:
        views: those of the nodes that answered, the best informed first.
        denied_by: the hosts that refused the credentials.
        max_age: seconds after which the check of a link or a disk proves nothing.
    """
    best = views[0]
    members = [each.node for each in best.members]
    own = {
        each.node: each
        for each in reversed(views)
        if (each.node in members or not members) and not _is_stranger(each, best)
    }
    own = dict(sorted(own.items()))
    found = [*_of_leadership(views, own), *_of_members(best, own, views)]
    found += [Finding("users", f"{host} refuses credentials that other nodes accept", COPY_USERS) for host in denied_by]
    for view in own.values():
        found += _of_node(view, best, max_age)
    found = sorted(_without_repeats(found, silent=set(members) - own.keys()), key=lambda each: each.warning)
    problems = [each for each in found if not each.warning]
    if any(each.kind in ("no_leader", "two_leaders") for each in problems):
        return Verdict(found, [])
    return Verdict(found, [node for node in members if _goes_on_without(node, _voters(best), problems)])


def _voters(view: ClusterStatus) -> list[str]:
    return [each.node for each in view.members if each.role != "learner"]


def _is_stranger(view: ClusterStatus, best: ClusterStatus) -> bool:
    ids = {view.cluster_id, best.cluster_id} - {""}
    return view.cluster != best.cluster or len(ids) > 1


def _of_leadership(views: Sequence[ClusterStatus], own: dict[str, ClusterStatus]) -> Iterator[Finding]:
    leaders = sorted(each.node for each in views if each.serving)
    if len(leaders) > 1:
        step = "If that lasts, they are separate clusters: stop one, and keep its directories"
        yield Finding("two_leaders", f"nodes {', '.join(leaders)} each lead", step)
    if views[0].serving:
        return
    text = "no node that answered serves clients"
    holders = [each for each in own.values() if each.cluster_id and each.last_index >= 0]
    voters = _voters(holders[0] if holders else views[0])
    lacking = [node for node in voters if node in own and _has_lost_entries(own[node])]
    if holders and 2 * (len(voters) - len(lacking)) <= len(voters):
        survivor = max(holders, key=lambda each: (each.last_term or 0, each.last_index)).node
        text += f": {', '.join(lacking)} started empty or lost entries, and the others are not a majority"
        step = (
            "Start them with their intact directories. If those are lost for good, stop all nodes and use `oms cluster "
            f"recover`; of the nodes that answer, {survivor} has the most"
        )
    elif not holders and all(each.term == 0 for each in own.values()):
        step = f"A new cluster needs all of {', '.join(voters)} running"
    elif any(each.doubt == "copied" for each in own.values()):
        step = f"Start all of {', '.join(voters)}: a node whose directory was copied votes only when all take part"
    else:
        step = (
            f"A majority of {', '.join(voters)} must run with their directories, and reach each other. Only if those "
            "are lost for good, use `oms cluster recover`"
        )
    yield Finding("no_leader", text, step)


def _has_lost_entries(view: ClusterStatus) -> bool:
    return view.last_index < 0 or view.doubt not in (None, "copied")


def _of_members(
    best: ClusterStatus, own: dict[str, ClusterStatus], views: Sequence[ClusterStatus]
) -> Iterator[Finding]:
    if 0 < len(voters := _voters(best)) < 3:
        text = f"with {'one voter' if len(voters) == 1 else 'two voters'}, none can be spared"
        yield Finding("voters", text, "Add nodes until there are three: oms cluster add")
    for member in best.members:
        node = member.node
        if node in own:
            continue
        if any(each.node == node for each in views):
            step = "Stop it, and start it with its own directory, or with a new one"
            yield Finding("stranger", f"node {node} runs with the log of another cluster", step, node)
        elif member.reachable:
            step = "List it in the URL, and check that clients reach it and accept its certificate"
            yield Finding("unchecked", f"node {node} answers the leader, but not at {member.tcp}", step, node)
        else:
            yield Finding("down", f"node {node} does not answer", "Start it, or read its log", node)


def _of_node(view: ClusterStatus, best: ClusterStatus, max_age: float) -> Iterator[Finding]:
    node = view.node
    if view.users_digest != best.users_digest:
        yield Finding("users", f"the users on {node} differ from those on {best.node}", COPY_USERS, node)
    if view.links is None:
        yield from _of_earlier_release(view)
        return
    stale = [link.node for link in view.links if link.age is None or link.age > max_age]
    for each in view.findings:
        if each.kind != "users":  # compared above, as they are now
            yield replace(each, text=f"on node {node}: {each.text}")
    for peer in stale:
        text = f"on node {node}: the check of the link to node {peer} has not ended"
        yield Finding("unchecked", text, "Ask again", node, peer)
    if view.disk_check_age is not None and view.disk_check_age > max_age:
        yield Finding("unchecked", f"on node {node}: a test write has not ended", "Check its disk", node)


def _of_earlier_release(view: ClusterStatus) -> Iterator[Finding]:
    node = view.node
    down = {f"node {each.node} does not answer": each.node for each in view.members if each.reachable is False}
    for text in view.problems:
        yield Finding(
            "down" if text in down else "not_ready", f"on node {node}: {text}", READ_LOG, down.get(text, node)
        )
    for each in view.members:
        if each.installing:
            yield Finding("behind", f"node {each.node} is receiving a snapshot", WAIT, each.node)
        elif (each.lag or 0) > _MAX_LAG and each.reachable:
            yield Finding("behind", f"node {each.node} lacks {each.lag:,} entries", WAIT, each.node)
    unknown = "its links to the others, large packets, its disk, its clock and its certificates' expiry"
    text = f"node {node} is of release 0.2.0, so these are not checked: {unknown}"
    text += ", and how many bytes its followers lack" if view.serving else ""
    yield Finding("unknown", text, "Upgrade it", node, warning=True)


def _without_repeats(found: list[Finding], silent: set[str]) -> list[Finding]:
    """Say once that a node is down, once why it cannot be reached, and once that two clocks differ."""
    topics: dict[object, Finding] = {}
    for each in found:
        if each.kind == "down":
            topics["down", each.node] = each  # the leader's word comes last
        elif each.kind == "clock":
            topics.setdefault(frozenset((each.node, each.peer)), each)
        elif each.peer not in silent:
            topics[each] = each
        elif each.kind == "link":
            topics.setdefault(("link", each.peer), each)
    return list(topics.values())


def _goes_on_without(node: str, voters: list[str], problems: list[Finding]) -> bool:
    """Whether a majority remains whose nodes have no problem, alone or with each other."""
    unfit = {node, *(each.node for each in problems if each.peer is None)}
    broken = [{each.node, each.peer} for each in problems if each.peer is not None]
    majorities = combinations([each for each in voters if each not in unfit], len(voters) // 2 + 1)
    return any(not any(pair.issubset(majority) for pair in broken) for majority in majorities)
