"""Handles a worker's calls: the start, the progress and the end of a job's attempt.

A worker's *claim* on a job is a lease on the job's message. Each call checks that the lease still holds, and stores the
worker's report only if it does. None of these calls needs the job index.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from openmessaging.broker import full_disk, ranges
from openmessaging.broker.draft import Draft
from openmessaging.broker.entry import Entry, Retry, Settle
from openmessaging.broker.full_disk import Write
from openmessaging.broker.group import HeldLease
from openmessaging.broker.jobs.checkpoints import Checkpoints
from openmessaging.broker.jobs.first_attempts import FirstAttempt
from openmessaging.broker.jobs.index import IndexBehind
from openmessaging.broker.jobs.indexer import STEP
from openmessaging.broker.jobs.queues import JobQueues, partition_for
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.limits import claims
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving import throttle
from openmessaging.broker.receiving.dead_letter import add_dead_letters
from openmessaging.broker.runner import Runner
from openmessaging.broker.stored import UNREADABLE_MS
from openmessaging.model import dead_letter
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.jobs.call import REQUEUES
from openmessaging.model.jobs.operations import FinishedJob
from openmessaging.model.jobs.records import heartbeat_record, outcome_record
from openmessaging.model.jobs.types import ENDED, ClaimStatus, JobClaim, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.limits import MAX_BODY_BYTES
from openmessaging.model.message import body_too_large
from openmessaging.model.spi import GroupConfig, OutgoingBatch
from openmessaging.model.timing import check_nack_delay


class Attempts:
    """Checks the claims of workers, and stages what they report. The caller holds the runner's lock.

    While many cancellations are still unread, a heartbeat or a finish raises IndexBehind and stages nothing. The caller
    then calls again.
    """

    def __init__(self, runner: Runner) -> None:
        self.checkpoints = Checkpoints(runner)
        self._runner = runner
        self._engine = runner.engine
        self._reader = MessageReader(runner.contents)
        self._cancelled: dict[int, _CancelledIds] = {}
        """The ids of cancelled jobs, by the id of the partition that stores those cancellations."""

    def heartbeat_locked(self, queue: str, group: str, heartbeats: Sequence[JobHeartbeat]) -> list[ClaimStatus]:
        """Record that jobs are running, and return the status of each claim.

        The records become durable with a later sync. A full disk is an error only if a checkpoint must be saved.
        """
        now_ms = self._runner.tick_locked()
        queues = JobQueues(self._engine, queue, group)

        statuses = []
        running = []
        with_checkpoint = []
        for heartbeat in heartbeats:
            claim = heartbeat.claim
            if claim.lease_id and self._lease_of(queues, claim) is None:
                statuses.append(ClaimStatus.LOST)
            elif self._is_cancelled(queues, claim.job_id):
                statuses.append(ClaimStatus.CANCELLED)
            else:
                statuses.append(ClaimStatus.HELD)
                if claim.keep is not None:
                    running.append(heartbeat)
                if heartbeat.checkpoint:
                    with_checkpoint.append(heartbeat)

        if with_checkpoint:
            self.checkpoints.save(queues, with_checkpoint, now_ms)
        if running:
            self._record_running(queues, running, now_ms)
        return statuses

    def finish_locked(self, queue: str, group: str, finished: Sequence[FinishedJob]) -> list[ClaimStatus]:
        """Stage one entry that ends the attempts whose claims still hold. Return the status of each claim."""
        draft = Draft(self._engine, self._engine.limits, self._runner.tick_locked())
        queues = JobQueues(self._engine, queue, group)

        statuses = []
        records = []
        held: dict[tuple[int, int], FinishedJob] = {}
        for job in finished:
            _check_outcome(job)
            receipt = (job.claim.lease_id, job.claim.offset)
            lease = self._lease_of(queues, job.claim)
            if job.claim.lease_id and (lease is None or receipt in held):
                statuses.append(ClaimStatus.LOST)
                continue

            held[receipt] = job
            statuses.append(ClaimStatus.HELD)
            self._add_consequences(draft, queues, job)

            outcome = job.outcome if job.outcome.state in ENDED else self._affordable_retry(job.outcome)
            if job.claim.keep is not None and outcome is not None:
                records.append(outcome_record(job.claim, outcome))
            if lease is not None:
                self._end_delivery(draft, lease, job)

        if not held:
            return statuses

        queues.add_records(draft, records)
        skipped = [receipt for receipt, job in held.items() if job.outcome.skipped and job.claim.lease_id]
        if skipped and queues.group is not None:
            leases = [self._engine.leases[lease_id] for lease_id, _ in skipped]
            draft.operations += throttle.refund(queues.group, leases)
            draft.operations += claims.refund_starts(queues.group, skipped)

        log_index = self._runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME)
        for job in held.values():
            self._runner.first_attempts.end(queues.stem, job, draft.now_ms, log_index)
        return statuses

    def use_starts_locked(self, queue: str, group: str, heartbeats: Sequence[JobHeartbeat]) -> bool:
        """Mark jobs as started, so that their starts cannot be refunded to a rate limit.

        Returns whether a job that counts against a rate limit is about to begin.
        """
        job_queue = self._engine.queues.get(queue)
        workers = job_queue.groups.get(group) if job_queue else None
        if workers is None:
            return False

        if workers.throttle is not None:
            for heartbeat in heartbeats:
                if heartbeat.worker and (lease := self._engine.leases.get(heartbeat.claim.lease_id)):
                    lease.has_started_job = True
        if workers.limits is None:
            return False

        begins = False
        for heartbeat in heartbeats:
            if heartbeat.claim.lease_id in workers.limits.refundable:
                claims.mark_started(self._engine.leases[heartbeat.claim.lease_id], heartbeat.claim.offset)
                begins |= bool(heartbeat.worker)
        return begins

    def follow_locked(self, queue: str, group: str, job_id: str, wake: Callable[[], None]) -> FirstAttempt | None:
        """Return a job's first attempt if it is running, and register `wake` for when the job may have ended."""
        queues = JobQueues(self._engine, queue, group)
        attempt = self._runner.first_attempts.get(queues.stem, job_id)
        if attempt is None or self._runner.closed or self._lease_of(queues, attempt.start.claim) is None:
            return None

        self._runner.job_waiters.add(queues, job_id, wake)
        return attempt

    def _lease_of(self, queues: JobQueues, claim: JobClaim) -> HeldLease | None:
        """Return the lease of a claim, if it belongs to this group and still holds the job's message."""
        lease = self._engine.leases.get(claim.lease_id)
        if lease is None or lease.group is not queues.group:
            return None
        return lease if ranges.holds(lease.left, claim.offset, claim.offset + 1) else None

    def _affordable_retry(self, outcome: JobOutcome) -> JobOutcome | None:
        """Return as much of a failed attempt as the disk has room to record. The retry itself needs no record."""
        log = self._runner.local_log
        if not full_disk.is_crowded(log):
            return outcome
        if full_disk.has_room(log, Write.JOB_RETRY):
            return replace(outcome, traceback="")
        return None

    def _record_running(self, queues: JobQueues, heartbeats: list[JobHeartbeat], now_ms: int) -> None:
        """Stage the records that say that jobs are running. On a full disk they are left out."""
        runner = self._runner
        if full_disk.is_crowded(runner.local_log):
            heartbeats = [replace(each, call=b"") for each in heartbeats]

        try:
            runner.stage_locked(self._running_entry(queues, heartbeats, now_ms), reserved=False, write=Write.JOB_START)
        except OMSRuntimeException as failure:
            if failure.kind != ErrorKind.DISK_FULL:
                raise
            return

        for heartbeat in heartbeats:
            lease = self._engine.leases.get(heartbeat.claim.lease_id)
            if lease is not None and lease.is_first:  # A job that was given back may have a history.
                runner.first_attempts.start(queues.stem, heartbeat, now_ms)
        runner.sync_later_locked()

    def _running_entry(self, queues: JobQueues, heartbeats: list[JobHeartbeat], now_ms: int) -> Entry:
        config = queues.group.config if queues.group else GroupConfig()
        draft = Draft(self._engine, self._engine.limits, now_ms)
        queues.add_records(draft, [heartbeat_record(each, config.invisible_time) for each in heartbeats])
        return draft.entry()

    def _add_consequences(self, draft: Draft, queues: JobQueues, job: FinishedJob) -> None:
        """Add the messages that a finished attempt sends, and clean up its checkpoint and its cancellation."""
        for batch in job.batches:
            draft.send(batch, sole_group(draft, queues, batch))
        if self.checkpoints.in_use:
            self.checkpoints.end_attempt(draft, queues, job)

        # The next worker of a job that was moved, or replaced by a copy, looks for its cancellation here.
        is_copied = job.claim.keep is None and job.outcome.state is JobState.DONE and job.outcome.skipped
        has_ended = job.outcome.state in ENDED and not job.outcome.moved_to and not is_copied
        if has_ended and self._is_cancelled(queues, job.claim.job_id):
            queues.set_cancelled(draft, [job.claim.job_id], False)

    def _end_delivery(self, draft: Draft, lease: HeldLease, job: FinishedJob) -> None:
        """Settle a job's message, make it a dead letter, or have it delivered again."""
        outcome = job.outcome
        offsets = [(job.claim.offset, job.claim.offset + 1)]
        if outcome.state not in ENDED:
            due_ms = draft.now_ms + int(outcome.delay * 1000) if outcome.delay else 0
            draft.operations.append(Retry(lease.id, offsets, due_ms, counted=outcome.state is JobState.RETRYING))
            self._runner.alarm.on_soon()  # Maintenance may be asleep until after that time.
            return

        if outcome.state is JobState.FAILED and outcome.exception:
            reason = job.reason or outcome.error or ""
            if add_dead_letters(draft, self._engine.contents, lease, offsets, reason, outcome.call).damaged:
                draft.operations.append(Retry(lease.id, offsets, draft.now_ms + UNREADABLE_MS))
                return

        draft.operations.append(Settle(lease.id, offsets))

    def _is_cancelled(self, queues: JobQueues, job_id: str) -> bool:
        """Return whether a job was cancelled. Raises IndexBehind if more cancellations must be read first."""
        if queues.cancellations is None:
            return False

        partition = partition_for(queues.cancellations, job_id)
        cancelled = self._cancelled.get(partition.id)
        if cancelled is None or cancelled.start != partition.start:
            cancelled = self._cancelled[partition.id] = _CancelledIds(partition)

        if cancelled.position < partition.end:
            cancelled.read_more(self._reader, partition)
        if cancelled.position < partition.end:
            raise IndexBehind
        return job_id in cancelled.ids


class _CancelledIds:
    """The job ids in a partition of cancellations, as read from the offset `start` up to `position`."""

    def __init__(self, partition: Partition) -> None:
        self.start = partition.start
        self.position = partition.start
        self.ids: set[str | None] = set()
        self._generations = (partition.generation, partition.indexed)

    def read_more(self, reader: MessageReader, partition: Partition) -> None:
        """Read the next cancellations. A message with an empty body withdraws a cancellation."""
        generations = (partition.generation, partition.indexed)
        if generations != self._generations and self.position < partition.compacted:
            # Compaction may have removed deletions that were not read yet.
            self.position = self.start
            self.ids.clear()
        self._generations = generations

        found, position = reader.read(partition, self.position, min(self.position + STEP, partition.end))
        for _, _, message in found:
            if message.data:
                self.ids.add(message.key)
            else:
                self.ids.discard(message.key)
        self.position = position


def sole_group(draft: Draft, queues: JobQueues, outgoing: OutgoingBatch) -> int | None:
    """Return the id of a worker's group, if the other groups of a queue must skip a batch that the worker sends there.

    Their own workers would skip it too, but only after it has counted against their limits.
    """
    groups = draft.groups(outgoing.destination)
    if len(groups) < 2 or queues.group_name not in groups:
        return None

    mark = dead_letter.only_for(outgoing.destination, queues.group_name)
    for record in outgoing.batch.decoded()[2]:
        properties = record.properties or {}
        # A worker of 0.5.0 does not mark the copy of a job.
        is_copy = REQUEUES in properties and outgoing.destination == queues.queue_name
        if not is_copy and not mark.items() <= properties.items():
            return None
    return groups[queues.group_name].id


def _check_outcome(job: FinishedJob) -> None:
    """Raise if a worker reports an outcome that cannot be stored."""
    check_nack_delay(job.outcome.delay)
    if len(job.outcome.call) > MAX_BODY_BYTES:
        raise body_too_large(len(job.outcome.call), MAX_BODY_BYTES)
    if job.outcome.state in (JobState.RUNNING, JobState.UNKNOWN):
        raise bad_argument(f"an attempt cannot end in the state {job.outcome.state}", field="state")
    if job.claim.keep is not None and not 0 <= job.claim.keep < math.inf:
        raise bad_argument(f"keep must be a number of seconds, not {job.claim.keep!r}", field="keep")
