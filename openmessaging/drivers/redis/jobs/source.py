"""`RedisJobSource`: one worker's claims and leases on a queue."""

from __future__ import annotations

import asyncio
import math
import secrets
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.drivers.queues import no_group
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.codec import from_entry
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.arrivals import Arrivals
from openmessaging.drivers.redis.jobs.changes import Change, Lease
from openmessaging.drivers.redis.jobs.importer import LOOK_AGAIN, Importer
from openmessaging.drivers.redis.jobs.layout import Layout
from openmessaging.drivers.redis.jobs.mover import Mover
from openmessaging.drivers.redis.jobs.routing import Router
from openmessaging.drivers.redis.jobs.runner import Call, Runner
from openmessaging.drivers.redis.jobs.signals import POLL_INTERVAL, stop, wait_for_event
from openmessaging.drivers.redis.jobs.writer import Writer, read_plans
from openmessaging.drivers.redis.node import ConnectionLost
from openmessaging.drivers.redis.reader import TRIM_INTERVAL
from openmessaging.drivers.redis.sender import Acks
from openmessaging.model.arguments.rate import BURST_MS
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.table import GRACE_SHARE, JobUpdate, JobWrites, LeaseAction, LeasedJob, RecordWrite
from openmessaging.model.jobs.types import ClaimStatus, JobState, TaskLimits
from openmessaging.system.supervisor import detach, supervise

if TYPE_CHECKING:
    from openmessaging.drivers.redis.driver import Membership

_PROBE_INTERVAL = 5.0
"""Seconds for which an answer of the server makes a probe needless. Some hosts charge for each command."""
_CLOSE_TIMEOUT = 2.0
_TIDY_BATCH = 1_000
_MAX_FINISHED = 50_000
"""The most finished entries that wait to be deleted. Older ones are left to the queue's retention."""
_STATUSES = {status.value: status for status in ClaimStatus}
_CANCELLATION = Report(JobState.CANCELLED, 86_400.0)


class Receipt(msgspec.Struct, eq=False, gc=False):
    """The proof of one lease."""

    source: RedisJobSource
    partition: int
    entry: str
    attempt: int
    returnable_until: int | None = None
    """See `Lease.returnable_until`."""


class RedisJobSource:
    """A `JobSource`. Its leases are pending entries of the group, so consumers of any kind respect them."""

    can_claim_ahead = True

    def __init__(self, runner: Runner, importer: Importer, writer: Writer, layout: Layout, member: Membership) -> None:
        spec, self.queue, group, rejoin = member
        self._runner = runner
        self._importer = importer
        self._writer = writer
        self._spec = spec
        self._queue = spec.destination
        self._group = group
        self._rejoin = rejoin

        self._now = asyncio.get_running_loop().time
        self._topology = runner.connection.topology
        self._router = Router(runner, importer, self._queue, spec.group, LOOK_AGAIN)
        self._mover = Mover(runner, importer, writer, spec)
        self._signals = runner.signals(layout)
        self._sides: set[str] = set()
        self._arrivals = Arrivals(self._signals, layout, group)
        self._cancellation = asyncio.Event()
        self._tasks: dict[str, asyncio.Task[None]] = {}

        self._token = secrets.token_hex(8)
        self._consumer = names.consumer(f"job-{self._token}", spec.config.invisible_time)
        self._lease_ms = round(spec.config.invisible_time * 1000)
        self._turns = count()
        self._held: dict[tuple[int, str], Receipt] = {}
        self._finished: deque[tuple[int, str]] = deque(maxlen=_MAX_FINISHED)
        self._has_finished = asyncio.Event()
        self._may_hold_unknown = False
        self._answered_at = -math.inf

        self._limits: TaskLimits = {}
        self._limits_epoch: int | None = None
        """Tells a claim whether the server still has those limits. See `declare.lua`."""

        self.wait_for_jobs = self._arrivals.wait

    # ---- claiming ----------------------------------------------------------------------------------------------------

    async def declare_limits(self, limits: TaskLimits) -> None:
        """See `JobSource.declare_limits`."""
        self._limits |= limits
        if any(limits.values()):  # They are stored with the owner of the rows.
            await self._importer.adopt(self._queue, self._spec.group, is_worker=True)

        self._limits_epoch = await self._importer.ask(scripts.DECLARE, self._queue, group=self._group, limits=limits)

    async def claim(self, limit: int, worker: str, replaced: Sequence[object] = ()) -> list[LeasedJob]:
        """See `JobSource.claim`. Raises `Code.DESTINATION_NOT_FOUND` if the group was deleted."""
        if not self._tasks:
            await self._start()

        outage = None
        while True:
            try:
                jobs = await self._claim(limit, worker, replaced)
            except ConnectionLost as lost:
                outage = outage or self._topology.retries.begin()
                await outage.wait(lost.error())
                continue

            if jobs is not None:
                return jobs
            if not await self._rejoin():
                raise no_group(self._queue, self._spec.group)
            await self._importer.adopt(self._queue, self._spec.group, is_worker=True)

    async def _claim(self, limit: int, worker: str, replaced: Sequence[object] = ()) -> list[LeasedJob] | None:
        request: dict[str, Any] = {
            "group": self._group,
            "consumer": self._consumer,
            "worker": worker,
            "limit": limit,
            "lease_ms": self._lease_ms,
            "grace_share": GRACE_SHARE,
            "burst_ms": BURST_MS,
            "turn": next(self._turns),
        }
        if self._limits_epoch is not None:
            request["limits_epoch"] = self._limits_epoch
        if self._may_hold_unknown:
            request["known"] = {f"{partition} {entry}": True for partition, entry in self._held}

        ending = sum(map(self._holds, replaced))
        if ending:
            request["most_held"] = len(self._held) - ending + limit

        self._may_hold_unknown = True
        reply = await self._importer.run(Call(scripts.CLAIM, [self._queue], request, overtakes=ending > 0))
        if reply == b"undeclared":
            await self.declare_limits(self._limits)
            return await self._claim(limit, worker, replaced)

        self._may_hold_unknown = False
        self._answered_at = self._now()
        if reply is None:
            return None

        entries, wait_ms, cursors, is_paused, plans, returnable_until = reply
        self._arrivals.expect(await self._runner.layout(self._queue), wait_ms, cursors, bool(is_paused))
        if plans and ("plans" not in self._tasks or self._tasks["plans"].done()):
            self._tasks["plans"] = detach("redis-job-plans", self._carry_out(plans))

        jobs = []
        for partition, entry, attempt, is_cancelled, fields in entries:
            receipt = Receipt(self, partition, entry.decode(), attempt, returnable_until)
            self._held[partition, receipt.entry] = receipt
            jobs.append(LeasedJob(from_entry(entry, fields), partition, attempt, bool(is_cancelled), receipt))
        return jobs

    async def _carry_out(self, plans: Sequence[bytes]) -> None:
        for plan in read_plans(plans):
            await self._writer.carry_out(plan)

    # ---- updating ----------------------------------------------------------------------------------------------------

    async def update(self, updates: Sequence[JobUpdate]) -> list[ClaimStatus]:
        """See `JobSource.update`."""
        statuses = [ClaimStatus.LOST] * len(updates)
        places = [at for at, update in enumerate(updates) if self._holds(update.receipt)]
        if not places:
            return statuses

        changes = [await self._change(updates[at]) for at in places]
        answers = await self._writer.store(scripts.WRITE, self._queue, changes)
        self._answered_at = self._now()

        for at, (status,) in zip(places, answers, strict=True):
            statuses[at] = _STATUSES[status]
        self._forget_ended(updates, statuses)
        return statuses

    def _holds(self, receipt: object) -> bool:
        """The server cannot tell two leases of this worker apart if the first was not counted."""
        if not isinstance(receipt, Receipt):
            return True
        return self._held.get((receipt.partition, receipt.entry)) is receipt

    async def _change(self, update: JobUpdate) -> Change:
        lease = Lease(
            update.job_id, self._group, self._consumer, self._lease_ms, update.action, update.attempts, update.delay_ms
        )
        if isinstance(receipt := update.receipt, Receipt):
            lease.partition = receipt.partition
            lease.entry = receipt.entry
            lease.attempt = receipt.attempt
            lease.is_skipped = update.skipped
            lease.returnable_until = receipt.returnable_until

        if update.writes is None:
            return Change(lease=lease, checkpoint=update.checkpoint)

        writes = await self._router.route(update.writes, copies_first=update.action is not LeaseAction.RENEW)
        if self._topology.sharded:
            writes += await self._router.route(await self._cancellations_after_move(update.writes))
        return Change(writes, lease, checkpoint=update.checkpoint)

    async def _cancellations_after_move(self, writes: JobWrites) -> JobWrites:
        """A script hands the cancellation of a moved job on only within its slot."""
        cancellations = JobWrites()
        for record in writes.records:
            if record.report.moved_to:
                check = JobUpdate(record.job_id, None, LeaseAction.RENEW, 0)
                if await self.update([check]) == [ClaimStatus.CANCELLED]:
                    cancellations.records.append(RecordWrite(record.report.moved_to, record.job_id, _CANCELLATION))
        return cancellations

    def _forget_ended(self, updates: Sequence[JobUpdate], statuses: Sequence[ClaimStatus]) -> None:
        """Forget the leases that updates have ended, or have found lost."""
        for update, status in zip(updates, statuses, strict=True):
            receipt = update.receipt
            goes_on = update.action is LeaseAction.RENEW and status is not ClaimStatus.LOST
            if goes_on or not isinstance(receipt, Receipt) or not self._holds(receipt):
                continue

            place = receipt.partition, receipt.entry
            del self._held[place]
            if update.action is LeaseAction.ACKNOWLEDGE:
                self._finished.append(place)
                self._has_finished.set()

    def held(self, receipts: Sequence[Receipt]) -> list[Acks]:
        """Return leases in the form that a transaction needs to acknowledge them."""
        streams = self.queue.streams
        job_keys = self.queue.keys.of("job-running"), self.queue.keys.of("job-wakeups")
        return [
            Acks(streams[each.partition], self._group, self._token, [(each.entry, each.attempt)], job_keys)
            for each in receipts
        ]

    def committed(self, receipts: Sequence[Receipt]) -> None:
        """Forget leases whose messages are acknowledged."""
        for receipt in receipts:
            place = receipt.partition, receipt.entry
            self._held.pop(place, None)
            self._finished.append(place)
        self._has_finished.set()

    # ---- in the background -------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        """Start the background work. This waits for the first claim, since only the owner of the rows may do it."""
        layout = await self._runner.layout(self._queue)
        feeds = [] if layout.is_spread else (await self._runner.feeds(self._queue, self._spec.group)).feeds
        self._sides = {feed.stream for feed in feeds if feed.kind == "side"}
        streams = [layout.keys.of("job-cancellations"), *self._sides]
        streams += [feed.stream for feed in feeds if feed.kind == "cancellation"]
        await self._signals.follow_since(self._on_signal, streams, (await self._runner.status(self._queue)).now_ms)

        self._tasks["mover"] = supervise("redis-job-mover", self._mover.run)
        self._tasks["tidying"] = supervise("redis-job-cleaner", self._keep_tidy)
        await self._mover.has_looked.wait()

    def _on_signal(self, stream: str | None, _entries: Sequence[Any]) -> None:
        if stream in self._sides:
            self._mover.has_news.set()
        else:
            self._cancellation.set()

    async def _keep_tidy(self) -> None:
        while True:
            await wait_for_event(self._has_finished, None)
            await self._writer.trim_later(self._queue)
            await asyncio.sleep(TRIM_INTERVAL * 1.1)  # Trimming usually leaves nothing to delete.
            with suppress(OMSRuntimeException):  # Claims report it.
                await self._tidy()

    async def _tidy(self) -> None:
        finished = list(self._finished)
        self._finished.clear()

        for start in range(0, len(finished), _TIDY_BATCH):
            batch = finished[start : start + _TIDY_BATCH]
            entries: list[list[str]] = [[] for _ in range(max(batch)[0] + 1)]
            for partition, entry in batch:
                entries[partition].append(entry)

            kept = await self._importer.ask(scripts.TIDY, self._queue, group=self._group, finished=entries)
            if len(self._finished) < _TIDY_BATCH:
                self._finished.extend((partition, entry.decode()) for partition, entry in kept)

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """See `JobSource.wait_for_cancellation`."""
        deadline = self._now() + timeout
        while self._held and self._queue in self._runner.shared and self._now() + POLL_INTERVAL < deadline:
            if await wait_for_event(self._cancellation, POLL_INTERVAL):
                return True
            await self._importer.catch_up(self._queue)

        return await wait_for_event(self._cancellation, deadline - self._now())

    async def probe(self) -> None:
        """See `JobSource.probe`."""
        if self._now() - self._answered_at < _PROBE_INTERVAL and not self._may_hold_unknown:
            return

        try:
            await self._arrivals.check_group(self._runner.connection)
        except ConnectionLost as lost:
            self._arrivals.wake()
            self._signals.reconnect()
            raise error(Code.SERVICE_NOT_AVAILABLE, f"Redis is unavailable: {lost}", next_step=lost.next_step) from lost
        except asyncio.CancelledError:  # The master may be frozen, and a read would not notice its successor.
            self._signals.reconnect()
            raise
        self._answered_at = self._now()

    async def close(self) -> None:
        """See `JobSource.close`. If the server is away, leases expire instead."""
        try:
            with suppress(ConnectionLost, OMSRuntimeException, TimeoutError):
                async with asyncio.timeout(_CLOSE_TIMEOUT):
                    if self._may_hold_unknown:
                        await self._claim(0, "")
                    await self._tidy()
        finally:
            self._signals.unfollow(self._on_signal)
            self._arrivals.close()
            await stop(*self._tasks.values())
