"""Runs the jobs of one `enqueue` call in eager mode, one at a time, including chains and groups."""

from __future__ import annotations

import os
import socket
from collections import defaultdict, deque
from collections.abc import Generator, Iterator
from contextlib import closing

import msgspec
from msgspec.structs import replace

from openmessaging.app.declare.declared import Declared
from openmessaging.app.eager.attempt import EagerAttempt, nesting
from openmessaging.app.eager.history import EagerJob, JobHistory
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import GROUP, JOIN, TaskStep
from openmessaging.model.jobs.types import TAGGED, AttemptRecord, EncodedValue, JobRecord, JobState
from openmessaging.model.jobs.workflow_record import jobs_in
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.last_attempt import is_last_attempt
from openmessaging.runtime.listener import Retry, cause_of
from openmessaging.tasks.arguments.parameters import ArgumentMismatch
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.context import WorkerLink, needs_kept_state
from openmessaging.tasks.direct import LocalLink
from openmessaging.tasks.request import EnqueueRequest
from openmessaging.tasks.store.changes import Changes, CompletedGroup, GroupEntry, GroupPlan, NewJob, StepOutcome
from openmessaging.tasks.worker.policy import failed_outcome

MAX_NESTING = 25
"""How deep jobs may enqueue each other, which leaves their own code room below Python's recursion limit."""


class EagerRun:
    """Runs a request. `client` only completes the names of queues, and is never connected."""

    def __init__(self, app: Declared, client: JobClient, history: JobHistory, request: EnqueueRequest) -> None:
        self._app = app
        self._client = client
        self._history = history
        self._request = request
        self._live: dict[str, EagerJob] = {}
        self._due: deque[NewJob] = deque()
        self._plans: dict[str, GroupPlan] = {}
        self._outcomes: dict[str, dict[int, StepOutcome]] = defaultdict(dict)
        """How the members of each group have ended, by their positions."""
        self._holder: str | None = None
        self._failure: BaseException | None = None

    def run(self) -> str | None:
        """Run all jobs, and return as `JobClient.enqueue`. Afterwards raises what has made the first one fail."""
        with closing(self._attempts()) as attempts:
            for attempt in attempts:
                attempt.call()
        return self._conclude()

    async def arun(self) -> str | None:
        """Do as `run`, for asyncio."""
        with closing(self._attempts()) as attempts:
            for attempt in attempts:
                await attempt.acall()
        return self._conclude()

    def _conclude(self) -> str | None:
        if self._failure is not None:
            raise cause_of(self._failure)
        return self._holder

    def _attempts(self) -> Generator[EagerAttempt]:
        """Yield each attempt, which the caller makes before it asks for the next."""
        self._holder = self._admit()
        if self._holder is not None:
            return

        try:
            workflow = self._client.workflow(self._app.tasks)
            workflow.begin(self._request.steps)
            self._apply(workflow.changes)
            while self._due:
                yield from self._run_job(self._due.popleft())
        finally:
            for job in self._live.values():  # They are left only after an interruption.
                self._history.end(job, JobState.CANCELLED)

    def _admit(self) -> str | None:
        """Put the request's jobs on record, and return as `JobHistory.add`."""
        if nesting.get() >= MAX_NESTING:
            text = f"eager jobs have enqueued each other {MAX_NESTING} levels deep"
            advice = "Run a task that enqueues itself with a worker or under SyncTestApp, where delays hold"
            raise bad_argument(text, next_step=advice, field="eager")

        jobs = []
        for step in jobs_in(self._request.steps):
            task = step.task if isinstance(step, TaskStep) else GROUP
            jobs.append(self._new_job(step.queue, step.id, task))
            jobs[-1].record.call = msgspec.json.encode(step.call)

        if len(jobs) > 1:
            ids = [job.record.id for job in jobs]
            for job in jobs:
                job.workflow = ids

        is_debounced = bool(self._request.max_wait)
        if not is_debounced:
            jobs[0].unique = self._request.unique
        return self._history.add(jobs)

    def _new_job(self, queue: str, job_id: str, task: str) -> EagerJob:
        record = JobRecord(job_id, JobState.WAITING, task=task, enqueued_ms=now_ms())
        self._live[job_id] = EagerJob(self._client.queue(self._app.tasks, queue), record)
        return self._live[job_id]

    def _run_job(self, new: NewJob) -> Iterator[EagerAttempt]:
        assert new.id is not None
        if new.id not in self._live:  # A failure handler becomes a job only now.
            self._history.add([self._new_job(new.queue, new.id, new.task)])

        job = self._live[new.id]
        task = self._app.tasks.by_name[new.task]
        job.record.call = task.parameters.mark_secrets(msgspec.json.encode(new.call))
        retry = new.call.retry or task.options.retry
        refusal = None if task.options.keep_results else needs_kept_state(task.name)
        link = LocalLink(WorkerLink(), refusal)  # It keeps the checkpoint from one attempt to the next.

        outcome = StepOutcome(JobState.CANCELLED, job_id=new.id)
        while not job.is_cancelled:
            attempt = self._begin_attempt(new, job, link)
            yield attempt
            if job.is_cancelled:
                break

            _record_end(job.record, attempt.failure)
            if not _is_retried(attempt.failure, job.record.attempt, retry.max_delivery):
                outcome = self._outcome_of(attempt, new.id)
                break

        self._end(new.id, outcome)
        workflow = self._client.workflow(self._app.tasks)
        workflow.follow(new.call.then, outcome)
        self._apply(workflow.changes)

    def _begin_attempt(self, new: NewJob, job: EagerJob, link: LocalLink) -> EagerAttempt:
        record = job.record
        record.state = JobState.RUNNING
        record.attempt += 1
        record.attempts.append(AttemptRecord(record.attempt, f"{socket.gethostname()}:{os.getpid()}", now_ms()))

        attempt = EagerAttempt(self._app, new, record, link)
        job.context = attempt.context
        return attempt

    def _outcome_of(self, attempt: EagerAttempt, job_id: str) -> StepOutcome:
        if attempt.context.cancelled:
            return StepOutcome(JobState.CANCELLED, job_id=job_id)
        if attempt.failure is None:
            assert attempt.result is not None
            return StepOutcome(JobState.DONE, msgspec.Raw(attempt.result.data), secrets=attempt.result.secrets)

        if not isinstance(attempt.failure, Exception):  # After Ctrl-C or the caller's cancellation, no more may run.
            raise attempt.failure
        if self._failure is None:
            self._failure = attempt.failure
        return StepOutcome(JobState.FAILED, job_id=job_id, error=failed_outcome(attempt.failure).error or "")

    def _end(self, job_id: str, outcome: StepOutcome) -> None:
        job = self._live.pop(job_id)
        job.record.value = EncodedValue(TAGGED, bytes(outcome.result))
        job.record.secrets = outcome.secrets
        job.record.error = outcome.error or None
        self._history.end(job, outcome.state)

    def _apply(self, changes: Changes) -> None:
        self._due.extend(job for job in changes.jobs if job.task != JOIN)
        for ended in changes.ended:
            self._end(ended.id, ended.outcome)
        for entry in changes.group_entries:
            self._add_to_group(entry)

    def _add_to_group(self, entry: GroupEntry) -> None:
        """Note a group's plan or a member's outcome, and end the group with its last member."""
        group_id, _, member = entry.key.removeprefix("group:").partition("/")
        if isinstance(entry.value, GroupPlan):
            self._plans[group_id] = entry.value
            return

        plan = self._plans[group_id]
        outcomes = self._outcomes[group_id]
        outcomes[int(member.partition(".")[0])] = entry.value
        if len(outcomes) < plan.members:
            return

        in_order = [outcomes[index] for index in range(plan.members)]
        workflow = self._client.workflow(self._app.tasks)
        workflow.end_group(entry.queue, CompletedGroup(group_id, [], plan, in_order, self._live[group_id].is_cancelled))
        self._apply(workflow.changes)


def _is_retried(failure: BaseException | None, attempt: int, max_attempts: int) -> bool:
    """Return whether another attempt follows. Eager mode retries only on request, so as not to hide bugs."""
    if not isinstance(failure, Retry) or isinstance(failure, ArgumentMismatch):
        return False
    return not is_last_attempt(failure, attempt, max_attempts)


def _record_end(record: JobRecord, failure: BaseException | None) -> None:
    attempt = replace(record.attempts[-1], ended_ms=now_ms())
    if failure is not None:
        outcome = failed_outcome(failure)
        attempt = replace(attempt, error=outcome.error, exception=outcome.exception, traceback=outcome.traceback)
    record.attempts[-1] = attempt
