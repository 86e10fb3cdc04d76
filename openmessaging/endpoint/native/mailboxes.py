"""RPC over one connection: its mailboxes, and direct delivery of requests to services with spare capacity."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from openmessaging.endpoint.spi import Driver
from openmessaging.model.driver.rpc import CODE, DirectRequest, RpcKind, RpcMessage
from openmessaging.model.errors import Code
from openmessaging.model.message import Record
from openmessaging.system.loops import runs_here
from openmessaging.wire import Kind, ReplyFrame, RequestFrame
from openmessaging.wire.operations import CONNECTION_OPERATIONS, operation

_RECONNECT_GRACE = 1.0
"""Seconds that a service has to reconnect before its requesters get an error."""
_LAST = (RpcKind.ANSWER, RpcKind.ERROR, RpcKind.END)
"""Message kinds that end a request."""
_LOST = "the service that had the request is gone. It may have been handled, or in part"


class RemoteSink:
    """The `RequestSink` of a remote service.

    Args:
        capacity: maximum concurrent requests.
        deliver: sends it a request; thread-safe.
        is_waiting: whether a requester's mailbox is still open.
        is_accepting: whether the connection currently accepts requests.
    """

    def __init__(
        self,
        capacity: int,
        deliver: Callable[[DirectRequest], object],
        is_waiting: Callable[[str], bool],
        is_accepting: Callable[[], bool],
    ) -> None:
        self.capacity = capacity
        self._send_request = deliver
        self._is_waiting = is_waiting
        self._is_accepting = is_accepting
        self._pending: dict[str, DirectRequest] = {}
        """Unanswered requests by correlation id."""

    def offer(self, *, sure: bool = False) -> Callable[[DirectRequest], object] | None:
        """See `RequestSink.offer`. Abandoned requests may never be answered, so they use no capacity."""
        if not self._is_accepting():
            return None
        if len(self._pending) >= self.capacity and not sure:
            for direct in list(self._pending.values()):
                if not self._is_waiting(direct.reply_to):
                    self.done(direct.call_id)
            if len(self._pending) >= self.capacity:
                return None
        return self._take

    def _take(self, direct: DirectRequest) -> None:
        self._pending[direct.call_id] = direct
        self._send_request(direct)

    def done(self, call_id: str) -> bool:
        """Remove an answered or cancelled request; return whether it was pending here."""
        return self._pending.pop(call_id, None) is not None

    @property
    def busy(self) -> bool:
        """Whether requests are pending."""
        return bool(self._pending)

    def lost(self, address: str, group: str) -> list[tuple[str, RpcMessage]]:
        """Fail all pending requests; return the error messages with their reply addresses."""
        pending, self._pending = self._pending, {}
        record = Record(_LOST.encode(), None, {CODE: Code.SERVICE_NOT_AVAILABLE.value})
        return [
            (each.reply_to, RpcMessage(RpcKind.ERROR, each.call_id, 0, address, group, record))
            for each in pending.values()
        ]


class ConnectionMailboxes:
    """The mailboxes of one connection.

    Args:
        driver: owns the mailboxes.
        answer: sends a frame to the client, in its event loop.
        deliver: the same without buffering, for RPC messages and requests.
        done: queues a non-urgent confirmation.
        idle: called when a direct request has been answered.
        reconnect_grace: seconds that a service has to come back.
    """

    def __init__(
        self,
        driver: Driver,
        answer: Callable[..., None],
        deliver: Callable[..., None],
        done: Callable[[int], object],
        idle: Callable[[], object],
        reconnect_grace: float = _RECONNECT_GRACE,
    ) -> None:
        self._reconnect_grace = reconnect_grace
        self._driver = driver
        self._answer = answer
        self._send = deliver
        self._done = done
        self._idle = idle
        self.reads = True
        """Whether the client is reading from its socket. If not, direct delivery pauses."""
        self.draining = False
        """Whether direct delivery has stopped for shutdown."""
        self._loop = asyncio.get_running_loop()
        self._mailboxes: dict[str, Callable[[RpcMessage], object]] = {}
        self._sinks: dict[str, tuple[RemoteSink, str]] = {}
        """Sink and group of each service, by mailbox."""
        self.operations: dict[str, Callable[[int, msgspec.Raw], None]] = {
            "post": self._post,
            "open_mailbox": self._open,
            "close_mailbox": self._close,
        }
        """Handlers by operation name. For invalid arguments they raise `Code.BAD_PARAMETER` or msgspec.DecodeError."""

    def _post(self, request: int, arguments: msgspec.Raw) -> None:
        """Forward an RPC message. A service replying to a direct request does not wait for the result."""
        address, message = _read_post(arguments)
        found: Any = self._driver.post(address, message)
        sink, _ = self._sinks.get(message.source, (None, ""))
        direct = sink is not None and message.kind in _LAST and sink.done(message.correlation_id)
        if found and direct:
            self._done(request)
        else:
            self._answer(Kind.RESULT, request, _FOUND if found else _NOT_FOUND)
        if direct:
            self._idle()

    @property
    def busy(self) -> bool:
        """Whether direct requests are pending."""
        return any(sink.busy for sink, _ in self._sinks.values())

    def _is_accepting(self) -> bool:
        return self.reads and not self.draining

    def _open(self, request: int, arguments: msgspec.Raw) -> None:
        address, serves, concurrency = operation("open_mailbox", CONNECTION_OPERATIONS).read_arguments(arguments)
        mailboxes = self._driver.mailboxes

        def take(message: RpcMessage) -> None:
            self._call_in_loop(self._deliver, address, message)

        sink = None
        if serves is not None and concurrency > 0:
            sink = RemoteSink(
                concurrency, partial(self._call_in_loop, self._send_request, address), mailboxes.has, self._is_accepting
            )
        mailboxes.open(address, take, serves, sink)
        self._mailboxes[address] = take
        if sink is not None and serves is not None:
            self._sinks[address] = sink, serves[1]
        self._answer(Kind.RESULT, request, _NOTHING)

    def _call_in_loop(self, function: Callable[[str, Any], None], address: str, what: Any) -> None:
        """Call in the connection's loop, from any thread."""
        if runs_here(self._loop):
            function(address, what)
        else:
            self._loop.call_soon_threadsafe(function, address, what)

    def _send_request(self, address: str, direct: DirectRequest) -> None:
        self._send(Kind.RPC_REQUEST, 0, RequestFrame(address, direct).encoded())

    def _deliver(self, address: str, message: RpcMessage) -> None:
        if address in self._mailboxes:
            if message.kind == RpcKind.CANCEL and address in self._sinks:
                self._sinks[address][0].done(message.correlation_id)
            self._send(Kind.RPC, 0, ReplyFrame(address, message).encoded())

    def _close(self, request: int, arguments: msgspec.Raw) -> None:
        (address,) = operation("close_mailbox", CONNECTION_OPERATIONS).read_arguments(arguments)
        self._end(address)
        self._answer(Kind.RESULT, request, _NOTHING)

    def close_all(self) -> None:
        """Close all mailboxes after a disconnect."""
        for address in list(self._mailboxes):
            self._end(address)

    def _end(self, address: str) -> None:
        take = self._mailboxes.pop(address, None)
        if take is not None:  # the client may have reopened it on another connection
            self._driver.mailboxes.close(address, take)
        sink, group = self._sinks.pop(address, (None, ""))
        if sink is not None:
            self._loop.call_later(self._reconnect_grace, self._fail_pending, sink, address, group)

    def _fail_pending(self, sink: RemoteSink, address: str, group: str) -> None:
        """Fail a service's pending requests unless it has reconnected."""
        mailboxes = self._driver.mailboxes
        if not mailboxes.has(address):
            for reply_to, message in sink.lost(address, group):
                mailboxes.post(reply_to, message)


_read_post = msgspec.msgpack.Decoder(tuple[str, RpcMessage]).decode
_NOTHING, _FOUND, _NOT_FOUND = map(msgspec.msgpack.encode, ([None], [True], [False]))
