"""The short path of a sender that enqueues plain jobs one after another.

Such a job is only appended to its stream, and gets its row from the next script that looks, like a message that was
simply sent. Each enqueue on the full path permits a few of these. So the rows are never far behind, and the queue's
settings, its master and its replicas are checked once a second.
"""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from time import monotonic

import msgspec

from openmessaging.drivers.redis.blocking import BlockingNode
from openmessaging.drivers.redis.codec import to_entry
from openmessaging.drivers.redis.connection import Connection, script
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.layout import Layout
from openmessaging.drivers.redis.jobs.writer import Ticket
from openmessaging.drivers.redis.node import Address, Command
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.jobs.table import JobWrites
from openmessaging.system import threads
from openmessaging.system.loops import CAN_WATCH_SOCKETS

_PERMIT_JOBS = 100
"""Less than the entries that one script indexes."""
_PERMIT_SECONDS = 1.0


class _Permit(msgspec.Struct):
    layout: Layout
    lone_master: Address | None
    until: float
    jobs: int = _PERMIT_JOBS


class Append(msgspec.Struct):
    """A call that appends a job once, however often it is sent."""

    command: Command
    ticket: Ticket
    lone_master: Address | None
    may_have_run: bool = False
    """Whether a thread has sent it without getting a reply."""


class Appender:
    """Appends plain jobs. Only `send` and `close` are bound to the driver's event loop."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._permits: dict[str, _Permit] = {}
        self._free_tickets: list[Ticket] = []
        self._node = BlockingNode(connection.topology.dialer)
        self._node_lock = threading.Lock()

    def permit(self, layout: Layout) -> None:
        """Take note that an enqueue on the full path has succeeded."""
        if layout.queue is not None and len(layout.streams) == 1 and layout.queue.options.maxlen is None:
            master = self._connection.lone_master(layout.keys.native)
            self._permits[layout.keys.queue] = _Permit(layout, master, monotonic() + _PERMIT_SECONDS)

    def _permit_for(self, queue: str) -> _Permit | None:
        permit = self._permits.get(queue)
        return permit if permit is not None and permit.jobs > 0 and monotonic() < permit.until else None

    def can_block(self, queue: str) -> bool:
        """Return whether `send_blocking` is likely to succeed."""
        permit = self._permit_for(queue)
        return permit is not None and permit.lone_master is not None and not self._node_lock.locked()

    def prepare(self, writes: JobWrites) -> Append | None:
        """Return the call that stores writes, or None if they must take the full path."""
        if len(writes.messages) != 1 or writes.notes or writes.records or writes.deleted_notes:
            return None

        (message,) = writes.messages
        permit = self._permit_for(message.queue)
        if permit is None or message.delay_ms:
            return None

        permit.jobs -= 1
        ticket = Ticket.take(self._free_tickets)
        arguments = (ticket.key(permit.layout.keys.prefix), ticket.number, *to_entry(message.record)[1:])
        command = script(scripts.text_of(scripts.APPEND), permit.layout.declared, *arguments)
        return Append(command, ticket, permit.lone_master)

    async def send(self, append: Append) -> bool:
        """Send a call. Returns False, having stored nothing, if its queue is gone. Raises as `Connection.write`."""
        try:
            (is_stored,), _ = await self._connection.write(append.command)
        except OMSRuntimeException as failure:
            if append.may_have_run and failure.code == Code.SERVICE_NOT_AVAILABLE:
                reason = f"{failure.reason}; the call may have taken effect"
                raise error(Code.REQUEST_TIMEOUT, reason, next_step=failure.next_step) from failure
            raise

        self._free_tickets.append(append.ticket)
        return bool(is_stored)

    def send_blocking(self, append: Append) -> bool:
        """Send a call on this thread. Returns False if `send` must repeat it."""
        if append.lone_master is None or not self._node_lock.acquire(blocking=False):
            return False

        try:
            if not self._permits:
                return False
            return self._conclude(append, self._node.ask(append.lone_master, append.command))
        finally:
            self._node_lock.release()

    async def send_awaiting(self, append: Append) -> bool:
        """Do as `send_blocking`, in the event loop of this thread."""
        if not CAN_WATCH_SOCKETS:
            return False
        if append.lone_master is None or not self._node_lock.acquire(blocking=False):
            return False

        try:
            if self._node.is_connected(append.lone_master):
                return self._conclude(append, await self._node.aask(append.command))
        finally:
            self._node_lock.release()

        threads.start(partial(self._connect, append.lone_master))  # That blocks, so only later calls get to use it.
        return False

    def _connect(self, master: Address) -> None:
        if not self._node_lock.acquire(blocking=False):
            return

        try:
            if self._permits:
                self._node.connect(master)
        finally:
            self._node_lock.release()

    def _conclude(self, append: Append, reply: object) -> bool:
        append.may_have_run = reply is None and self._node.has_sent
        if reply:
            self._free_tickets.append(append.ticket)
        return bool(reply)

    async def close(self) -> None:
        """Disconnect, after the call that a thread may be in."""
        self._permits.clear()
        while not self._node_lock.acquire(blocking=False):  # noqa: ASYNC110 - it is a thread's lock
            await asyncio.sleep(0.01)

        self._node.close()
        self._node_lock.release()
