"""Durable callback registrations, kept in a compacted queue so that they are backed up and replicated like messages.

Records are signed with a server key, so permission to send to that queue is not enough to forge one.
"""

from __future__ import annotations

import contextlib
import hmac
from collections.abc import Mapping
from hashlib import sha256
from typing import Literal

import msgspec

from openmessaging.model.batch import HOLE
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.runtime.lease import read
from openmessaging.runtime.packer import Packer
from openmessaging.server.http.problem import logger
from openmessaging.serving.spi import Driver

NAMESPACE = "oms.system"
QUEUE = f"{NAMESPACE}://callbacks"
SEAL = "seal"
_READ = 500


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


class Failure(msgspec.Struct, frozen=True):
    """A failed post, or an error that prevented posting."""

    timestamp: int
    """Ms since the epoch."""
    reason: str


class Registry:
    """The registrations of a store.

    Args:
        driver: the store's driver, without permission checks.
        keys: secrets by id. The first signs; any may verify.
    """

    def __init__(self, driver: Driver, keys: Mapping[str, str]) -> None:
        self._driver = driver
        self._keys = keys
        self._packer = Packer("default", "none")
        self._packer.capabilities = driver.capabilities

    async def load(self) -> list[Registration]:
        """All registrations."""
        found: dict[str, Record] = {}
        try:
            ((first, end), *_) = (await self._driver.describe_queue(QUEUE)).offsets
        except OMSRuntimeException as failure:
            if failure.code in (Code.DESTINATION_NOT_FOUND, Code.NAMESPACE_NOT_FOUND):
                return []
            raise
        while first < end:
            deliveries = await self._driver.read(QUEUE, 0, first, _READ)
            if not deliveries:
                break
            for delivery in deliveries:
                for record in read(delivery)[2][delivery.first : delivery.last]:
                    if record is not HOLE and record.message_key is not None:
                        found[record.message_key] = record
                first = delivery.base_offset + delivery.last
        return [each for record in found.values() if record.data and (each := self._verified(record)) is not None]

    async def put(self, registration: Registration) -> None:
        """Durably add or replace a group's registration."""
        body = msgspec.json.encode(registration)
        await self._write(registration.key, body, {SEAL: _seal(next(iter(self._keys.values())), body)})

    async def remove(self, key: str) -> None:
        """Durably remove a registration."""
        await self._write(key, b"", None)

    async def _write(self, key: str, body: bytes, properties: dict[str, str] | None) -> None:
        with contextlib.suppress(OMSRuntimeException):
            await self._driver.create_namespace(NAMESPACE)
        with contextlib.suppress(OMSRuntimeException):
            await self._driver.create_queue(QUEUE, 1, {"compact": True})
        batch, _ = self._packer.pack(QUEUE, 0, (Record(body, key, properties),), True)
        await self._driver.send((batch,))

    def _verified(self, record: Record) -> Registration | None:
        seal = str((record.properties or {}).get(SEAL, ""))
        if not any(hmac.compare_digest(seal, _seal(secret, record.data)) for secret in self._keys.values()):
            logger.warning("the callback %s is dropped: no key of [callbacks] signed it", record.message_key)
            return None
        return msgspec.json.decode(record.data, type=Registration)


def _seal(secret: str, data: bytes) -> str:
    return hmac.new(secret.encode(), b"registration\n" + data, sha256).hexdigest()
