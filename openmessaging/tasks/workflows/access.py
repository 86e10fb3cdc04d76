"""`JobAccess`: reads the jobs and workflow records of one consumer group, in any of its queues."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.model.errors import OMSDestinationException
from openmessaging.model.jobs.call import GROUP, TaskCall, WorkflowPlace, read_call_or_empty
from openmessaging.model.jobs.operations import LARGEST_PAGE, JobConditions, NotePage
from openmessaging.model.jobs.packing import with_steps
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.jobs.workflow_record import (
    OPEN_LISTS,
    Entry,
    Tally,
    entry_of,
    in_namespace_of,
    numbered_id,
    parse_entry,
    subject_of_moves,
    subject_of_tally,
    target_of_move,
)
from openmessaging.runtime.clock import now_ms
from openmessaging.system.batching import Batcher
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.workflows.purge_notes import PURGED
from openmessaging.tasks.workflows.repairs import RepairLogs, log_subject
from openmessaging.tasks.workflows.rules import Workflow

LOOKUPS_AT_ONCE = 25
"""How many jobs are read or changed concurrently, so that they share round trips and syncs."""

_PAST_ALL_NOTES = 2**53


class FoundJob(NamedTuple):
    """A job's record, with its queue and its decoded call."""

    queue: JobQueue
    record: JobRecord
    call: TaskCall

    @classmethod
    def of(cls, queue: JobQueue, record: JobRecord) -> FoundJob:
        """Decode the call of a record."""
        call = read_call_or_empty(record.call)
        with suppress(ValueError, RecursionError):  # The worker that gets such a job says what is wrong with it.
            call = with_steps(call)
        return cls(queue, record, call)

    @property
    def is_pending(self) -> bool:
        """Whether the job has no message, because it is a group or a step that waits for an earlier one."""
        return self.record.task == GROUP or bool(self.call.after)

    def belongs_to(self, place: WorkflowPlace) -> bool:
        """Return whether the job's call says that it is part of a certain workflow."""
        entry = entry_of(self.call)
        return entry is not None and entry.workflow == place.key


class JobAccess:
    """The jobs of one consumer group.

    Args:
        store: The job store.
        home: Any queue of the group. The other queues are taken to have the same group and retention.
        tasks: The app's tasks, which say how long jobs are kept.
        full_name: Adds the namespace to the name of a step's queue.
        is_indexed: Whether the store knows which jobs have a message. The emulation does not.
    """

    def __init__(
        self, store: JobStore, home: JobQueue, tasks: TaskRegistry, full_name: Callable[[str], str], *, is_indexed: bool
    ) -> None:
        self.store = store
        self.home = home
        self.tasks = tasks
        self.full_name = full_name
        self.is_indexed = is_indexed
        self.repair_logs = RepairLogs(store)
        self.reviving = asyncio.Lock()
        """Lets one of the members that are retried together read their group's plan."""
        self._purge_checks: dict[JobQueue, Batcher[None, NotePage]] = {}

    def queue(self, name: str) -> JobQueue:
        """Return the queue that a step names."""
        return self.home.sibling(self.full_name(name))

    async def queues_of(self, place: WorkflowPlace) -> list[JobQueue]:
        """Return the queues of a workflow, including those to which its jobs were moved."""
        return await self.with_move_targets(self.queues_named(place.queues), place.key)

    async def with_move_targets(self, queues: Sequence[JobQueue], workflow: str) -> list[JobQueue]:
        """Return some queues of a workflow, followed by any others to which its jobs were moved from them."""
        return list(dict.fromkeys([*queues, *await self.move_targets(queues, workflow)]))

    async def move_targets(self, queues: Sequence[JobQueue], workflow: str) -> list[JobQueue]:
        """Return the queues to which workers have moved a workflow's jobs from some queues."""
        names: set[str] = set()
        for queue in queues:
            async for keys in self.keys(queue, subject_of_moves(workflow)):
                names.update(map(target_of_move, keys))

        return self.queues_named(sorted(names))

    def queues_named(self, names: Iterable[str]) -> list[JobQueue]:
        """Return a workflow's queues by name. A name without a namespace gets that of the `home` queue."""
        return [self.home.sibling(in_namespace_of(self.home.name, name)) for name in names]

    def workflow(self) -> Workflow:
        """Return a `Workflow` that has no changes yet."""
        return Workflow(self.tasks, self.full_name, now_ms())

    async def store_changes(self, queue: JobQueue, changes: Changes) -> None:
        """Store changes to existing workflows, which depend on no condition."""
        if changes:
            await self.store.enqueue(queue, replace(changes, is_follow_up=True), JobConditions())

    # ---- jobs --------------------------------------------------------------------------------------------------------

    async def get(self, queue: JobQueue, job_id: str) -> FoundJob:
        """Return a job, whose state is `unknown` if its queue does not have it."""
        try:
            found = await self.store.get([queue], job_id)
        except OMSDestinationException:  # The queue was deleted.
            found = {}

        return FoundJob.of(queue, found.get(queue) or JobRecord(job_id, JobState.UNKNOWN))

    async def get_many(self, jobs: Sequence[tuple[JobQueue, str]]) -> list[FoundJob]:
        """Return several jobs, given as their queues and ids."""
        found: list[FoundJob] = []
        for start in range(0, len(jobs), LOOKUPS_AT_ONCE):
            some = jobs[start : start + LOOKUPS_AT_ONCE]
            found += await asyncio.gather(*(self.get(queue, job_id) for queue, job_id in some))

        return found

    async def find(self, queues: Sequence[JobQueue], job_id: str) -> FoundJob | None:
        """Return a job from the first of some queues that has it."""
        for queue in queues:
            job = await self.get(queue, job_id)
            if job.record.state is not JobState.UNKNOWN:
                return job

        return None

    async def numbered_jobs(self, place: WorkflowPlace, first: int, last: int, last_id: str) -> AsyncIterator[FoundJob]:
        """Yield a workflow's jobs with the numbers from `first` to `last`, leaving out those that are not kept."""
        queues = self.queues_named(place.queues)
        chosen_ids = {place.size - 1: last_id}
        for queue in queues:
            async for entries in self.entries(queue, place.key, Tally.NAMED):
                chosen_ids |= {entry.number: entry.job_id for entry in entries}

        for start in range(first, last + 1, LOOKUPS_AT_ONCE):
            candidates = [
                (number, queue, chosen_ids.get(number) or numbered_id(place.key, number, queue.name))
                for number in range(start, min(start + LOOKUPS_AT_ONCE, last + 1))
                for queue in queues
            ]
            for job in await self.get_members(place, candidates):
                yield job

    async def get_members(
        self, place: WorkflowPlace, candidates: Sequence[tuple[int, JobQueue, str]]
    ) -> list[FoundJob]:
        """Return some jobs of a workflow in their order, including those that were moved.

        Each candidate is the number of a job, with a queue and an id that it may have. Unknown jobs are left out.
        """
        jobs = await self.get_many([(queue, job_id) for _, queue, job_id in candidates])
        found: dict[int, FoundJob] = {}
        for (number, _, _), job in zip(candidates, jobs, strict=True):
            # An id that the user has chosen may also be that of an unrelated job in another queue.
            is_best_match = number not in found or job.belongs_to(place)
            if job.record.state is not JobState.UNKNOWN and is_best_match:
                found[number] = job

        missing = {job_id: number for number, _, job_id in candidates if number not in found}
        for job in await self.moved_jobs(place, list(missing)):
            found[missing[job.record.id]] = job

        return [found[number] for number in sorted(found)]

    async def moved_jobs(self, place: WorkflowPlace, job_ids: Sequence[str]) -> list[FoundJob]:
        """Look for some jobs of a workflow in the queues to which its jobs were moved, and return those found."""
        if not job_ids:
            return []

        targets = await self.move_targets(self.queues_named(place.queues), place.key)
        jobs = await self.get_many([(queue, job_id) for job_id in job_ids for queue in targets])
        return [job for job in jobs if job.belongs_to(place)]

    # ---- notes -------------------------------------------------------------------------------------------------------

    async def _page(self, queue: JobQueue, subject: str, after: int = -1) -> NotePage:
        try:
            return await self.store.notes(queue, subject, after)
        except OMSDestinationException:  # The queue was deleted.
            return NotePage({}, 0)

    async def total(self, queue: JobQueue, subject: str) -> int:
        """Count the notes of a subject."""
        return (await self._page(queue, subject, _PAST_ALL_NOTES)).total

    async def purged_workflows(self, queue: JobQueue) -> NotePage:
        """List the first workflows that have lost jobs in a purge of a queue. Concurrent callers share one read."""
        if queue not in self._purge_checks:
            self._purge_checks[queue] = Batcher(partial(self._read_purged_workflows, queue))

        return await self._purge_checks[queue].submit(None, 0, gather=True)

    async def _read_purged_workflows(self, queue: JobQueue, callers: list[None]) -> list[NotePage]:
        return [await self._page(queue, PURGED)] * len(callers)

    async def keys(self, queue: JobQueue, subject: str) -> AsyncIterator[list[str]]:
        """Yield the keys of a subject's notes in pages, the oldest first."""
        after = -1
        while True:
            page = await self._page(queue, subject, after)
            if page.offsets:
                after = max(page.offsets.values())
                yield list(page.offsets)
            if len(page.offsets) < LARGEST_PAGE:
                return

    async def entries(
        self, queue: JobQueue, workflow: str, tally: Tally, *, groups: bool = False
    ) -> AsyncIterator[list[Entry]]:
        """Yield the jobs of a tally in pages, the oldest first."""
        async for keys in self.keys(queue, subject_of_tally(workflow, tally, groups=groups)):
            yield [entry for key in keys if (entry := parse_entry(key))]

    async def listed(self, jobs: Iterable[tuple[JobQueue, Entry]], tally: Tally) -> set[Entry]:
        """Return the given jobs that their workflow lists as open, failed and so on. Each list is read once."""
        wanted: dict[tuple[JobQueue, str], dict[str, Entry]] = defaultdict(dict)
        for queue, entry in jobs:
            key = entry.key(tally)
            wanted[queue, subject_of(key)][key] = entry

        found: set[Entry] = set()
        for (queue, subject), missing in wanted.items():
            async for keys in self.keys(queue, subject):
                found.update(missing.pop(key) for key in keys if key in missing)
                if not missing:
                    break

        return found

    async def all_entries(self, queue: JobQueue, workflow: str, tally: Tally) -> AsyncIterator[list[Entry]]:
        """Yield the jobs of a tally in pages, and then its groups."""
        for groups in (False, True):
            async for entries in self.entries(queue, workflow, tally, groups=groups):
                yield entries

    async def open_entries(self, queue: JobQueue, workflow: str) -> AsyncIterator[list[Entry]]:
        """Yield the jobs whose end is still to be stored in pages, the groups last."""
        for tally, groups in OPEN_LISTS:
            async for entries in self.entries(queue, workflow, tally, groups=groups):
                yield entries

    async def count_open(self, queues: Sequence[JobQueue], workflow: str) -> int:
        """Count the open jobs of a workflow in some queues, including its groups."""
        subjects = [subject_of_tally(workflow, tally, groups=groups) for tally, groups in OPEN_LISTS]
        return sum(await asyncio.gather(*(self.total(queue, subject) for queue in queues for subject in subjects)))

    async def delete_group(self, queue: JobQueue, group_id: str) -> None:
        """Delete the plan, the entries and the repair log of a group, a page at a time."""
        for subject in (f"group:{group_id}", log_subject(group_id)):
            while keys := list((await self.store.notes(queue, subject)).offsets):
                await self.store_changes(queue, Changes(freed=[(queue.name, key) for key in keys]))
