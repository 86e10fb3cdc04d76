"""Parsing of positions, stream names and message selectors.

A position is a string (`earliest`, `latest`, `offset:<n>`, `ts:<ms>`, `key:<k>`, `last-key:<k>`), a datetime (local if
naive), or a mapping from partition to offset.

Source: OMSI 0.3.1 for streams; their names, `<full queue name>#<partition>`, and the positions are this project's.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Delivery, QueueInfo
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.system.clock import timestamp_of

Position = str | datetime | Mapping[int, int]
READ_MESSAGES = 500
"""Messages read at once."""
Where = Callable[[Message], bool] | Mapping[str, Any] | str | None
"""A function, values that properties (`key`: the message key) must have, an SQL condition, or None for all."""


def as_text(position: str | datetime) -> str:
    """A position as text, a datetime as `ts:<ms>`. Times before the epoch, which drivers refuse, become 0."""
    return position if isinstance(position, str) else f"ts:{max(0, int(timestamp_of(position) * 1000))}"


def split_key(text: str) -> tuple[str, bool] | None:
    """The key that a position names, and whether its last message is meant; None for a position of another kind."""
    kind, mark, key = text.partition(":")
    return (key, kind == "last-key") if mark and kind in ("key", "last-key") else None


def per_partition(offsets: Mapping[int, int], info: QueueInfo) -> list[int | None]:
    """Expand a mapping to a list of all partitions. Raises `Code.BAD_PARAMETER` for a bad partition or offset."""
    count = len(info.offsets)
    found: list[int | None] = [None] * count
    for partition, offset in offsets.items():
        if not 0 <= partition < count or offset < 0:
            step = f"{info.name} has {count} partitions, numbered from 0; offsets begin with 0"
            raise bad_argument(
                f"invalid position: partition {partition}, offset {offset}", next_step=step, field="position"
            )
        found[partition] = offset
    return found


def placed_by_key(offset: int | None, partition: int, info: QueueInfo) -> list[int | None]:
    """One partition's offset as a list of all partitions."""
    return [offset if number == partition else None for number in range(len(info.offsets))]


def partitions_of(key: str, info: QueueInfo) -> list[int]:
    """All partitions, starting with the one that the key hashes to and its priority partitions."""
    base = partition_of_key(key, info.partitions)
    first = [base, *(number for number, (of, _) in enumerate(info.priority_partitions, info.partitions) if of == base)]
    return first + [number for number in range(len(info.offsets)) if number not in first]


def messages_of(deliveries: Sequence[Delivery]) -> list[Message]:
    """The messages of deliveries that were read without a lease. Raises `Code.STORAGE_SERVICE_ERROR` for damage."""
    messages: list[Message] = []
    origin: DeliveryOrigin | None = None
    for delivery in deliveries:
        origin = DeliveryOrigin(delivery, origin)
        name = delivery.destination
        messages += [
            Message(record, name, origin, place) for place, record in enumerate(origin.members, delivery.first)
        ]
    return messages


def end_of(deliveries: Sequence[Delivery]) -> int:
    """The offset after the last message of deliveries, at least one."""
    return deliveries[-1].base_offset + deliveries[-1].last


def no_position(text: str) -> OMSRuntimeException:
    """The error for an invalid position."""
    step = "Use earliest, latest, offset:<n>, ts:<ms>, key:<key> or last-key:<key>, or a time: in Python a datetime, "
    step += "on the command line as 2026-03-01T08:30"
    return bad_argument(f"invalid position {text!r}", next_step=step, field="position")


def stream_name(queue: str, partition: int) -> str:
    """The stream of a partition; `queue` by full name."""
    return f"{queue}#{partition}"


def split_stream(stream: str) -> tuple[str, int]:
    """Split a stream name into queue and partition. Raises `Code.BAD_PARAMETER` if it is invalid."""
    queue, mark, partition = stream.rpartition("#")
    if not (mark and queue and partition.isascii() and partition.isdigit()):
        raise bad_argument(f"{stream!r} is not a stream", next_step="Take one from list_streams(queue)", field="stream")
    return queue, int(partition)


def split_position(position: str) -> tuple[str, int]:
    """Kind (`offset` or `ts`) and number of a position. Raises `Code.BAD_PARAMETER` for any other text."""
    kind, _, number = position.partition(":")
    if kind not in ("offset", "ts") or not (number.isascii() and number.removeprefix("-").isdigit()):
        step = "Positions are `offset:<n>` and `ts:<ms>`"
        raise bad_argument(f"invalid position {position!r}", next_step=step, field="position")
    return kind, int(number)


def choice(where: Where) -> Callable[[Message], bool]:
    """Convert a selector to a predicate. Raises `Code.BAD_PARAMETER` (field `filter`) for an invalid condition."""
    if where is None:
        return lambda _: True
    if isinstance(where, str):
        from openmessaging.filters import compile_condition  # Most programs have no filter.

        condition = compile_condition(where)
        return lambda message: condition.matches(message.properties, message.get_header)
    if callable(where):
        return where
    wanted = dict(where)

    def chosen(message: Message) -> bool:
        properties = message.properties
        return all(
            (message.message_key if name == "key" else properties.get(name)) == value for name, value in wanted.items()
        )

    return chosen
