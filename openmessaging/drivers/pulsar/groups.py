"""Consumer groups as subscriptions; a group's settings are a property of its subscription."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from openmessaging.drivers.pulsar.link import Link
from openmessaging.drivers.pulsar.records import offset_at, position_of
from openmessaging.drivers.pulsar.topics import NAMING, Topics
from openmessaging.model import dead_letter
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import GroupConfig, GroupInfo, SubscriptionSpec

_CONFIG, _NAME = "oms-config", "oms-group"
_LAST = (1 << 63) - 1
_MADE_WITHIN, _PAUSE = 2.0, 0.05
"""How long to wait for another client to finish creating a group, and the polling interval, in seconds."""
_EARLIEST, _LATEST = {"ledgerId": -1, "entryId": -1}, {"ledgerId": _LAST, "entryId": _LAST}


class Groups:
    """The subscriptions of all topics."""

    def __init__(self, link: Link, topics: Topics) -> None:
        self._link = link
        self._topics = topics

    def path(self, queue: str, group: str, partition: int | None = None) -> str:
        """The admin API path of a group, on the whole queue or on one partition."""
        return f"{self._topics.admin(queue, partition)}/subscription/{quote(NAMING.group(group))}"

    async def join(self, spec: SubscriptionSpec) -> GroupConfig:
        """Create the group if needed and return its effective settings. Raises 1418."""
        config = msgspec.structs.replace(spec.config, broadcast=spec.broadcast)
        found = await self._settings(spec.destination, spec.group)
        if found is None:
            return await self._create(spec, config)
        if not spec.update:
            return found
        if found.order != config.order:
            step = "Delete the group first"
            raise error(1418, f"the order of {spec.group} cannot be changed", next_step=step, field="order")
        await self._keep(spec, config)
        return config

    async def _keep(self, spec: SubscriptionSpec, config: GroupConfig) -> None:
        kept = {_NAME: spec.group, _CONFIG: msgspec.json.encode(config).decode()}
        await self._link.admin("PUT", f"{self.path(spec.destination, spec.group)}/properties", kept)

    async def _settings(self, queue: str, group: str) -> GroupConfig | None:
        """A group's settings, or None if it does not exist or its creation never finished."""
        deadline = time.monotonic() + _MADE_WITHIN
        while time.monotonic() < deadline:
            try:
                kept = await self._link.admin("GET", f"{self.path(queue, group)}/properties") or {}
            except OMSRuntimeException as missing:
                if missing.code != Code.DESTINATION_NOT_FOUND:
                    raise
                return None
            if _CONFIG in kept or _NAME not in kept:
                return config_of(kept)
            await asyncio.sleep(_PAUSE)
        return None

    async def _create(self, spec: SubscriptionSpec, config: GroupConfig) -> GroupConfig:
        """Create a group, storing its settings last to mark it complete. Pulsar creates a subscription at the end of
        the topic and then moves it, so a crash in between would skip the backlog."""
        start = config.start
        place = _LATEST if start == "latest" else _EARLIEST
        body = {**place, "partitionIndex": -1, "properties": {_NAME: spec.group}}
        try:
            await self._link.admin("PUT", self.path(spec.destination, spec.group), body)
            placed = start in ("earliest", "latest")
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            found = await self._settings(spec.destination, spec.group)
            if found is not None:  # created concurrently
                return found
            placed = False
        if not placed:
            await self.seek(spec.destination, spec.group, start)
        await self._keep(spec, config)
        return config

    async def seek(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group. Raises 1404, 1418 for an invalid position."""
        if isinstance(to, str):
            verb, _, number = to.partition(":")
            path = self.path(queue, group)
            if to == "earliest":
                await self._link.admin("POST", f"{path}/resetcursor/0")
            elif to == "latest":
                await self._link.admin("POST", f"{path}/skip_all")
            elif verb == "ts" and number.isdecimal():
                await self._link.admin("POST", f"{path}/resetcursor/{number}")
            elif verb == "offset" and number.isdecimal():
                await self.seek(queue, group, [int(number)] * await self._topics.partitions(queue))
            else:
                step = "Give earliest, latest, ts:MS, or offset:N"
                raise error(1418, f"{to!r} is not a valid position", next_step=step, field="start")
            return
        for partition, offset in enumerate(to):
            if offset is not None:
                ledger, entry, place = position_of(offset)
                body = {"ledgerId": ledger, "entryId": entry, "partitionIndex": partition, "batchIndex": place}
                await self._link.admin("POST", f"{self.path(queue, group, partition)}/resetcursor", body)

    async def delete(self, queue: str, group: str) -> None:
        """Raises 1404 when missing."""
        await self._topics.partitions(queue, create=False)
        await self._link.admin("DELETE", f"{self.path(queue, group)}?force=true")

    async def list(self, queue: str) -> list[GroupInfo]:
        """All groups of a queue."""
        partitions = await self._topics.partitions(queue, create=False)
        stats: list[Any] = []
        internal_stats: list[Any] = []
        for partition in range(partitions):
            path = self._topics.admin(queue, partition)
            found = (await self._link.admin("GET", f"{path}/stats?getPreciseBacklog=true"))["subscriptions"]
            # Readers have subscriptions too, for as long as they are connected.
            stats.append({name: each for name, each in found.items() if each.get("durable", True)})
            internal_stats.append((await self._link.admin("GET", f"{path}/internalStats"))["cursors"])
        return [
            _info(queue, native, stats, internal_stats) for native in sorted({name for each in stats for name in each})
        ]

    async def describe(self, queue: str, group: str) -> GroupInfo:
        """Raises 1404 when missing."""
        for info in await self.list(queue):
            if info.name == group:
                return info
        raise error(1404, f"{queue} has no group {group}", next_step="A group is created by its first consumer")


def config_of(kept: dict[str, str]) -> GroupConfig:
    """A subscription's settings, or the defaults if another client created it."""
    try:
        return msgspec.json.decode(kept.get(_CONFIG, "{}"), type=GroupConfig)
    except msgspec.DecodeError as cause:
        raise error(1501, f"settings of a group: {cause}") from cause


def _info(queue: str, native: str, stats: Sequence[Any], internal_stats: Sequence[Any]) -> GroupInfo:
    parts = [each[native] for each in stats if native in each]
    kept = parts[0].get("subscriptionProperties") or {}
    name = kept.get(_NAME, native)
    floors = []
    for cursors in internal_stats:
        ledger, _, entry = cursors.get(native, {}).get("markDeletePosition", "0:-1").partition(":")
        floors.append(offset_at(int(ledger), int(entry) + 1) or 0)
    return GroupInfo(
        name=name,
        queue=queue,
        lag=sum(part["msgBacklog"] for part in parts),
        in_flight=sum(part["unackedMessages"] for part in parts),
        retrying=0,
        floors=floors,
        dead_letter_queue=dead_letter.queue_of(queue, name),
        oldest_ms=None,
        config=config_of(kept),
    )
