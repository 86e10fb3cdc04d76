"""Writing into the outbox, reading it for the relay, and the inbox."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable, Sequence
from typing import Any

from django.db import close_old_connections

from openmessaging.app.outbox import orders
from openmessaging.app.outbox.django.models import HandledMessage, OutboxMessage
from openmessaging.app.outbox.relay import OutboxRow
from openmessaging.model.formats.codec import Codec, JsonCodec, encode
from openmessaging.model.key_value import KeyValue, PropertyValue
from openmessaging.model.message import Message
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.steps import Step

JSON = JsonCodec()


def send(
    queue: str,
    value: Any,
    *,
    key: str | None = None,
    properties: dict[str, PropertyValue] | None = None,
    codec: Codec = JSON,
    using: str | None = None,
) -> None:
    """Add a message to the outbox, in the current Django transaction.

    Args:
        queue: The queue to which the relay sends the message.
        value: The body. Bytes and strings are sent as they are, and other values go through the codec.
        key: The message key. Messages with the same key stay in order.
        properties: Your own fields of the message. Each value is a string, a bool, an int or a float.
        codec: The encoding of `value`. Default: JSON.
        using: The alias of the database. Default: the default database.

    Raises:
        TypeError: The codec cannot encode the value.
        OMSMessageFormatException: A property is invalid (`ErrorKind.BAD_MESSAGE`).
    """
    OutboxMessage.objects.using(using).create(
        id=uuid.uuid4().hex,
        queue=queue,
        key=key,
        properties=dict(KeyValue(properties or {})),
        body=encode(codec, value),
    )


def enqueue[R](step: Step[R], *, using: str | None = None) -> JobHandle[R]:
    """Add a job to the outbox, in the current Django transaction.

    Args:
        step: The call of a task, as in `task.step(…)`, or a chain or a group.
        using: The alias of the database. Default: the default database.

    Returns:
        The job's handle. It has the id at once, but the job is `unknown` until the relay has sent it.

    Raises:
        OMSRuntimeException: The task is unique or debounced (`ErrorKind.BAD_ARGUMENT`).
    """
    body, properties, handle = orders.written(step)
    send(orders.ORDERS, body, properties=properties, using=using)
    return handle


def is_new(message: Message, handler: str = "", *, using: str | None = None) -> bool:
    """Record a message as handled in the current transaction of `using`; return False if it already was.

    If several listeners get the same message, give each its own `handler` name.
    """
    handled = HandledMessage.objects.using(using)
    _, created = handled.get_or_create(message_id=message.message_id, handler=handler)
    return bool(created)


class DjangoOutbox:
    """The outbox table of a Django project, to give to `App.relay`.

    Args:
        using: The alias of the database. Default: the default database.
    """

    def __init__(self, using: str | None = None) -> None:
        self._using = using

    async def pending(self, limit: int) -> list[OutboxRow]:
        """See `Outbox`."""
        rows = await self._do(lambda: list(OutboxMessage.objects.using(self._using).order_by("number")[:limit]))
        return [OutboxRow(row.id, row.queue, bytes(row.body), row.key, row.properties) for row in rows]

    async def delete(self, ids: Sequence[str]) -> None:
        """See `Outbox`."""
        await self._do(lambda: OutboxMessage.objects.using(self._using).filter(id__in=ids).delete())

    @staticmethod
    async def _do(work: Callable[[], Any]) -> Any:
        def blocking() -> Any:
            close_old_connections()
            try:
                return work()
            finally:
                close_old_connections()

        return await asyncio.to_thread(blocking)
