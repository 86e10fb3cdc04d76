# Generated from openmessaging/runtime/aio/admin/dead_letters.py by scripts/unasync.py: change that file instead.
"""Listing dead letters, and sending them back (redrive).

A redrive consumes the dead-letter queue as the group `redrive`, whose position records what was sent back. Our own
broker moves each message in one step; on other systems `resending.py` does it in two.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from time import monotonic

from openmessaging.model import dead_letter
from openmessaging.model.driver.replay import Delivery, Refused
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSUnsupportException,
    bad_argument,
)
from openmessaging.model.message import Message
from openmessaging.model.spi import Backoff, Capability, GroupConfig, SubscriptionSpec
from openmessaging.runtime.positions import READ_MESSAGES, messages_of
from openmessaging.runtime.requirements import require
from openmessaging.runtime.result import RedriveReport
from openmessaging.runtime.threads.admin.replay import between
from openmessaging.runtime.threads.admin.resending import FETCH_WAIT, MAX_BYTES, HeldLetters, browsed, exists
from openmessaging.runtime.threads.admin.resending import GROUP as GROUP
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.primitives import Driver, Subscription, sleep

logger = logging.getLogger("openmessaging")
MAX_REDRIVES = 3
"""Default limit on how often one message is redriven."""
MAX_LETTERS = 100_000
"""Maximum dead letters scanned by one redrive."""
MAX_LETTER_BYTES = 256 << 20
_LEASE = 3600.0
"""Skipped messages are released and must never be dead-lettered again."""
Chosen = Callable[[Message], bool]


def letters(
    driver: Driver, queue: str, group: str, maximum: int = MAX_LETTERS, max_bytes: int = MAX_LETTER_BYTES
) -> list[Message]:
    """List a group's dead letters that have not been redriven, oldest first, up to about `max_bytes`.

    Raises `Code.DESTINATION_NOT_FOUND`.
    """
    name = dead_letter_queue(driver, queue, group)
    if not _moves(driver):
        if not exists(driver, name):
            return []
        if (read := browsed(driver, name, maximum, max_bytes)) is not None:
            return read
        with HeldLetters(driver, name, maximum, max_bytes) as held:
            return [letter.message for letter in held.letters]
    try:
        groups = driver.list_groups(name)
    except OMSDestinationException:
        return []
    if any(info.name == GROUP for info in groups):
        return messages_of(driver.peek(name, GROUP, maximum, max_bytes))
    found: list[Message] = []
    for number, (start, end) in enumerate((driver.describe_queue(name)).offsets):
        for messages in between(Reader(driver, name, number), start, end):
            found += messages
            max_bytes -= sum(len(message.data) for message in messages)
            if len(found) >= maximum or max_bytes <= 0:
                return found[:maximum]
    return found


def _moves(driver: Driver) -> bool:
    """Whether the system itself shows and moves dead letters."""
    return Capability.PEEK in driver.capabilities


def dead_letter_queue(driver: Driver, queue: str, group: str) -> str:
    """Return the name of a group's dead-letter queue.

    The group `prepared` need not exist. That name stands for the prepared messages that were given up.

    Raises `Code.DESTINATION_NOT_FOUND`.
    """
    try:
        return (driver.describe_group(queue, group)).dead_letter_queue
    except OMSUnsupportException:
        return dead_letter.queue_of(queue, group)
    except OMSDestinationException:
        name = dead_letter.queue_of(queue, group)
        if _is_for_prepared(driver, group) and (exists(driver, name) or exists(driver, queue)):
            return name
        raise


def _is_for_prepared(driver: Driver, group: str) -> bool:
    return group == dead_letter.PREPARED_GROUP and Capability.PREPARE in driver.capabilities


def other_groups_warning(driver: Driver, queue: str, group: str, target: str | None) -> str | None:
    """Name the groups that have had a group's dead letters and would get them again by a redrive; None without any."""
    if _is_for_prepared(driver, group):  # No group has received a prepared message that was given up.
        return None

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
    elif not _moves(driver):
        why = "those skip them only if they use this library, in release 0.3.0 or newer"
    else:
        return None
    return f"the dead letters of {group} also go to the other groups of {queue} ({others}): {why}"


class Redrive:
    """One run over the dead letters of a group; see `ResourceManager.redrive`."""

    def __init__(
        self, driver: Driver, target: str | None, chosen: Chosen, rate: float | None, limit: int, max_redrives: int
    ) -> None:
        if rate is not None and rate <= 0:
            raise bad_argument(
                f"rate: must be more than 0, not {rate!r}", next_step="Leave it out for no limit", field="rate"
            )
        self._driver = driver
        self._target = target
        self._chosen = chosen
        self._rate = rate
        self._at_once = READ_MESSAGES if rate is None else max(1, int(min(READ_MESSAGES, rate / 10)))
        self._limit = limit
        self._max_redrives = max_redrives
        self._moved = 0
        self._refused: list[Refused] = []
        self._began = monotonic()

    def run(self, queue: str, group: str, progress: Callable[[int], object] | None) -> RedriveReport:
        """Move the selected messages. Raises as `ResourceManager.redrive`."""
        require(self._driver.capabilities, Capability.REDRIVE)
        if not _moves(self._driver):
            return self._resend(queue, group, progress)
        found = letters(self._driver, queue, group)
        wanted = [letter for letter in found if self._chosen(letter)]
        self._limit = min(self._limit, len(wanted))
        if self._limit:
            if warning := other_groups_warning(self._driver, queue, group, self._target):
                logger.warning("%s", warning)
            name = dead_letter_queue(self._driver, queue, group)
            lease = self._driver.traits.lease_within(_LEASE)
            config = GroupConfig(invisible_time=lease, backoff=Backoff(max_delivery=1_000_000))
            subscription = self._driver.subscribe(SubscriptionSpec(name, GROUP, config, update=True))
            self._move(subscription, len(found), progress)
        return RedriveReport(len(found), len(wanted), self._moved, self._refused)

    def _resend(self, queue: str, group: str, progress: Callable[[int], object] | None) -> RedriveReport:
        name = dead_letter_queue(self._driver, queue, group)
        if not exists(self._driver, name):
            return RedriveReport(0, 0, 0, [])
        with HeldLetters(self._driver, name, MAX_LETTERS, MAX_LETTER_BYTES) as held:
            wanted = [letter for letter in held.letters if self._chosen(letter.message)]
            only_for = self._only_for(queue, group) if wanted else None
            at = 0
            while at < len(wanted) and self._moved < self._limit:
                some = wanted[at : at + min(self._at_once, self._limit - self._moved)]
                at += len(some)
                refused = held.send_back(some, self._target, only_for, self._max_redrives)
                self._refused += refused
                self._moved += len(some) - len(refused)
                if progress is not None:
                    progress(len(some) - len(refused))
                while (wait := self._wait()) > 0:
                    sleep(min(wait, 1.0))
                    held.renew()
            return RedriveReport(len(held.letters), len(wanted), self._moved, self._refused)

    def _only_for(self, queue: str, group: str) -> str | None:
        """The group that alone gets the messages, if one does. Warns of the others that may get them too."""
        with suppress(OMSUnsupportException):
            if warning := other_groups_warning(self._driver, queue, group, self._target):
                logger.warning("%s", warning)
            if (self._driver.describe_queue(queue)).config.get("compact"):
                return None
        return group if self._target is None else None

    def _wait(self) -> float:
        """Seconds until the rate allows more."""
        return 0.0 if self._rate is None else max(0.0, self._began + self._moved / self._rate - monotonic())

    def _move(self, subscription: Subscription, left: int, progress: Callable[[int], object] | None) -> None:
        """Process `left` dead letters. Skipped ones are released only at the end, so that none is fetched twice."""
        held: list[int] = []
        try:
            while left > 0 and self._moved < self._limit:
                deliveries = subscription.fetch(min(left, self._at_once), MAX_BYTES, FETCH_WAIT)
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
                    sleep(self._wait())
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
