"""The Artemis addresses and queues behind a queue. A "native queue" is a queue in Artemis.

address orders                        receives the messages (multicast)
queue   orders::orders                the main queue, claimed by the first group that starts at `earliest`
queue   orders::orders__group-audit   one for each additional group
queue   orders__earliest              holds no messages: its field `user` names the group that claimed the main queue
address orders__p0, orders__p1        the same for each partition, where there are several
address sales__-                      a namespace that was created

The field `user` of a group's queue holds the group's settings, as JSON.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.drivers.amqp.management import Management, Refused
from openmessaging.drivers.naming import Naming
from openmessaging.drivers.queues import no_namespace
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, error
from openmessaging.model.formats.stored import BROKER_SETTINGS
from openmessaging.model.spi import GroupConfig

NAMES = Naming(".", forbidden=r"[*#]|:(?=:)")
GROUP = "__group-"
MAX_PARTITIONS = 256
BROADCAST_MS = 60_000
"""How long the queue of a broadcast consumer outlives its connection."""
_EARLIEST = "__earliest"
_MARKER = "__-"
_SERVER = "broker"
_EXISTS = ("AMQ229019", "AMQ229204")
_MISSING = ("AMQ229017", "AMQ229203")
_PAGE_SIZE = 1_000_000
_NOT_QUEUES = re.compile(r"activemq\.|\$sys\.|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z")
"""Artemis' internal and temporary addresses."""
_SETTINGS = {
    "maxDeliveryAttempts": -1,  # the driver enforces the limit
    "autoCreateAddresses": False,  # sending to a deleted queue must fail
    "autoCreateQueues": False,
    "expiryAddress": "",
}


class Owner(msgspec.Struct):
    """The group that owns a native queue."""

    group: str
    config: GroupConfig = GroupConfig()


class NativeQueue(msgspec.Struct):
    """A queue in Artemis, as it lists it."""

    name: str
    address: str
    owner: Owner | None
    messages: int
    delivering: int
    scheduled: int

    @property
    def path(self) -> str:
        """The fully qualified queue name (FQQN), which addresses this queue alone."""
        return f"{self.address}::{self.name}"


class Topology:
    """Addresses and queues."""

    def __init__(self, management: Management) -> None:
        self._management = management
        self._theirs: dict[str, str] = {}
        """The addresses that other programs created under names which this driver would escape, by the queue's full
        name."""

    def addresses_of(self, name: str, partitions: int) -> list[str]:
        """The addresses of a queue, one per partition."""
        return [self.address(name, partitions, number) for number in range(partitions)]

    def address(self, name: str, partitions: int, partition: int) -> str:
        """The address of one partition."""
        return NAMES.native(name, partition) if partitions > 1 else self._theirs.get(name) or NAMES.native(name)

    async def count(self, name: str) -> int | None:
        """The partition count of a queue (full name), or None if it does not exist. An address is not enough: without a
        queue it drops its messages."""
        native = NAMES.native(name)
        names = await self._management.call(_SERVER, "getQueueNames")
        if native in names:
            return 1
        if NAMES.native(name, 0) in names:
            return _queues(names)[name]
        addresses = await self._addresses()  # created by another client, or being created
        found = next((each for each in NAMES.spellings(name) if each in addresses), None)
        if found is None:
            return None
        if found != native:
            self._theirs[name] = found
        await self._declare(found, found, None)
        return 1

    async def queues(self, namespace: str) -> list[str]:
        """Full names of the queues of a namespace, sorted. Raises `Code.NAMESPACE_NOT_FOUND`."""
        addresses = await self._addresses()
        if namespace not in _namespaces(addresses):
            raise no_namespace(namespace)
        return sorted(name for name in _queues(addresses) if split_name(name)[0] == namespace)

    async def namespaces(self) -> set[str]:
        """The namespaces that were created or contain a queue."""
        return _namespaces(await self._addresses())

    async def _addresses(self) -> list[str]:
        return list(await self._management.call(_SERVER, "getAddressNames"))

    async def create_namespace(self, name: str) -> None:
        """Create the marker address of a namespace."""
        await self._make(_SERVER, "createAddress", NAMES.group(name) + _MARKER, "MULTICAST")

    async def delete_namespace(self, name: str) -> None:
        """Delete the marker address of a namespace."""
        await self._drop("deleteAddress", NAMES.group(name) + _MARKER, True)

    # ---- queues ----------------------------------------------------------------------------------------------------

    async def create(self, name: str, partitions: int) -> bool:
        """Create the missing parts of a queue; returns whether this call created it."""
        made = False
        for address in reversed(
            self.addresses_of(name, partitions)
        ):  # partition 0 last: it marks the queue as complete
            await self._management.call(_SERVER, "addAddressSettings", address, json.dumps(_SETTINGS))
            made |= await self._make(_SERVER, "createAddress", address, "MULTICAST")
            await self._declare(address, address, None)
        return made

    async def delete(self, name: str, partitions: int) -> None:
        """Delete a queue with its groups."""
        for address in self.addresses_of(name, partitions):
            for native in await self._listed("address", address):
                await self._drop("destroyQueue", native.name, True, False)
            await self._drop("deleteAddress", address, True)
        await self._drop("destroyQueue", _claim_of(name), True, True)
        self._theirs.pop(name, None)

    async def purge(self, name: str, partitions: int) -> int:
        """Drop the ready messages of all groups and return their number."""
        dropped = 0
        for address in self.addresses_of(name, partitions):
            counts = [
                int(await self._management.call(f"queue.{native.name}", "removeAllMessages"))
                for native in await self._listed("address", address)
            ]
            dropped += max(counts, default=0)
        return dropped

    async def _declare(self, address: str, native: str, owner: Owner | None, **settings: Any) -> bool:
        """Create a native queue; False if it exists."""
        wanted = {
            "name": native,
            "address": address,
            "routing-type": "MULTICAST",
            "durable": True,
            "auto-delete": False,
            "group-buckets": _buckets(owner),
            **settings,
        }
        if owner is not None:
            wanted["user"] = msgspec.json.encode(owner).decode()
        return await self._make(_SERVER, "createQueue", json.dumps(wanted))

    async def _make(self, *call: Any) -> bool:
        try:
            await self._management.call(*call)
        except Refused as refusal:
            if not str(refusal).startswith(_EXISTS):
                raise error(Code.SERVER_ERROR, f"{call[1]}: {refusal}", next_step="Check Artemis' log") from refusal
            return False
        return True

    async def _drop(self, operation: str, native: str, *how: bool) -> None:
        try:
            await self._management.call(_SERVER, operation, native, *how)
        except Refused as refusal:
            if not str(refusal).startswith(_MISSING):
                reason = f"{operation} {native}: {refusal}"
                raise error(Code.SERVER_ERROR, reason, next_step="Check Artemis' log") from refusal

    async def _listed(self, field: str, value: str) -> list[NativeQueue]:
        """List the native queues whose `field` equals `value`."""
        wanted = json.dumps({"field": field, "operation": "EQUALS", "value": value})
        found = json.loads(await self._management.call(_SERVER, "listQueues", wanted, 1, _PAGE_SIZE))
        return [_native_of(each) for each in found["data"]]

    # ---- groups ----------------------------------------------------------------------------------------------------

    async def join(self, name: str, partitions: int, owner: Owner, update: bool) -> list[NativeQueue]:
        """Return a group's native queues, one per partition, creating them if needed. `update` replaces its
        settings."""
        found = (await self.groups(name, partitions)).get(owner.group)
        if found and not update:
            return found
        if not found and (owner.config.start != "earliest" or not await self._claim(name, owner)):
            for address in self.addresses_of(name, partitions):
                await self._declare(address, _own(address, owner.group), owner)
        return await self._store_settings(name, partitions, owner)

    async def _claim(self, name: str, owner: Owner) -> bool:
        """Claim the main queue for a group, unless another group has: only one can create the marker queue."""
        claim = _claim_of(name)
        if await self._declare(claim, claim, owner, **{"auto-create-address": True}):  # whatever the broker's default
            return True
        holder = (await self._listed("name", claim))[0].owner
        return holder is not None and holder.group == owner.group  # another consumer of this group was first

    async def _store_settings(self, name: str, partitions: int, owner: Owner) -> list[NativeQueue]:
        """Store a group's settings, and enable message grouping if it needs per-key order."""
        found = (await self.groups(name, partitions))[owner.group]
        written = msgspec.json.encode(owner).decode()
        for native in found:
            settings: dict[str, Any] = {"name": native.name, "group-buckets": _buckets(owner)}
            if native.name != native.address:
                settings["user"] = written
            await self._management.call(_SERVER, "updateQueue", json.dumps(settings))
            native.owner = owner
        if found[0].name == found[0].address:
            await self._management.call(_SERVER, "updateQueue", json.dumps({"name": _claim_of(name), "user": written}))
        return found

    async def broadcast(self, name: str, partitions: int, group: str) -> list[NativeQueue]:
        """Create the native queues of a broadcast consumer. Artemis deletes them some time after it disconnects."""
        owner = Owner(group)
        for address in self.addresses_of(name, partitions):
            leaving = {"auto-delete": True, "auto-delete-delay": BROADCAST_MS, "auto-delete-message-count": -1}
            await self._declare(address, _own(address, group), owner, **leaving)
        return (await self.groups(name, partitions))[group]

    async def groups(self, name: str, partitions: int) -> dict[str, list[NativeQueue]]:
        """The native queues of all groups, one per partition."""
        claims = await self._listed("name", _claim_of(name))
        found: dict[str, list[NativeQueue]] = {}
        for address in self.addresses_of(name, partitions):
            for native in await self._listed("address", address):
                if native.name == address:
                    native.owner = claims[0].owner if claims else None
                if native.owner is not None:
                    found.setdefault(native.owner.group, []).append(native)
        return found

    async def messages(self, name: str, partitions: int) -> list[NativeQueue]:
        """The main native queues, one per partition."""
        return [(await self._listed("name", address))[0] for address in self.addresses_of(name, partitions)]

    async def drop_group(self, name: str, partitions: int, group: str) -> bool:
        """Delete a group; returns False if it does not exist. Messages left in the main queue stay for the next
        group."""
        found = (await self.groups(name, partitions)).get(group, [])
        for native in found:
            if native.name == native.address:
                await self._drop("destroyQueue", _claim_of(name), True, True)
            else:
                await self._drop("destroyQueue", native.name, True, False)
        return bool(found)


def _claim_of(name: str) -> str:
    return NAMES.native(name) + _EARLIEST


def _own(address: str, group: str) -> str:
    return f"{address}{GROUP}{NAMES.group(group)}"


def _buckets(owner: Owner | None) -> int:
    """-1: messages of a key go to one consumer; 0: to any."""
    return -1 if owner is not None and owner.config.order == "key" else 0


def _native_of(listed: dict[str, str]) -> NativeQueue:
    BROKER_SETTINGS.check_json(listed["user"], f"the queue {listed['name']}")
    owner = None
    with suppress(msgspec.MsgspecError):  # otherwise the Artemis user that created it
        owner = msgspec.json.decode(listed["user"], type=Owner)
    counts = [int(listed[name]) for name in ("messageCount", "deliveringCount", "scheduledCount")]
    return NativeQueue(listed["name"], listed["address"], owner, *counts)


def _queues(addresses: Sequence[str]) -> dict[str, int]:
    """Map addresses to {full queue name: partition count}."""
    found: dict[str, int] = {}
    for address in addresses:
        named = None if _NOT_QUEUES.match(address) else NAMES.full(address)
        if named is not None:
            found[named[0]] = max(found.get(named[0], 0), (named[1] or 0) + 1)
    return found


def _namespaces(addresses: Sequence[str]) -> set[str]:
    kept = [NAMES.full(f"{address}x") for address in addresses if address.endswith(_MARKER)]
    names = [*_queues(addresses), *(each[0] for each in kept if each is not None)]
    return {DEFAULT_NAMESPACE, *(split_name(name)[0] for name in names)}
