"""Groups whose partitions the server assigns."""

from random import Random

import pytest
from msgspec.structs import astuple, replace

from openmessaging.broker.kafka.membership.assignors import by_range, uniform
from openmessaging.broker.kafka.membership.consumer import ConsumerGroup, Member, Subscription
from openmessaging.broker.kafka.membership.members import MAX_STORED_BYTES
from openmessaging.model.kafka.errors import Error, KafkaError

SESSION, REBALANCE = 45, 10


def subscription(partitions):
    return Subscription(session_timeout=SESSION, rebalance_timeout=REBALANCE, partitions=partitions)


def join(group, name, instance_id=None):
    group.join(0, member := Member(name, instance_id, subscription=subscription({1: 4})))
    return member


def beat(group, *members):
    for each in members:
        group.update(0, each, each.subscription, each.assigned)


def save(group, stored):
    """Return the stored records after the group has written its changes."""
    changed = dict(stored)
    group.save(stored, changed.update)
    return {key: record for key, record in changed.items() if record is not None}


def fields_of(group):
    return {each.id: astuple(each) for each in group.members.values()}


class Consumer:
    """A client whose answers get lost, and which takes its time to give partitions up."""

    def __init__(self, name, queues):
        self.name, self.queues = name, queues
        self.epoch, self.owned, self.told = 0, set(), set()

    def heartbeat(self, group, counts, *, lost=False):
        wanted = subscription({queue: counts[queue] for queue in self.queues})
        wanted = replace(wanted, topics=sorted(map(str, self.queues)))
        if self.epoch == 0:
            group.join(0, member := Member(self.name, None, subscription=wanted))
        else:
            member = group.member(self.name, None)
            try:
                group.check_epoch(member, self.epoch, self.owned)
            except KafkaError:
                self.epoch, self.owned, self.told = 0, set(), set()
                return
            if not group.keep_alive(0, member, wanted):
                group.update(0, member, wanted, self.owned)
        if not lost:
            self.epoch, self.told = member.epoch, set(member.assigned)
            self.owned |= self.told

    def revoke(self):
        self.owned &= self.told


@pytest.mark.parametrize("seed", range(30))
def test_no_partition_ever_has_two_owners_and_each_gets_one(seed):
    chance, group, counts = Random(seed), ConsumerGroup(), {1: 3, 2: 5, 3: 1}
    consumers = [Consumer(name, [1, 2]) for name in "abcde"]
    stored = {}
    for _ in range(400):
        consumer, draw = chance.choice(consumers), chance.random()
        if draw < 0.6:
            consumer.heartbeat(group, counts, lost=chance.random() < 0.2)
        elif draw < 0.85:
            consumer.revoke()
        elif draw < 0.89:
            consumer.queues = chance.sample(sorted(counts), chance.randint(0, 3))
        elif draw < 0.91:
            counts[chance.choice(sorted(counts))] += 1
        elif draw < 0.95 and consumer.epoch:
            group.leave(0, consumer.name, None)
            consumer.epoch, consumer.owned = 0, set()
        elif group.members:
            group = ConsumerGroup.restored(0, stored)

        stored = save(group, stored)
        assert not group.members or fields_of(ConsumerGroup.restored(0, stored)) == fields_of(group)
        owned = [partition for each in consumers for partition in each.owned]
        assert len(owned) == len(set(owned))
    for consumer in consumers * 6:
        consumer.heartbeat(group, counts)
        consumer.revoke()
    wanted = {(queue, number) for each in consumers for queue in each.queues for number in range(counts[queue])}
    assert (group.phase, sorted(x for each in consumers for x in each.owned)) == ("Stable", sorted(wanted))
    assert all(queue in each.queues for each in consumers for queue, _ in each.owned)


def test_uniform_is_even_and_moves_only_what_a_new_member_needs():
    before = {}
    for name in "abcdefg":
        after = uniform({each: {1: 13, 2: 7} for each in (*before, name)}, before | {name: set()})
        assert max(map(len, after.values())) - min(map(len, after.values())) <= 1
        assert all(after[each] <= before[each] for each in before)
        before = after


def test_range_keeps_equal_partitions_of_two_topics_together():
    assert by_range({each: {1: 3, 2: 3} for each in "ab"}, {})["b"] == {(1, 2), (2, 2)}


def test_a_new_or_deleted_topic_moves_no_other_partitions():
    first, second = join(group := ConsumerGroup(), "first"), join(group, "second")
    beat(group, first, first, second)
    group.update(0, first, replace(subscription({1: 4, 2: 4}), queues=frozenset("n")), None)
    assert (len(first.assigned), first.revoking, len(second.assigned)) == (4, set(), 2)
    group.update(0, second, first.subscription, None)
    group.update(0, first, subscription({1: 4}), None)
    assert (first.target, second.target) == ({(1, 0), (1, 1)}, {(1, 2), (1, 3)})


def test_a_member_that_keeps_its_partitions_too_long_is_removed():
    slow, other = join(group := ConsumerGroup(), "slow"), join(group, "other")
    beat(group, slow, other)
    assert (other.assigned, group.next_deadline(), group.expire(REBALANCE)) == (set(), REBALANCE, [slow])
    beat(group, other)
    stored = save(group, {})
    assert (len(other.assigned), group.expire(SESSION), save(group, stored)) == (4, [other], {})


def test_an_old_epoch_may_commit_only_if_no_partition_was_lost_since():
    member, other = join(group := ConsumerGroup(), "a"), join(group, "b")
    beat(group, member, member, other)
    group.leave(0, "b", None)
    beat(group, member)
    assert (member.epoch, group.member("a", None, 2)) == (3, member)
    with pytest.raises(KafkaError, match="STALE_MEMBER_EPOCH"):
        group.check_commit(0, "a", None, 1)


def test_a_static_member_returns_to_its_partitions_and_cannot_run_twice():
    static, other = join(group := ConsumerGroup(), "first", "pod-1"), join(group, "other")
    beat(group, static, static, other)
    with pytest.raises(KafkaError) as refusal:
        join(group, "twin", "pod-1")
    group.leave(0, "first", None, returns=True)
    beat(group, other)
    assert (refusal.value.code, len(other.assigned)) == (Error.UNRELEASED_INSTANCE_ID, 2)
    assert (join(group, "second", "pod-1").assigned, group.epoch) == (static.assigned, 2)


def test_changes_that_could_not_be_written_are_written_with_the_next():
    def refuse(_):
        raise OSError("the disk is full")

    join(group := ConsumerGroup(), "first")
    stored = save(group, {})
    join(group, "second")
    with pytest.raises(OSError, match="full"):
        group.save(stored, refuse)

    assert fields_of(ConsumerGroup.restored(0, save(group, stored))) == fields_of(group)


def test_a_group_is_stored_only_while_it_is_small_enough():
    join(group := ConsumerGroup(), "small")
    stored = save(group, {})
    group.join(0, Member("large", None, client_id="x" * MAX_STORED_BYTES))
    assert save(group, stored) == {}

    group.leave(0, "large", None)
    assert save(group, {}).keys() == stored.keys()
