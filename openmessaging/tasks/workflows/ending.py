"""Ends the jobs that will never run, without waiting for a worker: those that are cancelled, and those that expire."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from msgspec.structs import replace

from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.call import GROUP, Routing, TaskCall, WorkflowPlace
from openmessaging.model.jobs.records import subject_of, waiting_key
from openmessaging.model.jobs.types import ENDED, EXPIRED, JobState, WithdrawalStatus
from openmessaging.model.jobs.workflow_record import Concern, Entry, Tally, Watch, stop_key
from openmessaging.tasks.restriction import forbidden_step, leaves_queue
from openmessaging.tasks.store.changes import Changes, StepOutcome, Withdrawal
from openmessaging.tasks.store.interface import LIST_STEP, JobQueue
from openmessaging.tasks.store.peers import Peers
from openmessaging.tasks.workflows.access import FoundJob, JobAccess
from openmessaging.tasks.workflows.sparing import spare_steps


class Ending:
    """Ends jobs, together with the steps that follow them. `peers` addresses the failure handlers that this sends."""

    def __init__(self, access: JobAccess, peers: Peers) -> None:
        self._access = access
        self._store = access.store
        self._peers = peers

    # ---- cancelling one job ------------------------------------------------------------------------------------------

    async def cancel(self, queue: JobQueue, job_id: str, *, with_workflow: bool) -> bool:
        """Cancel a job and its later steps. Returns False if it is done, failed or unknown.

        With `with_workflow`, a group takes its members with it, and the last job of a workflow takes all the others.
        """
        if not await self._store.cancel(queue, job_id):
            return False

        try:
            job = await self._access.get(queue, job_id)
            await self._after_cancelling(job, with_workflow=with_workflow)
        except OMSRuntimeException as failure:
            # A lone job is cancelled already, and the worker that gets its message does the rest.
            is_refused = isinstance(failure, OMSSecurityException) or failure.kind == ErrorKind.DISK_FULL
            if not is_refused or (with_workflow and await self._has_earlier_jobs(queue, job_id)):
                raise

        return True

    async def _has_earlier_jobs(self, queue: JobQueue, job_id: str) -> bool:
        with suppress(OMSSecurityException):
            job = await self._access.get(queue, job_id)
            place = job.call.workflow
            return place is not None and job.is_pending and (place.is_last or job.record.task == GROUP)

        return False

    async def _after_cancelling(self, job: FoundJob, *, with_workflow: bool) -> None:
        place = job.call.workflow
        if place is not None and place.is_last and with_workflow:
            await self.stop_workflow(job.record.id, place)
        elif not job.is_pending:
            await self.withdraw([job], JobState.CANCELLED)
        elif place is not None:
            first = place.first if with_workflow else place.number
            await self._cancel_numbers(job, place, first)
        elif with_workflow:
            await self._cancel_predecessors(job)

    async def _cancel_numbers(self, job: FoundJob, place: WorkflowPlace, first: int) -> None:
        """Cancel the jobs from the number `first` to the end of a pending job's chain."""
        if first == place.last:
            await self._doom([job])
            return

        batch = []
        async for other in self._access.numbered_jobs(place, first, place.last, job.call.part_of):
            if other.record.state not in ENDED or other.record.id == job.record.id:
                batch.append(other)
            if len(batch) == LIST_STEP:
                await self._cancel_batch(place, batch)
                batch = []

        await self._cancel_batch(place, batch)

    async def _cancel_batch(self, place: WorkflowPlace, jobs: Sequence[FoundJob]) -> None:
        # The pending jobs come first, so that none of them starts because an earlier one ends in the meantime.
        for job in sorted(jobs, key=lambda job: not job.is_pending):
            if job.is_pending or not self._access.is_indexed:
                await self._store.cancel(job.queue, job.record.id)

        await self._doom([job for job in jobs if job.is_pending])
        await self.withdraw([job for job in jobs if not job.is_pending], JobState.CANCELLED)

        # A worker may have moved some of them since they were read.
        movable_ids = [job.record.id for job in jobs if job.call.routing is not Routing.MOVED]
        moved = await self._access.moved_jobs(place, movable_ids)
        await self.withdraw([job for job in moved if job.call.routing is Routing.MOVED], JobState.CANCELLED)

    async def _doom(self, steps: Sequence[FoundJob]) -> None:
        workflow = self._access.workflow()
        for step in steps:
            workflow.doom(step.queue.name, step.call)

        await self._access.store_changes(self._access.home, workflow.changes)

    async def _cancel_predecessors(self, job: FoundJob) -> None:
        """Cancel the earlier jobs of a workflow from before 0.6.0, as far as they are named. It has no record."""
        addresses = list(job.call.after)
        seen = set(addresses)
        while addresses:
            address = addresses.pop()
            queue = self._access.home.sibling(address.queue)
            await self.cancel(queue, address.id, with_workflow=False)

            earlier = await self._access.get(queue, address.id)
            addresses += [each for each in earlier.call.after if each not in seen]
            seen.update(earlier.call.after)

    # ---- queued jobs -------------------------------------------------------------------------------------------------

    async def end_expired(self, queue: JobQueue, limit: float = math.inf) -> None:
        """End a queue's jobs whose ttl has passed, or about `limit` of them."""
        ended = 0
        while ended < limit and (ids := await self._store.expired(queue, LIST_STEP)):
            jobs = await self._access.get_many([(queue, job_id) for job_id in ids])
            cancelled = [job for job in jobs if job.record.state is JobState.CANCELLED]
            expired = [job for job in jobs if job.record.state is not JobState.CANCELLED]
            statuses = await self.withdraw(cancelled, JobState.CANCELLED)
            statuses += await self.withdraw(expired, JobState.FAILED)
            if len(ids) < LIST_STEP or WithdrawalStatus.WITHDRAWN not in statuses:
                return

            ended += len(ids)

    async def withdraw(self, jobs: Sequence[FoundJob], state: JobState) -> list[WithdrawalStatus]:
        """End queued jobs as cancelled or as expired, with their later steps. One that a worker has is left to it."""
        if not self._access.is_indexed:
            return []

        by_queue: dict[JobQueue, list[Withdrawal]] = defaultdict(list)
        for job in jobs:
            if self._may_end(job, state):
                by_queue[job.queue].append(await self._withdrawal_of(job, state))

        statuses = []
        for queue, withdrawals in by_queue.items():
            statuses += await self._store.withdraw(queue, withdrawals)
        return statuses

    def _may_end(self, job: FoundJob, state: JobState) -> bool:
        """Return whether this process may take a job's next steps. Otherwise a worker decides on them."""
        tasks = self._access.tasks
        if job.record.call is None:  # It is a listener's job, or unknown.
            return False
        if job.call.packed_then:  # Its later steps could not be read.
            return False

        # Without the app, nothing tells whether its sender could have sent a failure handler to another queue.
        if state is JobState.FAILED and not tasks.by_name:
            return not leaves_queue(job.call.then, job.queue.name, self._access.full_name)

        return forbidden_step(tasks, job.call.then, job.queue.name, self._access.full_name) is None

    async def _withdrawal_of(self, job: FoundJob, state: JobState) -> Withdrawal:
        job_id = job.record.id
        reason = EXPIRED if state is JobState.FAILED else ""
        workflow = self._access.workflow()
        # Whether the job was retried by hand is not known here. If it was, its group waits for the news.
        outcome = StepOutcome(state, job_id=job_id, error=reason)
        workflow.end_job(job.queue.name, job_id, job.call, outcome, repairs=int(state is JobState.CANCELLED))

        keep = self._access.tasks.options_of(job.record.task or "").keep_results or 0.0
        changes = await spare_steps(self._access, workflow.changes)
        return Withdrawal(job_id, state, keep, await self._peers.address(changes))

    # ---- whole workflows ---------------------------------------------------------------------------------------------

    async def stop_workflow(self, workflow_id: str, place: WorkflowPlace) -> None:
        """Cancel all open jobs of a workflow. If this is cut short, a worker goes on with it."""
        queues = self._access.queues_named(place.queues)
        watch = Watch.of(place, Concern.STOPPED, workflow_id)
        await self._stop_in(queues, watch)

        # These queues come last, since a job may move there until it is cancelled.
        if targets := await self._access.move_targets(queues, place.key):
            names = [queue.name for queue in dict.fromkeys([*queues, *targets])]
            await self._stop_in(targets, watch.naming(names))

    async def _stop_in(self, queues: Sequence[JobQueue], watch: Watch) -> None:
        queues = [queue for queue in queues if await self._access.count_open([queue], watch.workflow)]
        for queue in queues:
            marks = [(queue.name, stop_key(watch.workflow)), (queue.name, watch.key)]
            await self._access.store_changes(queue, Changes(marks=marks))

        # A marked group starts nothing, however its members end.
        for groups in (True, False):
            for queue in queues:
                async for entries in self._access.entries(queue, watch.workflow, Tally.OPEN, groups=groups):
                    await self._cancel_entries(queue, entries)

    async def prepare_retry(self, call: TaskCall) -> None:
        """Complete the cancellation of a failed job's workflow, which would otherwise take the retried job too."""
        place = call.workflow
        if place is None:
            return

        with suppress(OMSSecurityException):
            queues = await self._access.queues_of(place)
            if await self.is_stopping(queues, place.key):
                await self.finish_stopping(queues, Watch.of(place, Concern.STOPPED, call.part_of))

    async def finish_stopping(self, queues: Sequence[JobQueue], watch: Watch) -> bool:
        """End the pending jobs of a stopped workflow, if nothing can start them any more. Returns whether it has."""
        if not self._access.is_indexed and await self._access.count_open(queues, watch.workflow):
            return False  # Workers end each of its jobs when they get its message.

        async for queue, entries in self._entries_to_stop(queues, watch.workflow):
            statuses = await self._cancel_entries(queue, entries)
            if WithdrawalStatus.DELIVERABLE in statuses:
                return False

        async for queue, entries in self._entries_to_stop(queues, watch.workflow):
            await self._end_pending(queue, entries)

        watch = watch.naming([queue.name for queue in queues])
        for queue in queues:
            if await self._access.total(queue, subject_of(stop_key(watch.workflow))):
                await self._access.store_changes(queue, _end_of_stopping(queue, watch))
        return True

    async def _entries_to_stop(
        self, queues: Sequence[JobQueue], workflow: str
    ) -> AsyncIterator[tuple[JobQueue, list[Entry]]]:
        """Yield a stopped workflow's open jobs. Once another process has finished that, they are retried ones."""
        for queue in queues:
            async for entries in self._access.open_entries(queue, workflow):
                if not await self.is_stopping(queues, workflow):
                    return
                yield queue, entries

    async def is_stopping(self, queues: Sequence[JobQueue], workflow: str) -> bool:
        """Return whether a workflow's cancellation has begun in one of some queues, and is not finished."""
        subject = subject_of(stop_key(workflow))
        return any([await self._access.total(queue, subject) for queue in queues])

    async def _cancel_entries(self, queue: JobQueue, entries: Sequence[Entry]) -> list[WithdrawalStatus]:
        """Cancel open jobs without taking their next steps, since those are cancelled too."""
        keep = self._access.tasks.keep_results or 0.0
        statuses: list[WithdrawalStatus] = []
        for start in range(0, len(entries), LIST_STEP):
            batch = entries[start : start + LIST_STEP]
            withdrawals = [Withdrawal(entry.job_id, JobState.CANCELLED, keep, Changes()) for entry in batch]
            answers = await self._store.withdraw(queue, withdrawals)
            statuses += answers

            # One write for all is much cheaper. If it is lost, the next pass finds these jobs over, and repeats it.
            pairs = zip(batch, answers, strict=True)
            withdrawn = [entry for entry, answer in pairs if answer is WithdrawalStatus.WITHDRAWN]
            await self._access.store_changes(queue, _relisted(queue, withdrawn, JobState.CANCELLED))

        over = [entry for entry, status in zip(entries, statuses, strict=True) if status is WithdrawalStatus.OVER]
        for entry, job in zip(over, await self._access.get_many([(queue, each.job_id) for each in over]), strict=True):
            await self.close_entry(entry, job)

        return statuses

    async def _end_pending(self, queue: JobQueue, entries: Sequence[Entry]) -> None:
        jobs = await self._access.get_many([(queue, entry.job_id) for entry in entries])
        workflow = self._access.workflow()
        for entry, job in zip(entries, jobs, strict=True):
            call = replace(job.call, notes=[entry.key(Tally.OPEN)], after=[])
            outcome = StepOutcome(JobState.CANCELLED)
            workflow.end_without_running(queue.name, entry.job_id, job.record.task or GROUP, call, outcome)
            if entry.is_group:
                await self._access.delete_group(queue, entry.job_id)

        await self._access.store_changes(queue, workflow.changes)

    async def close_entry(self, entry: Entry, job: FoundJob) -> None:
        """Correct the record for a job that is listed as open, but was lost or has ended under an earlier release."""
        if not job.record.moved_to:  # Its entry has moved with it.
            await self._access.store_changes(job.queue, _relisted(job.queue, [entry], job.record.state))


def _relisted(queue: JobQueue, entries: Sequence[Entry], state: JobState) -> Changes:
    """Return the changes that take jobs from the open ones to those in a state. An unknown job counts as cancelled."""
    freed = [(queue.name, key) for entry in entries for key in (*entry.open_keys, waiting_key(entry.job_id))]
    if state is JobState.DONE:
        return Changes(freed=freed)

    tally = Tally.FAILED if state is JobState.FAILED else Tally.CANCELLED
    return Changes(marks=[(queue.name, entry.key(tally)) for entry in entries], freed=freed)


def _end_of_stopping(queue: JobQueue, watch: Watch) -> Changes:
    """Return the changes after which a stopped workflow is only watched until it can be forgotten."""
    finished = [stop_key(watch.workflow), watch.key, watch._replace(concern=Concern.STEPS).key]
    remaining = watch._replace(concern=Concern.NOTES).key
    return Changes(marks=[(queue.name, remaining)], freed=[(queue.name, key) for key in finished])
