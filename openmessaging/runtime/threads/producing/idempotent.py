# Generated from openmessaging/runtime/aio/producing/idempotent.py by scripts/unasync.py: change that file instead.
"""Idempotent sends: named producers, and messages with a sequence number or deduplication key.

Next stop: `Driver.commit`; the broker's side is `openmessaging/broker/atomic/idempotent.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from openmessaging.model.batch import attributes_of
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.message import Message
from openmessaging.model.spi import Done, OutgoingBatch, Placement, Unique
from openmessaging.runtime.packer import ANYWHERE, NamedPacker, Packer, checked_record, is_directed, route_of
from openmessaging.runtime.result import SendResult
from openmessaging.runtime.threads.primitives import Driver, call, call_within, report
from openmessaging.runtime.timing import is_timed

_MAX_REFUSED = 100_000


class OnceDriver:
    """Driver wrapper for named producers: sends go through `commit`, which deduplicates."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver

    def __getattr__(self, name: str) -> Any:
        return getattr(self._driver, name)

    def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none, each once."""
        return self._driver.commit(batches, ())

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Start sending a batch and call `done` with the outcome."""
        report(done, self._first, batch)

    def send_now(self, _: OutgoingBatch) -> Placement | None:
        """Return None: a commit never completes synchronously."""
        return None

    def _first(self, batch: OutgoingBatch) -> Placement:
        return (self._driver.commit((batch,), ()))[0]


def send_once(
    driver: Driver, packer: Packer, message: Message, key: str | None, sequence: int | None, timeout: float
) -> SendResult:
    """Store a message unless its sequence number or key is a duplicate; see `Producer.send_once`."""
    if key is None and sequence is None:
        raise bad_argument("send_once has nothing to deduplicate by", next_step="Give a once_key or a sequence")
    name = packer.full(message.destination)
    record = checked_record(message, driver.max_body_bytes, once=True)
    partition, _, priority = ANYWHERE
    if is_directed(message.record):
        partition, _, priority = route_of(message, call(driver.partition_count, name))
    attributes, timed = attributes_of((record,)), is_timed(message.record.headers)
    if sequence is None:
        outgoing, origin = packer.pack(name, partition, (record,), attributes, timed, priority)
    elif isinstance(packer, NamedPacker):
        outgoing, origin = packer.pack_at(sequence, name, partition, (record,), attributes, timed, priority)
    else:
        step = "Create the producer with a name"
        raise bad_argument("a sequence needs a named producer", next_step=step, field="sequence")
    if key is not None:
        by = outgoing.unique or Unique()
        outgoing.unique = Unique(by.producer, by.epoch, by.sequence, key)

    if sequence is not None and isinstance(packer, NamedPacker):
        placement = _commit_numbered(driver, packer.refused, outgoing, sequence, timeout)
    else:
        placement = (call_within(timeout, driver.commit, (outgoing,), ()))[0]

    origin.placement = placement
    if placement.original is not None:
        origin.born_ms, origin.producer_id, origin.first_sequence = placement.original
    message.origin = origin
    message.position = 0
    return SendResult(origin, 0)


def _commit_numbered(
    driver: Driver, refused: dict[tuple[str, int], None], outgoing: OutgoingBatch, sequence: int, timeout: float
) -> Placement:
    """Store a message under the caller's sequence number.

    The store takes a number for stored once many later ones are. That is wrong for one which a full queue has refused,
    so those are remembered in `refused`.
    """
    number = outgoing.destination, sequence
    try:
        placement: Placement = (call_within(timeout, driver.commit, (outgoing,), ()))[0]
    except OMSRuntimeException as failure:
        if failure.kind == ErrorKind.QUEUE_FULL:
            refused[number] = None
            if len(refused) > _MAX_REFUSED:
                refused.pop(next(iter(refused)), None)
        raise

    is_forgotten = placement.store_ms < 0
    if is_forgotten and number in refused:
        reason = f"the sequence {sequence} was refused while the queue was full, and too many later ones are stored now"
        raise bad_argument(reason, next_step="Send the message under a new sequence number", field="sequence")

    refused.pop(number, None)
    return placement
