"""The outbox relay: sends each committed database row exactly once.

A batch of rows is sent in one transaction with a checkpoint, which lists their ids in the relay's own queue. Then the
rows are deleted. After a crash in between, the relay reads the checkpoint and deletes those rows without resending.

Of several relays with one name, one is active and the others' producers are fenced. A standby takes over when
the same row has waited for `PATIENCE` seconds, and reads the checkpoint first.

A row that the system refuses stays in the table, since no queue may be able to take it. It is passed over, with the
later rows of its key, and tried again after `RETRY_AFTER` seconds. One whose job id is in use is a duplicate, and is
deleted: it would run as soon as the first job is forgotten.

The rows for a full queue wait in the table too, all of them and in their order, while those for other queues go on.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from openmessaging.app.outbox import orders
from openmessaging.model.driver.replay import contents
from openmessaging.model.errors import Code, ErrorKind, OMSDestinationException, OMSRuntimeException, bad_argument
from openmessaging.model.formats.stored import OUTBOX
from openmessaging.model.message import Message
from openmessaging.model.spi import Traits
from openmessaging.runtime.failures import LogLimiter
from openmessaging.system.supervisor import supervise

if TYPE_CHECKING:
    from openmessaging.app.job_methods import JobMethods
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")
PATIENCE = 5.0
"""Seconds that a relay on standby leaves a row to the active one before it takes over."""
RETRY_AFTER = 60.0
"""Seconds between two tries of the rows that were refused."""
_FULL_PAUSE = 0.5
"""Seconds between two tries of a full queue."""
_LOOK_AHEAD = 1_000
"""How many rows of full queues are passed over to find others. Otherwise each poll would read the whole table."""
_REFUSALS = frozenset(
    (
        Code.UNSUPPORTED_VERSION,
        Code.BAD_REQUEST,
        Code.MESSAGE_BODY_REQUIRED,
        Code.FORBIDDEN,
        Code.DESTINATION_NOT_FOUND,
        Code.NAMESPACE_NOT_FOUND,
        Code.DESTINATION_ALREADY_EXISTS,
        Code.MESSAGE_ATTRIBUTES_TOO_LARGE,
        Code.MESSAGE_HEADER_TOO_LARGE,
        Code.MESSAGE_BODY_TOO_LARGE,
        Code.BAD_PARAMETER,
    )
)
"""The codes that a row can cause, and after which nothing was stored."""


def checkpoint_settings(traits: Traits) -> dict[str, Any]:
    """Return the settings of the checkpoint queue, in which only the last checkpoint matters."""
    if traits.checkpoint_settings is not None:
        return dict(traits.checkpoint_settings)
    return {"retention": "keep", "retention_bytes": 1 << 20}


class OutboxRow(msgspec.Struct, frozen=True):
    """A message that waits in an outbox table to be sent."""

    id: str
    queue: str
    body: bytes
    key: str | None
    properties: dict[str, Any]


class Outbox(Protocol):
    """A table of unsent messages. Implement these methods to relay from a database library of your choice."""

    async def pending(self, limit: int) -> list[OutboxRow]:
        """Return up to `limit` committed rows, the oldest first."""
        ...

    async def delete(self, ids: Sequence[str]) -> None:
        """Delete the rows with these ids. Ids that are missing are ignored."""
        ...


class Relay:
    """Sends the rows of an outbox. `App.relay` creates one, which starts and stops with the app.

    Args:
        app: The app whose connection the relay uses.
        outbox: The table to relay.
        name: The relay's name. Its checkpoints go to the queue `outbox.NAME`.
        interval: The seconds between two polls of an empty outbox. `wake` polls at once.
        batch: The maximum number of rows to send in one transaction.
    """

    def __init__(self, app: JobMethods, outbox: Outbox, name: str, interval: float, batch: int) -> None:
        self.queue = f"outbox.{name}"
        self._app = app
        self._outbox = outbox
        self._interval = interval
        self._batch = batch
        self._patience = PATIENCE
        self._awake = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._stopping = False
        self._is_in_doubt = False
        """True after a send or a deletion has failed, since rows that were already sent may then remain."""
        self._producer: Producer | None = None
        """None while on standby."""
        self._waits: tuple[str, float] | None = None
        """The row that another relay should send next, and since when it has waited."""
        self._held: set[str] = set()
        """The rows that are passed over."""
        self._held_keys: set[tuple[str, str | None]] = set()
        self._retry_at: float | None = None
        self._full: set[str] = set()
        """The queues that have no room, and are left alone until `_full_until`."""
        self._full_until = 0.0
        self._errors = LogLimiter(RETRY_AFTER)

    def wake(self) -> None:
        """Poll now. Call it after a commit, from any thread."""
        loop = self._loop
        if loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed: the next start finds it
                loop.call_soon_threadsafe(self._awake.set)

    async def start(self) -> None:
        """Become the active relay and start polling."""
        self._loop, self._awake = asyncio.get_running_loop(), asyncio.Event()  # an event serves only one loop
        self._stopping = False
        await self._take_over()
        self._task = supervise("outbox-relay", self._run)

    async def stop(self) -> None:
        """Finish the current batch and stop."""
        self._stopping = True
        self._awake.set()
        task, self._task = self._task, None
        if task is not None:
            await task
        await self._stand_by()

    async def send_pending(self) -> int:
        """Send one batch, and return the number of rows that were sent. A relay on standby returns 0."""
        rows = await self._pending()
        if self._producer is None and rows and self._is_stalled(rows[0].id):
            await self._take_over()
            rows = await self._pending()
        if self._producer is None or not rows:
            return 0
        sent = await self._send(self._producer, rows)
        if sent < len(rows):  # more may wait behind those that were passed over
            self._awake.set()
        return sent

    async def _pending(self) -> list[OutboxRow]:
        now = asyncio.get_running_loop().time()
        if self._retry_at is not None and now >= self._retry_at:
            self._held, self._held_keys, self._retry_at = set(), set(), None
        if now >= self._full_until:
            self._full.clear()

        passed_over = len(self._held) + (_LOOK_AHEAD if self._full else 0)
        rows = self._sendable(await self._outbox.pending(self._batch + passed_over))
        # The pause begins when the relay has caught up, so that many refused rows cannot take all its time.
        if self._held and self._retry_at is None and len(rows) < self._batch:
            self._retry_at = now + RETRY_AFTER
        return rows[: self._batch]

    def _sendable(self, rows: list[OutboxRow]) -> list[OutboxRow]:
        return [row for row in rows if row.id not in self._held and row.queue not in self._full]

    async def _send(self, producer: Producer, rows: list[OutboxRow]) -> int:
        """Send and delete rows. If they are refused, as for their total size, each half is tried by itself."""
        self._held.update(row.id for row in rows if row.key is not None and (row.queue, row.key) in self._held_keys)
        rows = self._sendable(rows)
        if not rows:
            return 0
        try:
            cleanups = await self._commit(producer, rows)
        except OMSRuntimeException as failure:
            if failure.kind == ErrorKind.QUEUE_FULL:
                return await self._send_where_room(producer, rows, failure)
            if failure.code not in _REFUSALS:
                raise
            if half := len(rows) // 2:
                return await self._send(producer, rows[:half]) + await self._send(producer, rows[half:])
            await self._commit(producer, [])  # raises too if the row is not the cause
            if (failure.code, failure.field) == (Code.DESTINATION_ALREADY_EXISTS, "job_id"):
                logger.warning("the row %s is deleted from the outbox as a duplicate: %s", rows[0].id, failure.reason)
                await self._outbox.delete([rows[0].id])
            else:
                self._hold(rows[0], failure)
            return 0
        await self._outbox.delete([row.id for row in rows])
        await asyncio.gather(*(cleanup() for cleanup in cleanups))
        return len(rows)

    async def _send_where_room(self, producer: Producer, rows: list[OutboxRow], refusal: OMSRuntimeException) -> int:
        """After a full queue has refused rows, send those of each queue by themselves, or note the one that is full."""
        queues = dict.fromkeys(row.queue for row in rows)
        if len(queues) > 1:
            return sum([await self._send(producer, [row for row in rows if row.queue == each]) for each in queues])

        now = asyncio.get_running_loop().time()
        if not self._full:
            self._full_until = now + _FULL_PAUSE
        self._full.update(queues)

        self._errors.suppressed(now)
        if self._errors.passes(refusal.code, now):
            logger.warning("rows stay in the outbox until there is room: %s", refusal.reason)
        return 0

    async def _commit(self, producer: Producer, rows: list[OutboxRow]) -> list[orders.Cleanup]:
        job_ids: set[str] = set()
        cleanups: list[orders.Cleanup] = []
        async with producer.transaction() as transaction:
            for row in rows:
                await transaction.send(await self._messages(producer, row, job_ids, cleanups))
            await transaction.send(producer.create_message(self.queue, msgspec.json.encode([row.id for row in rows])))
        return cleanups

    async def _messages(
        self, producer: Producer, row: OutboxRow, job_ids: set[str], cleanups: list[orders.Cleanup]
    ) -> list[Message]:
        try:
            if row.queue == orders.ORDERS:
                return await orders.messages_of(
                    row.body, self._app._declared().tasks, self._app._connection(), job_ids, cleanups
                )
            return [
                producer.create_message(row.queue, row.body, message_key=row.key, properties=row.properties or None)
            ]
        except (TypeError, ValueError, OverflowError, RecursionError) as cause:
            raise bad_argument(f"it cannot be read: {cause}") from cause

    def _hold(self, row: OutboxRow, failure: OMSRuntimeException) -> None:
        self._held.add(row.id)
        self._held_keys.add((row.queue, row.key))
        self._errors.suppressed(now := asyncio.get_running_loop().time())
        if self._errors.passes(failure.code, now):
            text = "the row %s stays in the outbox%s until you fix the cause or delete it: %s"
            logger.error(text, row.id, "" if row.key is None else ", with the later rows of its key,", failure)

    async def _run(self) -> None:
        while not self._stopping:
            self._awake.clear()
            try:
                if self._is_in_doubt:
                    await self._recover()
                    self._is_in_doubt = False
                sent = await self.send_pending()
            except Exception as failure:  # The application's database may raise anything.
                sent = 0
                self._is_in_doubt = True
                if isinstance(failure, OMSRuntimeException) and failure.code == Code.PRODUCER_ID_ALREADY_EXISTS:
                    logger.info("another relay has taken over %s", self.queue)
                    await self._stand_by()
                else:
                    logger.warning("the outbox could not be sent, trying again: %s", failure)
            if sent < self._batch and not self._stopping:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._interval):
                        await self._awake.wait()

    def _is_stalled(self, first: str) -> bool:
        """Whether the active relay has left the same row unsent for too long."""
        now = asyncio.get_running_loop().time()
        if self._waits is None or self._waits[0] != first:
            self._waits = first, now
        return now - self._waits[1] >= self._patience

    async def _take_over(self) -> None:
        """Become the active relay, fencing the others."""
        await self._stand_by()
        producer = self._app._connection().access_point.create_producer(name=self.queue)
        await producer.start()
        self._producer = producer
        await self._recover()

    async def _stand_by(self) -> None:
        producer, self._producer, self._waits = self._producer, None, None
        if producer is not None:
            await producer.stop()

    async def _recover(self) -> None:
        """Delete the rows listed in the last checkpoint."""
        access_point = self._app._connection().access_point
        manager = access_point.resource_manager()
        try:
            info = await manager.describe_queue(self.queue)
        except OMSDestinationException:
            await manager.create_queue(self.queue, **checkpoint_settings(access_point.traits))
            return
        first, after = info.offsets[0]
        if after > first:
            driver = await access_point.get_driver()
            [delivery] = await driver.read(access_point.full(self.queue), 0, after - 1, 1)
            _, _, records = contents(delivery)
            checkpoint = records[delivery.last - 1]
            OUTBOX.check_message(checkpoint, self.queue)
            await self._outbox.delete(msgspec.json.decode(checkpoint.data))
