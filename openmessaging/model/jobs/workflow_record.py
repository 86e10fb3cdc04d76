"""The record of a workflow: the ids of its jobs, and the keys of its notes. Nothing here does I/O.

Each job has one note, in its own queue, whose subject says whether the job is open, has failed or was cancelled. A job
that is done has none. Stores count the notes of a subject, so progress costs the same for a workflow of any size, and
a workflow that succeeds leaves nothing behind. Its jobs can still be listed, since their ids follow from their numbers.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple, TypeGuard
from urllib.parse import quote, unquote

from openmessaging.model.jobs.call import (
    GROUP,
    GroupStep,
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

_TIME_DIGITS = 12
"""A workflow's key begins with so many hexadecimal digits of the time at which it was made."""

_MAX_QUEUES_BYTES = 1_500
"""How much of a watch's key its queues may take. PostgreSQL cannot index a key of much over 2,000 bytes."""
_OTHER_QUEUES = "*"
"""Stands for the queues that a watch does not name."""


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
    queue_list: str
    """The encoded names of the workflow's queues, separated by commas. It is empty if there is only one queue."""

    @classmethod
    def of(cls, place: WorkflowPlace, concern: Concern, last_id: str) -> Watch:
        """Make a watch for a workflow. It lists all queues, because a worker's app may declare only some."""
        return cls(place.key, concern, last_id, _list_queues(tuple(place.queues)))

    @classmethod
    def of_notes(cls, entry: Entry, call: TaskCall) -> Watch:
        """Make the watch that has workers delete a job's notes once its workflow is over."""
        if call.workflow is None:  # A worker before 0.6.0 has dropped it.
            return cls(entry.workflow, Concern.NOTES, call.part_of, _OTHER_QUEUES)

        return cls.of(call.workflow, Concern.NOTES, call.part_of)

    def naming(self, queues: Sequence[str]) -> Watch:
        """Return a watch for use in any of a workflow's queues, which are more than this one names after a move."""
        is_complete = len(queues) <= max(len(self.queues), 1)
        return self if is_complete else self._replace(queue_list=_list_queues(tuple(queues)))

    @property
    def key(self) -> str:
        """The key of the note."""
        return f"{WATCHED}/{self.workflow}.{self.concern}.{self.queue_list}.{self.last_id}"

    @property
    def queues(self) -> list[str]:
        """The queues that the watch names, beginning with that of the last job. A lone queue is not named."""
        return [unquote(name) for name in self.queue_list.split(",") if name not in ("", _OTHER_QUEUES)]

    @property
    def names_all_queues(self) -> bool:
        """Whether the list of queues is complete. It is not if the names were too long or unknown."""
        return not self.queue_list.endswith(_OTHER_QUEUES)


@lru_cache(64)
def _list_queues(queues: tuple[str, ...]) -> str:
    """Encode the names of queues for the key of a watch, in which dots and slashes are separators."""
    if len(queues) == 1:
        return ""

    text = ",".join(quote(name, safe="").replace(".", "%2E") for name in queues)
    if len(text) <= _MAX_QUEUES_BYTES:
        return text

    whole_names = text[:_MAX_QUEUES_BYTES].rpartition(",")[0]
    return f"{whole_names},{_OTHER_QUEUES}"


def subject_of_tally(workflow: str, tally: Tally, *, groups: bool = False) -> str:
    """Return the subject of a tally. Groups are listed apart from the jobs of tasks, since progress leaves them out."""
    kind = "groups" if groups else "jobs"
    return f"{PREFIX}{workflow}.{tally}-{kind}"


def stop_key(workflow: str) -> str:
    """Return the key of the note which says that a workflow's open jobs are all cancelled."""
    return f"{PREFIX}{workflow}.stopped/all"


def subject_of_moves(workflow: str) -> str:
    """Return the subject that lists the queues to which workers have moved some of a workflow's jobs."""
    return f"{PREFIX}{workflow}.moves"


def move_key(workflow: str, target: str) -> str:
    """Return the key of the note which says that a job has left for the queue with the full name `target`."""
    return f"{subject_of_moves(workflow)}/{quote(target, safe='')}"


def target_of_move(key: str) -> str:
    """Return the full name of the queue that the note of a move names."""
    return unquote(key.rpartition("/")[2])


def in_namespace_of(queue: str, name: str) -> str:
    """Return the full name of a queue. If `name` has no namespace, it gets that of `queue`."""
    if "://" in name:
        return name

    return f"{queue.partition('://')[0]}://{name}"


def new_key(now_ms: int, random: bytes) -> str:
    """Return the key of a new workflow, given ten random bytes."""
    return f"{now_ms:0{_TIME_DIGITS}x}{random.hex()}"


def made_ms(workflow: str) -> int:
    """Return the time at which a workflow was made, or 0 if its key is malformed."""
    try:
        return int(workflow[:_TIME_DIGITS], 16)
    except ValueError:
        return 0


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
        workflow, concern, queue_list, last_id = key.removeprefix(f"{WATCHED}/").split(".", 3)
        return Watch(workflow, Concern(concern), last_id, queue_list)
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


def may_never_run(record: JobRecord) -> bool:
    """Return whether an unfinished job can be overtaken by its ttl, or lose an earlier step to a drop."""
    if record.state not in (JobState.WAITING, JobState.RETRYING) or not record.call:
        return False
    if b'"ttl"' not in record.call and b'"workflow"' not in record.call:
        return False

    call = read_call_or_empty(record.call)
    place = call.workflow
    if place is None:
        return call.ttl is not None

    is_pending = bool(call.after) or record.task == GROUP
    return is_pending or call.ttl is not None or place.expires or len(place.queues) > 1
