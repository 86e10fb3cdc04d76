"""Mailboxes emulated with queues, for drivers that have none.

Each mailbox is a queue that its owner reads without a group and deletes on close. A service's mailbox has its queue and
group in its name, which is how services are discovered. A killed process leaves its mailbox behind, and counts as a
running service or waiting requester until that queue is deleted.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.driver.rpc import RpcMessage, ServiceInfo, no_responders
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Done, OutgoingBatch
from openmessaging.runtime.aio.primitives import IDLE_WAIT, Driver, Lock, SupervisedTask, Task, sleep
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.packer import Packer

OF_REQUESTER = "rpc.mailbox."
OF_SERVICE = ".rpc-service."
_KIND, _SEQUENCE, _SOURCE, _GROUP, _EMPTY = "rpc.kind", "rpc.sequence", "rpc.source", "rpc.group", "rpc.empty"
SETTINGS = {"retention_age": 120.0}
"""The settings of a mailbox's queue."""
RIGHTS = "Request and reply creates such a queue for each process: grant the rights on all names with this prefix"
_MIN_CACHE = 1.0
"""Minimum seconds that a list of mailboxes is cached."""
_CACHE_FACTOR = 20.0
"""The list is also cached for this multiple of the time it took to fetch, to limit the load on the system."""
_PAUSE = 0.5
"""Seconds until the next try to read a mailbox."""


class _Listed(NamedTuple):
    """Cached queue names, with the time they were requested and the time they expire."""

    began: float
    until: float
    names: Collection[str]


_NEVER = _Listed(-1.0, -1.0, ())


class _Cursor:
    """The next offset to read from a mailbox. It outlives a failure of the reader, so that nothing is taken twice."""

    offset = 0


class QueueMailboxes:
    """The mailbox methods of the driver interface, built on its other methods."""

    deliver_direct = None

    def __init__(self, driver: Driver, pause: float = _PAUSE) -> None:
        self._pause = pause
        self._driver = driver
        self._packer = Packer(DEFAULT_NAMESPACE, "none")
        self._open: set[str] = set()
        self._readers: dict[str, Task] = {}
        self._listed: dict[str, _Listed] = {}
        self._listing = Lock()

    async def open_mailbox(
        self, take: Callable[[RpcMessage], object], serves: tuple[str, str] | None = None, _: object = None
    ) -> str:
        """Create a mailbox queue and start reading it. Raises OMSUnsupportException if it could not be read."""
        if Capability.BROWSE not in self._driver.capabilities and not self._driver.traits.browses_kept_queues:
            raise unsupported("request and reply", next_step="Send the answer to a queue of the caller instead")

        address = address_of(secrets.token_hex(8), serves)
        try:
            await self._driver.create_queue(address, 1, dict(SETTINGS))
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN:
                raise
            raise error(failure.code, failure.reason, next_step=f"{failure.next_step}. {RIGHTS}") from failure
        self._open.add(address)
        self._readers[address] = SupervisedTask("mailbox-reader", partial(self._read, address, take, _Cursor()))
        return address

    async def close_mailbox(self, address: str) -> None:
        """Delete the queue, or log that it stays."""
        self._open.discard(address)
        reader = self._readers.pop(address, None)
        if reader is not None:
            reader.cancel()
            try:
                await self._driver.delete_queue(address)
            except OMSDestinationException:
                logger.debug("the mailbox %s was deleted by another client", address)
            except OMSRuntimeException as failure:
                logger.warning("the mailbox %s is left behind, and should be deleted: %s", address, failure)

    async def post(self, address: str, rpc_message: RpcMessage) -> bool:
        """Send an RPC message; return whether the mailbox exists."""
        if not await self.has_mailbox(address):
            return False
        batch, _ = self._packer.pack(address, 0, (to_record(rpc_message),))
        await self._driver.send((batch,))
        return True

    async def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request. Raises `Code.SERVICE_NOT_AVAILABLE` when nobody serves its queue."""
        if not await self.services(batch.destination):
            raise no_responders(batch.destination)
        self._driver.submit(batch, done)

    async def has_mailbox(self, address: str, _seen_ms: int = 0) -> bool:
        """Whether the mailbox exists; True if the system cannot tell right now."""
        try:
            return bool(await self._search(split_name(address)[0], lambda names: address in names))
        except OMSRuntimeException:
            return True

    async def services(self, queue: str | None = None) -> list[ServiceInfo]:
        """List the services that have a mailbox."""
        found: list[ServiceInfo] = []
        for namespace in await self._driver.list_namespaces() if queue is None else (split_name(queue)[0],):
            found += await self._search(namespace, partial(_services, queue))
        return found

    async def _search[T](self, namespace: str, find: Callable[[Collection[str]], T]) -> T:
        """Search the cached queue names, refreshing on a miss or after expiry. Concurrent callers share one refresh."""
        now = monotonic()
        listed = self._listed.get(namespace, _NEVER)
        found = find(listed.names)
        if not found or now > listed.until:
            async with self._listing:
                listed = self._listed.get(namespace, _NEVER)
                if listed.began < now:
                    listed = self._listed[namespace] = await self._list(namespace)
            found = find(listed.names)
        return found

    async def _list(self, namespace: str) -> _Listed:
        began = monotonic()
        try:
            names = await self._driver.list_queues(namespace)
        except OMSRuntimeException as failure:
            if failure.code != Code.NAMESPACE_NOT_FOUND:
                raise
            names = []
        took = monotonic() - began
        return _Listed(began, began + max(_MIN_CACHE, _CACHE_FACTOR * took), dict.fromkeys(names))

    async def _read(self, address: str, take: Callable[[RpcMessage], object], cursor: _Cursor) -> None:
        while address in self._open:
            try:
                deliveries = await self._driver.read(address, 0, cursor.offset, 500, min(IDLE_WAIT, 30.0))
            except OMSRuntimeException as failure:
                if address not in self._open:
                    return

                logger.warning("reading the mailbox %s failed, trying again: %s", address, failure)
                await sleep(self._pause)
                if failure.code == Code.DESTINATION_NOT_FOUND:
                    await self._restore(address, cursor)
                continue

            for delivery in deliveries:
                cursor.offset = delivery.base_offset + delivery.last
                for record in DeliveryOrigin(delivery).members:
                    rpc_message = from_record(record)
                    if rpc_message is not None:
                        take(rpc_message)

    async def _restore(self, address: str, cursor: _Cursor) -> None:
        """Create a mailbox again that somebody has deleted. Without it, a service cannot be found."""
        # A new queue may not be visible on every node yet, or the system may be restarting.
        if await self.has_mailbox(address) or address not in self._open:
            return

        cursor.offset = 0
        with suppress(OMSRuntimeException):  # The next read fails too, and reports it.
            await self._driver.create_queue(address, 1, dict(SETTINGS))


def address_of(number: str, serves: tuple[str, str] | None = None) -> str:
    """The full name of a requester's mailbox, or of that of a service with this queue and group."""
    if serves is None:
        return f"{DEFAULT_NAMESPACE}://{OF_REQUESTER}{number}"
    return f"{serves[0]}.{serves[1]}{OF_SERVICE}{len(serves[0])}.{number}"


def _services(queue: str | None, names: Collection[str]) -> list[ServiceInfo]:
    """Parse services from the names of their mailbox queues."""
    found: list[ServiceInfo] = []
    for name in names:
        served, _, rest = name.rpartition(OF_SERVICE)
        size = rest.partition(".")[0]
        if served and size.isdecimal() and queue in (None, served[: int(size)]):
            found.append(ServiceInfo(served[: int(size)], served[int(size) + 1 :], name))
    return found


def mailboxes_of(driver: Driver) -> Any:
    """The mailbox part of the SPI: the driver's own, or the emulation."""
    return driver if Capability.MAILBOX in driver.capabilities else QueueMailboxes(driver)


def to_record(rpc_message: RpcMessage) -> Record:
    """Encode an RPC message as a record."""
    record = rpc_message.record or Record(b"")
    properties = {
        **(record.properties or {}),
        _KIND: int(rpc_message.kind),
        _SEQUENCE: rpc_message.sequence,
        _SOURCE: rpc_message.source,
        _GROUP: rpc_message.group,
    }
    if rpc_message.record is None:
        properties[_EMPTY] = True
    headers = {**(record.headers or {}), "correlationId": rpc_message.correlation_id}
    return Record(record.data, record.message_key, properties, headers)


def from_record(record: Record) -> RpcMessage | None:
    """Decode an RPC message; None if the record is something else."""
    properties, headers = record.properties or {}, record.headers or {}
    kind, call_id = properties.pop(_KIND, None), headers.pop("correlationId", None)
    if kind is None or call_id is None:
        return None
    sequence, source, group = properties.pop(_SEQUENCE, 0), properties.pop(_SOURCE, ""), properties.pop(_GROUP, "")
    inner = Record(record.data, record.message_key, properties or None, headers or None)
    return RpcMessage(kind, call_id, sequence, source, group, None if properties.pop(_EMPTY, False) else inner)
