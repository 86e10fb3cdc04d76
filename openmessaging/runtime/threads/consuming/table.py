# Generated from openmessaging/runtime/aio/consuming/table.py by scripts/unasync.py: change that file instead.
"""A queue viewed as a table: the newest message per key. An empty body deletes the key."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from openmessaging.model.conversion import (
    Key,
    converting,
    shown,
)
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, error, unless_exists
from openmessaging.model.keywords import Properties
from openmessaging.model.message import Message, as_body
from openmessaging.model.offset_table import OffsetTable
from openmessaging.model.spi import Capability
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.positions import READ_MESSAGES, end_of, messages_of, partitions_of
from openmessaging.runtime.requirements import require
from openmessaging.runtime.threads.admin.replay import before, between
from openmessaging.runtime.threads.primitives import Driver, Lock, current_scope, has_ended, sleep
from openmessaging.runtime.threads.producing.transaction import Transaction

if TYPE_CHECKING:
    from openmessaging.runtime.threads.access_point import AccessPoint

ROUND_ROBIN_WAIT = 0.2
"""Longest wait for one of several partitions, seconds."""
TOMBSTONE_AGE = 86_400.0


class Table:
    """A view of a queue as the newest message per key. Create it with `access_point.table`.

    It is fastest on a compacted queue and correct on any that keeps all messages. Messages without a key are ignored.
    Where tables are emulated, the access point keeps in memory each one that is read, as `follow` does.
    """

    def __init__(self, access_point: AccessPoint, queue: str) -> None:
        self._access_point = access_point
        self.queue = access_point.full(queue)
        """Full name."""

    @converting
    def get(self, key: Key) -> Message | None:
        """Return the newest message with a key, or None if there is none or its body is empty.

        Scans backwards, starting with the partition that the key hashes to. Messages that were sent in batches are
        scanned much faster than those sent singly. For many keys, use `follow`.

        Raises OMSDestinationException 1404; OMSUnsupportException.
        """
        driver = self._driver()
        if Capability.TABLE in driver.emulated:
            return (self._copy().current(driver)).get(key)
        info = driver.describe_queue(self.queue)
        view = driver.open_view(self.queue)
        try:
            for partition in partitions_of(key, info):
                for messages in before(driver, self.queue, partition, view.offsets[partition][1]):
                    driver.renew_view(view.id)
                    for message in messages:
                        if message.message_key == key:
                            return message if message.data else None
        finally:
            driver.close_view(view.id)
        return None

    @converting
    def put(
        self, key: Key, body: object, *, properties: Properties | None = None, transaction: Transaction | None = None
    ) -> None:
        """Set the value of a key. A missing queue is created compacted; an existing one keeps its settings.

        Args:
            key: the key.
            body: bytes, text (sent as UTF-8), or a dict, list, dataclass, Struct or pydantic model (sent as JSON).
            properties: your own fields.
            transaction: one from `producer.transaction()`. The value takes effect with its commit, and `get` returns
                the old one until then. None: return when the value is stored.

        Raises OMSRuntimeException 1418 for an empty body; OMSUnsupportException; otherwise as `Producer.send` or
        `Transaction.send`.
        """
        if not (data := as_body(body)):
            step = "Call delete(key) to remove it"
            raise error(1418, "an empty body would delete the key", next_step=step, field="body")
        self._write(key, data, properties, transaction)

    @converting
    def delete(self, key: Key, *, transaction: Transaction | None = None) -> None:
        """Remove a key, if it is there, by sending a tombstone. Otherwise as `put`."""
        self._write(key, b"", None, transaction)

    def _write(self, key: str, data: bytes, properties: Properties | None, transaction: Transaction | None) -> None:
        if not isinstance(transaction, Transaction | None):
            text, step = f"transaction: {shown(transaction)} is not a transaction", "Give producer.transaction()"
            raise error(1418, text, next_step=step, field="transaction")
        provide_table(self._driver(), self.queue)  # each time: the queue may have been deleted
        if transaction is None:
            self._access_point.send(self.queue, data, key=key, properties=properties)
        else:
            transaction.send(self.queue, data, key=key, properties=properties)

    def __iter__(self) -> Iterator[Message]:
        """Iterate over a snapshot of the table in offset order. Reads the queue twice and uses 24 to 72 bytes per key.

        Raises OMSDestinationException 1404; OMSRuntimeException 1418 when the caller takes more than a minute between
        two messages.
        """
        driver = self._driver()
        if Capability.TABLE in driver.emulated:  # its views do not hold compaction back
            held = (self._copy().current(driver)).values()
            for message in sorted(held, key=lambda each: (each.partition or 0, each.offset or 0)):
                yield message
            return
        view = driver.open_view(self.queue)
        try:
            for partition, (start, end) in enumerate(view.offsets):
                newest = OffsetTable()
                for messages in between(driver, self.queue, partition, start, end):
                    driver.renew_view(view.id)
                    for message in messages:
                        if message.message_key is not None:
                            newest.put(message.message_key, message.offset or 0)
                for messages in between(driver, self.queue, partition, start, end):
                    driver.renew_view(view.id)
                    for message in messages:
                        key = message.message_key
                        if message.data and key is not None and newest.get(key) == message.offset:
                            yield message
        finally:
            driver.close_view(view.id)

    def follow(self) -> LiveTable:
        """Load the table into memory and follow changes. Raises OMSDestinationException 1404; OMSUnsupportException."""
        driver = self._driver()
        info = driver.describe_queue(self.queue)
        age = info.config.get("tombstone_age", TOMBSTONE_AGE)
        table = LiveTable(driver, self.queue, [first for first, _ in info.offsets], age)
        table._catch_up()
        return table

    def _driver(self) -> Driver:
        driver = self._access_point.get_driver()
        require(driver.capabilities, Capability.TABLE)
        return driver

    def _copy(self) -> _Copy:
        copies = _COPIES.setdefault(self._access_point, {})
        place = current_scope(), self.queue
        if place not in copies:
            for ended in [each for each in copies if has_ended(each[0])]:
                del copies[ended]
        return copies.get(place) or copies.setdefault(place, _Copy(self.queue))


def provide_table(driver: Driver, queue: str) -> bool:
    """Create a compacted queue unless it exists, and return whether it is compacted.

    A send would create it too, but with a retention that drops values. An existing one needs no `manage` permission.
    """
    with suppress(OMSDestinationException):
        return bool((driver.describe_queue(queue)).config.get("compact"))
    with unless_exists():
        driver.create_queue(queue, 1, {"compact": True})
    return bool((driver.describe_queue(queue)).config.get("compact"))


class _Copy:
    """The copy in memory that the readers of an emulated table share."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._lock = Lock()
        self._view: tuple[int, LiveTable] | None = None
        self._reads = 0

    def current(self, driver: Driver) -> dict[str, Message]:
        """Read the changes, and return the newest message of each key. The caller must not change them."""
        reads = self._reads
        with self._lock:
            if self._view is None or self._reads < reads + 2:  # else a whole read has begun and ended meanwhile
                self._view = self._valid(driver)
                self._view[1]._catch_up()
                self._reads += 1
            return self._view[1]._messages

    def _valid(self, driver: Driver) -> tuple[int, LiveTable]:
        if self._view is not None and self._view[1]._driver is driver:
            try:
                driver.renew_view(self._view[0])
            except OMSRuntimeException as failure:
                if failure.code != Code.BAD_PARAMETER:
                    raise
            else:
                return self._view
        age = (driver.describe_queue(self._queue)).config.get("tombstone_age", TOMBSTONE_AGE)
        view = driver.open_view(self._queue)
        return view.id, LiveTable(driver, self._queue, [first for first, _ in view.offsets], age)


_COPIES: WeakKeyDictionary[AccessPoint, dict[tuple[object, str], _Copy]] = WeakKeyDictionary()


class LiveTable:
    """A table held in memory. Each call first reads the changes since the last one."""

    def __init__(self, driver: Driver, queue: str, offsets: list[int], tombstone_age: float) -> None:
        self.queue = queue
        """Full name."""
        self._driver = driver
        self._begin = offsets
        self._offsets = list(offsets)
        self._tombstone_age = tombstone_age
        self._read = monotonic()
        self._messages: dict[str, Message] = {}

    def refresh(self) -> list[Message]:
        """Read and return the changes since the last call, tombstones included.

        If that was longer ago than the queue's `tombstone_age`, deletions may have been missed and the table reloads.
        """
        changes: list[Message] = []
        self._catch_up(changes.append)
        return changes

    def _catch_up(self, changed: Callable[[Message], object] | None = None) -> None:
        now = monotonic()
        if now - self._read > self._tombstone_age:
            self._messages.clear()
            self._offsets = list(self._begin)
        self._read = now
        for partition in range(len(self._offsets)):
            while deliveries := self._driver.read(self.queue, partition, self._offsets[partition], READ_MESSAGES):
                self._offsets[partition] = end_of(deliveries)
                for message in messages_of(deliveries):
                    self._take(message)
                    if changed is not None:
                        changed(message)
                sleep(0)

    def changes(self, timeout: Seconds | None = None) -> list[Message]:
        """Wait for changes and return them; an empty list after `timeout` seconds (None: no limit)."""
        deadline = None if timeout is None else monotonic() + seconds(timeout, "timeout")
        while not (found := self.refresh()):
            left = ROUND_ROBIN_WAIT if deadline is None else deadline - monotonic()
            if left <= 0:
                break
            for partition, offset in enumerate(self._offsets):
                if self._driver.read(
                    self.queue, partition, offset, 1, min(left, ROUND_ROBIN_WAIT) / len(self._offsets)
                ):
                    break
        return found

    @converting
    def get(self, key: Key) -> Message | None:
        """The newest message of a key, None when there is none or it is empty."""
        self.refresh()
        return self._messages.get(key)

    def messages(self) -> dict[str, Message]:
        """The newest message of each key, by key: a copy."""
        self.refresh()
        return dict(self._messages)

    def _take(self, message: Message) -> None:
        key = message.message_key
        if key is None:
            return
        if message.data:
            self._messages[key] = message
        else:
            self._messages.pop(key, None)
