"""Streaming endpoints that follow a queue without consuming. Each event has a cursor to resume from."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Annotated

import msgspec
from msgspec import Meta

from openmessaging.model.batch import HOLE
from openmessaging.model.driver.replay import is_stale, stale_offset
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, bad_argument
from openmessaging.model.formats.cloud_event_http import Mode
from openmessaging.model.message import Message
from openmessaging.model.spi import Delivery
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.positions import end_of, messages_of, no_position
from openmessaging.server.http.api.messages import BodyForm, to_view
from openmessaging.server.http.api.names import InNamespace, queue_of
from openmessaging.server.http.binding.form import form_of, part_of
from openmessaging.server.http.problem import problem_of
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route, SocketRoute, converted
from openmessaging.server.http.protocol.streams import EVENT_STREAM, KEEP_ALIVE, event, event_stream, pieces, run_duplex

if TYPE_CHECKING:
    from openmessaging.server.http.protocol.websocket import WebSocket


READ = 16
"""Maximum messages per read of a partition."""
READ_BYTES = 256 << 10
"""Reads shrink when they approach this size."""


class FromPosition(InNamespace):
    """The start position of a stream."""

    start: str = "latest"
    """Where to begin: `earliest`, `latest`, `offset:<n>` (in every partition) or `ts:<ms>`."""
    after: str | None = None
    """Resume after the event with this id."""
    partition: Annotated[int, Meta(ge=0)] | None = None
    """The only partition to read. By default all are read."""
    body: BodyForm = "auto"


class QueueReader:
    """Reads one or all partitions of a queue from a position."""

    def __init__(self, request: Request, query: FromPosition) -> None:
        self._request = request
        self._driver = request.driver
        self._name = queue_of(request)
        self._only = query.partition
        self._next: dict[int, int] = {}
        self._readers: dict[int, Reader] = {}
        self._sizes: dict[int, int] = {}
        """Size of the next read, by partition."""
        self._reads: dict[int, asyncio.Task[list[Delivery]]] = {}

    def cursor(self, message: Message | None = None) -> str:
        """Return the cursor, now or after `message`: the next offset of each partition."""
        offsets = dict(self._next)
        if message is not None:
            offsets[message.partition or 0] = (message.offset or 0) + 1
        return ",".join(f"{partition}:{offset}" for partition, offset in sorted(offsets.items()))

    async def begin(self, start: str, after: str | None) -> None:
        """Resolve the start position.

        Raises OMSRuntimeException (`Code.DESTINATION_NOT_FOUND`), `Code.BAD_PARAMETER`.
        """
        offsets = (await self._driver.describe_queue(self._name)).offsets
        if self._only is not None and self._only >= len(offsets):
            raise bad_argument(f"{self._name} has no partition {self._only}", field="partition")
        known = _parse_cursor(after) if after is not None else {}
        for partition, (first, end) in enumerate(offsets):
            if self._only in (None, partition):
                at = known.get(partition)
                if at is None:
                    at = first if known else await self._start(partition, start, first, end)
                elif at > end:
                    raise stale_offset(self._name, partition, f"the partition now ends at offset {end}")
                self._next[partition] = at

    async def _start(self, partition: int, start: str, first: int, end: int) -> int:
        kind, _, number = start.partition(":")
        if start == "earliest":
            return first
        if start == "latest":
            return end
        if kind not in ("offset", "ts") or not (number.isascii() and number.isdigit()) or len(number) > 18:
            raise no_position(start)
        return int(number) if kind == "offset" else await self._driver.find_time(self._name, partition, int(number))

    async def more(self) -> list[Message]:
        """Return the next messages of one partition; none on timeout or at shutdown."""
        messages = messages_of(await self._request.app.long_poll(self._wait()))
        return [message for message in messages if message.record is not HOLE]

    async def _wait(self) -> list[Delivery]:
        wait = self._request.app.node.timing.keep_alive
        for partition, offset in self._next.items():
            if partition not in self._reads:
                reader = self._readers.setdefault(partition, Reader(self._driver, self._name, partition))
                reading = reader.read(offset, self._sizes.get(partition, 1), wait)
                self._reads[partition] = asyncio.ensure_future(reading)
        await asyncio.wait(self._reads.values(), return_when=asyncio.FIRST_COMPLETED)
        partition = next(number for number, task in self._reads.items() if task.done())
        deliveries = self._reads.pop(partition).result()
        if deliveries:
            small = sum(len(each.data) for each in deliveries) < READ_BYTES // 2
            self._sizes[partition] = min(self._sizes.get(partition, 1) * 2, READ) if small else 1
            self._next[partition] = end_of(deliveries)
            self._next[partition] = self._next.pop(partition)  # round robin: move it to the end
        if self._only is None:
            count = self._readers[partition].partitions
            if not count and not deliveries:  # behind this server is another system
                count = len((await self._driver.describe_queue(self._name)).offsets)
            for number in range(len(self._next), count):
                self._next.setdefault(number, 0)
        return deliveries

    def close(self) -> None:
        """Cancel pending reads."""
        for task in self._reads.values():
            task.cancel()


async def events(request: Request) -> Response:
    """GET /v1/queues/{queue}/events"""
    query: FromPosition = request.query
    reading = QueueReader(request, query)
    await reading.begin(query.start, request.headers.get("last-event-id") or query.after)
    return event_stream(_events(request, reading, query.body, form_of(request.headers)))


async def _events(request: Request, reading: QueueReader, body: BodyForm, mode: Mode | None) -> AsyncGenerator[bytes]:
    with contextlib.closing(reading):
        yield event("", "place", reading.cursor())
        while not request.app.stopping:
            try:
                messages = await reading.more()
            except OMSRuntimeException as failure:
                if not (is_stale(failure) or isinstance(failure, OMSDestinationException)):
                    raise
                # A browser reconnects with this id, which is the beginning of the next queue of that name.
                yield event(msgspec.json.encode(problem_of(failure)).decode(), "error", "0:0")
                return
            for piece in pieces(event(_text(each, body, mode), "", reading.cursor(each)) for each in messages):
                yield piece
            if not messages:
                yield KEEP_ALIVE


def _text(message: Message, body: BodyForm, mode: Mode | None) -> str:
    if mode is not None:
        return part_of(message, Mode.STRUCTURED)[1].decode()
    return msgspec.json.encode(to_view(message, body)).decode()


async def follow(request: Request, socket: WebSocket) -> None:
    """/v1/queues/{queue}/events by WebSocket"""
    query = request.query = converted(request.query_fields(), FromPosition)
    reading = QueueReader(request, query)
    await reading.begin(query.start, query.after)

    async def send() -> None:
        with contextlib.closing(reading):
            while not request.app.stopping:
                await socket.ready()
                messages = await reading.more()
                if messages:
                    views = [to_view(message, query.body) for message in messages]
                    await socket.send(msgspec.json.encode({"messages": views, "place": reading.cursor()}).decode())

    await run_duplex(socket, send())


def _parse_cursor(text: str) -> dict[int, int]:
    try:
        pairs = [part.split(":") for part in text.split(",") if part]
        return {int(partition): min(max(int(offset), 0), 1 << 62) for partition, offset in pairs}
    except ValueError as cause:
        step = "Use the id of an event of this queue"
        raise bad_argument(f"{text!r:.80} is not an event id", next_step=step, field="last-event-id") from cause


ROUTES: list[Route | SocketRoute] = [
    Route(
        name="streamQueueMessages", method="GET", path="/v1/queues/{queue}/events", handler=events, query=FromPosition,
        tag="messages", answer_media={EVENT_STREAM: str}, errors=(1404,),
        summary="Messages as server-sent events, from a position on",
    ),
    SocketRoute(path="/v1/queues/{queue}/events", handler=follow, summary="Messages by WebSocket, from a position on"),
]  # fmt: skip
