"""Looks jobs up without reading their queue or their dead letters, which a system such as SQS does not allow."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.store.emulated.lookup import JobLookup


class ExternalLookup(JobLookup):
    """Finds jobs in the second system alone. A job waits if it has a note, and has failed if its record says so."""

    reads_queues = False

    async def committed_offsets(self) -> Sequence[int]:
        """Return no offsets, since they only serve to read the queue."""
        return ()

    async def await_commits(self) -> None:
        """Return at once, since no record is part of a transaction."""

    async def was_purged(self, job_id: str, message_id: str) -> bool:  # noqa: ARG002
        """Return False. The `Sweeper` deletes the note of a job that was purged."""
        return False

    def note_holds(self, due_ms: int, delayed: int) -> bool:  # noqa: ARG002
        """Return True, however long the job has been waiting."""
        return True

    async def dead_letter_queue(self, job_id: str) -> str | None:
        """Return the group's dead-letter queue if a job has failed there, and None for a step that never ran."""
        job = await self.find(job_id)
        entry = await self._entry(job_id)
        was_delivered = entry is not None and entry.attempt > 0
        if job.state is not JobState.FAILED or not was_delivered:
            return None

        letters = await self._dead_letters()
        return letters.queue

    async def recorded_ms(self, job_id: str) -> int:
        """Return the time of a job's current record, or 0 if it has none."""
        entry = await self._entry(job_id)
        return 0 if entry is None else entry.stored_ms

    async def record_redrive(self, job_id: str, redrives: int) -> None:
        """Record that a failed job waits again. A record of its next attempt takes precedence, also an earlier one."""
        await self._write(job_id, Report(JobState.WAITING, self.records.retention, redrives=redrives))

    async def _dead(self, *_: object) -> None:
        return None

    async def _delayed(self, _job_id: str) -> None:
        return None

    async def _is_unsettled(self, _report: Report) -> bool:
        return False

    async def _is_gone(self, *_: object) -> bool:
        return False

    async def _is_queued(self, job_id: str, redrives: int) -> bool:
        return not redrives and await self._note(job_id) is not None
