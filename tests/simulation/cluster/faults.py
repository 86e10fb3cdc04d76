"""The faults of a run: a plan that follows from the seed, and what each does to the cluster.

Faults overlap freely and may hit every node at once. The exception is lost state (a wiped disk, a log without its end,
an old copy): only one node at a time has lost any, and only among three or more voters, because otherwise the cluster
rightly waits for an operator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product
from random import Random
from typing import Any, NamedTuple

from tests.simulation.cluster.cluster import Cluster
from tests.simulation.cluster.network import Link, across_ring, between
from tests.simulation.cluster.node import Node

TRIGGERS = (
    "votes",
    "is elected",
    "commits first",
    "changes the members",
    "truncates its log",
    "has received a snapshot",
    "installs a snapshot",
    "drops the start of its log",
    "starts",
)
"""Moments that are too short to be hit by chance."""
THEMES = (
    (),
    ("isolation",) * 6,
    ("membership change",) * 3,
    ("snapshot", "snapshot", "wipe", "kill in a write", "power loss in a write"),
    ("reordering", "duplication", "snapshot", "isolation", "transfer") * 2,
    ("lost end", "old copy") * 2,
)
"""Kinds that a run has more of, because some states take several of them."""
DURATIONS = (0.005, 0.1, 0.5, 1.0, 1.5, 2.5)


class Fault(NamedTuple):
    """One planned fault."""

    at: float
    kind: str
    target: str
    """Either "leader", "any", or one of `TRIGGERS` to wait for the next node that does so."""
    seconds: float
    seed: int
    """For its remaining choices."""

    def __str__(self) -> str:
        target = {"leader": "the leader", "any": "any node"}.get(self.target, f"the next node that {self.target}")
        duration = "" if self.kind in _MOMENTARY else f" for {self.seconds:.3f} s"
        return f"{self.at:8.3f}  {self.kind}{duration}, aimed at {target}"


def plan(random: Random, seconds: float) -> list[Fault]:
    """Choose faults. A run has only some kinds, since with all at once the cluster would mostly be down."""
    kinds = random.sample(list(KINDS), random.choice((2, 4, 8)))
    kinds += random.sample(("isolation", "partition", "kill", "power loss", "pause", "transfer"), 2)
    kinds += random.choice(THEMES)
    targets = ["leader", "leader", "any", *random.sample(TRIGGERS, 2), "is elected"]
    faults: list[Fault] = []
    first = random.choice((0.5, 1.2, 1.2, 1.2))  # mostly after the first election, which needs every node
    for _ in range(round(seconds * random.choice((1.5, 3, 5)))):
        close = faults and random.random() < 0.3
        at = faults[-1].at + random.random() * 0.05 if close else random.uniform(first, seconds)
        kind, duration = random.choice(kinds), random.choice(DURATIONS) * random.uniform(0.7, 1.3)
        if kind in ("large packets lost", "hung read"):  # a leader is patient with these
            duration *= 3
        faults.append(Fault(at, kind, random.choice(targets), duration, random.getrandbits(32)))
    if random.random() < 0.5:  # an installation takes many changes of the disk, and must survive a crash at each
        kind = random.choice(("kill in a write", "power loss in a write"))
        faults.append(Fault(first, kind, "has received a snapshot", 0.2, random.getrandbits(32)))
    if random.random() < 0.2:  # shows what was never synced, but would also free a node that is stuck
        faults.append(Fault(seconds - 0.01, "blackout", "any", 0.005, 0))
    return sorted(faults)


class Injector:
    """Carries out a plan. Each kind of fault is a generator that begins it, yields a description, and ends it."""

    def __init__(self, cluster: Cluster[Any], faults: Sequence[Fault]) -> None:
        self._cluster: Cluster[Node] = cluster
        self._active: dict[Iterator[str], str] = {}
        self._waiting: dict[str, list[Callable[[Node], None]]] = {trigger: [] for trigger in TRIGGERS}
        self._healed = False
        cluster.watchers.append(self._release)
        self._fewest_voters = 3 if any(fault.kind in _LOSSES for fault in faults) else 1
        for fault in faults:
            cluster.events.after(fault.at, self._aim, fault)

    def heal(self) -> None:
        """End all faults, and begin no more."""
        self._healed = True
        for effect in list(self._active):
            self._end(effect)
        self._cluster.record("all faults have ended")

    def _aim(self, fault: Fault) -> None:
        cluster, random = self._cluster, Random(fault.seed)
        if fault.target in TRIGGERS:
            self._waiting[fault.target].append(partial(self._begin, fault, random))
        else:
            leaders = cluster.leaders() if fault.target == "leader" else []
            self._begin(fault, random, leaders[0] if leaders else random.choice(cluster.members()))

    def _release(self, node: Node, what: str) -> None:
        if waiting := self._waiting.get(what):
            self._cluster.events.after(0, waiting.pop(0), node)

    def _begin(self, fault: Fault, random: Random, node: Node) -> None:
        cluster, effect = self._cluster, KINDS[fault.kind](self, node, random)
        line = len(cluster.timeline)
        if self._healed or (description := next(effect, None)) is None:
            return
        cluster.reached[f"fault: {fault.kind}"] += 1
        cluster.record(f"{fault.kind}: {description}")
        cluster.timeline.insert(line, cluster.timeline.pop())  # the cause before its effects
        if fault.kind not in _MOMENTARY:
            self._active[effect] = f"{fault.kind}: {description}"
            cluster.events.after(fault.seconds, self._end, effect)

    def _end(self, effect: Iterator[str]) -> None:
        if effect in self._active:
            self._cluster.record(f"end of {self._active.pop(effect)}")
            next(effect, None)

    # The network

    def _others(self, node: Node, random: Random) -> list[str]:
        cluster = self._cluster
        names = [each.name for each in cluster.nodes.values() if each is not node and (each.up or each.process)]
        return random.sample(names, len(names))

    def _cut(self, links: list[Link], description: str) -> Iterator[str]:
        self._cluster.network.cut(links)
        yield description
        self._cluster.network.heal(links)

    def _isolation(self, node: Node, random: Random) -> Iterator[str]:
        if random.random() < 0.5:  # the others then elect at once, while a leader still believes that it leads
            node.reset_connections()
        return self._cut(between([node.name], list(self._cluster.nodes)), node.name)

    def _partition(self, node: Node, random: Random) -> Iterator[str]:
        names = [node.name, *self._others(node, random)]
        size = (len(names) + random.randrange(2)) // 2
        return self._cut(between(names[:size], names[size:]), " ".join([*names[:size], "|", *names[size:]]))

    def _one_way(self, node: Node, random: Random) -> Iterator[str]:
        senders, receivers = random.sample([[node.name], self._others(node, random)[random.randrange(2) :]], 2)
        return self._cut(list(product(senders, receivers)), " ".join([*senders, "cannot reach", *receivers]))

    def _bridge(self, node: Node, random: Random) -> Iterator[str]:
        middle, *rest = [*self._others(node, random), node.name]
        left, right = rest[::2], rest[1::2]
        return self._cut(between(left, right), " ".join(["only", middle, "reaches both", *left, "and", *right]))

    def _ring(self, node: Node, random: Random) -> Iterator[str]:
        names = [node.name, *self._others(node, random)]
        if links := across_ring(names):
            yield from self._cut(links, " ".join(names))

    def _degrade(self, _: Node, random: Random, *, setting: str, most: float) -> Iterator[str]:
        network, amount = self._cluster.network, random.uniform(most / 8, most)
        setattr(network, setting, getattr(network, setting) + amount)
        yield f"{amount:.3f} s" if setting == "latency" else f"{amount:.0%}"
        setattr(network, setting, getattr(network, setting) - amount)

    def _reset(self, node: Node, _: Random) -> Iterator[str]:
        node.reset_connections()
        yield node.name

    def _large_packets(self, node: Node, _: Random) -> Iterator[str]:
        self._cluster.network.small_packets_only[node.name] += 1
        yield f"from {node.name}"
        self._cluster.network.small_packets_only[node.name] -= 1

    def _stranger(self, node: Node, random: Random) -> Iterator[str]:
        node.kill()
        node.stranger = random.choice(("single", "f" * 16))
        yield f"{'a single server' if node.stranger == 'single' else 'another cluster'} in place of {node.name}"
        node.start()

    # Processes and clocks

    def _kill(self, node: Node, _: Random, *, power_loss: bool) -> Iterator[str]:
        node.kill(power_loss=power_loss)
        yield node.name
        node.start()

    def _shutdown(self, node: Node, _: Random) -> Iterator[str]:
        if not node.paused:
            node.step(node.shut_down)
            yield node.name
            node.start()

    def _kill_in_write(self, node: Node, random: Random, *, power_loss: bool) -> Iterator[str]:
        node.kill_in_write(random.randint(1, random.choice((4, 25))), power_loss=power_loss)
        yield node.name
        node.kill_in_write(0, power_loss=False)
        node.start()

    def _blackout(self, _node: Node, _: Random) -> Iterator[str]:
        nodes = [node for node in self._cluster.nodes.values() if node.up]
        for node in nodes:
            node.kill(power_loss=True)
        yield "all nodes"
        for node in nodes:
            node.start()

    def _pause(self, node: Node, _: Random) -> Iterator[str]:
        node.pause()
        yield node.name
        node.resume()

    def _clock_jump(self, node: Node, random: Random) -> Iterator[str]:
        wall, monotonic = random.choice((-30, -2, 2, 30)), random.choice((0, 0.5, 5))
        node.clock.advance(monotonic)
        node.clock.jump(wall - monotonic)
        yield f"{node.name}, wall clock {wall:+} s, monotonic clock {monotonic:+} s"
        node.clock.jump(-wall)

    # Disks

    def _disk_full(self, node: Node, _: Random) -> Iterator[str]:
        node.fill_disk(True)
        yield node.name
        node.fill_disk(False)
        node.start()

    def _disk_error(self, node: Node, random: Random, *, sync: bool) -> Iterator[str]:
        node.fail_disk(random.randint(1, 4), sync=sync)
        yield node.name
        node.kill(power_loss=random.random() < 0.5)
        node.start()

    def _slow_disk(self, node: Node, random: Random) -> Iterator[str]:
        seconds = random.choice((0.05, 0.5, 3.0))
        node.sync_seconds += seconds
        yield f"{node.name}, up to {seconds} s"
        node.sync_seconds -= seconds

    def _hung_read(self, node: Node, _: Random) -> Iterator[str]:
        node.hang_reads(True)
        yield node.name
        node.hang_reads(False)

    def _may_lose_state(self, node: Node | None) -> bool:
        others = [other for other in self._cluster.nodes.values() if other is not node]
        return self._cluster.invariants.membership is not None and not any(other.lacks_state for other in others)

    def _wipe(self, node: Node, _: Random) -> Iterator[str]:
        if self._may_lose_state(node):
            node.wipe()
            yield node.name
            node.start()

    def _loss(self, node: Node, random: Random, *, old_copy: bool) -> Iterator[str]:
        """Take from a node what it stores during the fault. Often no majority is left that has it either."""
        cluster, worst = self._cluster, random.random() < 0.7
        leader = self._leader(node)
        followers = [each for each in cluster.members() if each is not leader]
        if worst and node is leader and followers:
            node = random.choice(followers)
        if node.core is None or node.core.recovering:
            return
        files = node.copy() if old_copy else None
        behind = [each for each in followers if each is not node][: len(followers) // 2] if worst else []
        links = between([each.name for each in behind], list(cluster.nodes))
        yield from self._cut(links, " ".join([node.name, *(f"while {each.name} is cut off" for each in behind)]))
        if node.core is None or not self._may_lose_state(node):
            return
        for other in cluster.members() if worst else ():
            if other is not node and other not in behind:
                other.kill()
                cluster.events.after(1.5, other.start)
        if old_copy:
            node.put_back(files)
        else:
            node.lose_end()
        cluster.note(node, "is put back from a copy" if old_copy else "loses the end of its log")
        node.start()

    def _move(self, _node: Node, _: Random) -> Iterator[str]:
        nodes = [node for node in self._cluster.nodes.values() if node.core is not None and not node.core.recovering]
        if self._may_lose_state(None):
            for node in nodes:
                node.kill()
                node.put_back(node.copy())
            yield "all nodes get copies of their own files"
            for node in nodes:
                node.start()

    # The operator

    def _leader(self, node: Node) -> Node:
        leaders = self._cluster.leaders()
        return leaders[0] if leaders and node not in leaders else node

    def _transfer(self, node: Node, random: Random) -> Iterator[str]:
        node = self._leader(node)
        successor = random.choice([None, *self._others(node, random)])
        node.after(0, node.transfer, successor)
        yield f"from {node.name} to {successor or 'the best follower'}"

    def _membership_change(self, node: Node, random: Random) -> Iterator[str]:
        node = self._leader(node)
        if node.core is None:
            return
        membership = node.core.membership
        outside = [name for name in self._cluster.nodes if name not in membership.nodes]
        if outside and (len(membership.voters) <= self._fewest_voters or random.random() < 0.5):
            member = random.choice(outside)
            self._cluster.nodes[member].start()
            node.after(0, node.add, member)
            yield f"{node.name} is asked to add {member}"
        else:
            member = random.choice(membership.nodes)
            node.after(0, self._remove, node, member)
            yield f"{node.name} is asked to remove {member}"

    def _remove(self, node: Node, member: str) -> None:
        if node.core and len(node.core.membership.without(member).voters) >= self._fewest_voters:
            node.remove(member)

    def _snapshot(self, _node: Node, _: Random) -> Iterator[str]:
        for node in self._cluster.nodes.values():
            node.after(0, node.snapshot)
        yield "all nodes"


KINDS: dict[str, Callable[[Injector, Node, Random], Iterator[str]]] = {
    "isolation": Injector._isolation,
    "partition": Injector._partition,
    "one-way partition": Injector._one_way,
    "bridge": Injector._bridge,
    "ring": Injector._ring,
    "delay": partial(Injector._degrade, setting="latency", most=0.2),
    "loss": partial(Injector._degrade, setting="loss", most=0.6),
    "reordering": partial(Injector._degrade, setting="reordering", most=0.6),
    "duplication": partial(Injector._degrade, setting="duplication", most=0.5),
    "connection reset": Injector._reset,
    "large packets lost": Injector._large_packets,
    "stranger": Injector._stranger,
    "shutdown": Injector._shutdown,
    "kill": partial(Injector._kill, power_loss=False),
    "kill in a write": partial(Injector._kill_in_write, power_loss=False),
    "power loss": partial(Injector._kill, power_loss=True),
    "power loss in a write": partial(Injector._kill_in_write, power_loss=True),
    "blackout": Injector._blackout,
    "pause": Injector._pause,
    "clock jump": Injector._clock_jump,
    "disk full": Injector._disk_full,
    "write error": partial(Injector._disk_error, sync=False),
    "sync error": partial(Injector._disk_error, sync=True),
    "slow disk": Injector._slow_disk,
    "hung read": Injector._hung_read,
    "wipe": Injector._wipe,
    "lost end": partial(Injector._loss, old_copy=False),
    "old copy": partial(Injector._loss, old_copy=True),
    "move": Injector._move,
    "transfer": Injector._transfer,
    "membership change": Injector._membership_change,
    "snapshot": Injector._snapshot,
}
_LOSSES = ("wipe", "lost end", "old copy")
_MOMENTARY = ("connection reset", "transfer", "membership change", "snapshot")
