"""Gives the steps of a new workflow their numbers, their ids and their places in its record. Nothing here does I/O."""

from __future__ import annotations

import os
from collections.abc import Callable, Container
from itertools import count

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import WORKFLOWS_VERSION, GroupStep, OutcomesStep, Steps, TaskStep, WorkflowPlace
from openmessaging.model.jobs.workflow_record import Concern, Entry, Tally, Watch, jobs_in, new_key, numbered_id

_LARGE_BYTES = 1 << 20
"""A workflow whose steps are longer than this may be stored in several sends."""


def with_record(steps: Steps, chosen_ids: Container[str], now_ms: int, full_name: Callable[[str], str]) -> Steps:
    """Return the steps of a new workflow, each with its id, its place and the keys of its notes."""
    return _Numbering(new_key(now_ms, os.urandom(10)), steps, chosen_ids, full_name).apply(steps)


def _queues_of(jobs: list[TaskStep | GroupStep], full_name: Callable[[str], str]) -> list[str]:
    """Return the queues of a workflow's jobs, as `WorkflowPlace.queues` has them."""
    names = list(dict.fromkeys(job.queue for job in [jobs[-1], *jobs]))
    if not any("://" in name for name in names):
        return names

    return list(dict.fromkeys(map(full_name, names)))


class _Numbering:
    """Numbers the jobs of one workflow, in the order of `jobs_in`."""

    def __init__(self, key: str, steps: Steps, chosen_ids: Container[str], full_name: Callable[[str], str]) -> None:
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
            key=key,
            size=len(jobs),
            calls=len(calls),
            queues=_queues_of(jobs, full_name),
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
            notes.append(Watch.of(place, Concern.STEPS, self._last_id).key)

        call = replace(step.call, notes=notes, part_of=self._last_id, workflow=place)
        if self._has_outcomes:
            call = replace(call, version=WORKFLOWS_VERSION)
        return replace(step, id=job_id, call=call)


def _count_jobs(steps: Steps) -> int:
    return sum(1 for _ in jobs_in(steps))
