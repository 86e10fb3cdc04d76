"""The I/O-free part of a router: the input of route functions, their results, and deduplication."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Any

from openmessaging.model.batch import ATTRIBUTES_AT, EXPIRES, PRODUCER_BITS, SEQUENCE_BITS, encode_own, make_id
from openmessaging.model.driver.routing import Route, RouteResult, SeenDigest
from openmessaging.model.errors import bad_format
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.message import Message, Record, as_body, partition_of_key
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import Timing
from openmessaging.routing.steps import Step, Subject, near, with_hop
from openmessaging.runtime import clock
from openmessaging.runtime.packer import checked_record

_KEPT = ("messageId", "bornTimestamp", "bornHost")


def working_copy(message: Message) -> Message:
    """Copy a message for a function to change; a retry needs the original."""
    record = message.record
    own = None if record.headers is None else dict(record.headers)
    properties = None if record.properties is None else dict(record.properties)
    return Message(
        Record(record.data, record.message_key, properties, own), message.destination, message.origin, message.position
    )


class Memory:
    """Deduplication state for one batch: the digests looked up in the route so far, plus those this batch adds."""

    def __init__(self) -> None:
        self.asked: list[bytes] = []
        """Digests to look up before an operator can decide."""
        self._known: dict[bytes, int | None] = {}
        self._fresh: dict[bytes, int] = {}
        self._noted: list[bytes] = []
        self._store_ms = 0

    def begin(self, message: Message) -> None:
        """Start on a source message, discarding the digests of one that failed."""
        self._store_ms = message.get_header("storeTimestamp") or 0
        self._noted.clear()

    def learn(self, answers: Sequence[int | None]) -> None:
        """Record the lookup results for `asked`."""
        self._known.update(zip(self.asked, answers, strict=True))
        self.asked = []

    def seen(self, digest: bytes, window: float) -> bool:
        """Whether this digest passed within `window` of the current message. Unknown digests are added to `asked`."""
        found = self._fresh.get(digest)
        if found is None:
            if digest not in self._known:
                self.asked.append(digest)
                return True
            found = self._known[digest]
        return near(found, self._store_ms, window)

    def note(self, digests: Sequence[bytes]) -> None:
        """Record digests with which the current message passed."""
        self._noted += digests

    def keep(self) -> None:
        """Confirm the current message's digests."""
        self._fresh.update(dict.fromkeys(self._noted, self._store_ms))

    def added(self) -> list[SeenDigest]:
        """The digests to store with the commit."""
        return [SeenDigest(digest, store_ms, self._known[digest]) for digest, store_ms in self._fresh.items()]


def passes(step: Step, message: Message, memory: Memory) -> bool:
    """Whether a message passes a declarative operator, which may change it; not decided while `memory.asked`."""
    record = message.record
    subject = Subject(record.message_key, record.properties, message.get_header)
    if not step(subject, memory.seen):
        return False
    memory.note(subject.digests)
    if subject.changed:
        record.message_key, record.properties = subject.key, subject.properties
    return True


def returned(result: Any, source: Message) -> list[Message]:
    """Convert a function's result to messages. A single one keeps the source's id; those of a list get new ids.

    Raises TypeError for a bare number or bool, OMSMessageFormatException for a body that cannot be encoded.
    """
    if result is None:
        return []
    if not isinstance(result, list | tuple):
        message = _message(result, source)
        if message.origin is None:
            kept = {name: source.get_header(name) for name in _KEPT}
            message.record.headers = {**(message.record.headers or {}), **kept}
        return [message]
    return [_with_new_id(_message(each, source), source) for each in result]


def _with_new_id(message: Message, source: Message) -> Message:
    now_ms = clock.time_ns() // 1_000_000
    new_id = make_id(now_ms, secrets.randbits(PRODUCER_BITS), secrets.randbits(SEQUENCE_BITS))
    own = {"messageId": new_id, "bornTimestamp": now_ms, "bornHost": source.get_header("bornHost")}
    record = message.record
    headers = {**(record.headers or {}), **own}
    return Message(Record(record.data, record.message_key, record.properties, headers), message.destination)


def _message(each: Any, source: Message) -> Message:
    if isinstance(each, Message):
        return each
    if each is None or isinstance(each, int | float):  # a predicate's True must not replace the body
        step = "return a message, a body (bytes, a string, a dict…), a list of these, or None"
        raise TypeError(f"the function returned {type(each).__name__}; {step}")
    record = source.record
    return Message(Record(as_body(each), record.message_key, record.properties, record.headers), source.destination)


class Outgoing:
    """Collects what a route sends to its targets, as batches."""

    def __init__(self, route: Route, counts: Sequence[int], max_body_bytes: int) -> None:
        self._route = route
        self._counts = counts
        self._max_body_bytes = max_body_bytes
        self._routed = self._dropped = 0
        self._found: dict[tuple[str, int | None, int | None], list[Record]] = {}

    def add(self, source: Message, outputs: Sequence[Message]) -> None:
        """Add all outputs of a message, or none. Raises OMSMessageFormatException for an invalid one."""
        places = [(each, self._stored(source, each)) for each in outputs]
        self._routed += bool(outputs)
        self._dropped += not outputs
        for message, record in places:
            given = message.get_header("priority")
            priority = None if given == DEFAULT_PRIORITY else given
            for name, count in zip(self._route.targets, self._counts, strict=True):
                key = record.message_key
                number = None if key is None else partition_of_key(key, count)
                self._found.setdefault((name, number, priority), []).append(record)

    def passage(self, memory: Memory) -> RouteResult:
        """The counters and digests to commit."""
        return RouteResult(self._routed, self._dropped, memory.added())

    def batches(self) -> list[OutgoingBatch]:
        """Encode the collected messages."""
        now_ms = clock.time_ns() // 1_000_000
        found: list[OutgoingBatch] = []
        for (name, number, priority), records in self._found.items():
            batch = encode_own(records, now_ms)
            timing = Timing(expires=True) if batch.head[ATTRIBUTES_AT] & EXPIRES else None
            found.append(OutgoingBatch(name, number, batch, priority, timing))
        return found

    def _stored(self, source: Message, message: Message) -> Record:
        record = checked_record(message, self._max_body_bytes, once=True)
        headers = record.headers or {}
        if headers.get("delayTime") != (source.record.headers or {}).get("delayTime") or "deliverAt" in headers:
            raise bad_format("delayTime", "a route delivers at once", next_step="Send it with a producer instead")
        properties = record.properties
        if self._route.trace:
            properties = with_hop(self._route, source.partition or 0, source.offset or 0, properties)
        own = {**headers, **{name: message.get_header(name) for name in _KEPT}}
        return Record(record.data, record.message_key, properties or None, own)
