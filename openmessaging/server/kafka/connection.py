"""The connection of one Kafka client.

Requests are handled one after the other, and answered in that order. Answers to changes wait for the disk; consecutive
produce requests share that wait.
"""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, cast

from openmessaging.endpoint.native.state import ClientInfo, as_address
from openmessaging.endpoint.security.identity import Credentials
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.kafka import frames, messages
from openmessaging.server.kafka.addressees import TO_ANY_BROKER
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.codec import Parts
from openmessaging.server.kafka.names import group_id_of
from openmessaging.server.kafka.refusals import Hangup
from openmessaging.server.kafka.requests import sasl
from openmessaging.server.kafka.requests.table import BEFORE_SIGN_IN, respond
from openmessaging.system.supervisor import supervise

if TYPE_CHECKING:
    from openmessaging.server.kafka.listener import KafkaListener

IDLE_SECONDS = 600.0
"""Kafka's `connections.max.idle.ms`, which clients expect."""
_FIRST_FRAME_BYTES = 64 << 10
"""The limit of a frame until the client has signed in."""
_READ_AHEAD_BYTES = 4 << 20
_FRAMES_PER_SYNC = 100
_PRODUCE = b"\0\0"


class Connection(asyncio.Protocol):
    """Cuts a client's bytes into requests, and writes their responses."""

    client: Client
    _transport: asyncio.Transport
    _task: asyncio.Task[None]

    def __init__(self, listener: KafkaListener, endpoint: int) -> None:
        self._listener, self._endpoint = listener, endpoint
        self._node = listener.node
        self._limits = listener.node.config.limits
        self._chunks: deque[memoryview] = deque()
        self._buffered = 0
        self._wanted = 0
        """The bytes that the task waits for."""
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        self._answers: Parts = []
        self._sends: list[float] = []
        """When the unanswered produce requests arrived."""
        self._paused = self._ended = False
        self._opened = self._heard = monotonic()
        self._since_ms = self._node.now_ms()
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start serving, if there is room."""
        self._transport = cast(asyncio.Transport, transport)
        listener = self._listener
        self.client = Client(listener, self._endpoint, Credentials.of(transport.get_extra_info), self._transport)
        if listener.draining:
            self._transport.abort()
        elif not listener.seating.take():  # Probes and admins have their room in the other listeners.
            self.client.warn(listener.seating.refusal().reason)
            self._transport.abort()
        else:
            listener.open.add(self)
            self._writable.set()
            self._task = supervise("kafka-connection", self._serve, on_failure=lambda _: self._transport.abort())
            self._task.add_done_callback(self._closed)
            self._check_idle()

    def data_received(self, data: bytes) -> None:
        """Keep bytes for the task."""
        if self._ended:
            return
        self._chunks.append(memoryview(data))
        self._buffered += len(data)
        if self._buffered >= self._wanted:
            self._arrived.set()
            if self._buffered > _READ_AHEAD_BYTES and not self._paused:
                self._paused = True
                self._transport.pause_reading()

    def connection_lost(self, _: Exception | None) -> None:
        """End the task once it has handled what has arrived: with `acks=0` a producer does not wait for that."""
        self._end()

    def pause_writing(self) -> None:
        """Hold back further requests of a client that does not read."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Go on with the next request."""
        self._writable.set()

    def info(self) -> ClientInfo:
        """Describe the client for administrators."""
        client = self.client
        return ClientInfo(
            f"{client.id} (Kafka)".lstrip(),
            as_address(self._transport.get_extra_info("peername")),
            client.user,
            self._since_ms,
            [
                (queue, name)
                for queue, name in client.joined
                if queue in client.coordinator.subscribed(group_id_of(name))
            ],
            self._buffered,
            self._writable.is_set(),
        )

    def finish(self) -> asyncio.Task[None]:
        """Take no more requests; return the task that ends with the connection."""
        self._end()
        return self._task

    def _end(self) -> None:
        self._ended = True
        self._arrived.set()
        self._writable.set()
        self.client.end_waits()

    def _closed(self, _: object) -> None:
        self._listener.open.discard(self)
        self._listener.seating.free()
        self.client.sign_out()
        self.client.fetch_session.clear()
        if self.client.uses_store:
            self.client.coordinator.shares.disconnected(self.client.number)
        self._ended = True
        self._chunks.clear()
        if self._timer is not None:
            self._timer.cancel()
        if not self._transport.is_closing():
            (self._transport.abort if self._transport.get_write_buffer_size() else self._transport.close)()

    def _check_idle(self) -> None:
        left = IDLE_SECONDS
        if self._is_stranger():
            left = self._opened + self._limits.handshake - monotonic()
        elif self._wanted:
            left = self._heard + IDLE_SECONDS - monotonic()
        if left <= 0 and self._wanted:  # otherwise the client waits for the server, as for the check of its password
            self._transport.abort()
        else:
            self._timer = asyncio.get_running_loop().call_later(left if left > 0 else 1.0, self._check_idle)

    def _is_stranger(self) -> bool:
        return self._node.security.active and self.client.identity is None and not self.client.credentials.subject

    async def _serve(self) -> None:
        try:
            try:
                while not self.client.is_refused:
                    await self._handle(await self._next_frame())
            except Hangup as hangup:
                self.client.warn(str(hangup))
            await self._flush()
        except (Hangup, OMSRuntimeException) as failure:  # after a failed sync, no answer would be sure
            self.client.warn(str(failure))

    async def _next_frame(self) -> bytes:
        head = await self._read(4)
        size = int.from_bytes(head)
        limit = _FIRST_FRAME_BYTES if self._is_stranger() else self._limits.max_frame_bytes
        if size > limit:
            if head.startswith(b"\x16\x03"):
                raise Hangup("it uses TLS, but this server does not. Change security.protocol, or set [tls]")
            raise Hangup(f"it speaks another protocol, or sent a request of {size:,} bytes. The limit is {limit:,}")
        frame = await self._read(size)
        if not frame.startswith(_PRODUCE):
            await self._flush()
        return frame

    async def _read(self, size: int) -> bytes:
        if self._buffered < size:
            await self._flush()
            self._heard = monotonic()
        while self._buffered < size:
            if self._ended:
                raise Hangup
            self._wanted = size
            self._arrived.clear()
            if self._paused:
                self._paused = False
                self._transport.resume_reading()
            await self._arrived.wait()
        self._wanted = 0
        self._buffered -= size
        pieces, chunks = [], self._chunks
        while size:
            chunk = chunks.popleft()
            if len(chunk) > size:
                chunks.appendleft(chunk[size:])
                chunk = chunk[:size]
            pieces.append(chunk)
            size -= len(chunk)
        return b"".join(pieces)

    async def _handle(self, frame: bytes) -> None:
        client, arrived = self.client, monotonic()
        if client.sends_bare_token:
            await sasl.bare_token(client, frame)
            self._answers.append(bytes(4))
            return
        client.begin(request := frames.parse(frame))
        if client.identity is None and client.request not in BEFORE_SIGN_IN:
            await sasl.without_sasl(client)
        forwarder = self._listener.forwarder
        if forwarder and client.request in TO_ANY_BROKER and (answer := await forwarder.forward(client, frame)):
            self._answers.append(answer)
        else:
            self._answers += await respond(client, request)
        if client.request is messages.ProduceRequest:
            self._sends.append(arrived)
        if not 0 < len(self._sends) < _FRAMES_PER_SYNC or client.throttle():
            await self._flush()

    async def _flush(self) -> None:
        """Write the answers so far, once their changes are durable."""
        if not (self._answers or self._sends):
            return
        if self._buffered and not self.client.has_written:
            await asyncio.sleep(0)  # other clients' turn
        await self.client.settle()
        if not self._transport.is_closing():
            self._transport.write(b"".join(self._answers))
        for arrived in self._sends:
            self._node.metrics.sends.observe(monotonic() - arrived)
        self._answers, self._sends = [], []
        if not self._writable.is_set():
            try:
                await asyncio.wait_for(self._writable.wait(), self._limits.stuck)
            except TimeoutError:
                raise Hangup(f"it has not read its answers for {self._limits.stuck:g} seconds") from None
