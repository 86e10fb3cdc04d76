"""The NATS JetStream driver. `docs/how-to/nats.md` lists its limits."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from openmessaging.drivers.checking import run_checks
from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.nats.admin import Admin, ends_of
from openmessaging.drivers.nats.checks import Checks
from openmessaging.drivers.nats.codec import SUBJECT
from openmessaging.drivers.nats.connection import Connection
from openmessaging.drivers.nats.groups import MARGIN
from openmessaging.drivers.nats.puller import Puller
from openmessaging.drivers.nats.releases import Releases
from openmessaging.drivers.nats.sender import Sender, header_room
from openmessaging.drivers.nats.source import NatsSource
from openmessaging.drivers.nats.streams import Streams
from openmessaging.drivers.nats.subjects import covers
from openmessaging.drivers.nats.trimmer import Trimmer
from openmessaging.drivers.partial import Outcome, check_partition, check_spec
from openmessaging.drivers.partial import dead_letter as store_dead_letters
from openmessaging.drivers.queues import COUNTS_ITSELF, no_tasks_with_limits
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Delivery, OutgoingBatch, Subscription, SubscriptionSpec, Traits

_ALWAYS = frozenset(
    (
        Capability.KEEP,
        Capability.SHARE,
        Capability.COUNT,
        Capability.LEASE,
        Capability.EXTEND_LEASE,
        Capability.NACK_DELAY,
        Capability.DEAD_LETTER,
        Capability.SEEK,
        Capability.BROWSE,
        Capability.BROADCAST,
        Capability.ADMIN,
    )
)
_REPEATS_WITHIN = 120.0
"""Seconds after connecting in which a server that has crashed is expected to repeat the deliveries it has forgotten."""


class NatsDriver(Admin):
    """A driver on one NATS connection."""

    traits = Traits(
        counts_retries_in_flight=True,
        offsets="shared",
        store_times="ascending",
        settings_key="nats",
        deduplicates=True,
        delays_are_optional=True,  # With `native_delays=false`, or before an upgrade.
    )
    compacts = True

    def __init__(
        self,
        connection: Connection,
        auto_create: bool,
        partitions: int,
        replicas: int | None,
        sync_always: bool,
        native_delays: bool = True,
    ) -> None:
        super().__init__(connection, Streams(connection, auto_create, partitions, replicas))
        self._sender = Sender(connection, self._streams, self._reader, sync_always)
        self._trimmer = Trimmer(connection)
        self.max_body_bytes = connection.client.max_payload - header_room(connection.client.max_payload)
        version = connection.version
        newer = {
            Capability.EXPIRY: (2, 11),
            Capability.PAUSE: (2, 11),
            Capability.DELAY: (2, 12),
            Capability.RECALL: (2, 12),
        }
        self.capabilities = _ALWAYS | {each for each, since in newer.items() if version >= since}
        if not native_delays:
            self.capabilities -= {Capability.DELAY, Capability.RECALL}

    def may_repeat_first_deliveries(self) -> bool:
        """Whether a message that arrives now as a first delivery may have been delivered before.

        A server that is killed forgets its last deliveries, and makes them again once its clients are back.
        """
        return asyncio.get_running_loop().time() < self._connection.up_since + _REPEATS_WITHIN

    # ---- sending ---------------------------------------------------------------------------------------------------

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store the batches of one queue, combining up to 1,000 messages into one atomic publish."""
        return await self._sender.put(batches)

    async def partition_count(self, destination: str) -> int:
        """Number of partitions."""
        return (await self._streams.recent(destination)).partitions

    async def disconnect(self) -> None:
        """Disconnect."""
        try:
            await self._trimmer.close()
            await self._reader.close()
        finally:
            await self._connection.close()

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions, invalid settings, and streams and consumers with weaker guarantees."""
        return await run_checks(Checks(self._connection, self._streams, self._groups).of(uses))

    # ---- receiving -------------------------------------------------------------------------------------------------

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group: a durable consumer, see `groups.py`."""
        check_spec(spec, broadcast=True)
        stream = await self._streams.get(spec.destination)
        if stream.is_limited and spec.config.backoff.max_delivery == COUNTS_ITSELF:
            self._streams.forget(spec.destination)  # The limit may be removed before the next try.
            raise no_tasks_with_limits(spec.destination, "NATS")

        try:
            group = await self._groups.join(stream, spec)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            self._streams.forget(spec.destination)  # deleted since it was last used
            stream = await self._streams.get(spec.destination)
            group = await self._groups.join(stream, spec)
        about = f"group {spec.group} of {spec.destination}"
        puller = Puller(self._connection, stream.native, group.consumer, about, group.info["config"])
        await puller.open()

        async def leave() -> None:
            with contextlib.suppress(OMSRuntimeException):  # the server deletes it after a minute of inactivity
                await self._groups.delete(stream, group)

        path, max_delivery = f"{stream.native}.{group.consumer}", group.config.backoff.max_delivery
        releases = Releases(self._connection, self._streams, path, max_delivery, group.max_deliver, not spec.broadcast)
        ack_wait, lease = group.config.invisible_time + MARGIN, group.lease_for(spec.config.invisible_time)
        on_close = leave if spec.broadcast else None
        source = NatsSource(self._connection, stream, puller, releases, self._trimmer, ack_wait, lease, on_close)
        config = replace(group.config, invisible_time=lease)
        found = SubscriptionSpec(spec.destination, spec.group, config, spec.broadcast)
        redelivers = lease == group.config.invisible_time  # any other lease ends with a nack
        return ForeignSubscription(source, found, partial(store_dead_letters, self.put), redelivers=redelivers)

    async def group_filter(self, queue: str, group: str) -> Callable[[Record], bool] | None:
        """Return a predicate for the messages that match the subject filter of a group's consumer; None if all do."""
        stream = await self._streams.get(queue)
        subjects = (await self._groups.find(stream, group)).subjects
        if stream.ours or stream.subject or subjects == [">"]:
            return None

        def gets(record: Record) -> bool:
            subject = (record.properties or {}).get(SUBJECT)
            return subject is None or any(covers(each, str(subject)) for each in subjects)

        return gets

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read messages from an offset."""
        stream = await self._streams.get(destination)
        check_partition(stream.queue, partition, stream.partitions)
        return await self._reader.read(stream, partition, offset, max_messages, wait)

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """The message before an offset."""
        stream = await self._streams.get(destination, create=False)
        check_partition(stream.queue, partition, stream.partitions)
        return await self._reader.read_before(stream, partition, offset)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """The first offset stored at or after a time."""
        stream, info = await self._streams.look_up(destination)
        check_partition(stream.queue, partition, stream.partitions)
        return await self._reader.find_time(stream, partition, timestamp_ms, ends_of(info))
