"""The members of a cluster, and what a majority of them is."""

from __future__ import annotations

from collections.abc import Container, Mapping

import msgspec


class Membership(msgspec.Struct, frozen=True):
    """A cluster's configuration. It takes effect on a node as soon as its entry is in that node's log."""

    voters: tuple[str, ...]
    learners: tuple[str, ...] = ()
    """Nodes that get the log but count for no majority. The leader makes them voters when they have caught up."""
    addresses: dict[str, dict[str, str]] = {}
    """How to reach each node; opaque to the core."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """Voters and learners."""
        return self.voters + self.learners

    def with_learner(self, node: str, addresses: Mapping[str, str] | None = None) -> Membership:
        """This membership with one more learner."""
        rest = self.without(node)
        return Membership(rest.voters, (*rest.learners, node), {**rest.addresses, node: dict(addresses or {})})

    def with_voter(self, node: str) -> Membership:
        """This membership with a learner promoted."""
        rest = self.without(node)
        return Membership((*rest.voters, node), rest.learners, self.addresses)

    def without(self, node: str) -> Membership:
        """This membership without a node."""
        return Membership(
            tuple(voter for voter in self.voters if voter != node),
            tuple(learner for learner in self.learners if learner != node),
            {other: addresses for other, addresses in self.addresses.items() if other != node},
        )

    def has_all(self, nodes: Container[str]) -> bool:
        """Whether every voter is among some nodes."""
        return all(voter in nodes for voter in self.voters)

    def has_majority(self, nodes: Container[str]) -> bool:
        """Whether more than half of the voters are among some nodes."""
        return 2 * sum(voter in nodes for voter in self.voters) > len(self.voters)
