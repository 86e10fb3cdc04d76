"""Queues as topics: their names, and their routes, which are asked of the proxy again every few seconds.

Proxies refuse messages that do not match a topic's type. New topics are MIXED, which accepts normal, FIFO, delayed and
transactional messages, if the brokers allow it (`enableMixedMessageType`). Otherwise the first use decides. A message
with a key or a partition gives FIFO, the only type that keeps key order across several message queues.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress
from typing import Any

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.rocketmq.admin import TopicAdmin, TopicSettings
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.dead_letters import DLQ
from openmessaging.drivers.rocketmq.failures import NO_TOPIC, ConnectionLost, ProxyError
from openmessaging.drivers.rocketmq.names import LONGEST_TOPIC, NAMES
from openmessaging.drivers.rocketmq.placing import Placing
from openmessaging.drivers.rocketmq.route import FIFO, MIXED, NORMAL, Share, Topic
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.system.attempts import Attempts

ROUTE_AGE = 5.0
"""Seconds after which a route is asked for again. Proxies themselves ask every 20 s."""
_MASTER = 0
_REGISTERED_WITHIN = 30.0
_UNSPECIFIED = "MESSAGE_TYPE_UNSPECIFIED"


class Topics:
    """A cache of the queues' topics. `admin` is None without a name server. `mixed`: `enableMixedMessageType`."""

    def __init__(
        self, proxy: Proxy, admin: TopicAdmin | None, partitioner: Placing, mixed: bool, auto_create: bool
    ) -> None:
        self._proxy = proxy
        self._admin = admin
        self._partitioner = partitioner
        self.mixed = mixed
        self.creates = auto_create and admin is not None
        """Whether the first use of a queue creates its topic."""
        self._known: dict[str, tuple[Topic, float]] = {}
        """By queue, with the time until which it is fresh."""
        self._locks: dict[str, asyncio.Lock] = {}

    @property
    def admin(self) -> TopicAdmin:
        """The topic administration. Raises OMSUnsupportException without a name server, since proxies have none."""
        if self._admin is None:
            raise unsupported("managing queues without a name server", next_step="Give the attribute name_server")
        return self._admin

    def recent(self, queue: str) -> Topic | None:
        """A queue's topic if its route is fresh. Thread-safe."""
        topic, until = self._known.get(queue, (None, 0.0))
        return topic if time.monotonic() < until else None

    async def use(self, queue: str, kind: str = NORMAL) -> Topic:
        """Return a queue's topic (full name), auto-creating it for messages of type `kind` if possible.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        return self.recent(queue) or await self._load(queue, MIXED if self.mixed else kind)

    async def current(self, queue: str) -> Topic:
        """Return a queue's topic without creating it. Raises `Code.DESTINATION_NOT_FOUND`."""
        return self.recent(queue) or await self._load(queue, None)

    async def find(self, queue: str) -> Topic:
        """The topic of an existing queue. Raises `Code.DESTINATION_NOT_FOUND`."""
        if not await self.exists(await self.native(queue)):
            self.forget(queue)
            raise self.missing(queue)
        return await self._load(queue, None, again=True)

    async def _load(self, queue: str, kind: str | None, again: bool = False) -> Topic:
        async with self._locks.setdefault(queue, asyncio.Lock()):
            topic = None if again else self.recent(queue)
            if topic is None:
                known = self._known.get(queue)
                topic = (await self._refreshed(known[0]) if known else None) or await self._first(queue, kind)
                self._known[queue] = (topic, time.monotonic() + ROUTE_AGE)
            return topic

    async def _refreshed(self, before: Topic) -> Topic | None:
        """A topic with its current route, or as it was if the proxy does not tell. None if the route is gone."""
        try:
            queues = await self._route(before.native)
        except ConnectionLost, ProxyError:
            return before
        if not queues:  # deleted, or its brokers are down
            if self._admin is None:
                return before
            if await self._admin.has_all(before):
                return None
            away = [share._replace(writable=0, readable=False) for share in before.shares]
            return Topic(before.native, before.kind, away, before.by_crc, before)
        kind, shares = self._kind(queues), self._shares(queues, before)
        if kind in (before.kind, _UNSPECIFIED) and shares == before.shares:
            return before
        topic = Topic(before.native, before.kind if kind == _UNSPECIFIED else kind, shares, before.by_crc, before)
        return topic if len(before.queues) > 1 else await self._partitioner.applied(topic)

    async def _first(self, queue: str, kind: str | None) -> Topic:
        native = await self.native(queue)
        if self._admin is not None and not await self._admin.exists(native):
            if kind is None or not self.creates:
                raise self.missing(queue)
            await self._admin.make(native, 1, TopicSettings(kind))
        attempts = Attempts(_REGISTERED_WITHIN if self._admin is not None else 0.0, first=0.2)
        while not (queues := await self._proxy.retry(queue, lambda: self._route(native))):
            if not await attempts.pause():
                if self._admin is None or not await self._admin.exists(native):
                    raise self.missing(queue)
                step = "Start its brokers; if they are gone for good, delete the queue and create it again"
                reason = f"no running broker has a message queue of {queue}"
                raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step)
        return await self._partitioner.applied(Topic(native, self._kind(queues), self._shares(queues, None)))

    async def _route(self, native: str) -> list[Any]:
        try:
            answer = await self._proxy.call("QueryRoute", "routes", self._proxy.route_request(native))
        except ProxyError as refused:
            if refused.code == NO_TOPIC:
                return []
            raise
        return list(answer.message_queues)

    def _kind(self, queues: list[Any]) -> str:
        takes = queues[0].accept_message_types
        return MIXED if len(takes) > 1 else str(self._proxy.types.MessageType.Name(takes[0])) if takes else NORMAL

    def _shares(self, queues: list[Any], before: Topic | None) -> list[Share]:
        """Group a route by broker. A slave is listed with the message queues of its master, and serves none."""
        rights = self._proxy.types.Permission
        masters = [each for each in queues if each.broker.id == _MASTER]
        endpoints = {each.broker.name: each.broker.endpoints for each in masters}
        # In cluster mode, every route names the address that was queried.
        local = len({each.SerializeToString() for each in endpoints.values()}) > 1
        local = local or (before is not None and any(share.proxy is not self._proxy for share in before.shares))
        writable = Counter(each.broker.name for each in masters if each.permission in (rights.WRITE, rights.READ_WRITE))
        readable = {each.broker.name for each in masters if each.permission in (rights.READ, rights.READ_WRITE)}
        sizes = Counter(name for name, _ in dict.fromkeys((each.broker.name, each.id) for each in queues))
        return [
            Share(
                name,
                self._proxy.at(endpoints[name]) if local and name in endpoints else self._proxy,
                size,
                writable[name],
                name in readable,
            )
            for name, size in sizes.items()
        ]

    async def partitions(self, queue: str) -> int:
        """The number of message queues that senders can choose among. Does not create a topic whose type the first
        message must decide."""
        native = await self.native(queue)
        if self.mixed or queue in self._known or not self.creates or await self.exists(native):
            return (await self.use(queue)).partitions
        return 1

    async def native(self, queue: str) -> str:
        """The name of a queue's topic. Raises `Code.BAD_PARAMETER` if it is too long for RocketMQ."""
        known = self._known.get(queue)
        native = known[0].native if known else await in_use(NAMES.spellings(queue), self._is_visible)
        if len(native) > LONGEST_TOPIC and not native.startswith(DLQ):
            raise bad_argument(f"topic {native!r} has over {LONGEST_TOPIC} characters", next_step="Use a shorter name")
        return native

    async def _is_visible(self, native: str) -> bool:
        try:
            return len(native) <= LONGEST_TOPIC and await self.exists(native)
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN:
                raise
            return False

    async def exists(self, native: str) -> bool:
        """Whether a topic exists. A proxy is asked only without a name server, because it caches a miss for 20 s."""
        if self._admin is not None:
            return await self._admin.exists(native)
        return bool(await self._proxy.retry(native, lambda: self._route(native)))

    async def create(self, queue: str, count: int, settings: TopicSettings) -> None:
        """Create a topic with `count` message queues. Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists."""
        async with self._locks.setdefault(queue, asyncio.Lock()):
            native = await self.native(queue)
            if await self.exists(native):
                reason = f"the queue {queue} already exists"
                raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step="Use it, or another name")
            self.forget(queue)
            await self.admin.make(
                native, count, settings._replace(kind=settings.kind or (MIXED if self.mixed else FIFO))
            )

    async def delete(self, queue: str) -> None:
        """Delete a topic. Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        native = await self.native(queue)
        if not await self.exists(native):
            raise self.missing(queue)
        await self.admin.delete(native)
        with suppress(OMSRuntimeException):
            await self._partitioner.forget(native)
        self.forget(queue)

    async def names(self) -> list[str]:
        """Full names of all queues, sorted."""
        return sorted({queue for native in await self.admin.names() if (queue := NAMES.queue_of(native))})

    def expire(self, queue: str) -> None:
        """Ask for a topic's route again at its next use."""
        if queue in self._known:
            self._known[queue] = (self._known[queue][0], 0.0)

    def forget(self, queue: str) -> None:
        """Drop a topic from the cache."""
        self._known.pop(queue, None)

    def missing(self, queue: str) -> OMSRuntimeException:
        """The error for a missing queue."""
        step = "Create it, or check the spelling"
        if self._admin is None:
            step = "A proxy cannot create topics: add ?name_server=HOST:9876 to the URL, or run mqadmin updateTopic"
        return error(Code.DESTINATION_NOT_FOUND, f"the queue {queue} does not exist", next_step=step)
