"""Redis Streams through a client of our own: redis-py logs in, and hiredis packs and parses."""

from __future__ import annotations

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import version
from itertools import count, islice
from typing import Annotated, Any, Literal

from hiredis import Reader, pack_command
from msgspec import Meta
from msgspec.structs import replace
from redis.exceptions import NoPermissionError, RedisError, ResponseError

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.batching import Pattern, batched, pattern_of
from openmessaging.benchmark.drivers.existing import no_such_topic, topic_not_shared, would_take_messages
from openmessaging.benchmark.drivers.sharing import RECONNECT_SECONDS, Members, Outage, Partitioner, Pool, most_readers
from openmessaging.benchmark.drivers.urls import Place, place_of, resolved
from openmessaging.benchmark.files import bad_value, checked
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.connecting import Servers, reconnect
from openmessaging.drivers.redis.factory import RedisFactory
from openmessaging.drivers.redis.node import Command, ConnectionLost, Dialer, Node, as_dict, shown
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error

BATCH = 2000
"""The most messages of one read, over all partitions."""
TRIM_SECONDS = 1.0
"""The time between removals of the entries that all groups have acknowledged. A stream is in memory."""
_PERSISTENCE = ("appendonly", "appendfsync", "no-appendfsync-on-rewrite", "save")
_EVICTION = ("maxmemory", "maxmemory-policy")
_RIGHTS = "Give the account +@stream +get +set +del +info +multi +exec on the run's keys, such as bench-* (ACL SETUSER)"
_SMALLEST_READ = 16
_INCOMPLETE = object()
_BULK_CALLS = 4
"""A producer's unanswered transactions: enough to keep Redis busy, while later sends are joined."""


class RedisSettings(Settings, frozen=True, kw_only=True):
    """The keys of the Java benchmark's Redis driver."""

    redis_host: str = ""
    redis_port: Annotated[int, Meta(ge=0, le=65535)] = 0
    """0: 6379."""
    redis_user: str = ""
    redis_pass: str = ""
    jedis_pool_max_total: Annotated[int, Meta(ge=1)] = 8
    """The connections that a worker's producers share."""
    jedis_pool_max_idle: int | None = None


class RedisDriver(Driver):
    """A stream for each partition, and on each a group for each subscription. The topic's own key counts them."""

    settings_type = RedisSettings
    reconnect_seconds = RECONNECT_SECONDS

    def __init__(self, settings: RedisSettings) -> None:
        super().__init__(settings)
        host, port, user, password = settings.redis_host, settings.redis_port, settings.redis_user, settings.redis_pass
        keys = {"redisHost": host, "redisPort": port, "redisUser": user, "redisPass": password}
        if place := place_of(settings, "redis", ("database",), keys):
            servers, database = Servers.of(*place), place[1].get("database", 0)
        else:
            point = resolved("redisHost", f"redis://{f'[{host}]' if ':' in host else host}:{port or 6379}")
            servers, database = Servers(point.addresses, user, lambda: password, None), 0
        database = checked("attributes.database", database, Annotated[int, Meta(ge=0)], strict=False)
        if len(servers.addresses) > 1:
            raise bad_value("url", "this driver talks to one server", "Name the master, or use --client api")
        if settings.jedis_pool_max_idle is not None and settings.jedis_pool_max_idle < settings.jedis_pool_max_total:
            self.warnings.append("jedisPoolMaxIdle has no effect: connections stay open")
        self.versions = {"redis-py": version("redis"), "hiredis": version("hiredis")}
        self._dialer = Dialer(servers, lambda _: None, database)
        self._new_link = partial(_Link, self._dialer, Outage(self.reconnect_seconds))
        self._writers = Pool(settings.jedis_pool_max_total, self._connect)
        self._admin = self._new_link()
        self._members = Members(self.warnings)
        self._created: dict[str, list[str]] = {}
        self._existing: dict[str, str] = {}
        """The id after which new groups begin, for each stream that others own."""
        self._groups_to_delete: set[tuple[str, str]] = set()
        self._pattern, self._may_transact = Pattern.SCHEDULED, True
        self._trimming: asyncio.Task[None] | None = None
        self._names = (f"{worker}-{number}" for worker in [secrets.token_hex(4)] for number in count())
        self._closed_names: dict[str, list[str]] = defaultdict(list)

    def adapt_to_workload(self, workload: Workload) -> None:
        """Choose how sends are batched."""
        self._pattern = pattern_of(workload)

    def describe_client(self) -> dict[str, str]:
        """How it sends and reads."""
        return {"batches": "MULTI/EXEC" if self._may_transact else "pipelined", "COUNT": str(BATCH)}

    async def _connect(self) -> _Link:
        link = self._new_link()
        await link.pipeline()
        return link

    async def _ask(self, *commands: Command) -> list[Any]:
        try:
            return await self._admin.repeat(commands)
        except NoPermissionError as refusal:
            raise error(Code.FORBIDDEN, str(refusal), next_step=_RIGHTS) from refusal

    async def open(self) -> None:
        """Connect, and ask for the server's version and persistence. Raises as `examine`."""
        address = self._dialer.servers.addresses[0]
        try:
            node = await self._dialer.dial(address)
            try:
                self._check_role(node.facts)
                self.durability = await examine(node.ask)
                if any(isinstance(each, ResponseError) for each in await node.ask(("MULTI",), ("EXEC",))):
                    self._may_transact = False
                    self.warnings.append("batches need more syncs without MULTI/EXEC: give the account +multi +exec")
            finally:
                await node.close()
        except ConnectionLost as lost:
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"Redis at {shown(address)}: {lost}", next_step=lost.next_step
            ) from lost

    def _check_role(self, facts: dict[bytes, Any]) -> None:
        if facts.get(b"mode", b"standalone") != b"standalone" or facts.get(b"role", b"master") != b"master":
            step = "Name a master that is not part of a cluster, or use --client api"
            raise bad_argument("the server is a replica, a Sentinel or a node of a cluster", next_step=step)
        if b"version" in facts:
            self.versions[facts[b"server"].decode()] = facts[b"version"].decode()

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create empty streams."""
        await self._ask(("DEL", topic))  # an account that may not delete must create nothing
        streams = self._created[topic] = _streams(topic, partitions)
        empty = [("XADD", stream, "MAXLEN", 0, "*", "b", "") for stream in streams]
        await self._ask(("SET", topic, partitions), *empty)
        self._trimming = self._trimming or asyncio.create_task(self._trim())

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:
        """Use the stream with that key, as one partition."""
        try:
            await self._ask(("XINFO", "GROUPS", topic))
        except ResponseError as refusal:
            raise no_such_topic(topic, "stream") from refusal
        self._existing[topic] = "0" if from_start else "$"
        return 1

    async def check_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:
        """Refuse to be the first group of a stream that this library's clients trim once all groups have read it."""
        for topic in self._existing.keys() & dict(subscriptions):
            (groups,) = await self._ask(("XINFO", "GROUPS", topic))
            if not groups and await self._is_trimmed_by_others(topic):
                raise would_take_messages(topic, "it has no other group, and deletes what all groups have acknowledged")

    async def _is_trimmed_by_others(self, stream: str) -> bool:
        asked = [("HGET", key, f"default://{stream}") for key in ("__oms:config", "__oms:config/plain")]
        try:
            return any(b'"consumed"' in (config or b"") for config in await self._admin.repeat(asked))
        except NoPermissionError as refusal:
            reason = f"{stream} has no group, and the account may not check whether acknowledged entries are deleted"
            raise error(Code.FORBIDDEN, reason, next_step="Give it +hget on the keys __oms:config*") from refusal

    async def _streams_of(self, topic: str) -> list[str]:
        if topic in self._existing:
            return [topic]
        (partitions,) = await self._ask(("GET", topic))
        if partitions is None:
            raise topic_not_shared(topic)
        return _streams(topic, int(partitions))

    async def create_producer(self, topic: str) -> Send:
        """Create a producer. A batch is a transaction, which Redis syncs once; a pipeline is synced every 16 KiB."""
        streams = [stream.encode() for stream in await self._streams_of(topic)]
        partitioner, link = Partitioner(len(streams)), await self._writers.take()

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            parts = partitioner.split(bodies, keys).items()
            adds = [(b"XADD", streams[at], b"*", b"b", body) for at, some in parts for body in some]
            await link.ask([(b"MULTI",), *adds, (b"EXEC",)] if len(adds) > 1 and self._may_transact else adds)

        return batched(send, self._pattern, _BULK_CALLS if self._pattern is Pattern.BULK else 0)

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Join the group of each partition, on a connection of its own."""
        streams = await self._streams_of(topic)

        async def join() -> Deliveries:
            start = self._existing.get(topic, "0")
            if topic in self._existing:
                self._groups_to_delete.add((topic, subscription))
            try:
                await self._ask(*(("XGROUP", "CREATE", stream, subscription, start) for stream in streams))
            except ResponseError as refusal:
                if not str(refusal).startswith("BUSYGROUP"):
                    raise
            return self._deliveries(await self._connect(), streams, subscription)

        return await self._members.join(subscription, most_readers(len(streams)), join)

    async def _deliveries(self, link: _Link, streams: Sequence[str], group: str) -> Deliveries:
        """Acknowledge each batch in the round trip that reads the next.

        A consumer takes over the name of a closed one, and first reads what was on its way to that. It does the same
        after a broken connection.
        """
        closed = self._closed_names[group]
        name, after = (closed.pop(), "0") if closed else (next(self._names), ">")
        partitions = {stream.encode(): at for at, stream in enumerate(streams)}
        size = max(_SMALLEST_READ, BATCH // len(streams))
        read = ("XREADGROUP", "GROUP", group, name, "COUNT", size, "BLOCK", 0, "STREAMS", *streams)
        bodies_of = _all_values if streams[0] in self._existing else _first_values
        acknowledgements: list[Command] = []
        try:
            while True:
                try:
                    *_, found = await link.ask([*acknowledgements, (*read, *[after] * len(streams))])
                except ConnectionLost:
                    after = "0"
                    continue
                found = [(stream, entries) for stream, entries in found if entries]
                acknowledgements = [("XACK", stream, group, *[each[0] for each in some]) for stream, some in found]
                if found:
                    yield {partitions[stream]: bodies_of(some) for stream, some in found}
                else:
                    after = ">"
        finally:
            await link.close()
            with suppress(RedisError, OSError, OMSRuntimeException):  # the last ones may not have reached the server
                async with asyncio.timeout(_Pipeline.CLOSE_SECONDS):
                    await self._ask(*acknowledgements)
            closed.append(name)

    async def _trim(self) -> None:
        link = self._new_link()
        try:
            while True:
                await asyncio.sleep(TRIM_SECONDS)
                await trim(link, [stream for streams in self._created.values() for stream in streams])
        except Exception as failure:
            self.warnings.append(f"acknowledged entries stay in memory, as streams could not be trimmed: {failure}")
        finally:
            await link.close()

    async def delete_topic(self, topic: str) -> None:
        """Delete the streams with their groups."""
        await self._stop_trimming()
        if streams := self._created.pop(topic, None):
            await self._ask(("DEL", topic, *streams))

    async def _stop_trimming(self) -> None:
        if self._trimming is not None:
            self._trimming.cancel()
            await asyncio.wait([self._trimming])

    async def close(self) -> None:
        """Delete its groups on existing streams, and disconnect."""
        try:
            await self._stop_trimming()
            await self._ask(*(("XGROUP", "DESTROY", *each) for each in self._groups_to_delete))
        finally:
            for link in (*self._writers.clients, self._admin):
                await link.close()


def _first_values(entries: Sequence[Any]) -> list[bytes]:
    return [fields[1] for _, fields in entries]


def _all_values(entries: Sequence[Any]) -> list[bytes]:
    """The bodies of entries with any fields. One that was deleted while it was pending has none."""
    return [b"".join(fields[1::2]) if fields else b"" for _, fields in entries]


def _streams(topic: str, partitions: int) -> list[str]:
    return [f"{topic}:{number}" for number in range(partitions)]


async def examine(ask: Callable[..., Awaitable[list[Any]]]) -> Durability:
    """Find out a master's durability, with a function that returns the replies and errors of commands.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the server evicts keys, as a run could then delete those of
    other programs; `Code.FORBIDDEN` if it does not tell.
    """
    asked = (("CONFIG", "GET", name) for name in (*_PERSISTENCE, *_EVICTION))
    memory, role, *pairs = await ask(("INFO", "memory"), ("ROLE",), *asked)  # hosted servers forbid some
    told = {pair[0].decode(): pair[1].decode() for pair in pairs if pair and isinstance(pair, list)}
    for line in memory.decode().splitlines() if isinstance(memory, bytes) else ():
        name, _, value = line.partition(":")
        told.setdefault(name.replace("_", "-"), value)
    limit, policy = map(told.get, _EVICTION)
    if limit != "0" and policy is None:
        reason = "Redis does not report whether it evicts keys, so a run might delete those of other programs"
        raise error(Code.FORBIDDEN, reason, next_step="Let the account run INFO (ACL SETUSER NAME +info)")
    if limit != "0" and policy != "noeviction":
        reason = f"Redis has maxmemory-policy {policy}, so a run that fills it would delete the keys of other programs"
        raise bad_argument(reason, next_step="Use a server with maxmemory-policy noeviction, or --on redis")
    copies = 1 + len(role[2]) if isinstance(role, list) else None
    return durability_of({name: told[name] for name in _PERSISTENCE if name in told}, copies)


async def examine_for_api(place: Place) -> Durability:
    """Find out the durability of all masters for the driver `api`, whose sends also wait for replicas."""
    driver: Any = await RedisFactory().open(*place)
    try:
        masters = await driver.connection.topology.masters()
        first, *others = [await examine(partial(driver.connection.replies, at=master)) for master in masters]
    finally:
        await driver.close()
    if any(each != first for each in others):
        return Durability()
    waited = place[1].get("wait_replicas")
    return replace(first, quorum=first.copies if waited is None else 1 + int(waited))


def durability_of(config: dict[str, str], copies: int | None) -> Durability:
    """The durability that follows from CONFIG GET. A master answers before its replicas have a write."""
    sync: Literal["always", "later", "never", "unknown"] = "unknown"
    if config.get("appendonly") == "yes":
        always = config.get("appendfsync") == "always" and config.get("no-appendfsync-on-rewrite") != "yes"
        sync = "always" if always else "later"
    elif "appendonly" in config and "save" in config:
        sync = "later" if config["save"] else "never"
    return Durability(sync=sync, copies=copies, quorum=1, settings=config)


async def trim(link: _Link, streams: Sequence[str]) -> None:
    """Remove the entries that all groups have acknowledged. A stream without groups keeps everything."""
    oldest: dict[str, list[bytes]] = defaultdict(list)
    pending = []
    for stream, groups in zip(streams, await link.repeat([("XINFO", "GROUPS", each) for each in streams]), strict=True):
        for group in map(as_dict, groups):
            oldest[stream].append(group[b"last-delivered-id"])
            if group[b"pending"]:
                pending.append(("XPENDING", stream, group[b"name"]))
    for (_, stream, _), (left, first, *_) in zip(pending, await link.repeat(pending), strict=True):
        oldest[stream] += [first] if left else []
    await link.repeat([("XTRIM", stream, "MINID", "~", min(ids, key=_order)) for stream, ids in oldest.items()])


def _order(entry: bytes) -> list[int]:
    return [int(part) for part in entry.split(b"-")]


class _Link:
    """A connection to Redis that opens on first use, and reconnects."""

    def __init__(self, dialer: Dialer, outage: Outage) -> None:
        self._dialer, self._outage = dialer, outage
        self._pipeline: _Pipeline | None = None
        self._turn = asyncio.Lock()

    async def pipeline(self) -> _Pipeline:
        """Return the connection, reconnecting if need be; callers keep their order.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`).
        """
        async with self._turn:
            if self._pipeline is None or self._pipeline.is_broken:
                await self.close()
                try:
                    self._pipeline = await self._outage.wait(partial(reconnect, self._dial, ConnectionLost))
                except ConnectionLost as lost:
                    raise error(
                        Code.SERVICE_NOT_AVAILABLE, f"Redis cannot be reached: {lost}", next_step=lost.next_step
                    ) from lost
            return self._pipeline

    async def _dial(self) -> _Pipeline:
        node = await self._dialer.dial(self._dialer.servers.addresses[0])
        try:
            if str((await node.ask(("PING",)))[0]).startswith("LOADING"):
                raise ConnectionLost("it is loading its data", next_step="Try again")
        except BaseException:
            await node.close()
            raise
        return _Pipeline(node)

    async def ask(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands without a retry. Raises as `pipeline` and `_Pipeline.ask`."""
        return await (await self.pipeline()).ask(commands)

    async def repeat(self, commands: Sequence[Command]) -> list[Any]:
        """Send idempotent commands, and retry if the connection breaks."""
        while commands:
            with suppress(ConnectionLost):
                return await self.ask(commands)
        return []

    async def close(self) -> None:
        if self._pipeline is not None:
            await self._pipeline.close()


class _Pipeline:
    """A connection of redis-py on which calls overlap: each writes at once, and reads when it is its turn.

    redis-py's own pipelines would each take another connection, which loses the order, and are packed in Python.
    Its `read_response` takes longer for a reply than Redis takes for the command, so hiredis reads them directly.
    """

    CLOSE_SECONDS = 5.0

    def __init__(self, node: Node) -> None:
        self._node = node
        connection: Any = node.connection
        self._input, self._output = connection._reader, connection._writer
        self._parser = Reader(replyError=self._note_refusal, notEnoughData=_INCOMPLETE)
        self._refusal: ResponseError | None = None
        self._reading = asyncio.Lock()
        self._broken = ""

    @property
    def is_broken(self) -> bool:
        """Whether a call has failed, or the server has closed it, as it does with idle clients."""
        return bool(self._broken or self._input.at_eof() or self._output.is_closing())

    async def close(self) -> None:
        self._broken = self._broken or "it was closed"
        await self._node.close()

    async def ask(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands to Redis in one round trip. Raises the first ResponseError, or ConnectionLost."""
        replies: list[Any] = []
        packed = b"".join(map(pack_command, commands))  # type: ignore[arg-type]
        try:
            self._check()
            self._output.write(packed)  # the benchmark bounds what is in flight
            async with self._reading:
                self._check()
                while True:
                    replies += islice(iter(self._parser.gets, _INCOMPLETE), len(commands) - len(replies))
                    if len(replies) == len(commands):
                        break
                    if not (data := await self._input.read(1 << 20)):
                        raise ConnectionError("the server closed it")
                    self._parser.feed(data)
                refusal, self._refusal = self._refusal, None
        except BaseException as failure:  # replies that nobody read would go to the next call
            self._broken = self._broken or str(failure) or "a call was cancelled"
            if isinstance(failure, OSError):
                self._check()
            raise
        if refusal is not None:
            raise refusal
        return replies

    def _note_refusal(self, text: str) -> ResponseError:
        """Keep the first error of a call, which may also be inside the reply to EXEC."""
        self._refusal = self._refusal or (NoPermissionError if text.startswith("NOPERM") else ResponseError)(text)
        return self._refusal

    def _check(self) -> None:
        if self._broken:
            raise ConnectionLost(f"the connection to Redis broke: {self._broken}")
