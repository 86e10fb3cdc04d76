"""The Redis Streams driver: sending and subscribing. Browsing is in `reader.py`, administration in `admin.py`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from weakref import WeakKeyDictionary

import msgspec

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.partial import Outcome, check_spec, closed, dead_letter
from openmessaging.drivers.redis import checks, names
from openmessaging.drivers.redis.admin import Admin
from openmessaging.drivers.redis.catalog import MAX_AGE, Catalog, Queue, logger
from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.features import Features, detect
from openmessaging.drivers.redis.keys import RedisKeyIndex, update_index
from openmessaging.drivers.redis.node import ConnectionLost
from openmessaging.drivers.redis.plain import MORE_RIGHTS, PlainCatalog, PlainSender, PlainSource
from openmessaging.drivers.redis.sender import Sender
from openmessaging.drivers.redis.source import RedisSource
from openmessaging.drivers.redis.topology import Sentinels, Topology, UnknownMaster
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import OMSRuntimeException, bad_argument, unsupported
from openmessaging.model.jobs.keys import INDEXED, KeyPage
from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    GroupInfo,
    OutgoingBatch,
    Placement,
    ProducerEpoch,
    SubscriptionSpec,
    Traits,
)

if TYPE_CHECKING:
    from openmessaging.drivers.redis.jobs.commands import QueueCommands
    from openmessaging.drivers.redis.jobs.source import RedisJobSource
    from openmessaging.drivers.redis.jobs.table import RedisJobTable
    from openmessaging.model.driver.transaction import Settlement
    from openmessaging.model.jobs.table import HeldJob

_PLAIN = frozenset(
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
        Capability.ADMIN,
        Capability.SCHEDULE,
    }
)
_SCRIPTED = _PLAIN | {Capability.PAUSE, Capability.RATE_LIMIT, Capability.UNIQUE}
"""The capabilities of an account with scripts on a cluster, where a script stays within one slot."""


class Membership(NamedTuple):
    """A group that was joined, with the settings in effect and its name in Redis."""

    spec: SubscriptionSpec
    queue: Queue
    group: str
    rejoin: Callable[[], Awaitable[bool]]
    """Creates the group again if the server has lost its data, and returns whether it did."""


class RedisDriver(Admin):
    """A driver with connections to each master: one for sends, one per busy subscription, one for all idle ones,
    and one for everything else.

    `wait_replicas`: as the attribute.
    """

    traits = Traits(
        group_offsets="independent",
        offsets="sparse",
        store_times="ascending",
        settings_key="redis",
        checkpoint_settings={"retention": "keep", "redis": {"maxlen": 100}},  # It cannot limit a queue's bytes.
    )
    compacts = True
    capabilities = _SCRIPTED | {Capability.ATOMIC_BATCH, Capability.TRANSACTIONS}
    max_body_bytes = 16 << 20

    def __init__(
        self, topology: Topology, features: Features, wait_replicas: int | None, default_partitions: int | None
    ) -> None:
        scripted = features.has_scripts
        catalog = (Catalog if scripted else PlainCatalog)(Connection(topology, wait_replicas), default_partitions)
        super().__init__(catalog)
        self.scripted = scripted
        self._features = features
        if not scripted or topology.sharded:
            self.capabilities = _SCRIPTED if scripted else _PLAIN
        self.one_answer = not topology.sharded
        self._topology = topology
        self._wait_replicas = wait_replicas
        self._sender = (Sender if scripted else PlainSender)(
            Connection(topology, wait_replicas), catalog, self._stored, indexes=features.has_job_table
        )
        self._key_indexes: dict[str, RedisKeyIndex] = defaultdict(lambda: RedisKeyIndex(catalog))
        """By `Keys.prefix`."""
        self._sources: WeakKeyDictionary[object, RedisSource] = WeakKeyDictionary()
        """By subscription."""
        self._limits: dict[tuple[str, str], float | None] = {}
        """The rate limits that this client has set, by queue and group."""

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions, invalid settings and weak durability."""
        return await run_checks(checks.of(self._catalog, self._features, uses, self._wait_replicas))

    # ---- jobs ------------------------------------------------------------------------------------------------------

    @cached_property
    def job_table(self) -> object:  # type: ignore[override]
        """The `RedisJobTable`, or None if the server or the account does not allow its scripts."""
        if not self._features.has_job_table:
            return None

        from openmessaging.drivers.redis.jobs.table import RedisJobTable  # Programs without tasks need none of it.

        connection = Connection(self._topology, self._wait_replicas)
        return RedisJobTable(self._catalog, connection, self._stored, self._join_as_worker)

    async def _join_as_worker(self, spec: SubscriptionSpec) -> Membership:
        """Jobs may have filled the server before their first worker has started, and only that can make room."""
        queue = await self._catalog.provide(spec.destination, 0.0)
        await self._catalog.force_group(queue, await self._catalog.group_name(queue, spec.group), spec.config.start)
        return await self._join(spec)

    async def _job_commands(self, key: str) -> QueueCommands | None:
        if not self._features.has_job_table or not await self._ask("EXISTS", key):
            return None

        return cast("RedisJobTable", self.job_table).commands

    # ---- reading by key --------------------------------------------------------------------------------------------

    async def read_key(self, queue: str, partition: int, key: str, start: int = 0) -> KeyPage:
        """See `KeyedReads.read_key`."""
        return await self._key_index(queue).read_key(queue, partition, key, start)

    async def list_keys(self, queue: str, partition: int, subject: str, after: int = -1) -> NotePage:
        """See `KeyedReads.list_keys`."""
        return await self._key_index(queue).list_keys(queue, partition, subject, after)

    def _key_index(self, queue: str) -> RedisKeyIndex:
        if not self._features.has_job_table:  # The index needs the same of scripts as the job table does.
            raise unsupported("reading by key, for this server or account,", next_step=MORE_RIGHTS)
        return self._key_indexes[self._sender.prefix_of(queue)]

    async def _trim(self, queue: Queue, stream: str) -> None:
        await super()._trim(queue, stream)
        await self._update_key_index(queue, stream)

    async def purge_queue(self, name: str) -> int:
        """See `Admin.purge_queue`."""
        count = await super().purge_queue(name)

        queue = await self._catalog.get(name, MAX_AGE)
        for stream in queue.streams:
            await self._update_key_index(queue, stream)
        return count

    async def _update_key_index(self, queue: Queue, stream: str) -> None:
        if self._features.has_job_table and queue.keys.queue.endswith(INDEXED):
            with suppress(OMSRuntimeException):  # The next send or read goes on with it.
                await update_index(self.connection, queue, stream)

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches independently."""
        return await self._sender.put(batches)

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches, atomically if one script can.

        Raises like `Driver.send`, and `Code.BAD_PARAMETER` if they exceed one script call.
        """
        if self.scripted and len({self._sender.prefix_of(outgoing.destination) for outgoing in batches}) == 1:
            return await self.commit(batches, ())
        return await super().send(batches)

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages in one script. Raises like `Driver.commit`; OMSUnsupportException,
        before anything is done, for queues in several slots of a cluster."""
        self._check_scripted("a transaction or a send with deduplication")
        sources = [self._source_of(each.subscription) for each in settlements]
        prefixes = {self._sender.prefix_of(outgoing.destination) for outgoing in batches}
        prefixes.update(source.queue.keys.prefix for source in sources)
        if len(prefixes) > 1:
            step = "Put the same hash tag in the queues' names, as in {shop}:orders"
            if all(isinstance(source, RedisSource) for source in sources):  # The emulation cannot settle a task's job.
                step += '; or connect with emulate="transactions"'
            raise unsupported("a transaction over queues in several slots of a cluster", next_step=step)
        if not prefixes:
            return []
        with ExitStack() as stack:
            taken: list[tuple[RedisSource | RedisJobSource, Any]] = []
            for source, each in zip(sources, settlements, strict=True):
                if not isinstance(each.subscription, ForeignSubscription):
                    taken.append((source, [cast("HeldJob", each.subscription).join_transaction()]))
                    continue
                taken.append((source, stack.enter_context(each.subscription.committing(each.lease_id, each.offsets))))
            acks = [held for source, messages in taken for held in source.held(messages)]
            placements = await self._sender.commit(prefixes.pop(), batches, acks)
        for source, messages in taken:
            source.committed(messages)
        return placements

    async def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer. Earlier producers of that name get the error `ErrorKind.FENCED` from now on."""
        self._check_scripted("a named producer")
        return await self._sender.producers.open(name)

    async def check_producer(self, name: str, epoch: int) -> None:
        """Raise `ErrorKind.FENCED` if a newer producer has fenced this one.

        Called by emulated transactions, which bypass `commit`.
        """
        await self._sender.producers.check(name, epoch)

    def _source_of(self, subscription: object) -> RedisSource | RedisJobSource:
        source: RedisSource | RedisJobSource | None = None
        if isinstance(subscription, ForeignSubscription):
            source = self._sources.get(subscription)
        elif job_table := vars(self).get("job_table"):
            source = job_table.source_of(subscription)

        if source is None:
            step = "Receive and commit through one access point"
            raise bad_argument("the message came through another access point", next_step=step, field="receipt")
        return source

    def _check_scripted(self, what: str) -> None:
        if self._closed:
            raise closed()
        if not self.scripted:
            raise unsupported(f"{what}, for an account without scripts,", next_step=MORE_RIGHTS)

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a consumer group.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for a wrong start, OMSUnsupportException.
        """
        spec, queue, group, rejoin = await self._join(spec)
        kind = RedisSource if self.scripted else PlainSource
        watcher = self._watchers[queue.keys.prefix]
        source = kind(
            Connection(self._topology), self.connection, watcher, spec, queue, group, self._stored, self._leave, rejoin
        )
        subscription = ForeignSubscription(source, spec, self._dead_letter, redelivers=True)
        self._sources[subscription] = source
        return subscription

    async def _join(self, spec: SubscriptionSpec) -> Membership:
        check_spec(spec, broadcast=True)
        if self._closed:
            raise closed()
        catalog = self._catalog
        queue = await catalog.provide(spec.destination, 0.0)
        group = await catalog.group_name(queue, spec.group)
        config = msgspec.structs.replace(spec.config, broadcast=spec.broadcast)
        spec = msgspec.structs.replace(spec, config=await catalog.join(queue, group, config, config.start, spec.update))
        epoch = await self._epoch(queue)

        async def rejoin() -> bool:
            nonlocal epoch
            if epoch is None or epoch == await catalog.epoch(queue.keys):  # deleted on purpose
                return False
            await self._rejoin(spec, group)
            epoch = await self._epoch(queue)
            return True

        return Membership(spec, queue, group, rejoin)

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """See `Admin.pause_group`."""
        self._check_scripted("a pause")
        return await super().pause_group(queue, group, paused)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """See `Admin.limit_group`."""
        self._check_scripted("a rate limit")
        info = await super().limit_group(queue, group, rate_limit)
        self._limits[queue, group] = rate_limit
        return info

    async def _epoch(self, queue: Queue) -> bytes | None:
        await self._catalog.begin_epoch(queue.keys)
        found = await self._catalog.look_up(queue.keys.queue)
        return None if found is None else found.epoch

    async def _rejoin(self, spec: SubscriptionSpec, group: str) -> None:
        """Recreate the queue and the group after the server has lost its data."""
        queue = await self._catalog.get(spec.destination)
        if rate_limit := self._limits.get((spec.destination, spec.group)):
            await self.connection.write(("HSETNX", queue.keys.groups, names.throttle(group)[1], repr(rate_limit)))
        # Every entry in the stream was sent after the loss, so start at the earliest.
        await self._catalog.join(queue, group, spec.config, "earliest", spec.update)
        logger.warning("Redis has lost its data: the group %s of %s is created again", spec.group, spec.destination)

    async def _leave(self, spec: SubscriptionSpec) -> None:
        """Delete a broadcast consumer's group when the consumer closes."""
        if spec.broadcast:
            await self.delete_group(spec.destination, spec.group)

    async def _dead_letter(self, queue: str, records: list[Record]) -> None:
        if await self._catalog.look_up(queue) is None:
            await self._catalog.ensure(queue, 1)
        await dead_letter(self.put, queue, records)

    async def disconnect(self) -> None:
        """Disconnect."""
        await self._sender.close()
        if job_table := vars(self).get("job_table"):
            await job_table.close()
        await self._stop_trimming()
        for watcher in list(self._watchers.values()):
            await watcher.close()
        await self._tail_connection.close()
        await self.connection.close()
        await self._topology.close()


async def open_driver(topology: Topology, wait_replicas: int | None, default_partitions: int | None) -> RedisDriver:
    """Find out what the server and the account allow, and return a driver. Raises as `detect`."""
    outage = topology.retries.begin()
    while True:
        try:
            topology, features = await detect(topology)
            return RedisDriver(topology, features, wait_replicas, default_partitions)
        except ConnectionLost as lost:
            if not isinstance(topology, Sentinels) or isinstance(lost, UnknownMaster):
                raise
            await outage.wait(lost.error())  # a failover is under way
