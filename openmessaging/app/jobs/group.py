"""Looks up and cancels the jobs of one consumer group.

Workers record only what they do. That a job waits is read from its queue, and that it has failed from the dead letters,
so both are right whoever has sent it, and also when no worker was alive to write it down.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from openmessaging.app.jobs.details import with_message, with_records
from openmessaging.app.jobs.format import job_id_of, read_call, task_of
from openmessaging.app.jobs.index import Index, stored_ms
from openmessaging.app.jobs.masking import read_masked
from openmessaging.app.jobs.notes import Notes, waiting_key
from openmessaging.app.jobs.queues import STATES, Cancellations, outline, record
from openmessaging.app.jobs.state import (
    ENDED,
    EXPIRED,
    LOST,
    NO_TIME,
    PROGRESS,
    Entry,
    Job,
    JobState,
    Report,
    after,
    redrives_of,
    report_of,
    value_of,
    with_masks,
)
from openmessaging.model import dead_letter
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    error,
)
from openmessaging.model.formats.codec import Codec
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Capability, DelayedInfo, Driver, QueueInfo
from openmessaging.runtime import clock
from openmessaging.runtime.aio.admin.dead_letters import GROUP as REDRIVING
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.system.attempts import Attempts, no_jitter

MAX_DELAYED = 100_000
"""The most delayed messages that a lookup lists, on a server that cannot find one by its id."""
MAX_TRAIL = 40
"""The latest records of attempts that an entry points to, beside the two of the first attempt."""
OVERDUE_MS = 86_400_000
"""How long after its time a noted job that is in no queue counts as delayed, and not as purged."""
_MESSAGE_ID = re.compile("[0-9a-f]{32}")


class GroupJobs:
    """The jobs of a group in a queue, which is given by its full name.

    The group is None if no worker has started yet, and the app is not at hand. Its jobs can then only be waiting.
    """

    def __init__(self, driver: Driver, queue: str, group: str | None, codec: Codec) -> None:
        self.queue = queue
        self.known_group = group
        self.group = group = group or "default"
        self._driver = driver
        self._codec = codec
        self.stem = f"{queue}.{group}"
        self._states = Index(driver, self.stem + STATES, _take_record)
        self._usual_letters = Index(driver, dead_letter.queue_of(queue, group), _take_letter)
        self._letters: Index[Entry] | None = None
        self._backlog = Index(driver, queue, self._take_message)
        self.cancellations = Cancellations(driver, self.stem)
        self.notes = Notes(driver, self.stem)
        self._retention = 0.0
        self._move_targets: dict[str, GroupJobs] = {}

    async def has_record(self, job_id: str) -> bool:
        """Whether a worker has begun the job, or it was cancelled. Raises as `find`."""
        return (await self._entry(job_id))[1] is not None

    async def find(self, job_id: str, kind: Any = Any) -> Job[Any]:
        """Look a job up. Raises OMSDestinationException 1404 if the group keeps no results; the codec's error."""
        partition, entry = await self._entry(job_id)
        job = await self._find(job_id, kind, partition, entry)
        if job.state is JobState.FAILED and (await self._entry(job_id))[1] != entry:  # sent back, and run meanwhile
            return await self.find(job_id, kind)
        return job

    async def _find(self, job_id: str, kind: Any, partition: int, entry: Entry | None) -> Job[Any]:
        unknown: Job[Any] = Job(job_id, JobState.UNKNOWN)
        stored = None if entry is None else await self._states.message(partition, entry.offset, job_id)
        report = None if stored is None else report_of(stored)
        if entry is None or stored is None or report is None:
            if found := await self._dead(job_id, None, 0.0) or await self._waiting(job_id, 0):
                return found
            has_run_meanwhile = entry is None and await self.has_record(job_id)
            return await self.find(job_id, kind) if has_run_meanwhile else unknown
        lapsed = entry.has_lapsed(now_ms())
        if entry.state is JobState.DONE:
            if lapsed:
                return unknown
            result = value_of(self._codec, report.body, stored.data, kind)
            done = Job(job_id, entry.state, entry.attempt, result=result)
            if report.secrets:
                return with_masks(done, result=read_masked(stored.data, report.secrets))
            return done
        if entry.state is JobState.CANCELLED or (entry.cancelling and lapsed):
            if lapsed and not entry.cancelling:
                return await self._waiting(job_id, 0, only_cancelled=True) or unknown
            return Job(job_id, JobState.CANCELLED, entry.attempt)
        if dead := await self._dead(job_id, entry, 0.0 if entry.state is JobState.RUNNING else report.lasts):
            return dead
        if entry.state is JobState.FAILED:
            state = JobState.RETRYING if await self._is_unsettled(report) else entry.state
            failed: Job[Any] = Job(job_id, state, entry.attempt, error=report.error)
            was_skipped = bool(report.task) and not entry.attempt  # it waits again if the step before it is redriven
            waiting = await self._waiting(job_id, 0 if was_skipped else entry.redrives + 1)
            return waiting or (unknown if lapsed else failed)
        if entry.state is JobState.RUNNING and not lapsed:
            return Job(job_id, entry.state, entry.attempt, value_of(PROGRESS, report.body, stored.data))
        if report.offset is not None and await self._is_gone(job_id, report.partition, report.offset):
            return await self._waiting(job_id, entry.redrives + 1) or await self._dropped(job_id, kind, entry, report)
        if entry.state is JobState.RUNNING:
            return Job(job_id, JobState.RETRYING, entry.attempt, error=LOST)
        return Job(job_id, entry.state, entry.attempt, error=report.error)

    async def moved_to(self, job_id: str) -> GroupJobs | None:
        """Return the jobs of the queue to which a worker has moved a job, or None. Call `find` first."""
        for partition, entry in self._states.known(job_id):
            stored = await self._states.message(partition, entry.offset, job_id)
            report = None if stored is None else report_of(stored)
            if report is not None and report.moved_to:
                target = GroupJobs(self._driver, report.moved_to, self.group, self._codec)
                return self._move_targets.setdefault(report.moved_to, target)
        return None

    async def with_details(self, job: Job[Any]) -> Job[Any]:
        """Add the call, the times and the attempts to what `find` has just returned."""
        job = replace(job, queue=self.queue)
        for partition, entry in self._states.known(job.id):
            records = [await self._states.message(partition, offset, job.id) for offset in entry.trail]
            job = with_records(job, [each for each in records if each is not None])
        if job.attempts or job.state is JobState.DONE:
            return job
        for index in (self._backlog, self._letters or self._usual_letters):
            for partition, entry in index.known(job.id):
                if message := await index.message(partition, entry.offset, job.id):
                    return with_message(job, message)
        note = await self._note(job.id)
        return job if note is None else with_message(job, note)

    async def cancel(self, producer: Producer, job_id: str) -> None:
        """Ask the workers to stop a job, or not to begin it. Call `find` first."""
        if Capability.TABLE not in self._driver.capabilities - self._driver.emulated:
            await self.cancellations.outlast((await self._due_ms(job_id) - now_ms()) / 1000)
        await producer.send(self.cancellations.queue, b"1", key=job_id)
        await producer.send(record(producer, self.stem, job_id, Report(JobState.CANCELLED, self._retention)))

    async def forget(self, producer: Producer, job_id: str, redrives: int) -> None:
        """Make a failed job unknown, by a record that lapses at once. `redrives`: those of its dead letter."""
        _, entry = await self._entry(job_id)
        redrives, attempt = max((redrives, 0), (entry.redrives, entry.attempt) if entry else (0, 0))
        await producer.send(record(producer, self.stem, job_id, Report(JobState.FAILED, NO_TIME, attempt, redrives)))

    async def dead_letter_queue(self, job_id: str) -> str | None:
        """The full name of the queue that has a failed job's dead letter; None if it has left none."""
        _, entry = await self._entry(job_id)
        is_fresh = entry is not None and entry.attempt > 0 and now_ms() - entry.stored_ms < 60_000
        # The record of a failure can overtake its letter.
        async for _ in Attempts(1.2 if is_fresh else 0.0, first=0.04, longest=1.0, draw=no_jitter):
            if await self._dead(job_id, entry, 0.0):
                return (await self._dead_letters()).queue
        return None

    async def _is_unsettled(self, report: Report) -> bool:
        """Whether a task's job may still be in its queue: the worker that has rejected it may have lost its lease."""
        # Only queues of tasks have notes. A listener may acknowledge early, and then fails without a dead letter.
        with suppress(OMSSecurityException):
            if report.exception and report.offset is not None and await self.describe(self.notes.queue):
                return report.offset >= await self._floor(report.partition)
        return False

    async def _is_gone(self, job_id: str, partition: int, offset: int) -> bool:
        """Whether the group has passed a job's message, or its queue was deleted since."""
        if offset < await self._floor(partition) or (info := await self.describe(self.queue)) is None:
            return True
        if Capability.RECALL not in self._driver.capabilities - self._driver.emulated:
            return False  # other systems may keep a retry elsewhere
        if partition >= len(info.offsets) or offset >= info.offsets[partition][1]:
            return True
        return await self._backlog.message(partition, offset, job_id) is None

    async def was_purged(self, job_id: str, message_id: str) -> bool:
        """Whether a delayed job has lost its message, which its note cannot tell."""
        if Capability.RECALL not in self._driver.capabilities and Capability.DELAY not in self._driver.emulated:
            return False
        if (await self.describe(self.queue)) is not None and await self._delayed(message_id):
            return False
        await await_commits(self._driver)
        await self._is_queued(job_id, 0)  # which reads the backlog
        return not self._backlog.known(job_id) and not await self.has_record(job_id)

    async def _note(self, job_id: str) -> Message | None:
        try:
            return await self.notes.get(waiting_key(job_id))
        except OMSSecurityException:  # an account for a listener's jobs, which have no notes
            return None

    async def _dropped(self, job_id: str, kind: Any, entry: Entry, report: Report) -> Job[Any]:
        """The state of a job that began, but whose message expired or was purged before it ended."""
        if not 0 < report.expires_ms <= now_ms():
            return Job(job_id, JobState.UNKNOWN)
        await await_commits(self._driver)
        if (await self._entry(job_id))[1] != entry:  # a last attempt has ended meanwhile
            return await self.find(job_id, kind)
        last = LOST if entry.state is JobState.RUNNING else report.error
        return Job(job_id, JobState.FAILED, entry.attempt, error=f"{EXPIRED}, after: {last}" if last else EXPIRED)

    async def _entry(self, job_id: str) -> tuple[int, Entry | None]:
        """The partition that has a job's state, and the latest state recorded there."""
        info = None
        with suppress(OMSDestinationException):
            info = await outline(self._driver, self._states.queue)
        if info is None and self.known_group is None:
            return 0, None
        if info is None:
            text = f"the group {self.group} of {self.queue} keeps no results"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Give its listener keep_results=, and start it")
        self._retention = info.config.get("retention_age") or 0.0
        partition = partition_of_key(job_id, info.partitions)
        entries = await self._states.entries(partition, *info.offsets[partition], self._since_ms())
        return partition, entries.get(job_id)

    async def _dead(self, job_id: str, entry: Entry | None, keep: float) -> Job[Any] | None:
        """The job if its latest attempt has left a dead letter, which counts for `keep` seconds (0: the most)."""
        letters = await self._dead_letters()
        info = await self.describe(letters.queue)
        for partition, (start, end) in enumerate(info.offsets if info else ()):
            letter = (await letters.entries(partition, start, end, self._since_ms())).get(job_id)
            if letter is None or (entry is not None and letter.redrives < entry.redrives):
                continue
            # A copy in the queue may also be one that was sent back for another group.
            if info and REDRIVING in info.groups and (redriven := await self._waiting(job_id, letter.redrives + 1)):
                return redriven
            if keep and letter.stored_ms + keep * 1000 <= now_ms():
                return Job(job_id, JobState.UNKNOWN)
            if message := await letters.message(partition, letter.offset, job_id):
                reason = str(message.properties.get(f"{dead_letter.PREFIX}reason", ""))
                return Job(job_id, JobState.FAILED, letter.attempt, error=reason)
        return None

    async def _dead_letters(self) -> Index[Entry]:
        """The index of the group's dead-letter queue, which the system may name in its own way."""
        if self._letters is None:
            try:
                name = (await self._driver.describe_group(self.queue, self.group)).dead_letter_queue
            except OMSRuntimeException:  # no worker has started yet, or the account may not look at groups
                return self._usual_letters
            self._letters = self._letters or Index(self._driver, name, _take_letter)
        return self._letters

    async def _waiting(self, job_id: str, redrives: int, *, only_cancelled: bool = False) -> Job[Any] | None:
        """The job if the group has yet to settle its message, one that was redriven at least so often."""
        if not await self._is_queued(job_id, redrives):
            return None
        if self.known_group is not None and await self.cancellations.has(job_id):  # which outlasts the record
            return Job(job_id, JobState.CANCELLED)
        return None if only_cancelled else Job(job_id, JobState.WAITING)

    async def _is_queued(self, job_id: str, redrives: int) -> bool:
        info = await self.describe(self.queue)
        if info is None:  # a later step may be the first job of its queue
            return not redrives and await self._is_noted(job_id, 0)
        floors = await self.committed_offsets()
        for partition, (start, end) in enumerate(info.offsets):
            floor = max(start, floors[partition] if partition < len(floors) else 0)
            # A seek or a restore moves the group back. Usually a concurrent lookup has only seen a later floor.
            if floor < (dropped := self._backlog.start(partition)) and await self._floor(partition) < dropped:
                self._backlog.forget(partition)
            entry = (await self._backlog.entries(partition, floor, end)).get(job_id)
            if entry is not None and entry.redrives >= redrives and not entry.has_lapsed(now_ms()):
                return True
        if redrives:
            return False
        if await self._is_noted(job_id, info.delayed):
            return True
        may_wait = info.delayed > 0 or Capability.DELAY in self._driver.emulated  # RabbitMQ cannot count them
        return may_wait and await self._delayed(job_id) is not None

    async def _is_noted(self, job_id: str, delayed: int) -> bool:
        """Whether a task's job waits for its time or for an earlier step. `delayed`: as `QueueInfo.delayed`."""
        note = await self._note(job_id)
        return note is not None and self.note_holds(read_call(note.data).due_ms, delayed)

    def note_holds(self, due_ms: int, delayed: int) -> bool:
        """Whether a noted job that is in no queue is still to come, and was not purged."""
        if not due_ms:
            return True
        is_counted = Capability.RECALL in self._driver.capabilities - self._driver.emulated
        return (delayed > 0 or not is_counted) and now_ms() < due_ms + OVERDUE_MS

    async def _due_ms(self, job_id: str) -> int:
        """The time to which a job that `find` has just seen is delayed; 0 or a past one if it is not."""
        if (note := await self._note(job_id)) is not None:
            return read_call(note.data).due_ms
        for partition, entry in self._backlog.known(job_id):
            if message := await self._backlog.message(partition, entry.offset, job_id):
                return stored_ms(message) + (message.get_header("delayTime") or 0)
        return delayed.due_ms if (delayed := await self._delayed(job_id)) else 0

    async def _delayed(self, job_id: str) -> DelayedInfo | None:
        can_find = Capability.RECALL in self._driver.capabilities or Capability.DELAY in self._driver.emulated
        if not can_find or not _MESSAGE_ID.fullmatch(job_id):
            return None
        try:
            return await self._driver.find_delayed(self.queue, job_id)
        except OMSRuntimeException as failure:
            if not isinstance(failure, OMSUnsupportException) and failure.field != "operation":  # an older server
                raise
        listed = await self._driver.list_delayed(self.queue, MAX_DELAYED)
        return next((each for each in listed if each.message_id == job_id), None)

    async def _floor(self, partition: int) -> int:
        floors = await self.committed_offsets()
        return floors[partition] if partition < len(floors) else 0

    async def committed_offsets(self) -> Sequence[int]:
        """By partition, the offset below which the group has settled all; none if that is not known."""
        if not getattr(self._driver, "groups_have_offsets", True):  # RabbitMQ's count settlements
            return ()
        try:
            return (await self._driver.describe_group(self.queue, self.group)).committed_offsets
        except OMSDestinationException:  # no worker has started yet
            return ()

    async def describe(self, queue: str) -> QueueInfo | None:
        """The state of a queue; None if it does not exist."""
        try:
            return await self._driver.describe_queue(queue)
        except OMSDestinationException:
            return None

    def _since_ms(self) -> int:
        return now_ms() - int(self._retention * 1000) if self._retention else 0

    def _take_message(self, entries: dict[str, Entry], message: Message) -> None:
        at_ms = stored_ms(message)
        expires_ms = message.get_header("expireTime") or 0
        until_ms = expires_ms if expires_ms >= at_ms else 0
        entry = Entry(
            JobState.WAITING, message.offset or 0, at_ms, until_ms, redrives_of(message), task=_shared(task_of(message))
        )
        _put(entries, job_id_of(message), entry)


async def await_commits(driver: Driver) -> None:
    """Wait until what has been committed so far can be read."""
    if Capability.TRANSACTIONS in driver.capabilities:
        with suppress(OMSSecurityException):
            await driver.commit((), ())


def entry_of(report: Report, message: Message, task: str | None = None, trail: tuple[int, ...] = ()) -> Entry:
    """Convert one record of a job's state to an index entry, without looking at earlier records."""
    offset, at_ms = message.offset or 0, stored_ms(message)
    lapses = report.state is JobState.RUNNING or report.state in ENDED
    until_ms = at_ms + int(report.lasts * 1000) if lapses else 0
    return Entry(report.state, offset, at_ms, until_ms, report.redrives, report.attempt, False, task, trail)


def _take_record(entries: dict[str, Entry], message: Message) -> None:
    report, job_id = report_of(message), message.key
    if report is None or job_id is None:
        return
    old = entries.get(job_id)
    offset, trail = message.offset or 0, () if old is None else old.trail
    if report.worker or report.state is not JobState.RUNNING:
        trail = (*trail[:2], *trail[2:][1 - MAX_TRAIL :], offset)
    task = _shared(report.task) or (None if old is None else old.task)
    new = after(old, entry_of(report, message, task, trail))
    if new is not old:
        _put(entries, job_id, new)


def _take_letter(entries: dict[str, Entry], message: Message) -> None:
    count = message.properties.get(f"{dead_letter.PREFIX}delivery-count")
    attempt = count if isinstance(count, int) else 0
    task = _shared(task_of(message))
    entry = Entry(JobState.FAILED, message.offset or 0, stored_ms(message), 0, redrives_of(message), attempt, task=task)
    _put(entries, job_id_of(message), entry)


def _shared(task: str | None) -> str | None:
    return task and sys.intern(task)


def _put(entries: dict[str, Entry], job_id: str, entry: Entry) -> None:
    entries.pop(job_id, None)
    entries[job_id] = entry


def now_ms() -> int:
    """The time in ms since 1970, which a test kit may set."""
    return clock.time_ns() // 1_000_000
