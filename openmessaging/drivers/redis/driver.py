"""The Redis Streams driver: sending and subscribing. Browsing is in `reader.py`, administration in `admin.py`."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence
from typing import Any

import msgspec
from redis.exceptions import ResponseError

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome, check_spec, closed
from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.admin import Admin
from openmessaging.drivers.redis.entries import Argument, to_entry
from openmessaging.drivers.redis.link import ConnectionLost, Hosts, Link, script, translate_error
from openmessaging.drivers.redis.reader import logger, start_of
from openmessaging.drivers.redis.source import RedisSource
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Durability,
    GroupConfig,
    GroupInfo,
    OutgoingBatch,
    Placement,
    SubscriptionSpec,
)

CALL_MESSAGES = 2_000
"""The limit of messages per script call, which blocks the server for a few ms."""
CALL_BYTES = 8 << 20
CALL_ARGUMENTS = 1_000_000
"""The server takes about a million per call."""
_RENEW_EVERY = 60.0
"""Seconds between renewals of the deduplication marker, which expires after ten minutes."""
OLDEST = (7, 0)


class _Part(msgspec.Struct, eq=False):
    """Messages of one batch for one call."""

    outgoing: OutgoingBatch
    partition: int
    partitions: int
    count: int
    arguments: list[Argument]


_SYNCS = {"appendonly": b"yes", "appendfsync": b"always", "no-appendfsync-on-rewrite": b"no"}
"""The settings with which the server fsyncs every write before it replies."""


class RedisDriver(Admin):
    """A driver with one connection for sending, one per subscription, and one for everything else."""

    capabilities = frozenset(
        {
            Capability.KEEP,
            Capability.SHARE,
            Capability.COUNT,
            Capability.DURABLE_ACK,
            Capability.LEASE,
            Capability.EXTEND_LEASE,
            Capability.NACK_DELAY,
            Capability.DEAD_LETTER,
            Capability.SEEK,
            Capability.BROWSE,
            Capability.BROADCAST,
            Capability.ATOMIC_BATCH,
            Capability.ADMIN,
            Capability.PAUSE,
            Capability.RATE_LIMIT,
        }
    )
    max_body_bytes = 16 << 20
    one_answer = True

    def __init__(self, hosts: Hosts, link: Link, default_partitions: int | None) -> None:
        super().__init__(link, default_partitions)
        self._hosts = hosts
        self._sends = Link(hosts)
        self._calling = asyncio.Lock()
        self._marker = f"__oms:sent/{secrets.token_hex(8)}"
        self._renew_marker = 0.0
        self._number = 0
        self._durability = Durability.MEMORY
        self._durability_of = -1
        self._limits: dict[tuple[str, str], float | None] = {}
        """The rate limits that this client has set, by queue and group."""

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches independently, splitting those of more than `CALL_MESSAGES` messages."""
        outcomes: list[Outcome | None] = [None] * len(batches)
        waiting: list[tuple[int, _Part]] = []
        for at, outgoing in enumerate(batches):
            try:
                parts = _split(await self._part(outgoing))
            except OMSRuntimeException as failure:
                outcomes[at] = failure
                continue
            for part in parts:
                if waiting and _full([each for _, each in waiting], part):
                    await self._store(waiting, outcomes)
                    waiting = []
                waiting.append((at, part))
        await self._store(waiting, outcomes)
        return [outcome or error(1500, "it was not sent") for outcome in outcomes]

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches atomically. Raises like `Driver.send`, and OMSRuntimeException 1418 if they exceed one script
        call."""
        if self._closed:
            raise closed()
        parts = [await self._part(outgoing) for outgoing in batches]
        if sum(len(part.arguments) for part in parts) > CALL_ARGUMENTS:
            total = sum(part.count for part in parts)
            raise error(
                1418, f"{total:,} messages are more than Redis takes in one step", next_step="Send less at once"
            )
        outcomes: list[Outcome | None] = [None] * len(parts)
        await self._store(list(enumerate(parts)), outcomes, "all")
        for outcome in outcomes:
            if isinstance(outcome, OMSRuntimeException):
                raise outcome
        return [outcome for outcome in outcomes if isinstance(outcome, Placement)]

    async def _part(self, outgoing: OutgoingBatch) -> _Part:
        """Encode a batch as script arguments. Raises 1404, 1411, OMSUnsupportException."""
        partitions = await self.partition_count(outgoing.destination)
        partition = outgoing.partition
        if partition is None:
            partition = self._next_partition(outgoing.destination, partitions)
        if not 0 <= partition < partitions:
            raise error(1418, f"{outgoing.destination} has no partition {partition}", field="partition")
        arguments: list[Argument] = []
        for record in unpacked(outgoing):
            arguments += to_entry(record)
        return _Part(outgoing, partition, partitions, outgoing.batch.count, arguments)

    async def _store(
        self, parts: Sequence[tuple[int, _Part]], outcomes: list[Outcome | None], mode: str = "each"
    ) -> None:
        """Store parts in one script call and record the outcomes of their batches."""
        if not parts:
            return
        try:
            async with self._calling:
                answer = await self._put([part for _, part in parts], mode)
        except OMSRuntimeException as failure:
            for at, _ in parts:
                outcomes[at] = failure
            return
        for (at, part), first in zip(parts, answer, strict=True):
            before = outcomes[at]
            if isinstance(before, OMSRuntimeException):
                continue
            if first.startswith(b"OMS"):
                self._forget(part.outgoing.destination)
                outcomes[at] = translate_error(first.decode(), part.outgoing.destination)
            else:
                outcomes[at] = self._placed(before, part, first)
                self._stored(part.outgoing.destination, part.partition, part.partitions)

    def _placed(self, before: Placement | None, part: _Part, first: bytes) -> Placement:
        offset = names.offset_of(first)
        if before is None:
            base = -1 if offset is None else offset
            return Placement(part.partition, base, names.time_of(first), self._durability)
        # A later part of a split batch. Offsets are consecutive only within one ms.
        return msgspec.structs.replace(before, base_offset=-1)

    async def _put(self, parts: Sequence[_Part], mode: str) -> list[bytes]:
        """Store parts, and once more those whose queues the server has lost."""
        answer = await self._call(parts, mode)
        if b"OMSGONE" in answer:
            gone = {at: parts[at].outgoing.destination for at, first in enumerate(answer) if first == b"OMSGONE"}
            back = {queue for queue in set(gone.values()) if await self._look_up(queue)}
            again = [at for at, queue in gone.items() if queue in back]
            if again and (mode == "each" or len(again) == len(parts)):
                for at, first in zip(again, await self._call([parts[at] for at in again], mode), strict=True):
                    answer[at] = first
        return answer

    async def _call(self, parts: Sequence[_Part], mode: str) -> list[bytes]:
        """Run `PUT`, retrying after a lost connection. The script detects a repeated call."""
        keys = [self._marker, names.REGISTRY]
        heads: list[Argument] = []
        arguments: list[Argument] = []
        for part in parts:
            keys.append(names.stream(part.outgoing.destination, part.partition, part.partitions))
            heads += (part.outgoing.destination, part.partitions, part.count, len(part.arguments))
            arguments += part.arguments
        self._number += 1
        now = self._loop.time()
        renewed = now > self._renew_marker
        if renewed:
            self._renew_marker = now + _RENEW_EVERY
        command = script(scripts.PUT, keys, self._number, mode, int(renewed), *heads, *arguments)
        (answer,) = await self._sends.execute(command)
        if self._durability_of != self._sends.connected:
            self._durability = await self._find_durability()
            self._durability_of = self._sends.connected
        return list(answer)

    async def _find_durability(self) -> Durability:
        """The durability of an acknowledged write; MEMORY if the server's settings cannot be read."""
        found: dict[bytes, bytes] = {}
        try:
            for pair in await self._sends.ask(*[("CONFIG", "GET", name) for name in _SYNCS]):
                if not isinstance(pair, ResponseError) and len(pair) == 2:
                    found[pair[0]] = pair[1]
        except ConnectionLost:
            return Durability.MEMORY
        always = all(found.get(name.encode()) == value for name, value in _SYNCS.items())
        return Durability.FSYNC if always else Durability.MEMORY

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a consumer group. Raises 1404, 1418 for a wrong start, OMSUnsupportException."""
        check_spec(spec, broadcast=True)
        if self._closed:
            raise closed()
        queue = spec.destination
        partitions = await self._look_up(queue) or await self.partition_count(queue)
        spec = msgspec.structs.replace(spec, config=await self._join(spec, partitions, spec.config.start))
        epoch = await self._epoch(queue)

        async def rejoin() -> bool:
            nonlocal epoch
            if epoch in (None, await self._ask("HGET", names.CONFIG, names.EPOCH)):  # deleted on purpose
                return False
            await self._rejoin(spec, partitions)
            epoch = await self._epoch(queue)
            return True

        source = RedisSource(Link(self._hosts), self._link, spec, partitions, self._stored, self._leave, rejoin)
        return ForeignSubscription(source, spec, self._dead_letter, redelivers=True)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """See `Admin.limit_group`."""
        info = await super().limit_group(queue, group, rate_limit)
        self._limits[queue, group] = rate_limit
        return info

    async def _epoch(self, queue: str) -> bytes | None:
        await self._begin_epoch()
        return (await self._see(queue))[1]

    async def _rejoin(self, spec: SubscriptionSpec, partitions: int) -> None:
        """Create the queue and the group that the server has lost."""
        await self._current_partitions(spec.destination)
        if rate_limit := self._limits.get((spec.destination, spec.group)):
            _, field, _ = names.throttle(names.NAMING.group(spec.group))
            await self._ask("HSETNX", names.groups(spec.destination), field, repr(rate_limit))
        await self._join(spec, partitions, "earliest")  # all that is there was sent after the loss
        logger.warning("Redis has lost its data: the group %s of %s is created again", spec.group, spec.destination)

    async def _join(self, spec: SubscriptionSpec, partitions: int, start: str) -> GroupConfig:
        """Create the group if needed and return its effective settings."""
        config = msgspec.structs.replace(spec.config, broadcast=spec.broadcast)
        group = names.NAMING.group(spec.group)
        streams = names.streams(spec.destination, partitions)
        command = script(
            scripts.JOIN,
            [names.groups(spec.destination), names.REGISTRY, *streams],
            group,
            msgspec.json.encode(config),
            int(spec.update),
            spec.destination,
            partitions,
            names.consumer("join", config.invisible_time),
            *[start_of(start)] * partitions,
        )
        try:
            (settings,) = await self._link.execute(command)
        except OMSRuntimeException:
            self._forget(spec.destination)
            raise
        return msgspec.json.decode(settings, type=GroupConfig)

    async def _leave(self, spec: SubscriptionSpec) -> None:
        """A broadcast group ends with its consumer."""
        if spec.broadcast:
            await self.delete_group(spec.destination, spec.group)

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        await self._ensure(queue, 1)
        batch = encode_own(records, time.time_ns() // 1_000_000)
        await self.send([OutgoingBatch(queue, None, batch)])

    async def disconnect(self) -> None:
        """Disconnect."""
        await self._stop_trimming()
        await self._sends.close()
        await self._link.close()


def _split(part: _Part) -> list[_Part]:
    if part.count <= CALL_MESSAGES:
        return [part]
    parts: list[_Part] = []
    at = begin = count = 0
    arguments = part.arguments
    while at < len(arguments):
        at += int(arguments[at]) + 1
        count += 1
        if count == CALL_MESSAGES or at == len(arguments):
            parts.append(_Part(part.outgoing, part.partition, part.partitions, count, arguments[begin:at]))
            begin, count = at, 0
    return parts


def _full(parts: Sequence[_Part], following: _Part) -> bool:
    size = sum(part.outgoing.batch.size for part in parts) + following.outgoing.batch.size
    return sum(part.count for part in parts) + following.count > CALL_MESSAGES or size > CALL_BYTES


async def open_driver(hosts: Hosts, url: str, default_partitions: int | None) -> RedisDriver:
    """Connect and check the server's version and mode. Raises OMSRuntimeException 10000, 1401."""
    link = Link(hosts)
    try:
        (found,) = await link.ask(("INFO", "server"))
    except ConnectionLost as lost:
        raise error(10000, f"{url}: {lost}", next_step="Start it: redis-server") from lost
    facts: dict[str, Any] = {}
    if not isinstance(found, ResponseError):  # an ACL may forbid INFO
        facts = dict(line.split(":", 1) for line in found.decode().splitlines() if ":" in line)
    version = tuple(int(number) for number in facts.get("redis_version", "7.0").split(".")[:2])
    mode = facts.get("redis_mode") or facts.get("server_mode", "standalone")  # Valkey has the second
    if version < OLDEST or mode != "standalone":
        await link.close()
        what = f"Redis {facts.get('redis_version')}, {mode}"
        step = "Use one server of Redis 7.0 or newer, with replicas if you like: no cluster, no sentinel's address"
        raise error(10000, f"{url} is {what}", next_step=step)
    return RedisDriver(hosts, link, default_partitions)
