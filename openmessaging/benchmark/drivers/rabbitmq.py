"""RabbitMQ through aiormq."""

from __future__ import annotations

import asyncio
import ssl
import struct
from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing, suppress
from functools import partial
from importlib.metadata import version
from itertools import cycle
from typing import Any, Literal
from urllib.parse import unquote, urlsplit

from msgspec.structs import fields
from pamqp.commands import Basic

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.batching import Pattern, batched, pattern_of
from openmessaging.benchmark.drivers.existing import no_such_topic, topic_not_shared, would_take_messages
from openmessaging.benchmark.drivers.sharing import (
    RECONNECT_SECONDS,
    Answers,
    Members,
    Outage,
    Partitioner,
    Pool,
    Window,
    most_readers,
    warn_once,
)
from openmessaging.benchmark.drivers.urls import place_of
from openmessaging.benchmark.files import bad_value, checked
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.connection import CONNECT_TIMEOUT, Link, while_open
from openmessaging.drivers.rabbitmq.factory import GUEST
from openmessaging.drivers.rabbitmq.failures import LOST, translate_error
from openmessaging.drivers.rabbitmq.management import Management
from openmessaging.drivers.rabbitmq.wire import Message, publish_method
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error, unless_missing
from openmessaging.system.attempts import Attempts

MAX_CONNECTIONS = 4
"""The connections that a worker's producers share, and those of its consumers. Each has a channel of its own."""
MAX_UNCONFIRMED = 2000
"""A producer's messages without a confirmation."""
PREFETCH = 1000
"""A consumer's unacknowledged messages, over all partitions."""
_SMALLEST_PREFETCH = 16
_PACES = ("producerCreationDelay", "producerCreationBatchSize", "consumerCreationDelay", "consumerCreationBatchSize")
_FRAME = struct.Struct(">BHI")
_HEADER = struct.Struct(">BHI HHQHB B")
"""A content header's frame whose only property is the delivery mode."""
_END, _HAS_DELIVERY_MODE = 0xCE, Basic.Properties.flags["delivery_mode"]


class RabbitmqSettings(Settings, frozen=True, kw_only=True):
    """The keys of the Java benchmark's RabbitMQ driver."""

    amqp_uris: tuple[str, ...] = ()
    message_persistence: bool | None = None
    """None: true with `url`, and false with `amqpUris`."""
    queue_type: str = ""
    """CLASSIC, QUORUM or STREAM. Empty: QUORUM with `url`, and CLASSIC with `amqpUris`."""
    producer_creation_delay: int | None = None
    producer_creation_batch_size: int | None = None
    consumer_creation_delay: int | None = None
    consumer_creation_batch_size: int | None = None


class RabbitmqDriver(Driver):
    """A fanout exchange for each partition, and bound to it a durable queue for each subscription.

    AMQP lists nothing, so other workers count the partitions by asking for their exchanges, and an exchange with the
    topic's own name tells that it has subscriptions. Each worker deletes the queues that it has declared.
    """

    settings_type = RabbitmqSettings
    reconnect_seconds = RECONNECT_SECONDS

    def __init__(self, settings: RabbitmqSettings) -> None:
        super().__init__(settings)
        self._management: Management | None = None
        if place := place_of(settings, "rabbitmq", ("vhost", "management"), {"amqpUris": settings.amqp_uris}):
            servers, vhost = Servers.of(*place), str(place[1].get("vhost") or "/")
            if servers.user in ("", GUEST):
                key = servers.key
                servers.user, servers.key = GUEST, lambda: key() or GUEST
            self._management = Management(place[1].get("management"), servers, vhost, place[1])
            self._nodes = cycle([(servers, vhost)])
        else:
            self._nodes = cycle([node_of(uri) for uri in settings.amqp_uris])
        kind = settings.queue_type or ("QUORUM" if place else "CLASSIC")
        self._kind: str = checked("queueType", kind, Literal["CLASSIC", "QUORUM", "STREAM"]).lower()
        self._persistent = bool(place) if settings.message_persistence is None else settings.message_persistence
        paces = [field for field in fields(settings) if field.encode_name in _PACES]
        if given := [field.encode_name for field in paces if getattr(settings, field.name) is not None]:
            self.warnings.append(f"{', '.join(given)}: no effect, as clients are created without pauses")
        if self._kind == "stream":
            self.warnings.append("queueType STREAM: each worker that reads a subscription gets all of its messages")
        self.durability = durability_of(self._kind, self._persistent, None)
        self.versions = {"aiormq": version("aiormq")}
        self._outage = Outage(self.reconnect_seconds)
        self._admin = Pool(1, self._connect)
        self._sending, self._receiving = (
            Pool(max(MAX_CONNECTIONS, len(settings.amqp_uris)), self._connect) for _ in range(2)
        )
        self._members = Members(self.warnings)
        self._partitions: dict[str, int] = {}
        self._queues: dict[str, set[str]] = defaultdict(set)
        self._declaring: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._existing: set[str] = set()
        self._pattern = Pattern.SCHEDULED
        self._offsets: dict[str, int] = {}
        """The next message of each stream. RabbitMQ keeps no position for a consumer over AMQP."""

    def adapt_to_workload(self, workload: Workload) -> None:
        """Choose how sends are batched."""
        self._pattern = pattern_of(workload)

    def describe_client(self) -> dict[str, str]:
        """Its windows and acknowledgements."""
        return {"unconfirmed": str(MAX_UNCONFIRMED), "prefetch": str(PREFETCH), "acks": "multiple"}

    async def _connect(self) -> Link:
        link = Link(*next(self._nodes))
        await link.open()
        return link

    async def _reconnected(self, link: Link) -> None:
        now = asyncio.get_running_loop().time
        connection = await self._outage.wait(lambda deadline: link.connection(within=deadline - now()))
        connection.on_blocked = self._note_alarm

    def _note_alarm(self, reason: str) -> None:
        warn_once(self.warnings, f"RabbitMQ blocked the producers, as it has an alarm: {reason}")

    async def _channel(self, link: Link, confirms: bool = False) -> Channel:
        await self._reconnected(link)
        return await link.channel(confirms)

    async def _call(self, what: str, act: Any) -> Any:
        link = await self._admin.take()
        await self._reconnected(link)
        return await link.call(what, act)

    async def open(self) -> None:
        """Connect."""
        told = (await (await self._admin.take()).connection()).server_properties
        self.versions |= {"rabbitmq": str(told.get("version", "")), "erlang": str(told.get("platform", ""))}

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create the exchanges."""
        self._partitions[topic] = partitions

        async def declare(channel: Channel) -> None:
            for exchange in _numbered(topic, partitions):
                await channel.exchange_declare(exchange, exchange_type="fanout", durable=True)

        await self._call(topic, declare)

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:  # noqa: ARG002 - it cannot be consumed
        """Send to the queue of that name, through the default exchange."""
        try:
            await self._call(topic, lambda channel: channel.queue_declare(topic, passive=True))
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            raise no_such_topic(topic, "queue") from failure
        self._existing.add(topic)
        self.durability = Durability()  # AMQP does not tell a queue's type
        return 1

    async def _has_exchange(self, name: str) -> bool:
        with unless_missing():
            await self._call(name, lambda channel: channel.exchange_declare(name, passive=True))
            return True
        return False

    async def _exchanges_of(self, topic: str) -> list[str]:
        partitions = self._partitions.get(topic, 0)
        while topic not in self._partitions and await self._has_exchange(f"{topic}-{partitions}"):
            partitions += 1
        if not self._partitions.setdefault(topic, partitions):
            raise topic_not_shared(topic)
        return _numbered(topic, self._partitions[topic])

    async def _declare(self, topic: str, subscription: str) -> list[str]:
        """Declare a subscription's queues, and bind them.

        Workers take turns by an exclusive queue. A second declaration of a quorum queue is answered before the first
        has started it, and RabbitMQ closes a connection that consumes it then.
        """
        exchanges = await self._exchanges_of(topic)
        queues = _numbered(subscription, len(exchanges))
        lock = f"{subscription}-lock"

        async def declare(channel: Channel) -> None:
            await channel.queue_declare(lock, exclusive=True)
            self._queues[topic].update(queues)
            for exchange, queue in zip(exchanges, queues, strict=True):
                await channel.queue_declare(queue, durable=True, arguments={"x-queue-type": self._kind})
                await channel.queue_bind(queue, exchange)
            await channel.queue_delete(lock)

        attempts = Attempts()
        async with self._declaring[subscription]:
            while queues[0] not in self._queues[topic]:
                try:
                    await self._call(subscription, declare)
                except OMSRuntimeException as failure:
                    if failure.kind != ErrorKind.LOCKED:
                        raise
                    await attempts.pause()
        return queues

    async def _count_copies(self, exchange: str) -> None:
        """Ask the management API, if there is one, for the nodes of a queue that is bound to an exchange."""
        management, self._management = self._management, None
        if not management:
            return
        with suppress(OMSRuntimeException):
            for binding in (await management.get("exchanges", exchange, "bindings", "source") or ())[:1]:
                queue = await management.get("queues", binding["destination"]) or {}
                mirrors = queue.get("slave_nodes") or ()
                copies = 1 + len(mirrors) if self._kind == "classic" else len(queue.get("members") or ()) or None
                self.durability = durability_of(self._kind, self._persistent, copies)

    async def _routes_to(self, topic: str) -> list[tuple[str, str]]:
        """The exchange and routing key of each partition."""
        if topic in self._existing:
            return [("", topic)]
        exchanges = await self._exchanges_of(topic)
        if not await self._has_exchange(topic):
            await self._declare(topic, f"{topic}-unread")
        await self._count_copies(exchanges[0])
        return [(exchange, "") for exchange in exchanges]

    async def create_producer(self, topic: str) -> Send:
        """Open a channel with confirms. A topic without subscriptions gets queues, or RabbitMQ would store nothing."""
        routes = await self._routes_to(topic)
        link, turn = await self._sending.take(), asyncio.Lock()
        sender = _Sender(await self._channel(link, confirms=True), routes, self._persistent)

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            nonlocal sender
            async with turn:
                if sender.is_closed:
                    sender = _Sender(await self._channel(link, confirms=True), routes, self._persistent)
            await sender.send(bodies, keys)

        return batched(send, self._pattern) if self._pattern is Pattern.MANY_SENDERS else send

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Consume the subscription's queue of each partition, on a channel of its own."""
        if topic in self._existing:
            raise would_take_messages(topic, "a queue gives each message to one consumer")

        async def join() -> Deliveries:
            queues = await self._declare(topic, subscription)
            await self._call(
                topic, lambda channel: channel.exchange_declare(topic, exchange_type="fanout", durable=True)
            )
            link = await self._receiving.take()
            return self._deliveries(link, queues, await self._consume(link, queues))

        partitions = len(await self._exchanges_of(topic))
        most = 1 if self._kind == "stream" else most_readers(partitions)  # each reader of a stream gets all of it
        return await self._members.join(subscription, most, join)

    async def _consume(self, link: Link, queues: Sequence[str]) -> _Consumer:
        """Start a consumer; again if the connection breaks meanwhile, as it may while a node starts its queues."""
        offsets = self._offsets if self._kind == "stream" else None
        attempts = Attempts()
        while True:
            consumer = _Consumer(link, await self._channel(link), queues, offsets)
            with suppress(*LOST):
                await consumer.start()
                return consumer
            await attempts.pause()

    async def _deliveries(self, link: Link, queues: Sequence[str], consumer: _Consumer) -> Deliveries:
        """Subscribe again whenever RabbitMQ cancels a consumer. That fails if the server or a queue is gone."""
        attempts = Attempts()
        while True:
            async with aclosing(consumer.deliveries()) as consumed:
                async for bodies in consumed:
                    yield bodies
            await attempts.pause()
            consumer = await self._consume(link, queues)

    async def delete_topic(self, topic: str) -> None:
        """Delete the exchanges, and the queues that this worker has declared."""
        queues = self._queues.pop(topic, ())

        async def delete(channel: Channel) -> None:
            for queue in queues:
                await channel.queue_delete(queue)
            for exchange in (topic, *_numbered(topic, self._partitions.get(topic, 0))):
                await channel.exchange_delete(exchange)

        await self._call(topic, delete)

    async def close(self) -> None:
        """Delete the queues that are left, and disconnect."""
        try:
            for topic in list(self._queues):
                await self.delete_topic(topic)
        finally:
            pools = (self._sending, self._receiving, self._admin)
            await asyncio.gather(*(link.close() for pool in pools for link in pool.clients))


def _numbered(name: str, partitions: int) -> list[str]:
    return [f"{name}-{number}" for number in range(partitions)]


def node_of(uri: str) -> tuple[Servers, str]:
    """The server and the virtual host of an AMQP URI.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which does not show it.
    """
    with suppress(ValueError):
        parts = urlsplit(uri)
        if parts.scheme in ("amqp", "amqps") and parts.hostname and not parts.query:
            tls = ssl.create_default_context() if parts.scheme == "amqps" else None
            address = parts.hostname, parts.port or (5671 if tls else 5672)
            user, password = (unquote(each or GUEST) for each in (parts.username, parts.password))
            return Servers([address], user, lambda: password, tls), unquote(parts.path[1:]) or "/"
    raise bad_value("amqpUris", "one of them is not valid", "Write amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps://")


def durability_of(kind: str, persistent: bool, copies: int | None) -> Durability:
    """The durability of a type of queue. Whether a classic one syncs before it confirms depends on its storage."""
    syncs: dict[str, Literal["always", "later", "never", "unknown"]] = {
        "quorum": "always",
        "stream": "later",
        "classic": "unknown" if persistent else "never",
    }
    settings = {"x-queue-type": kind} | ({"persistent": str(persistent).lower()} if kind == "classic" else {})
    quorum = copies and (copies if kind == "classic" else copies // 2 + 1)
    return Durability(sync=syncs[kind], copies=copies, quorum=quorum, settings=settings)


def _closed(closing: asyncio.Future[Any]) -> OMSRuntimeException:
    cause = None if closing.cancelled() else closing.exception()
    return translate_error(cause or ConnectionError("it was closed"), "a channel to RabbitMQ has ended")


class _Sender:
    """A channel with confirms, to which each send is one write.

    `basic_publish` returns only with its confirmation, so it would need a task and a write for each message.
    """

    def __init__(self, channel: Channel, routes: Sequence[tuple[str, str]], persistent: bool) -> None:
        self._channel, self._mode = channel, 2 if persistent else 1
        self._methods = [publish_method(channel.number, *route, mandatory=False) for route in routes]
        self._partitioner, self._window = Partitioner(len(routes)), Window(MAX_UNCONFIRMED)
        self._unconfirmed: dict[int, Answers] = {}
        self._next_tag = self._oldest_tag = 1
        channel.listener = self
        self._closing = channel.closing
        self._closing.add_done_callback(self._fail)

    @property
    def is_closed(self) -> bool:
        return self._closing.done()

    def _fail(self, closing: asyncio.Future[Any]) -> None:
        for answers in set(self._unconfirmed.values()):
            answers.set_exception(_closed(closing))

    def on_confirm(self, tag: int, multiple: bool, stored: bool) -> None:
        for each in range(self._oldest_tag if multiple else tag, tag + 1):
            if (answers := self._unconfirmed.pop(each, None)) is None:
                continue
            if stored:
                answers.set_result()
            else:
                answers.set_exception(
                    error(Code.STORAGE_SERVICE_BUSY, "RabbitMQ refused a message", next_step="Check the queue's limits")
                )
        while self._oldest_tag < self._next_tag and self._oldest_tag not in self._unconfirmed:
            self._oldest_tag += 1

    def on_return(self, message: Message) -> None:
        """Do nothing: no message is mandatory."""

    async def send(self, bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
        await self._window.enter(len(bodies))
        try:
            if self._closing.done():
                raise _closed(self._closing)
            self._channel.write(self._frames(bodies, keys))
            answers, first = Answers(len(bodies)), self._next_tag
            self._next_tag += len(bodies)
            self._unconfirmed |= dict.fromkeys(range(first, self._next_tag), answers)
            await answers.future
        finally:
            self._window.leave(len(bodies))

    def _frames(self, bodies: Sequence[bytes], keys: Sequence[str] | None) -> list[bytes]:
        number, most = self._channel.number, self._channel.max_content_size
        parts: list[bytes] = []
        for partition, some in self._partitioner.split(bodies, keys).items():
            method = self._methods[partition]
            for body in some:
                parts += method, _HEADER.pack(2, number, 15, 60, 0, len(body), _HAS_DELIVERY_MODE, self._mode, _END)
                for at in range(0, len(body), most):
                    piece = body[at : at + most]
                    parts += _FRAME.pack(3, number, len(piece)), piece, b"\xce"
        return parts


class _Consumer:
    """A channel that consumes queues, and acknowledges each batch with one frame."""

    def __init__(self, link: Link, channel: Channel, queues: Sequence[str], offsets: dict[str, int] | None) -> None:
        self._link, self._channel, self._queues, self._offsets = link, channel, queues, offsets
        self._arrived: dict[int, list[Message]] = defaultdict(list)
        self._changed = asyncio.Event()
        self._has_ended = False
        channel.closing.add_done_callback(self._end)
        channel.on_consumer_cancel_callbacks.add(self._end)

    def _end(self, cause: object) -> None:
        if isinstance(cause, asyncio.Future) and not cause.cancelled():
            cause.exception()  # or asyncio would log it
        self._has_ended = True
        self._changed.set()

    async def start(self) -> None:
        channel, prefetch = self._channel, max(_SMALLEST_PREFETCH, PREFETCH // len(self._queues))
        await while_open(channel, channel.basic_qos(prefetch_count=prefetch))
        for partition, queue in enumerate(self._queues):
            start: Any = None if self._offsets is None else {"x-stream-offset": self._offsets.get(queue, "first")}
            await while_open(channel, channel.consume(queue, partial(self._take, partition), arguments=start))

    def _take(self, partition: int, message: Message) -> None:
        self._arrived[partition].append(message)
        self._changed.set()

    async def deliveries(self) -> Deliveries:
        channel = self._channel
        try:
            while True:
                await self._changed.wait()
                self._changed.clear()
                if self._has_ended:
                    return
                arrived, self._arrived = self._arrived, defaultdict(list)
                yield {partition: [message.body for message in some] for partition, some in arrived.items()}
                last: Any = {self._queues[partition]: some[-1] for partition, some in arrived.items()}
                if self._offsets is not None:
                    for queue, message in last.items():
                        self._offsets[queue] = message.properties.headers["x-stream-offset"] + 1
                # `basic_ack` may wait for room, and be cancelled there.
                done = Basic.Ack(max(message.delivery_tag for message in last.values()), multiple=True)
                if channel.is_writable:
                    channel.write_methods([done])
        finally:
            await asyncio.wait([self._link.end(channel)], timeout=CONNECT_TIMEOUT)
