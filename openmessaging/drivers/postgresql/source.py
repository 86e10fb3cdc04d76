"""A consumer's side of a group: leasing messages and settling them."""

from __future__ import annotations

import asyncio
import math
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from openmessaging.drivers.consuming import Prefetched, Received
from openmessaging.drivers.mapping import is_expired
from openmessaging.drivers.polling import Poller
from openmessaging.drivers.postgresql.codec import Receipt, to_json, to_record, to_runs
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.spi import SubscriptionSpec

MAX_LEASED = 1_000
"""The most messages of one fetch."""
_IN_TURN_EVERY = 20
"""Every so many fetches, the partition that has waited longest goes first, so that no priority starves."""
CLOSE_TIMEOUT = 5.0


class Source:
    """A member of a group. `changed` is told the queue when messages are settled."""

    def __init__(self, pool: Pool, poller: Poller, spec: SubscriptionSpec, changed: Callable[[str], None]) -> None:
        self._pool = pool
        self._spec = spec
        self._group = spec.destination, spec.group
        self._changed = changed
        self._watch = poller.watch(spec.destination, self._group)
        self.probe = poller.probe
        self._fetches = 0
        self._fetching: asyncio.Task[list[Received]] | None = None
        self._unclaimed: int | None = None
        """The token of a lease that may exist, although its messages have not reached the consumer."""

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Lease messages as soon as there are any."""

        async def look() -> list[Received]:
            fetching = self._fetching = asyncio.create_task(self._fetch(min(maximum, MAX_LEASED)))
            await asyncio.wait([fetching])
            if fetching.cancelled() or not (messages := fetching.result()) or self._watch.is_closed:
                return []
            self._unclaimed = None
            return messages

        return await self._watch.until(look, wait)

    async def _fetch(self, maximum: int) -> list[Received]:
        lease_ms = _ms(self._spec.config.invisible_time)
        is_retry = False
        while not self._watch.is_closed:
            await self._release_unclaimed()
            token = self._unclaimed = secrets.randbits(63)
            in_turn = self._fetches % _IN_TURN_EVERY == _IN_TURN_EVERY - 1
            try:
                ((leased, wait_ms),) = await self._pool.call(
                    "lease", *self._group, maximum, lease_ms, token, in_turn, repeat=False
                )
            except OMSRuntimeException as failure:
                if is_retry or not failure.indefinite:
                    raise
                is_retry = True
                continue
            if leased is not None and (messages := await self._read(leased, token)):
                self._fetches += 1
                return messages
            self._unclaimed = None
            if leased is None and wait_ms != 0:
                self._watch.wake(wait_ms and wait_ms / 1000)
                break
        return []

    async def _read(self, leased: str, token: int) -> list[Received]:
        """Read the messages of a lease, and drop those that have expired or were deleted."""
        began = time.monotonic()
        rows = await self._pool.call("read_leased", self._spec.destination, leased)
        waited, now_ms = time.monotonic() - began, time.time_ns() // 1_000_000
        messages: list[Received] = []
        skipped: list[Receipt] = []
        expired = 0
        for row in rows:
            receipt = *self._group, row["partition"], token, row["message_offset"]
            record = None if row["body"] is None else to_record(row)
            if record is None or is_expired(record, now_ms):
                skipped.append(receipt)
                expired += record is not None
            else:
                messages.append(Prefetched(record, receipt, row["attempt"], row["partition"], waited=waited))
        if skipped:
            await self._pool.call("skip", to_runs(skipped), len(skipped), expired)
            self._changed(self._spec.destination)
        return messages

    async def _release_unclaimed(self) -> None:
        if self._unclaimed is not None:
            lease = {"queue": self._spec.destination, "group": self._spec.group, "token": self._unclaimed}
            await self._pool.call("postpone", to_json([lease]), "release", 0)
            self._unclaimed = None

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Acknowledge messages. Raises `Code.BAD_PARAMETER` if one has gone to another consumer."""
        in_time = await self._pool.value("acknowledge", to_runs(each.receipt for each in messages), False)
        self._changed(self._spec.destination)
        if not in_time:
            reason = f"a lease of group {self._spec.group} expired before its acknowledgement arrived"
            raise bad_argument(reason, next_step="Settle within the invisible time, or extend it", field="receipt")

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Make messages visible again after `delay` seconds."""
        runs = to_runs(each.receipt for each in messages)
        await self._pool.call("postpone", runs, "nack" if counted else "release", _ms(delay))
        self._changed(self._spec.destination)

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Keep messages invisible for `seconds` from now."""
        await self._pool.call("postpone", to_runs(each.receipt for each in messages), "extend", _ms(seconds))

    async def close(self) -> None:
        """End a waiting pull, release what it has just leased, and delete a broadcast consumer's group."""
        self._watch.close()
        with suppress(OMSRuntimeException, TimeoutError):  # both expire by themselves
            async with asyncio.timeout(CLOSE_TIMEOUT):
                if self._fetching is not None:
                    await asyncio.gather(self._fetching, return_exceptions=True)
                await self._release_unclaimed()
                if self._spec.broadcast:
                    await self._pool.call("delete_group", *self._group)


def _ms(seconds: float) -> int:
    return math.ceil(seconds * 1000)
