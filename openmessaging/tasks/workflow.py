"""`Workflow`: decides which jobs of a chain or a group start next. Nothing here does I/O.

No process coordinates a chain. Each job carries the steps that follow it in `TaskCall.then`. When the job ends, its
worker calls `Workflow.follow`, and stores the resulting `Changes` together with the job's outcome.

Each member of a group is followed by a `JoinStep`. That step stores the member's outcome, and sends a message that
makes a worker check whether the group is complete. For exactly one member it is, and the worker then calls
`Workflow.end_group`.

`TaskCall.notes` has the keys of the records to delete when a job ends: its unique lock and its pending job.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from typing import TypeGuard

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import (
    GROUP,
    JOIN,
    MAX_AFTER,
    GroupStep,
    JobAddress,
    JoinStep,
    Steps,
    TaskCall,
    TaskStep,
)
from openmessaging.model.jobs.records import waiting_key
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.masking import limited
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.changes import (
    Changes,
    CompletedGroup,
    EndedJob,
    GroupEntry,
    GroupPlan,
    NewJob,
    PendingJob,
    StepOutcome,
)

_BEGINNING = StepOutcome(JobState.DONE)
"""The outcome that a first step follows, since it has no predecessor."""


class Workflow:
    """Collects the `changes` that must be stored together. `full_name` adds the namespace to a queue's name."""

    def __init__(self, tasks: TaskRegistry, full_name: Callable[[str], str], now_ms: int) -> None:
        self.changes = Changes()
        self._tasks = tasks
        self._full_name = full_name
        self._now_ms = now_ms

    def begin(self, steps: Steps) -> None:
        """Start the first of some new steps. The later ones become pending jobs, so they can be seen and cancelled."""
        self.follow(self._add_pending(steps, after=None), _BEGINNING)

    def follow(self, steps: Steps, outcome: StepOutcome) -> None:
        """Continue with the steps that come after a step that has ended with `outcome`.

        After a success, the next step starts and takes the remaining steps with it. After a failure or a cancellation,
        all remaining steps end in the same way. Failure handlers start only after a failure.
        """
        for index, step in enumerate(steps):
            if isinstance(step, JoinStep):
                self._end_member(step, outcome)
            elif is_failure_handler(step):
                if outcome.state is JobState.FAILED:
                    self._enqueue(step, outcome, then=[])
            elif outcome.state is not JobState.DONE:
                self._skip(step, outcome)
            elif isinstance(step, GroupStep):
                self._begin_group(step, then=steps[index + 1 :])
                return
            else:
                self._enqueue(step, outcome, then=steps[index + 1 :])
                return

    def end_group(self, queue: str, group: CompletedGroup, error: str = "") -> None:
        """End a group whose members have all ended. With an `error`, it fails whatever their outcomes are."""
        if group.plan is not None:
            outcome = _outcome_of(group, group.plan, error)
            self.follow(group.plan.then, outcome)
            self.changes.is_for_all = not group.plan.has_peers
            self._end(queue, group.id, GROUP, outcome)

        self.free(queue, group.keys)

    def revive(self, queue: str, job_id: str, call: TaskCall) -> None:
        """Restore the records that were deleted when a job failed: its unique lock, and its later pending steps."""
        self._add_pending(call.then, after=JobAddress(job_id, queue))
        self.changes.locks += [(queue, key) for key in call.notes if key.startswith("unique:")]

    def free(self, queue: str, keys: Iterable[str]) -> None:
        """Delete unique locks, pending jobs or group entries, by their keys."""
        self.changes.freed += [(queue, key) for key in keys]

    def _add_pending(self, steps: Steps, *, after: JobAddress | None) -> Steps:
        """Add a pending job for each step that waits for another. Returns the steps, each with the key of that job."""
        marked: Steps = []
        for step in steps:
            previous = marked[-1] if marked else None
            if isinstance(previous, TaskStep | GroupStep) and not is_failure_handler(previous):
                after = self._address_of(previous)

            if isinstance(step, GroupStep):
                call = TaskCall(after=self._last_jobs_of(step))
                self.changes.pending.append(PendingJob(self._full_name(step.queue), step.id, GROUP, call))
                step = replace(step, members=[self._add_pending(member, after=after) for member in step.members])
            elif isinstance(step, TaskStep) and after is not None and not step.on_failure:
                call = replace(step.call, due_ms=0, after=[after])
                self.changes.pending.append(PendingJob(self._full_name(step.queue), step.id, step.task, call))
                step = replace(step, call=replace(step.call, notes=[waiting_key(step.id)]))

            marked.append(step)
        return marked

    def _last_jobs_of(self, group: GroupStep) -> list[JobAddress]:
        """Return the jobs that a group waits for, which is the last job of each of up to `MAX_AFTER` members."""
        members = [list(jobs_in(member)) for member in group.members[-MAX_AFTER:]]
        return [self._address_of(jobs[-1]) for jobs in members if jobs]

    def _address_of(self, step: TaskStep | GroupStep) -> JobAddress:
        return JobAddress(step.id, self._full_name(step.queue))

    def _enqueue(self, step: TaskStep, previous: StepOutcome, then: Steps) -> None:
        """Add the job of a step. It carries `then`, the steps that follow it."""
        queue = self._full_name(step.queue)
        call = replace(step.call, then=then) if then else step.call
        if step.on_failure:
            call = replace(call, is_handler=True)
        if step.takes_result:
            call = _with_outcome(call, previous)
        if step.delay:
            call = replace(call, due_ms=self._now_ms + round(step.delay * 1000))

        has_waited_for_a_step = waiting_key(step.id) in call.notes
        is_last_step = all(map(is_failure_handler, then))
        if has_waited_for_a_step and is_last_step and not call.part_of:
            # Releases before 0.6.0 did not mark the last step of a chain. Once delayed, it would look like a lone job.
            call = replace(call, part_of=step.id)

        delay_ms = max(call.due_ms - self._now_ms, 0)
        if delay_ms and self._tasks.options_of(step.task).keep_results:
            # A delayed message is in no queue yet, so a pending job lets it be found and cancelled.
            self.changes.pending.append(PendingJob(queue, step.id, step.task, replace(call, then=[])))
            if not has_waited_for_a_step:
                call = replace(call, notes=[*call.notes, waiting_key(step.id)])

        self.changes.jobs.append(NewJob(queue, step.id, step.task, call, step.priority, delay_ms or None))

    def _skip(self, step: TaskStep | GroupStep, outcome: StepOutcome) -> None:
        """End the jobs of a step without running them. They fail or are cancelled, like the step before them."""
        for job in jobs_in([step]):
            task = job.task if isinstance(job, TaskStep) else GROUP
            self._end(self._full_name(job.queue), job.id, task, outcome)

    def _end(self, queue: str, job_id: str, task: str, outcome: StepOutcome) -> None:
        """Record the outcome of a job that no worker runs: a group, or a skipped step."""
        self.changes.ended.append(EndedJob(queue, job_id, task, outcome, self._tasks.keep_results or 0.0))
        self.free(queue, [waiting_key(job_id)])

    def _begin_group(self, group: GroupStep, then: Steps) -> None:
        """Start all members of a group, and store the plan that says what follows when they have ended."""
        queue = self._full_name(group.queue)
        if not group.members:
            outcome = StepOutcome(JobState.DONE, msgspec.Raw(b"[]"))
            self._end(queue, group.id, GROUP, outcome)
            self.follow(then, outcome)
            return

        plan = GroupPlan(len(group.members), then)
        self.changes.group_entries.append(GroupEntry(queue, f"group:{group.id}/plan", plan))

        for index, member in enumerate(group.members):
            priorities = [job.priority for job in jobs_in(member) if isinstance(job, TaskStep) and job.priority]
            join = JoinStep(group.id, group.queue, index, max(priorities, default=None))
            self.follow([*member, join], _BEGINNING)

    def _end_member(self, join: JoinStep, outcome: StepOutcome) -> None:
        """Store a member's outcome, and a message that has a worker check whether the group is complete."""
        queue = self._full_name(join.queue)
        # A member may end twice, as after a redrive. A new key leaves the order of the earlier entries as it is.
        key = f"group:{join.id}/{join.index}.{os.urandom(8).hex()}"

        self.changes.group_entries.append(GroupEntry(queue, key, outcome))
        self.changes.jobs.append(NewJob(queue, None, JOIN, TaskCall(notes=[key]), join.priority))


def _outcome_of(group: CompletedGroup, plan: GroupPlan, error: str) -> StepOutcome:
    """Return a group's outcome: that of its first failed or cancelled member, or else the list of all results."""
    if group.is_cancelled:
        return StepOutcome(JobState.CANCELLED, job_id=group.id)
    if error:
        return StepOutcome(JobState.FAILED, job_id=group.id, error=error)

    for state in (JobState.FAILED, JobState.CANCELLED):
        for outcome in group.outcomes:
            if outcome.state is state:
                return outcome

    if len(group.outcomes) < plan.members:
        return StepOutcome(JobState.FAILED, job_id=group.id, error="the stored results of its members were removed")

    results = msgspec.json.encode([outcome.result for outcome in group.outcomes])
    secrets = [[index, *path] for index, outcome in enumerate(group.outcomes) for path in outcome.secrets]
    return StepOutcome(JobState.DONE, msgspec.Raw(results), secrets=limited(secrets))


def _with_outcome(call: TaskCall, previous: StepOutcome) -> TaskCall:
    """Put the previous step's result before a call's arguments, or its id and error if it has failed."""
    leading = [previous.result]
    if previous.state is JobState.FAILED:
        leading = [msgspec.Raw(values.write(text)) for text in (previous.job_id, previous.error)]

    secret_args = {index + len(leading): paths for index, paths in call.secret_args.items()}
    if previous.secrets:
        secret_args[0] = previous.secrets
    return replace(call, args=[*leading, *call.args], secret_args=secret_args)


def is_failure_handler(step: object) -> TypeGuard[TaskStep]:
    """Return whether a step runs only after a failure."""
    return isinstance(step, TaskStep) and step.on_failure


def jobs_in(steps: Steps) -> Iterator[TaskStep | GroupStep]:
    """Yield the jobs that run if no step fails. The result of the last one is the result of the steps."""
    for step in steps:
        if isinstance(step, GroupStep):
            for member in step.members:
                yield from jobs_in(member)
            yield step
        elif isinstance(step, TaskStep) and not step.on_failure:
            yield step
