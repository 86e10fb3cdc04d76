"""Finds the message that a proof is about in a log entry, for the prover and for the verifier."""

from __future__ import annotations

from collections.abc import Iterable

from openmessaging.broker.entry import decode
from openmessaging.ledger.proofs.proof import Inclusion, MessagePlace, invalid
from openmessaging.model import batch
from openmessaging.model.errors import bad_argument
from openmessaging.model.kafka.stored import as_native
from openmessaging.model.spi import Delivery
from openmessaging.storage.inspect import DumpEntry
from openmessaging.storage.interface import EntryKind


def find_entry(entries: Iterable[DumpEntry], place: MessagePlace) -> DumpEntry:
    """The first entry that has a message. Raises `Code.BAD_PARAMETER` if none has."""
    for entry in entries:
        if _message_in(entry, place) is not None:
            return entry
    raise bad_argument(
        f"no signed entry has offset {place.offset} of {place.queue.name}, partition {place.partition}",
        next_step="If the message is new, try again in a second; once it is deleted, it cannot be proved",
    )


def proved_message(entry: Inclusion | None, place: MessagePlace) -> Delivery:
    """The message that a verified proof is about. Raises `Code.BAD_REQUEST` if its entry lacks it."""
    message = _message_in(entry, place) if entry and place.partition < len(place.queue.partition_ids) else None
    if message is None:
        raise invalid(f"its entry does not have offset {place.offset} of partition {place.partition}")
    return message


def _message_in(entry: DumpEntry | Inclusion, place: MessagePlace) -> Delivery | None:
    if entry.kind != EntryKind.DATA:
        return None
    decoded, spans = decode(entry.body)
    for placed, (start, size) in zip(decoded.placed, spans, strict=True):
        at = place.offset - placed.base_offset
        if placed.partition_id == place.queue.partition_ids[place.partition] and 0 <= at < placed.count:
            data = as_native(entry.body[start : start + size])
            if batch.decode(data)[2][at] is not batch.HOLE:
                name, base = place.queue.name, placed.base_offset
                return Delivery(name, place.partition, base, placed.store_ms, data, at, at + 1)
    return None
