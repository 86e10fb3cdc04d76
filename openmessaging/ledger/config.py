"""The settings that the nodes of a cluster share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from openmessaging.ledger.raft import Membership
from openmessaging.ledger.raft.state import HEARTBEATS_PER_TIMEOUT
from openmessaging.model.errors import bad_argument
from openmessaging.storage.readable import Format

ELECTION_TIMEOUT = 0.6
MEMBERSHIP = Format(Membership)
"""The body of a membership entry."""


class ClusterConfig(msgspec.Struct, frozen=True):
    """A cluster as its operator describes it. Raises `Code.BAD_PARAMETER` for a value that cannot work."""

    name: str
    peers: Mapping[str, str]
    """`host:port` by node id. They are the members when the cluster is founded. Afterwards the log decides who is a
    member, but a node listed here is still dialled at this address."""
    preferred: Sequence[str] = ()
    """Nodes that should lead while they are healthy and up to date."""
    election_timeout: float = ELECTION_TIMEOUT
    """Seconds without a leader before an election."""
    details: Mapping[str, Mapping[str, str]] = {}
    """What the application stores with each founding member, such as its addresses for clients."""
    heartbeats: int = HEARTBEATS_PER_TIMEOUT
    """In one election timeout."""

    def __post_init__(self) -> None:
        for node, address in self.peers.items():
            check_id(node)
            split_address(address)
        check_stored(self.name, self.details)
        if not self.election_timeout > 0:
            step = f"Give it in seconds; the default is {ELECTION_TIMEOUT}"
            raise bad_argument(f"the election timeout {self.election_timeout} is not positive", next_step=step)
        if self.heartbeats < 3:
            step = f"Give at least 3; the default is {HEARTBEATS_PER_TIMEOUT}"
            raise bad_argument(f"{self.heartbeats} heartbeats in an election timeout are too few", next_step=step)

    def membership(self) -> Membership:
        """The founding members."""
        addresses = {node: {**self.details.get(node, {}), "peer": peer} for node, peer in self.peers.items()}
        return Membership(tuple(sorted(self.peers)), (), addresses)


class _Stored(msgspec.Struct):
    name: str
    details: dict[str, dict[str, str]]


def check_stored(name: str, details: Mapping[str, Mapping[str, str]]) -> None:
    """Raise `Code.BAD_PARAMETER` unless a name and the members' details can be stored, before Raft acts on them."""
    Format(_Stored).encode(_Stored(name, {node: dict(each) for node, each in details.items()}))


def check_id(node: str) -> None:
    """Raise `Code.BAD_PARAMETER` unless this can be a node's id."""
    if not isinstance(node, str) or not 0 < len(node) <= 255:
        raise bad_argument(f"{node!r} is not a node id", next_step="Use a string of 1 to 255 characters")


def split_address(address: str) -> tuple[str, int]:
    """Host and port of `host:port` or `[host]:port`. Raises `Code.BAD_PARAMETER`."""
    host, _, port = str(address).rpartition(":")
    if not host or "/" in host or not port.isdecimal() or int(port) > 0xFFFF:
        raise bad_argument(f"{address!r} is not a peer address", next_step="Write host:port, such as 127.0.0.1:7001")
    return host.strip("[]"), int(port)
