# Generated from openmessaging/runtime/aio/admin/replay.py by scripts/unasync.py: change that file instead.
"""Reading stored messages without consuming them, and sending dead letters back (redrive).

A redrive consumes the dead-letter queue as the group `redrive`, whose position records what was sent back.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from time import monotonic

from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, error
from openmessaging.model.message import Message
from openmessaging.model.replay import Delivery, Refused
from openmessaging.model.spi import Backoff, Capability, GroupConfig, QueueInfo, SubscriptionSpec
from openmessaging.runtime.positions import (
    READ_MESSAGES,
    Position,
    as_text,
    end_of,
    messages_of,
    no_position,
    partitions_of,
    per_partition,
    placed_by_key,
    split_key,
)
from openmessaging.runtime.requirements import require
from openmessaging.runtime.result import RedriveReport
from openmessaging.runtime.threads.primitives import Driver, Subscription, sleep

logger = logging.getLogger("openmessaging")
PEEK_BYTES = 8 << 20
COPY_MESSAGES = 10_000
MAX_REDRIVES = 3
"""Default limit on how often one message is redriven."""
_FEW = READ_MESSAGES // 10
"""Smaller batches are read together with earlier ones, because separate reads would cost more than decoding."""
GROUP = "redrive"
MAX_BYTES = 8 << 20
FETCH_WAIT = 5.0
"""Seconds to wait for dead letters that are known to exist. With no wait, a slow transfer looks like an empty queue."""
MAX_LETTERS = 100_000
"""Maximum dead letters scanned by one redrive."""
MAX_LETTER_BYTES = 256 << 20
_CONFIG = GroupConfig(invisible_time=3600.0, backoff=Backoff(max_delivery=1_000_000))
"""Skipped messages are released and must never be dead-lettered again."""
Chosen = Callable[[Message], bool]


def resolve(driver: Driver, info: QueueInfo, position: Position) -> list[int]:
    """Convert a position to an offset per partition, clamped to the stored range. Partitions that it does not name
    start at their first message. Raises OMSRuntimeException 1418."""
    if isinstance(position, str | datetime):
        text = as_text(position)
        if text == "earliest":
            return [first for first, _ in info.offsets]
        if text == "latest":
            return [following for _, following in info.offsets]
        key = split_key(text)
        kind, _, number = text.partition(":")
        if key is not None:
            found = find_key(driver, info, *key)
        elif kind == "ts" and number.isascii() and number.isdigit():
            found = [driver.find_time(info.name, each, int(number)) for each in range(len(info.offsets))]
        elif kind == "offset" and number.isascii() and number.isdigit():
            found = [int(number)] * len(info.offsets)
        else:
            raise no_position(text)
    else:
        found = per_partition(position, info)
    return [
        min(max(first if offset is None else offset, first), following)
        for offset, (first, following) in zip(found, info.offsets, strict=True)
    ]


def find_key(driver: Driver, info: QueueInfo, key: str, last: bool) -> list[int | None]:
    """Find the first or last message with a key. Raises OMSRuntimeException 1418 if there is none."""
    for partition in partitions_of(key, info):
        find = _last_of_key if last else _first_of_key
        offset = find(driver, info, partition, key)
        if offset is not None:
            return placed_by_key(offset, partition, info)
    text = f"no message of {info.name} has the key {key!r}"
    raise error(1418, text, next_step="Give another key, or a time", field="position")


def _first_of_key(driver: Driver, info: QueueInfo, partition: int, key: str) -> int | None:
    for messages in between(driver, info.name, partition, *info.offsets[partition]):
        for message in messages:
            if message.message_key == key:
                return message.offset
    return None


def _last_of_key(driver: Driver, info: QueueInfo, partition: int, key: str) -> int | None:
    for messages in before(driver, info.name, partition, info.offsets[partition][1]):
        for message in messages:
            if message.message_key == key:
                return message.offset
    return None


def between(driver: Driver, queue: str, partition: int, offset: int, end: int) -> Iterator[list[Message]]:
    """Yield the messages from `offset` to `end` (exclusive) in chunks."""
    while offset < end:
        deliveries = driver.read(queue, partition, offset, min(end - offset, READ_MESSAGES))
        if not deliveries:
            return
        offset = end_of(deliveries)
        found = messages_of(deliveries)
        if offset > end:  # a compacted queue has gaps, so a read can pass `end`
            found = [message for message in found if (message.offset or 0) < end]
        yield found
        sleep(0)


def before(driver: Driver, queue: str, partition: int, end: int) -> Iterator[list[Message]]:
    """Yield the messages before an offset, newest first. Chunks start small and grow, as most searches end early."""
    reach = 0
    while (delivery := driver.read_before(queue, partition, end)) is not None:
        found = messages_of([delivery])
        end = delivery.base_offset + delivery.first
        if len(found) < _FEW:
            start = max(end - reach, 0)
            earlier: list[Message] = []
            for messages in between(driver, queue, partition, start, end):
                earlier += messages
            found, end = earlier + found, start
        reach = min(max(8 * reach, 8), READ_MESSAGES)
        found.reverse()
        yield found
        sleep(0)


def letters(
    driver: Driver, queue: str, group: str, maximum: int = MAX_LETTERS, max_bytes: int = MAX_LETTER_BYTES
) -> list[Message]:
    """List a group's dead letters that have not been redriven, oldest first, up to about `max_bytes`. Raises
    OMSDestinationException 1404."""
    name = (driver.describe_group(queue, group)).dead_letter_queue
    try:
        groups = driver.list_groups(name)
    except OMSDestinationException:
        return []
    if any(info.name == GROUP for info in groups):
        return messages_of(driver.peek(name, GROUP, maximum, max_bytes))
    found: list[Message] = []
    for number, (start, end) in enumerate((driver.describe_queue(name)).offsets):
        for messages in between(driver, name, number, start, end):
            found += messages
            max_bytes -= sum(len(message.data) for message in messages)
            if len(found) >= maximum or max_bytes <= 0:
                return found[:maximum]
    return found


def other_groups_warning(driver: Driver, queue: str, group: str, target: str | None) -> str | None:
    """Name the groups that have had a group's dead letters and would get them again by a redrive; None without any."""
    info = driver.describe_queue(queue)
    others = ", ".join(name for name in info.groups if name != group)
    if not others or target not in (None, queue):
        return None
    if target is not None:
        why = "it was named as the target"
    elif info.config.get("compact"):
        why = "it is compacted, and each becomes the newest message of its key"
    elif Capability.GROUP_REDRIVE not in driver.capabilities:
        why = "this system or server cannot redrive for one group"
    else:
        return None
    return f"the dead letters of {group} also go to the other groups of {queue} ({others}): {why}"


class Redrive:
    """One run over the dead letters of a group; see `ResourceManager.redrive`."""

    def __init__(
        self, driver: Driver, target: str | None, chosen: Chosen, rate: float | None, limit: int, max_redrives: int
    ) -> None:
        if rate is not None and rate <= 0:
            raise error(1418, f"rate: {rate!r} is not over 0", next_step="Leave it out for no limit", field="rate")
        self._driver = driver
        self._target = target
        self._chosen = chosen
        self._rate = rate
        self._limit = limit
        self._max_redrives = max_redrives
        self._moved = 0
        self._refused: list[Refused] = []
        self._began = monotonic()

    def run(self, queue: str, group: str, progress: Callable[[int], object] | None) -> RedriveReport:
        """Move the selected messages. Raises as `ResourceManager.redrive`."""
        require(self._driver.capabilities, Capability.REDRIVE)
        found = letters(self._driver, queue, group)
        wanted = [letter for letter in found if self._chosen(letter)]
        self._limit = min(self._limit, len(wanted))
        if self._limit:
            if warning := other_groups_warning(self._driver, queue, group, self._target):
                logger.warning("%s", warning)
            name = (self._driver.describe_group(queue, group)).dead_letter_queue
            subscription = self._driver.subscribe(SubscriptionSpec(name, GROUP, _CONFIG, update=True))
            self._move(subscription, len(found), progress)
        return RedriveReport(len(found), len(wanted), self._moved, self._refused)

    def _move(self, subscription: Subscription, left: int, progress: Callable[[int], object] | None) -> None:
        """Process `left` dead letters. Skipped ones are released only at the end, so that none is fetched twice."""
        held: list[int] = []
        at_once = READ_MESSAGES if self._rate is None else max(1, int(min(READ_MESSAGES, self._rate / 10)))
        try:
            while left > 0 and self._moved < self._limit:
                deliveries = subscription.fetch(min(left, at_once), MAX_BYTES, FETCH_WAIT)
                if not deliveries:
                    break
                leases: dict[int, list[Delivery]] = {}
                for delivery in deliveries:
                    leases.setdefault(delivery.lease_id, []).append(delivery)
                held += leases
                before = self._moved
                for lease_id, parts in leases.items():
                    self._move_lease(subscription, lease_id, messages_of(parts))
                left -= sum(delivery.last - delivery.first for delivery in deliveries)
                if progress is not None:
                    progress(self._moved - before)
                if self._rate is not None:
                    sleep(max(0.0, self._began + self._moved / self._rate - monotonic()))
        finally:
            for lease_id in held:
                _release(subscription, lease_id)
            subscription.flush()
            subscription.close()

    def _move_lease(self, subscription: Subscription, lease_id: int, messages: Sequence[Message]) -> None:
        offsets = [message.offset or 0 for message in messages if self._chosen(message)][: self._limit - self._moved]
        if offsets:
            refused = subscription.move(lease_id, offsets, self._target, self._max_redrives)
            self._refused += refused
            self._moved += len(offsets) - len(refused)


def _release(subscription: Subscription, lease_id: int) -> None:
    try:
        subscription.release(lease_id, None)
    except OMSRuntimeException as failure:
        if failure.code != Code.BAD_PARAMETER:  # the whole lease is already settled
            raise
