# Generated from openmessaging/runtime/aio/admin/resending.py by scripts/unasync.py: change that file instead.
"""Listing and redriving dead letters on a system that cannot move messages itself.

Each is sent back first and acknowledged second, so a crash can repeat a few, and loses none.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import NamedTuple, Self

from openmessaging.model import dead_letter
from openmessaging.model.batch import encode_own
from openmessaging.model.driver.replay import Refused
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.keys import partition_of_key
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Backoff, Capability, GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.runtime import clock
from openmessaging.runtime.positions import READ_MESSAGES, messages_of
from openmessaging.runtime.threads.admin.replay import between
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.primitives import Driver, call

GROUP = "redrive"
"""The group of a dead-letter queue that records what was sent back."""
MAX_BYTES = 8 << 20
FETCH_WAIT = 5.0
"""Seconds to wait for dead letters that are known to exist. With no wait, a slow transfer looks like an empty queue."""
_UNCOUNTED_WAIT = 2.0
"""Seconds to wait for further dead letters, on a system that may not have counted them yet."""
LEASE = 30.0
"""Seconds for which the dead letters stay hidden if this process dies."""
SEND_BYTES = 256 << 10
"""Bytes of bodies in one send, unless one alone is larger. Every system takes that much."""
_CONFIG = GroupConfig(invisible_time=LEASE, backoff=Backoff(max_delivery=1_000_000))
_OF_THE_LETTER = frozenset(("offset", "storeTimestamp", "partition", "deliveryCount", "delayTime", "expireTime"))


class Letter(NamedTuple):
    """A dead letter under a lease; `number` is its place there."""

    message: Message
    lease_id: int
    number: int


def browsed(driver: Driver, queue: str, maximum: int, max_bytes: int) -> list[Message] | None:
    """Read a dead-letter queue without receiving from it; None where that cannot tell which letters are left."""
    if Capability.BROWSE not in driver.capabilities:
        return None
    found: list[Message] = []
    try:
        info = driver.describe_queue(queue)
        starts, left = [start for start, _ in info.offsets], None
        try:  # Kafka's list of groups may be half a minute old
            group = driver.describe_group(queue, GROUP)
            starts, left = group.committed_offsets, group.lag
        except OMSDestinationException, OMSUnsupportException:
            if GROUP in info.groups:
                raise
        if left == 0:
            return []
        if len(starts) != len(info.offsets):
            return None
        for partition, (start, (first, end)) in enumerate(zip(starts, info.offsets, strict=True)):
            for messages in between(Reader(driver, queue, partition), max(start, first), end):
                found += messages
                max_bytes -= sum(len(message.data) for message in messages)
                if len(found) >= maximum or max_bytes <= 0:
                    return found[:maximum] if left is None else None
    except OMSUnsupportException:
        return None
    # Otherwise some were sent back out of turn, or this queue cannot be read by offset.
    return found if (len(found) == left if left is not None else bool(found) or not info.messages) else None


class HeldLetters:
    """The dead letters of a dead-letter queue, received by the group `redrive`. Those not sent back are released."""

    def __init__(self, driver: Driver, queue: str, maximum: int, max_bytes: int) -> None:
        self._driver = driver
        self._queue = queue
        self._maximum = maximum
        self._room = max_bytes
        """The bytes that further letters may have."""
        self._leases: set[int] = set()
        self._renewed = monotonic()
        self.letters: list[Letter] = []

    def __enter__(self) -> Self:
        self._subscription = self._driver.subscribe(SubscriptionSpec(self._queue, GROUP, _CONFIG, update=True))
        try:
            self._receive()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            for lease_id in sorted(self._leases):
                with suppress(OMSRuntimeException):  # it is settled, or over
                    self._subscription.release(lease_id, None)
            self._subscription.flush()
        finally:
            self._subscription.close()

    def _receive(self) -> None:
        began_ms = clock.time_ns() // 1_000_000
        expected = self._maximum
        # Kafka does not know a group that reads other queues until it has been given this one.
        with suppress(OMSUnsupportException, OMSDestinationException):  # then it ends with a fetch that brings nothing
            expected = min(expected, (self._driver.describe_group(self._queue, GROUP)).lag)

        while len(self.letters) < expected and self._room > 0:
            began = monotonic()
            letters = self._fetch(expected - len(self.letters), FETCH_WAIT)
            if not letters and self._subscription.ready_since <= began:  # else it was still joining its group
                break

        has_all_counted = len(self.letters) >= expected
        if has_all_counted and not self._driver.traits.has_current_counts:
            self._receive_uncounted(began_ms)

        self.letters.sort(key=lambda letter: _time_of(letter.message))  # released ones may come back in any order

    def _receive_uncounted(self, began_ms: int) -> None:
        """Receive until no letter from before `began_ms` has come for a while. New ones could keep coming for ever."""
        deadline = monotonic() + _UNCOUNTED_WAIT
        while len(self.letters) < self._maximum and self._room > 0 and (wait := deadline - monotonic()) > 0:
            letters = self._fetch(self._maximum - len(self.letters), wait)
            if any(_time_of(letter.message) <= began_ms for letter in letters):
                deadline = monotonic() + _UNCOUNTED_WAIT

    def _fetch(self, maximum: int, wait: float) -> list[Letter]:
        """Receive and hold up to `maximum` more letters, and return those."""
        fetched = []
        for delivery in self._subscription.fetch(min(maximum, READ_MESSAGES), MAX_BYTES, wait):
            self._leases.add(delivery.lease_id)
            for number, message in enumerate(messages_of([delivery]), delivery.base_offset + delivery.first):
                fetched.append(Letter(message, delivery.lease_id, number))
                self._room -= len(message.data)

        self.letters += fetched
        self.renew()
        return fetched

    def renew(self) -> None:
        """Extend the leases, if a third of their time has passed."""
        if monotonic() - self._renewed > LEASE / 3:
            self._renewed = monotonic()
            for lease_id in self._leases:
                with suppress(OMSRuntimeException):  # all of it was sent back
                    self._subscription.extend(lease_id, LEASE)

    def drop(self, letters: Sequence[Letter]) -> None:
        """Acknowledge letters without sending them back."""
        for letter in letters:
            self._subscription.ack(letter.lease_id, (letter.number,))

    def send_back(
        self, letters: Sequence[Letter], target: str | None, group: str | None, max_redrives: int
    ) -> list[Refused]:
        """Send letters to `target` (None: each one's own queue), and acknowledge them. Returns those that stay.

        With `group`, this library's other groups skip them.
        """
        refused: list[Refused] = []
        batches: dict[tuple[str, int | None, int | None], list[tuple[Letter, Record]]] = {}
        for letter in letters:
            properties = letter.message.record.properties or {}
            queue = target or properties.get(f"{dead_letter.PREFIX}queue")
            if reason := dead_letter.why_it_stays(properties, queue, max_redrives):
                refused.append(Refused(letter.message.offset or 0, reason))
                continue
            assert isinstance(queue, str)
            record = _sent_back(letter.message, queue, group)
            batches.setdefault((queue, *self._place(queue, record)), []).append((letter, record))
        for place, members in batches.items():
            while members:
                count = _fitting([len(record.data) for _, record in members])
                self._send(*place, members[:count])
                del members[:count]
        self._subscription.flush()
        return refused

    def _place(self, queue: str, record: Record) -> tuple[int | None, int | None]:
        """The partition and priority of a message that is sent back."""
        count: int = call(self._driver.partition_count, queue)
        priority = (record.headers or {}).get("priority")
        if priority == DEFAULT_PRIORITY or Capability.PRIORITY not in self._driver.capabilities:
            priority = None
        return None if record.message_key is None else partition_of_key(record.message_key, count), priority

    def _send(
        self, queue: str, partition: int | None, priority: int | None, members: Sequence[tuple[Letter, Record]]
    ) -> None:
        batch = encode_own([record for _, record in members], clock.time_ns() // 1_000_000)
        try:
            self._driver.send([OutgoingBatch(queue, partition, batch, priority)])
        except OMSRuntimeException as failure:
            if not (failure.retryable or failure.indefinite):
                failure.next_step = f"{failure.next_step}. Or redrive to another queue, with --to".removeprefix(". ")
            raise
        self.drop([letter for letter, _ in members])
        self.renew()


def exists(driver: Driver, queue: str) -> bool:
    """Whether a queue exists; True if the system cannot tell."""
    try:
        driver.describe_queue(queue)
    except OMSUnsupportException:
        pass
    except OMSDestinationException:
        return False
    return True


def _sent_back(letter: Message, queue: str, group: str | None) -> Record:
    record = letter.record
    properties = dead_letter.sent_back(record.properties or {})
    if group is not None and not dead_letter.is_undecided(record.properties or {}):
        properties |= {dead_letter.ONLY_FOR: group, dead_letter.ONLY_IN: queue}
    headers = {name: value for name, value in (record.headers or {}).items() if name not in _OF_THE_LETTER}
    return Record(record.data, record.message_key, properties, headers)


def _fitting(sizes: Sequence[int]) -> int:
    total = 0
    for count, size in enumerate(sizes):
        total += size
        if count and total > SEND_BYTES:
            return count
    return len(sizes)


def _time_of(letter: Message) -> int:
    stored = (letter.record.properties or {}).get(f"{dead_letter.PREFIX}time")
    return stored if isinstance(stored, int) else 0
