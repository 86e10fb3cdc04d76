"""`Joining`: handles the message that follows each member of a group, and ends the group if it is that one's turn."""

from __future__ import annotations

import logging
from contextlib import suppress

from msgspec.structs import replace

from openmessaging.model.errors import OMSMessageFormatException, OMSRuntimeException
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import JobOutcome, JobState
from openmessaging.tasks.restriction import forbidden_step
from openmessaging.tasks.store.changes import Changes, CompletedGroup
from openmessaging.tasks.worker import policy
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.workflows.repairs import RepairLog, completion_key
from openmessaging.tasks.workflows.rules import has_members_to_repair

logger = logging.getLogger("openmessaging.app")


class Joining:
    """One join message. It names a member's entry and, if that member has ever failed, a note of the repair log."""

    def __init__(self, services: WorkerServices, finisher: Finisher, job: ClaimedJob) -> None:
        self._services = services
        self._finisher = finisher
        self._job = job
        self._queue = services.queue
        self._access = services.control.access
        self._entry_key, *self._repair_keys = job.call.notes
        self._group_id = subject_of(self._entry_key).removeprefix("group:")
        self._repair = ""
        """The note of the repair log after which the group ends, if it has ended before."""

    async def run(self) -> None:
        """Acknowledge the message, and store the end of the group with it if that is due."""
        group = await self._services.outages.retry(self._group_to_end)
        if group is None or group.plan is None:
            if group is not None and group.keys:
                await self._report_if_forgotten()
            await self._finish(group)
            return

        full_name = self._services.client.full_name
        reason = forbidden_step(self._services.tasks, group.plan.later_steps, self._queue.name, full_name)
        if reason:
            await self._finish(replace(group, plan=replace(group.plan, then=[])), reason)
            return

        try:
            await self._finish(group)
        except OMSMessageFormatException as failure:
            reason = f"its results cannot be passed on: {failure.reason}. Store them elsewhere, and return their ids"
            await self._finish(group, reason)
        except OMSRuntimeException as failure:
            if not policy.is_refusal(failure):
                raise
            await self._finish(group, f"the step after it was refused: {failure.reason}")

    async def _group_to_end(self) -> CompletedGroup | None:
        """Return the group if this message ends it, or what is left of it if it has no plan. Otherwise return None."""
        group = await self._access.store.completed_group(self._queue, self._entry_key)
        if group is None and not self._repair_keys:
            return None

        has_only_first_ends = group is not None and group.plan is not None and len(group.keys) == group.plan.members + 1
        if group is not None and has_only_first_ends and all(each.state is JobState.DONE for each in group.outcomes):
            return group

        log = await self._access.repair_logs.read(self._queue, self._group_id)
        if group is None:
            group = await self._repaired_group(log, self._repair_keys[0])
        elif group.plan is not None and (has_members_to_repair(group) or log.completed_by is not None):
            log = await self._mark_as_complete(log)
            group = await self._failed_group(log)

        if group is None:
            return None

        return replace(group, keys=[*group.keys, *log.keys])

    async def _mark_as_complete(self, log: RepairLog) -> RepairLog:
        """Note that every member has ended once. From then on, the order of the log decides who ends the group."""
        if log.completed_by is not None:  # This message has come before.
            return log

        mark = completion_key(self._group_id, self._entry_key)
        await self._access.store_changes(self._queue, Changes(marks=[(self._queue.name, mark)]))
        return await self._access.repair_logs.read_with(self._queue, self._group_id, mark)

    async def _failed_group(self, log: RepairLog) -> CompletedGroup | None:
        """Return a group that has just become complete with failures, unless some of them are being repaired."""
        mark = completion_key(self._group_id, self._entry_key)
        if log.settled_by != mark:
            return None

        # A member may have ended again since the group was read, with a result or with another error.
        has_failures = log.has_failures
        group = await self._access.store.completed_group(self._queue, self._entry_key)
        if group is None or not has_failures:
            return group

        # If the group is done although the log is not, a later note has repaired it, and ends it too.
        is_done = all(each.state is JobState.DONE for each in group.outcomes)
        if is_done and not group.is_cancelled:
            return None

        log = await self._access.repair_logs.read(self._queue, self._group_id)
        return group if log.settled_by == mark else None

    async def _repaired_group(self, log: RepairLog, key: str) -> CompletedGroup | None:
        """Return the group if a note has ended the last of its repairs."""
        if log.settled_by != key or log.completed_by is None:
            return None

        self._repair = key
        group = await self._access.store.completed_group(self._queue, log.completed_by)

        # A further repair may have begun and ended since the log was read. Its message then ends the group.
        log = await self._access.repair_logs.read(self._queue, self._group_id)
        return group if log.settled_by == key else None

    async def _report_if_forgotten(self) -> None:
        """Log that a member has ended whose group is not stored, unless that is because the group has ended before."""
        with suppress(OMSRuntimeException):
            job = await self._access.get(self._queue, self._group_id)
            if job.record.state is JobState.UNKNOWN:
                text = "a member of the group %s has ended, but the store has lost or forgotten that group. %s"
                step = "Its later steps do not run, so enqueue them yourself if you need them"
                logger.warning(text, self._group_id, step)

    async def _finish(self, group: CompletedGroup | None, error: str = "") -> None:
        workflow = self._services.workflow()
        if group is not None:
            workflow.end_group(self._queue.name, group, error, self._repair)

        await self._finisher.finish(self._job, JobOutcome(JobState.DONE), workflow.changes)
