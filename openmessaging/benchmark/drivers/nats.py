"""NATS JetStream through nats-py."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import aclosing, suppress
from importlib.metadata import version
from typing import Annotated, Any, Literal
from urllib.parse import unquote

import msgspec
from msgspec import Meta
from nats.aio.client import Client
from nats.errors import Error

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.batching import Pattern, batched, pattern_of
from openmessaging.benchmark.drivers.existing import no_such_topic, would_take_messages
from openmessaging.benchmark.drivers.nats_sender import Sender, Target, reconnected
from openmessaging.benchmark.drivers.sharing import (
    MAX_MEMBERS,
    RECONNECT_SECONDS,
    Members,
    Partitioner,
    Pool,
    Window,
    most_readers,
)
from openmessaging.benchmark.drivers.urls import Place, place_of, resolved
from openmessaging.benchmark.files import checked
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.connecting import Servers, flag
from openmessaging.drivers.nats.connection import Connection, status_of, unsubscribe
from openmessaging.drivers.nats.factory import connected
from openmessaging.drivers.nats.failures import ApiError, ConnectionLost, NoResponders, no_jetstream
from openmessaging.drivers.nats.layout import Stream
from openmessaging.drivers.nats.streams import Streams
from openmessaging.drivers.nats.wire import Incoming
from openmessaging.model.errors import Code, bad_argument, error, unless_missing
from openmessaging.system.attempts import Attempts

MAX_CONNECTIONS = 8
"""The connections that a worker's producers share."""
MAX_PENDING = 4000
"""A worker's unacknowledged messages for each topic, as in nats-py's `publish_async`. A server refuses a flood."""
PREFETCH, PREFETCH_BYTES = 2000, 4 << 20
"""The most that a consumer asks for, over all partitions. A server drops a connection that falls 64 MB behind."""
_SMALLEST_PULL = 4
_PULL_NS = 30 * 10**9
_CLOSE_SECONDS = 5
_ABSENT_SECONDS = 20.0
"""The time for which a consumer may answer no pull. A server confirms a consumer that another member is still creating
before it listens, and in a cluster none listens during an election."""
_AGAIN_SECONDS = 0.05
_NO_RESPONDERS = "503"
_BATCH_OPTIONS = {"allow_atomic": (2, 12), "allow_batched": (2, 14)}
_MOVED = ("Server Shutdown", "Leadership Change")
_ATTRIBUTES = ("CREDENTIALS", "NKEY_SEED", "inbox_prefix", "domain", "replicas", "sync_always")
_Replicas = Annotated[int, Meta(ge=0, le=5)]


class NatsSettings(Settings, frozen=True, kw_only=True):
    """The keys of the Java benchmark's NATS driver."""

    nats_host_url: str = ""
    replication_factor: _Replicas = 0
    """0: three, where the cluster has room for them."""
    storage_type: Literal["File", "Memory"] = "File"
    max_bytes: Annotated[int, Meta(ge=-1)] = -1
    """The size of a topic beyond which its oldest messages are dropped; -1: no limit."""


class NatsDriver(Driver):
    """A stream for each partition, and on each a durable pull consumer for each subscription."""

    settings_type = NatsSettings
    reconnect_seconds = RECONNECT_SECONDS

    def __init__(self, settings: NatsSettings) -> None:
        super().__init__(settings)
        address = {"natsHostUrl": settings.nats_host_url}
        self._place = place_of(settings, "nats", _ATTRIBUTES, address) or _place_of(settings.nats_host_url)
        Servers.of(*self._place)  # checks the files for TLS
        attributes = self._place[1]
        replicas = checked("attributes.replicas", attributes.get("replicas", 0), _Replicas, strict=False)
        self._replicas: int = settings.replication_factor or replicas
        self._synced = flag(attributes, "sync_always", False)
        self.durability = durability_of(settings.storage_type.lower(), self._replicas, self._synced)
        self.versions = {"nats-py": version("nats-py")}
        self._admin, self._readers = Pool(1, self._connect), Pool(MAX_MEMBERS, self._connect)
        self._senders = Pool(MAX_CONNECTIONS, self._new_sender)
        self._windows: dict[str, Window] = defaultdict(lambda: Window(MAX_PENDING))
        self._members = Members(self.warnings)
        self._partitions: dict[str, int] = {}
        self._targets: dict[str, list[Target]] = {}
        self._existing: dict[str, dict[str, str]] = {}
        """The settings of new consumers, for each topic that others own."""
        self._work_queues: set[str] = set()
        self._consumers_to_delete: set[str] = set()
        self._pattern, self._acks_all = Pattern.SCHEDULED, False
        self._counted: dict[str, dict[int, int]] = {}
        """With the ack policy `all`, each subscription's last counted sequence number of each partition."""

    def adapt_to_workload(self, workload: Workload) -> None:
        """Choose how sends are batched. A subscription's only consumer can acknowledge a batch with one message."""
        self._pattern, self._acks_all = pattern_of(workload), workload.consumer_per_subscription == 1

    def describe_client(self) -> dict[str, str]:
        """How it sends and acknowledges."""
        batches = sorted({target.batches for targets in self._targets.values() for target in targets})
        shown = {"batches": ", ".join(batches)} if batches else {}
        return shown | {"ack_policy": "all" if self._acks_all else "explicit", "prefetch": str(PREFETCH)}

    async def _connect(self) -> Connection:
        # Without `pending_size`, `publish` never waits, so sends keep their order; `MAX_PENDING` bounds the buffer.
        connection = await connected(Client(), *self._place, pending_size=0, skip_subject_validation=True)
        await connection.open()
        return connection

    async def _new_sender(self) -> Sender:
        sender = Sender(await self._connect(), self.reconnect_seconds)
        await sender.open()
        return sender

    async def _admin_request(self, call: str, body: object = None) -> dict[str, Any]:
        connection = await self._admin.take()
        await reconnected(connection, self.reconnect_seconds)
        return await connection.manage(call, call, body)

    async def _manage_if_found(self, call: str) -> dict[str, Any] | None:
        with unless_missing():
            return await self._admin_request(call)
        return None

    async def open(self) -> None:
        """Connect, and check that JetStream answers."""
        connection = await self._admin.take()
        told = connection.client.connected_server_version
        self.versions["nats-server"] = f"{told.major}.{told.minor}.{told.patch}"
        try:
            await connection.api("INFO")
        except NoResponders, ApiError:
            raise no_jetstream(self._place[0].url) from None

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create the streams. Each tells in its metadata how many there are."""
        if "." in topic:
            raise bad_argument(f"a stream's name cannot have a dot: {topic}", next_step="Change topicPrefix")
        self._partitions[topic] = partitions
        connection = await self._admin.take()
        streams = Streams(connection, False, 1, self._replicas or None)
        size = self.settings.max_bytes
        for name in _streams(topic, partitions):
            config = {
                "name": name,
                "subjects": [name],
                "storage": self.settings.storage_type.lower(),
                "max_bytes": -(-size // partitions) if size > 0 else -1,
                "metadata": {"partitions": str(partitions)},
                **{option: True for option, since in _BATCH_OPTIONS.items() if connection.version >= since},
            }
            made = (await streams.create_native(name, config))["config"]
            self.durability = durability_of(made["storage"], made["num_replicas"], self._synced)

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:
        """Use the stream of that name, or else that subject of a stream, as one partition."""
        if not topic.isprintable() or " " in topic:
            raise no_such_topic(repr(topic), "stream or subject")
        consumer = {"deliver_policy": "all" if from_start else "new"}
        if not set(topic) & set(".*>") and (info := await self._manage_if_found(f"STREAM.INFO.{topic}")):
            stream = Stream.of(topic, info["config"])
            can_send = stream.subjects and stream.confirms and stream.partitions == 1
            subject = (stream.fixed_subject(0) if can_send else None) or ""
        elif len(names := (await self._admin_request("STREAM.NAMES", {"subject": topic})).get("streams") or []) == 1:
            info = await self._admin_request(f"STREAM.INFO.{names[0]}")
            subject = consumer["filter_subject"] = topic
        else:
            raise no_such_topic(topic, "stream or subject")
        config = info["config"]
        if config["retention"] == "workqueue":
            self._work_queues.add(topic)
        self._existing[topic], self._targets[topic] = consumer, [Target.of(config, subject, self._synced)]
        self._acks_all = False  # its consumers are replaced, and meanwhile a stream may drop what nobody waits for
        self.durability = durability_of(config["storage"], config["num_replicas"], self._synced)
        return 1

    async def _targets_of(self, topic: str) -> list[Target]:
        if topic not in self._targets:
            config = (await self._admin_request(f"STREAM.INFO.{topic}-0"))["config"]
            names = _streams(topic, self._partitions.get(topic) or int(config["metadata"]["partitions"]))
            self._targets[topic] = [Target.of(config | {"name": name}, name, self._synced) for name in names]
        return self._targets[topic]

    async def create_producer(self, topic: str) -> Send:
        """Create a producer, which shares a connection once there are `MAX_CONNECTIONS`."""
        targets = await self._targets_of(topic)
        if {"", "*", ">"} & set(targets[0].subject.split(".")):
            raise bad_argument(f"{topic} has no single subject to send to", next_step="Name one subject of the stream")
        partitioner, window, sender = Partitioner(len(targets)), self._windows[topic], await self._senders.take()

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            await window.enter(len(bodies))
            try:
                await sender.send([(targets[at], some) for at, some in partitioner.split(bodies, keys).items()])
            finally:
                window.leave(len(bodies))

        if targets[0].batches != "atomic":
            return batched(send, self._pattern)
        # A stream syncs one batch after the other, so what waits for it is better joined.
        return batched(send, self._pattern, 1 if self._pattern is Pattern.MANY_SENDERS else 2)

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Pull from the subscription's consumer of each stream."""
        if topic in self._work_queues:
            raise would_take_messages(topic, "it is a work queue")
        streams = [target.stream for target in await self._targets_of(topic)]

        async def join() -> Deliveries:
            if self._acks_all:
                await self._start_after_counted(streams, subscription)
            else:
                for stream in streams:
                    if topic in self._existing:
                        self._consumers_to_delete.add(f"{stream}.{subscription}")
                    await self._create(stream, subscription, ack_policy="explicit", **self._existing.get(topic, {}))
            return self._deliveries(await self._readers.take(), streams, subscription)

        return await self._members.join(subscription, most_readers(len(streams)), join)

    async def _create(self, stream: str, durable: str, **config: object) -> None:
        config |= {"durable_name": durable, "max_ack_pending": -1}
        await self._admin_request(f"CONSUMER.CREATE.{stream}.{durable}", {"stream_name": stream, "config": config})

    async def _start_after_counted(self, streams: Sequence[str], durable: str) -> None:
        """Create or replace consumers with the ack policy `all`, whose next ack would cover lost deliveries."""
        for at, stream in enumerate(streams):
            if durable in self._counted:
                await self._manage_if_found(f"CONSUMER.DELETE.{stream}.{durable}")
            first = self._counted.get(durable, {}).get(at, 0) + 1
            await self._create(
                stream, durable, ack_policy="all", deliver_policy="by_start_sequence", opt_start_seq=first
            )
        self._counted.setdefault(durable, {})

    async def _deliveries(self, connection: Connection, streams: Sequence[str], durable: str) -> Deliveries:
        """Keep fetching across reconnects. With explicit acks, what was on its way comes again after 30 s."""
        attempts = Attempts()
        while True:
            with suppress(ConnectionLost, Error, OSError):
                puller = _Puller(connection, streams, durable, _ABSENT_SECONDS, self._counted.get(durable))
                async with aclosing(puller.deliveries()) as pulled:
                    async for bodies in pulled:
                        yield bodies
            await attempts.pause()
            await reconnected(connection, self.reconnect_seconds)
            if self._acks_all:
                await self._start_after_counted(streams, durable)

    async def delete_topic(self, topic: str) -> None:
        """Delete the streams with their consumers."""
        self._targets.pop(topic, None)
        for stream in _streams(topic, self._partitions.pop(topic, 0)):
            await self._manage_if_found(f"STREAM.DELETE.{stream}")

    async def close(self) -> None:
        """Delete its consumers of existing streams, and disconnect."""
        try:
            for consumer in self._consumers_to_delete:
                await self._manage_if_found(f"CONSUMER.DELETE.{consumer}")
        finally:
            await self._disconnect()

    async def _disconnect(self) -> None:
        publishing = [sender.connection for sender in self._senders.clients]
        closing = [
            asyncio.ensure_future(each.close()) for each in (*publishing, *self._readers.clients, *self._admin.clients)
        ]
        with suppress(TimeoutError):  # a frozen server takes nothing of what is still to be written
            await asyncio.wait_for(asyncio.gather(*closing, return_exceptions=True), _CLOSE_SECONDS)


def _streams(topic: str, partitions: int) -> list[str]:
    return [f"{topic}-{number}" for number in range(partitions)]


def _place_of(urls: str) -> Place:
    """The place of `[nats://][user:password@ or token@]host[:port]`, perhaps several with commas."""
    hosts, user = [], ""
    login: dict[str, Any] = {"ALLOW_CLEARTEXT": True}
    for url in urls.split(","):
        scheme, _, rest = url.strip().rpartition("://")
        checked("natsHostUrl", scheme or "nats", Literal["nats", "tls"])
        account, _, host = rest.rpartition("@")
        hosts.append(host.rstrip("/"))
        login |= {"TLS": True} if scheme == "tls" else {}
        if account:
            user, colon, key = account.partition(":")
            user, login["ACCOUNT_KEY"] = (unquote(user), unquote(key)) if colon else ("", unquote(account))
    point = resolved("natsHostUrl", f"nats://{','.join(hosts)}")
    return msgspec.structs.replace(point, account_id=user or None), login


def durability_of(storage: str, replicas: int, synced: bool) -> Durability:
    """The durability of a stream. A server does not tell clients when it syncs, so the attribute `sync_always` must."""
    settings = {"storage": storage} | ({"num_replicas": str(replicas)} if replicas else {})
    return Durability(
        sync="never" if storage == "memory" else "always" if synced else "unknown",
        copies=replicas or None,
        quorum=replicas // 2 + 1 if replicas else None,
        settings=settings | ({"sync_interval": "always"} if synced else {}),
    )


def _sequence(message: Incoming) -> int:
    """The stream's sequence number in a reply subject, whose longer form also has a domain and an account."""
    parts = message.reply.split(".")
    return int(parts[5 if len(parts) == 9 else 7])


class _Puller:
    """A consumer that always has a pull request waiting at each stream. Unlike `fetch`, it waits for no full batch.

    With `counted`, it acknowledges only the last message of each batch, and notes its sequence number there.
    """

    def __init__(
        self,
        connection: Connection,
        streams: Sequence[str],
        durable: str,
        absent_seconds: float,
        counted: dict[int, int] | None = None,
    ) -> None:
        self._counted = counted
        self._connection, self._inbox = connection, connection.new_inbox()
        self._absent_seconds = absent_seconds
        self._absent_since: dict[int, float] = {}
        self._requests = [f"{connection.prefix}CONSUMER.MSG.NEXT.{stream}.{durable}" for stream in streams]
        self._partitions = {stream: at for at, stream in enumerate(streams)}
        self._asked = [0] * len(streams)
        """The messages of each partition that were asked for, and have not been counted yet."""
        self._to_ask = set(range(len(streams)))
        self._arrived: dict[int, list[Incoming]] = defaultdict(list)
        self._changed = asyncio.Event()
        self._failure: Exception | None = None

    def _take(self, message: Incoming) -> None:
        if message.reply:
            self._arrived[self._partitions.get(message.subject, 0)].append(message)
        else:
            self._take_status(message)
        self._changed.set()

    def _take_status(self, message: Incoming) -> None:
        headers, loop = message.headers, asyncio.get_running_loop()
        partition, batch = map(int, message.subject.split(".")[-2:])
        if (unserved := headers.get("Nats-Pending-Messages")) is not None:  # a request has ended
            self._absent_since.pop(partition, None)
            self._ask_again(partition, int(unserved))
        elif headers.get("Description") in _MOVED:
            self._broke()
        elif status_of(message) != _NO_RESPONDERS:
            told = " ".join(headers.values())
            self._failure = error(
                Code.SERVICE_NOT_AVAILABLE, f"JetStream refused a pull: {told}", next_step="Check the server's log"
            )
        elif loop.time() - self._absent_since.setdefault(partition, loop.time()) < self._absent_seconds:
            loop.call_later(_AGAIN_SECONDS, self._ask_again, partition, batch)
        else:
            reason = f"nothing answered {self._requests[partition]} for {self._absent_seconds:g} s"
            self._failure = error(
                Code.SERVICE_NOT_AVAILABLE, reason, next_step="Check that no other program deletes the consumer"
            )

    def _ask_again(self, partition: int, unserved: int) -> None:
        self._asked[partition] -= unserved
        self._to_ask.add(partition)
        self._changed.set()

    def _broke(self) -> None:
        self._failure = ConnectionLost("the connection broke")
        self._changed.set()

    async def _ask(self, size: int) -> None:
        """Fill up the requests that are half used, for messages of about this size."""
        window = max(_SMALLEST_PULL, min(PREFETCH, PREFETCH_BYTES // (size or 1)) // len(self._asked))
        partitions, self._to_ask = self._to_ask, set()
        for at in partitions:
            if self._asked[at] <= window // 2:
                batch, self._asked[at] = window - self._asked[at], window
                request = b'{"batch":%d,"expires":%d}' % (batch, _PULL_NS)
                await self._connection.client.publish(self._requests[at], request, f"{self._inbox}.{at}.{batch}")

    async def deliveries(self) -> Deliveries:
        connection, size = self._connection, 1 << 16
        subscription = await connection.subscribe(f"{self._inbox}.*.*", self._take)
        connection.watchers.add(self._broke)
        try:
            while self._failure is None:
                await self._ask(size)
                await self._changed.wait()
                self._changed.clear()
                arrived, self._arrived = self._arrived, defaultdict(list)
                if arrived:
                    if self._counted is not None:
                        self._counted |= {at: _sequence(some[-1]) for at, some in arrived.items()}
                    yield {at: [message.data for message in some] for at, some in arrived.items()}
                for at, some in arrived.items() if self._failure is None else ():
                    self._asked[at] -= len(some)
                    self._to_ask.add(at)
                    self._absent_since.pop(at, None)
                    size = len(some[-1].data)
                    acked = some if self._counted is None else some[-1:]
                    await connection.wire.write("".join([f"PUB {each.reply} 0\r\n\r\n" for each in acked]).encode())
            raise self._failure
        finally:
            connection.watchers.discard(self._broke)
            await connection.wire.drain(subscription, _CLOSE_SECONDS)
            await unsubscribe(subscription)
            with suppress(ConnectionLost):  # without a NAK they would come again only after 30 s
                naks = [f"PUB {each.reply} 4\r\n-NAK\r\n" for some in self._arrived.values() for each in some]
                await connection.wire.write("".join(naks).encode())
