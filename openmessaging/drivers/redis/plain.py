"""The catalog, writer and consumer for an account that may run only stream commands on its own keys: no scripts, and no
`__oms:` keys.

Nothing is stored but streams. A queue is found by its keys, and a send is a pipeline of XADD. A nacked entry is claimed
for a placeholder consumer `oms-MS-waiting`, whose lease expires when the retry is due.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from redis.exceptions import NoPermissionError, ResponseError

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Catalog, Queue, logger
from openmessaging.drivers.redis.connection import Connection, checked
from openmessaging.drivers.redis.failures import is_missing, translate_error
from openmessaging.drivers.redis.idle import Progress, progress_of
from openmessaging.drivers.redis.names import Keys
from openmessaging.drivers.redis.node import Command, ConnectionLost
from openmessaging.drivers.redis.sender import CHANGED, Part, Sender, Step
from openmessaging.drivers.redis.settings import FOREIGN, Options, checked_config
from openmessaging.drivers.redis.source import CLAIM_INTERVAL, RedisSource
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import Code, OMSRuntimeException, error, unsupported
from openmessaging.model.spi import Durability, GroupConfig

MORE_RIGHTS = "Let the account run scripts and use the keys __oms:*, as the guide to Redis describes"
_PROBED = 16
"""The number of partitions that one pipeline looks for."""
_PAGE = 1_000


def harmless_add(stream: str) -> Command:
    """An XADD that tests the permission to send and adds nothing: Redis checks the ACL before it rejects the id."""
    return ("XADD", stream, "NOMKSTREAM", "0-0", "f", "v")


class PlainCatalog(Catalog):
    """Queues and groups without metadata. The setting `redis` of a queue lasts as long as this object."""

    scripted = False

    def __init__(self, connection: Connection, default_partitions: int | None) -> None:
        super().__init__(connection, default_partitions)
        self._options: dict[str, Options] = {}

    async def find(self, name: str) -> Queue | None:
        """See `Catalog.find`. This account cannot read which layout the others use, so it also tries a cluster's."""
        queue = await super().find(name)
        if queue is not None or self.connection.topology.sharded:
            return queue

        (keys,) = names.spellings(name, sharded=True)
        return await self._see(keys)

    async def _see(self, keys: Keys) -> Queue | None:
        command = ("XINFO", "GROUPS", keys.native)
        (found,) = await self.connection.replies(command)
        if isinstance(found, NoPermissionError) and keys == self.spellings(keys.queue)[-1]:
            if isinstance((await self.connection.replies(harmless_add(keys.native)))[0], NoPermissionError):
                checked([command], [found])
            partitions = 1  # the account only sends, and cannot know more
        elif is_missing(found):
            partitions = await self._partitions(keys)
        else:
            partitions = len(checked([command], [found]))
        if not partitions:
            return None
        options = self._options.get(keys.queue, Options())
        return Queue(keys, keys.streams(partitions), self._loop.time(), options=options)

    async def _partitions(self, keys: Keys) -> int:
        count = 0
        while True:
            streams = keys.streams(count + _PROBED)[count:]
            for found in await self.connection.replies(*[("XINFO", "GROUPS", stream) for stream in streams]):
                if isinstance(found, ResponseError):
                    return count if count > 1 else 0
                count += 1

    async def epoch(self, keys: Keys) -> None:
        """Return None: without metadata, data loss cannot be told from a deletion."""

    async def begin_epoch(self, keys: Keys) -> None:
        """Do nothing."""

    async def namespaces(self) -> list[str]:
        """The default namespace. The others cannot be listed."""
        return [DEFAULT_NAMESPACE]

    async def check_namespace(self, namespace: str) -> None:
        """Accept every namespace."""

    async def registered(self) -> dict[str, int]:
        """Return no queue, since this account cannot read the registry."""
        return {}

    def accepted(self, config: Mapping[str, Any], partitions: int, before: Queue | None) -> dict[str, Any]:
        """The settings of a new or changed queue. Raises `Code.FORBIDDEN` for those that would have to be stored."""
        settings = checked_config(config, FOREIGN if before is None else before.settings)
        if settings.get("compact"):
            raise unsupported("compact, for an account without scripts,", next_step=MORE_RIGHTS)
        stored = [name for name in ("retention_age", "deduplication_window") if settings.get(name) is not None]
        stored += ['retention="consumed"'] * (settings["retention"] == "consumed")
        stored += ["partitions"] * (before is None and partitions != 1)
        if stored:
            text = f"{' and '.join(stored)} cannot be stored without scripts and the keys __oms:*"
            raise error(Code.FORBIDDEN, text, next_step=MORE_RIGHTS)
        return settings

    async def create(self, name: str, partitions: int, config: Mapping[str, Any], keys: Keys | None = None) -> Queue:
        """Create a queue. Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists, and as `accepted`."""
        self.accepted(config, 1, None)
        if await self.find(name) is not None:
            raise translate_error(f"OMSTHERE {name}")
        return await super().create(name, partitions, config, keys)

    async def _create(self, keys: Keys, partitions: int, settings: dict[str, Any]) -> None:  # noqa: ARG002 - it is 1
        await self._create_group(keys.native, "oms", "$")
        await self.connection.write(("XGROUP", "DESTROY", keys.native, "oms"))
        self._options[keys.queue] = Options.of(settings)

    async def _update(self, queue: Queue, settings: dict[str, Any]) -> None:
        options = self._options[queue.keys.queue] = Options.of(settings)
        if options != queue.options:
            logger.warning("the account cannot store the settings of %s: only this client has them", queue.keys.queue)

    async def _delete(self, queue: Queue) -> None:
        await self.connection.write(*[("DEL", stream) for stream in queue.streams])
        self._options.pop(queue.keys.queue, None)

    async def join(self, queue: Queue, group: str, config: GroupConfig, start: str, update: bool) -> GroupConfig:  # noqa: ARG002 - none are stored
        """Create a group where it is missing. Each consumer has its own settings."""
        after = names.start_of(start)
        for stream in queue.streams:
            if group not in await self.groups(stream):
                await self._create_group(stream, group, after)
        return config

    async def _create_group(self, stream: str, group: str, after: str) -> None:
        command = ("XGROUP", "CREATE", stream, group, after, "MKSTREAM")
        answers, _ = await self.connection.try_write(command)
        if not str(answers[0]).startswith("BUSYGROUP"):
            checked([command], answers)

    async def group_state(self, queue: Queue, group: str) -> tuple[GroupConfig, bool, float | None]:  # noqa: ARG002 - none is stored
        """The default settings, without a pause or a limit."""
        return GroupConfig(), False, None

    async def seek(self, queue: Queue, stream: str, group: str, after: str) -> None:  # noqa: ARG002 - it has no retry set
        """Move a group to just after an entry, and end its leases."""
        while rows := (await self.connection.execute(("XPENDING", stream, group, "-", "+", _PAGE)))[0]:
            await self.connection.write(("XACK", stream, group, *[row[0] for row in rows]))
            if len(rows) < _PAGE:
                break
        await self.connection.write(("XGROUP", "SETID", stream, group, after))

    async def delete_group(self, queue: Queue, group: str) -> None:
        """Delete a group."""
        await self.connection.write(*[("XGROUP", "DESTROY", stream, group) for stream in queue.streams])


class PlainSender(Sender):
    """Sends without a script: a batch may be stored in part, and twice if its answer is lost."""

    async def _call(self, prefix: str, steps: Sequence[Step]) -> tuple[Sequence[str | OMSRuntimeException], Durability]:  # noqa: ARG002 - it needs no marker
        by_step = [[command for part in step.parts for command in _commands(part)] for step in steps]
        answers, durability = await self._connection.try_write(
            *[command for commands in by_step for command in commands]
        )
        replies = iter(answers)
        return [_answer(commands[0][1], [next(replies) for _ in commands]) for commands in by_step], durability


def _commands(part: Part) -> list[Command]:
    assert part.queue is not None
    maxlen, arguments = part.queue.options.maxlen, list(part.arguments)
    head = ("XADD", part.queue.streams[part.partition], "NOMKSTREAM", *(("MAXLEN", maxlen) if maxlen else ()), "*")
    commands: list[Command] = []
    at = 0
    while at < len(arguments):
        end = at + 1 + int(arguments[at])
        commands.append((*head, *arguments[at + 1 : end]))
        at = end
    return commands


def _answer(stream: str, entries: Sequence[Any]) -> str | OMSRuntimeException:
    """Convert the replies to a batch's XADD commands to the send script's result format."""
    for entry in entries:
        if isinstance(entry, ResponseError):
            return translate_error(entry, f"XADD on {stream}")
    if None in entries:  # there is no such stream
        return CHANGED
    first, last = names.offset_of(entries[0]), names.offset_of(entries[-1])
    return str(entries[0].decode()) + ("" if first is not None and last == first + len(entries) - 1 else "+")


class PlainSource(RedisSource):
    """A consumer without scripts. It does not learn of a pause or a rate limit."""

    releases_in_order = False
    _sweep_at = 0.0

    async def _claim(self, maximum: int) -> tuple[int, list[Received]]:
        if self._loop.time() < self._sweep_at:
            return -1, []
        summaries = await self._ask(*[("XPENDING", stream, self._group) for stream in self._streams])
        holders = [(at, name) for at, summary in enumerate(summaries) for name, _ in summary[3] or ()]
        searches = [
            ("XPENDING", self._streams[at], self._group, "IDLE", self._lease_of(name), "-", "+", maximum, name)
            for at, name in holders
        ]
        expired = zip(holders, await self._ask(*searches), strict=True) if holders else ()
        found = await self._take([(at, row) for (at, _), rows in expired for row in rows][:maximum], counted=True)
        # A large group searches less often per consumer, to bound the load on the server.
        turns = len(holders) / len(self._streams) // 8
        self._sweep_at = 0.0 if found else self._loop.time() + CLAIM_INTERVAL * turns
        return -1, found

    async def _without_leases(self) -> tuple[int, list[Progress]] | None:
        replies = await self._connection.ask(*[("XINFO", "GROUPS", stream) for stream in self._streams])
        settled = [each for reply in replies if (each := progress_of(reply, self._group)) and not each[1]]
        return (-1, settled) if len(settled) == len(replies) else None

    def _lease_of(self, consumer: bytes) -> int:
        """The idle time in ms after which an entry of a consumer is due."""
        ours, duration, *_ = [*consumer.split(b"-"), b""]
        if ours == b"oms" and duration.isdigit():
            return int(duration)
        config = self._spec.config
        # The due times of `oms-waiting` are unreadable here, so wait out the longest back-off. Consumers with scripts
        # then claim first.
        waits = config.backoff.maximum * (1 + config.backoff.jitter) if consumer == names.WAITING.encode() else 0.0
        return max(int((waits + config.invisible_time) * 1000), 1)

    async def _transfer(self, messages: Sequence[Received], owner: str, delay_ms: int, back: int) -> dict[int, int]:
        aged = 0
        if delay_ms >= 0:
            lease = 1 << delay_ms.bit_length()  # a power of two, so that there are few such consumers
            owner, aged = f"oms-{lease}-waiting", lease - delay_ms
        pending = [message.receipt for message in messages]
        rows = await self._settles.execute(
            *[("XPENDING", self._streams[p.partition], self._group, p.entry, p.entry, 1, p.owner) for p in pending]
        )
        claims: list[Command] = []
        moved = {each.partition: 0 for each in pending}
        for each, found in zip(pending, rows, strict=True):
            moved[each.partition] += len(found)
            for entry, _, idle, attempt in found:  # with `idle`, an entry that another consumer takes now stays there
                options = ("IDLE", aged, "RETRYCOUNT", max(attempt - back, 0), "JUSTID")
                claims.append(("XCLAIM", self._streams[each.partition], self._group, owner, idle, entry, *options))
        if claims:
            await self._settles.execute(*claims)
        self._sweep_at = 0.0
        return moved

    async def close(self) -> None:
        """Close the connection, and remove this consumer's names from the group unless they hold entries."""
        await super().close()
        with suppress(ConnectionLost, OMSRuntimeException):
            for stream in self._streams:
                (found,) = await self._settles.ask(("XINFO", "CONSUMERS", stream, self._group))
                for _, name, _, pending, *_ in () if isinstance(found, ResponseError) else found:
                    if name.endswith(self._token.encode()) and not pending:
                        await self._settles.ask(("XGROUP", "DELCONSUMER", stream, self._group, name))
