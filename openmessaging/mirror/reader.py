"""Reading a mirror's source: self-contained records, each with its partition and offset."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from openmessaging.model.batch import HOLE, with_own
from openmessaging.model.driver.replay import contents
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery, Driver, QueueInfo

_OF_THE_PLACE = ("destination", "partition", "offset", "storeTimestamp", "deliveryCount", "messageKey")
"""Header fields that describe a message's location, not its content."""


class Taken(msgspec.Struct, gc=False):
    """A message that was read from a source."""

    record: Record
    partition: int
    """The source partition; for a priority partition, its base partition."""
    offset: int | None
    """The source offset; None if the source has no offsets."""

    @property
    def message_id(self) -> str:
        """Its id."""
        found: str = (self.record.headers or {})["messageId"]
        return found


def taken(deliveries: Iterable[Delivery], partition: int | None = None) -> list[Taken]:
    """The messages of deliveries. Raises `Code.STORAGE_SERVICE_ERROR` for damage."""
    found: list[Taken] = []
    for delivery in deliveries:
        header, shared, records = contents(delivery)
        for place in range(delivery.first, delivery.last):
            if records[place] is HOLE:
                continue
            own = with_own(header, shared, records[place], place)
            headers = own.headers or {}
            known = delivery.base_offset + place if delivery.base_offset >= 0 else headers.get("offset")
            own.headers = {name: value for name, value in headers.items() if name not in _OF_THE_PLACE}
            found.append(Taken(own, delivery.partition if partition is None else partition, known))
    return found


def after(deliveries: Sequence[Delivery], messages: Sequence[Taken]) -> int:
    """The next offset after these deliveries."""
    last = deliveries[-1]
    if last.base_offset >= 0:
        return last.base_offset + last.last
    return max(each.offset for each in messages if each.offset is not None) + 1


def base_of(info: QueueInfo, number: int) -> int:
    """The base partition of a partition or priority partition."""
    return number if number < info.partitions else info.priority_partitions[number - info.partitions][0]


async def begin_at(driver: Driver, info: QueueInfo, number: int, start: str) -> int:
    """Resolve `earliest`, `latest`, `offset:<n>` or `ts:<ms>` to an offset in a partition."""
    first, following = info.offsets[number]
    kind, _, value = start.partition(":")
    if start == "latest":
        return following
    if kind == "offset":
        return min(max(int(value), first), following)
    if kind == "ts":
        return await driver.find_time(info.name, number, int(value))
    return first
