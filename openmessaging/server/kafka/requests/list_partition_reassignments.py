"""ListPartitionReassignments: there are none, since every node has every partition."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client


async def handle(_: Client, __: m.ListPartitionReassignmentsRequest) -> m.ListPartitionReassignmentsResponse:
    """List nothing."""
    return m.ListPartitionReassignmentsResponse()
