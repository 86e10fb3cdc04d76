"""Sends and calls that a thread makes on a blocking connection. If that breaks, the `Channel` finishes the send."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from concurrent import futures
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any

import msgspec

from openmessaging.drivers.oms.blocking import POOL_SIZE, BlockingConnection, ConnectionPool
from openmessaging.drivers.oms.channel import _CLOCK_MARGIN_MS, Channel, PendingSend
from openmessaging.drivers.oms.connection import Connection, too_long
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.system.attempts import Attempts
from openmessaging.system.clock import waitable
from openmessaging.system.loops import settle
from openmessaging.system.threads import in_thread
from openmessaging.wire import Kind, ProtocolError
from openmessaging.wire.bodies import decode_body, send_pieces
from openmessaging.wire.operations import operation

RESERVED_FOR_SENDS = POOL_SIZE // 2
"""The connections of a pool that calls leave free, since a call may wait for a minute."""


@dataclass(slots=True)
class DirectSession:
    """One thread's use of a pooled connection, from `begin` to `release`.

    Its requests raise the server's errors, and a plain TimeoutError if they take longer than `timeout` together.
    """

    channel: Channel
    loop: asyncio.AbstractEventLoop
    link: Connection
    pool: ConnectionPool
    connection: BlockingConnection
    deadline: float

    @classmethod
    def begin(
        cls, channel: Channel, loop: asyncio.AbstractEventLoop, timeout: float, *, for_call: bool = False
    ) -> DirectSession | None:
        """Take a connection to the channel's present server. Returns None if there is none to be had."""
        link = channel.link
        if link is None or link.pool is None:
            return None

        deadline = monotonic() + timeout
        # Opening gets half of the time, so that the request is left with some.
        connection = link.pool.acquire(timeout / 2, RESERVED_FOR_SENDS if for_call else 0)
        if connection is None:
            return None
        return cls(channel, loop, link, link.pool, connection, deadline)

    def release(self) -> None:
        """Give the connection back."""
        self.pool.release(self.connection)

    def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none, exactly once even if the connection breaks."""
        body = b"".join(send_pieces(batches, None, 0))
        if len(body) > self.link.max_send_bytes:
            raise too_long(len(body), self.link.max_send_bytes)

        since_ms = self.link.server_ms() - _CLOCK_MARGIN_MS
        try:
            placements: list[Placement] = self._request(Kind.SEND, body).placements
        except ConnectionError:
            return self._run_in_loop(self._resend(batches, self.connection.channel_id, since_ms))
        return placements

    def call(self, name: str, *arguments: Any) -> Any:
        """Call a repeatable operation. Raises ConnectionError if the connection breaks or the server is stopping."""
        result = self._request(Kind.CALL, msgspec.msgpack.encode((name, arguments)))
        return operation(name, among=(name,)).read_result(result.value)

    def partition_count(self, destination: str) -> int:
        """Return a queue's number of partitions, even if the connection breaks."""
        try:
            count: int = self.call("partition_count", destination)
        except ConnectionError:
            count = self._run_in_loop(self.channel.call("partition_count", destination))
        return count

    def _request(self, kind: int, body: bytes) -> Any:
        try:
            frame = self.connection.request(kind, body, self.deadline)
        except (OSError, ProtocolError) as cause:
            is_overdue = isinstance(cause, TimeoutError) and cause.errno is None  # With a number, TCP has given up.
            if is_overdue:
                raise
            raise ConnectionResetError(str(cause)) from cause

        answer = decode_body(frame.kind, frame.body)
        if frame.kind == Kind.ERROR:
            raise answer.error()
        return answer

    def _run_in_loop[T](self, work: Coroutine[Any, Any, T]) -> T:
        try:
            future = asyncio.run_coroutine_threadsafe(work, self.loop)
        except RuntimeError:
            work.close()
            raise _in_doubt("the event loop is closed") from None

        try:
            return future.result(waitable(self.deadline - monotonic()))
        except futures.CancelledError:
            raise _in_doubt("the event loop has ended") from None
        finally:
            with suppress(RuntimeError):  # The loop is closed.
                future.cancel()

    async def _resend(self, batches: Sequence[OutgoingBatch], channel_id: str, since_ms: int) -> list[Placement]:
        await self._fence(channel_id)

        stored: asyncio.Future[list[Placement]] = self.loop.create_future()
        number = self.channel.send(PendingSend(batches, partial(settle, stored), since_ms=since_ms))
        try:
            return await stored
        finally:
            self.channel.cancel_send(number)

    async def _fence(self, channel_id: str) -> None:
        """Make sure that the first attempt cannot be stored after the server has searched for it."""
        attempts = Attempts(first=0.02, longest=0.5)
        while True:
            try:
                link = await self.channel.ready()
            except OMSRuntimeException as failure:
                raise _in_doubt(failure.reason) from failure

            assert link.pool is not None  # All connections of a channel are of one kind.
            try:
                await in_thread(link.pool.fence, channel_id, self.deadline)
            except OSError, ProtocolError:
                await attempts.pause()
            else:
                return


def _in_doubt(reason: str) -> OMSRuntimeException:
    step = "Check whether it was stored, and send it again if not"
    return error(Code.REQUEST_TIMEOUT, f"the connection broke during a send: {reason}", next_step=step)
