"""A worker's side of the job table: waiting for jobs, claiming them, and storing what becomes of them."""

from __future__ import annotations

import asyncio
import math
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress

import asyncpg

from openmessaging.drivers.polling import Poller
from openmessaging.drivers.postgresql.codec import to_json, to_record
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.jobs.codec import JobReceipt, to_limits, to_updates
from openmessaging.drivers.postgresql.source import CLOSE_TIMEOUT, MAX_LEASED
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.jobs.table import GRACE_SHARE, JobUpdate, LeasedJob
from openmessaging.model.jobs.types import ClaimStatus, TaskLimits
from openmessaging.model.spi import SubscriptionSpec


class PostgresJobSource:
    """A `JobSource`. `changed` is told the queue after each update, and a missing queue gets `create` partitions."""

    can_claim_ahead = False  # Its statements run side by side, so a claim would overtake the outcomes.

    def __init__(
        self, pool: Pool, poller: Poller, spec: SubscriptionSpec, changed: Callable[[str], None], create: int | None
    ) -> None:
        self.probe = poller.probe
        self._pool = pool
        self._queue = spec.destination
        self._group = spec.group
        self._changed = changed
        self._create = create

        self._lease_ms = math.ceil(spec.config.invisible_time * 1000)
        self._grace_ms = round(self._lease_ms * GRACE_SHARE)
        self._jobs = poller.watch(self._queue, (self._queue, self._group))
        self._cancellations = poller.watch(f"{self._queue} cancellations", {"queue": self._queue})

        self._limits: TaskLimits = {}
        self._declared_for: int | None = None
        """The id of the group that has those limits. A group that is deleted and created again gets another."""

        self._claims = 0
        self._unanswered: int | None = None
        """The token of a claim that may have leased jobs, although they have not reached the worker."""

    async def declare_limits(self, limits: TaskLimits) -> None:
        """See `JobSource.declare_limits`."""
        self._limits |= limits
        group_id = await self._pool.value("declare_limits", self._queue, self._group, to_limits(limits))
        self._declared_for = group_id if any(self._limits.values()) else None

    async def wait_for_jobs(self) -> None:
        """See `JobSource.wait_for_jobs`."""
        await self._jobs.wait(math.inf)

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """See `JobSource.wait_for_cancellation`."""
        return await self._cancellations.wait(timeout)

    async def claim(self, limit: int, worker: str, replaced: Sequence[object] = ()) -> list[LeasedJob]:  # noqa: ARG002
        """See `JobSource.claim`."""
        try:
            await self._release_unanswered()
            self._unanswered = secrets.randbits(63)
            jobs = await self._claim(min(limit, MAX_LEASED), worker, self._unanswered)
        except BaseException:
            self._jobs.wake()
            raise

        self._unanswered = None
        if jobs:
            self._claims += 1
        return jobs

    async def _claim(self, limit: int, worker: str, token: int) -> list[LeasedJob]:
        arguments = self._queue, self._group, limit, token, self._lease_ms, self._grace_ms, self._claims, worker
        try:
            rows = await self._pool.call("claim_jobs", *arguments, self._declared_for, repeat=False)
        except OMSDestinationException:
            await self.declare_limits(self._limits)  # This fails too, unless the group has been created again.
            rows = await self._pool.call("claim_jobs", *arguments, self._declared_for, repeat=False)

        is_full = not rows or rows[-1]["message_offset"] is not None
        wait_ms = 0 if is_full else rows.pop()["wait_ms"]
        if wait_ms is not None:
            self._jobs.wake(wait_ms / 1000)

        jobs = []
        for row, message in zip(rows, await self._with_bodies(rows), strict=True):
            was_purged = message["body"] is None
            if not was_purged:
                receipt = JobReceipt(row["partition"], row["message_offset"], token)
                jobs.append(
                    LeasedJob(to_record(message), receipt.partition, row["attempt"], row["is_cancelled"], receipt)
                )
        return jobs

    async def _with_bodies(self, rows: list[asyncpg.Record]) -> list[asyncpg.Record]:
        """Read the messages that a large claim has left out, which are its last."""
        complete = [row for row in rows if row["body"] is not None]
        missing = [(row["partition"], row["message_offset"], row["attempt"]) for row in rows[len(complete) :]]
        if not missing:
            return complete
        return complete + await self._pool.call("read_leased", self._queue, to_json(missing))

    async def _release_unanswered(self) -> None:
        if self._unanswered is not None:
            await self._pool.call("release_claim", self._queue, self._group, self._unanswered)
            self._unanswered = None

    async def update(self, updates: Sequence[JobUpdate]) -> list[ClaimStatus]:
        """See `JobSource.update`."""
        encoded = to_updates(updates, self._group, self._create)
        rows = await self._pool.call("update_jobs", self._queue, self._group, *encoded, self._lease_ms, self._grace_ms)
        self._changed(self._queue)

        statuses = [ClaimStatus.HELD] * len(updates)
        for number, status in rows:
            statuses[number] = ClaimStatus(status)
        return statuses

    async def close(self) -> None:
        """See `JobSource.close`."""
        self._jobs.close()
        self._cancellations.close()
        with suppress(OMSRuntimeException, TimeoutError):  # The leases expire instead.
            async with asyncio.timeout(CLOSE_TIMEOUT):
                await self._release_unanswered()
