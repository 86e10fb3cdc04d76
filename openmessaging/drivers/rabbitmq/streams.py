"""Browsing: each queue gets a companion RabbitMQ stream that retains all its messages and is read by offset.

Reading needs no group. A stream has no end marker: the reply to a later request on the same channel serves as one.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from aiormq.abc import DeliveredMessage
from aiormq.channel import Channel

from openmessaging.drivers.mapping import packed
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.rabbitmq.driver import RabbitmqDriver
from openmessaging.drivers.rabbitmq.messages import from_native
from openmessaging.drivers.rabbitmq.topology import STREAM
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException, unsupported
from openmessaging.model.spi import Capability, Delivery, QueueConfig, QueueInfo

_MAX_PREFETCH = 1_000
"""The number of messages per read."""
_MAX_LATENCY_MS = 500
"""The assumed maximum latency from producer to server, in ms."""


class RabbitmqStreamsDriver(RabbitmqDriver):
    """A RabbitMQ driver that creates a companion stream for each new queue."""

    capabilities = RabbitmqDriver.capabilities | {Capability.BROWSE}
    settings = frozenset(("retention", "retention_age", "retention_bytes"))

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset on; waits for one at the end. Raises 1404, OMSUnsupportException for a queue
        that was made without a stream."""
        found = await self._read(destination, partition, offset, max_messages, wait)
        return [_delivery(destination, partition, found)] if found else []

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset; None at the beginning."""
        if offset <= 0:
            return None
        found = await self._read(destination, partition, offset - 1, 1)
        found = found or (await self._read(destination, partition, "last", _MAX_PREFETCH))[-1:]
        return _delivery(destination, partition, found) if found and _offset(found[0]) < offset else None

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset at or after a time. RabbitMQ resolves store times to the second; within a second the born
        time decides, which may be slightly before that second."""
        second_ms = timestamp_ms - timestamp_ms % 1000
        start: int | datetime = datetime.fromtimestamp(second_ms // 1000, UTC)
        while found := await self._read(destination, partition, start, _MAX_PREFETCH):
            for message in found:
                born_ms = (from_native(b"", message.header.properties).headers or {}).get("bornTimestamp", timestamp_ms)
                if not second_ms - _MAX_LATENCY_MS <= born_ms < timestamp_ms:
                    return _offset(message)
            start = _offset(found[-1]) + 1
        return (await self._ends(destination, partition))[1]

    async def describe_queue(self, name: str) -> QueueInfo:
        """A queue, with the offsets of its streams. Raises 1404."""
        info = await super().describe_queue(name)
        try:
            offsets = [await self._ends(name, partition) for partition in range(info.partitions)]
        except OMSUnsupportException:
            return info
        return QueueInfo(info.name, info.partitions, info.messages, offsets, [], {"retention": "keep"})

    def _stream(self, config: QueueConfig) -> dict[str, Any]:
        arguments: dict[str, Any] = {"x-queue-type": "stream"}
        if config.retention_age is not None:
            arguments["x-max-age"] = f"{max(round(config.retention_age), 1)}s"
        if config.retention_bytes is not None:
            arguments["x-max-length-bytes"] = config.retention_bytes
        return arguments

    async def _ends(self, name: str, partition: int) -> tuple[int, int]:
        """The first offset, and the one that comes next."""
        first = await self._read(name, partition, "first", 1)
        if not first:
            return 0, 0
        last = await self._read(name, partition, "last", _MAX_PREFETCH) or first
        while more := await self._read(name, partition, _offset(last[-1]) + 1, _MAX_PREFETCH):
            last = more
        return _offset(first[0]), _offset(last[-1]) + 1

    async def _read(
        self, name: str, partition: int, start: int | str | datetime, maximum: int, wait: float = 0.0
    ) -> Sequence[DeliveredMessage]:
        count = await self._count(name)
        check_partition(name, partition, count)
        stream = self._topology.queues(name, count)[partition] + STREAM
        found: list[DeliveredMessage] = []
        came = asyncio.Event()

        async def take(message: DeliveredMessage) -> None:
            found.append(message)
            came.set()

        async def read(channel: Channel) -> list[DeliveredMessage]:
            found.clear()
            await channel.basic_qos(prefetch_count=maximum)
            await channel.basic_consume(stream, take, arguments={"x-stream-offset": start})
            await channel.basic_qos(prefetch_count=maximum)  # what the channel has been told of arrives first
            if not found:
                # A busy stream tells the channel late. Adding a consumer asks the stream itself, and so waits for that.
                await channel.basic_consume(stream, _ignore, arguments={"x-stream-offset": "next"})
                await channel.basic_qos(prefetch_count=maximum)
            if not found and wait > 0:
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait):
                        await came.wait()
            return found[:maximum]

        try:
            return await self._link.call(f"stream {stream}", read)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            reason = f"browsing {name}, which has no stream"
            raise unsupported(reason, next_step="Make it with the attribute `streams` on") from failure


async def _ignore(_: DeliveredMessage) -> None:
    """Drop a message; reading a stream does not remove it."""


def _offset(message: DeliveredMessage) -> int:
    headers: dict[str, Any] = message.header.properties.headers or {}
    offset: int = headers["x-stream-offset"]
    return offset


def _delivery(name: str, partition: int, messages: Sequence[DeliveredMessage]) -> Delivery:
    records = [from_native(message.body, message.header.properties) for message in messages]
    for record, message in zip(records, messages, strict=True):
        record.headers = {**(record.headers or {}), "offset": _offset(message)}
    now_ms = time.time_ns() // 1_000_000
    return packed(name, records, now_ms, partition=partition, base_offset=_offset(messages[0]))
