"""The queues and groups that exist: finding, creating and deleting them, and creating them again after a data loss."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any

import msgspec
from redis.exceptions import OutOfMemoryError

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.queues import no_namespace, no_queue
from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.celery import CeleryBindings
from openmessaging.drivers.redis.connection import Connection, checked, script
from openmessaging.drivers.redis.failures import is_missing, translate_error
from openmessaging.drivers.redis.names import Keys
from openmessaging.drivers.redis.node import ConnectionLost, as_dict
from openmessaging.drivers.redis.settings import FOREIGN, PLACEHOLDER, Options, checked_config, retention_of
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, bad_argument, error
from openmessaging.model.spi import GroupConfig

logger = logging.getLogger("openmessaging.driver")
FORMAT = 2
"""The newest key format that this release knows. Format 1 keeps jobs in state queues; format 2 adds the job table."""
MAX_AGE = 1.0
"""Seconds for which a reader caches a queue's metadata. Sends need no such limit, because their script validates it."""
METADATA = ("groups", "producers", "batches", "once", "once-times", "newest")
"""The kinds of keys that belong to one queue."""
_SCANNED = 5_000
"""The COUNT of one SCAN."""
_EPOCH_KEPT = 7 * 86_400
"""Seconds for which a cluster keeps a deleted queue's epoch, so that clients can tell a deletion from data loss."""


class Queue(msgspec.Struct, frozen=True):
    """A snapshot of a queue's metadata."""

    keys: Keys
    streams: list[str]
    seen: float
    """The loop time of the snapshot."""
    retention: bytes | None = None
    """The stored settings; None for a stream that another program made."""
    options_text: str = ""
    options: Options = Options()
    epoch: bytes | None = None
    lacks_stream: bool = False
    """Whether its only stream was deleted, so that the next send or consumer would create it again."""

    @property
    def settings(self) -> dict[str, Any]:
        """The queue's settings, including the Redis-specific options."""
        stored = FOREIGN if self.retention is None else checked_config(msgspec.json.decode(self.retention), {})
        return {**stored, **self.options.settings}


class Catalog:
    """The metadata in the `__oms:` keys, and a cache of it. `default_partitions` is None without `auto_create`."""

    scripted = True
    """Whether the account may run scripts on the `__oms:` keys."""

    def __init__(self, connection: Connection, default_partitions: int | None) -> None:
        self.connection = connection
        self.default_partitions = default_partitions
        self.celery = CeleryBindings(connection, self._scan)
        self._loop = asyncio.get_running_loop()
        self._known: dict[str, Queue] = {}

    def spellings(self, name: str) -> tuple[Keys, ...]:
        """The candidate keys of a queue, one set per spelling of its name. All have the same prefix."""
        return names.spellings(name, self.connection.topology.sharded)

    # ---- finding ---------------------------------------------------------------------------------------------------

    async def provide(self, name: str, max_age: float | None = None) -> Queue:
        """Return a queue, from the cache if that is under `max_age` seconds old, auto-creating it if allowed.

        Raises `Code.DESTINATION_NOT_FOUND`, and `Code.BAD_PARAMETER` if its stream would take a key from Celery.
        """
        queue = self._known.get(name)
        if queue is None or (max_age is not None and self._loop.time() - queue.seen >= max_age):
            queue = await self.look_up(name)
        if queue is not None and queue.lacks_stream:
            await self.celery.check_free(queue.keys.native)
            queue = self._known[name] = msgspec.structs.replace(queue, lacks_stream=False)  # check only once
        if queue is not None:
            return queue
        if self.default_partitions is None:
            raise no_queue(name)
        return await self.ensure(name, self.default_partitions)

    async def get(self, name: str, max_age: float = 0.0) -> Queue:
        """Return a queue, from the cache if that is under `max_age` seconds old.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        queue = self._known.get(name)
        if queue is None or self._loop.time() - queue.seen >= max_age:
            queue = await self.look_up(name)
        if queue is None:
            raise no_queue(name)
        return queue

    async def look_up(self, name: str) -> Queue | None:
        """Read a queue's metadata and cache it; None if it is missing. A queue that vanished in a data loss is
        recreated."""
        before = self._known.get(name)
        queue = await self.find(name)
        if queue is not None:
            self._known[name] = queue
            return queue
        if before is None or before.epoch is None or before.epoch == await self.epoch(before.keys):
            self._known.pop(name, None)  # deleted on purpose
            return None
        logger.warning("Redis has lost its data: the queue %s is created again, without its messages", name)
        if (namespace := split_name(name)[0]) != DEFAULT_NAMESPACE:
            await self.connection.write(("SADD", names.NAMESPACES, namespace))
        return await self.ensure(name, len(before.streams), before.settings, before.keys)

    async def find(self, name: str) -> Queue | None:
        """Read a queue's metadata, bypassing the cache; None if it is missing. Changes nothing.

        Raises `Code.BAD_PARAMETER` if a key of its name is not a stream.
        """
        return await self._see(await self.keys_of(name))

    async def keys_of(self, name: str) -> Keys:
        """Return the keys that a queue has, or would have if it were created."""
        by_native = {keys.native: keys for keys in self.spellings(name)}

        async def exists(native: str) -> bool:
            try:
                return await self._see(by_native[native]) is not None
            except OMSRuntimeException as failure:
                if failure.code not in (Code.FORBIDDEN, Code.BAD_PARAMETER):
                    raise
                return False

        return by_native[await in_use(list(by_native), exists)]

    async def _see(self, keys: Keys) -> Queue | None:
        # Read the stream first: if it exists, so does the registry entry that was created with it.
        kind, partitions, (retention, options, epoch, needed_format) = await self.connection.execute(
            ("TYPE", keys.native),
            ("HGET", keys.registry, keys.queue),
            ("HMGET", keys.config, keys.queue, keys.options, names.EPOCH, names.FORMAT),
        )
        _check_format(needed_format)

        text = (options or b"").decode()
        is_registered = partitions is not None and text != PLACEHOLDER
        if not is_registered and kind == b"none":
            return None
        if partitions is None and kind != b"stream":
            raise translate_error(f"WRONGTYPE it is a {kind.decode()}", keys.native)

        streams = keys.streams(int(partitions or 1))
        lacks_stream = len(streams) == 1 and kind != b"stream"
        return Queue(keys, streams, self._loop.time(), retention, text, Options.read(text), epoch, lacks_stream)

    async def epoch(self, keys: Keys) -> bytes | None:
        """Read the epoch of a queue's server: a random value that is gone or different after a data loss."""
        found: bytes | None = (await self.connection.execute(("HGET", keys.config, names.EPOCH)))[0]
        return found

    async def begin_epoch(self, keys: Keys) -> None:
        """Set the epoch of a queue's server, unless it has one or is out of memory, and record a cluster's layout."""
        command = ("HSETNX", keys.config, names.EPOCH, secrets.token_hex(8))
        with suppress(OMSSecurityException):
            answers, _ = await self.connection.try_write(command)
            if not isinstance(answers[0], OutOfMemoryError):
                checked([command], answers)

            if answers == [1] and self.connection.topology.sharded:
                with suppress(ConnectionLost):  # Its master may be another one. The next new queue tries again.
                    await self.connection.ask(("HSETNX", names.LAYOUT, "keys", "cluster"))

    async def namespaces(self) -> list[str]:
        """The namespaces, sorted."""
        (found,) = await self.connection.execute(("SMEMBERS", names.NAMESPACES))
        return sorted({DEFAULT_NAMESPACE, *(each.decode() for each in found)})

    async def check_namespace(self, namespace: str) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND` if a namespace is missing."""
        if namespace != DEFAULT_NAMESPACE and namespace not in await self.namespaces():
            raise no_namespace(namespace)

    async def queues(self, namespace: str) -> list[str]:
        """The full names of a namespace's queues, sorted, with the streams that other programs made.

        Raises `Code.NAMESPACE_NOT_FOUND`.
        """
        await self.check_namespace(namespace)
        registered = await self.registered()
        streams, _ = await self._scan("stream")
        for name, partitions in registered.items():
            for keys in self.spellings(name):
                streams.difference_update(keys.streams(partitions))
        found = {*registered, *filter(None, map(names.NAMING.queue_of, streams))}
        return sorted(name for name in found if split_name(name)[0] == namespace)

    async def registered(self) -> dict[str, int]:
        """The number of partitions of each queue that this library made."""
        registries = {names.REGISTRY, names.REGISTRY + names.PLAIN}
        if self.connection.topology.sharded:
            registries, _ = await self._scan("hash", f"{names.PREFIX}{{*}}:partitions")
        found: dict[str, int] = {}
        for registry in registries:
            counts, settings = await self.connection.execute(
                ("HGETALL", registry), ("HGETALL", names.config_of(registry))
            )
            placeholders = {field for field, text in as_dict(settings).items() if text == PLACEHOLDER.encode()}

            for name, count in as_dict(counts).items():
                if b"://" in name and name + b"/options" not in placeholders:
                    found[name.decode()] = int(count)
        return found

    async def _scan(self, kind: str, pattern: str = "*", max_pages: float = inf) -> tuple[set[str], bool]:
        """Return the keys of a type that match a pattern, and whether `max_pages` on each master covered all keys."""
        outage = self.connection.topology.retries.begin()
        while True:
            try:
                masters = await self.connection.topology.masters()
                break
            except ConnectionLost as lost:
                await outage.wait(lost.error())
        found: set[str] = set()
        is_complete = True
        for master in masters:
            cursor = None
            pages = 0
            while cursor != b"0" and pages < max_pages:
                pages += 1
                command = ("SCAN", cursor or 0, "MATCH", pattern, "COUNT", _SCANNED, "TYPE", kind)
                ((cursor, keys),) = await self.connection.execute(command, at=master)
                for key in keys:
                    with suppress(UnicodeDecodeError):  # no queue has such a name
                        found.add(key.decode())
            is_complete &= cursor == b"0"
        return found, is_complete

    # ---- changing --------------------------------------------------------------------------------------------------

    async def ensure(
        self, name: str, partitions: int, config: Mapping[str, Any] | None = None, keys: Keys | None = None
    ) -> Queue:
        """Create a queue if it is missing, and return it."""
        try:
            return await self.create(name, partitions, config or {}, keys)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS or (queue := await self.find(name)) is None:
                raise
        self._known[name] = queue
        return queue

    def accepted(self, config: Mapping[str, Any], partitions: int, before: Queue | None) -> dict[str, Any]:
        """Validate and return the settings of a new or changed queue. Raises as `checked_config`."""
        if not 1 <= partitions <= 1024:
            raise bad_argument(f"partitions: {partitions} is not between 1 and 1,024", field="partitions")
        return checked_config(config, {} if before is None else before.settings)

    async def create(self, name: str, partitions: int, config: Mapping[str, Any], keys: Keys | None = None) -> Queue:
        """Create a queue.

        Raises `Code.DESTINATION_ALREADY_EXISTS` if it or a key of its name exists, `Code.NAMESPACE_NOT_FOUND` for its
        namespace, `Code.BAD_PARAMETER` if Celery uses its key, and as `accepted`.
        """
        keys = keys or await self.keys_of(name)
        if partitions > 1 and await self._has_stream(keys):  # its partitions would hide that stream
            raise translate_error(f"OMSTHERE {keys.native}")
        if partitions == 1:
            await self.celery.check_free(keys.native)
        await self._create(keys, partitions, self.accepted(config, partitions, None))
        queue = await self._see(keys)
        if queue is None:
            raise no_queue(name)
        self._known[name] = queue
        return queue

    async def _has_stream(self, keys: Keys) -> bool:
        (found,) = await self.connection.replies(("XINFO", "GROUPS", keys.native))
        return isinstance(found, list)

    async def _create(self, keys: Keys, partitions: int, settings: dict[str, Any]) -> None:
        await self.check_namespace(split_name(keys.queue)[0])
        stored = retention_of(settings), Options.of(settings).text
        used = [keys.registry, keys.config, *keys.streams(partitions)]
        await self.connection.write(script(scripts.CREATE, used, keys.queue, partitions, *stored, PLACEHOLDER))
        await self.begin_epoch(keys)

    async def update(self, name: str, config: Mapping[str, Any]) -> None:
        """Change settings, registering a stream that another client created.

        Raises `Code.DESTINATION_NOT_FOUND`, and as `accepted`.
        """
        queue = await self.get(name)
        settings = self.accepted(config, len(queue.streams), queue)
        if queue.retention is None and (setting := trimming(settings)):
            logger.warning("%s was made by another program; %s now deletes its entries", name, setting)
        await self._update(queue, settings)
        await self.look_up(name)

    async def _update(self, queue: Queue, settings: dict[str, Any]) -> None:
        keys = queue.keys
        await self.connection.write(
            ("HSET", keys.config, keys.queue, retention_of(settings), keys.options, Options.of(settings).text),
            ("HSET", keys.registry, keys.queue, len(queue.streams)),
        )
        if self.connection.topology.sharded:
            await self.connection.write(("PERSIST", keys.config))

    async def delete(self, name: str) -> None:
        """Delete a queue and its groups. Raises `Code.DESTINATION_NOT_FOUND`."""
        await self._delete(await self.get(name))
        self._known.pop(name, None)

    async def _delete(self, queue: Queue) -> None:
        keys = queue.keys
        used = [keys.registry, keys.config, *queue.streams, *map(keys.of, METADATA)]
        used += map(keys.tombstones, queue.streams)
        used += map(keys.index, queue.streams)
        if self.connection.topology.needs_declared_keys:
            for stream in queue.streams:
                used += [keys.retry(stream, group) for group in await self.groups(stream)]

        retries, kept = keys.retry("", "").removesuffix("/"), _EPOCH_KEPT * self.connection.topology.sharded
        await self.connection.write(script(scripts.DELETE, used, keys.queue, retries, len(queue.streams), kept))

    async def end_old_formats(self, state_queues: Sequence[str]) -> None:
        """Store the format that clients must know, and leave a placeholder for each state queue that is gone.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if a later release has stored a higher format.
        """
        configs = set()
        for name in {*await self.registered(), *state_queues}:
            keys = await self.keys_of(name)
            with suppress(OMSSecurityException):  # The queue belongs to another account.
                await self._see(keys)  # This refuses a higher format, which must not be overwritten.
                configs.add(keys.config)

        for config in configs:
            await self.connection.write(("HSET", config, names.FORMAT, FORMAT))

        for name in state_queues:
            keys = await self.keys_of(name)
            used = [keys.registry, keys.config, keys.native]
            await self.connection.write(script(scripts.ADD_PLACEHOLDER, used, name, PLACEHOLDER))

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def groups(self, stream: str) -> dict[str, dict[bytes, Any]]:
        """The XINFO of a stream's groups, by their names in Redis."""
        command = ("XINFO", "GROUPS", stream)
        (found,) = await self.connection.replies(command)
        groups = [] if is_missing(found) else [as_dict(each) for each in checked([command], [found])[0]]
        return {group[b"name"].decode(errors="backslashreplace"): group for group in groups}

    async def group_name(self, queue: Queue, group: str) -> str:
        """A group's name in Redis."""

        async def exists(native: str) -> bool:
            return native in await self.groups(queue.streams[0])

        return await in_use(names.NAMING.group_spellings(group), exists)

    async def join(self, queue: Queue, group: str, config: GroupConfig, start: str, update: bool) -> GroupConfig:
        """Create a group (name in Redis) where it is missing, and return its effective settings."""
        keys, partitions = queue.keys, len(queue.streams)
        arguments = (group, msgspec.json.encode(config), int(update), keys.queue, partitions)
        places = (names.consumer("join", config.invisible_time), *[names.start_of(start)] * partitions)
        command = script(scripts.JOIN, [keys.groups, keys.registry, *queue.streams], *arguments, *places)
        (settings,), _ = await self.connection.write(command)
        return msgspec.json.decode(settings, type=GroupConfig)

    async def force_group(self, queue: Queue, group: str, start: str) -> None:
        """Create a group (name in Redis) where it is missing, even on a server that is full."""
        await self.connection.write(script(scripts.FORCE_GROUP, queue.streams, group, names.start_of(start)))

    async def group_state(self, queue: Queue, group: str) -> tuple[GroupConfig, bool, float | None]:
        """A group's settings, whether it is paused, and its rate limit."""
        ((text, paused, rate, _),) = await self.connection.execute(
            ("HMGET", queue.keys.groups, group, *names.throttle(group))
        )
        try:
            config = msgspec.json.decode(text or b"{}", type=GroupConfig)
        except msgspec.DecodeError as cause:
            raise error(Code.STORAGE_SERVICE_ERROR, f"settings of group {group}: {cause}") from cause
        return config, paused is not None, None if rate is None else float(rate)

    async def seek(self, queue: Queue, stream: str, group: str, after: str) -> None:
        """Move a group to just after an entry, and end its leases."""
        keys = [stream, queue.keys.retry(stream, group)]
        await self.connection.write(script(scripts.SEEK, keys, group, after, names.READY))

    async def delete_group(self, queue: Queue, group: str) -> None:
        """Delete a group with its metadata."""
        await self.connection.write(
            *[("XGROUP", "DESTROY", stream, group) for stream in queue.streams],
            *[("DEL", queue.keys.retry(stream, group)) for stream in queue.streams],
            ("HDEL", queue.keys.groups, group, *names.throttle(group), names.sweep(group)),
        )


def _check_format(needed: bytes | None) -> None:
    if needed is None or (needed.isdigit() and int(needed) <= FORMAT):
        return

    reason = f"a newer release has moved this database to format {needed.decode(errors='replace')}"
    raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step="Upgrade this library")


def trimming(settings: Mapping[str, Any]) -> str | None:
    """The name of a setting that deletes entries, if there is one."""
    if settings["retention"] == "consumed":
        return 'retention="consumed"'
    if settings.get("retention_age") is not None:
        return "retention_age"
    if settings.get("compact"):
        return "compact"
    return "maxlen" if "maxlen" in settings.get("redis", {}) else None
