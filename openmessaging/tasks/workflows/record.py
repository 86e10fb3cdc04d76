"""The record of a workflow: the ids of its jobs, and the keys of its notes. Nothing here does I/O.

Each job has one note, in its own queue, whose subject says whether the job is open, has failed or was cancelled. A job
that is done has none. Stores count the notes of a subject, so progress costs the same for a workflow of any size, and
a workflow that succeeds leaves nothing behind. Its jobs can still be listed, since their ids follow from their numbers.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Container, Iterator
from enum import StrEnum
from itertools import count
from typing import NamedTuple, TypeGuard

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import (
    WORKFLOWS_VERSION,
    GroupStep,
    OutcomesStep,
    Steps,
    TaskCall,
    TaskStep,
    WorkflowPlace,
    id_prefix,
    read_call_or_empty,
)
from openmessaging.model.jobs.types import JobRecord, JobState

PREFIX = "workflow:"
WATCHED = f"{PREFIX}watched"
"""The subject that lists the workflows which a queue's workers look after."""
PURGED = f"{PREFIX}purged"
"""The subject that lists the workflows of which a purge has taken a part from a queue."""

_LARGE_BYTES = 1 << 20
"""A workflow whose steps are longer than this may be stored in several sends."""


class Tally(StrEnum):
    """The lists in a workflow's record."""

    OPEN = "open"
    FAILED = "failed"
    CANCELLED = "cancelled"
    DOOMED = "doomed"
    """The cancelled steps whose turn has not come yet. They are open in all but the count of progress."""
    NAMED = "named"
    """The jobs whose ids the user has chosen, in any state."""


OPEN_LISTS = ((Tally.OPEN, False), (Tally.DOOMED, False), (Tally.OPEN, True))
"""The tallies of all jobs whose end is still to be stored, each with whether it is that of groups."""


class Entry(NamedTuple):
    """A job in a workflow's record."""

    workflow: str
    """The workflow's key."""
    number: int
    job_id: str
    is_group: bool

    def key(self, tally: Tally) -> str:
        """Return the key of the note that lists the job in a tally."""
        return f"{subject_of_tally(self.workflow, tally, groups=self.is_group)}/{self.number}.{self.job_id}"

    @property
    def open_keys(self) -> list[str]:
        """The keys of the notes that may list the job until its end is stored."""
        tallies = [tally for tally, groups in OPEN_LISTS if groups == self.is_group]
        return [self.key(tally) for tally in tallies]


class Concern(StrEnum):
    """Why a workflow is watched."""

    STEPS = "steps"
    """Its steps may be stranded: by a purge of one of its queues, or by a sender that dies between two sends."""
    STOPPED = "stopped"
    """It was cancelled as a whole, and some of its jobs are still open."""
    NOTES = "notes"
    """It has notes that no job deletes."""


class Watch(NamedTuple):
    """A note that has the workers of a queue look after a workflow."""

    workflow: str
    concern: Concern
    last_id: str
    """The id of the workflow's last job, or an empty string if a worker before 0.6.0 has dropped it."""

    @property
    def key(self) -> str:
        """The key of the note."""
        return f"{WATCHED}/{self.workflow}.{self.concern}.{self.last_id}"


class Purge(NamedTuple):
    """A purge that has taken a part of a workflow."""

    jobs: int
    """How many jobs it has deleted, apart from those that were already counted as cancelled."""
    at_ms: int


def subject_of_tally(workflow: str, tally: Tally, *, groups: bool = False) -> str:
    """Return the subject of a tally. Groups are listed apart from the jobs of tasks, since progress leaves them out."""
    kind = "groups" if groups else "jobs"
    return f"{PREFIX}{workflow}.{tally}-{kind}"


def stop_key(workflow: str) -> str:
    """Return the key of the note which says that a workflow's open jobs are all cancelled."""
    return f"{PREFIX}{workflow}.stopped/all"


def subject_of_purges(workflow: str) -> str:
    """Return the subject in which a store notes how many of a workflow's open jobs each purge has taken."""
    return f"{PREFIX}{workflow}.purged"


def parse_purge(key: str) -> Purge:
    """Read the count and the time of a purge from its note's key. A malformed key counts as no jobs."""
    jobs, _, at_ms = key.rpartition("/")[2].partition(".")
    if not jobs.isdecimal() or not at_ms.isdecimal():
        return Purge(0, 0)

    return Purge(int(jobs), int(at_ms))


def parse_entry(key: str) -> Entry | None:
    """Return the job that a note of a tally lists, or None for any other key."""
    subject, _, name = key.partition("/")
    number, _, job_id = name.partition(".")
    is_in_tally = subject.startswith(PREFIX) and subject.endswith(("-jobs", "-groups"))
    if not is_in_tally or not number.isdecimal():
        return None

    workflow = subject.removeprefix(PREFIX).partition(".")[0]
    return Entry(workflow, int(number), job_id, is_group=subject.endswith("-groups"))


def parse_watch(key: str) -> Watch | None:
    """Return the watch with this key, or None for a key that a later release has written."""
    try:
        workflow, concern, last_id = key.removeprefix(f"{WATCHED}/").split(".", 2)
        return Watch(workflow, Concern(concern), last_id)
    except ValueError:
        return None


def entry_of(call: TaskCall) -> Entry | None:
    """Return a job's entry. It is read from the call's notes, which workers of every release pass on unchanged."""
    return next(filter(None, map(parse_entry, call.notes)), None)


def spans_queues(call: TaskCall) -> bool:
    """Return whether a job is part of a workflow with several queues, of which a purge takes only a part."""
    return call.workflow is not None and len(call.workflow.queues) > 1


def numbered_id(workflow: str, number: int, queue: str) -> str:
    """Return the id of a workflow's job, unless the user has chosen one. It has the form of a random id."""
    digest = hashlib.sha256(f"{workflow}\n{number}".encode()).hexdigest()
    return id_prefix(queue) + digest[:24]


def is_failure_handler(step: object) -> TypeGuard[TaskStep]:
    """Return whether a step runs only after a failure."""
    return isinstance(step, TaskStep) and step.on_failure


def jobs_in(steps: Steps) -> Iterator[TaskStep | GroupStep]:
    """Yield the jobs that run if no step fails. The result of the last one is the result of the steps."""
    for step in steps:
        if isinstance(step, GroupStep):
            for member in step.members:
                yield from jobs_in(member)
            yield step
        elif isinstance(step, TaskStep) and not step.on_failure:
            yield step


def with_record(steps: Steps, chosen_ids: Container[str]) -> Steps:
    """Return the steps of a new workflow, each with its id, its place and the keys of its notes."""
    return _Numbering(steps, chosen_ids).apply(steps)


class _Numbering:
    """Numbers the jobs of one workflow, in the order of `jobs_in`."""

    def __init__(self, steps: Steps, chosen_ids: Container[str]) -> None:
        jobs = list(jobs_in(steps))
        calls = [job for job in jobs if isinstance(job, TaskStep)]
        self._chosen_ids = chosen_ids
        self._numbers = count()
        self._last_id = jobs[-1].id
        self._last_in_queue = {job.queue: number for number, job in enumerate(jobs)}
        self._first_in_queue = {job.queue: number for number, job in reversed(list(enumerate(jobs)))}
        self._task_names = sorted({job.task for job in calls})
        self._is_watched = len(self._last_in_queue) > 1 or len(msgspec.json.encode(steps)) > _LARGE_BYTES
        self._has_outcomes = any(isinstance(job, OutcomesStep) for job in jobs)
        self._place = WorkflowPlace(
            key=os.urandom(12).hex(),
            size=len(jobs),
            calls=len(calls),
            queues=list(self._last_in_queue),
            expires=any(job.call.ttl is not None for job in calls),
        )

    def apply(self, steps: Steps, first: int = 0) -> Steps:
        """Number a chain whose first job gets the number `first`."""
        chain = range(first, first + _count_jobs(steps))
        numbered: Steps = []
        for step in steps:
            if isinstance(step, GroupStep):
                step = self._number_group(step, first, chain)
                first += _count_jobs([step])
            elif isinstance(step, TaskStep) and not step.on_failure:
                step = self._number_job(step, first, chain)
                first += 1
            numbered.append(step)

        return numbered

    def _number_group(self, group: GroupStep, first: int, chain: range) -> GroupStep:
        members = []
        member_first = first
        for member in group.members:
            members.append(self.apply(member, member_first))
            member_first += _count_jobs(member)

        return self._number_job(replace(group, members=members), first, chain)

    def _number_job[S: (TaskStep, GroupStep)](self, step: S, first: int, chain: range) -> S:
        number = next(self._numbers)
        place = replace(self._place, number=number, first=first, last=chain[-1])
        if isinstance(step, GroupStep):
            place = replace(place, members=len(step.members))

        job_id = step.id
        if place.is_last:
            place = replace(place, tasks=self._task_names)
        elif job_id not in self._chosen_ids:
            job_id = numbered_id(place.key, number, step.queue)

        notes = [Entry(place.key, number, job_id, isinstance(step, GroupStep)).key(Tally.OPEN)]

        # A queue's watch must outlast its other jobs. If some of them run beside this one, the upkeep deletes it.
        ends_last = number == self._last_in_queue[step.queue] and self._first_in_queue[step.queue] in chain
        if self._is_watched and ends_last:
            notes.append(Watch(place.key, Concern.STEPS, self._last_id).key)

        call = replace(step.call, notes=notes, part_of=self._last_id, workflow=place)
        if self._has_outcomes:
            call = replace(call, version=WORKFLOWS_VERSION)
        return replace(step, id=job_id, call=call)


def _count_jobs(steps: Steps) -> int:
    return sum(1 for _ in jobs_in(steps))


def may_never_run(record: JobRecord) -> bool:
    """Return whether an unfinished job can be overtaken by its ttl or by a purge, before a worker gets it."""
    if record.state not in (JobState.WAITING, JobState.RETRYING) or not record.call:
        return False
    if b'"ttl"' not in record.call and b'"workflow"' not in record.call:
        return False

    call = read_call_or_empty(record.call)
    place = call.workflow
    return call.ttl is not None or (place is not None and (place.expires or len(place.queues) > 1))
