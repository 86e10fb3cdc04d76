"""Faults by their names in OpenChaos, and the choice of the nodes and links that each one hits."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from random import Random

import msgspec

from openmessaging.model.errors import bad_argument

TARGETS = ("leader", "minor", "major", "random", "fixed")
PROCESS_KINDS = ("kill", "suspend")
NETWORK_KINDS = ("partition", "loss", "delay")
RING = "partition-majorities-ring"
KINDS = {f"{target}-{kind}": kind for kind in PROCESS_KINDS + NETWORK_KINDS for target in TARGETS}
"""The kind of every fault, by name."""
KINDS |= {"bridge": "partition", RING: "partition", "noop": "noop"}
REFUSED = {
    ("-cpu-high", "-mem-high"): ("it would hit all nodes of this machine alike", "Use a suspend fault"),
    ("-disk-error", "-io-hang"): ("it needs root", "Simulate it in a checkout: make simulate"),
}
"""The endings of OpenChaos's other names, why they are not supported, and what to do instead."""

Link = tuple[str, str]
"""Two nodes, in alphabetical order."""


class Fault(msgspec.Struct, frozen=True):
    """A fault with its victims: nodes for a process fault, links for a network fault."""

    name: str
    nodes: Sequence[str] = ()
    links: Sequence[Link] = ()

    @property
    def kind(self) -> str:
        """What happens to the victims."""
        return KINDS[self.name]

    def __str__(self) -> str:
        return " ".join([self.name, *self.nodes, *map("-".join, self.links)])


def check(name: str, nodes: Sequence[str], fixed: Sequence[str]) -> None:
    """Check that a fault can be injected into these nodes. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    for endings, (reason, step) in REFUSED.items():
        if name.endswith(endings):
            raise bad_argument(f"{name} is not supported: {reason}", next_step=step, field="--fault")
    if name not in KINDS:
        pattern = f"{{{','.join(TARGETS)}}}-{{{','.join(PROCESS_KINDS + NETWORK_KINDS)}}}"
        step = f"Use {pattern}, bridge, {RING} or noop"
        raise bad_argument(f"unknown fault {name!r}", next_step=step, field="--fault")
    if name == RING and len(nodes) < 4:
        raise bad_argument(f"{RING} cuts no link of {len(nodes)} nodes", next_step="Use --nodes 5", field="--nodes")
    if name.startswith("fixed-") and not (fixed and set(fixed) <= set(nodes)):
        step = f"Give --fault-nodes with some of {','.join(nodes)}"
        raise bad_argument(f"{name} needs nodes of the cluster", next_step=step, field="--fault-nodes")
    if name == "fixed-partition" and set(fixed) == set(nodes):
        raise bad_argument(f"{name} of all nodes cuts no link", next_step="Leave one out", field="--fault-nodes")


def choose(name: str, nodes: Sequence[str], leader: str, fixed: Sequence[str], random: Random) -> Fault:
    """Choose the victims of a fault. The numbers drawn do not depend on the leader, which a seed cannot decide."""
    kind, count = KINDS[name], len(nodes)
    order = random.sample(nodes, count)
    place = order.index
    links = list(combinations(sorted(nodes), 2))
    if name == "noop":
        return Fault(name)
    if name == "bridge":  # two halves, and a node in the middle that reaches both
        return Fault(name, links=[link for link in links if min(map(place, link)) < count // 2 < max(map(place, link))])
    if name == RING:  # each node reaches just enough neighbours on both sides for a majority
        reach = (count // 2 + 1) // 2
        return Fault(name, links=[(a, b) for a, b in links if reach < abs(place(a) - place(b)) < count - reach])
    minority = (count - 1) // 2
    victims = {
        "leader": sorted(order, key=lambda node: node != leader)[: minority if kind == "partition" else 1],
        "minor": order[:minority],
        "major": order[: count - minority],
        "random": order[: random.randint(1, count - 1 if kind == "partition" else count)],
        "fixed": list(fixed),
    }[name.partition("-")[0]]
    if kind in PROCESS_KINDS:
        return Fault(name, nodes=sorted(set(victims)))
    if kind == "partition":
        return Fault(name, links=[(a, b) for a, b in links if (a in victims) != (b in victims)])
    return Fault(name, links=[(a, b) for a, b in links if a in victims or b in victims])


def leaves_quorum(faults: Sequence[Fault], nodes: Sequence[str]) -> bool:
    """Whether some node still reaches a majority reliably, so that the cluster has to stay available."""
    up = set(nodes).difference(*(fault.nodes for fault in faults))
    broken = {frozenset(link) for fault in faults if fault.kind != "delay" for link in fault.links}
    return any(sum({node, other} not in broken for other in up) > len(nodes) / 2 for node in up)
