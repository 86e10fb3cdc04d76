"""A Pulsar consumer on one partition, with confirmation of its acks.

A group's consumer has one of these for each partition, because the client's multi-topic consumer cannot send a request
to a partition's own broker, and takes up to a minute to notice an added partition.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec
import pulsar

from openmessaging.drivers.partial import unexpected
from openmessaging.drivers.pulsar.offsets import Layout, Position
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

_ACK_GROUPING = 0.11
"""Seconds until the client has sent its grouped acks."""
_PROBE_WINDOW = 0.02
"""Acks within this many seconds share one probe."""
CHECK_INTERVAL = 0.04
"""Seconds between connection checks; a reconnect takes the client at least 0.1 s."""
_STALE = 30.0
"""How long redeliveries may stay in the client's receiver queue after a reconnect, in seconds."""


class Receipt(msgspec.Struct, gc=False):
    """A message that the broker counts as unacknowledged."""

    position: Position
    message_id: Any
    """The id of its latest delivery. The client acks an entry once the messages of one delivery of it are acked."""
    acked: bool = False
    stale: bool = False
    """Whether the connection that brought it has ended since, so that another consumer may have it."""


class PartitionConsumer:
    """A consumer of the client on one partition.

    The client groups acks for 0.1 s and sends them without a response. So a probe follows them on the consumer's
    connection, and its response proves that they arrived. If the connection changed meanwhile, the acks are repeated,
    for up to `ack_timeout` seconds.
    """

    def __init__(self, handle: Any, number: int, layout: Layout, ack_timeout: float) -> None:
        self.handle = handle
        self.number = number
        self.layout = layout
        self.held: dict[Position, Receipt] = {}
        self.waiting: asyncio.Future[tuple[Any, Any]] | None = None
        """The result and message of the pending asynchronous receive, if any."""
        # Python's wrapper of the client's own consumer costs a quarter of a receive.
        self._consumer = getattr(handle, "_consumer", handle)
        self.receive = self._consumer.receive
        self.is_connected: Callable[[], bool] = self._consumer.is_connected
        self.away = 0
        """The number of checks that must still find it connected before it is drained again."""
        self.reached: Position = (0, 0, 0)
        """The highest position that was held when a connection ended."""
        self.replayed: set[str] = set()
        """The keys of the messages below `reached` that have since arrived as new ones."""
        self._ack_timeout = ack_timeout
        self._loop = asyncio.get_running_loop()
        self._gathering: list[Receipt] | None = None
        self._confirming: list[asyncio.Task[None]] = []
        self._failure: OMSRuntimeException | None = None

    def wait(self) -> asyncio.Future[tuple[Any, Any]]:
        """Start an asynchronous receive, which needs no thread."""
        self.waiting = self._answer(self._consumer.receive_async)
        return self.waiting

    def _answer(self, call: Callable[[Callable[[Any, Any], None]], None]) -> asyncio.Future[tuple[Any, Any]]:
        loop = self._loop
        future: asyncio.Future[tuple[Any, Any]] = loop.create_future()

        def answered(result: Any, value: Any) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(future.set_result, (result, value))

        call(answered)
        return future

    def again(self, receipt: Receipt, message_id: Any) -> None:
        """Handle the redelivery of a held message, after a reconnect or a nack of another message in its entry."""
        receipt.message_id, receipt.stale = message_id, False
        if receipt.acked:
            self._send_acks([receipt])

    def give_back(self, receipt: Receipt) -> None:
        """Nack a message, and with it the rest of its entry."""
        self.forget([receipt])
        with contextlib.suppress(pulsar.PulsarException):  # a lost connection redelivers it too
            self._consumer.negative_acknowledge(receipt.message_id)

    def acknowledge(self, receipts: Sequence[Receipt]) -> None:
        """Ack messages; they stay held until that is confirmed or abandoned."""
        if self._gathering is None:
            self._gathering = []
            confirm = partial(self._confirm, self._gathering, self._confirming[-1:])
            task = supervise("pulsar-ack-confirmation", confirm, on_failure=partial(self._on_failure, self._gathering))
            self._confirming.append(task)
            task.add_done_callback(self._confirming.remove)
        self._gathering += receipts
        self._send_acks(receipts)

    def _send_acks(self, receipts: Sequence[Receipt]) -> None:
        acknowledge = self._consumer.acknowledge
        with contextlib.suppress(pulsar.PulsarException):  # disconnected: the acks are repeated later
            for each in receipts:
                each.acked = True
                acknowledge(each.message_id)

    async def _confirm(self, receipts: list[Receipt], earlier: list[asyncio.Task[None]]) -> None:
        deadline, wait = self._loop.time() + self._ack_timeout, 0.0
        # One probe at a time, because each costs the broker a read.
        lasted = await self._stays_connected(earlier[0] if earlier else asyncio.sleep(_PROBE_WINDOW))
        self._gathering = None
        try:
            while not (await self._stays_connected(self._probe()) and lasted):
                wait, lasted = _STALE, True
                if self._loop.time() > deadline:
                    step = "They will be redelivered; check whether the brokers run"
                    self._failure = error(
                        Code.SERVICE_NOT_AVAILABLE, "brokers did not confirm acknowledgements", next_step=step
                    )
                    return
                self._send_acks(receipts)
        finally:
            self._loop.call_later(wait, self.forget, receipts)

    def _on_failure(self, receipts: list[Receipt], failure: BaseException) -> None:
        """Have `confirmed` raise, because the brokers may not have these acks."""
        self._failure = unexpected(failure)
        if self._gathering is receipts:
            self._gathering = None
            self.forget(receipts)

    async def _stays_connected(self, work: Any) -> bool:
        """Await work; returns whether the connection was unbroken meanwhile, and the work did not return False."""
        working, lasted = asyncio.ensure_future(work), True
        try:
            while not working.done():
                lasted = lasted and self.is_connected()
                await asyncio.wait([working], timeout=CHECK_INTERVAL)
        finally:
            working.cancel()
        return lasted and not working.cancelled() and working.result() is not False and self.is_connected()

    async def _probe(self) -> bool:
        await asyncio.sleep(_ACK_GROUPING)
        result, _ = await shielded(self._answer(self._consumer.get_last_message_id_async))
        return not result.value

    def forget(self, receipts: Sequence[Receipt]) -> None:
        """Stop holding messages, so that a redelivery counts as new."""
        held = self.held
        for each in receipts:
            if held.get(each.position) is each:
                del held[each.position]

    def lose(self) -> bool:
        """Note that the connection has ended. Returns whether that has made a held message stale."""
        self.away = 2  # the client has its new connection a moment before it discards the old one's messages
        fresh = [receipt for receipt in self.held.values() if not receipt.stale]
        for receipt in fresh:
            receipt.stale = True
        if fresh:
            self.reached = max(self.reached, *self.held)
            self.replayed.clear()
        return bool(fresh)

    async def confirmed(self) -> None:
        """Wait until all acks so far are confirmed. Raises `Code.SERVICE_NOT_AVAILABLE` on a timeout."""
        if self._confirming:
            await asyncio.wait(list(self._confirming))
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def is_within_entry(self) -> bool:
        """Whether an entry is acked in part."""
        left = {position for position, receipt in self.held.items() if not receipt.acked}
        return any(index and (ledger, entry, index - 1) not in left for ledger, entry, index in left)

    def stop(self) -> None:
        """Stop repeating acks."""
        for task in self._confirming:
            task.cancel()
