"""Resources reused across HTTP requests: packers, subscriptions, requesters and mailboxes."""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from openmessaging.endpoint.spi import Driver
from openmessaging.model.batch import encode_shared
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupConfig, Subscription, SubscriptionSpec
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.aio.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.aio.requesting.requester import Requester
from openmessaging.runtime.packer import Packer
from openmessaging.runtime.requirements import NOTHING
from openmessaging.system.supervisor import detach

_PACKERS = 1000
_LONGEST_CALL = 60.0
"""Seconds that a request to a service may take."""


class ClientPacker(Packer):
    """Packs one client's messages, with its address as the born host."""

    def __init__(self, client: str, driver: Driver) -> None:
        super().__init__(DEFAULT_NAMESPACE, "none")
        self.born_host = client or "localhost"
        self._shared = encode_shared({"bornHost": self.born_host})
        self.capabilities = driver.capabilities


class RequestAccessPoint(AccessPoint):
    """An access point over a request's driver. It opens nothing itself."""

    def __init__(self, driver: Driver, namespace: str) -> None:
        super().__init__("oms:memory:http", None, namespace, NOTHING)
        self._driver = driver

    async def get_driver(self) -> Driver:
        """The request's driver."""
        return self._driver

    def _opened(self) -> Driver:
        return self._driver


class _Cached[T](msgspec.Struct, eq=False):
    value: T
    used: float = 0.0


class ClientCache:
    """Caches client resources per guarded driver, and therefore per identity.

    Args:
        clock: monotonic seconds.
        idle: seconds after which unused entries are evicted.
    """

    def __init__(self, clock: Callable[[], float], idle: float = 60.0) -> None:
        self._clock = clock
        self._idle = idle
        self._ending: set[asyncio.Task[None]] = set()
        self._packers: OrderedDict[str, ClientPacker] = OrderedDict()
        self._subscriptions: dict[tuple[Driver, str, str], _Cached[Subscription]] = {}
        self._requesters: dict[Driver, _Cached[Requester]] = {}
        self._services: dict[tuple[Driver, str, str], _Cached[str]] = {}
        """The address of each service's mailbox."""

    def packer(self, client: str, driver: Driver) -> ClientPacker:
        """Return a client's packer."""
        packer = self._packers.get(client)
        if packer is None:
            packer = self._packers[client] = ClientPacker(client, driver)
            if len(self._packers) > _PACKERS:
                self._packers.popitem(last=False)
        return packer

    async def subscription(self, driver: Driver, queue: str, group: str, config: GroupConfig | None) -> Subscription:
        """Return a subscription to a group of a queue (full name). A missing group is created if `config` is given.

        Raises OMSDestinationException (`Code.DESTINATION_NOT_FOUND`).
        """
        key = (driver, queue, group)
        entry = self._subscriptions.get(key)
        if entry is None:
            if config is None:
                config = (await driver.describe_group(queue, group)).config
            entry = self._subscriptions[key] = _Cached(await driver.subscribe(SubscriptionSpec(queue, group, config)))
        entry.used = self._clock()
        return entry.value

    def forget(self, queue: str, group: str | None = None) -> None:
        """Evict the subscriptions of a deleted queue or group."""
        for key in [key for key in self._subscriptions if key[1] == queue and group in (None, key[2])]:
            del self._subscriptions[key]

    async def requester(self, driver: Driver) -> Requester:
        """Return a client's requester. All its replies arrive in one mailbox."""
        entry = self._requesters.get(driver)
        if entry is None:
            opened = await Requester(driver, DEFAULT_NAMESPACE, "none").open()
            entry = self._requesters.setdefault(driver, _Cached(opened))
            if entry.value is not opened:
                await opened.close()
        entry.used = self._clock()
        return entry.value

    async def serve(self, driver: Driver, queue: str, group: str) -> None:
        """Register or renew a group as a service of its queue.

        Raises OMSDestinationException (`Code.DESTINATION_NOT_FOUND`).
        """
        key = (driver, queue, group)
        entry = self._services.get(key)
        if entry is None:
            await driver.describe_group(queue, group)
            mailbox = await call(mailboxes_of(driver).open_mailbox, lambda _: None, (queue, group))
            entry = self._services[key] = _Cached(mailbox)
        entry.used = self._clock()

    def sweep(self) -> None:
        """Evict idle entries."""
        cutoff = self._clock() - self._idle
        for key in [key for key, entry in self._subscriptions.items() if entry.used < cutoff]:
            del self._subscriptions[key]
        for driver in [each for each, entry in self._requesters.items() if entry.used < cutoff - _LONGEST_CALL]:
            self._end(self._requesters.pop(driver).value.close())
        for key in [key for key, entry in self._services.items() if entry.used < cutoff]:
            self._end(call(mailboxes_of(key[0]).close_mailbox, self._services.pop(key).value))

    def _end(self, ending: Coroutine[Any, Any, None]) -> None:
        async def end() -> None:
            with contextlib.suppress(OMSRuntimeException):  # the store has closed or lost its leadership
                await ending

        task = detach("http-client-cleanup", end())
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)

    async def close(self) -> None:
        """Release all entries."""
        self._idle = float("-inf")
        self._subscriptions.clear()
        self.sweep()
        if self._ending:
            await asyncio.wait(set(self._ending))
