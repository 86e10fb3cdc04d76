"""Queues as topics: names, partitions and auto-creation."""

from __future__ import annotations

import asyncio
import logging
import math
import re
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.pulsar import policies
from openmessaging.drivers.pulsar.connection import FAILOVER_TIMEOUT, REPLY_TIMEOUT, Connection, Typed
from openmessaging.drivers.pulsar.names import NAMESPACES, NAMING, full_name
from openmessaging.drivers.pulsar.offsets import NEVER, Layout, entries_of
from openmessaging.drivers.pulsar.partitioners import DEFAULT
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.drivers.queues import no_namespace
from openmessaging.model.destination import split_name
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    bad_argument,
    error,
    unless_exists,
)
from openmessaging.system.supervisor import detach

logger = logging.getLogger("openmessaging")

_WIDE_AFTER = "oms-wide-after-"
"""The prefix of the topic property, per partition, that preserves `Layout.wide_after` after that ledger is deleted."""
_FRESH, _STALE, _WAIT = 2.0, 10.0, 1.0
"""Cache ages in seconds. After `_FRESH`, a topic is refreshed in the background; after `_STALE`, the caller waits up to
`_WAIT` for that."""
_WITH_PROPERTIES = "application/vnd.partitioned-topic-metadata+json"


class Topic:
    """The cached metadata of a queue's topic. `path` is `TENANT/NAMESPACE/TOPIC`."""

    def __init__(self, queue: str, path: str) -> None:
        self.queue = queue
        self.path = path
        self.partitioned = False
        self.names: list[str] = []
        """The client's name of each partition. A topic that is not partitioned counts as one."""
        self.properties: dict[str, str] = {}
        self.compact = False
        """Whether it was made with `compact=True`."""
        self.layouts: defaultdict[int, Layout] = defaultdict(Layout)
        self.partitioner: str | None = None
        """The partitioner that was detected from its messages, if any."""
        self.seen_at = 0.0
        self.deleted = False
        self.ledgers: dict[int, int] = {}
        """By partition, the last ledger that is known to belong to this topic."""
        self.ttl = 0
        """Its `messageTTL` in seconds, or 0, as of `ttl_seen_at`."""
        self.ttl_seen_at = -math.inf

    def admin(self, partition: int | None = None) -> str:
        """The admin API path of the topic or a partition."""
        whole = f"persistent/{quote(self.path)}"
        return f"{whole}-partition-{partition}" if self.partitioned and partition is not None else whole

    def update(self, partitions: int, properties: dict[str, str], now: float) -> None:
        """Update the metadata from the brokers' answer. A topic that is not partitioned has 0 `partitions`."""
        whole = f"persistent://{self.path}"
        self.partitioned = partitions > 0
        self.names = [f"{whole}-partition-{number}" for number in range(partitions)] or [whole]
        self.properties, self.seen_at = properties, now
        self.deleted = False
        self.compact = bool(policies.recorded(properties).get("compact"))
        for name, ledger in properties.items():
            number = name.removeprefix(_WIDE_AFTER)
            if number != name and number.isdecimal() and ledger.isdecimal():
                self.layouts[int(number)].widen(int(ledger))


class Topics:
    """The topics of a tenant."""

    def __init__(self, connection: Connection, settings: Settings) -> None:
        self._connection = connection
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._known: dict[str, Topic] = {}
        self._refreshing: dict[str, asyncio.Task[None]] = {}
        self._making: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """One lock per queue, because creating a topic takes up to a second."""
        self._unrecorded: set[str] = set()

    async def space(self, namespace: str) -> str:
        """Pulsar's name of a namespace, `TENANT/NAMESPACE`."""

        async def exists(space: str) -> bool:
            return await self._connection.find(f"namespaces/{quote(space)}", Code.FORBIDDEN) is not None

        tenant = self._connection.address.tenant
        return await in_use([f"{tenant}/{each}" for each in NAMESPACES.group_spellings(namespace)], exists)

    async def _path(self, queue: str) -> str:
        async def exists(path: str) -> bool:
            return await self._connection.find(f"persistent/{quote(path)}/partitions", Code.FORBIDDEN) is not None

        namespace, name = split_name(queue)
        released = f"{self._connection.address.tenant}/{NAMESPACES.group(namespace)}/{NAMING.group(name)}"
        return await in_use([released, f"{await self.space(namespace)}/{NAMING.group_spellings(name)[-1]}"], exists)

    async def get(self, queue: str, create: bool = True) -> Topic:
        """Return a queue's topic from a cache that is refreshed every few seconds, auto-creating it if allowed.

        Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`.
        """
        topic = self._known.get(queue)
        if topic is not None and (age := self._loop.time() - topic.seen_at) > _FRESH:
            if queue not in self._refreshing:
                refreshing = self._refreshing[queue] = detach("pulsar-topic-refresh", self._refresh(topic))
                if age > _STALE:
                    await asyncio.wait([refreshing], timeout=_WAIT)
            topic = self._known.get(queue)
        if topic is not None:
            return topic
        async with self._making[queue]:
            try:
                return self._known.get(queue) or await self.look_up(queue)
            except OMSRuntimeException as missing:
                if missing.code != Code.DESTINATION_NOT_FOUND or not (create and self._settings.default_partitions):
                    raise
            with unless_exists():  # another client was faster
                await self.create(queue, self._settings.default_partitions, {})
            return await self.look_up(queue)

    async def _refresh(self, topic: Topic) -> None:
        try:
            await self.look_up(topic.queue)
        except OMSRuntimeException:  # keep using the cached metadata
            topic.seen_at = self._loop.time()
        finally:
            del self._refreshing[topic.queue]

    async def look_up(self, queue: str) -> Topic:
        """Look up a queue's topic, bypassing the cache. Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`."""
        topic = self._known.get(queue) or Topic(queue, await self._path(queue))
        found = await self._connection.find(f"{topic.admin()}/partitions")
        if found is None:
            topic.deleted = True
            self.forget(queue)
            reason = f"there is no topic persistent://{topic.path}"
            raise error(Code.DESTINATION_NOT_FOUND, reason, next_step="Create the queue first")
        properties = found.get("properties")
        if not found["partitions"]:
            properties = await self._connection.find(f"{topic.admin()}/properties", Code.FORBIDDEN)
        topic = self._known.setdefault(queue, topic)
        topic.update(int(found["partitions"]), properties or {}, self._loop.time())
        return topic

    async def owns(self, topic: Topic, partition: int, ledger: int) -> bool:
        """Whether a ledger that a send went to belongs to the topic; assumed if the admin API does not answer.

        When a topic is deleted, its producers reconnect, and the brokers create its partitions as topics of their own,
        which nobody reads. The only sign of that is a new ledger."""
        if topic.ledgers.get(partition) != ledger and not topic.deleted:
            with suppress(OMSRuntimeException, TimeoutError):
                async with asyncio.timeout(REPLY_TIMEOUT):
                    if not await self._exists(topic):
                        topic.deleted = True
                        self.forget(topic.queue)
            topic.ledgers[partition] = ledger
        return not topic.deleted

    async def ttl(self, topic: Topic) -> int:
        """The seconds after which the brokers drop a topic's messages, or 0. An account that may not read policies
        knows only those that the queue was made with."""
        if self._loop.time() - topic.ttl_seen_at > _STALE:
            try:
                async with asyncio.timeout(REPLY_TIMEOUT):
                    found = await self._connection.admin("GET", f"{topic.admin()}/messageTTL?applied=true")
            except OMSRuntimeException, TimeoutError:
                found = policies.recorded(topic.properties).get("pulsar", {}).get("messageTTL", topic.ttl)
            topic.ttl, topic.ttl_seen_at = found if isinstance(found, int) else 0, self._loop.time()
        return topic.ttl

    async def update(self, queue: str, config: dict[str, Any]) -> None:
        """Change a topic's policies. Raises `Code.DESTINATION_NOT_FOUND`, and as `policies.update`."""
        topic = await self.look_up(queue)
        await policies.update(self._connection, topic.path, topic.properties, config)
        (await self.look_up(queue)).ttl_seen_at = -math.inf

    async def create(self, queue: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a partitioned topic with its policies.

        Raises `Code.FORBIDDEN`, `Code.NAMESPACE_NOT_FOUND`, `Code.DESTINATION_ALREADY_EXISTS` or `Code.BAD_PARAMETER`;
        OMSUnsupportException.
        """
        if partitions < 1:
            raise bad_argument(f"a queue of {partitions} partitions", next_step="Give it 1 or more", field="partitions")
        config = policies.checked(config)
        topic = Topic(queue, await self._path(queue))
        admin = f"{topic.admin()}/partitions"
        # Asked first, because an account that may not create topics would get `Code.FORBIDDEN`.
        if await self._connection.find(admin) is not None:
            reason = f"the queue {queue} already exists"
            raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step="Use another name")
        body = {
            "partitions": partitions,
            "properties": policies.properties(config, self._settings.partitioner or DEFAULT),
        }
        try:
            await self._put(topic, Typed(_WITH_PROPERTIES, body))
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                step = "Have an admin of the tenant create it, with a retention policy"
                reason = f"the account may not create persistent://{topic.path}"
                raise error(Code.FORBIDDEN, reason, next_step=step) from failure
            if failure.code == Code.DESTINATION_NOT_FOUND:
                raise no_namespace(split_name(queue)[0]) from failure
            raise
        self.forget(queue)
        try:
            await policies.apply(self._connection, topic.path, policies.of_new(config))
        except OMSRuntimeException as failure:
            if failure.code == Code.BAD_PARAMETER:
                with suppress(OMSRuntimeException):  # not forced: the brokers refuse if it is in use by now
                    await self._connection.admin("DELETE", admin)
            raise

    async def _put(self, topic: Topic, body: Typed) -> None:
        """Create a partitioned topic, in place of the empty leftovers of a deleted one. That is a race with its former
        clients, which reconnect after 0.1 s and bring them back."""
        deadline = self._loop.time() + FAILOVER_TIMEOUT
        while self._loop.time() < deadline:
            try:
                await self._connection.admin("PUT", f"{topic.admin()}/partitions", body)
                return
            except OMSRuntimeException as failure:
                if failure.code != Code.DESTINATION_ALREADY_EXISTS or await self._exists(topic):
                    raise
            if left := await self.remove_leftovers(topic, {}):
                reason = f"{topic.queue} was deleted, but its producers have since written to {', '.join(left)}"
                step = "Save those messages if you need them, then run `pulsar-admin topics delete --force` on each"
                raise bad_argument(reason, next_step=step)
        reason = f"the brokers keep partitions of {topic.queue}, which was deleted"
        raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Stop its former clients, and try again")

    async def _exists(self, topic: Topic) -> bool:
        return await self._connection.find(f"{topic.admin()}/partitions") is not None

    async def remove_leftovers(self, topic: Topic, refused: Mapping[str, int]) -> list[str]:
        """Delete the partitions that clients have brought back after their topic was deleted, unless they hold
        messages; return the names of those that do. `refused`: by name, entries whose sends were not confirmed."""
        listed = await self._connection.admin("GET", f"persistent/{quote(topic.path.rpartition('/')[0])}")
        left = []
        for name in filter(re.compile(rf"persistent://{re.escape(topic.path)}-partition-\d+").fullmatch, listed):
            path = f"persistent/{quote(name.removeprefix('persistent://'))}"
            stats = await self._connection.find(f"{path}/internalStats")
            if await self._exists(topic):  # another client has made it again
                return []
            if stats and stats["numberOfEntries"] > refused.get(name, 0):
                left.append(name)
            elif stats:
                with suppress(OMSDestinationException):
                    await self._connection.admin("DELETE", f"{path}?force=true")
        return left

    async def delete(self, topic: Topic) -> None:
        """Delete a topic with its subscriptions."""
        self.forget(topic.queue)
        await self._connection.admin(
            "DELETE", f"{topic.admin()}{'/partitions' if topic.partitioned else ''}?force=true"
        )

    def forget(self, queue: str) -> None:
        """Drop a queue's topic from the cache."""
        self._known.pop(queue, None)

    async def internal_stats(self, topic: Topic, partition: int) -> dict[str, Any]:
        """Fetch a partition's ledgers and cursors, and update its offset layout from them. A missing partition counts
        as empty, because brokers delete idle partitions without data and recreate them on use."""
        found: dict[str, Any] | None = await self._connection.find(f"{topic.admin(partition)}/internalStats")
        if found is None:
            await self.look_up(topic.queue)
            return {"numberOfEntries": 0, "lastConfirmedEntry": "0:-1", "ledgers": [], "cursors": {}}
        layout = topic.layouts[partition]
        for ledger, entries in entries_of(found):
            layout.offset(ledger, entries)
        if layout.wide_after != NEVER:
            await self.record(topic, f"{_WIDE_AFTER}{partition}", str(layout.wide_after))
        return found

    async def record(self, topic: Topic, name: str, value: str) -> None:
        """Store a detected value as a topic property, so that all clients agree on it; log a warning if that is
        refused."""
        place = f"{topic.path} {name}"
        if name in topic.properties or place in self._unrecorded:
            return
        try:
            await self._connection.admin("PUT", f"{topic.admin()}/properties", {name: value})
        except OMSRuntimeException as failure:
            self._unrecorded.add(place)
            text = "%s should have the property %s=%s. Set it with `pulsar-admin topics update-properties`: %s"
            logger.warning(text, topic.path, name, value, failure.reason)
        else:
            topic.properties[name] = value
            logger.warning("%s now has the property %s=%s, so that all clients agree", topic.path, name, value)

    async def queues(self, namespace: str) -> list[str]:
        """Full names of the queues of a namespace, sorted. Raises `Code.NAMESPACE_NOT_FOUND`."""
        space = quote(await self.space(namespace))
        try:
            partitioned = await self._connection.find(f"persistent/{space}/partitioned")
            single = await self._connection.find(f"persistent/{space}")
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                failure.next_step = "Grant the role consume on the namespace: pulsar-admin namespaces grant-permission"
            raise
        if partitioned is None or single is None:
            raise no_namespace(namespace)
        parts = tuple(f"{topic}-partition-" for topic in partitioned)
        found = {*partitioned, *(topic for topic in single if not topic.startswith(parts))}
        names = {full_name(namespace, topic.rpartition("/")[2]) for topic in found}
        return sorted(name for name in names if name is not None)

    async def namespaces(self) -> list[str]:
        """List the namespaces, sorted."""
        spaces = await self._connection.admin("GET", f"namespaces/{quote(self._connection.address.tenant)}")
        names = {NAMESPACES.group_of(space.rpartition("/")[2]) for space in spaces}
        return sorted(name for name in names if full_name(name, "q") is not None)

    def close(self) -> None:
        """Stop looking up topics."""
        for task in self._refreshing.values():
            task.cancel()
