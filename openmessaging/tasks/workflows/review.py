"""Looks after workflows for which no job will act any more: it cancels stranded steps, and deletes old records."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence

from openmessaging.model.errors import OMSSecurityException
from openmessaging.model.jobs.call import GROUP, WorkflowPlace
from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.model.jobs.types import ENDED, JobRow, JobState
from openmessaging.model.jobs.workflow_record import Concern, Entry, Tally, Watch, made_ms, subject_of_moves
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.workflows.access import FoundJob, JobAccess
from openmessaging.tasks.workflows.ending import Ending
from openmessaging.tasks.workflows.purge_notes import PURGED, subject_of_purges
from openmessaging.tasks.workflows.purges import has_lost_record, has_purge

logger = logging.getLogger("openmessaging.app")

_YOUNG_MS = 60_000
"""A worker leaves a workflow alone for so long, since its sender may store it in several steps."""

_UNSEEN_MS = 30 * 86_400_000
"""How long a worker keeps its part of a workflow's record if it cannot see the rest."""


class Review:
    """Reviews workflows, on behalf of a worker or of someone who asks for a step."""

    def __init__(self, access: JobAccess, ending: Ending) -> None:
        self._access = access
        self._ending = ending

    async def follow_up(self, queue: JobQueue, watch: Watch) -> bool:
        """Do what a watched workflow needs now. Returns False if it has ended, and is only kept for its time."""
        try:
            named = self._access.queues_named(watch.queues) or [queue]
            queues = await self._access.with_move_targets(named, watch.workflow)
            last = await self._last_job(queues, watch)
            if watch.names_all_queues:
                return await self._review(queue, queues, watch, last)
            if last is not None and last.call.workflow is not None:
                return await self._review(queue, await self._access.queues_of(last.call.workflow), watch, last)
        except OMSSecurityException:
            pass  # A worker needs no rights in the other queues of a workflow.

        await self._review_alone(queue, watch)
        return True

    async def _review(self, queue: JobQueue, queues: Sequence[JobQueue], watch: Watch, last: FoundJob | None) -> bool:
        if watch.concern is Concern.STOPPED:
            await self._finish_stopping(queue, queues, watch)
            return True

        # A cancelled step that still names the job before it is kept until that job has ended.
        has_ended = last is not None and last.record.state in ENDED and not last.call.after
        if watch.concern is Concern.NOTES and has_ended:
            return False

        if await self._access.count_open(queues, watch.workflow):
            await self._review_open(queues, watch)
        elif watch.concern is Concern.STEPS:
            await self._stop_watching_steps(queue, watch)
        elif last is not None:
            return True
        elif await has_lost_record(self._access, queues, watch.workflow):  # A failed job may no longer be listed.
            await self._review_alone(queue, watch)
        elif not await self._has_failed_job(queues, watch):
            await self._forget(queue, watch)

        return True

    async def _finish_stopping(self, queue: JobQueue, queues: Sequence[JobQueue], watch: Watch) -> None:
        if await self._ending.is_stopping(queues, watch.workflow):
            await self._ending.finish_stopping(queues, watch)
            return

        # After a job's move, watches may name different queues. Whoever has finished the stop has deleted only its own.
        remaining = watch._replace(concern=Concern.NOTES)
        changes = Changes(marks=[(queue.name, remaining.key)], freed=[(queue.name, watch.key)])
        await self._access.store_changes(queue, changes)

    async def _review_alone(self, queue: JobQueue, watch: Watch) -> None:
        """Clean up a workflow's notes in one queue without seeing the others. Most are kept for `_UNSEEN_MS`."""
        is_very_old = now_ms() - made_ms(watch.workflow) >= _UNSEEN_MS
        if watch.concern is not Concern.STEPS and not is_very_old:
            return

        if watch.concern is Concern.STOPPED:
            await self._ending.finish_stopping([queue], watch)
        elif await self._access.count_open([queue], watch.workflow):
            return
        elif watch.concern is Concern.STEPS:
            await self._stop_watching_steps(queue, watch)
        elif not await self._has_failed_job([queue], watch):
            await self._forget(queue, watch)

    async def _last_job(self, queues: Sequence[JobQueue], watch: Watch) -> FoundJob | None:
        """Return the job whose id stands for a workflow, unless that is gone or another job has the id by now."""
        if not watch.last_id:
            return None

        job = await self._access.find(queues, watch.last_id)
        if job is None or (job.call.workflow is not None and job.call.workflow.key != watch.workflow):
            return None

        return job

    async def _review_open(self, queues: Sequence[JobQueue], watch: Watch) -> None:
        step = await self._stranded_step(queues, watch.workflow)
        if step is None or step.call.workflow is None:
            return

        if now_ms() - step.record.enqueued_ms >= _YOUNG_MS:
            await self._cancel_stranded(watch.last_id, step.call.workflow)

    async def _stop_watching_steps(self, queue: JobQueue, watch: Watch) -> None:
        """Delete a watch that no job has deleted. The notes of purges stay until the record is forgotten."""
        changes = Changes(freed=[(queue.name, watch.key)])
        if await has_purge(self._access, [queue], watch.workflow):
            changes.marks.append((queue.name, watch._replace(concern=Concern.NOTES).key))

        await self._access.store_changes(queue, changes)

    # ---- stranded steps ----------------------------------------------------------------------------------------------

    async def cancel_if_stranded(self, workflow_id: str, place: WorkflowPlace) -> bool:
        """Cancel a workflow's remaining steps if none of its jobs is queued or running. Returns True if it did."""
        if await self._stranded_step(await self._access.queues_of(place), place.key) is None:
            return False

        await self._cancel_stranded(workflow_id, place)
        return True

    async def check_step(self, queue: JobQueue, step: JobRow) -> bool:
        """Cancel the workflow of a step that has waited for a minute and can never start. Returns True if it did."""
        if now_ms() - step.since_ms < _YOUNG_MS:
            return False

        call = (await self._access.get(queue, step.id)).call
        return call.workflow is not None and await self.cancel_if_stranded(call.part_of, call.workflow)

    async def _stranded_step(self, queues: Sequence[JobQueue], workflow: str) -> FoundJob | None:
        """Return one of a workflow's pending jobs, if none of its jobs is queued or running."""
        if not self._access.is_indexed:
            return None

        open_before = await self._open_by_queue(queues, workflow)
        pending = None
        async for entry, queue in self._open_entries(queues, workflow):
            job = await self._access.get(queue, entry.job_id)
            state = job.record.state
            if state in (JobState.DONE, JobState.FAILED):
                await self._ending.close_entry(entry, job)
                return None

            if state is not JobState.UNKNOWN:
                if not job.is_pending or await self._awaits_join(job):
                    return None
                pending = job

        if pending is None:
            return None

        # A job that has ended meanwhile may have started one that was seen as pending. One that has moved was missed.
        open_now = await self._open_by_queue(queues, workflow)
        has_further_queue = await self._access.with_move_targets(queues, workflow) != list(queues)
        return None if open_now != open_before or has_further_queue else pending

    async def _open_by_queue(self, queues: Sequence[JobQueue], workflow: str) -> list[int]:
        return await asyncio.gather(*(self._access.count_open([queue], workflow) for queue in queues))

    async def _open_entries(self, queues: Sequence[JobQueue], workflow: str) -> AsyncIterator[tuple[Entry, JobQueue]]:
        """Yield a workflow's open jobs. The first is nearly always one that has a message, if any has."""
        oldest = []
        for queue in queues:
            async for entries in self._access.entries(queue, workflow, Tally.OPEN):
                oldest += [(entry, queue) for entry in entries[:1]]
                break

        if oldest:
            yield min(oldest, key=lambda each: each[0].number)

        for queue in queues:
            async for entries in self._access.open_entries(queue, workflow):
                for entry in entries:
                    yield entry, queue

    async def _awaits_join(self, job: FoundJob) -> bool:
        """Return whether a job is a group whose members have all ended, so that a worker is about to end it."""
        place = job.call.workflow
        if job.record.task != GROUP:
            return False
        if place is None:
            return True

        # The log is read first, so that a member which ends again meanwhile is not missed.
        log = await self._access.repair_logs.read(job.queue, job.record.id)
        if log.has_open_members:
            return False

        repeated = log.count_repeated_ends()
        entries = await self._access.total(job.queue, f"group:{job.record.id}") - 1  # One of them is the plan.
        return entries - repeated >= max(place.members, 1)

    async def _cancel_stranded(self, workflow_id: str, place: WorkflowPlace) -> None:
        text = "the workflow %s is cancelled, because the job that it waits for was dropped or never sent"
        logger.warning(text, workflow_id)
        await self._ending.stop_workflow(workflow_id, place)

        queues = await self._access.queues_of(place)
        if await has_purge(self._access, queues, place.key):
            return

        for queue in queues:
            if await self._access.count_open([queue], place.key):
                await self._list_missing_jobs(queue, workflow_id, place)
                return

    async def _list_missing_jobs(self, home: JobQueue, workflow_id: str, place: WorkflowPlace) -> None:
        """List the jobs as cancelled that were never sent. They would count as done."""
        queues = await self._access.queues_of(place)
        numbers = set(range(place.size))
        calls = 0
        async for job in self._access.numbered_jobs(place, 0, place.size - 1, workflow_id):
            calls += job.record.task != GROUP
            if job.call.workflow is not None:
                numbers.discard(job.call.workflow.number)

        listed = 0
        for queue in queues:
            async for entries in self._access.entries(queue, place.key, Tally.CANCELLED):
                gone = {entry.number for entry in entries} & numbers
                numbers -= gone
                listed += len(gone)

        watch = Watch.of(place, Concern.NOTES, workflow_id)
        missing = sorted(numbers)[: max(place.calls - calls - listed, 0)]
        for start in range(0, len(missing), LARGEST_PAGE):
            entries = [Entry(place.key, number, "", is_group=False) for number in missing[start : start + LARGEST_PAGE]]
            keys = [watch.key, *(each.key(Tally.CANCELLED) for each in entries)]
            await self._access.store_changes(home, Changes(marks=[(home.name, key) for key in keys]))

    # ---- forgetting --------------------------------------------------------------------------------------------------

    async def _has_failed_job(self, queues: Sequence[JobQueue], watch: Watch) -> bool:
        """Return whether a failed job of a workflow is still known, and so may be retried."""
        # After a purge, only its entry tells a failed step that is no longer kept from one that was purged.
        may_delete = not await has_purge(self._access, queues, watch.workflow)
        for queue in queues:
            async for entries in self._access.entries(queue, watch.workflow, Tally.FAILED):
                forgotten = []
                for entry in entries:
                    if (await self._access.get(queue, entry.job_id)).record.state is not JobState.UNKNOWN:
                        break
                    forgotten.append((queue.name, entry.key(Tally.FAILED)))

                if may_delete:  # The next review begins after them.
                    await self._access.store_changes(queue, Changes(freed=forgotten))
                if len(forgotten) < len(entries):
                    return True

        return False

    async def _forget(self, queue: JobQueue, watch: Watch) -> None:
        """Delete all that a queue has of a workflow's record."""
        for tally in (Tally.FAILED, Tally.CANCELLED, Tally.NAMED):
            async for entries in self._access.all_entries(queue, watch.workflow, tally):
                for entry in entries:
                    if entry.is_group:
                        await self._access.delete_group(queue, entry.job_id)

                freed = [(queue.name, entry.key(tally)) for entry in entries]
                await self._access.store_changes(queue, Changes(freed=freed))

        async for keys in self._access.keys(queue, subject_of_purges(watch.workflow)):
            keys.append(f"{PURGED}/{watch.workflow}")
            await self._access.store_changes(queue, Changes(freed=[(queue.name, key) for key in keys]))

        last_keys = [watch.key]
        async for keys in self._access.keys(queue, subject_of_moves(watch.workflow)):
            last_keys += keys
        await self._access.store_changes(queue, Changes(freed=[(queue.name, key) for key in last_keys]))
