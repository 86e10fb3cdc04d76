"""`WriteBuffer`: collects the steps of an `enqueue_many` for as long as they can share one write. It does no I/O."""

from __future__ import annotations

from typing import Any

import msgspec

from openmessaging.model.jobs.call import TaskStep
from openmessaging.model.jobs.workflow_record import jobs_in
from openmessaging.tasks.submission import Submission

MAX_JOBS = 1_000
"""The most jobs in one write. Redis serves nobody else during a write, and our own broker holds its lock."""
MAX_BYTES = 1 << 20
"""The most bytes of encoded steps in one write, unless a single step is larger."""

_encode = msgspec.json.Encoder().encode


class WriteBuffer:
    """The submissions for one write, beginning with `first`."""

    def __init__(self, first: Submission[Any]) -> None:
        self.submissions: list[Submission[Any]] = []
        self.is_full = False
        """Whether no further submission can join them."""
        self._first = first
        self._database = first.awaited_database()
        self._is_atomic = is_stored_atomically(first)
        self._chosen_ids: set[str] = set()
        self._jobs = 0
        self._bytes = 0

        self.add(first)
        self.is_full |= not self._can_share(first)

    def add(self, submission: Submission[Any]) -> bool:
        """Add a submission and return True, or return False if it belongs in another write.

        Raises as `Submission.awaited_database`.
        """
        request = submission.request
        steps = request.steps
        is_one_job = len(steps) == 1 and type(steps[0]) is TaskStep
        jobs = self._jobs + (1 if is_one_job else len(list(jobs_in(steps))))
        size = self._bytes + len(_encode(steps))

        has_room = jobs <= MAX_JOBS and size <= MAX_BYTES
        if self.submissions and not (has_room and self._goes_with_others(submission)):
            return False

        self.submissions.append(submission)
        self._chosen_ids |= request.chosen_ids
        self._jobs = jobs
        self._bytes = size
        self.is_full = jobs >= MAX_JOBS or size >= MAX_BYTES
        return True

    def _goes_with_others(self, submission: Submission[Any]) -> bool:
        first = self._first
        if submission.tasks is not first.tasks or submission.connection is not first.connection:
            return False
        if submission.awaited_database() != self._database or submission.wait_for_room != first.wait_for_room:
            return False
        return self._can_share(submission) and self._chosen_ids.isdisjoint(submission.request.chosen_ids)

    def _can_share(self, submission: Submission[Any]) -> bool:
        request = submission.request
        if request.unique or submission.tasks.is_eager:  # A write has room for only one unique key.
            return False
        if self._is_atomic:
            return True
        if submission.wait_for_room:  # The repeat of a write that was refused in part would store some jobs twice.
            return False

        # Elsewhere a job with notes or a chosen id takes several sends, whose order protects it from a crash.
        match request.steps:
            case [TaskStep() as step]:
                return not (request.chosen_ids or step.delay or step.call.due_ms)
        return False


def is_stored_atomically(submission: Submission[Any]) -> bool | None:
    """Return whether a submission's store makes a write as a whole or not at all, or None until that store is open."""
    if submission.tasks.is_eager:
        return False
    if submission.connection is not None or submission.owner.joins_django():
        return True
    return submission.owner.client().is_atomic
