"""`RedisJobTable`: the rows of jobs, as hashes beside their queue's stream. `spec/mappings/redis.md` lists the keys."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakSet

import msgspec

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Catalog, Queue
from openmessaging.drivers.redis.codec import from_entry
from openmessaging.drivers.redis.connection import Connection
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.appender import Append, Appender
from openmessaging.drivers.redis.jobs.changes import Change, FailedJob, WithdrawnJob, Write
from openmessaging.drivers.redis.jobs.commands import QueueCommands
from openmessaging.drivers.redis.jobs.endings import Endings
from openmessaging.drivers.redis.jobs.importer import LOOK_AGAIN, Importer
from openmessaging.drivers.redis.jobs.layout import Feed, can_exist, group_in_redis
from openmessaging.drivers.redis.jobs.routing import Router
from openmessaging.drivers.redis.jobs.runner import Call, Runner
from openmessaging.drivers.redis.jobs.signals import POLL_INTERVAL, wait_for_event
from openmessaging.drivers.redis.jobs.source import Receipt, RedisJobSource
from openmessaging.drivers.redis.jobs.writer import Writer
from openmessaging.drivers.redis.node import Command, as_dict
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.jobs.operations import JobConditions, NotePage
from openmessaging.model.jobs.records import STATES
from openmessaging.model.jobs.table import Adoption, Conflict, HeldJob, JobWithdrawal, JobWrites, Rest, StoredJob
from openmessaging.model.jobs.types import (
    ENDED,
    LISTED_CALL_BYTES,
    LISTED_PROGRESS_BYTES,
    AttemptRecord,
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobCount,
    JobState,
    LimitUsage,
    WithdrawalStatus,
)
from openmessaging.model.message import Record
from openmessaging.model.spi import SubscriptionSpec

if TYPE_CHECKING:
    from openmessaging.drivers.redis.driver import Membership

_SENDERS_LOOK_AGAIN = 30.0
"""As `LOOK_AGAIN`, for enqueuing, which should take one round trip."""

_LISTED_NOTES = 1_000
_AFTER_ALL_NOTES = 2**53
_NO_CONDITIONS = JobConditions()

_read_job = msgspec.json.Decoder(StoredJob).decode
_read_usage = msgspec.json.Decoder(LimitUsage).decode
_read_attempts = msgspec.json.Decoder(list[AttemptRecord]).decode


class _Found(NamedTuple):
    job: StoredJob
    letter: bytes | None
    lapses_in_ms: int | None


class _Letter(NamedTuple):
    record: Record
    feed: Feed
    owner: str
    entry: str
    holder: str | None
    is_leased: bool


class RedisJobTable:
    """A `JobTable`. It has one connection for scripts, and one on which its workers and waiters are woken."""

    def __init__(
        self,
        catalog: Catalog,
        connection: Connection,
        stored: Callable[[Queue, int], None],
        join: Callable[[SubscriptionSpec], Awaitable[Membership]],
    ) -> None:
        self._runner = Runner(catalog, connection)
        self._importer = Importer(self._runner)
        self._writer = Writer(self._runner, self._importer, stored)
        self._appender = Appender(connection)
        self._join = join
        self._endings: dict[str, Endings] = {}
        self._indexed_until: dict[str, list[bytes]] = {}
        """For each queue, the last entries of its streams that had their rows when expired jobs were looked for."""
        self._sources: WeakSet[RedisJobSource] = WeakSet()

        self.commands = QueueCommands(self._runner, self._importer)

    async def adopt(self, queue: str, group: str, *, is_worker: bool) -> Adoption:
        """See `JobTable.adopt`."""
        return await self._importer.adopt(queue, group, is_worker=is_worker)

    async def owners(self) -> dict[str, str | None]:
        """See `JobTable.owners`. It leaves out the queues of other accounts."""
        owners = {}
        for queue in await self.commands.tables():
            with suppress(OMSSecurityException):
                status = await self._runner.status(queue)
                if status.exists:
                    owners[queue] = status.owner if status.is_adopted else None
        return owners

    async def end_old_formats(self, state_queues: Sequence[str]) -> None:
        """See `JobTable.end_old_formats`."""
        await self._runner.catalog.end_old_formats([name for name in state_queues if can_exist(name)])

    async def shrink_state_queue(self, name: str) -> int:  # noqa: ARG002
        """See `JobTable.shrink_state_queue`. Redis frees a whole stream quickly, so this does nothing."""
        return 0

    async def queue_names(self, wanted: str | None) -> list[str] | None:
        """Return the queues that may hold jobs or their records, or None if only a SCAN of all keys can tell.

        Without `wanted`, this leaves out the queues of accounts without scripts, which register none.
        """
        catalog = self._runner.catalog
        tables = await self.commands.tables()
        if wanted is None:
            has_one_registry = not self._runner.connection.topology.sharded
            return list(await catalog.registered()) if tables and has_one_registry else None

        queue = await catalog.find(wanted) if wanted in tables else None
        groups = [] if queue is None else list(await catalog.groups(queue.streams[0]))
        if not groups:  # A sender may have made the records of a group that has not started yet.
            return await self.queue_names(None) if wanted in tables else None

        records = [f"{wanted}.{names.NAMING.group_of(group)}{STATES}" for group in groups]
        return [wanted] + [name for name in records if can_exist(name) and await catalog.find(name)]

    async def subscribe(self, spec: SubscriptionSpec) -> RedisJobSource:
        """See `JobTable.subscribe`."""
        member = await self._join(spec)
        layout = await self._runner.layout(spec.destination, must_exist=True)
        source = RedisJobSource(self._runner, self._importer, self._writer, layout, member)
        self._sources.add(source)
        return source

    async def release_delayed(self, queue: str) -> None:
        """See `JobTable.release_delayed`."""
        await self._runner.run(Call(scripts.RELEASE, [queue]))

    def source_of(self, subscription: object) -> RedisJobSource | None:
        """Return the source of a job that a transaction is to acknowledge, or None if it is not one of this table's."""
        receipt = subscription.job.receipt if isinstance(subscription, HeldJob) else None
        return receipt.source if isinstance(receipt, Receipt) and receipt.source in self._sources else None

    async def close(self) -> None:
        """Disconnect."""
        await self._runner.close()
        await self._appender.close()

    # ---- enqueuing ---------------------------------------------------------------------------------------------------

    async def enqueue(
        self, queue: str, group: str, writes: Sequence[JobWrites], conditions: JobConditions
    ) -> Conflict | None:
        """See `JobTable.enqueue`. Chosen ids in other slots of a cluster are checked beforehand, not atomically."""
        is_lone = len(writes) == 1 and conditions == _NO_CONDITIONS
        append = self._appender.prepare(writes[0]) if is_lone else None
        return await self._enqueue(queue, group, writes, conditions, append)

    def can_enqueue_directly(self, queue: str) -> bool:
        """See `BlockingJobTable.can_enqueue_directly`."""
        return self._appender.can_block(queue)

    def enqueue_directly(self, queue: str, group: str, writes: JobWrites) -> Rest | None:
        """See `BlockingJobTable.enqueue_directly`."""
        append = self._appender.prepare(writes)
        if append is not None and self._appender.send_blocking(append):
            return None
        return partial(self._enqueue, queue, group, [writes], _NO_CONDITIONS, append)

    async def aenqueue_directly(self, queue: str, group: str, writes: Sequence[JobWrites]) -> Rest | None:
        """See `JobTable.aenqueue_directly`."""
        append = self._appender.prepare(writes[0]) if len(writes) == 1 else None
        if append is not None and await self._appender.send_awaiting(append):
            return None
        return partial(self._enqueue, queue, group, writes, _NO_CONDITIONS, append)

    async def _enqueue(
        self, queue: str, group: str, writes: Sequence[JobWrites], conditions: JobConditions, append: Append | None
    ) -> Conflict | None:
        if append is not None and await self._appender.send(append):
            return None

        change = Change(unique_key=conditions.unique_key, ids=conditions.ids, newest_call=conditions.newest_call)
        if conditions.ids:
            prefix = (await self._runner.layout(queue)).keys.prefix
            for name in dict.fromkeys([queue, *conditions.queues]):
                if (await self._runner.layout(name)).keys.prefix == prefix:
                    change.id_queues.append(name)
                elif conflict := await self._id_conflict(name, conditions.ids):
                    return conflict

        # Debouncing must take effect in one script, so its copies for other slots are sent afterwards.
        ends_burst = bool(conditions.unique_key) and not any(each.messages for each in writes)
        is_debounced = ends_burst or bool(conditions.newest_call)

        router = Router(self._runner, self._importer, queue, group, _SENDERS_LOOK_AGAIN)
        for each in writes:
            change.writes += await router.route(each, copies_first=not is_debounced)

        script = scripts.WRITE if ends_burst else scripts.ENQUEUE  # A full server must not stop a worker.
        (answer,) = await self._writer.store(script, queue, [change])
        if change.is_large:
            await self._importer.add_rows(queue)

        self._appender.permit(await self._runner.layout(queue))
        return _conflict_of(answer)

    async def _id_conflict(self, queue: str, ids: list[str]) -> Conflict | None:
        (answer,) = await self._writer.store(scripts.WRITE, queue, [Change(ids=ids, id_queues=[queue])])
        return _conflict_of(answer)

    # ---- reading -----------------------------------------------------------------------------------------------------

    async def get(self, queue: str, job_id: str, wait: float) -> StoredJob | None:
        """See `JobTable.get`."""
        found = await (self._wait(queue, job_id, wait) if wait > 0 else self._find(queue, job_id))
        return None if found is None else found.job

    async def _wait(self, queue: str, job_id: str, wait: float) -> _Found | None:
        now = asyncio.get_running_loop().time
        deadline = now() + wait
        if queue not in self._endings:
            self._endings[queue] = Endings(self._runner, queue)

        with self._endings[queue].waiter(job_id) as signal:
            await self._endings[queue].listen()
            while True:
                found = await self._find(queue, job_id, waits=True)
                pause = deadline - now()
                if found is None or found.job.state in (*ENDED, JobState.UNKNOWN) or pause <= 0:
                    return found

                if found.lapses_in_ms is not None:
                    pause = min(pause, found.lapses_in_ms / 1000)
                if queue in self._runner.shared:
                    pause = min(pause, POLL_INTERVAL)
                await wait_for_event(signal, pause)

    async def _find(self, queue: str, job_id: str, *, waits: bool = False) -> _Found | None:
        found = _found(await self._importer.ask(scripts.GET, queue, job_id=job_id, waits=waits))

        depends_on_letters = found is None or found.job.state is JobState.FAILED
        if depends_on_letters and await self._importer.look_again(queue):
            return _found(await self._importer.ask(scripts.GET, queue, job_id=job_id, waits=waits))
        return found

    async def page(
        self, queue: str, state: JobState | None, task: str | None, before: tuple[int, str] | None, limit: int
    ) -> list[StoredJob]:
        """See `JobTable.page`."""
        await self._importer.catch_up(queue)

        filters = {"state": state, "task": task, "before": before}
        given = {name: value for name, value in filters.items() if value is not None}
        sizes = {"value_bytes": LISTED_PROGRESS_BYTES, "call_bytes": LISTED_CALL_BYTES}
        rows = await self._importer.ask(scripts.PAGE, queue, limit=limit, **sizes, **given)
        return [
            msgspec.structs.replace(_job(description, value), call=call or None) for description, value, call in rows
        ]

    async def forget_older(self, queue: str, age_ms: int) -> bool:
        """See `JobTable.forget_older`."""
        return bool(await self._importer.ask(scripts.FORGET, queue, age_ms=age_ms))

    async def count(self, queue: str) -> list[JobCount]:
        """See `JobTable.count`."""
        await self._importer.catch_up(queue)

        counts = Counter[tuple[str, str]]()
        for task, state, count in await self._importer.ask(scripts.COUNT, queue):
            counts[_text(task), state.decode()] += count
        return [JobCount(task or None, JobState(state), count) for (task, state), count in sorted((+counts).items())]

    async def ready_age_ms(self, queue: str, group: str) -> int:
        """See `JobTable.ready_age_ms`."""
        name = await group_in_redis(self._runner.catalog, await self._runner.layout(queue), group)
        return int(await self._runner.run(Call(scripts.READY_AGE, [queue], {"group": name})))

    async def limit_usage(self, queue: str, task: str, key: str) -> LimitUsage | None:
        """See `JobTable.limit_usage`."""
        usage = await self._runner.run(Call(scripts.USAGE, [queue], {"task": task, "key": key}))
        return None if usage is None else _read_usage(usage)

    async def checkpoint(self, queue: str, job_id: str) -> bytes:
        """See `JobTable.checkpoint`."""
        return await self._importer.ask(scripts.CHECKPOINT, queue, job_id=job_id) or b""

    async def timeline(self, queue: str, intervals: Intervals) -> list[IntervalCount]:
        """See `JobTable.timeline`."""
        await self._importer.catch_up(queue)

        rows = await self._importer.ask(scripts.TIMELINE, queue, **msgspec.structs.asdict(intervals))
        return [
            IntervalCount(_text(task) or None, JobState(state.decode()), interval, count)
            for task, state, interval, count in rows
        ]

    async def announce(self, queue: str, worker: str, lasts_ms: int, report: str = "") -> None:
        """See `JobTable.announce`."""
        await self._importer.ask(scripts.WORKERS, queue, worker=worker, lasts_ms=lasts_ms, report=report)

    async def workers(self, queue: str) -> list[str]:
        """See `JobTable.workers`."""
        return [_text(worker) for worker in await self._importer.ask(scripts.WORKERS, queue)]

    async def worker_reports(self, queue: str) -> dict[str, str]:
        """See `JobTable.worker_reports`."""
        reports = await self._importer.ask(scripts.WORKERS, queue, with_reports=True)
        return {_text(worker): _text(report) for worker, report in reports}

    async def completed_group(self, queue: str, key: str) -> dict[str, bytes] | None:
        """See `JobTable.completed_group`."""
        await self._importer.is_shared(queue, max_age=0.0)  # A group whose plan is overlooked would never end.

        subject, _, name = key.rpartition("/")
        reply = await self._importer.ask(scripts.GROUP, queue, group_id=subject.removeprefix("group:"), name=name)
        if reply is None:
            return None
        if isinstance(reply, list):
            return {key: reply[0]} if reply else {}

        (fields,) = await self._runner.connection.execute(("HGETALL", reply.decode()))
        return _group_entries(subject, as_dict(fields))

    async def notes(self, queue: str, subject: str, after: int) -> NotePage:
        """See `JobTable.notes`."""
        kind, _, name = subject.partition(":")
        request = {"kind": kind, "subject": name, "after": str(after), "is_total_only": after >= _AFTER_ALL_NOTES}
        total, flat = await self._importer.ask(scripts.NOTES, queue, limit=_LISTED_NOTES, **request)

        notes = sorted(zip(map(int, flat[1::2]), flat[::2], strict=True))
        return NotePage({f"{subject}/{_text(note)}": offset for offset, note in notes}, total)

    async def expired(self, queue: str, limit: int) -> list[str]:
        """See `JobTable.expired`."""
        ids, self._indexed_until[queue] = await self._importer.ask(scripts.EXPIRED, queue, limit=limit)
        return [_text(job_id) for job_id in ids]

    async def needs_upkeep(self, queue: str) -> bool:
        """See `JobTable.needs_upkeep`. It uses no script, since some hosts bill each command that one runs."""
        layout = await self._runner.layout(queue)
        cursors = self._indexed_until.get(queue, [])
        if len(cursors) != len(layout.streams):
            cursors = [b"0-0"] * len(layout.streams)

        commands: list[Command] = [("EXISTS", layout.keys.of("job-deadlines"), layout.keys.of("job-groups"))]
        for stream, cursor in zip(layout.streams, cursors, strict=True):
            commands.append(("XRANGE", stream, b"(" + cursor, "+", "COUNT", 1))  # Such a job may have no row yet.

        return any(await self._runner.connection.replies(*commands))

    # ---- changing jobs without a lease -------------------------------------------------------------------------------

    async def withdraw(self, queue: str, group: str, withdrawals: Sequence[JobWithdrawal]) -> list[WithdrawalStatus]:
        """See `JobTable.withdraw`. While clients that emulate use the queue, every job is left to the workers."""
        if not withdrawals:
            return []

        await self._importer.is_shared(queue)
        router = Router(self._runner, self._importer, queue, group, LOOK_AGAIN)
        changes = []
        for each in withdrawals:
            job = WithdrawnJob(each.job_id, each.state, each.keep_ms, each.error)
            changes.append(Change(await router.route(each.writes), withdrawal=job))

        answers = await self._writer.store(scripts.WITHDRAW, queue, changes)
        await self._writer.trim_later(queue)
        return [_withdrawal_status(status) for (status,) in answers]

    async def run_now(self, queue: str, job_id: str) -> bool:
        """See `JobTable.run_now`."""
        return bool(await self._importer.ask(scripts.HASTEN, queue, job_id=job_id))

    async def cancel(self, queue: str, job_id: str) -> bool:
        """See `JobTable.cancel`."""
        return bool(await self._importer.ask(scripts.CANCEL, queue, job_id=job_id))

    async def dead_letter(self, queue: str, job_id: str) -> Record | None:
        """See `JobTable.dead_letter`."""
        letter = await self._letter(queue, await self._find(queue, job_id))
        return None if letter is None else letter.record

    async def retry(self, queue: str, job_id: str, writes: JobWrites, unique_key: str) -> Conflict | bool:
        """See `JobTable.retry`."""
        letter = await self._letter(queue, await self._find(queue, job_id))
        if letter is None:
            return False

        routed = await Router(self._runner, self._importer, queue, letter.owner, LOOK_AGAIN).route(writes)
        failed = FailedJob(job_id, letter.entry)
        answer = await self._take_failed(queue, failed, letter, Change(routed, unique_key=unique_key))
        return _conflict_of(answer) or answer != ["missing"]

    async def delete(self, queue: str, job_id: str) -> None:
        """See `JobTable.delete`."""
        found = await self._find(queue, job_id)
        if found is None:
            return

        failed = FailedJob(job_id, found.letter.decode() if found.letter else None, forgets=True)
        await self._take_failed(queue, failed, await self._letter(queue, found), Change())

    async def _letter(self, queue: str, found: _Found | None) -> _Letter | None:
        if found is None or found.letter is None:
            return None

        status = await self._runner.status(queue)
        feed = status.of("letter")
        if feed is None or status.owner is None:
            return None

        entry = found.letter.decode()
        reply = await self._runner.run_on_feed(scripts.LETTER, feed, entry=entry)
        if reply is None:
            return None

        fields, holder, is_leased = reply
        record = from_entry(found.letter, fields)
        return _Letter(record, feed, status.owner, entry, holder and _text(holder), bool(is_leased))

    async def _take_failed(self, queue: str, failed: FailedJob, letter: _Letter | None, change: Change) -> list[str]:
        """Store a change in place of a failed job's dead letter."""
        change.failed = failed
        if letter is not None:
            if letter.is_leased:
                raise _held_by_redrive(failed.job_id)

            failed.stale_holder = letter.holder
            change.writes.insert(0, Write("remove", letter.feed.prefix, [], None, letter.feed, {"entry": letter.entry}))

        (answer,) = await self._writer.store(scripts.WRITE, queue, [change])
        if answer == ["busy"]:
            raise _held_by_redrive(failed.job_id)
        return answer


def _text(data: bytes) -> str:
    """Decode what may have come from any client."""
    return data.decode(errors="replace")


def _job(description: bytes, value: bytes | None) -> StoredJob:
    job = _read_job(_text(description))
    job.value = value or b""
    return job


def _found(reply: Sequence[Any] | None) -> _Found | None:
    if reply is None:
        return None

    description, call, value, secrets, attempts, letter, lapses_in_ms = reply
    job = _job(description, value)
    job.call = call
    if secrets:
        job.secrets = msgspec.msgpack.decode(secrets)
    if attempts:
        job.attempts = _read_attempts(_text(attempts))
    return _Found(job, letter, lapses_in_ms)


def _group_entries(subject: str, fields: dict[bytes, bytes]) -> dict[str, bytes]:
    """Return the bodies in the hash of a group by their keys, the oldest first."""
    entries = [field.removeprefix(b"body:") for field in fields if field.startswith(b"body:")]
    entries.sort(key=lambda name: int(fields[b"order:" + name]))
    return {f"{subject}/{_text(name)}": fields[b"body:" + name] for name in entries}


def _conflict_of(answer: list[str]) -> Conflict | None:
    if answer[0] != "conflict":
        return None

    _, job_id, *state = answer
    return Conflict(job_id, *map(JobState, state))


def _withdrawal_status(answer: str) -> WithdrawalStatus:
    if answer == ClaimStatus.HELD:
        return WithdrawalStatus.WITHDRAWN
    return WithdrawalStatus(answer)


def _held_by_redrive(job_id: str) -> OMSRuntimeException:
    text = f"a redrive is moving the dead letter of the job {job_id}"
    return error(Code.STORAGE_SERVICE_BUSY, text, next_step="Try again when the redrive has ended")
