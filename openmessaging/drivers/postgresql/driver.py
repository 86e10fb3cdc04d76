"""The PostgreSQL driver: sending and subscribing. Browsing is in `reader.py`, administration in `admin.py`."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any
from weakref import WeakSet

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.emulation.scheduling import SchedulingDriver
from openmessaging.drivers.partial import Outcome, check_spec
from openmessaging.drivers.polling import Poller
from openmessaging.drivers.postgresql import checks, migrations
from openmessaging.drivers.postgresql.admin import Admin, check_partitions
from openmessaging.drivers.postgresql.cleaner import Cleaner
from openmessaging.drivers.postgresql.codec import Receipt, to_json
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.database import Database
from openmessaging.drivers.postgresql.guest import Guests
from openmessaging.drivers.postgresql.jobs.codec import JobReceipt
from openmessaging.drivers.postgresql.jobs.table import PostgresJobTable
from openmessaging.drivers.postgresql.joined import Target, encode_batches
from openmessaging.drivers.postgresql.outdated import OutdatedPool
from openmessaging.drivers.postgresql.sender import Sender
from openmessaging.drivers.postgresql.source import Source
from openmessaging.drivers.postgresql.subscription import PostgresSubscription
from openmessaging.drivers.queues import position_of
from openmessaging.model.batch import PRODUCER_BITS
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.jobs.table import HeldJob
from openmessaging.model.spi import (
    Capability,
    GroupConfig,
    OutgoingBatch,
    Placement,
    ProducerEpoch,
    SubscriptionSpec,
    Traits,
)

_POLL = """
    SELECT CASE jsonb_typeof(watch)
        WHEN 'object' THEN {schema}.job_ready_in(watch->>'queue', watch->>'job')
        ELSE {schema}.ready_in(watch->>0, watch->>1, (watch->>2)::int, (watch->>3)::bigint)
    END / 1000::float8
    FROM jsonb_array_elements($1) watch
"""
_POLL_WITHOUT_JOBS = """
    SELECT {schema}.ready_in(watch->>0, watch->>1, (watch->>2)::int, (watch->>3)::bigint) / 1000::float8
    FROM jsonb_array_elements($1) watch
"""


class PostgresDriver(Admin, SchedulingDriver):
    """A driver for one schema of a database. `default_partitions`: those of a queue that its first use creates."""

    traits = Traits(group_offsets="independent", max_first_offset=0, store_times="ascending")
    job_table: object
    capabilities = frozenset(
        {
            Capability.ADMIN,
            Capability.ATOMIC_BATCH,
            Capability.BROADCAST,
            Capability.BROWSE,
            Capability.COUNT,
            Capability.DEAD_LETTER,
            Capability.DELAY,
            Capability.DURABLE_ACK,
            Capability.EXPIRY,
            Capability.EXTEND_LEASE,
            Capability.KEEP,
            Capability.KEY_ORDER,
            Capability.LEASE,
            Capability.NACK_DELAY,
            Capability.PAUSE,
            Capability.PRIORITY,
            Capability.RATE_LIMIT,
            Capability.RECALL,
            Capability.SCHEDULE,
            Capability.SEEK,
            Capability.SHARE,
            Capability.TRANSACTIONS,
            Capability.UNIQUE,
        }
    )
    max_body_bytes = 16 << 20
    one_answer = True
    shares_commits = True
    compacts = True

    def __init__(self, database: Database, timeout: float, default_partitions: int | None) -> None:
        super().__init__()
        check_partitions(default_partitions or 1)
        self._database = database
        self._default_partitions = default_partitions
        self._queues = {}
        self._refreshes = {}
        self._subscriptions: WeakSet[ForeignSubscription] = WeakSet()
        is_outdated = database.version < migrations.VERSION
        self._pool = OutdatedPool(database, timeout) if is_outdated else Pool(database, timeout)
        self._poller = Poller(self._poll)
        self._poller.is_notified = not database.is_pooled
        self._cleaner = Cleaner(self._pool)
        self._sender = Sender(self._pool, database.durability, self._changed)
        self._guests = Guests(self._pool, self._changed)
        self.job_table = PostgresJobTable(
            self._pool, self._guests, self._poller, self._join_group, self._changed, default_partitions
        )

    def _changed(self, queue: str) -> None:
        self._cleaner.note(queue)
        if self._database.is_pooled:
            self._poller.wake(queue)

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report a pending upgrade, missing rights, invalid settings, weak durability and old transactions."""
        return await run_checks(checks.of(self._pool, self, uses, self._default_partitions is not None))

    # Sending

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches independently."""
        outcomes: list[Outcome] = []
        for stored in [self._sender.commit([batch], (), self._default_partitions) for batch in batches]:
            try:
                outcomes += await stored
            except OMSRuntimeException as failure:
                outcomes.append(failure)
        return outcomes

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches atomically."""
        return await self.commit(batches, ())

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages in one transaction. Raises like `Driver.commit`."""
        with ExitStack() as stack:
            acks: list[Receipt] = []
            for each in settlements:
                subscription = each.subscription
                if isinstance(subscription, HeldJob) and isinstance(
                    held := subscription.join_transaction(), JobReceipt
                ):
                    spec = subscription.spec
                    acks.append((spec.destination, spec.group, held.partition, held.token, held.message_offset))
                    continue

                if not isinstance(subscription, ForeignSubscription) or subscription not in self._subscriptions:
                    step = "Receive and commit through one access point"
                    raise bad_argument("the message came through another access point", next_step=step, field="receipt")
                messages = stack.enter_context(subscription.committing(each.lease_id, each.offsets))
                acks += [message.receipt for message in messages]
            return await self._sender.commit(batches, acks, self._default_partitions)

    async def send_statement(self, batches: Sequence[OutgoingBatch]) -> tuple[str, str]:
        """Return the SQL that sends batches in the transaction that runs it, and the text for its parameter `$1`."""
        targets = {}
        for batch in batches:
            queue = await self._provide(batch.destination)
            targets[batch.destination] = Target(queue.partitions, "compact" in queue.config)

        encoded = encode_batches(batches, targets)
        database = self._database
        argument = {"database": database.name, "installation": database.installation, "batches": encoded}
        return f'SELECT "{database.schema}".send_in_transaction($1)', to_json(argument)

    async def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer. Earlier producers of that name get the error `ErrorKind.FENCED` from now on."""
        opened = await self._pool.value("open_producer", name, secrets.randbits(PRODUCER_BITS))
        return msgspec.json.decode(opened, type=ProducerEpoch)

    # Receiving

    async def subscribe(self, spec: SubscriptionSpec) -> ForeignSubscription:
        """Join a consumer group.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` for a wrong start, OMSUnsupportException for a filter.
        """
        spec = await self._join_group(spec)
        source = Source(self._pool, self._poller, spec, self._changed)
        subscription = PostgresSubscription(source, spec, self._sender)
        self._subscriptions.add(subscription)
        return subscription

    async def _join_group(self, spec: SubscriptionSpec) -> SubscriptionSpec:
        check_spec(spec, order=True, broadcast=True)
        offset, time_ms = position_of(spec.config.start)
        group = spec.group, to_json(replace(spec.config, broadcast=spec.broadcast)), spec.update
        stored = await self._pool.value(
            "join_group", spec.destination, self._default_partitions, *group, to_json(offset), time_ms
        )
        return replace(spec, config=msgspec.json.decode(stored, type=GroupConfig))

    async def _poll(self, subjects: list[Any]) -> list[float | None]:
        listen = self._poller.wake if self._poller.is_notified else None
        sql = _POLL if self._pool.version > 1 else _POLL_WITHOUT_JOBS
        return [seconds for (seconds,) in await self._pool.query(sql, to_json(subjects), listen=listen)]

    async def disconnect(self) -> None:
        """Close the connections."""
        self._poller.close()
        self._guests.close()
        try:
            await self._cleaner.close()
        finally:
            await self._pool.close()
