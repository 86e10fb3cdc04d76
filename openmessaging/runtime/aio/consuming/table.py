"""A queue viewed as a table: the newest message per key. An empty body or a captured delete removes the key."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from openmessaging.model.arguments.conversion import Key, converting, shown
from openmessaging.model.arguments.keywords import Properties
from openmessaging.model.driver.replay import TableView, is_stale
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, bad_argument, unless_exists
from openmessaging.model.message import Message, Record, as_body
from openmessaging.model.offset_table import NewestByKey
from openmessaging.model.spi import Capability
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.advice import advising
from openmessaging.runtime.aio.admin.replay import before, between
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.aio.primitives import Driver, Lock, current_scope, has_ended, sleep
from openmessaging.runtime.aio.producing.transaction import Transaction
from openmessaging.runtime.positions import READ_MESSAGES, end_of, messages_of, partitions_of
from openmessaging.runtime.requirements import require

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

ROUND_ROBIN_WAIT = 0.2
"""Longest wait for one of several partitions, seconds."""
TOMBSTONE_AGE = 86_400.0


class Table:
    """A view of a queue as a table, which holds the newest message for each key.

    Create one with `AccessPoint.table`:

    ```python
    prices = mq.table("prices")
    await prices.put("pizza", {"eur": 9})
    message = await prices.get("pizza")
    ```

    A table is fastest on a compacted queue, but works on any queue that keeps all its messages. Messages without a key
    are ignored. Where tables are emulated, the access point keeps each table that you read in memory, as `follow` does.
    """

    def __init__(self, access_point: AccessPoint, queue: str) -> None:
        self._access_point = access_point
        self.queue = access_point.full(queue)
        """The full name of the queue."""

    @converting
    async def get(self, key: Key) -> Message | None:
        """Return the newest message with a key, or None if there is none or its body is empty.

        This scans the queue backwards, starting with the partition of the key. To look up many keys, use `follow`
        instead. Messages that were sent in batches are scanned much faster than those sent singly.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support tables (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver()
        if Capability.TABLE in driver.emulated:
            return (await self._copy().current(driver)).get(key)
        info = await driver.describe_queue(self.queue)
        view = await driver.open_view(self.queue)
        found: Message | None = None
        try:
            for turn, partition in enumerate(partitions_of(key, info)):
                found = await self._newer(driver, view, partition, key, found) or found
                # Our producers put a key in this partition. Others may have moved it when partitions were added.
                if turn == 0 and found is not None and found.get_header("bornHost"):
                    break
        finally:
            await driver.close_view(view.id)
        return found if found is not None and _is_row(found) else None

    async def _newer(
        self, driver: Driver, view: TableView, partition: int, key: str, known: Message | None
    ) -> Message | None:
        """The last message of a key in a partition, unless it is older than one of another partition."""
        async for messages in before(driver, self.queue, partition, view.offsets[partition][1]):
            await driver.renew_view(view.id)
            for message in messages:
                if known is not None and _is_older(message, known):
                    return None
                if message.message_key == key:
                    return message
        return None

    @converting
    async def put(
        self, key: Key, body: object, *, properties: Properties | None = None, transaction: Transaction | None = None
    ) -> None:
        """Set the value of a key.

        If the queue does not exist, it is created as a compacted queue. An existing queue keeps its settings.

        Args:
            key: The key to set.
            body: Bytes, a string (sent as UTF-8), or a dict, list, dataclass, Struct or pydantic model (sent as JSON).
            properties: Your own fields, as a mapping from names to strings, bytes, booleans or numbers. Default: none.
            transaction: A transaction from `Producer.transaction`. The value takes effect when it commits, and `get`
                returns the old value until then. Default: store the value before returning.

        Raises:
            OMSRuntimeException: The body is empty, which would delete the key (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The system does not support tables (`ErrorKind.UNSUPPORTED`).
            OMSRuntimeException: The send failed for one of the reasons that `Producer.send` and `Transaction.send`
                list.
        """
        if not (data := as_body(body)):
            step = "Call delete(key) to remove it"
            raise bad_argument("an empty body would delete the key", next_step=step, field="body")
        await self._write(key, data, properties, transaction)

    @converting
    async def delete(self, key: Key, *, transaction: Transaction | None = None) -> None:
        """Delete a key by sending a tombstone, which is a message with an empty body. The key need not exist.

        `transaction` and the errors are the same as for `put`.
        """
        await self._write(key, b"", None, transaction)

    async def _write(
        self, key: str, data: bytes, properties: Properties | None, transaction: Transaction | None
    ) -> None:
        if not isinstance(transaction, Transaction | None):
            text, step = f"transaction: {shown(transaction)} is not a transaction", "Give producer.transaction()"
            raise bad_argument(text, next_step=step, field="transaction")
        await provide_table(await self._driver(), self.queue)  # each time: the queue may have been deleted
        if transaction is None:
            await self._access_point.send(self.queue, data, key=key, properties=properties)
        else:
            await transaction.send(self.queue, data, key=key, properties=properties)

    async def __aiter__(self) -> AsyncIterator[Message]:
        """Iterate over a snapshot of the table, in the order of offsets.

        This reads the queue twice. It needs 24 to 72 bytes of memory per key, or twice that with several partitions.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The loop took more than a minute between two messages (`ErrorKind.SNAPSHOT_EXPIRED`).
        """
        driver = await self._driver()
        if Capability.TABLE in driver.emulated:  # its views do not hold compaction back
            held = (await self._copy().current(driver)).values()
            for message in sorted(held, key=lambda each: (each.partition or 0, each.offset or 0)):
                yield message
            return
        view = await driver.open_view(self.queue)
        try:
            newest = NewestByKey(len(view.offsets))
            readers = [Reader(driver, self.queue, partition) for partition in range(len(view.offsets))]
            for reader in readers:
                async for messages in between(reader, *view.offsets[reader.partition]):
                    await driver.renew_view(view.id)
                    for message in messages:
                        if message.message_key is not None:
                            newest.put(message.message_key, reader.partition, message.offset or 0, _stored_ms(message))
            for reader in readers:
                async for messages in between(reader, *view.offsets[reader.partition]):
                    await driver.renew_view(view.id)
                    for message in messages:
                        key, offset = message.message_key, message.offset or 0
                        if _is_row(message) and key is not None and newest.is_at(key, reader.partition, offset):
                            yield message
        finally:
            await driver.close_view(view.id)

    async def follow(self) -> LiveTable:
        """Load the table into memory, and return a `LiveTable` that follows its changes.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support tables (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver()
        table = LiveTable(driver, self.queue, [], TOMBSTONE_AGE)
        await table._catch_up()
        return table

    async def _driver(self) -> Driver:
        driver = await self._access_point.get_driver()
        with advising(driver):
            require(driver.capabilities, Capability.TABLE)
        return driver

    def _copy(self) -> _Copy:
        copies = _COPIES.setdefault(self._access_point, {})
        place = current_scope(), self.queue
        if place not in copies:
            for ended in [each for each in copies if has_ended(each[0])]:
                del copies[ended]
        return copies.get(place) or copies.setdefault(place, _Copy(self.queue))


async def provide_table(driver: Driver, queue: str) -> bool:
    """Create a compacted queue unless it exists, and return whether it is compacted.

    A send would create it too, but with a retention that drops values. An existing one needs no `manage` permission.
    """
    with suppress(OMSDestinationException):
        return bool((await driver.describe_queue(queue)).config.get("compact"))
    with unless_exists():
        await driver.create_queue(queue, 1, {"compact": True})
    return bool((await driver.describe_queue(queue)).config.get("compact"))


class _Copy:
    """The copy in memory that the readers of an emulated table share."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._lock = Lock()
        self._table: LiveTable | None = None
        self._reads = 0

    async def current(self, driver: Driver) -> dict[str, Message]:
        """Read the changes, and return the newest message of each key. The caller must not change them."""
        reads = self._reads
        async with self._lock:
            if self._table is None or self._table._driver is not driver:
                self._table = LiveTable(driver, self._queue, [], TOMBSTONE_AGE)
            elif self._reads >= reads + 2:  # a whole read has begun and ended meanwhile
                return self._table._messages
            await self._table._catch_up()
            self._reads += 1
            return self._table._messages


_COPIES: WeakKeyDictionary[AccessPoint, dict[tuple[object, str], _Copy]] = WeakKeyDictionary()


class LiveTable:
    """A table that is held in memory. Create one with `Table.follow`.

    Each call first reads the changes since the previous call, including added partitions and purges. The table loads
    all its rows again if the queue was deleted and created again, if the store was restored, or if the previous call
    was longer ago than the queue's `tombstone_age`.
    """

    def __init__(self, driver: Driver, queue: str, offsets: list[int], tombstone_age: float) -> None:
        self.queue = queue
        """The full name of the queue."""
        self._driver = driver
        self._offsets = {Reader(driver, queue, partition): offset for partition, offset in enumerate(offsets)}
        """The next offset of each partition; empty if the table has to be loaded."""
        self._tombstone_age = tombstone_age
        self._read = monotonic()
        self._lock = Lock()
        self._view_id: int | None = None
        """The view by which an emulation tells that the queue has changed."""
        self._messages: dict[str, Message] = {}
        self._tombstones: dict[str, Message] = {}
        """Those of the current pass over the partitions, since a later partition may have an older row."""
        self._dropped: dict[str, None] = {}
        """The keys whose rows went without a tombstone, until that is reported."""

    async def refresh(self) -> list[Message]:
        """Read the changes since the previous call and return them, including tombstones.

        If the table had to be loaded again, all rows count as changes. A row that disappeared without a tombstone is
        reported with one that has only its key.
        """
        changes: list[Message] = []
        await self._catch_up(changes.append)
        return changes

    async def _catch_up(self, changed: Callable[[Message], object] = lambda _: None) -> None:
        async with self._lock:
            now = monotonic()
            if now - self._read > self._tombstone_age or await self._has_lost_view():
                self._offsets = {}
            self._read = now
            while not (self._offsets and await self._read_on(changed)):
                await self._start_over()
            for key in self._dropped:
                if key not in self._messages:
                    changed(Message(Record(b"", key), self.queue))
            self._dropped, self._tombstones = {}, {}

    async def _has_lost_view(self) -> bool:
        try:
            if self._view_id is not None:
                await self._driver.renew_view(self._view_id)
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER:
                raise
            return True
        return False

    async def _start_over(self) -> None:
        driver, self._offsets = self._driver, {}
        if Capability.TABLE in driver.emulated:
            if self._view_id is not None:
                await driver.close_view(self._view_id)
            self._view_id = (await driver.open_view(self.queue)).id
        info = await driver.describe_queue(self.queue)
        self._tombstone_age = info.config.get("tombstone_age", TOMBSTONE_AGE)
        self._dropped |= dict.fromkeys(self._messages)
        self._messages, self._tombstones = {}, {}
        self._offsets = {Reader(driver, self.queue, number): first for number, (first, _) in enumerate(info.offsets)}

    async def _read_on(self, changed: Callable[[Message], object]) -> bool:
        """Read each partition to its end. Returns False if the offsets have become worthless."""
        readers = list(self._offsets)
        for reader in readers:
            while True:
                first, is_new = reader.first, not reader.history
                try:
                    deliveries = await reader.read(self._offsets[reader], READ_MESSAGES)
                except OMSRuntimeException as failure:
                    if not is_stale(failure):
                        raise
                    return False
                if reader.first < first or 0 < reader.partitions < len(readers):  # a restore has undone that change
                    return False
                if reader.first > first and not is_new:
                    self._drop_before(reader.partition, reader.first)
                if not deliveries:
                    break
                self._offsets[reader] = end_of(deliveries)
                for message in messages_of(deliveries):
                    if self._take(message):
                        changed(message)
                await sleep(0)
            for number in range(len(readers), reader.partitions):
                readers.append(Reader(self._driver, self.queue, number))
                self._offsets[readers[-1]] = 0
        return True

    async def changes(self, timeout: Seconds | None = None) -> list[Message]:
        """Wait for changes and return them.

        Args:
            timeout: Return an empty list after this many seconds. Default: no limit.
        """
        deadline = None if timeout is None else monotonic() + seconds(timeout, "timeout")
        while not (found := await self.refresh()):
            left = ROUND_ROBIN_WAIT if deadline is None else deadline - monotonic()
            if left <= 0:
                break
            offsets = list(self._offsets.values())
            for partition, offset in enumerate(offsets):
                if await self._driver.read(
                    self.queue, partition, offset, 1, min(left, ROUND_ROBIN_WAIT) / len(offsets)
                ):
                    break
        return found

    @converting
    async def get(self, key: Key) -> Message | None:
        """Return the newest message with a key, or None if there is none or its body is empty."""
        await self.refresh()
        return self._messages.get(key)

    async def messages(self) -> dict[str, Message]:
        """Return a new dict with the newest message for each key."""
        await self.refresh()
        return dict(self._messages)

    def _take(self, message: Message) -> bool:
        """Apply a message, unless another partition has a newer one of its key."""
        if (key := message.message_key) is None:
            return True
        if len(self._offsets) > 1:
            known = self._messages.get(key) or self._tombstones.get(key)
            if known is not None and _is_older(message, known):
                return False
            if not _is_row(message):
                self._tombstones[key] = message
        self._dropped.pop(key, None)
        if _is_row(message):
            self._messages[key] = message
        else:
            self._messages.pop(key, None)
        return True

    def _drop_before(self, partition: int, first: int) -> None:
        rows = self._messages.items()
        for key in [key for key, row in rows if (row.offset or 0) < first and row.partition == partition]:
            del self._messages[key]
            self._dropped[key] = None


def _is_row(message: Message) -> bool:
    """Whether a message gives its key a value. A captured delete may have a body: the row that is gone."""
    return bool(message.data) and (message.record.properties or {}).get("connect.operation") != "delete"


def _is_older(message: Message, other: Message) -> bool:
    """Whether a message is in another partition than a second one, and loses to it as in `NewestByKey`."""
    own, others = message.partition or 0, other.partition or 0
    return own != others and (_stored_ms(message), own) < (_stored_ms(other), others)


def _stored_ms(message: Message) -> int:
    stored_ms: int = message.get_header("storeTimestamp") or 0
    return stored_ms
