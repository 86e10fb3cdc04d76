"""Ends jobs whose messages no worker has. `withdraw` is called through `JobIndex.ask`, and stages at most one entry.

A withdrawal is stored as a worker's outcome would be. In place of an acknowledgement, the group skips the message.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from openmessaging.broker import ranges
from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import CreateGroup, Leave, Skip
from openmessaging.broker.full_disk import Write
from openmessaging.broker.jobs.attempts import sole_group
from openmessaging.broker.jobs.changes import call_to_keep, is_marked, request_to_cancel
from openmessaging.broker.jobs.checkpoints import delete_checkpoint
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.states import LIVE, IndexedJob, Pointer, Status, is_in_queue, still_unsettled
from openmessaging.broker.runner import Runner
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.jobs.call import read_call_or_empty, task_name_of
from openmessaging.model.jobs.operations import LARGEST_PAGE, WithdrawnJob
from openmessaging.model.jobs.records import Report, new_record, notes_ending_with
from openmessaging.model.jobs.types import EXPIRED, JobState, WithdrawalStatus
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Backoff, GroupConfig

_WORKERS_CONFIG = GroupConfig(order="none", start="earliest", backoff=Backoff(max_delivery=999_999))
"""The settings of a consumer group that is created before any worker has started. The first worker replaces them."""
_STEP_JOBS = 200
_STEP_BYTES = 1 << 20
"""An entry takes no further job once it has so many, or has read and written so many bytes."""


def check_withdrawals(withdrawals: Sequence[WithdrawnJob]) -> None:
    """Raise `Code.BAD_PARAMETER` for withdrawals that cannot be stored."""
    if len(withdrawals) > LARGEST_PAGE:
        text = f"at most {LARGEST_PAGE:,} jobs can be withdrawn in one call, not {len(withdrawals):,}"
        raise bad_argument(text, next_step="Make several calls", field="jobs")

    for each in withdrawals:
        if each.state not in (JobState.CANCELLED, JobState.FAILED):
            raise bad_argument(f"a withdrawn job is cancelled or failed, not {each.state}", field="state")
        if not 0 <= each.keep < math.inf:
            raise bad_argument(f"keep must be a number of seconds, not {each.keep!r}", field="keep")


def withdraw(runner: Runner, withdrawals: Sequence[WithdrawnJob], index: GroupIndex) -> list[WithdrawalStatus]:
    """Decide the first few withdrawals, and return their statuses. If there are none, sync before the next call."""
    withdrawals = withdrawals[:_STEP_JOBS]
    try:
        return _Step(runner, index, may_end_jobs=True).run(withdrawals)
    except OMSRuntimeException as failure:
        if failure.kind != ErrorKind.DISK_FULL:
            raise

    # There may still be room for the cancellations, which are smaller than the next steps.
    return _Step(runner, index, may_end_jobs=False).run(withdrawals)


class _Step:
    """Collects one entry."""

    def __init__(self, runner: Runner, index: GroupIndex, *, may_end_jobs: bool) -> None:
        self._runner = runner
        self._index = index
        self._queues = index.queues
        self._partitions = runner.engine.partitions
        self._may_end_jobs = may_end_jobs
        self._draft = Draft(runner.engine, runner.engine.limits, index.now_ms)
        self._size_bytes = 0

        self._records: list[Record] = []
        self._removed: defaultdict[tuple[int, DropReason], list[int]] = defaultdict(list)
        """The offsets of the messages of withdrawn jobs, by partition id and reason."""
        self._deleted_notes: list[str] = []
        self._marked: list[str] = []
        self._unmarked: list[str] = []
        self._ended: set[str] = set()

    def run(self, withdrawals: Sequence[WithdrawnJob]) -> list[WithdrawalStatus]:
        jobs = self._index.find_all({each.job_id for each in withdrawals})

        statuses = []
        for withdrawal in withdrawals:
            found = jobs.get(withdrawal.job_id)
            status = WithdrawalStatus.OVER if found is None else self._decide(withdrawal, *found)
            if status is None:
                break

            statuses.append(status)
            if self._size_bytes >= _STEP_BYTES:
                break

        self._stage()
        return statuses

    def _decide(self, withdrawal: WithdrawnJob, job: IndexedJob, status: Status) -> WithdrawalStatus | None:
        """Add what becomes of one job to the entry. Returns None if it has to wait for the next entry."""
        was_marked = is_marked(self._index, job) or job.id in self._marked
        is_open = status.state in LIVE or (status.state is JobState.CANCELLED and was_marked)
        if not is_open or job.id in self._ended:
            return WithdrawalStatus.OVER

        messages = still_unsettled(job.messages, self._queues)
        cancels = withdrawal.state is JobState.CANCELLED
        may_end = self._may_end_jobs and (cancels or not was_marked)  # A cancelled job does not expire.
        if may_end and is_in_queue(job, self._queues) and all(self._can_remove(job, each) for each in messages):
            if not self._prepare_removal(messages):
                return None
            self._end(withdrawal, job, messages)
            return WithdrawalStatus.WITHDRAWN

        if cancels and not was_marked:
            self._marked.append(job.id)
            self._records.append(request_to_cancel(self._runner, self._index, job, status))
            self._size_bytes += len(self._records[-1].data)

        if messages or status.state is JobState.RUNNING:
            return WithdrawalStatus.DELIVERABLE
        return WithdrawalStatus.PENDING if job.note else WithdrawalStatus.OVER

    def _can_remove(self, job: IndexedJob, message: Pointer) -> bool:
        """Return whether this group, and no other, can be kept from getting a message."""
        queue = self._queues.queue
        group = self._queues.group
        assert queue is not None

        if isinstance(self._partitions[message.partition_id], DelayedPartition):
            return queue.groups.keys() <= {self._queues.group_name}
        if group is None:  # The settings of a listener's group are not known before it starts.
            return not queue.groups and job.task is not None
        return group.config.order == "none" and not group.kafka_type

    def _prepare_removal(self, messages: list[Pointer]) -> bool:
        """Return whether messages can be removed by this entry. If they have no group yet, have it create that."""
        for message in messages:
            partition = self._partitions[message.partition_id]
            if isinstance(partition, DelayedPartition):
                continue

            # Skipping it would make the messages before it deliverable, although they are not durable yet.
            if message.offset > partition.visible:
                return False

            if self._queues.group is None:
                queue = partition.queue
                config = msgspec.to_builtins(_WORKERS_CONFIG)
                starts = [each.start for each in queue.partitions]
                group_id = self._runner.engine.next_group_id
                self._draft.operations.append(CreateGroup(queue.id, group_id, self._queues.group_name, config, starts))
                return False
        return True

    def _end(self, withdrawal: WithdrawnJob, job: IndexedJob, messages: list[Pointer]) -> None:
        self._ended.add(job.id)
        reason = DropReason.CANCELLED if withdrawal.state is JobState.CANCELLED else DropReason.EXPIRED
        for each in messages:
            self._removed[each.partition_id, reason].append(each.offset)

        for batch in withdrawal.batches:
            self._draft.send(batch, sole_group(self._draft, self._queues, batch))
            self._size_bytes += batch.batch.size

        newest = messages[-1]
        report = self._report(withdrawal, job, newest)
        body = b""
        if message := self._read(newest):
            report = replace(report, enqueued_ms=message.get_header("bornTimestamp") or 0)
            if task_name_of(message) is not None:
                self._deleted_notes += notes_ending_with(job.id, read_call_or_empty(message.data))
                body = call_to_keep(self._runner, self._index, job, message)
                self._size_bytes += len(body)
        self._records.append(new_record(job.id, replace(report, has_call=bool(body)), body))

        if is_marked(self._index, job):
            self._unmarked.append(job.id)
        if job.recorded is not None:
            delete_checkpoint(self._draft, self._index, job.id)

    def _report(self, withdrawal: WithdrawnJob, job: IndexedJob, message: Pointer) -> Report:
        """Return the report of a delivery that would have ended the job. It outranks those of earlier attempts."""
        redrives, attempt = message.redrives, 1
        if job.recorded is not None:
            redrives, attempt = max((redrives, attempt), (job.recorded.redrives, job.recorded.attempt + 1))

        error = EXPIRED if withdrawal.state is JobState.FAILED else None
        return Report(withdrawal.state, withdrawal.keep, attempt, redrives, error=error, task=job.task, skipped=True)

    def _read(self, pointer: Pointer) -> Message | None:
        message = self._index.reader.get(pointer.partition_id, pointer.offset)
        if message is not None:
            self._size_bytes += len(message.data)
        return message

    def _stage(self) -> None:
        draft = self._draft
        queues = self._queues
        group = queues.group

        queues.add_records(draft, self._records)
        queues.delete_notes(draft, self._deleted_notes)
        queues.set_cancelled(draft, self._marked, True)
        queues.set_cancelled(draft, self._unmarked, False)

        for (partition_id, reason), offsets in self._removed.items():
            if isinstance(self._partitions[partition_id], DelayedPartition):
                draft.operations.append(Leave(partition_id, offsets, reason))
            elif group is not None:
                draft.operations.append(Skip(group.id, partition_id, ranges.from_offsets(offsets), reason=reason))

        if draft.operations or self._records:
            self._runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME)

        # The lanes would otherwise have to pass over the whole withdrawn backlog before the next job.
        if self._removed and group is not None and group.limits is not None and not group.may_have_more():
            group.limits.lanes = None
