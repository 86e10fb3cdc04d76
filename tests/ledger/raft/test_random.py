"""Random schedules for the core alone, in which a message may arrive again at any later time."""

from contextlib import suppress
from random import Random

import pytest

from openmessaging.ledger.raft import DiskState, Refused, Role
from tests.ledger.raft.cluster import Cluster


def disturb(cluster, random, name):
    core, other = cluster[name], random.choice("abcde")
    leader = cluster[cluster.leader or name]
    match random.randrange(10):
        case 0:
            random.choice([cluster.crash, cluster.kill])(name)
            cluster.start(name)
        case 1:
            cluster.isolate(name + other)
        case 2 | 3:
            cluster.cuts.clear()
        case 4:
            cluster.compact(name)
        case 5:
            leader.transfer(other, cluster.now)
        case 6 if other not in leader.membership.nodes:
            leader.change_membership(leader.membership.with_learner(other), cluster.now)
        case 6 if len(leader.membership.voters) > 3:
            leader.change_membership(leader.membership.without(other), cluster.now)
        case 7 if all(node in cluster.votes and not cluster.votes[node].recovering for node in cluster.cores):
            cluster.wipe(name)
        case 8:
            cluster.disk(name, random.choices(list(DiskState), [6, 1, 1, 1])[0])
        case 9:
            core.disconnected(other, cluster.now)


def explore(seed):
    random = Random(seed)
    names = random.choice(["abc", "abcde"])
    cluster = Cluster(names, seed=seed, batch_bytes=2, inflight_batches=3, preferred=random.choice([(), ("b",)]))
    cluster.run(random.choice([0, 3]))
    reads = []
    for _ in range(4000):
        name, draw = random.choice(names), random.random()
        core = cluster[name]
        if draw < 0.6:
            if cluster.network:
                cluster.deliver(*cluster.network.pop(random.randrange(min(6, len(cluster.network)))))
        elif draw < 0.78:
            cluster.sync(name)
        elif draw < 0.9:
            cluster.now += random.random() / 8
            core.tick(cluster.now)
        elif draw < 0.94:
            if core.writable:
                cluster.write(name, random.randint(1, 3))
                reads.append((core, core.term, core.read_index(cluster.now), len(cluster.committed) - 1))
        elif draw < 0.98:
            if cluster.transfers:
                cluster.install(*cluster.transfers.pop())
            elif cluster.sent:
                cluster.deliver(*random.choice(cluster.sent))
        else:
            with suppress(Refused):
                disturb(cluster, random, name)
        cluster.collect(name)
        for reader, term, ticket, committed in reads[-4:]:
            if reader.role is Role.LEADER and reader.term == term and reader.confirmed_read >= ticket:
                assert reader.commit_index >= committed, "stale read"
    cluster.cuts.clear()
    for name in names:
        cluster.disk(name, DiskState.OK)
    cluster.run(10)
    if cluster[cluster.leader].term_start > min(core.commit_index for core in cluster.cores.values()):
        cluster.run(1)  # a preferred node may just have taken over
    cluster.converged()


@pytest.mark.parametrize(
    "seeds",
    [range(30), *(pytest.param(range(first, first + 330), marks=pytest.mark.soak) for first in range(30, 3000, 330))],
    ids=str,
)
def test_safe_under_faults_and_live_after_them(seeds):
    for seed in seeds:
        try:
            explore(seed)
        except Exception as failure:
            failure.add_note(f"seed {seed}")
            raise
