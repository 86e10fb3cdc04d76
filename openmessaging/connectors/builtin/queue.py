"""The source and the sink for a queue of another messaging system."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Annotated, Any, Literal, cast
from uuid import uuid4

from msgspec import Meta

from openmessaging.connectors.converters.plain import BytesConverter, JsonConverter
from openmessaging.connectors.interface import BadRecord, Checkpoint, ConnectException, Context, RetriableException
from openmessaging.model.errors import Code, OMSMessageFormatException, OMSRuntimeException
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.records.record import Record
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, by_lease
from openmessaging.runtime.aio.primitives import Periodic
from openmessaging.runtime.positions import messages_of

BATCH = 500
LEASE = 30.0
_JSON = JsonConverter()


async def receive(
    context: Context,
    *,
    url: str,
    queue: str,
    group: str | None = None,
    start: Literal["earliest", "latest"] = "earliest",
    format: Literal["bytes", "json"] = "bytes",
    idle: Annotated[float, Meta(gt=0)] | None = None,
    attributes: dict[str, Any] | None = None,
) -> AsyncIterator[list[Record | BadRecord | Checkpoint]]:
    """Receives from a queue of any messaging system, and acknowledges messages once the pipeline has stored them.

    Args:
        url: The URL of the messaging system, such as `kafka://host`.
        queue: The queue or topic to read.
        group: The consumer group, which keeps the position. By default, it is `connect-` followed by the pipeline's
            name.
        start: Where a new consumer group starts to read.
        format: How a message becomes a record. `bytes` leaves the body, key and properties unchanged. `json` parses the
            body, which transforms and sinks that write rows need.
        idle: The source ends after this many seconds without a message. Without this setting, it never ends.
        attributes: The attributes of the access point, such as `ACCOUNT_KEY` and `TLS`.
    """
    with _classified():
        async with connect(url, attributes) as mq:
            if context.dry_run:
                yield [_record(each, format) for each in await _browse(mq, queue)]
                return
            consumer = mq.create_pull_consumer(
                queue, group or f"connect-{context.pipeline}", start=start, invisible_time=LEASE, prefetch=0
            )
            await consumer.start()
            while messages := await consumer.batch_receive(BATCH, idle):
                with _leased(messages):
                    batch = uuid4().hex
                    yield [*(_record(each, format) for each in messages), Checkpoint(queue, batch)]
                    await context.committed(lambda offsets: offsets.get(queue) == batch)  # noqa: B023
                    try:
                        await consumer.ack(messages)
                        await consumer.flush()
                    except OMSRuntimeException as cause:  # such as a lease that an outage has outlasted
                        raise RetriableException(
                            f"messages that are already stored will be delivered again: {cause}"
                        ) from cause


def _validate(*, url: str, queue: str, **_: Any) -> None:
    with _classified():
        connect(url).full(queue)


receive.validate = _validate  # type: ignore[attr-defined]


class QueueSink:
    """Sends records to a queue of any messaging system, at least once. Bytes go unchanged, other data as JSON.

    Args:
        url: The URL of the messaging system, such as `kafka://host`.
        queue: The queue or topic to send to.
        attributes: The attributes of the access point, such as `ACCOUNT_KEY` and `TLS`.
    """

    keeps_notes = True
    """Queries of the other queue need what a capture notes on its changes."""

    def __init__(self, *, url: str, queue: str, attributes: dict[str, Any] | None = None) -> None:
        _validate(url=url, queue=queue)
        self._mq = connect(url, attributes)
        self._queue = queue
        self.batch = {"count": BATCH, "bytes": 512 << 10}

    async def start(self, context: Context) -> None:  # noqa: ARG002
        """Connect."""
        with _classified():
            await self._mq.startup()
            self._producer = self._mq.create_producer()
            await self._producer.start()

    async def put(self, records: list[Record]) -> None:
        """Send a batch, and return when it is stored."""
        with _classified():
            messages = [self._message(record) for record in records]
            # One send keeps the order only among messages with a key, and among those without.
            for _, alike in groupby(messages, lambda message: message.key is None):
                await self._producer.send(list(alike))

    async def stop(self) -> None:
        """Disconnect."""
        await self._mq.close()

    def _message(self, record: Record) -> Message:
        if isinstance(record.data, bytes) and isinstance(record.key, str | None):
            body, key, properties = record.data, record.key, record.extensions
        else:
            converter = BytesConverter() if isinstance(record.data, bytes) else _JSON
            body, key, properties = converter.encode(record, self._queue)
        return self._producer.create_message(self._queue, body, message_key=key, properties=cast(Any, properties))


def _record(message: Message, format: str) -> Record | BadRecord:
    properties = dict(message.record.properties or {})
    if format == "bytes":
        return Record(message.data, message.key, extensions=properties or None)
    try:
        record = _JSON.decode(message.data, message.key, properties, message.queue)
    except ValueError:
        reason = f"the body of message {message.message_id} cannot be read as JSON. `format: bytes` takes any body"
        return BadRecord(message.data, ValueError(reason))
    record.queue = None
    return record


async def _browse(mq: AccessPoint, queue: str) -> list[Message]:
    """The oldest messages of a queue, read without a consumer group."""
    if Capability.BROWSE not in mq.capabilities:
        raise ConnectException("this system cannot show messages without consuming them. Use `oms connect test`")
    driver, name = await mq.get_driver(), mq.full(queue)
    found: list[Message] = []
    for partition, (first, end) in enumerate((await driver.describe_queue(name)).offsets):
        if first < end and len(found) < BATCH:
            found += messages_of(await driver.read(name, partition, first, BATCH))
    return found


@contextmanager
def _leased(messages: Sequence[ReceivedMessage]) -> Iterator[None]:
    """Renew the leases of messages, and at the end release the unacknowledged ones, so that none overtakes them."""
    leases = list(by_lease(messages))
    renewal = Periodic(LEASE / 3, lambda: [lease.renew(LEASE) for lease, _ in leases])
    try:
        yield
    finally:
        renewal.stop()
        for lease, offsets in leases:
            lease.release(offsets)


@contextmanager
def _classified() -> Iterator[None]:
    """Turn an error of the other system into a bad record, an outage or wrong settings."""
    try:
        yield
    except OMSMessageFormatException as cause:
        raise ValueError(str(cause)) from cause
    except OMSRuntimeException as cause:
        has_tried = not isinstance(cause.__cause__, ImportError | None)
        unreachable = cause.code == Code.CANNOT_BUILD_AN_ACCESS_POINT and has_tried
        raise (RetriableException if cause.retryable or unreachable else ConnectException)(str(cause)) from cause
