"""Reading by offset: a queue may have a RabbitMQ stream per partition, which retains a copy of all its messages.

Reading needs no group. A stream has no end marker: the reply to a later request on the same channel serves as one.
Offsets have gaps, since RabbitMQ stores records of its own in a stream, such as one at the start of each segment.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any

from openmessaging.drivers.mapping import consecutive, packed
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.rabbitmq import probes
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import PUBLISHED, from_native
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.failures import lacks_replica
from openmessaging.drivers.rabbitmq.locks import Lock, Locks
from openmessaging.drivers.rabbitmq.retries import Copier, Copy
from openmessaging.drivers.rabbitmq.topology import STREAM, Layout, binding_key, no_queue
from openmessaging.drivers.rabbitmq.wire import Message
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException, unsupported
from openmessaging.model.spi import Delivery
from openmessaging.system.attempts import Attempts

_MAX_PREFETCH = 1_000
"""The number of messages per read."""
_MAX_LATENCY_MS = 500
"""The assumed maximum latency from producer to server, and from the exchange into the stream, in ms."""
_REPLICA_TIMEOUT = 15.0
"""How many seconds a read waits for the connected node to start its replica of a stream.

A restarted node accepts connections before it can serve its streams.
"""
Start = int | str | datetime


class Reader:
    """Reads the streams of queues. Methods raise OMSUnsupportException for a queue that has none."""

    def __init__(self, link: Link, locks: Locks, copier: Copier) -> None:
        self._link = link
        self._locks = locks
        self._copier = copier

    async def keeps(self, layout: Layout) -> bool:
        """Whether a queue has this library's layout (`Layout.is_whole`) and streams."""
        return layout.is_whole and await probes.has_queue(self._link, layout.queues[0] + STREAM)

    async def read(
        self, name: str, layout: Layout, partition: int, offset: int, maximum: int, wait: float
    ) -> list[Delivery]:
        """Read messages from an offset on; waits for one at the end."""
        found = await self._read(layout, partition, max(offset, 0), min(max(maximum, 1), _MAX_PREFETCH), wait)
        runs = consecutive([_offset(message) for message in found])
        return [_delivery(name, layout, partition, found[run]) for run in runs]

    async def read_before(self, name: str, layout: Layout, partition: int, offset: int) -> Delivery | None:
        """The message before an offset; None at the beginning."""
        reach = 1
        while True:
            start = max(offset - reach, 0)
            found = await self._read(layout, partition, start, reach)
            found = found or await self._read(layout, partition, "last", _MAX_PREFETCH)
            if earlier := [message for message in found if _offset(message) < offset]:
                return _delivery(name, layout, partition, earlier[-1:])

            if not found or start == 0 or reach >= _MAX_PREFETCH:
                return None
            reach *= 4  # The offset follows a gap, or is the first.

    async def find_time(self, layout: Layout, partition: int, timestamp_ms: int) -> int:
        """The first offset at or after a time. RabbitMQ resolves store times to the second; within that second the
        time of publishing decides."""
        second = min(max(timestamp_ms // 1000, 0), (1 << 32) - 2)
        start: Start = datetime.fromtimestamp(second, UTC)
        later = await self._read(layout, partition, datetime.fromtimestamp(second + 1, UTC), 1)
        while found := await self._read(layout, partition, start, _MAX_PREFETCH):
            for message in found:
                if (later and _offset(message) >= _offset(later[0])) or not _precedes(message, timestamp_ms):
                    return _offset(message)
            start = _offset(found[-1]) + 1
        return (await self.ends(layout, partition))[1]

    async def ends(self, layout: Layout, partition: int) -> tuple[int, int]:
        """The first offset, and the one that comes next."""
        return await self._call(layout, partition, _ends_on)

    async def fill(self, layout: Layout, queues: Sequence[str]) -> None:
        """Replace the messages of native queues, one per partition, with all that the streams keep, and bind them."""
        fills = [self._fill(layout, partition, queue) for partition, queue in enumerate(queues)]
        for failure in filter(None, await asyncio.gather(*fills, return_exceptions=True)):
            raise failure

    async def _fill(self, layout: Layout, partition: int, queue: str) -> None:
        """Copy the stream, bind the queue, and copy what arrived in between. A second queue, bound just after the
        first, shows which messages of the stream the binding has already delivered."""
        key = binding_key(layout, partition)
        witness = Lock(self._locks, f"{queue}__bound")
        direct: set[tuple[str, int]] = set()

        def note(message: Message) -> None:
            if message.properties.message_id:
                direct.add(_identity(message))

        async def copy_missing(found: Sequence[Message]) -> None:
            copies = [Copy(each, queue, 0) for each in found if _identity(each) not in direct]
            for failure in filter(None, await self._copier.copy(layout, copies, 0.0)):
                raise failure

        async def fill(channel: Channel) -> None:
            direct.clear()
            await channel.queue_unbind(queue, layout.name, routing_key=key)
            await channel.queue_purge(queue)
            await channel.consume(witness.queue, note, no_ack=True)
            offset = 0
            while found := await self._read(layout, partition, offset, _MAX_PREFETCH):
                offset = _offset(found[-1]) + 1
                await copy_missing(found)
                if (
                    len(found) < _MAX_PREFETCH // 10
                    and (await self.ends(layout, partition))[1] - offset < _MAX_PREFETCH
                ):
                    break
            await channel.queue_bind(queue, layout.name, routing_key=key)
            await channel.queue_bind(witness.queue, layout.name, routing_key=key)
            await asyncio.sleep(_MAX_LATENCY_MS / 1000)
            end = (await self.ends(layout, partition))[1]
            while offset < end and (found := await self._read(layout, partition, offset, _MAX_PREFETCH)):
                offset = _offset(found[-1]) + 1
                await probes.counts_on(channel, witness.queue)  # its deliveries come before the reply
                await copy_missing(found)

        async with witness.holding():
            await self._link.call(f"filling {queue}", fill)

    async def _read(
        self, layout: Layout, partition: int, start: Start, maximum: int, wait: float = 0.0
    ) -> Sequence[Message]:
        return await self._call(layout, partition, partial(_read_on, start=start, maximum=maximum, wait=wait))

    async def _call[T](
        self, layout: Layout, partition: int, act: Callable[[Channel, str], Coroutine[Any, Any, T]]
    ) -> T:
        """Call `act` with an open channel and the name of the stream that stores a partition."""
        check_partition(layout.name, partition, layout.partitions)
        if not layout.queues:
            raise _no_stream(self._link, layout)
        stream = layout.queues[partition] + (STREAM if layout.is_whole else "")  # another team's stream has no suffix

        try:
            return await self._call_on_replica(stream, act)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND and "x-stream-offset" not in str(failure):
                raise
            if not await probes.has_queue(self._link, layout.queues[partition]):
                raise no_queue(layout.name) from failure
            raise _no_stream(self._link, layout) from failure

    async def _call_on_replica[T](self, stream: str, act: Callable[[Channel, str], Coroutine[Any, Any, T]]) -> T:
        """Call `act` on a stream, and retry for a while if the connected node has not started its replica yet."""
        attempts = Attempts(_REPLICA_TIMEOUT)
        while True:
            try:
                return await self._link.call(f"stream {stream}", lambda its: act(its, stream), reads_streams=True)
            except OMSRuntimeException as failure:
                if not lacks_replica(failure.__cause__) or not await attempts.pause():
                    raise


async def _read_on(channel: Channel, stream: str, start: Start, maximum: int, wait: float = 0.0) -> list[Message]:
    """Read up to `maximum` messages from a stream.

    This leaves consumers open on the channel. `Link.call` cancels them when it takes the channel back.
    """
    found: list[Message] = []
    came = asyncio.Event()

    def take(message: Message) -> None:
        found.append(message)
        came.set()

    await channel.basic_qos(prefetch_count=maximum)
    await channel.consume(stream, take, arguments={"x-stream-offset": start})
    await channel.basic_qos(prefetch_count=maximum)  # a round trip: pending deliveries arrive before its reply
    if not found:
        # A busy stream notifies the channel late. Adding a consumer is a call to the stream itself, and so waits for
        # that.
        await channel.consume(stream, probes.ignore, arguments={"x-stream-offset": "next"})
        await channel.basic_qos(prefetch_count=maximum)
    if not found and wait > 0:
        with suppress(TimeoutError):
            async with asyncio.timeout(wait):
                await came.wait()
    return found[:maximum]


async def _ends_on(channel: Channel, stream: str) -> tuple[int, int]:
    first = await _read_on(channel, stream, "first", 1)
    if not first:
        return 0, 0

    last = await _read_on(channel, stream, "last", _MAX_PREFETCH) or first
    while more := await _read_on(channel, stream, _offset(last[-1]) + 1, _MAX_PREFETCH):
        last = more
        if len(more) < _MAX_PREFETCH // 10:  # it is being written
            break
    return _offset(first[0]), _offset(last[-1]) + 1


def _no_stream(link: Link, layout: Layout) -> OMSUnsupportException:
    step = 'Create it with retention="keep", or with the attribute `streams` on'
    if link.is_amazon_mq:
        step = "Receive its messages in a group, since Amazon MQ does not support streams"
    return unsupported(f"reading {layout.name} by offset, which has no stream", next_step=step)


def _precedes(message: Message, timestamp_ms: int) -> bool:
    """Whether a message that was stored in the second of a time was published before that time."""
    headers: dict[str, Any] = message.properties.headers or {}
    if type(published_ms := headers.get(PUBLISHED)) is int:
        return published_ms < timestamp_ms
    # A much older born time is that of a copied message, and says nothing of when it came here.
    born_ms: int = (from_native(b"", message.properties).headers or {}).get("bornTimestamp", timestamp_ms)
    return timestamp_ms // 1000 * 1000 - _MAX_LATENCY_MS <= born_ms < timestamp_ms


def _identity(message: Message) -> tuple[str, int]:
    return message.properties.message_id or "", hash(message.body)


def _offset(message: Message) -> int:
    headers: dict[str, Any] = message.properties.headers or {}
    offset: int = headers["x-stream-offset"]
    return offset


def _delivery(name: str, layout: Layout, partition: int, messages: Sequence[Message]) -> Delivery:
    records = []
    for message in messages:
        record = from_native(message.body, message.properties, layout.route(message.exchange, message.routing_key))
        record.headers = {**(record.headers or {}), "offset": _offset(message)}
        records.append(record)
    now_ms = time.time_ns() // 1_000_000
    return packed(name, records, now_ms, partition=partition, base_offset=_offset(messages[0]))
