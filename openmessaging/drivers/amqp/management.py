"""Artemis' management API over AMQP: a request to `activemq.management` names a resource and an operation, and the
reply arrives at a temporary address."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Any

from proton import Delivery, Message

from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.failures import translate_error
from openmessaging.drivers.amqp.links import LinkEnded, Receiver, SendingLink
from openmessaging.drivers.amqp.wire import Wire
from openmessaging.model.errors import Code, error

ADDRESS = "activemq.management"
REPLY_TIMEOUT = 10.0
"""The reply timeout in seconds."""
_CREDIT = 100


class Refused(Exception):
    """A management operation failed. The text is Artemis' own, with its code (`AMQ229019: …`)."""


class Management:
    """A management client on one connection."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._wire: Wire | None = None
        self._sender: SendingLink
        self._receiver: Receiver
        self._answers: dict[str, asyncio.Future[Message]] = {}
        self._number = 0
        self._opening = asyncio.Lock()

    async def call(self, resource: str, operation: str, *arguments: Any) -> Any:
        """Invoke an operation, retrying if the connection is lost. The retry is refused if the first try took effect.

        Raises Refused; `Code.FORBIDDEN` without permission, `Code.SERVICE_NOT_AVAILABLE` if the broker is unreachable.
        """
        properties = {"_AMQ_ResourceName": resource, "_AMQ_OperationName": operation}
        what = f"{operation} {resource}"
        for last in (False, False, True):
            try:
                await self._open()
                answer = await self._answer(properties, json.dumps(arguments))
            except (OSError, TimeoutError) as failure:
                if last or not isinstance(failure, LinkEnded) or failure.condition:
                    raise translate_error(failure, what) from failure
            else:
                found = json.loads(answer.body) if answer.body else [None]
                if not (answer.properties or {}).get("_AMQ_OperationSucceeded"):
                    raise Refused(str(found[0]))
                return found[0]
        raise AssertionError

    async def _answer(self, properties: dict[str, Any], body: str) -> Message:
        self._number += 1
        number = str(self._number)
        message = Message(body, properties=properties, reply_to=self._receiver.address, correlation_id=number)
        future: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._answers[number] = future
        try:
            async with asyncio.timeout(REPLY_TIMEOUT):
                state, condition = await self._sender.send(message.encode())
                if state != Delivery.ACCEPTED:
                    text = condition.description if condition else "not accepted"
                    step = "Let the account `manage`, or create queues with Artemis' own tools"
                    raise error(Code.FORBIDDEN, f"Artemis refused the management request: {text}", next_step=step)
                return await future
        finally:
            self._answers.pop(number, None)

    async def _open(self) -> None:
        async with self._opening:
            wire = await self._link.wire()
            if wire is self._wire and self._sender.close_reason is None and self._receiver.close_reason is None:
                return
            self._receiver = await wire.receiver(None, self._take)
            self._receiver.grant(_CREDIT)
            self._sender = await wire.sender(ADDRESS)
            self._wire = wire
            wire.lost.add_done_callback(self._lost)

    def _take(self, delivery: Delivery, data: bytes) -> None:
        message = Message()
        message.decode(data)
        self._receiver.accept(delivery)
        self._receiver.grant(1)
        future = self._answers.get(str(message.correlation_id))
        if future is not None and not future.done():
            future.set_result(message)

    def _lost(self, close_reason: asyncio.Future[LinkEnded]) -> None:
        for future in self._answers.values():
            if not future.done():
                with suppress(asyncio.CancelledError):
                    future.set_exception(close_reason.result())
