"""The endpoint that searches a queue without consuming, newest first: by key, property, text, condition or time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from heapq import heappop, heappush
from time import monotonic
from typing import Annotated

import msgspec
from msgspec import Meta

from openmessaging.endpoint.spi import Driver
from openmessaging.filters import compile_condition
from openmessaging.model.batch import size_of
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import bad_argument
from openmessaging.model.headers import LONG_MAX
from openmessaging.model.message import Message
from openmessaging.runtime.positions import end_of, messages_of
from openmessaging.server.http.api.messages import PAGE_BYTES, BodyForm, MessageView, to_view
from openmessaging.server.http.api.names import Namespace, queue_of
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged

MAX_FOUND = 500
_BLOCK = 512
_BLOCK_BYTES = 1 << 20
"""After a block larger than this, the next one is smaller."""

Predicate = Callable[[Message], bool]


class SearchQuery(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """Search criteria; all must match."""

    key: str = ""
    """Only messages with this key."""
    property: str = ""
    """A property, as NAME or NAME=VALUE, with the value as it is shown: 12, true, red."""
    text: str = ""
    """Text in the body, case-insensitive."""
    condition: str = ""
    """An SQL condition over properties and header fields."""
    from_ms: Annotated[int, Meta(ge=0, le=LONG_MAX)] | None = None
    """Stored at this time or later, in milliseconds since the epoch."""
    until_ms: Annotated[int, Meta(ge=0, le=LONG_MAX)] | None = None
    """Stored before this time, in milliseconds since the epoch."""
    before: str = ""
    """Where to continue: the `next` of the previous response."""
    limit: Annotated[int, Meta(ge=1, le=MAX_FOUND)] = 50
    """Messages per response."""
    body: BodyForm = "auto"
    namespace: Namespace = DEFAULT_NAMESPACE


class SearchResult(msgspec.Struct, rename="camel"):
    """Messages that were found, the newest first."""

    messages: list[MessageView]
    """The matching messages of this page."""
    looked_at: int
    """Number of messages scanned."""
    next: str | None
    """The value of `before` for the next page, or null on the last."""


class _ReverseReader:
    """The messages of one partition from `end` down to `first`, read in blocks."""

    def __init__(self, driver: Driver, queue: str, partition: int, first: int, end: int) -> None:
        self._driver = driver
        self._queue = queue
        self._partition = partition
        self._first = first
        self._size = 32
        self._start = end
        """The lowest offset read so far."""
        self._block: list[Message] = []
        self.end = end
        """Exclusive end of the remaining offsets."""

    async def newest(self) -> Message | None:
        """Return the newest remaining message, or None."""
        while not self._block and self._start > self._first:
            end, start = self._start, max(self._first, self._start - self._size)
            deliveries = await self._driver.read(self._queue, self._partition, start, end - start)
            if deliveries and end_of(deliveries) < end:  # the byte limit cut off the newest
                self._size = max(1, (end - start) // 4)
                continue
            self._start = start
            size = sum(len(each.data) for each in deliveries)
            self._size = max(1, self._size // 4) if size > _BLOCK_BYTES else min(self._size * 2, _BLOCK)
            # In a compacted partition the read may go past `end`.
            self._block = [message for message in messages_of(deliveries) if (message.offset or 0) < end]
            await asyncio.sleep(0)  # the read itself does not yield to the event loop
        if not self._block:
            self.end = self._first
            return None
        return self._block[-1]

    def drop(self) -> None:
        """Discard the newest message."""
        self.end = self._block.pop().offset or 0


async def search(request: Request) -> SearchResult:
    """GET /v1/queues/{queue}/search"""
    query: SearchQuery = request.query
    matches = _predicate(query)
    readers = await _readers(request.driver, queue_of(request), query)
    until = monotonic() + request.app.node.timing.search
    heap: list[tuple[int, int, Message]] = []
    for number, reader in enumerate(readers):
        await _push(heap, number, reader)
    found: list[MessageView] = []
    looked_at = size = 0
    while heap and len(found) < query.limit and size < PAGE_BYTES and monotonic() < until:
        _, number, message = heappop(heap)
        looked_at += 1
        readers[number].drop()
        if matches(message):
            size += size_of(message.record)
            found.append(to_view(message, query.body, binary=request.binary))
        await _push(heap, number, readers[number])
    return SearchResult(found, looked_at, ",".join(str(reader.end) for reader in readers) if heap else None)


async def _push(heap: list[tuple[int, int, Message]], number: int, reader: _ReverseReader) -> None:
    message = await reader.newest()
    if message is not None:
        heappush(heap, (-(message.get_header("storeTimestamp") or 0), number, message))


async def _readers(driver: Driver, queue: str, query: SearchQuery) -> list[_ReverseReader]:
    """Create a reader per partition, including priority partitions.

    Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER`.
    """
    info = await driver.describe_queue(queue)
    before = _positions(query.before, len(info.offsets)) if query.before else None
    readers: list[_ReverseReader] = []
    for number, (first, end) in enumerate(info.offsets):
        if query.from_ms is not None:
            first = max(first, await driver.find_time(queue, number, query.from_ms))
        if before is not None:
            end = min(end, before[number])
        elif query.until_ms is not None:
            end = min(end, await driver.find_time(queue, number, query.until_ms))
        readers.append(_ReverseReader(driver, queue, number, first, end))
    return readers


def _positions(text: str, count: int) -> list[int]:
    parts = text.split(",")
    if not all(part.isascii() and part.isdigit() and len(part) < 19 for part in parts) or len(parts) > count:
        raise bad_argument(f"before: {text!r:.80}", next_step="Use `next` of the previous response", field="before")
    return [int(part) for part in parts] + [0] * (count - len(parts))  # partitions added since hold newer messages


def _predicate(query: SearchQuery) -> Predicate:
    """Build the predicate for a query. Raises `Code.BAD_PARAMETER` for an invalid condition."""
    tests: list[Predicate] = []
    if query.key:
        tests.append(lambda message: message.message_key == query.key)
    if query.property:
        name, mark, value = query.property.partition("=")
        tests.append(
            lambda message: name in message.properties and (not mark or _shown(message.properties[name]) == value)
        )
    if query.text:
        wanted = query.text.casefold()
        tests.append(lambda message: wanted in message.data.decode(errors="replace").casefold())
    if query.condition:
        condition = compile_condition(query.condition)
        tests.append(lambda message: condition.matches(message.properties, message.get_header))
    return lambda message: all(test(message) for test in tests)


def _shown(value: object) -> str:
    """A property's value as JSON shows it."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


ROUTES: list[Route] = tagged(
    "messages",
    Route(
        name="searchMessages",
        method="GET",
        path="/v1/queues/{queue}/search",
        handler=search,
        summary="Search all partitions, the newest messages first",
        description="One request reads for at most half a second; continue with `next`.",
        query=SearchQuery,
        answer=SearchResult,
        errors=(1404,),
    ),
)
