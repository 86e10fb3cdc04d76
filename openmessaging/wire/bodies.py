"""The bodies of the native protocol's frames. Each is a MessagePack array with the fields in the order declared here.

Fields may be appended: a reader ignores unknown fields and uses defaults for missing ones. Structures of the driver
interface (`Placement`, `Delivery`, settings) are MessagePack maps keyed by field name.

`send_pieces` and `delivered_pieces` encode a body as a list of buffers, so that large batches are not copied.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Any

import msgspec

from openmessaging.model.driver.replay import Delivery
from openmessaging.model.driver.routing import RouteResult
from openmessaging.model.driver.rpc import DirectRequest, RpcMessage
from openmessaging.model.error_codes import implied_kind, kind_named
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSMessageFormatException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSTimeOutException,
    OMSTransactionException,
    OMSUnsupportException,
)
from openmessaging.model.spi import OutgoingBatch, Placement, Unique
from openmessaging.model.timing import Timing
from openmessaging.system.release import release
from openmessaging.wire.frames import KIND_NAMES, Kind, ProtocolError

MAGIC = "OMS"
VERSION = 1

_encode = msgspec.msgpack.Encoder().encode
_CLASSES = {
    each.__name__: each
    for each in (
        OMSRuntimeException,
        OMSDestinationException,
        OMSMessageFormatException,
        OMSSecurityException,
        OMSTimeOutException,
        OMSTransactionException,
        OMSUnsupportException,
    )
}


def software() -> str:
    """Return this library's name and version, for the peer's logs."""
    return f"openmessaging for Python {release()}"


class Body(msgspec.Struct, array_like=True, gc=False, eq=True):
    """Base class of frame bodies."""

    def encoded(self) -> bytes:
        """Encode as MessagePack."""
        return _encode(self)


class Hello(Body):
    """The client's first frame."""

    magic: str
    versions: list[int]
    software: str
    client: str
    """A name for logs and the list of connections."""
    account: str = ""
    key: str = ""
    region: str = ""
    channel: str = ""
    """A random id that stays the same when the client reconnects."""
    probe_ms: int | None = None
    """If set, the client only asks who leads. A node that does not serve waits this long for that to change."""
    admin: bool = False
    """Whether the connection is for the administration of a cluster, which every node accepts."""


NOT_LEADER = "leader"
"""`Refusal.field` of the error `Code.SERVICE_NOT_AVAILABLE` from a node that does not lead its cluster."""


class ClusterView(Body):
    """What a node tells clients about its cluster."""

    name: str
    term: int
    serving: bool
    """Whether this node leads and serves clients."""
    leader: str | None
    nodes: dict[str, tuple[str, int]]
    """Host and port of each node: of HTTP if the connection is tunnelled, else of the native protocol."""
    id: str = ""
    """Tells apart clusters with the same name. Empty if the node has no log yet or runs release 0.2.0."""


class Welcome(Body):
    """The server's answer to HELLO."""

    version: int
    software: str
    capabilities: list[str]
    max_body_bytes: int
    max_frame_bytes: int
    heartbeat_ms: int
    """Each side sends PING after being idle this long, and disconnects after three intervals without input."""
    now_ms: int
    cluster: ClusterView | None = None
    pooling: bool = False
    """Whether the client may open further connections just for speed. They would use up a quota of connections."""


class SendItem(Body):
    """One batch of a SEND, which may be part of a transaction."""

    destination: str
    partition: int | None
    batch: memoryview
    priority: int | None = None
    timing: Timing | None = None
    unique: Unique | None = None


class LeaseOf(Body):
    """Messages of a lease that a SEND settles."""

    subscription: int
    lease_id: int
    offsets: list[int] | None = None
    passage: RouteResult | None = None


class Send(Body):
    """Batches to be stored together, and messages to be settled with them: all or nothing."""

    items: list[SendItem]
    settlements: list[LeaseOf] | None = None
    since_ms: int = 0
    """Non-zero on a retry after a lost connection: the earliest possible time of the first attempt (server clock)."""
    asks: bool = False
    """Whether these are RPC requests, which are refused with SERVICE_NOT_AVAILABLE if the queue has no service."""


class Stored(Body):
    """The response to SEND: where each batch was stored."""

    placements: list[Placement]


NEVER, SOON, AT_ONCE = 0, 1, 2


class Fetch(Body):
    """A request for at most `max_messages` and about `max_bytes`, waiting up to `wait_ms`."""

    subscription: int
    max_messages: int
    max_bytes: int
    wait_ms: int


class Delivered(Body):
    """The response to FETCH; empty if the wait timed out."""

    deliveries: list[Delivery]
    begun: int = NEVER
    """When the client should send STARTED for them: `NEVER` (also for servers without STARTED), `SOON` or `AT_ONCE`."""


RETURNED = "returned"
"""`Refusal.field` of a step that was never applied because a lost connection had already released its messages."""


class Verb(IntEnum):
    """The action of a SETTLE step."""

    ACK = 0
    NACK = 1
    REJECT = 2
    RELEASE = 3
    EXTEND = 4


class Step(Body):
    """One step of a SETTLE."""

    verb: int
    lease_id: int
    offsets: list[int] | None
    """None: all remaining messages of the lease."""
    seconds: float | None = None
    """The delay for NACK, the invisible time for EXTEND."""
    reason: str = ""


class Settle(Body):
    """An ordered list of actions on leased messages."""

    subscription: int
    steps: list[Step]


class Settled(Body):
    """The response to SETTLE: the failed steps, by index."""

    failures: list[tuple[int, Refusal]] = []

    def encoded(self) -> bytes:
        """Encode as MessagePack."""
        return _encode([[(place, refusal.written()) for place, refusal in self.failures]])


class Started(Body):
    """The messages the application is processing. Their delivery attempts count if the client dies."""

    leases: list[tuple[int, int, int]]
    """(lease id, first offset, end offset exclusive) of the messages in flight. Earlier ones are finished."""
    skipped: list[tuple[int, list[int]]] = []
    """(lease id, offsets) for each of these leases whose range has messages that were not started."""


class Call(Body):
    """An operation of the table in `operations.py`."""

    operation: str
    arguments: msgspec.Raw
    """An array."""


class Result(Body):
    """The response to CALL."""

    value: msgspec.Raw


class Refusal(Body):
    """An error response."""

    code: int
    class_name: str
    reason: str
    next_step: str = ""
    field: str | None = None
    kind: str | None = None
    """An `ErrorKind`; left out if it is the one that code, class and field imply."""

    @classmethod
    def of(cls, failure: BaseException) -> Refusal:
        """Convert an exception for the wire. Non-OMS exceptions become a server error without details."""
        if isinstance(failure, OMSRuntimeException):
            name = type(failure).__name__
            is_implied = failure.kind == implied_kind(failure.code, name, failure.field)
            stated = None if is_implied else failure.kind
            return cls(failure.code, name, failure.reason, failure.next_step, failure.field, stated)

        if isinstance(failure, MemoryError):
            step = "Try again later, or with a smaller request; the server's log has details"
            return cls(
                Code.STORAGE_SERVICE_BUSY.value, "OMSRuntimeException", "the server has no memory left for this", step
            )
        return cls(Code.SERVER_ERROR.value, "OMSRuntimeException", "the server failed", "Check the server's log")

    def written(self) -> tuple[Any, ...]:
        """Return the fields as they are sent. `kind` is left out unless it is set."""
        fields = msgspec.structs.astuple(self)
        return fields[:-1] if self.kind is None else fields

    def encoded(self) -> bytes:
        """Encode as MessagePack."""
        return _encode(self.written())

    def error(self) -> OMSRuntimeException:
        """Rebuild the exception that the peer raised. An unknown kind is replaced by the one that the code implies."""
        found = _CLASSES.get(self.class_name, OMSRuntimeException)
        return found(self.code, self.reason, next_step=self.next_step, field=self.field, kind=kind_named(self.kind))


class Goaway(Body):
    """A shutdown notice: the server accepts no new requests, but still answers pending ones."""

    reason: str


class ReplyFrame(Body):
    """An RPC message for a mailbox of this connection."""

    address: str
    message: RpcMessage


class RequestFrame(Body):
    """A direct request for a service of this connection."""

    address: str
    request: DirectRequest


class Done(Body):
    """The ids of successful requests that have no other response."""

    requests: list[int]


BODIES: dict[int, type[Body]] = {
    Kind.HELLO: Hello,
    Kind.WELCOME: Welcome,
    Kind.SEND: Send,
    Kind.STORED: Stored,
    Kind.FETCH: Fetch,
    Kind.DELIVERED: Delivered,
    Kind.SETTLE: Settle,
    Kind.SETTLED: Settled,
    Kind.CALL: Call,
    Kind.RESULT: Result,
    Kind.ERROR: Refusal,
    Kind.GOAWAY: Goaway,
    Kind.RPC: ReplyFrame,
    Kind.RPC_REQUEST: RequestFrame,
    Kind.DONE: Done,
    Kind.STARTED: Started,
}
_DECODERS: dict[int, msgspec.msgpack.Decoder[Any]] = {
    kind: msgspec.msgpack.Decoder(body) for kind, body in BODIES.items()
}


def decode_body(kind: int, body: bytes | memoryview) -> Any:
    """Decode a frame body. Raises ProtocolError."""
    try:
        return _DECODERS[kind].decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
        raise ProtocolError(f"the body of a {KIND_NAMES[kind]} frame: {cause}") from cause


LARGE_BYTES = 16 << 10
"""Below this body size, copying is cheaper than writing separate buffers."""
SMALL_BYTES = 2 << 10
"""Within a large body, a batch below this size is copied instead of written as a separate buffer."""


_BIN = struct.Struct(">BI")
_ARRAY = struct.Struct(">BI")
_FIELDS_OF_DELIVERY = 0x80 | len(Delivery.__struct_fields__)


def send_pieces(
    batches: Sequence[OutgoingBatch], settlements: Sequence[LeaseOf] | None, since_ms: int, asks: bool = False
) -> list[bytes]:
    """Encode a SEND body as a list of buffers."""
    last = (since_ms, True) if asks else (since_ms,)

    size = 0
    items = []
    for each in batches:
        size += len(each.batch.payload)
        if size >= LARGE_BYTES:
            break
        items.append((each.destination, each.partition, each.batch.head + each.batch.payload, *_rest(each)))
    else:
        return [_encode((items, settlements, *last))]

    # The body is large, so its MessagePack is written by hand around the payloads. 0x90 + n starts an array of n
    # elements, and `[1:]` drops that byte from an encoded tuple to splice its elements into the enclosing array.
    pieces: list[bytes] = []
    between = bytes((0x92 + len(last),)) + _array(len(batches))
    for each in batches:
        head, payload = each.batch.head, each.batch.payload
        between += b"\x96" + _encode(each.destination) + _encode(each.partition) + _bin(len(head) + len(payload)) + head
        pieces += (between, payload)
        between = _encode(_rest(each))[1:]
    pieces.append(between + _encode(settlements) + _encode(last)[1:])
    return pieces


def small_send(outgoing: OutgoingBatch, asks: bool) -> bytes | None:
    """Encode the SEND body for the first attempt at one batch. Return None if it is large and needs `send_pieces`."""
    batch = outgoing.batch
    if len(batch.payload) >= LARGE_BYTES:
        return None

    data = batch.head + batch.payload
    items = ((outgoing.destination, outgoing.partition, data, outgoing.priority, outgoing.timing, outgoing.unique),)
    return _encode((items, None, 0, True) if asks else (items, None, 0))


def delivered_pieces(deliveries: Sequence[Delivery], begun: int = NEVER) -> list[bytes]:
    """Encode a DELIVERED body as a list of buffers."""
    size = 0
    for each in deliveries:
        size += len(each.data)
    if size < LARGE_BYTES:
        return [_encode((deliveries, begun))]

    # The body is large. Each large batch becomes a buffer of its own, and everything between two of them is joined.
    pieces: list[bytes] = []
    between = b"\x92" + _array(len(deliveries))
    small: list[Delivery] = []
    for each in deliveries:
        if len(each.data) < SMALL_BYTES:
            small.append(each)
            continue

        before, after = _around_data(each)
        pieces += (between + _encoded(small) + before + _bin(len(each.data)), each.data)
        between = after
        small.clear()
    pieces.append(between + _encoded(small) + _encode(begun))
    return pieces


def _encoded(deliveries: list[Delivery]) -> bytes:
    """Encode deliveries one after another, without an array header."""
    return b"".join(map(_encode, deliveries))


def _rest(outgoing: OutgoingBatch) -> tuple[object, object, object]:
    """Return the fields of a `SendItem` that follow its batch."""
    return outgoing.priority, outgoing.timing, outgoing.unique


def _around_data(each: Delivery) -> tuple[bytes, bytes]:
    """Encode a delivery's map as the bytes before and after the value of `data`."""
    before = _encode(
        {
            "destination": each.destination,
            "partition": each.partition,
            "base_offset": each.base_offset,
            "store_ms": each.store_ms,
            "first": each.first,
            "last": each.last,
        }
    )
    after = _encode({"lease_id": each.lease_id, "attempt": each.attempt, "deadline_ms": each.deadline_ms})
    return bytes((_FIELDS_OF_DELIVERY,)) + before[1:] + b"\xa4data", after[1:]


def _array(count: int) -> bytes:
    """Encode the header of a MessagePack array with `count` elements."""
    return _ARRAY.pack(0xDD, count)


def _bin(size: int) -> bytes:
    """Encode the header of a MessagePack binary value of `size` bytes."""
    return _BIN.pack(0xC6, size)
