"""Republishing of messages to their queue, for a delayed retry or to set an attempt count that a requeue cannot.

exchange and queue oms-delay-for-1600
                                   holds the retries of all queues that are delayed by 1401 to 1600 ms
exchange oms-delay-return          routes a copy to the native queue that a header names, so it keeps its routing key
exchange oms-delay-nowhere, queue oms-delay-discard
                                   discard the retries of deleted queues
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.codec import BACK_TO, ROUTING_KEY, copy_of
from openmessaging.drivers.rabbitmq.connection import Link
from openmessaging.drivers.rabbitmq.sender import Publication, Sender
from openmessaging.drivers.rabbitmq.settings import LONGEST_MS, QUORUM
from openmessaging.drivers.rabbitmq.topology import DELAY, Layout
from openmessaging.drivers.rabbitmq.wire import MAX_SHORT_BYTES, Message
from openmessaging.model.errors import OMSRuntimeException

_RETURN = f"{DELAY}return"
_NOWHERE = f"{DELAY}nowhere"
_DISCARD = f"{DELAY}discard"
_STEPS = (10, 11, 12, 14, 16, 18, 20, 22, 25, 28, 32, 36, 40, 45, 50, 56, 63, 71, 80, 90, 100)


class Copy(NamedTuple):
    """A message to republish to a native queue, with `attempts` deliveries already counted."""

    message: Message
    queue: str
    attempts: int


def delay_ms(seconds: float) -> int:
    """A delay in ms, rounded up and limited to RabbitMQ's range."""
    return min(max(int(seconds * 1000 + 0.999), 1), LONGEST_MS)


def delay_bucket(milliseconds: int) -> int:
    """The upper bound in ms of the delay queue for a delay. There are twenty queues per power of ten. A message waits
    for those ahead of it, so it is late by at most an eighth of its delay."""
    unit = int(10 ** max(len(str(milliseconds)) - 2, 0))
    return min(next(step * unit for step in _STEPS if step * unit >= milliseconds), LONGEST_MS)


class Copier:
    """Puts copies of messages at the end of native queues."""

    def __init__(self, link: Link, sender: Sender) -> None:
        self._link = link
        self._sender = sender
        self.alarm = sender.alarm

    def is_faithful(self, message: Message) -> bool:
        """Whether a copy can keep all of a message's properties. RabbitMQ refuses one with the `user_id` of another
        account."""
        return message.properties.user_id in (None, "", self._link.user)

    async def copy(
        self, layout: Layout, copies: Sequence[Copy], delay: float, *, for_consumer: bool = False
    ) -> list[OMSRuntimeException | None]:
        """Store copies that arrive after `delay` seconds, and return the error of each, or None.

        Raises `Code.FORBIDDEN` if the account may not declare the exchanges that they need. For
        `for_consumer`, see `Sender.publish`.
        """
        if for_consumer and self.alarm.is_on:
            return [self.alarm.blocked()] * len(copies)

        keys = [_routing_key(layout, copy.message) for copy in copies]
        exchange, changes = "", dict[str, Any]()
        if delay > 0 and copies:
            changes["expiration"] = str(delay_ms(delay))
            exchange = await self._declare({copy.queue for copy in copies}, delay_bucket(delay_ms(delay)))
        elif any(key is not None for key in keys):
            exchange = await self._declare({copy.queue for copy in copies}, None)
        publications = []
        for (message, queue, attempts), key in zip(copies, keys, strict=True):
            headers = layout.route(message.exchange, message.routing_key) or {}
            if exchange:
                headers[BACK_TO] = queue
            own: dict[str, Any] = {} if self.is_faithful(message) else {"user_id": None}
            if not message.properties.message_id:  # so that its later deliveries have one id
                own["message_id"] = secrets.token_hex(16)
            properties = copy_of(message, attempts, headers, **changes, **own)
            publications.append(Publication(exchange, queue if key is None else key, properties, message.body))
        return await self._sender.publish(publications, for_consumer=for_consumer)

    async def _declare(self, queues: Collection[str], longest_ms: int | None) -> str:
        """Declare and return the exchange that leads to these native queues, at once or through a delay queue.

        The delay queue never expires: without consumers it counts as unused, and RabbitMQ would delete the waiting
        messages. Messages for a deleted queue are discarded, or RabbitMQ would retry forever and block those behind.
        """
        native = _RETURN if longest_ms is None else f"{DELAY}for-{longest_ms}"
        arguments = {
            **QUORUM,
            "x-message-ttl": longest_ms,
            "x-dead-letter-exchange": _RETURN,
            "x-dead-letter-strategy": "at-least-once",
            "x-overflow": "reject-publish",
        }

        async def make(channel: Channel) -> None:
            await _declare_nowhere(channel)
            nowhere: dict[str, Any] = {"alternate-exchange": _NOWHERE}
            await channel.exchange_declare(_RETURN, exchange_type="headers", durable=True, arguments=nowhere)
            for queue in sorted(queues):
                await channel.queue_bind(queue, _RETURN, arguments={"x-match": "all", BACK_TO: queue})
            if longest_ms is not None:
                await channel.exchange_declare(native, exchange_type="fanout", durable=True, auto_delete=True)
                await channel.queue_declare(native, durable=True, arguments=arguments)
                await channel.queue_bind(native, native)

        await self._link.call(f"exchange {native}", make)
        return native


async def _declare_nowhere(channel: Channel) -> None:
    """Declare the exchange that discards messages, by way of a queue in which they expire at once."""
    await channel.exchange_declare(_NOWHERE, exchange_type="fanout", durable=True)
    await channel.queue_declare(_DISCARD, durable=True, arguments={**QUORUM, "x-message-ttl": 0})
    await channel.queue_bind(_DISCARD, _NOWHERE)

    # Releases up to 0.4.0 bind a queue of length 0, which refuses messages under the policy `overflow: reject-publish`.
    await channel.queue_unbind(_NOWHERE, _NOWHERE)


def _routing_key(layout: Layout, message: Message) -> str | None:
    """The routing key that a copy must keep; None for a plain message."""
    fields: dict[str, Any] = layout.route(message.exchange, message.routing_key) or message.properties.headers or {}
    key = fields.get(ROUTING_KEY)
    return key if isinstance(key, str) and len(key.encode()) <= MAX_SHORT_BYTES else None
