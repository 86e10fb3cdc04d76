"""Hiding of expiry times from the system, which would otherwise delete messages that belong in an `expired_queue`."""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.drivers.emulation.diverting import DivertingLayer
from openmessaging.drivers.emulation.settings import StoredSettings
from openmessaging.drivers.mapping import packed, unpacked
from openmessaging.model import dead_letter
from openmessaging.model.batch import HOLE, encode_own, with_own
from openmessaging.model.driver.replay import Delivery, contents
from openmessaging.model.spi import Driver, OutgoingBatch

HIDDEN = "oms-expires"
"""The property that carries the header field `expireTime`."""


class HiddenExpiryLayer(DivertingLayer):
    """The producer's part of an emulated `expired_queue`, on a system that has expiry. It adds no capability."""

    def __init__(self, inner: Driver, settings: StoredSettings) -> None:
        super().__init__(inner, frozenset())
        self._settings = settings

    def diverts(self, batch: OutgoingBatch) -> bool:
        """Return whether a batch has a message that expires."""
        return batch.timing is not None and batch.timing.expires

    async def diverted(self, batch: OutgoingBatch) -> list[OutgoingBatch]:
        """Return the batch with its expiry hidden, if its queue has an `expired_queue`."""
        if batch.timing is None or "expired_queue" not in await self._settings.of(batch.destination):
            return [batch]
        records = unpacked(batch)
        for record in records:
            if record.headers and (expires := record.headers.pop("expireTime", None)):
                record.properties = {**(record.properties or {}), HIDDEN: expires}
        timing = replace(batch.timing, expires=False) if batch.timing.dues else None
        return [replace(batch, batch=encode_own(records, batch.batch.decoded()[0].born_ms), timing=timing)]


def revealed(delivery: Delivery) -> Delivery:
    """Return a delivery with the header `expireTime` restored from its hidden property. Dead letters get no expiry."""
    header, shared, records = contents(delivery)
    if not any(record.properties and HIDDEN in record.properties for record in records if record is not HOLE):
        return delivery
    own = [record if record is HOLE else with_own(header, shared, record, at) for at, record in enumerate(records)]
    for record in own:
        if record is not HOLE and record.properties and HIDDEN in record.properties:
            properties = dict(record.properties)
            expires = properties.pop(HIDDEN)
            if type(expires) is int and f"{dead_letter.PREFIX}reason" not in properties:
                record.headers = {**(record.headers or {}), "expireTime": expires}
            record.properties = properties or None
    place = {
        name: getattr(delivery, name) for name in Delivery.__struct_fields__ if name not in ("destination", "data")
    }
    return packed(delivery.destination, own, header.born_ms, **place)
