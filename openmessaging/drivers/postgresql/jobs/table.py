"""`PostgresJobTable`: each of its calls is one SQL function, and so one transaction."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

import msgspec

from openmessaging.drivers.polling import Poller
from openmessaging.drivers.postgresql.codec import to_record
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.postgresql.failures import is_refusal
from openmessaging.drivers.postgresql.guest import Guest, Guests, NoAnswer
from openmessaging.drivers.postgresql.jobs.codec import to_conflict, to_enqueue, to_plain_job, to_text, to_withdrawals
from openmessaging.drivers.postgresql.jobs.source import PostgresJobSource
from openmessaging.drivers.postgresql.migrations import MIN_CLIENT_VERSION
from openmessaging.drivers.queues import END
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.jobs.operations import JobConditions, NotePage
from openmessaging.model.jobs.table import Adoption, Conflict, JobWithdrawal, JobWrites, Rest, StoredJob
from openmessaging.model.jobs.types import (
    ENDED,
    IntervalCount,
    Intervals,
    JobCount,
    JobState,
    LimitUsage,
    WithdrawalStatus,
)
from openmessaging.model.message import Record
from openmessaging.model.spi import SubscriptionSpec

_DEAD_LETTER = "SELECT message_offset, stored_ms, key, fields, body FROM {schema}.dead_letter_of($1, $2)"
_END_OLD_FORMATS = "UPDATE {schema}.installation SET min_client_version = greatest(min_client_version, $1)"
_SHRINK = """
    SELECT end_offset - first_offset - $2, {schema}.trim_before(name, partition, first_offset + $2)
    FROM {schema}.queues JOIN {schema}.partitions ON queue_id = id WHERE name = $1 AND end_offset - first_offset > $2
"""
SHRINK_STEP = 200_000
"""The number of messages that one statement deletes. That takes about a second, which is far below the timeout."""

_NO_CONDITIONS = JobConditions()

_decode_job = msgspec.json.Decoder(StoredJob).decode
_decode_retry = msgspec.json.Decoder(Conflict | bool).decode


class _Enqueue(NamedTuple):
    """A call that stores its jobs once, however often and on whichever connection it is made."""

    sender: int
    number: int
    queue: str
    group: str
    writes: Sequence[JobWrites]
    conditions: JobConditions


class PostgresJobTable:
    """The `JobTable` of one schema.

    Args:
        pool: the driver's connections.
        guests: lends one of them to another event loop.
        poller: wakes workers and waiters.
        join_group: creates a consumer group unless it exists, and returns the settings in effect.
        changed: is told the queues that were written to.
        create: the partitions of a queue that its first use creates, or None if that is not allowed.
    """

    def __init__(
        self,
        pool: Pool,
        guests: Guests,
        poller: Poller,
        join_group: Callable[[SubscriptionSpec], Awaitable[SubscriptionSpec]],
        changed: Callable[[str], None],
        create: int | None,
    ) -> None:
        self._pool = pool
        self._guests = guests
        self._poller = poller
        self._join_group = join_group
        self._changed = changed
        self._create = create
        self._idle_senders: list[tuple[int, int]] = []
        """Ids, each with the number of its next call. The server recognises a repeat only of a sender's last call."""

    async def adopt(self, queue: str, group: str, *, is_worker: bool) -> Adoption:
        """See `JobTable.adopt`."""
        return Adoption(await self._pool.value("adopt_jobs", queue, group, is_worker))

    async def owners(self) -> dict[str, str | None]:
        """See `JobTable.owners`."""
        return dict(sorted(map(tuple, await self._pool.call("job_owners"))))

    async def end_old_formats(self, state_queues: Sequence[str]) -> None:  # noqa: ARG002
        """See `JobTable.end_old_formats`. The names are not needed, because 0.4.0 is refused when it connects."""
        await self._pool.query(_END_OLD_FORMATS, MIN_CLIENT_VERSION)

    async def shrink_state_queue(self, name: str) -> int:
        """See `JobTable.shrink_state_queue`."""
        rows = await self._pool.query(_SHRINK, name, SHRINK_STEP)
        return sum(left for left, _ in rows)

    async def enqueue(
        self, queue: str, group: str, writes: Sequence[JobWrites], conditions: JobConditions
    ) -> Conflict | None:
        """See `JobTable.enqueue`."""
        return await self._enqueue_in_pool(self._new_enqueue(queue, group, writes, conditions))

    async def aenqueue_directly(self, queue: str, group: str, writes: Sequence[JobWrites]) -> Rest | None:
        """See `JobTable.aenqueue_directly`."""
        guest = await self._guests.idle_guest()
        call = self._new_enqueue(queue, group, writes, _NO_CONDITIONS)
        if guest is None:
            return partial(self._enqueue_in_pool, call)

        try:
            await self._run_enqueue(guest, call)
        except NoAnswer:
            return partial(self._repeat_in_pool, call)

        guest.written.add(queue)
        return None

    def _new_enqueue(self, queue: str, group: str, writes: Sequence[JobWrites], conditions: JobConditions) -> _Enqueue:
        try:
            sender, number = self._idle_senders.pop()
        except IndexError:
            sender, number = secrets.randbits(63), 1
        return _Enqueue(sender, number, queue, group, writes, conditions)

    async def _enqueue_in_pool(self, call: _Enqueue) -> Conflict | None:
        conflict = await self._run_enqueue(self._pool, call)
        self._changed(call.queue)
        return to_conflict(conflict)

    async def _repeat_in_pool(self, call: _Enqueue) -> None:
        try:
            await self._enqueue_in_pool(call)
        except OMSRuntimeException as failure:
            if failure.indefinite or is_refusal(failure):  # The first attempt has got the same refusal.
                raise

            reason = f"{failure.reason}; the call may have taken effect"
            raise error(Code.REQUEST_TIMEOUT, reason, next_step=failure.next_step) from failure

    async def _run_enqueue(self, connection: Pool | Guest, call: _Enqueue) -> str | None:
        sender, number, queue, group, writes, conditions = call
        plain_job = to_plain_job(writes, conditions) if number > 1 else None
        is_stored = plain_job is not None and await connection.value("enqueue_plain_job", sender, number, *plain_job)

        conflict: str | None = None
        if not is_stored:
            request = to_enqueue(queue, group, writes, conditions, self._create)
            conflict = await connection.value("enqueue_jobs", sender, number, request)

        self._idle_senders.append((sender, number + 1))
        return conflict

    async def subscribe(self, spec: SubscriptionSpec) -> PostgresJobSource:
        """See `JobTable.subscribe`."""
        spec = await self._join_group(spec)
        return PostgresJobSource(self._pool, self._poller, spec, self._changed, self._create)

    async def limit_usage(self, queue: str, task: str, key: str) -> LimitUsage | None:
        """See `JobTable.limit_usage`."""
        usage = await self._pool.value("limit_usage", queue, to_text(task), to_text(key))
        return None if usage is None else msgspec.json.decode(usage, type=LimitUsage)

    async def checkpoint(self, queue: str, job_id: str) -> bytes:
        """See `JobTable.checkpoint`."""
        return await self._pool.value("read_checkpoint", queue, to_text(job_id)) or b""

    async def release_delayed(self, queue: str) -> None:
        """Do nothing, since every fetch releases the delayed messages that are due."""

    async def get(self, queue: str, job_id: str, wait: float) -> StoredJob | None:
        """See `JobTable.get`."""
        job_id = to_text(job_id)
        job = await self._read(queue, job_id)
        if wait <= 0 or job is None or job.state in ENDED or job.state is JobState.UNKNOWN:
            return job

        await self._wait_for_end(queue, job_id, wait)
        return await self._read(queue, job_id)

    async def _read(self, queue: str, job_id: str) -> StoredJob | None:
        rows = await self._pool.call("get_job", queue, job_id)
        if not rows:
            return None

        [(summary, call, value)] = rows
        job = _decode_job(summary)
        job.call = call
        job.value = value or b""
        return job

    async def _wait_for_end(self, queue: str, job_id: str, wait: float) -> None:
        channel = f"{queue} job {job_id}"
        with closing(self._poller.watch(channel, {"queue": queue, "job": job_id})) as watch:
            self._poller.wake(channel)  # Behind a pooler, this makes the next polls come soon.
            await watch.wait(0.0)

            has_ended = self._poller.is_notified and not await self._pool.value("await_job", queue, job_id)
            if not has_ended:
                await watch.wait(wait)

    async def page(
        self, queue: str, state: JobState | None, task: str | None, before: tuple[int, str] | None, limit: int
    ) -> list[StoredJob]:
        """See `JobTable.page`."""
        before_ms, before_id = before or (END, "")
        rows = await self._pool.call("list_jobs", queue, state, task and to_text(task), before_ms, before_id, limit)
        return [_decode_job(summary) for (summary,) in rows]

    async def count(self, queue: str) -> list[JobCount]:
        """See `JobTable.count`."""
        rows = await self._pool.call("count_jobs", queue)
        return [JobCount(task, JobState(state), count) for task, state, count in sorted(rows, key=str)]

    async def ready_age_ms(self, queue: str, group: str) -> int | None:
        """See `JobTable.ready_age_ms`."""
        age_ms: int | None = await self._pool.value("ready_age", queue, group)
        return age_ms

    async def timeline(self, queue: str, intervals: Intervals) -> list[IntervalCount]:
        """See `JobTable.timeline`."""
        rows = await self._pool.call("job_timeline", queue, intervals.start_ms, intervals.step_ms, intervals.end_ms)
        return [IntervalCount(task, JobState(state), interval, count) for task, state, interval, count in rows]

    async def announce(self, queue: str, worker: str, lasts_ms: int, report: str = "") -> None:
        """See `JobTable.announce`."""
        await self._pool.call("report_worker", queue, worker, lasts_ms, report)

    async def workers(self, queue: str) -> list[str]:
        """See `JobTable.workers`."""
        return [worker for (worker,) in await self._pool.call("list_workers", queue)]

    async def worker_reports(self, queue: str) -> dict[str, str]:
        """See `JobTable.worker_reports`."""
        return {row["worker"]: row["report"] for row in await self._pool.call("list_worker_reports", queue)}

    async def completed_group(self, queue: str, key: str) -> dict[str, bytes] | None:
        """See `JobTable.completed_group`."""
        entries = {row["key"]: row["body"] for row in await self._pool.call("completed_group", queue, key)}
        return None if None in entries else entries

    async def notes(self, queue: str, subject: str, after: int) -> NotePage:
        """See `JobTable.notes`."""
        (_, total), *notes = await self._pool.call("list_notes", queue, to_text(subject), after)
        return NotePage(dict(map(tuple, notes)), total)

    async def expired(self, queue: str, limit: int) -> list[str]:
        """See `JobTable.expired`."""
        rows = await self._pool.call("expired_jobs", queue, limit)
        return list(dict.fromkeys(job_id for (job_id,) in rows))  # A debounced job may have several deadlines.

    async def needs_upkeep(self, queue: str) -> bool:  # noqa: ARG002
        """Return True, since asking would cost about as much as the upkeep itself."""
        return True

    async def withdraw(self, queue: str, group: str, withdrawals: Sequence[JobWithdrawal]) -> list[WithdrawalStatus]:
        """See `JobTable.withdraw`."""
        rows = await self._pool.call("withdraw_jobs", queue, group, *to_withdrawals(withdrawals, group, self._create))
        self._changed(queue)
        return [WithdrawalStatus(status) for (status,) in rows]

    async def run_now(self, queue: str, job_id: str) -> bool:
        """See `JobTable.run_now`."""
        return bool(await self._pool.value("run_job_now", queue, to_text(job_id)))

    async def cancel(self, queue: str, job_id: str) -> bool:
        """See `JobTable.cancel`."""
        return bool(await self._pool.value("cancel_job", queue, to_text(job_id)))

    async def dead_letter(self, queue: str, job_id: str) -> Record | None:
        """See `JobTable.dead_letter`."""
        rows = await self._pool.query(_DEAD_LETTER, queue, to_text(job_id))
        return to_record(rows[0]) if rows else None

    async def retry(self, queue: str, job_id: str, writes: JobWrites, unique_key: str) -> Conflict | bool:
        """See `JobTable.retry`."""
        request = to_enqueue(queue, "", [writes], JobConditions(unique_key), self._create)  # The server adds the group.
        answer: Conflict | bool = _decode_retry(
            await self._pool.value("retry_job", to_text(job_id), request, repeat=False)
        )
        self._changed(queue)
        return answer

    async def delete(self, queue: str, job_id: str) -> None:
        """See `JobTable.delete`."""
        await self._pool.call("delete_job", queue, to_text(job_id))

    async def forget_older(self, queue: str, age_ms: int) -> bool:
        """See `JobTable.forget_older`."""
        return bool(await self._pool.value("forget_older_jobs", queue, min(age_ms, END)))
