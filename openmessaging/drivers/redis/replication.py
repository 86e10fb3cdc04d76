"""Waiting for replicas, so that a failover keeps what was confirmed.

Redis answers a write before any replica has it. So each write is followed by WAIT, by default for the replicas that are
in sync. One that does not answer in time stops counting, but only if this server is still the master: a replica also
falls silent because it was promoted.
"""

from __future__ import annotations

import asyncio
from typing import Any

from redis.exceptions import NoPermissionError, ResponseError

from openmessaging.drivers.redis.failures import is_passing, is_refusal, translate_error
from openmessaging.drivers.redis.node import Command, ConnectionLost, Node, as_dict, shown
from openmessaging.drivers.redis.topology import Shards, Topology
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.spi import Durability

WAIT_SECONDS = 1.0
"""The time in which a replica must have a write to count as in sync."""
_CALL_SHARE = 0.8
"""The part of OPERATION_TIMEOUT for which a write waits for required replicas."""
_COUNT_INTERVAL = 1.0
"""Seconds between checks for new replicas."""
_SYNCS = {b"appendonly": b"yes", b"appendfsync": b"always", b"no-appendfsync-on-rewrite": b"no"}
"""The settings with which the server fsyncs every write before it replies."""


class Replicas:
    """The replicas of a master, as one connection sees them. `required`: how many must have a write; None: those in
    sync."""

    def __init__(self, node: Node, topology: Topology, required: int | None) -> None:
        self._node = node
        self._topology = topology
        self._required = required
        self._loop = asyncio.get_running_loop()
        self._syncs = False
        self._in_sync = 0
        self._most = 0
        """The highest replica count seen. A replica that has disconnected may still be promoted."""
        self._behind = 0
        """The replication offset that a replica which fell out of sync must reach."""
        self._count_at = 0.0

    async def begin(self) -> None:
        """Read the server's settings and count its replicas. Raises ConnectionLost."""
        (found,) = await self._node.ask(("CONFIG", "GET", *_SYNCS))
        self._syncs = not isinstance(found, ResponseError) and as_dict(found) == _SYNCS
        await self._count()
        if self._required:  # before the first write, which a refusal of WAIT would not undo
            (allowed,) = await self._node.ask(("WAIT", 0, 1))
            if is_refusal(allowed) and not _is_from_replica(allowed):
                raise _cannot_wait(allowed)
        # A master without replicas may have lost them to a failover a moment ago.
        is_cluster = isinstance(self._topology, Shards)
        if not (self._in_sync or is_cluster or await self._topology.is_master(self._node.address)):
            raise ConnectionLost(f"{shown(self._node.address)} is no longer the master")

    @property
    def wanted(self) -> int:
        """The number of replicas that a write waits for."""
        return self._in_sync if self._required is None else self._required

    def questions(self) -> list[Command]:
        """Return the commands to send behind a write, so that counting the replicas takes no round trip of its own."""
        return [("ROLE",)] if self._loop.time() >= self._count_at else []

    async def confirm(self) -> Durability:
        """Wait until the replicas have this connection's writes, and return the durability reached.

        Raises ConnectionLost if the server is no longer the master; `Code.REQUEST_TIMEOUT` if too few replicas
        acknowledge in time.
        """
        copies = await self._wait(self.wanted) if self.wanted else 0
        return Durability.FSYNC if self._syncs and copies >= self._most else Durability.MEMORY

    async def _wait(self, wanted: int) -> int:
        # Give up before the caller does, whose error could not name the cause.
        allowed = _CALL_SHARE * self._topology.retries.timeout - WAIT_SECONDS
        deadline = self._loop.time() + allowed
        address = self._node.address
        while True:
            (copies,) = await self._node.ask(("WAIT", wanted, int(WAIT_SECONDS * 1000)), wait=WAIT_SECONDS)
            if isinstance(copies, ResponseError):
                if is_passing(copies) or _is_from_replica(copies):
                    raise ConnectionLost(f"{shown(address)}: {copies}")
                if self._required is not None:
                    raise _cannot_wait(copies)
                self._required = 0  # the account may not wait
                return 0
            if copies >= wanted:
                return int(copies)
            if not await self._topology.is_master(address):
                raise ConnectionLost(f"{shown(address)} is no longer the master")
            if self._required is None:
                await self._count(lagging=True)
                self._in_sync = copies
                return int(copies)
            if self._loop.time() > deadline:
                text = f"{copies} of {wanted} replicas of {shown(address)} have the write, so a failover may lose it"
                raise error(
                    Code.REQUEST_TIMEOUT,
                    text,
                    next_step="Bring the replicas back, or lower the attribute wait_replicas",
                )

    async def _count(self, lagging: bool = False) -> None:
        (role,) = await self._node.ask(("ROLE",))
        self.note_role(role, lagging)

    def note_role(self, role: Any, lagging: bool = False) -> None:
        """Count the replicas that have joined or caught up, from a reply to ROLE. With `lagging`, record the
        replication offset that the others must reach."""
        self._count_at = self._loop.time() + _COUNT_INTERVAL
        if isinstance(role, ResponseError):
            self._count_at = self._count_at if is_passing(role) else float("inf")
        elif role[0] == b"master":
            _, offset, replicas = role
            self._behind = offset if lagging else self._behind
            self._in_sync = max(self._in_sync, sum(int(reached) >= self._behind for _, _, reached in replicas))
            self._most = max(self._most, len(replicas))


def _is_from_replica(refusal: Exception) -> bool:
    return "replica instances" in str(refusal)


def _cannot_wait(refusal: Exception) -> OMSRuntimeException:
    if isinstance(refusal, NoPermissionError):
        return translate_error(refusal, "WAIT, for wait_replicas")

    text = f"wait_replicas needs WAIT, which the server refuses: {refusal}"
    return bad_argument(text, next_step="Set the attribute wait_replicas=0", field="wait_replicas")
