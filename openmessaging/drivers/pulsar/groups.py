"""Consumer groups as subscriptions. The settings of a group that this library made are a property of its subscription.

A subscription that others made is never written to: each consumer uses its own settings there.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, unquote_plus
from weakref import WeakValueDictionary

import msgspec

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.pulsar.connection import Connection
from openmessaging.drivers.pulsar.names import NAMING
from openmessaging.drivers.pulsar.offsets import Position, following, position_of
from openmessaging.drivers.pulsar.reader import Reader
from openmessaging.drivers.pulsar.settings import BATCH_INDEX_ACKS, Settings
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.drivers.queues import no_group
from openmessaging.model import dead_letter
from openmessaging.model.driver.settings import split_start
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.formats.stored import BROKER_SETTINGS
from openmessaging.model.spi import GroupConfig, GroupInfo, SubscriptionSpec
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging")

_CONFIG, _NAME = "oms-config", "oms-group"
_FORMAT = "oms-format"
"""The property that groups of releases up to 0.2 lack."""
_LAST = (1 << 63) - 1
_MADE_WITHIN = 2.0
"""How long to wait for another client to finish creating a group, and the polling interval, in seconds."""
_EARLIEST, _LATEST = {"ledgerId": -1, "entryId": -1}, {"ledgerId": _LAST, "entryId": _LAST}
SHARED, KEY_SHARED, FAILOVER = "Shared", "Key_Shared", "Failover"


class Group(msgspec.Struct, frozen=True):
    """A group's subscription, according to the stats of its topic's first partition."""

    native: str
    exists: bool = False
    properties: dict[str, str] = {}
    type: str | None = None
    """The subscription type of its last consumers; None if the topic has moved to another broker since."""
    connected: bool = False

    @property
    def config(self) -> GroupConfig | None:
        """Its settings, if this library has made it."""
        return config_of(self.properties) if _CONFIG in self.properties else None

    @property
    def unfinished(self) -> bool:
        """Whether this library has created the subscription, but not yet set its start position and settings."""
        return _NAME in self.properties and _CONFIG not in self.properties

    def type_for(self, order: str) -> str:
        """The subscription type to join with: that of the other consumers, if it provides the requested order.

        Raises `Code.BAD_PARAMETER`.
        """
        if self.type in (KEY_SHARED, FAILOVER) and (self.connected or self.config is None):
            return str(self.type)
        wanted = KEY_SHARED if order == "key" else SHARED
        if self.connected and self.type != wanted:
            step = 'Close them first, or leave out order="key"' if self.type == SHARED else "Close it first"
            reason = f"the subscription {self.native} has {self.type} consumers, so a {wanted} one cannot join"
            raise bad_argument(reason, next_step=step, field="order")
        return wanted


class Groups:
    """The subscriptions of all topics."""

    def __init__(self, connection: Connection, topics: Topics, reader: Reader, settings: Settings) -> None:
        self._connection = connection
        self._topics = topics
        self._reader = reader
        self._settings = settings
        self._joining: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()

    def dead_letter_queue(self, queue: str, group: str) -> str:
        """The full name of a group's dead-letter queue."""
        return f"{queue}-{group}-DLQ" if self._settings.native_dead_letters else dead_letter.queue_of(queue, group)

    async def _subscriptions(self, topic: Topic, partition: int, precise: bool = False) -> dict[str, Any]:
        stats = await self._connection.find(f"{topic.admin(partition)}/stats?getPreciseBacklog={str(precise).lower()}")
        found = stats["subscriptions"] if stats else {}
        # Readers have subscriptions too, for as long as they are connected.
        return {name: each for name, each in found.items() if each.get("durable", True) and name != "__compaction"}

    async def find(self, topic: Topic, group: str) -> Group:
        """Look up a group, which need not exist."""
        found = await self._subscriptions(topic, 0)

        async def exists(name: str) -> bool:
            return name in found

        native = await in_use(NAMING.group_spellings(group), exists)
        if native not in found:
            return Group(native)
        stats = found[native]
        return Group(
            native, True, stats.get("subscriptionProperties") or {}, stats.get("type"), bool(stats["consumers"])
        )

    async def any_on(self, topic: Topic) -> bool:
        """Whether a topic's first partition has a subscription, which keeps its messages."""
        return bool(await self._subscriptions(topic, 0))

    async def any_released(self, topic: Topic) -> bool:
        """Whether a topic has a subscription that a release up to 0.2 created."""
        kept = [each.get("subscriptionProperties") or {} for each in (await self._subscriptions(topic, 0)).values()]
        return any(_CONFIG in each and _FORMAT not in each for each in kept)

    async def join(self, topic: Topic, spec: SubscriptionSpec) -> tuple[Group, GroupConfig]:
        """Create the group if needed, and return it with its effective settings. Raises `Code.BAD_PARAMETER`."""
        # In turns: of two requests that create a subscription at once, Pulsar may fail either.
        async with self._joining.setdefault((topic.path, spec.group), asyncio.Lock()):
            return await self._join(topic, spec)

    async def _join(self, topic: Topic, spec: SubscriptionSpec) -> tuple[Group, GroupConfig]:
        config = msgspec.structs.replace(spec.config, broadcast=spec.broadcast)
        group = await self._finished(topic, spec.group)
        if not group.exists:
            if await self._create(topic, spec, group.native, config):
                return group, config
            group = await self._finished(topic, spec.group)
        if group.unfinished:
            await self._seek(topic, group.native, config.start)
        elif (found := group.config) is None:
            if group.type == SHARED and group.type_for(config.order) != SHARED:
                logger.warning("%s of %s was Shared; such consumers cannot join this one", group.native, topic.path)
            return group, config
        elif not spec.update or found == config:
            return group, found
        elif found.order != config.order:
            raise order_differs(spec.group, found)
        await self._keep(topic, group.native, group.properties, config)
        return group, config

    async def _finished(self, topic: Topic, name: str) -> Group:
        """Look up a group, and give another client that is creating it the time to finish."""
        attempts = Attempts(_MADE_WITHIN, longest=0.1)
        while True:
            group = await self.find(topic, name)
            if not group.unfinished or not await attempts.pause():
                return group

    async def _create(self, topic: Topic, spec: SubscriptionSpec, native: str, config: GroupConfig) -> bool:
        """Create a group; False if another client was faster. Its settings are stored last, to mark it complete: Pulsar
        creates a subscription at the end of the topic and then moves it, so a crash in between skips the backlog."""
        start, marks = config.start, {_NAME: spec.group, _FORMAT: "2"}
        if start not in ("earliest", "latest"):
            split_start(start, "start")
        body = {**(_LATEST if start == "latest" else _EARLIEST), "partitionIndex": -1, "properties": marks}
        try:
            await self._connection.admin("PUT", path_of(topic, native), body)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            return False
        if start not in ("earliest", "latest"):
            await self._seek(topic, native, start)
        await self._keep(topic, native, marks, config)
        return True

    async def _keep(self, topic: Topic, native: str, others: dict[str, str], config: GroupConfig) -> None:
        kept = {**others, _CONFIG: msgspec.json.encode(config).decode()}
        await self._connection.admin("PUT", f"{path_of(topic, native)}/properties", kept)

    async def _existing(self, topic: Topic, name: str) -> str:
        group = await self.find(topic, name)
        if not group.exists:
            raise no_group(topic.queue, name)
        return group.native

    async def seek(self, topic: Topic, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for an invalid position."""
        await self._seek(topic, await self._existing(topic, group), to)

    async def _seek(self, topic: Topic, native: str, to: str | Sequence[int | None]) -> None:
        if to == "latest":
            await self._connection.admin("POST", f"{path_of(topic, native)}/skip_all")
            return
        if isinstance(to, str):
            verb, number = ("ts", 0) if to == "earliest" else split_start(to, "start")
            if verb == "ts":
                await self._connection.admin("POST", f"{path_of(topic, native)}/resetcursor/{number}")
                return
            to = [number] * len(topic.names)
        for partition, offset in enumerate(to):
            if offset is not None:
                check_partition(topic.queue, partition, len(topic.names))
                ledger, entry, index = await self._reachable(topic, native, partition, position_of(max(offset, 0)))
                body = {"ledgerId": ledger, "entryId": entry, "partitionIndex": partition, "batchIndex": index}
                await self._connection.admin("POST", f"{path_of(topic, native, partition)}/resetcursor", body)

    async def _reachable(self, topic: Topic, native: str, partition: int, position: Position) -> Position:
        """The position to seek to for a wanted one. As shipped, brokers go to the start of its entry: so name the next
        entry if it is after the last message of its own, and otherwise warn."""
        ledger, entry, index = position
        if not index or self._settings.acks_within_entries:
            return position
        size = await self._reader.entry_size(topic, partition, ledger, entry)
        if index >= size > 0:
            return ledger, entry + 1, 0
        if size:
            text = "the offset is within a batch of %s, so %s also gets the %d messages before it, unless %s"
            logger.warning(text, topic.queue, native, index, BATCH_INDEX_ACKS)
        return position

    async def delete(self, topic: Topic, group: str) -> None:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        await self._connection.admin("DELETE", f"{path_of(topic, await self._existing(topic, group))}?force=true")

    async def list(self, topic: Topic) -> list[GroupInfo]:
        """All groups of a queue."""
        numbers = range(len(topic.names))
        stats = await asyncio.gather(*[self._subscriptions(topic, number, True) for number in numbers])
        internal = await asyncio.gather(*[self._topics.internal_stats(topic, number) for number in numbers])
        cursors = [{unquote_plus(name): cursor for name, cursor in each["cursors"].items()} for each in internal]
        return [self._info(topic, native, stats, cursors) for native in sorted({n for each in stats for n in each})]

    async def describe(self, topic: Topic, group: str) -> GroupInfo:
        """Raises `Code.DESTINATION_NOT_FOUND` when missing."""
        for info in await self.list(topic):
            if info.name == group:
                return info
        raise no_group(topic.queue, group)

    def _info(self, topic: Topic, native: str, stats: Sequence[Any], cursors: Sequence[Any]) -> GroupInfo:
        parts = [each[native] for each in stats if native in each]
        kept = parts[0].get("subscriptionProperties") or {}
        name = kept.get(_NAME, native)
        done = [following(each.get(native, {}).get("markDeletePosition", "0:-1")) for each in cursors]
        ordered = _CONFIG not in kept and parts[0].get("type") == KEY_SHARED
        return GroupInfo(
            name=name,
            queue=topic.queue,
            lag=sum(part["msgBacklog"] for part in parts),
            in_flight=sum(part["unackedMessages"] for part in parts),
            retrying=0,
            floors=[topic.layouts[number].offset(*position) or 0 for number, position in enumerate(done)],
            dead_letter_queue=self.dead_letter_queue(topic.queue, name),
            oldest_ms=None,
            config=GroupConfig(order="key") if ordered else config_of(kept),
        )


def path_of(topic: Topic, native: str, partition: int | None = None) -> str:
    """The admin API path of a subscription, on the whole topic or on one partition. Brokers decode its name twice."""
    return f"{topic.admin(partition)}/subscription/{quote(quote(native, safe=''))}"


def config_of(kept: dict[str, str]) -> GroupConfig:
    """A subscription's settings, or the defaults if another client created it."""
    stored = kept.get(_CONFIG, "{}")
    BROKER_SETTINGS.check_json(stored, "the subscription")
    try:
        return msgspec.json.decode(stored, type=GroupConfig)
    except msgspec.DecodeError as cause:
        raise error(Code.STORAGE_SERVICE_ERROR, f"settings of a group: {cause}") from cause


def order_differs(group: str, found: GroupConfig) -> OMSRuntimeException:
    """Build the error for a consumer that would change its group's order."""
    step = f"Give order={found.order!r}, or start a new group at the committed offsets of this one"
    return bad_argument(f"the order of {group} cannot be changed", next_step=step, field="order")
