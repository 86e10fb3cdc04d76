"""The staging queue, through which the rows of a write reach their queue once.

A repeated task or batch may yield other rows, in another order and partitioning, so no numbering of its rows finds the
duplicates. Instead each attempt of a task stores its messages in the staging queue, packed in parcels. Spark names the
attempts that count, and its driver forwards their parcels. A journal in the same queue records how far it got, so a
repeated batch finishes the earlier attempt and drops its own parcels.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

import msgspec

from openmessaging.model.errors import Code, OMSDestinationException, error, unless_exists
from openmessaging.model.formats.stored import SPARK_STAGING
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Capability
from openmessaging.runtime.packer import spread
from openmessaging.runtime.positions import end_of, messages_of
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.producing.producer import Producer
from openmessaging.streaming.chunks import driver_of

logger = logging.getLogger("openmessaging")

_JOURNAL, _PARCELS = 0, 1
"""The partitions of a staging queue."""
_PARCEL_BYTES, _STEP_BYTES = 256 << 10, 1 << 20
_READ = 16
"""Messages read at once."""
_PATIENCE = 120.0
"""Seconds to wait for what was staged. On Kafka, the open transaction of a killed driver hides it for a while."""
_encode = msgspec.msgpack.Encoder().encode
_records = msgspec.msgpack.Decoder(list[Record]).decode


class Claim(msgspec.Struct, tag="claim"):
    """A journal entry with which a driver begins to store a batch."""

    id: str
    batch: int
    parcels: dict[str, int]
    """The number of parcels of each attempt that counts."""


class Progress(msgspec.Struct, tag="progress"):
    """A journal entry that binds a batch to a claim: so many of its parcels are forwarded."""

    claim: str
    forwarded: int


class Staging:
    """A staging queue. `patience` is the seconds to wait for a message that should be in it."""

    def __init__(self, mq: AccessPoint, name: str, patience: float = _PATIENCE) -> None:
        self._mq, self._driver = mq, driver_of(mq)
        self._name = mq.full(name)
        self._patience = patience

    def create(self) -> None:
        """Create the queue unless it exists."""
        with unless_exists():
            self._mq.resource_manager().create_queue(self._name, 2, retention="keep")

    def clear(self) -> None:
        """Delete its messages, if it exists."""
        with suppress(OMSDestinationException):
            if self._driver.describe_queue(self._name).messages:
                self._driver.purge_queue(self._name)

    def delete(self) -> None:
        """Delete the queue, if it exists."""
        with suppress(OMSDestinationException):
            self._driver.delete_queue(self._name)

    def store(self, producer: Producer, lists: Iterable[list[Record]]) -> dict[str, int]:
        """Store the records of one attempt of a task. Returns its entry for `Claim.parcels`."""
        attempt, count = secrets.token_hex(8), 0
        for records in lists:
            for parcel in _packed(records):
                if not count:
                    self.create()
                producer.send(self._name, parcel, key=f"{attempt}-{count}", partition=_PARCELS)
                count += 1
        return {attempt: count} if count else {}

    def forward(self, queue: str, batch: int, parcels: dict[str, int], name: str | None = None) -> None:
        """Send the messages of a batch to their queue, or those that an earlier attempt at it has left.

        `name` is that of the producer, which fences earlier drivers off where the system can.
        """
        capabilities = self._driver.capabilities
        name = name if Capability.UNIQUE in capabilities else None
        # An emulated transaction of a killed driver may still be under way, unless opening its name has waited for it.
        is_atomic = Capability.TRANSACTIONS in (capabilities if name else capabilities - self._driver.emulated)
        self.create()
        with self._mq.create_producer(name=name) as producer:
            own = Claim(secrets.token_hex(8), batch, parcels)
            claim, forwarded = self._claim(producer, own)
            if claim != own:
                logger.warning(
                    "batch %d for %s is repeated: the rows of its first attempt count, and these are dropped. If the "
                    "checkpoint is a restored copy, they may be new: delete the staging queues, and restore it again",
                    batch,
                    queue,
                )
            if not is_atomic and not forwarded:
                producer.send(self._entry(producer, Progress(claim.id, 0)))
            for count, records in _steps(self._parcels(claim, forwarded)):
                forwarded += count
                messages = [Message(record, queue) for record in records]
                progress = self._entry(producer, Progress(claim.id, forwarded))
                if is_atomic:
                    with producer.transaction() as transaction:
                        transaction.send([*messages, progress])
                else:
                    for places in spread(messages, self._driver.partition_count(self._mq.full(queue))).values():
                        producer.send([messages[at] for at in places])
                    producer.send(progress)

    def _entry(self, producer: Producer, entry: Claim | Progress) -> Message:
        return producer.create_message(self._name, msgspec.json.encode(entry), partition=_JOURNAL)

    def _claim(self, producer: Producer, own: Claim) -> tuple[Claim, int]:
        """The claim that counts for a batch, and its progress. Reading up to `own` shows all earlier entries."""
        producer.send(self._entry(producer, own))
        claims: dict[str, Claim] = {}
        found = own, 0
        journal = self._follow(_JOURNAL)
        while (entry := msgspec.json.decode(next(journal).data, type=Claim | Progress)) != own:
            if isinstance(entry, Progress):
                if entry.claim in claims:
                    found = claims[entry.claim], entry.forwarded
            elif entry.batch == own.batch:
                claims[entry.id] = entry
        return found

    def _parcels(self, claim: Claim, forwarded: int) -> Iterator[bytes]:
        """The parcels of a claim that are not forwarded yet, in the order in which they were stored."""
        total = sum(claim.parcels.values())
        return islice(self._of(claim), forwarded, total) if forwarded < total else iter(())

    def _of(self, claim: Claim) -> Iterator[bytes]:
        due = dict.fromkeys(claim.parcels, 0)
        for message in self._follow(_PARCELS):
            attempt, _, number = (message.message_key or "").partition("-")
            if attempt in due and int(number) == due[attempt]:  # a driver's own retry can store one twice
                due[attempt] += 1
                yield message.data

    def _follow(self, partition: int) -> Iterator[Message]:
        """The messages of a partition from its first, waiting for more.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`).
        """
        offset = self._driver.describe_queue(self._name).offsets[partition][0]
        late = time.monotonic() + self._patience
        while time.monotonic() < late:
            if deliveries := self._driver.read(self._name, partition, offset, _READ, min(self._patience, 1.0)):
                for message in messages_of(deliveries):
                    SPARK_STAGING.check_message(message.record, self._name)
                    yield message
                offset, late = end_of(deliveries), time.monotonic() + self._patience
        step = "Run it again. If that fails too, delete that queue: the batch is then stored anew, in part twice"
        raise error(
            Code.STORAGE_SERVICE_ERROR, f"rows that Spark's tasks stored in {self._name} are missing", next_step=step
        )


def _packed(records: list[Record]) -> Iterator[bytes]:
    parcel = _encode(records)
    if len(parcel) <= _PARCEL_BYTES or len(records) == 1:
        yield parcel
    else:
        yield from _packed(records[: len(records) // 2])
        yield from _packed(records[len(records) // 2 :])


def _steps(parcels: Iterable[bytes]) -> Iterator[tuple[int, list[Record]]]:
    """The records of as many parcels as are sent together, and the number of those."""
    count = size = 0
    records: list[Record] = []
    for parcel in parcels:
        if count and size + len(parcel) > _STEP_BYTES:
            yield count, records
            count, size, records = 0, 0, []
        count, size = count + 1, size + len(parcel)
        records += _records(parcel)
    if count:
        yield count, records
