"""Durable callback registrations, kept in a compacted queue so that they are backed up and replicated like messages.

Records are signed with a server key, so permission to send to that queue is not enough to forge one.
"""

from __future__ import annotations

import hmac
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from typing import Literal

import msgspec

from openmessaging.endpoint.spi import Driver
from openmessaging.model.errors import OMSDestinationException
from openmessaging.model.formats.stored import CALLBACKS
from openmessaging.model.message import Message
from openmessaging.runtime.aio.consuming.table import Table
from openmessaging.server.http.clients import RequestAccessPoint
from openmessaging.server.http.problem import logger

NAMESPACE = "oms.system"
QUEUE = f"{NAMESPACE}://callbacks"
SEAL = "seal"


class Registration(msgspec.Struct, frozen=True):
    """The settings of a callback."""

    queue: str
    """Full name."""
    group: str
    url: str
    acknowledged: bool
    """Whether the response settles a message. Otherwise it is acknowledged before posting."""
    form: Literal["fields", "binary", "structured"] = "fields"
    user: str = ""
    """The user whose permissions apply."""
    paused: bool = False

    @property
    def key(self) -> str:
        """The unique key: group and queue. Names contain no slash."""
        return f"{self.group}/{self.queue}"


class CallbackFailure(msgspec.Struct, frozen=True):
    """A failed post, or an error that prevented posting."""

    timestamp: int
    """When it happened, in milliseconds since the epoch."""
    reason: str
    """What went wrong."""


class Registry:
    """The registrations of a store.

    Args:
        driver: the store's driver, without permission checks.
        keys: secrets by id. The first signs; any may verify.
    """

    def __init__(self, driver: Driver, keys: Mapping[str, str]) -> None:
        self._driver = driver
        self._keys = keys

    async def load(self) -> list[Registration]:
        """All registrations."""
        try:
            table = await RequestAccessPoint(self._driver, NAMESPACE).table(QUEUE).follow()
        except OMSDestinationException:
            return []
        return [each for message in (await table.messages()).values() if (each := self._verified(message)) is not None]

    async def put(self, registration: Registration) -> None:
        """Durably add or replace a group's registration."""
        body = msgspec.json.encode(registration)
        async with self._writing() as table:
            await table.put(registration.key, body, properties={SEAL: _seal(next(iter(self._keys.values())), body)})

    async def remove(self, key: str) -> None:
        """Durably remove a registration."""
        async with self._writing() as table:
            await table.delete(key)

    @asynccontextmanager
    async def _writing(self) -> AsyncIterator[Table]:
        with suppress(OMSDestinationException):
            await self._driver.create_namespace(NAMESPACE)
        async with RequestAccessPoint(self._driver, NAMESPACE) as access_point:
            yield access_point.table(QUEUE)

    def _verified(self, message: Message) -> Registration | None:
        seal = str(message.properties.get(SEAL, ""))
        if not any(hmac.compare_digest(seal, _seal(secret, message.data)) for secret in self._keys.values()):
            logger.warning("the callback %s is dropped: no key of [callbacks] signed it", message.key)
            return None

        CALLBACKS.check_message(message.record, QUEUE)
        return msgspec.json.decode(message.data, type=Registration)


def _seal(secret: str, data: bytes) -> str:
    return hmac.new(secret.encode(), b"registration\n" + data, sha256).hexdigest()
