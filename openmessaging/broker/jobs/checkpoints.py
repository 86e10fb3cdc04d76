"""The checkpoints of jobs, which are notes with a common subject.

A checkpoint is deleted together with the outcome of the job that has used it. A job can also vanish in other ways, for
example with its dead letter. So each load looks at a few other checkpoints, and deletes those that have no job.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote, unquote

from openmessaging.broker import full_disk
from openmessaging.broker.draft import Draft
from openmessaging.broker.full_disk import Write
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.queues import JobQueues, partition_for
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.operations import FinishedJob
from openmessaging.model.jobs.types import JobHeartbeat, JobState

_SUBJECT = "checkpoint"
_SWEPT_AT_ONCE = 8
_NEVER_RESUMED = (JobState.DONE, JobState.CANCELLED, JobState.UNKNOWN)


class Checkpoints:
    """Saves, loads and deletes the checkpoints of a store. Called under the runner's lock."""

    def __init__(self, runner: Runner) -> None:
        self.in_use: set[tuple[str, str]] = set()
        """The groups and ids of the jobs whose current attempts have saved or loaded a checkpoint."""
        self._runner = runner
        self._swept_offsets: dict[str, int] = {}

    def save(self, queues: JobQueues, heartbeats: Sequence[JobHeartbeat], now_ms: int) -> None:
        """Stage the checkpoints of heartbeats.

        Raises `Code.DESTINATION_NOT_FOUND` without a queue of notes, and as a send on a full disk.
        """
        queues.require_notes()
        draft = Draft(self._runner.engine, self._runner.engine.limits, now_ms)
        for heartbeat in heartbeats:
            queues.put_note(draft, _key_of(heartbeat.claim.job_id), heartbeat.checkpoint)
            self.in_use.add((queues.stem, heartbeat.claim.job_id))

        self._runner.stage_locked(draft.entry(), reserved=False, write=Write.MOVE)

    def load(self, job_id: str, index: GroupIndex) -> bytes:
        """Return a job's checkpoint, or nothing. Raises `Code.STORAGE_SERVICE_ERROR` if it is damaged."""
        self._sweep(index)

        place = _find(index, job_id)
        if place is None:
            return b""

        note = index.reader.get(*place)
        if note is None:
            text = f"the checkpoint of the job {job_id} cannot be read"
            raise error(Code.STORAGE_SERVICE_ERROR, text, next_step="Run `oms store verify`")

        self.in_use.add((index.queues.stem, job_id))
        return note.data

    def end_attempt(self, draft: Draft, queues: JobQueues, job: FinishedJob) -> None:
        """Delete the checkpoint that an attempt has used, if no other attempt can follow."""
        job_id = job.claim.job_id
        if (queues.stem, job_id) not in self.in_use:
            return

        self.in_use.remove((queues.stem, job_id))
        goes_on_as_copy = job.claim.keep is None
        if job.outcome.state in _NEVER_RESUMED and not goes_on_as_copy:
            queues.delete_note(draft, _key_of(job_id))

    def _sweep(self, index: GroupIndex) -> None:
        queues = index.queues
        if queues.notes is None or not full_disk.has_room(self._runner.local_log, Write.MOVE):
            return

        partition = partition_for(queues.notes, _SUBJECT)
        after = self._swept_offsets.pop(queues.stem, -1)
        offsets = index.database.notes(index.progress.number, partition.id, _SUBJECT, after, _SWEPT_AT_ONCE)
        if len(offsets) == _SWEPT_AT_ONCE:
            self._swept_offsets[queues.stem] = max(offsets.values())

        job_ids = [unquote(key.partition("/")[2]) for key in offsets]
        orphans = [job_id for job_id in job_ids if not _may_resume(index, job_id)]
        if not orphans:
            return

        draft = Draft(self._runner.engine, self._runner.engine.limits, index.now_ms)
        for job_id in orphans:
            queues.delete_note(draft, _key_of(job_id))
            self.in_use.discard((queues.stem, job_id))
        self._runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME)


def delete_checkpoint(draft: Draft, index: GroupIndex, job_id: str) -> None:
    """Add the deletion of a job's checkpoint to an entry, if it has one."""
    if _find(index, job_id) is not None:
        index.queues.delete_note(draft, _key_of(job_id))


def _may_resume(index: GroupIndex, job_id: str) -> bool:
    found = index.find(job_id)
    return found is not None and found[1].state not in _NEVER_RESUMED


def _find(index: GroupIndex, job_id: str) -> tuple[int, int] | None:
    """Return the partition id and the offset of a job's checkpoint."""
    if index.queues.notes is None:
        return None

    partition = partition_for(index.queues.notes, _SUBJECT)
    offset = index.database.note(index.progress.number, partition.id, _key_of(job_id))
    return None if offset is None else (partition.id, offset)


def _key_of(job_id: str) -> str:
    return f"{_SUBJECT}/{quote(job_id, safe='')}"
