"""Stores changes exactly once: in one script, or by a plan if they span the slots of a cluster.

A plan is stored in the queue's own slot, together with the check of its lease or its conditions. From then on it is
certain to be carried out: by this client or, if that dies, by the queue's next worker. Each step leaves a mark in its
slot, so none is taken twice.
"""

from __future__ import annotations

import math
import secrets
from collections import deque
from collections.abc import Callable, Sequence
from itertools import groupby

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.redis.catalog import Queue, logger
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.changes import Change, Plan, call_for
from openmessaging.drivers.redis.jobs.importer import Importer
from openmessaging.drivers.redis.jobs.runner import Runner
from openmessaging.drivers.redis.jobs.scripts import Script
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.table import LeaseAction
from openmessaging.model.jobs.types import ClaimStatus

MARK_SECONDS = 600
"""How long the mark of a finished step stays, for a client that was still trying it."""
_REMEMBERED_FAILURES = 16


class Ticket:
    """Numbers calls, of which one runs at a time, so that the server can tell a repeated one."""

    def __init__(self) -> None:
        self.token = secrets.token_hex(8)
        self.number = 0

    @classmethod
    def take(cls, free: list[Ticket]) -> Ticket:
        """Return a free ticket or a new one, with its next number. Thread-safe."""
        try:
            ticket = free.pop()
        except IndexError:
            ticket = cls()

        ticket.number += 1
        return ticket

    def key(self, prefix: str) -> str:
        """Return its key in the slot with this prefix."""
        return f"{prefix}sent/{self.token}"


class Writer:
    """The write path of a table. `stored` has a partition trimmed, and wakes those who read it."""

    def __init__(self, runner: Runner, importer: Importer, stored: Callable[[Queue, int], None]) -> None:
        self._runner = runner
        self._importer = importer
        self._stored = stored
        self._free_tickets: list[Ticket] = []
        self._unanswered: deque[tuple[list[Change], Ticket]] = deque(maxlen=_REMEMBERED_FAILURES)

    async def store(self, script: Script, home: str, changes: list[Change]) -> list[list[str]]:
        """Store changes, and return the answer of `write.lua` to each. Raises as `Connection.write`."""
        prefix = (await self._runner.layout(home)).keys.prefix
        ticket = self._ticket_for(changes)

        local = changes
        if self._runner.connection.topology.sharded:
            stem = f"{ticket.token}-{ticket.number}"
            local = [_planned(change, f"{stem}-{at}", home, prefix) for at, change in enumerate(changes)]

        call = call_for(script, home, local)
        if not all(map(_is_renewal, changes)):
            call.request["ticket"] = ticket.key(prefix)
            call.request["number"] = ticket.number

        try:
            reply = await self._importer.run(call, max_age=math.inf)  # Routing has just looked for other clients.
        except OMSRuntimeException:
            self._unanswered.append((changes, ticket))
            raise
        self._free_tickets.append(ticket)

        answers: list[list[str]] = msgspec.json.decode(reply)
        for change, answer in zip(local, answers, strict=True):
            if change.plan is not None and answer[0] == ClaimStatus.HELD:
                await self.carry_out(change.plan)

        for name in call.queues:
            if name in call.destinations:
                await self.trim_later(name)
        return answers

    def _ticket_for(self, changes: list[Change]) -> Ticket:
        for at, (earlier, ticket) in enumerate(self._unanswered):
            if earlier == changes:
                del self._unanswered[at]
                return ticket

        return Ticket.take(self._free_tickets)

    async def trim_later(self, name: str) -> None:
        """Have a queue's retention applied soon."""
        queue = (await self._runner.layout(name)).queue
        if queue is not None:
            for partition in range(len(queue.streams)):
                self._stored(queue, partition)

    async def carry_out(self, plan: Plan) -> None:
        """Take the remaining steps of a stored plan. After a failure, which is logged, a worker goes on with it."""
        try:
            await self._take_steps(plan)
        except OMSRuntimeException as failure:
            logger.warning("a job of %s has writes for other slots, which its workers retry: %s", plan.queue, failure)

    async def _take_steps(self, plan: Plan) -> None:
        for step in plan.steps:
            home = None if step.lease is None else plan.queue
            await self._importer.run(call_for(scripts.WRITE, home, [step]))

        if any(write.kind == "letter" for step in plan.steps for write in step.writes):
            await self._importer.catch_up(plan.queue)

        keys = (await self._runner.layout(plan.queue)).keys
        connection = self._runner.connection
        await connection.write(("ZREM", keys.of("job-plan-times"), plan.id), ("HDEL", keys.of("job-plans"), plan.id))
        for step in plan.steps:
            await connection.execute(("EXPIRE", step.once, MARK_SECONDS))


def _is_renewal(change: Change) -> bool:
    return change.lease is not None and change.lease.action is LeaseAction.RENEW


def _planned(change: Change, plan_id: str, home: str, prefix: str) -> Change:
    """Return a change as it is if all of it is in the slot with this prefix, and otherwise one that stores its plan."""
    if all(write.prefix == prefix for write in change.writes):
        return change

    parts = [(slot, list(writes)) for slot, writes in groupby(change.writes, lambda write: write.prefix)]
    settles = change.lease is not None and not _is_renewal(change)
    if settles and parts[-1][0] != prefix:
        parts.append((prefix, []))

    steps = [Change(writes, once=f"{slot}job-step/{plan_id}-{at}") for at, (slot, writes) in enumerate(parts)]
    if settles and change.lease is not None:
        steps[-1].lease = replace(change.lease, is_moving=True)

    # The lock is taken together with its check.
    locks = [write for write in change.writes if write.queue == home][:1] if change.unique_key else []
    return replace(change, writes=locks, plan=Plan(plan_id, home, steps))


def read_plans(packed: Sequence[bytes]) -> list[Plan]:
    """Decode the plans that a claim has returned."""
    return [msgspec.msgpack.decode(each, type=Plan) for each in packed]
