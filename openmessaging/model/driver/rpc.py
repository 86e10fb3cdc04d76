"""The driver interface for request/reply: RPC messages and mailboxes.

A request is a message in a queue. A reply is useless once the requester is gone, so it is not stored: it goes to a
mailbox, which lives as long as its owner. For drivers without mailboxes, the runtime emulates them over queues.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from openmessaging.model.batch import make_id
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.message import Record

if TYPE_CHECKING:
    from openmessaging.model.spi import Done, OutgoingBatch

REPLY_TO = "rpc.reply-to"
WINDOW = "rpc.window"
IDEMPOTENT = "rpc.idempotent"
KEPT = "rpc.kept"
CODE = "rpc.code"
ERROR_KIND = "rpc.error-kind"
"""Of an error whose code does not imply its kind."""
WORKER = "worker:"
"""How the group of a mailbox begins that is no service, but only shows that a worker of tasks is connected."""


class RpcKind:
    """The types of RPC message. Plain integers, like `wire.Kind`."""

    ANSWER: Final = 0
    """The single reply to a request or a PING."""
    ERROR: Final = 1
    """The request failed: text in the body, code in the property `rpc.code`; also ends a stream."""
    ITEM: Final = 2
    """One of a stream of replies; `sequence` counts from 0."""
    END: Final = 3
    """The end of a stream; `sequence` is its number of items."""
    CANCEL: Final = 4
    """To a service: the requester has stopped waiting."""
    CREDIT: Final = 5
    """To a service: the requester has consumed `sequence` items of the stream."""
    PING: Final = 6
    """To a service: reply at once with its statistics so far."""


class RpcMessage(msgspec.Struct, array_like=True, gc=False, eq=False):
    """A reply or control message sent to a mailbox."""

    kind: int
    """A `RpcKind`."""
    correlation_id: str
    """The request's correlation id."""
    sequence: int = 0
    source: str = ""
    """The sender's mailbox."""
    group: str = ""
    """Consumer group of the service that answers."""
    record: Record | None = None


class ServiceInfo(msgspec.Struct, frozen=True):
    """A running service, as `Producer.services` returns it."""

    queue: str
    """The full name of the queue whose requests it answers."""
    group: str
    """Its consumer group."""
    mailbox: str
    """The address at which it receives cancellations, flow-control credit and pings."""


class DirectRequest(msgspec.Struct, array_like=True, gc=False, eq=False):
    """A request delivered directly to a service. It also serves as the `Origin` of the received message."""

    destination: str
    """Full name of the queue."""
    partition: int | None
    """None: the driver picks a partition and sets this field."""
    record: Record
    """The record as sent, minus the values held in the fields below."""
    call_id: str
    reply_to: str
    """The requester's mailbox."""
    deadline_ms: int
    window: int
    """Maximum number of stream items in flight; 0 requests a single reply."""
    born_ms: int
    born_host: str
    producer_id: int
    sequence: int

    @classmethod
    def of(cls, outgoing: OutgoingBatch) -> DirectRequest | None:
        """Convert a batch of one request. Returns None for other batches and for idempotent (retryable) requests."""
        batch = outgoing.batch
        if batch.count != 1:
            return None
        header, shared, (record,) = batch.decoded()
        properties, headers = record.properties or {}, record.headers or {}
        call_id, deadline_ms = headers.pop("correlationId", None), headers.pop("expireTime", 0)
        reply_to, window = properties.pop(REPLY_TO, None), properties.pop(WINDOW, 0)
        if type(call_id) is not str or type(reply_to) is not str or IDEMPOTENT in properties:
            return None
        if type(deadline_ms) is not int or type(window) is not int:
            return None
        return cls(
            outgoing.destination,
            outgoing.partition,
            Record(record.data, record.message_key, properties or None, headers or None),
            call_id,
            reply_to,
            deadline_ms,
            window,
            header.born_ms,
            str(shared.get("bornHost", "")),
            header.producer_id,
            header.first_sequence,
        )

    def header(self, name: str, _: int) -> Any:
        """Return a provider-set header field, or None. A direct request has no offset."""
        if name == "messageId":
            return make_id(self.born_ms, self.producer_id, self.sequence)
        if name == "bornTimestamp":
            return self.born_ms
        if name == "bornHost":
            return self.born_host
        if name == "partition":
            return self.partition
        return 1 if name == "deliveryCount" else None

    def headers(self) -> dict[str, Any]:
        """Return the request's own header fields."""
        own = {"correlationId": self.call_id, "expireTime": self.deadline_ms}
        return {**self.record.headers, **own} if self.record.headers else own

    def whole(self) -> Record:
        """Return the record to store, with all fields folded into its headers and properties."""
        record = self.record
        properties: dict[str, Any] = {REPLY_TO: self.reply_to}
        if record.properties:
            properties = {**record.properties, **properties}
        if self.window:
            properties[WINDOW] = self.window
        headers = self.headers()
        headers["messageId"] = make_id(self.born_ms, self.producer_id, self.sequence)
        headers["bornTimestamp"] = self.born_ms
        headers["bornHost"] = self.born_host
        return Record(record.data, record.message_key, properties, headers)


class RequestSink(Protocol):
    """A service's receiver for direct requests. May be called from any thread."""

    capacity: int
    """Number of requests it handles concurrently."""

    def offer(self, *, sure: bool = False) -> Callable[[DirectRequest], object] | None:
        """Return a free worker to call with a request, or None. With `sure`, the request waits for a worker."""
        ...


class Mailboxes(Protocol):
    """Request/reply (MAILBOX), in addition to `Driver`. A blocking driver has the same methods without `Awaitable`."""

    def ask(self, batch: OutgoingBatch, done: Done) -> Awaitable[None] | None:
        """Send a request, like `submit`. If no service serves the queue, `Code.SERVICE_NOT_AVAILABLE` (`no_responders`)
        is raised or passed to `done`.
        """
        ...

    def deliver_direct(self, request: DirectRequest) -> bool:
        """Deliver a request directly to an idle service that has a request sink. It is never redelivered.

        Returns False if nothing was done; the caller then uses `ask`. A driver whose services are remote leaves this
        method out, or sets it to None.
        """
        ...

    def open_mailbox(
        self,
        take: Callable[[RpcMessage], object],
        serves: tuple[str, str] | None = None,
        sink: RequestSink | None = None,
    ) -> str | Awaitable[str]:
        """Open a mailbox and return its address.

        `take` is called with each message, from any thread, and must not block. For a service, `serves` is its full
        queue name and group, and the optional `sink` receives direct requests.
        """
        ...

    def close_mailbox(self, address: str) -> Awaitable[None] | None:
        """Close a mailbox and stop its direct requests. Idempotent."""
        ...

    def post(self, address: str, message: RpcMessage) -> bool | Awaitable[bool]:
        """Send an RPC message; return False if the mailbox is known to be gone. Order is kept per sender and
        mailbox."""
        ...

    def has_mailbox(self, address: str, seen_ms: int = 0) -> bool | Awaitable[bool]:
        """Whether a mailbox is open. `seen_ms` is when it last was, by the system's clock; a network driver may trust a
        recent value to save a round trip."""
        ...

    def services(self, queue: str | None = None) -> list[ServiceInfo] | Awaitable[list[ServiceInfo]]:
        """Return all running services, or those of one queue (full name)."""
        ...


def no_responders(queue: str) -> OMSRuntimeException:
    """The error (`Code.SERVICE_NOT_AVAILABLE`) for a request to a queue that no service serves."""
    step = "Start a service on this queue, or ask again later"
    return error(
        Code.SERVICE_NOT_AVAILABLE, f"no service answers requests to {queue}", next_step=step, kind=ErrorKind.NO_SERVICE
    )


Mail, MailKind, Handed, Desk = RpcMessage, RpcKind, DirectRequest, RequestSink
"""Aliases for drivers written against 0.1.0."""
