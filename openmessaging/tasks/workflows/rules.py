"""`Workflow`: decides which jobs of a chain or a group start next. Nothing here does I/O.

No process coordinates a chain. Each job carries the steps that follow it in `TaskCall.then`. When the job ends, its
worker calls `Workflow.follow`, and stores the resulting `Changes` together with the job's outcome.

Each member of a group is followed by a `JoinStep`. That step stores the member's outcome, and sends a message that
makes a worker check whether the group is complete. For exactly one member it is, and the worker then calls
`Workflow.end_group`. A group that fails keeps its entries, so that it can go on when its members are repaired.

`TaskCall.notes` has the keys of the notes to delete when a job ends: its unique lock, its pending job, and its entry in
the workflow's record.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import (
    GROUP,
    JOIN,
    MAX_AFTER,
    WORKFLOWS_VERSION,
    GroupStep,
    JobAddress,
    JoinStep,
    OutcomesStep,
    Steps,
    TaskCall,
    TaskStep,
    id_prefix,
)
from openmessaging.model.jobs.records import unique_lock_key, waiting_key
from openmessaging.model.jobs.types import JobState
from openmessaging.model.jobs.workflow_record import (
    PREFIX,
    Concern,
    Tally,
    Watch,
    entry_of,
    in_namespace_of,
    is_failure_handler,
    jobs_in,
    move_key,
    numbered_id,
    spans_queues,
)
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
from openmessaging.tasks.store.groups import is_packed
from openmessaging.tasks.workflows.repairs import Repair, repair_key

_BEGINNING = StepOutcome(JobState.DONE)
"""The outcome that a first step follows, since it has no predecessor."""


class Workflow:
    """Collects the `changes` that must be stored together. `full_name` adds the namespace to a queue's name."""

    def __init__(self, tasks: TaskRegistry, full_name: Callable[[str], str], now_ms: int) -> None:
        self.changes = Changes()
        self._tasks = tasks
        self._full_name = full_name
        self._now_ms = now_ms
        self._marked: set[tuple[str, str]] = set()

    def begin(self, steps: Steps) -> None:
        """Start the first of some new steps. The later ones become pending jobs, so they can be seen and cancelled."""
        first = steps[0]
        if len(steps) == 1 and isinstance(first, TaskStep) and first.call.workflow is None:
            self._enqueue(first, _BEGINNING, then=[])  # A lone job has no record, and nothing waits for it.
            return

        for job in jobs_in(steps):
            self._add_to_record(job)

        self.follow(self._add_pending(steps, after=None), _BEGINNING)

    def end_job(self, queue: str, job_id: str, call: TaskCall, outcome: StepOutcome, repairs: int = 0) -> None:
        """Continue after a job's end, and delete its notes. `repairs` counts the times that it was retried by hand."""
        steps = call.then
        if repairs:
            steps = _repeated(steps, seed=f"{job_id}\n{repairs}")

        self.follow(steps, outcome)
        self._close(queue, call, outcome.state)

    def end_burst(self, queue: str, job_id: str, call: TaskCall) -> None:
        """Free the lock that a debounced job still holds if it ends without running."""
        if call.burst is not None:
            self.free(queue, [unique_lock_key(call.burst.key, job_id)])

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

    def end_group(self, queue: str, group: CompletedGroup, error: str = "", repair: str = "") -> None:
        """End a group whose members have all ended. With an `error`, it fails whatever their outcomes are.

        `repair` is the key of the note that has settled the group, if its members were retried by hand.
        """
        if group.plan is None:
            self.free(queue, group.keys)
            return

        outcome = outcome_of(group, group.plan, error)
        steps = group.plan.later_steps
        if repair:
            steps = _repeated(steps, seed=repair)

        self.follow(steps, outcome)
        self.changes.is_for_all = not group.plan.has_peers
        self.end_without_running(queue, group.id, GROUP, group.plan.call, outcome)
        if error or not _can_be_repaired(group):
            self.free(queue, group.keys)

    def move(self, source: str, job_id: str, job: NewJob, repairs: int = 0) -> None:
        """Hand a job over from the queue `source` to its own, together with its notes. `repairs` is as in `end_job`."""
        call = _with_queue(job.call, source, job.queue)
        if repairs:  # Its new message does not tell that it was retried.
            call = replace(call, then=_repeated(call.then, seed=f"{job_id}\n{repairs}"))

        self._restore(job.queue, job_id, call)
        self.changes.jobs.append(replace(job, call=call))
        self.free(source, call.notes)

        if (entry := entry_of(call)) is not None:
            self.note_move(source, call, job.queue)
            self._watch(job.queue, Watch.of_notes(entry, call))

    def note_move(self, queue: str, call: TaskCall, target: str) -> None:
        """Note in one queue of a job's workflow that the job moves to `target`, of which the others do not know."""
        if (entry := entry_of(call)) is not None:
            self.changes.marks.append((queue, move_key(entry.workflow, target)))
            self._watch(queue, Watch.of_notes(entry, call))

    def _restore(self, queue: str, job_id: str, call: TaskCall) -> None:
        """Store the notes of a job and of its later steps again."""
        self._reopen(queue, call)
        for job in jobs_in(call.then):
            self._reopen(self._full_name(job.queue), job.call)

        self._add_pending(call.then, after=JobAddress(job_id, queue))
        self.changes.locks += [(queue, key) for key in call.notes if key.startswith("unique:")]

    def revive(self, queue: str, job_id: str, call: TaskCall) -> None:
        """Undo what has followed from the failure of a job, which is retried by hand. Its later steps wait again."""
        first = len(self.changes.pending)
        self._restore(queue, job_id, call)
        self.changes.pending[first:] = [replace(job, is_revived=True) for job in self.changes.pending[first:]]

        if (join := join_of(call.then)) is not None:
            self.changes.marks.append((self._full_name(join.queue), repair_key(join.id, join.index, Repair.OPEN)))

    def revive_group(self, queue: str, group_id: str, plan: GroupPlan) -> None:
        """Have a failed group wait again, because one of its members is retried."""
        self.changes.pending.append(PendingJob(queue, group_id, GROUP, plan.call, is_revived=True))
        self.revive(queue, group_id, replace(plan.call, then=plan.later_steps))

    def doom(self, queue: str, call: TaskCall) -> None:
        """Count a step as cancelled although its turn has not come. It ends when the step before it does."""
        entry = entry_of(call)
        if entry is None:
            return

        if not entry.is_group:  # Progress does not count groups, so they can stay open.
            self.free(queue, [entry.key(Tally.OPEN)])
            self.changes.marks.append((queue, entry.key(Tally.DOOMED)))

        self.changes.marks.append((queue, entry.key(Tally.CANCELLED)))
        self._watch(queue, Watch.of_notes(entry, call))

    def cancel_pending(self, step: PendingJob) -> None:
        """Cancel a step in the same write that has it wait."""
        outcome = StepOutcome(JobState.CANCELLED)
        keep = self._tasks.keep_results or 0.0
        self.changes.ended.append(EndedJob(step.queue, step.id, step.task, outcome, keep, step.call, may_get_turn=True))
        self.doom(step.queue, step.call)

    def free(self, queue: str, keys: Iterable[str]) -> None:
        """Delete notes by their keys."""
        self.changes.freed += [(queue, key) for key in keys]

    # ---- the record --------------------------------------------------------------------------------------------------

    def _add_to_record(self, job: TaskStep | GroupStep) -> None:
        """List a new job as open, and note its id if that does not follow from its number."""
        queue = self._full_name(job.queue)
        entry = entry_of(job.call)
        place = job.call.workflow
        if entry is None or place is None:
            return

        self._list_as_open(queue, job.call)
        if spans_queues(job.call):
            self._watch(queue, Watch.of(place, Concern.STEPS, job.call.part_of))

        if not place.is_last and job.id != numbered_id(place.key, place.number, job.queue):
            self.changes.marks.append((queue, entry.key(Tally.NAMED)))
            self._watch(queue, Watch.of_notes(entry, job.call))

    def _close(self, queue: str, call: TaskCall, state: JobState) -> None:
        """Delete the notes of a job that has ended, and list it in the record unless it is done."""
        self.free(queue, call.notes)

        entry = entry_of(call)
        if entry is None or state is JobState.DONE:
            return

        self.free(queue, [key for key in entry.open_keys if key not in call.notes])
        self.changes.marks.append((queue, entry.key(Tally(state))))
        self._watch(queue, Watch.of_notes(entry, call))

    def _reopen(self, queue: str, call: TaskCall) -> None:
        """List a job as open again."""
        if (entry := entry_of(call)) is not None:
            self._list_as_open(queue, call)
            self.free(queue, [entry.key(Tally.FAILED)])

    def _list_as_open(self, queue: str, call: TaskCall) -> None:
        for key in call.notes:
            if key.startswith(PREFIX):
                self._mark_once(queue, key)

    def _watch(self, queue: str, watch: Watch) -> None:
        self._mark_once(queue, watch.key)

    def _mark_once(self, queue: str, key: str) -> None:
        if (queue, key) not in self._marked:
            self._marked.add((queue, key))
            self.changes.marks.append((queue, key))

    # ---- steps -------------------------------------------------------------------------------------------------------

    def _add_pending(self, steps: Steps, *, after: JobAddress | None) -> Steps:
        """Add a pending job for each step that waits for another. Returns the steps, each with the key of that job."""
        marked: Steps = []
        for step in steps:
            previous = marked[-1] if marked else None
            if isinstance(previous, TaskStep | GroupStep) and not is_failure_handler(previous):
                after = self._address_of(previous)

            if isinstance(step, GroupStep):
                self._add_pending_group(step)
                step = replace(step, members=[self._add_pending(member, after=after) for member in step.members])
            elif isinstance(step, TaskStep) and after is not None and not step.on_failure:
                call = replace(step.call, due_ms=0, after=[after])
                self.changes.pending.append(PendingJob(self._full_name(step.queue), step.id, step.task, call))
                notes = list(dict.fromkeys([waiting_key(step.id), *step.call.notes]))
                step = replace(step, call=replace(step.call, notes=notes))

            marked.append(step)
        return marked

    def _add_pending_group(self, group: GroupStep) -> None:
        call = replace(group.call, after=self._last_jobs_of(group))
        self.changes.pending.append(PendingJob(self._full_name(group.queue), group.id, GROUP, call))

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

        has_waited_for_a_step = bool(call.notes) and waiting_key(step.id) in call.notes
        if has_waited_for_a_step and not call.part_of and all(map(is_failure_handler, then)):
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
            self.end_without_running(self._full_name(job.queue), job.id, task, job.call, outcome)

    def end_without_running(self, queue: str, job_id: str, task: str, call: TaskCall, outcome: StepOutcome) -> None:
        """Record the outcome of a job that no worker runs: a group, or a skipped step."""
        keep = self._tasks.keep_results or 0.0
        self.changes.ended.append(EndedJob(queue, job_id, task, outcome, keep, replace(call, then=[], due_ms=0)))

        notes = list(dict.fromkeys([waiting_key(job_id), *call.notes]))
        self._close(queue, replace(call, notes=notes), outcome.state)

    def _begin_group(self, group: GroupStep, then: Steps) -> None:
        """Start all members of a group, and store the plan that says what follows when they have ended."""
        queue = self._full_name(group.queue)
        if not group.members:
            outcome = StepOutcome(JobState.DONE, msgspec.Raw(b"[]"))
            self.end_without_running(queue, group.id, GROUP, group.call, outcome)
            self.follow(then, outcome)
            return

        plan = GroupPlan(len(group.members), then, call=group.call)
        if isinstance(group, OutcomesStep):
            plan = replace(plan, then=None, then_with_outcomes=then)
        self.changes.group_entries.append(GroupEntry(queue, f"group:{group.id}/plan", plan))

        # A worker before 0.6.0 could run the members, but their joins would fail until they were dead letters.
        members = group.members
        if is_packed(plan):
            members = list(map(_for_new_workers, members))

        for index, member in enumerate(members):
            priorities = [job.priority for job in jobs_in(member) if isinstance(job, TaskStep) and job.priority]
            join = JoinStep(group.id, group.queue, index, max(priorities, default=None))
            self.follow([*member, join], _BEGINNING)

    def _end_member(self, join: JoinStep, outcome: StepOutcome) -> None:
        """Store a member's outcome, and a message that has a worker check whether the group is complete."""
        queue = self._full_name(join.queue)
        # A member may end twice, as after a redrive. A new key leaves the order of the earlier entries as it is.
        key = f"group:{join.id}/{join.index}.{os.urandom(8).hex()}"

        self.changes.group_entries.append(GroupEntry(queue, key, outcome))

        notes = [key]
        if join.is_repair or outcome.state is JobState.FAILED:
            repair = Repair.DONE if outcome.state is JobState.DONE else Repair.FAILED
            notes.append(repair_key(join.id, join.index, repair))
            self.changes.marks.append((queue, notes[-1]))

        self.changes.jobs.append(NewJob(queue, None, JOIN, TaskCall(notes=notes), join.priority))


def has_members_to_repair(group: CompletedGroup) -> bool:
    """Return whether a retry may change how members have ended. Without a record, nothing could clean up after it."""
    plan = group.plan
    if plan is None or plan.call.workflow is None:
        return False

    return any(outcome.state is JobState.FAILED for outcome in group.outcomes)


def _can_be_repaired(group: CompletedGroup) -> bool:
    """Return whether a group fails because of members that may be retried."""
    goes_on_despite_failures = group.plan is not None and group.plan.then is None
    return has_members_to_repair(group) and not goes_on_despite_failures and not group.is_cancelled


def _for_new_workers(steps: Steps) -> Steps:
    """Return steps whose jobs wait for a worker from 0.6.0 on."""
    marked: Steps = []
    for step in steps:
        if isinstance(step, GroupStep):
            step = replace(step, members=list(map(_for_new_workers, step.members)))
        elif isinstance(step, TaskStep):
            step = replace(step, call=replace(step.call, version=WORKFLOWS_VERSION))
        marked.append(step)

    return marked


def _with_queue(call: TaskCall, home: str, queue: str) -> TaskCall:
    """Add a queue to the places of a job and of its later steps, which a purge may now take without each other."""
    if call.workflow is None:
        return call

    queues = [in_namespace_of(home, name) for name in call.workflow.queues]
    if queue in queues:
        return call

    place = replace(call.workflow, queues=[*queues, queue])
    return replace(call, workflow=place, then=_steps_with_queue(call.then, home, queue))


def _steps_with_queue(steps: Steps, home: str, queue: str) -> Steps:
    changed: Steps = []
    for step in steps:
        if isinstance(step, GroupStep):
            step = replace(step, members=[_steps_with_queue(member, home, queue) for member in step.members])
        if not isinstance(step, JoinStep):
            step = replace(step, call=_with_queue(step.call, home, queue))
        changed.append(step)

    return changed


def join_of(steps: Steps) -> JoinStep | None:
    """Return the step that ends a chain, if that chain is the member of a group."""
    return next((step for step in steps if isinstance(step, JoinStep)), None)


def _repeated(steps: Steps, seed: str) -> Steps:
    """Return the steps after a job that was retried by hand.

    Its failure handlers get new ids. They ran after its first failure, and an id that has ended does not run again.
    """
    renewed: Steps = []
    for step in steps:
        if is_failure_handler(step):
            digest = hashlib.sha256(f"{seed}\n{step.id}".encode()).hexdigest()
            renewed.append(replace(step, id=id_prefix(step.queue) + digest[:24]))
        elif isinstance(step, GroupStep):
            renewed.append(replace(step, members=[_repeated(member, seed) for member in step.members]))
        elif isinstance(step, JoinStep):
            renewed.append(replace(step, is_repair=True))
        else:
            renewed.append(step)

    return renewed


def outcome_of(group: CompletedGroup, plan: GroupPlan, error: str = "") -> StepOutcome:
    """Return a group's outcome: that of its first failed or cancelled member, or else the list of all results."""
    if group.is_cancelled:
        return StepOutcome(JobState.CANCELLED, job_id=group.id)
    if error:
        return StepOutcome(JobState.FAILED, job_id=group.id, error=error)

    if plan.then is None and len(group.outcomes) == plan.members:
        return _list_of_outcomes(group.outcomes)

    for state in (JobState.FAILED, JobState.CANCELLED):
        for outcome in group.outcomes:
            if outcome.state is state:
                return outcome

    if len(group.outcomes) < plan.members:
        return StepOutcome(JobState.FAILED, job_id=group.id, error="the stored results of its members were removed")

    results = msgspec.json.encode([outcome.result for outcome in group.outcomes])
    secrets = [[index, *path] for index, outcome in enumerate(group.outcomes) for path in outcome.secrets]
    return StepOutcome(JobState.DONE, msgspec.Raw(results), secrets=limited(secrets))


def _list_of_outcomes(outcomes: list[StepOutcome]) -> StepOutcome:
    """Return the result of an `OutcomesStep`, whose items have the fields of the public `Outcome`."""
    items = []
    secrets = []
    for index, each in enumerate(outcomes):
        items.append(
            {"state": each.state, "result": each.result, "error": each.error or None, "job_id": each.job_id or None}
        )
        secrets += [[index, "result", *path] for path in each.secrets]

    return StepOutcome(JobState.DONE, msgspec.Raw(msgspec.json.encode(items)), secrets=limited(secrets))


def _with_outcome(call: TaskCall, previous: StepOutcome) -> TaskCall:
    """Put the previous step's result before a call's arguments, or its id and error if it has failed."""
    leading = [previous.result]
    if previous.state is JobState.FAILED:
        leading = [msgspec.Raw(values.write(text)) for text in (previous.job_id, previous.error)]

    secret_args = {index + len(leading): paths for index, paths in call.secret_args.items()}
    if previous.secrets:
        secret_args[0] = previous.secrets
    return replace(call, args=[*leading, *call.args], secret_args=secret_args)
