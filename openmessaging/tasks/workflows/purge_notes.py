"""The notes that a store leaves in the records of workflows when it purges a queue. Nothing here does I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.jobs.workflow_record import PREFIX

PURGED = f"{PREFIX}purged"
"""The subject under which a queue lists the workflows that have lost jobs in a purge."""
_ALL_PURGED = f"{PURGED}/all."
"""The key prefix of the note that a queue leaves when it drops the records of all workflows, as when it is deleted."""


class Purge(NamedTuple):
    """A purge of one queue that has deleted some of a workflow's jobs."""

    jobs: int
    """How many jobs it has deleted, apart from those that were already counted as cancelled."""
    ended: int
    """How many of the workflow's jobs were listed there as failed or cancelled at that time."""

    def key(self, workflow: str, now_ms: int) -> str:
        """Return the key of the purge's note."""
        return f"{subject_of_purges(workflow)}/{self.jobs}.{self.ended}.{now_ms}"


def subject_of_purges(workflow: str) -> str:
    """Return the subject in which a store notes how many of a workflow's open jobs each purge has taken."""
    return f"{PREFIX}{workflow}.purged"


def parse_purge(key: str) -> Purge:
    """Read the counts of a purge from its note's key. A malformed key counts as no jobs."""
    try:
        jobs, ended, _ = map(int, key.rpartition("/")[2].split("."))
    except ValueError:
        return Purge(0, 0)

    return Purge(jobs, ended)


def count_purged(purges: Sequence[Purge], ended: int) -> int:
    """Count how many of a workflow's jobs were deleted by purges of one queue.

    `ended` is the number of its jobs that this queue now lists as failed or cancelled.
    A job that fails or is cancelled at the very moment of a purge may be listed after the purge has counted it. Unless
    jobs are moved to the queue, nothing else makes those lists longer, since a purge leaves no job that could end.
    """
    purged = 0
    most_ended = 0
    present = Purge(0, ended)  # Like the note of a retry, it takes no jobs and only tells how long the lists are.
    for purge in [*purges, present]:
        listed_late = max(purge.ended - most_ended, 0)
        purged = max(purged - listed_late, 0) + purge.jobs

        # Retried jobs may fill the lists again, unless a further purge has taken them.
        most_ended = purge.ended if purge.jobs else max(purge.ended, most_ended)

    return purged


def is_record_lost(page: NotePage, workflow: str) -> bool:
    """Return whether a queue may have dropped a workflow's record. `page` is the first page of `PURGED`.

    The note of a loss names the greatest key of the workflows that it has affected. So it covers them all, whatever the
    clocks say. A later workflow has a greater key, unless its sender's clock is behind that of an earlier sender.
    """
    # The note of a loss is the oldest, because all others were deleted when it was written.
    oldest = next(iter(page.offsets), "")
    return oldest.startswith(_ALL_PURGED) and workflow <= oldest.removeprefix(_ALL_PURGED)
