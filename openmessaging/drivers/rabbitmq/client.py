"""The driver's subclasses of aiormq's connection and channel. Other connections in the process are not affected.

aiormq does the handshake, heartbeats and requests. Messages and confirms bypass it, because it would spend a task and
several queues on each.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import ssl
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from contextlib import aclosing
from typing import Any, Protocol, cast

import aiormq
from aiormq.abc import ChannelFrame
from aiormq.connection import FrameReceiver, ReceivedFrame, TransportFactory
from aiormq.exceptions import AMQPConnectionError, AMQPError, ChannelInvalidStateError
from pamqp import commands, frame
from pamqp.base import Frame
from pamqp.commands import Basic, Exchange, Queue
from pamqp.constants import FRAME_END, FRAME_HEADER, FRAME_METHOD, REPLY_SUCCESS
from pamqp.heartbeat import Heartbeat
from yarl import URL

from openmessaging.drivers.rabbitmq.wire import ARGUMENTS_AT, CONTENT, HEAD, TAG, Message, read_deliver, read_frame
from openmessaging.model.errors import Code, error

logger = logging.getLogger("openmessaging")

_MAX_CHANNEL = 65_535
_READ_BYTES = 1 << 20
_DELIVER, _RETURN, _ACK, _NACK = (
    method.index.to_bytes(4) for method in (Basic.Deliver, Basic.Return, Basic.Ack, Basic.Nack)
)
_ALIVE: ReceivedFrame = 0, 0, Heartbeat()


def _request(method: type[Frame]) -> Callable[..., Coroutine[Any, Any, Any]]:
    """A channel's method that sends a request without pamqp's check of names, which allows only ASCII letters, digits
    and a few signs. RabbitMQ takes any 255 bytes, and checks them itself."""
    unchecked = type(method.__name__, (method,), {"validate": lambda _: None})

    async def request(channel: Channel, *arguments: Any, **named: Any) -> Any:
        return await channel.rpc(unchecked(0, *arguments, **named))

    return request


class ConfirmListener(Protocol):
    """Receives RabbitMQ's answers to the messages that were published on a channel."""

    def on_confirm(self, tag: int, multiple: bool, stored: bool) -> None:
        """Handle an ack or a nack. `multiple`: it also covers all lower tags."""

    def on_return(self, message: Message) -> None:
        """Handle a message that no queue takes. Its ack follows."""


class Channel(aiormq.Channel):
    """A channel that accepts all of RabbitMQ's names, and hands over messages and confirms as soon as they are read."""

    _Channel__close_event: asyncio.Event
    _Channel__open_sent: bool

    exchange_declare = _request(Exchange.Declare)
    exchange_delete = _request(Exchange.Delete)
    exchange_bind = _request(Exchange.Bind)
    exchange_unbind = _request(Exchange.Unbind)
    queue_declare = _request(Queue.Declare)
    queue_delete = _request(Queue.Delete)
    queue_bind = _request(Queue.Bind)
    queue_unbind = _request(Queue.Unbind)
    queue_purge = _request(Queue.Purge)
    _consume = _request(Basic.Consume)

    def __init__(self, connection: Connection, number: int, confirms: bool) -> None:
        # With a limit, aiormq stops reading the connection once a closed channel's buffer is full.
        super().__init__(connection, number, publisher_confirms=confirms, frame_buffer=0)
        if self.max_content_size <= 0:  # a frame_max of 0 means no limit
            self.max_content_size = sys.maxsize
        self.listener: ConfirmListener | None = None
        self._consumes = False
        self._arriving: Message | None = None
        """The message whose content comes next; `_take` gets it once the `_missing` bytes are among the `_pieces`."""
        self._take: Callable[[Any], object] | None = None
        self._pieces: list[bytes] = []
        self._missing = 0

    @property
    def is_writable(self) -> bool:
        """Whether it is open. `is_closed` lags behind, and a frame on a closed channel ends the whole connection."""
        is_closing = self.is_closed or self._Channel__close_event.is_set()
        return not is_closing and self.connection.channels.get(self.number) is self

    def write(self, frames: Iterable[bytes]) -> None:
        """Send encoded frames in one write. Raises ChannelInvalidStateError unless `is_writable`."""
        if not self.is_writable:
            raise ChannelInvalidStateError("the channel is closed")
        self.write_queue.put_nowait(ChannelFrame(b"".join(frames), should_close=False))

    def write_methods(self, methods: Iterable[Frame]) -> None:
        """Send methods that have no reply, in one write. Raises like `write`."""
        self.write(frame.marshal(method, self.number) for method in methods)

    async def consume(self, queue: str, take: Callable[[Message], object], **options: Any) -> str:
        """Start a consumer and return its tag. `take` gets each message before any later reply is seen. Do not use
        `basic_consume` on the same channel."""
        tag = f"ctag{self.number}.{secrets.token_hex(8)}"
        self._consumes = True
        self.consumers[tag] = cast(Any, take)  # aiormq removes it when the consumer is cancelled
        await self._consume(queue, tag, **options)
        return tag

    def finish_consumers(self) -> None:
        """Cancel all consumers and acknowledge all deliveries, without waiting for a reply. Raises like `write`."""
        cancellations = [Basic.Cancel(tag, nowait=True) for tag in self.consumers]
        self.consumers.clear()
        self.write_methods([*cancellations, Basic.Ack(0, multiple=True)])

    async def _Channel__close_after_failure(self, _: object) -> None:  # noqa: N802 - aiormq's private method
        """Close the channel after a cancelled request, as aiormq does, but without its warning."""
        if not self._Channel__open_sent:
            self._close_locally()
        elif self.is_writable:
            self.write_methods([commands.Channel.Close(REPLY_SUCCESS, "a request was cancelled", 0, 0)])
        self._Channel__close_event.set()

    def receive(self, kind: int, data: bytes) -> bool:
        """Handle a frame of a message or a confirm. Returns False for a frame that is left to aiormq."""
        if kind == FRAME_METHOD:
            return self._receive_method(data)
        if (message := self._arriving) is None:
            return False
        if kind == FRAME_HEADER:
            self._missing, message.raw = CONTENT.unpack_from(data)[-1], data[CONTENT.size : -1]
        else:
            self._pieces.append(piece := data[HEAD.size : -1])
            self._missing -= len(piece)
        if self._missing <= 0:
            message.body, self._pieces, self._arriving = b"".join(self._pieces), [], None
            if self._take is not None and not self.is_closed:
                try:
                    self._take(message)
                except Exception:  # the other channels go on
                    logger.exception("a message with the routing key %r was not handled", message.routing_key)
        return True

    def _receive_method(self, data: bytes) -> bool:
        method = data[HEAD.size : ARGUMENTS_AT]
        if method == _DELIVER and self._consumes:
            consumer, self._arriving = read_deliver(data)
            self._take = self.consumers.get(consumer)
        elif method in (_ACK, _NACK) and self.listener is not None:
            tag, flags = TAG.unpack_from(data, ARGUMENTS_AT)
            self.listener.on_confirm(tag, flags & 1 == 1, method == _ACK)
        elif method == _RETURN and self.listener is not None:
            returned = read_frame(data)
            self._arriving, self._take = Message(returned.exchange, returned.routing_key), self.listener.on_return
        else:
            return False
        return True


class Connection(aiormq.Connection):
    """A connection whose channels are `Channel`s, and on which a closing channel cannot block the others."""

    def __init__(self, url: URL) -> None:
        self._transport = _Transport()
        super().__init__(url, transport_factory=self._transport)
        # If this had a limit, aiormq would drop its reply to a channel error, and RabbitMQ would ignore that channel
        # number for ever. Windows limit what is written.
        self.write_queue = asyncio.Queue()
        self._lost: AMQPError | None = None
        self._number = 0
        self.on_blocked: Callable[[str], object] = lambda _: None
        """Called with the reason when RabbitMQ stops taking messages, such as `low on memory`."""
        self.on_unblocked: Callable[[], object] = lambda: None

    async def open(self, tls: ssl.SSLContext | None) -> None:
        """Connect and log in. The socket is opened here, because aiormq would log an error for each attempt."""
        self._transport.streams = _, writer = await asyncio.open_connection(self.url.host, self.url.port, ssl=tls)
        try:
            await self.connect()
        except BaseException:
            writer.close()
            raise

    async def close(self, exc: Any = asyncio.CancelledError, timeout: Any = None) -> None:
        """Disconnect. Pending calls fail with the reason if the connection was lost, otherwise with `exc`."""
        await super().close(self._lost or exc, timeout)

    async def open_channel(self, confirms: bool) -> Channel:
        """Open a channel under the next free number. aiormq would reuse the last one at once, while frames of its
        closing may be in transit."""
        if self.is_closed:
            raise ConnectionError("the connection was lost")
        most = self.connection_tune.channel_max or _MAX_CHANNEL
        for _ in range(most):
            self._number = self._number % most + 1
            if self._number not in self.channels:
                channel = self.channels[self._number] = Channel(self, self._number, confirms)
                await channel.open()
                return channel
        step = "Use fewer consumers in one access point, or raise channel_max of RabbitMQ"
        raise error(Code.STORAGE_SERVICE_BUSY, f"all {most} channels of the connection are in use", next_step=step)

    async def _Connection__handle_connection_blocked(self, blocked: Any) -> None:  # noqa: N802 - aiormq's, as below
        self.on_blocked(blocked.reason)
        await super()._Connection__handle_connection_blocked(blocked)  # type: ignore[misc]

    async def _Connection__handle_connection_unblocked(self, unblocked: Any) -> None:  # noqa: N802
        self.on_unblocked()
        await super()._Connection__handle_connection_unblocked(unblocked)  # type: ignore[misc]

    async def _Connection__reader(self, receiver: FrameReceiver) -> None:  # noqa: N802 - aiormq's private method
        try:
            async with aclosing(self._frames(receiver.reader)) as frames:
                await super()._Connection__reader(frames)  # type: ignore[misc]
        except AMQPError as cause:  # aiormq would log a traceback
            logger.info("RabbitMQ at %s:%s: %s", self.url.host, self.url.port, cause)
            self._lost = cause

    async def _frames(self, reader: asyncio.StreamReader) -> AsyncGenerator[ReceivedFrame]:
        """Read all frames, and yield those that no channel handles itself."""
        channels = cast("dict[int, Channel | None]", self.channels)
        data = b""
        try:
            while more := await reader.read(_READ_BYTES):
                yield _ALIVE  # aiormq drops a connection on which it sees no frames
                data += more
                at, length = 0, len(data)
                while at + HEAD.size < length:
                    kind, number, size = HEAD.unpack_from(data, at)
                    if (end := at + HEAD.size + size + 1) > length:
                        break
                    whole, at = data[at:end], end
                    if whole[-1] != FRAME_END:
                        raise ValueError("a frame is damaged")
                    channel = channels.get(number)
                    if not number or (channel is not None and not channel.receive(kind, whole)):
                        yield size, number, read_frame(whole)
                data = data[at:]
        except Exception as cause:
            raise AMQPConnectionError(f"the connection was lost: {cause}") from cause
        raise AMQPConnectionError("the connection was lost")


class _Transport(TransportFactory):
    """Hands aiormq a socket that is already connected."""

    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]

    async def create(self, *_: Any, **__: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return self.streams
