"""A server or a cluster as Kafka's brokers. The leader leads every partition and coordinates every group."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.config import address, listed

if TYPE_CHECKING:
    from openmessaging.server.cluster.leadership import Leadership

_LINGER = 10.0
"""Seconds for which a new leader still lists dead brokers, as Kafka does. If its coordinator vanishes from the list
before librdkafka has tried it again, sending offsets to a transaction hangs."""


class Brokers(NamedTuple):
    """The brokers by id, as the leader sees them."""

    leader: int
    replicas: list[int]
    in_sync: list[int]
    online: dict[int, tuple[str, int]]
    """The addresses of those that answer. Admin clients wait for every broker that they are told of."""

    def check_replicas(self, wanted: Sequence[int]) -> None:
        """Raises KafkaError unless a partition is assigned to distinct brokers that exist. It is stored on all."""
        if not 0 < len(wanted) == len(set(wanted).intersection(self.replicas)):
            known = ", ".join(map(str, self.replicas))
            raise KafkaError(Error.INVALID_REPLICA_ASSIGNMENT, f"assign each partition to some of the brokers {known}")


def single(at: tuple[str, int]) -> Brokers:
    """A server without a cluster."""
    return Brokers(1, [1], [1], {1: at})


def of_cluster(leadership: Leadership, endpoint: int) -> Brokers:
    """The members of a cluster that this node leads. It comes first, where tools expect the preferred leader."""
    status = leadership.replica.status()
    members = {broker_id(each.id): each for each in sorted(status.members, key=lambda x: (x.id != status.node, x.id))}
    in_sync = [key for key, each in members.items() if each.reachable is not False]
    is_new = asyncio.get_running_loop().time() < leadership.serving_since + _LINGER
    found = {key: leadership.addresses_of(each).kafka for key, each in members.items() if is_new or key in in_sync}
    found[leader := broker_id(status.node)] = leadership.listed[status.node].kafka  # it may just have been removed
    online = {key: address(listed(at)[endpoint]) for key, at in found.items() if endpoint < len(listed(at))}
    if leader not in online:
        reason = f"the leader's cluster file lacks Kafka address number {endpoint + 1}. Give all nodes the same file"
        raise KafkaError(Error.NOT_LEADER_OR_FOLLOWER, reason)
    return Brokers(leader, list(members), in_sync, online)


def broker_id(node: str) -> int:
    """A node's broker id: a hash of its name. Java's client uses the upper half of 31 bits itself."""
    return zlib.crc32(node.encode()) % 1_000_000_000
