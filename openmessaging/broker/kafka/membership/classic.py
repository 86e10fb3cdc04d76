"""A group whose members own partitions, fenced by a generation: Kafka's classic rebalance protocol.

When a member comes or goes, all *join* again, which starts a generation. One of them, the leader, then divides the
partitions, and all *sync* to get their share. Subscriptions and assignments are opaque bytes here.

Each complete generation is stored, so its members outlast a restart. An answer that has to wait for other members goes
to a callback, exactly once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from enum import StrEnum
from math import inf
from typing import NamedTuple, Self

import msgspec

from openmessaging.broker.kafka.membership.members import MAX_MEMBERS, Members, Write, count_down, decode_members
from openmessaging.model.kafka.errors import Error, KafkaError

INITIAL_DELAY = 0.2
"""Seconds for which an empty group waits for members that start together. A later one waits for a heartbeat."""


class Phase(StrEnum):
    """The state of a group, under Kafka's name for it."""

    EMPTY = "Empty"
    JOINING = "PreparingRebalance"
    SYNCING = "CompletingRebalance"
    STABLE = "Stable"


class Joined(NamedTuple):
    """The answer to a join. Only the leader gets `members`."""

    generation: int
    protocol: str
    leader: str
    members: list[Member]
    assigned: bool
    """Whether the generation has its assignment already."""


class Member(msgspec.Struct, eq=False):
    """A group member, with the settings of its last JoinGroup."""

    id: str
    instance_id: str | None
    """The name of a static member, which keeps its partitions through a restart within its session timeout."""
    protocols: dict[str, bytes]
    """Its subscription per assignment strategy, the preferred one first."""
    session_timeout: float
    rebalance_timeout: float
    queues: frozenset[str] = frozenset()
    """The queues that it subscribes to, if they are known."""
    client_id: str = ""
    host: str = ""
    assignment: bytes = b""
    on_joined: Callable[[Joined | KafkaError], object] | None = None
    on_synced: Callable[[bytes | KafkaError], object] | None = None

    def stored(self) -> _StoredMember:
        """The member's metadata to store."""
        fields = {name: getattr(self, name) for name in _StoredMember._fields}
        return _StoredMember(**fields)._replace(protocols=list(self.protocols.items()))  # a map would lose their order


class _StoredMember(NamedTuple):
    id: str
    instance_id: str | None
    protocols: list[tuple[str, bytes]]
    session_timeout: float
    rebalance_timeout: float
    queues: frozenset[str]
    client_id: str
    host: str
    assignment: bytes


class ClassicGroup:
    """The members of one group. Methods raise KafkaError. Call `expire` at `next_deadline`."""

    kind = "classic"

    def __init__(self) -> None:
        self.phase = Phase.EMPTY
        self.generation = 0
        self.protocol_type = self.protocol = self.leader = ""
        self.members: Members[Member] = Members()
        self.invited: set[str] = set()
        """Ids that were given out and have not joined yet. They time out as members do."""
        self._joining: set[str] = set()
        """The ids of the members that wait for the answer to a join."""
        self._supporters: Counter[str] = Counter()
        """How many members know each protocol."""
        self._deadline = inf
        """When the current phase of a rebalance times out."""

    @classmethod
    def restored(cls, now: float, stored: Mapping[str, bytes]) -> Self:
        """Load a group from its stored metadata, and restart its session timeouts."""
        group = cls()
        group.phase = Phase.STABLE
        group.generation, group.protocol_type, group.protocol, group.leader = msgspec.msgpack.decode(stored[cls.kind])
        for each in decode_members(stored, _StoredMember):
            fields = each._asdict()
            fields["protocols"] = dict(each.protocols)
            group._add(now, Member(**fields))
        return group

    def save(self, stored: Mapping[str, bytes], write: Write) -> None:
        """Write what has changed, as `Members.save` does. Nothing is written during a rebalance."""
        if self.phase in (Phase.STABLE, Phase.EMPTY):
            group = (self.generation, self.protocol_type, self.protocol, self.leader)
            self.members.save(self.kind, group, stored, write)

    def invite(self, now: float, member: Member, protocol_type: str) -> None:
        """Reserve an id for a new member. One that knows its id can repeat a join without becoming two."""
        self._check_fits(member, protocol_type, None)
        self.invited.add(member.id)
        self.members.timeouts.put(member.id, now + member.session_timeout)

    def join(self, now: float, member: Member, protocol_type: str, *, new: bool) -> None:
        """Add a member, or take its new subscription. `member.on_joined` gets the answer."""
        new = new or member.id in self.invited
        before = self.members.static(member.instance_id) if new else self.member(member.id, member.instance_id)
        self._check_fits(member, protocol_type, before)
        self.invited.discard(member.id)
        self.protocol_type = protocol_type
        if before is not None:
            member.assignment = before.assignment
            self._drop(before, Error.FENCED_INSTANCE_ID if new else Error.REBALANCE_IN_PROGRESS)
            self.leader = member.id if self.leader == before.id else self.leader
        self._add(now, member)
        if before is not None and self._keeps_generation(before, member):
            self._answer_join(now, member)
        else:
            self._rebalance(now)

    def _keeps_generation(self, before: Member, member: Member) -> bool:
        if before.id != member.id:  # a static member has restarted
            return self.phase is Phase.STABLE and member.queues == before.queues and self._vote() == self.protocol
        if member.protocols != before.protocols:
            return False
        # It has missed its answer. A leader also joins when it sees that the partitions have changed.
        return self.phase is Phase.SYNCING or (self.phase is Phase.STABLE and member.id != self.leader)

    def _check_fits(self, member: Member, protocol_type: str, before: Member | None) -> None:
        others = len(self.members) if before is None else len(self.members) - 1
        if before is None and member.id not in self.invited and others + len(self.invited) >= MAX_MEMBERS:
            raise KafkaError(Error.GROUP_MAX_SIZE_REACHED, f"a group has at most {MAX_MEMBERS:,} members")

        replaced = Counter(() if before is None else before.protocols.keys())
        shared = [name for name in member.protocols if self._supporters[name] - replaced[name] == others]
        if not shared or not protocol_type or (others and protocol_type != self.protocol_type):
            reason = "the member shares no assignment strategy with its group. Give all the same one"
            raise KafkaError(Error.INCONSISTENT_GROUP_PROTOCOL, reason)

    def sync(
        self, now: float, member: Member, assignments: Mapping[str, bytes], done: Callable[[bytes | KafkaError], object]
    ) -> None:
        """Give a member its assignment, once the leader has brought `assignments` for all."""
        self.heartbeat(now, member)
        if member.on_synced is not None:
            member.on_synced(KafkaError(Error.REBALANCE_IN_PROGRESS))
        if self.phase is Phase.STABLE:
            done(member.assignment)
            return

        member.on_synced = done
        self._renew_session(now, member)
        if member.id == self.leader:
            self.phase, self._deadline = Phase.STABLE, inf
            for each in self.members.values():
                each.assignment = assignments.get(each.id, b"")
            self.members.changed.update(self.members)
            self._answer_syncs(now, None)

    def heartbeat(self, now: float, member: Member) -> None:
        """Keep a member alive, and tell it if it must join again."""
        self._renew_session(now, member)
        if self.phase is Phase.JOINING:
            raise KafkaError(Error.REBALANCE_IN_PROGRESS)

    def check_commit(self, now: float, member_id: str, instance_id: str | None, generation: int) -> None:
        """Refuse the offsets of a consumer that may have lost its partitions. Anybody may set an empty group's."""
        if generation < 0 and not self.members:
            return
        self._renew_session(now, self.member(member_id, instance_id, generation))
        if self.phase is Phase.SYNCING:
            raise KafkaError(Error.REBALANCE_IN_PROGRESS)

    def leave(self, now: float, member_id: str, instance_id: str | None) -> None:
        """Remove a member. A static one may be named by its instance id alone."""
        if member_id in self.invited:
            self._uninvite(member_id)
            return

        named = None if member_id else self.members.static(instance_id)
        self._drop(named or self.member(member_id, instance_id), Error.UNKNOWN_MEMBER_ID)
        self._rebalance(now)

    def member(self, member_id: str, instance_id: str | None, generation: int | None = None) -> Member:
        """Look up a member. Raises KafkaError if it is unknown, fenced, or of another generation."""
        found = self.members.get(member_id)
        if found is None or instance_id not in (None, found.instance_id):
            raise KafkaError(Error.FENCED_INSTANCE_ID if self.members.static(instance_id) else Error.UNKNOWN_MEMBER_ID)
        if generation is not None and generation != self.generation:
            raise KafkaError(Error.ILLEGAL_GENERATION)
        return found

    def next_deadline(self) -> float:
        """The time of the next session or rebalance timeout; infinite for a group that can be forgotten."""
        return min(self._deadline, self.members.next_timeout())

    def expire(self, now: float) -> list[Member]:
        """Remove and return the members whose session or rebalance timeout has passed."""
        silent = set(self.members.timeouts.due(now, MAX_MEMBERS))
        for member_id in silent & self.invited:
            self._uninvite(member_id)

        overdue = self._deadline <= now
        gone = [each for each in self.members.values() if each.id in silent or (overdue and self._is_late(each))]
        for each in gone:
            self._drop(each, Error.UNKNOWN_MEMBER_ID)
        if gone or overdue:
            self._rebalance(now)
        return gone

    def _is_late(self, member: Member) -> bool:
        if self.phase is Phase.SYNCING:
            return member.on_synced is None
        return member.on_joined is None and member.instance_id is None

    def _rebalance(self, now: float) -> None:
        """Begin a rebalance, and start the next generation once all members have joined or it has timed out."""
        members = self.members
        if not members:
            self.phase, self.protocol, self.leader, self._deadline = Phase.EMPTY, "", "", inf
            return

        if self.phase is Phase.EMPTY:
            self.phase, self._deadline = Phase.JOINING, now + min(self._rebalance_timeout(), INITIAL_DELAY)
        elif self.phase is not Phase.JOINING:
            self.phase, self._deadline = Phase.JOINING, now + self._rebalance_timeout()
            self._answer_syncs(now, KafkaError(Error.REBALANCE_IN_PROGRESS))

        is_forming = not self.leader
        if (is_forming or len(self._joining) < len(members)) and now < self._deadline:
            return

        self._deadline = now + self._rebalance_timeout()
        joined = [each for each in members.values() if each.on_joined]
        if joined:  # otherwise only absent static members are left
            self.phase, self.protocol = Phase.SYNCING, self._vote()
            self.generation += 1
            self.leader = self.leader if members.get(self.leader) in joined else joined[0].id
            for each in joined:
                self._answer_join(now, each)

    def _rebalance_timeout(self) -> float:
        return max(each.rebalance_timeout for each in self.members.values())

    def _vote(self) -> str:
        """The protocol that most members prefer, of those that all know."""
        known = [each.protocols for each in self.members.values()]
        shared = set(known[0]).intersection(*known)
        return Counter(next(name for name in each if name in shared) for each in known).most_common(1)[0][0]

    def _answer_join(self, now: float, member: Member) -> None:
        done, member.on_joined = member.on_joined, None
        self._joining.discard(member.id)
        self._renew_session(now, member)

        members = list(self.members.values()) if member.id == self.leader else []
        assert done is not None
        done(Joined(self.generation, self.protocol, self.leader, members, self.phase is Phase.STABLE))

    def _answer_syncs(self, now: float, failure: KafkaError | None) -> None:
        for each in self.members.values():
            if (done := each.on_synced) is not None:
                each.on_synced = None
                self._renew_session(now, each)
                done(failure or each.assignment)

    def _renew_session(self, now: float, member: Member) -> None:
        if member.on_joined or member.on_synced:  # It sends no heartbeats while it waits for an answer.
            self.members.timeouts.discard(member.id)
        else:
            self.members.timeouts.put(member.id, now + member.session_timeout)

    def _uninvite(self, member_id: str) -> None:
        self.invited.remove(member_id)
        self.members.timeouts.discard(member_id)

    def _add(self, now: float, member: Member) -> None:
        self.members.add(member)
        self._supporters.update(member.protocols.keys())
        self._renew_session(now, member)
        if member.on_joined:
            self._joining.add(member.id)

    def _drop(self, member: Member, why: Error) -> None:
        self.members.remove(member)
        self._joining.discard(member.id)
        count_down(self._supporters, member.protocols)
        for done in (member.on_joined, member.on_synced):
            if done is not None:
                done(KafkaError(why))
