"""What a node finds wrong, from what it has measured. `verdict.py` puts the findings of all nodes together."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from openmessaging.server.health import expiring
from openmessaging.wire.cluster import ClusterStatus, Finding, LinkStatus, MemberStatus

MAX_LAG_BYTES = 16 << 20
"""Twice what a leader sends ahead of a follower's answer."""
MAX_SKEW = 1.0
"""Seconds by which two clocks may differ."""
WAIT = "Wait until it has caught up; if it does not, check its disk and the network"
READ_LOG = "If that lasts, read its log"
COPY_USERS = "Give all nodes the same one: copy the users file"
_CHECK_OTHERS = "If that lasts, check the other nodes and the links to them"
_STEPS = {
    "background": "Read its log; if that lasts, start it again",
    "behind": WAIT,
    "commit": "Bring back the other nodes, and check their disks and the network",
    "failed": "Read its log, and start it again",
    "full": "Free space on its disk",
    "joining": _CHECK_OTHERS,
    "leader": _CHECK_OTHERS,
    "low": "Free space on its disk",
    "stalled": "Check its disk",
}


def findings(view: ClusterStatus, unready: Mapping[str, str], now: float, max_lag: float) -> list[Finding]:
    """Judge one node's view.

    Args:
        view: what it has measured.
        unready: why it is not ready, by short name.
        now: its wall clock, in seconds.
        max_lag: seconds that a member may be behind.
    """
    node = view.node
    found = [Finding("not_ready", text, _STEPS.get(name, READ_LOG), node) for name, text in unready.items()]
    for member in view.members:
        found += _of_member(view, member, max_lag)
    for link in view.links or ():
        found += _of_link(node, link)
    found += [
        Finding("certificate", each.text, each.next_step, node, warning=not each.urgent)
        for each in expiring(view.expiries, now)
    ]
    return found


def clock_is_odd(view: ClusterStatus) -> bool:
    """Whether a node's clock differs from those of most other members."""
    links = view.links or []
    return 2 * sum(map(is_skewed, links)) > len(links)


def is_skewed(link: LinkStatus) -> bool:
    """Whether the clocks at the ends of a link differ."""
    return abs(link.clock_skew or 0.0) > MAX_SKEW


def _of_member(view: ClusterStatus, member: MemberStatus, max_lag: float) -> Iterator[Finding]:
    name = member.node
    size, seconds = view.lag_bytes.get(name, 0), view.lag_seconds.get(name, 0.0)
    if member.reachable is False:
        yield Finding("down", f"node {name} does not answer", "Start it, or read its log", name)
    elif member.installing:
        yield Finding("behind", f"node {name} is receiving a snapshot", WAIT, name)
    elif size > MAX_LAG_BYTES or seconds > max_lag:
        text = f"node {name} lacks {member.lag or 0:,} entries ({size:,} bytes), and is {seconds:,.0f} s behind"
        yield Finding("behind", text, WAIT, name)


def _of_link(node: str, link: LinkStatus) -> Iterator[Finding]:
    peer = link.node
    if link.problem:
        step = "Check its address in this node's cluster file, its certificate, the firewall and the MTU"
        yield Finding("link", f"node {peer} cannot be reached at {link.address}: {link.problem}", step, node, peer)
    if link.clock_skew and is_skewed(link):
        way = "ahead of" if link.clock_skew > 0 else "behind"
        text = f"the clock of node {peer} is {abs(link.clock_skew):,.1f} s {way} that of node {node}"
        step = "Synchronize the clocks: messages expire, and delays end, by that of the leader"
        yield Finding("clock", text, step, node, peer)
    if link.same_users is False:
        yield Finding("users", f"the users on node {peer} differ from those on node {node}", COPY_USERS, node, peer)
