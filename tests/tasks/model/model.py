"""What a user expects of jobs and workflows. It knows no store, no worker and no clock.

A time is only past or future: a short wait is over when anyone looks, and a long one outlasts the test.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from openmessaging.model.jobs.types import EXPIRED, INTERRUPTED, LOST

MOMENT = 0.02
HOUR = 3600.0
TIME_LIMIT = 0.3
"""A job with this time limit passes it in every run."""
UNFINISHED = ("waiting", "running", "retrying")
NOT_REPEATED = "and its task has at_most_once=True. Check what the run has done before you retry the job"
_KILLED = "the job's process was ended by SIGKILL, perhaps for lack of memory"
FAILURES = {
    "fail": ("ValueError: as scripted", "builtins.ValueError"),
    "reject": ("as scripted", "openmessaging.runtime.listener.Reject"),
    "overrun": (f"TimeoutError: the task TASK took longer than {TIME_LIMIT} s", "builtins.TimeoutError"),
    "crash": (f"ChildProcessError: {_KILLED}", "builtins.ChildProcessError"),
}
"""The error and the exception of each act that fails."""


class End(NamedTuple):
    """How a step has ended, as the next one is told."""

    state: str
    result: Any = None
    cause: Job | None = None
    error: str | None = None


class Run(NamedTuple):
    """An entry of `Job.attempts`."""

    number: int
    worker: int
    has_ended: bool = False
    error: str | None = None
    exception: str | None = None


@dataclass(eq=False, repr=False)
class Job:
    """The call of a task, or with `members` a group."""

    name: str
    task: str = "oms.group"
    options: dict[str, Any] = field(default_factory=dict)
    """Those of the task, overridden by `using`."""
    using: dict[str, Any] = field(default_factory=dict)
    script: tuple[str, ...] = ()
    """What the task does in its first run, its second, and so on. Any further run repeats the last item."""
    args: tuple[Any, ...] = ()
    takes_result: bool = False
    is_handler: bool = False
    members: list[Chain] | None = None
    despite_failures: bool = False

    id: str = ""
    queue: str = ""
    chain: Chain = None
    state: str = "waiting"
    result: Any = None
    error: str | None = None
    attempt: int = 0
    """A run that is postponed, or cut short by a shutdown, does not count."""
    history: list[Run] = field(default_factory=list)
    due: str | None = None
    runs: int = 0
    is_active: bool = False
    """Whether its turn has come, and it has not ended since."""
    is_held: bool = False
    """Whether it waits for a future time."""
    has_dead_letter: bool = False
    was_retried: bool = False
    is_purged: bool = False
    """Whether a purge has dropped it. It shows as failed, but its workflow counts it as cancelled."""

    def __repr__(self):
        return self.name

    @property
    def is_group(self):
        return self.members is not None

    @property
    def is_kept(self):
        return self.options.get("keep_results", True) is not None

    @property
    def is_unfinished(self):
        return self.state in UNFINISHED

    @property
    def max_attempts(self):
        return 1 if self.options.get("at_most_once") else self.options["retry"].max_delivery

    @property
    def has_expired(self):
        ttl = self.options.get("ttl")
        is_stale = ttl is not None and self.options.get("deliver_at", 0) < -ttl
        return (ttl == MOMENT or is_stale) and not self.was_retried

    @property
    def key(self):
        """What it shares with the jobs that count as its duplicates, or None."""
        unique = self.options.get("unique")
        if self.options.get("debounce"):
            return self.queue, self.task, "debounce", self.name
        if unique is True:
            return self.queue, self.task, self.name, self.args
        return (self.queue, self.task, unique) if unique else None

    @property
    def workflow(self):
        chain = self.chain
        while chain.group is not None:
            chain = chain.group.chain
        return chain

    def with_members(self):
        return [*(job for member in self.members or () for job in member.jobs()), self]


@dataclass(eq=False)
class Chain:
    """A lone job, a workflow, or a member of a group."""

    links: list[Job]
    group: Job | None = None
    end: End | None = None

    def __post_init__(self):
        for link in self.links:
            link.chain = self
            for member in link.members or ():
                member.group = link

    def __repr__(self):
        return " > ".join(_describe(link) for link in self.links)

    def jobs(self, after=None):
        """List the jobs that run if nothing fails, in their order."""
        return [job for link in self.links_after(after) if not link.is_handler for job in link.with_members()]

    def links_after(self, link):
        return self.links[0 if link is None else self.links.index(link) + 1 :]


def _describe(job):
    if job.is_group:
        return f"{job.name}{'(despite failures)' * job.despite_failures}{job.members}"
    return f"{'on failure ' * job.is_handler}{job.name}({job.task}, {'/'.join(job.script)}, {job.using})"


class Model:
    """All jobs of an app. Its methods are what a user can do, and return what the user is answered."""

    def __init__(self):
        self.workflows: list[Chain] = []
        self.jobs: list[Job] = []
        self.calls: list[tuple[str, int, tuple[Any, ...]]] = []
        """The name, attempt and arguments of each call of a task."""

    # ---- what a user does --------------------------------------------------------------------------------------------

    def enqueue(self, chain):
        """Return the job whose id the user gets."""
        last = chain.jobs()[-1]
        holder = self.holder_of(last, has_run=False)
        if holder is not None:
            if last.options.get("debounce"):
                holder.args = last.args
            return holder

        self.workflows.append(chain)
        self.jobs += chain.jobs()
        self._follow(chain, None, End("done"))
        return last

    def cancel(self, job):
        if job.is_purged or job.state in ("done", "failed"):
            return False

        whole = job.workflow.jobs()
        doomed = whole if job is whole[-1] else [*job.with_members(), *job.chain.jobs(after=job)]
        doomed = [each for each in doomed if each.is_unfinished]
        for each in doomed:
            if each.state == "running":
                each.history[-1] = each.history[-1]._replace(has_ended=True)
            each.state, each.error = "cancelled", None

        for each in doomed:
            if each.is_active and not each.is_group:
                self._end(each, End("cancelled", cause=each))
        return True

    def retry(self, job):
        if job.is_purged:
            return 0

        whole = job.workflow.jobs()
        failed = [each for each in (whole if job is whole[-1] else [job]) if each.has_dead_letter]
        if any(self.holder_of(each, has_run=True) for each in failed):
            return "ALREADY_EXISTS"

        for each in failed:
            self.redrive(each)
        return len(failed)

    def redrive(self, job):
        job.has_dead_letter, job.was_retried, job.is_held = False, True, False
        job.attempt = 0
        self._revive(job)

    def run_now(self, job):
        if job.is_group or not job.is_active or job.state == "running":
            return False

        job.is_held = False
        job.due = job.due and "past"
        return True

    def purge(self, queue):
        for job in self.jobs:
            if job.queue == queue and (job.is_unfinished or job.is_active):
                job.is_purged |= job.is_unfinished
                job.state, job.is_active = "cancelled", False

    # ---- what happens then -------------------------------------------------------------------------------------------

    def settle(self):
        """End the jobs that will never run. That needs no worker."""
        while expired := [job for job in self.jobs if job.is_active and job.has_expired]:
            self._end(expired[0], End("failed", cause=expired[0], error=EXPIRED))

        for workflow in self.workflows:
            jobs = workflow.jobs()
            if not any(self._is_complete(job) if job.is_group else job.is_active for job in jobs):
                for job in jobs:
                    if job.is_unfinished:
                        job.state, job.is_active = "cancelled", False

    def work(self, worker):
        """Run jobs until none is due. Those that hang are left running."""
        self.settle()
        while job := next(filter(self._is_due, self.jobs), None):
            if job.is_group:
                self._end(job, self._end_of_group(job))
            else:
                self._run(job, worker)
            self.settle()

    def kill_worker(self):
        for job in self.running():
            job.state, job.error = "retrying", LOST
            job.history[-1] = job.history[-1]._replace(error=LOST)

    def stop_worker(self):
        for job in self.running():
            if job.options.get("at_most_once"):
                self._fail(job, f"{INTERRUPTED}, {NOT_REPEATED}", "openmessaging.runtime.listener.Refusal")
            else:
                job.state, job.error = "waiting", None
                job.history[-1] = job.history[-1]._replace(has_ended=True, error=INTERRUPTED)
                job.attempt -= 1

    # ---- what a user sees --------------------------------------------------------------------------------------------

    def running(self):
        return [job for job in self.jobs if job.state == "running"]

    def holder_of(self, job, *, has_run):
        """Return the job that keeps a duplicate out. A debounced job lets one more in once it has run."""
        for other in self.jobs:
            is_duplicate = job.key is not None and other is not job and other.is_active and other.key == job.key
            if is_duplicate and (not job.options.get("debounce") or bool(other.runs) == has_run):
                return other
        return None

    def counts(self):
        return Counter((job.queue, job.task, job.state) for job in self.jobs if job.is_kept and not job.is_purged)

    # ---- the rules ---------------------------------------------------------------------------------------------------

    def _is_due(self, job):
        if job.is_group:
            return self._is_complete(job)

        follows_a_run = job.options.get("debounce") and not job.runs and self.holder_of(job, has_run=True)
        return job.is_active and job.state != "running" and not job.is_held and not follows_a_run

    def _is_complete(self, group):
        return group.is_active and all(member.end for member in group.members)

    def _run(self, job, worker):
        if job.attempt >= job.max_attempts:  # Its last attempt was killed.
            error = f"{LOST}, {NOT_REPEATED}" if job.options.get("at_most_once") else LOST
            job.has_dead_letter = True
            self._end(job, End("failed", cause=job, error=error))
            return

        self._add_key(job)

        act = job.script[min(job.runs, len(job.script) - 1)]
        job.runs += 1
        job.attempt += 1
        job.state, job.error = "running", None
        job.history.append(Run(job.attempt, worker))
        self.calls.append((job.name, job.attempt, job.args))

        if act == "succeed":
            job.history[-1] = job.history[-1]._replace(has_ended=True)
            self._end(job, End("done", job.name))
        elif act == "postpone":
            job.history.pop()
            job.state, job.is_held = "waiting", True
            job.attempt -= 1
        elif act != "hang":
            error, exception = FAILURES[act]
            self._fail(job, error.replace("TASK", job.task), exception, is_final=act == "reject")

    def _add_key(self, job):
        """A worker stores a job again once it knows the key of its limit. The copy says from when its ttl counts."""
        if job.takes_result and "ttl" in job.options and getattr(job.options.get("limit"), "key", None):
            job.due = "past"

    def _fail(self, job, error, exception, *, is_final=False):
        job.history[-1] = job.history[-1]._replace(has_ended=True, error=error, exception=exception)
        if is_final or job.attempt >= job.max_attempts:
            job.has_dead_letter = True
            self._end(job, End("failed", cause=job, error=error))
        else:
            job.state, job.error = "retrying", error
            job.is_held = job.options["retry"].initial == HOUR

    def _end(self, job, end):
        job.state, job.result, job.error, job.is_active = end.state, end.result, end.error, False
        if job.is_group and end.state == "failed":
            job.error = _passed_on(end)
        self._follow(job.chain, job, end)

    def _follow(self, chain, previous, end):
        """Take the steps of a chain that come after one that has ended."""
        for link in chain.links_after(previous):
            if link.is_handler:
                if end.state == "failed":
                    self._call_handler(link, end)
            elif end.state != "done":
                self._skip(link, end)
            elif link.is_purged:
                self._begin_members(link)
                return
            elif link.state == "cancelled":
                self._pass_over(link, end)
                end = End("cancelled", cause=link)
            else:
                self._begin(link, end)
                return

        chain.end = end

    def _begin(self, job, previous):
        job.is_active = True
        self._begin_members(job)
        if job.is_group:
            return

        if job.takes_result:
            job.args = (previous.result,)

        wait = job.options.get("deliver_at") or job.options.get("delay") or (job.options.get("debounce") and MOMENT)
        if wait:
            job.is_held = wait >= HOUR
            job.due = "future" if job.is_held else "past"

    def _begin_members(self, job):
        for member in job.members or ():
            self._follow(member, None, End("done"))

    def _pass_over(self, step, previous):
        """Give a cancelled step its turn. It then shows the call with which it would have run."""
        if step.takes_result:
            step.args = (previous.result,)
        if step.options.get("deliver_at", 0) < 0:
            step.due = "past"

        self._add_key(step)
        self._begin_members(step)

    def _skip(self, step, end):
        for job in step.with_members():
            if job.is_unfinished:
                job.state = end.state
                job.error = _passed_on(end) if end.state == "failed" else None

    def _call_handler(self, handler, end):
        job = Job(handler.name, handler.task, handler.options, script=handler.script, queue=handler.queue)
        job.args = (end.cause, end.error)
        self.jobs.append(job)
        self._follow(Chain([job]), None, End("done"))

    def _end_of_group(self, group):
        ends = [member.end for member in group.members]
        if group.state == "cancelled":
            return End("cancelled", cause=group)

        if group.despite_failures:
            return End("done", [dict(zip(("state", "result", "job_id", "error"), end, strict=True)) for end in ends])

        unsuccessful = [end for state in ("failed", "cancelled") for end in ends if end.state == state]
        return unsuccessful[0] if unsuccessful else End("done", [end.result for end in ends])

    def _revive(self, job):
        """Have a failed job or group wait again, with all that has failed because of it."""
        job.is_active = True
        for each in (job, *job.chain.jobs(after=job)):
            if each.state == "failed":
                each.state, each.error = "waiting", None

        job.chain.end = None
        group = job.chain.group
        if group is not None and group.state == "failed":
            self._revive(group)


def _passed_on(end):
    return f"the step {end.cause.id} has failed: {end.error}"
