"""A transactional outbox and inbox for SQLAlchemy 2. Rows are written through your own session or connection.

outbox = SqlOutbox(engine, metadata)
...
with Session(engine) as session, session.begin():
    session.add(order)
    session.execute(outbox.message("orders", order_placed, key=order.customer))
"""

from __future__ import annotations

import asyncio
import inspect
import json
import uuid
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Engine,
    Insert,
    Integer,
    LargeBinary,
    MetaData,
    String,
    Table,
    Text,
    delete,
    insert,
    select,
)

from openmessaging.app.outbox import orders
from openmessaging.app.outbox.relay import OutboxRow
from openmessaging.model.formats.codec import Codec, JsonCodec, encode
from openmessaging.model.key_value import KeyValue, PropertyValue
from openmessaging.model.message import Message
from openmessaging.runtime import clock
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.steps import Step

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine
    from sqlalchemy.orm import Session


class SqlOutbox:
    """A transactional outbox for SQLAlchemy: a table that keeps messages until a relay has sent them.

    Args:
        engine: The database, as a sync or async engine.
        metadata: The metadata in which the table is declared, so that it is created and migrated with your other
            tables.
        table: The table's name. Default: `"openmessaging_outbox"`.
        codec: The encoding of bodies. Default: JSON.
    """

    def __init__(
        self,
        engine: Engine | AsyncEngine,
        metadata: MetaData,
        *,
        table: str = "openmessaging_outbox",
        codec: Codec | None = None,
    ) -> None:
        self._engine = engine
        self._codec = codec or JsonCodec()
        self.table = Table(
            table,
            metadata,
            Column("number", Integer, primary_key=True, autoincrement=True),
            Column("id", String(32), nullable=False, unique=True),
            Column("queue", String(255), nullable=False),
            Column("key", String(255)),
            Column("properties", Text, nullable=False),
            Column("body", LargeBinary, nullable=False),
        )

    def message(
        self, queue: str, value: Any, *, key: str | None = None, properties: dict[str, PropertyValue] | None = None
    ) -> Insert:
        """Return the INSERT statement for a message, which you execute in your transaction.

        Args:
            queue: The queue to which the relay sends the message.
            value: The body. Bytes and strings are sent as they are, and other values go through the codec.
            key: The message key. Messages with the same key stay in order.
            properties: Your own fields of the message. Each value is a string, a bool, an int or a float.

        Raises:
            TypeError: The codec cannot encode the value.
            OMSMessageFormatException: A property is invalid (`ErrorKind.BAD_MESSAGE`).
        """
        return insert(self.table).values(
            id=uuid.uuid4().hex,
            queue=queue,
            key=key,
            properties=json.dumps(dict(KeyValue(properties or {}))),
            body=encode(self._codec, value),
        )

    def enqueue[R](self, connection: Connection | Session, step: Step[R]) -> JobHandle[R]:
        """Add a job to the outbox, in the current transaction.

        With asyncio, write `await session.run_sync(outbox.enqueue, step)`.

        Args:
            connection: The sync connection or session whose transaction the job joins.
            step: The call of a task, as in `task.step(…)`, or a chain or a group.

        Returns:
            The job's handle. It has the id at once, but the job is `unknown` until the relay has sent it.

        Raises:
            TypeError: The connection is async.
            OMSRuntimeException: The task is unique or debounced (`ErrorKind.BAD_ARGUMENT`).
        """
        if inspect.iscoroutinefunction(connection.execute):  # nothing would be written
            raise TypeError("enqueue() cannot await. Write `await session.run_sync(outbox.enqueue, step)`")
        body, properties, handle = orders.written(step)
        connection.execute(self.message(orders.ORDERS, body, properties=properties))
        return handle

    async def pending(self, limit: int) -> list[OutboxRow]:
        """See `Outbox`."""
        table = self.table
        wanted = select(table).order_by(table.c.number).limit(limit)
        rows = await self._do(lambda connection: connection.execute(wanted).all())
        return [OutboxRow(row.id, row.queue, row.body, row.key, _properties(row.properties)) for row in rows]

    async def delete(self, ids: Sequence[str]) -> None:
        """See `Outbox`."""
        gone = delete(self.table).where(self.table.c.id.in_(ids))
        await self._do(lambda connection: connection.execute(gone))

    async def _do(self, work: Callable[[Connection], Any]) -> Any:
        if not isinstance(self._engine, Engine):
            async with self._engine.begin() as connection:
                return await connection.run_sync(work)
        return await asyncio.to_thread(self._blocking, self._engine, work)

    @staticmethod
    def _blocking(engine: Engine, work: Callable[[Connection], Any]) -> Any:
        with engine.begin() as connection:
            return work(connection)


def _properties(text: str) -> Any:
    """Parse stored properties. Damaged ones stay a text, so that the relay refuses that row alone."""
    try:
        return json.loads(text)
    except ValueError:
        return text


class SqlInbox:
    """Deduplicates redeliveries by recording message ids in the same database transaction as their effects.

    Args:
        metadata: The metadata in which the table is declared, so that it is created and migrated with your other
            tables.
        table: The table's name.
    """

    def __init__(self, metadata: MetaData, *, table: str = "openmessaging_inbox") -> None:
        self.table = Table(
            table,
            metadata,
            Column("id", String(32), primary_key=True),
            Column("handler", String(255), primary_key=True),
            Column("handled_ms", BigInteger, nullable=False, index=True),
        )

    def is_new(self, connection: Connection | Session, message: Message, handler: str = "") -> bool:
        """Record a message as handled in the current transaction; return False if it already was.

        If several listeners get the same message, give each its own `handler` name. Of two concurrent attempts, one
        fails with the database's IntegrityError. With asyncio: `await session.run_sync(inbox.is_new, message)`.
        """
        table, number = self.table, message.message_id
        known = select(table.c.id).where(table.c.id == number, table.c.handler == handler)
        if connection.execute(known).first() is not None:
            return False
        now_ms = clock.time_ns() // 1_000_000
        connection.execute(insert(table).values(id=number, handler=handler, handled_ms=now_ms))
        return True

    def forget(self, connection: Connection | Session, seconds: float) -> None:
        """Delete records older than `seconds`. Choose an age after which no redelivery or redrive can happen."""
        before_ms = clock.time_ns() // 1_000_000 - int(seconds * 1000)
        connection.execute(delete(self.table).where(self.table.c.handled_ms < before_ms))
