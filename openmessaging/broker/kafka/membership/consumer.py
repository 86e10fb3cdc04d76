"""Groups whose partitions the server assigns: Kafka's consumer protocol (KIP-848), and its share groups.

Each change raises the group's epoch and gives every member a *target*. Members move there by their heartbeats, without
waiting for one another: first they give partitions up, then they take the epoch and the partitions that are free.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Set
from typing import Self

import msgspec

from openmessaging.broker.kafka.membership.assignors import ASSIGNORS, TopicPartition
from openmessaging.broker.kafka.membership.members import MAX_MEMBERS, Members, Write, decode_members
from openmessaging.model.kafka.errors import Error, KafkaError

JOIN, LEAVE, AWAY = 0, -1, -2
"""The special member epochs. A static member that is away keeps its partitions for its session timeout."""


class Subscription(msgspec.Struct, array_like=True, frozen=True):
    """A member's subscription and timeouts, with the topics that currently match."""

    topics: list[str] = []
    pattern: str = ""
    assignor: str = ""
    session_timeout: float = 0.0
    rebalance_timeout: float = 0.0
    queues: frozenset[str] = frozenset()
    partitions: dict[int, int] = {}
    """The number of partitions by queue id."""


class Member(msgspec.Struct, array_like=True, eq=False):
    """A group member, as it is stored."""

    id: str
    instance_id: str | None
    rack_id: str | None = None
    client_id: str = ""
    host: str = ""
    subscription: Subscription = Subscription()
    epoch: int = JOIN
    previous_epoch: int = JOIN
    owns_since: int = 1
    """The first epoch since which it has lost no partition. A commit with any of them is safe."""
    target: set[TopicPartition] = set()
    assigned: set[TopicPartition] = set()
    revoking: set[TopicPartition] = set()
    """The partitions pending revocation."""

    @property
    def queues(self) -> frozenset[str]:
        """The queues that it subscribes to."""
        return self.subscription.queues

    def stored(self) -> Member:
        """Return what is stored of the member, which is all of it."""
        return self


class ConsumerGroup:
    """The members of one group. Methods raise KafkaError. Call `expire` at `next_deadline`."""

    kind = protocol_type = "consumer"

    def __init__(self) -> None:
        self.epoch = 0
        self.members: Members[Member] = Members()
        self._owned: set[TopicPartition] = set()
        """The partitions that are assigned to a member, or that one has yet to give up."""
        self._asked_to_revoke: dict[str, float] = {}

    @classmethod
    def restored(cls, now: float, stored: Mapping[str, bytes]) -> Self:
        """Load a group from its stored metadata, and restart its session timeouts."""
        group = cls()
        (group.epoch,) = msgspec.msgpack.decode(stored[cls.kind])
        for member in decode_members(stored, Member):
            group.members.add(member)
            group._owned |= member.assigned | member.revoking
            group._asked_to_revoke[member.id] = now
            group._renew_session(now, member)
        return group

    def save(self, stored: Mapping[str, bytes], write: Write) -> None:
        """Write what has changed, as `Members.save` does."""
        self.members.save(self.kind, (self.epoch,), stored, write)

    @property
    def phase(self) -> str:
        """Its state, under Kafka's name for it."""
        if not self.members:
            return "Empty"
        return "Stable" if all(map(self._is_settled, self.members.values())) else "Reconciling"

    @property
    def assignor(self) -> str:
        """The assignor that most members ask for."""
        votes = Counter(filter(None, (each.subscription.assignor for each in self.members.values())))
        return max(ASSIGNORS, key=votes.__getitem__)

    def join(self, now: float, member: Member) -> None:
        """Add a member that owns nothing. It takes the place of an earlier one with its id or its instance id."""
        static = self.members.static(member.instance_id)
        if static is not None and static.id != member.id and static.epoch != AWAY:
            reason = f"another running consumer has the group.instance.id {member.instance_id!r}"
            raise KafkaError(Error.UNRELEASED_INSTANCE_ID, reason)
        before = static or self.members.get(member.id)
        if self.members.get(member.id, before) is not before:
            raise KafkaError(Error.FENCED_INSTANCE_ID)
        if before is None and len(self.members) >= MAX_MEMBERS:
            raise KafkaError(Error.GROUP_MAX_SIZE_REACHED, f"a group has at most {MAX_MEMBERS:,} members")
        if before is not None:
            member.target = before.target
            self._drop(before)
        self.members.add(member)
        if before is None or before.subscription != member.subscription:
            self._rebalance()
        member.owns_since = self.epoch
        self._reconcile(now, member, None)
        self._renew_session(now, member)

    def check_epoch(self, member: Member, epoch: int, owned: Set[TopicPartition] | None) -> None:
        """Refuse a heartbeat with an old epoch, unless the member has only missed the last answer."""
        has_missed = epoch == member.previous_epoch and owned is not None and owned <= member.assigned
        if epoch != member.epoch and (not has_missed or member.epoch == AWAY):
            raise KafkaError(Error.FENCED_MEMBER_EPOCH)

    def keep_alive(self, now: float, member: Member, subscription: Subscription) -> bool:
        """Record a heartbeat; return whether the member's subscription and assignment are up to date."""
        self._renew_session(now, member)
        return self._is_settled(member) and subscription == member.subscription

    def update(self, now: float, member: Member, subscription: Subscription, owned: Set[TopicPartition] | None) -> None:
        """Update a member's subscription, and reconcile its partitions with its target assignment."""
        if subscription != member.subscription:
            before = member.subscription
            self.members.remove(member)  # It is indexed by its queues.
            member.subscription = subscription
            self.members.add(member)
            self._resubscribed(before, subscription)

        self._reconcile(now, member, owned)
        self._renew_session(now, member)

    def leave(self, now: float, member_id: str, instance_id: str | None, *, returns: bool = False) -> None:
        """Remove a member, or keep the partitions of a static one that `returns`."""
        member = self.member(member_id, instance_id)
        if returns and member.instance_id is not None:
            member.epoch = AWAY
            self._assign(member, member.assigned & member.target)
            self._renew_session(now, member)
        else:
            self._drop(member)
            self._rebalance()

    def member(self, member_id: str, instance_id: str | None, epoch: int | None = None) -> Member:
        """Look up a member, a static one also by its instance id alone. Refuses an epoch that may not commit."""
        found = self.members.get(member_id) if member_id else self.members.static(instance_id)
        if found is None or instance_id not in (None, found.instance_id):
            raise KafkaError(Error.FENCED_INSTANCE_ID if self.members.static(instance_id) else Error.UNKNOWN_MEMBER_ID)
        if epoch is not None and not min(found.owns_since, found.epoch) <= epoch <= found.epoch:
            raise KafkaError(Error.STALE_MEMBER_EPOCH)
        return found

    def check_commit(self, _: float, member_id: str, instance_id: str | None, epoch: int) -> None:
        """Refuse the offsets of a consumer that may have lost its partitions."""
        self.member(member_id, instance_id, epoch)

    def next_deadline(self) -> float:
        """The time of the next session or rebalance timeout; infinite for a group that can be forgotten."""
        return self.members.next_timeout()

    def expire(self, now: float) -> list[Member]:
        """Remove and return the members whose session or rebalance timeout has passed."""
        gone = [self.members[member_id] for member_id in self.members.timeouts.due(now, MAX_MEMBERS)]
        for each in gone:
            self._drop(each)
        if gone:
            self._rebalance()
        return gone

    def _renew_session(self, now: float, member: Member) -> None:
        timeout = now + member.subscription.session_timeout
        if member.revoking:
            timeout = min(timeout, self._asked_to_revoke[member.id] + member.subscription.rebalance_timeout)
        self.members.timeouts.put(member.id, timeout)

    def _resubscribed(self, before: Subscription, after: Subscription) -> None:
        """Begin the epoch that follows the change of one member's subscription."""
        if before.partitions == after.partitions and before.assignor == after.assignor:
            self.epoch += 1
            return

        if before.topics == after.topics and before.pattern == after.pattern:
            # Topics or partitions have come or gone. The other members will notice too, and one rebalance does for all.
            for each in self.members.values():
                if each.subscription == before:
                    each.subscription = msgspec.structs.replace(before, partitions=after.partitions)
                    self.members.changed.add(each.id)
        self._rebalance()

    def _is_settled(self, member: Member) -> bool:
        return member.epoch in (self.epoch, AWAY) and member.assigned == member.target

    def _rebalance(self) -> None:
        self.epoch += 1
        members = sorted(self.members.values(), key=lambda each: each.instance_id or each.id)
        subscriptions = {each.id: each.subscription.partitions for each in members}
        targets = ASSIGNORS[self.assignor](subscriptions, {each.id: each.target for each in members})
        for each in members:
            if each.target == targets[each.id]:
                continue

            each.target = targets[each.id]
            self.members.changed.add(each.id)
            if each.epoch == AWAY:  # it reads nothing, so nobody need wait for it
                self._assign(each, each.assigned & each.target)

    def _reconcile(self, now: float, member: Member, owned: Set[TopicPartition] | None) -> None:
        if member.revoking:
            if owned is None or not member.revoking.isdisjoint(owned):
                return
            member.owns_since = self.epoch

        revoking = member.assigned - member.target
        self._assign(member, member.assigned - revoking, revoking)
        if revoking:
            self._asked_to_revoke[member.id] = now
            return

        free = member.target - self._owned
        self._advance(member, member.assigned | free)

    def _advance(self, member: Member, assigned: set[TopicPartition]) -> None:
        self._assign(member, assigned)
        if member.epoch != self.epoch:
            member.previous_epoch, member.epoch = member.epoch, self.epoch

    def _assign(
        self, member: Member, assigned: set[TopicPartition], revoking: Set[TopicPartition] = frozenset()
    ) -> None:
        self._owned -= member.assigned | member.revoking
        self._owned |= assigned | revoking
        member.assigned = assigned
        member.revoking = set(revoking)
        self.members.changed.add(member.id)

    def _drop(self, member: Member) -> None:
        self.members.remove(member)
        self._owned -= member.assigned | member.revoking
        self._asked_to_revoke.pop(member.id, None)


class ShareGroup(ConsumerGroup):
    """A group in which each member reads all partitions of its topics. Leases keep the members apart."""

    kind = protocol_type = "share"
    assignor = "simple"

    def _resubscribed(self, _: Subscription, __: Subscription) -> None:
        self._rebalance()

    def _rebalance(self) -> None:
        self.epoch += 1

    def _is_settled(self, _: Member) -> bool:
        return True

    def _reconcile(self, _: float, member: Member, __: Set[TopicPartition] | None) -> None:
        counts = member.subscription.partitions
        self._advance(member, {(queue, number) for queue, count in counts.items() for number in range(count)})
