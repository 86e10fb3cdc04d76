"""What a node reports about itself and its cluster."""

from __future__ import annotations

import msgspec

from openmessaging.ledger.raft import Core, Doubt, Flow, Role

_DOUBTS = {
    Doubt.EMPTY: "this node started empty",
    Doubt.SHORTER: "this node's log has lost its end",
    Doubt.OLDER: "this node's files are older than what it had acknowledged",
    Doubt.COPIED: "this node's files are a copy, which may be an old one",
}


class MemberStatus(msgspec.Struct, frozen=True):
    """A member of the cluster. Only the leader knows a member's progress, so other nodes report None for it."""

    id: str
    """The member's node id."""
    address: str
    """The `host:port` at which the other nodes reach the member."""
    details: dict[str, str]
    """What the application has stored with the member, such as its addresses for clients."""
    voter: bool
    """Whether the member votes. A learner does not: it receives the log, but counts for no majority."""
    match_index: int | None = None
    """The last index that the member is known to have synced. It is None until the member has told this leader."""
    lag: int | None = None
    """The number of committed entries that the member lacks."""
    reachable: bool | None = None
    """Whether the member has answered within an election timeout."""
    installing: bool = False
    """Whether a snapshot is being sent to the member."""
    recovering: bool = False
    """Whether the member has told the leader that it lost its state, and so counts for no majority."""


class Status(msgspec.Struct, frozen=True):
    """One node's view of the cluster."""

    cluster: str
    """The cluster's name."""
    cluster_id: str
    """A random id that the cluster gets when it is founded. It is empty while this node is joining."""
    node: str
    """This node's id."""
    role: str
    """This node's role: `leader`, `follower`, `candidate`, `learner`, `joining` or `failed`."""
    term: int
    """The current Raft term, which rises with each election."""
    leader: str | None
    """The id of the leader, or None if this node knows of no leader."""
    commit_index: int
    """The last index that is committed, and synced on this node."""
    first_index: int
    """The oldest index in this node's log."""
    last_index: int
    """The newest index in this node's log. It may not be committed yet."""
    members: list[MemberStatus]
    """The members of the cluster, sorted by id."""
    problem: str | None = None
    """Why this node is waiting or has failed, and what to do about it. It is None if there is no problem."""
    leader_changes: int = 0
    """The number of terms with a leader that this node has seen since it started."""
    snapshots_installed: int = 0
    """The number of snapshots that this node has received from a leader since it started."""


def role_of(core: Core) -> str:
    """A working node's `Status.role`."""
    if core.role is Role.LEADER:
        return "leader"
    if core.node in core.membership.learners:
        return "learner"
    if core.recovering or core.node not in core.membership.voters:
        return "joining"
    return "follower" if core.role is Role.FOLLOWER else "candidate"


def members_of(core: Core) -> list[MemberStatus]:
    """The members as a node sees them, by id."""
    members = []
    for node in sorted(core.membership.nodes):
        details = dict(core.membership.addresses.get(node, {}))
        member = MemberStatus(node, details.pop("peer", ""), details, node in core.membership.voters)
        if core.role is Role.LEADER:
            progress = core.progress.get(node)
            match = core.log.durable_index() if progress is None else progress.match
            known = progress is None or match >= 0 or progress.recovering or progress.state is Flow.SNAPSHOT
            member = msgspec.structs.replace(
                member,
                match_index=match if known else None,
                lag=max(0, core.commit_index - match) if known else None,
                reachable=progress is None or (progress.reachable and progress.round >= 0),
                installing=progress is not None and progress.state is Flow.SNAPSHOT,
                recovering=progress is not None and progress.recovering,
            )
        members.append(member)
    return members


def waiting_for(core: Core, peer_problems: dict[str, str]) -> str | None:
    """What keeps a working node from taking its full part; None if nothing does."""
    if core.leader is not None:
        if core.doubt is not None:
            return (
                f"{_DOUBTS[core.doubt]}; it votes once it has caught up and all other voters have answered the leader"
            )
        if core.node in core.membership.nodes:
            return None
    if core.node not in core.membership.nodes:
        return "this node is not a member; add it on the leader, or stop it"
    peers = "".join(f"; node {peer}: {problem}" for peer, problem in sorted(peer_problems.items()))
    voters = ", ".join(core.membership.voters)
    if core.doubt is Doubt.COPIED:
        return f"{_DOUBTS[core.doubt]}; an election needs all of {voters}, or a majority without such nodes{peers}"
    if core.doubt is not None and (core.membership_index >= 0 or core.doubt is not Doubt.EMPTY):
        return f"{_DOUBTS[core.doubt]}; an election needs a majority of {voters} without it{peers}"
    if core.membership_index < 0:
        existing = "an existing cluster needs a leader that refills or adds this node"
        return f"a new cluster needs all of {voters} running, and {existing}{peers}"
    return f"no leader is known; an election needs a majority of {voters}{peers}"
