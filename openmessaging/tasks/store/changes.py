"""`Changes`: what is stored together when jobs are enqueued, or when one has ended. Queues have their full names."""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.call import SecretPaths, Steps, TaskCall
from openmessaging.model.jobs.types import JobState


class StepOutcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a step has ended."""

    state: JobState
    result: msgspec.Raw = msgspec.Raw(b"null")
    job_id: str = ""
    """The job that has failed or was cancelled."""
    error: str = ""
    secrets: SecretPaths = []
    """Where the result has secrets."""


class GroupPlan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A group of steps that has begun: the number of its members, and the steps that follow it."""

    members: int
    then: Steps | None
    """None for an `OutcomesStep`. Workers before 0.6.0 cannot read such a plan, and so leave it to newer ones."""
    has_peers: bool = False
    """Whether the other consumer groups of its queue have begun it too, and so take the following steps themselves."""
    then_with_outcomes: Steps = []
    """The steps that follow an `OutcomesStep`."""
    call: TaskCall = TaskCall()
    """See `GroupStep.call`."""

    @property
    def later_steps(self) -> Steps:
        """The steps that follow the group, whichever kind it is."""
        return self.then_with_outcomes if self.then is None else self.then


class NewJob(msgspec.Struct, frozen=True):
    """A job that joins its queue."""

    queue: str
    id: str | None
    """None for a message that is no job of its own."""
    task: str
    call: TaskCall
    priority: int | None = None
    delay_ms: int | None = None
    only_for: str | None = None
    """The consumer group that alone runs it. By default, every group of its queue does."""


class PendingJob(msgspec.Struct, frozen=True):
    """A job that can be seen and cancelled while it waits for its time or for an earlier step."""

    queue: str
    id: str
    task: str
    call: TaskCall
    is_revived: bool = False
    """Whether it had failed with an earlier job, which is now retried."""


class EndedJob(msgspec.Struct, frozen=True):
    """A job that ends without running: a group, or a step after one that has failed."""

    queue: str
    id: str
    task: str
    outcome: StepOutcome
    keep: float
    """Seconds for which it is kept."""
    call: TaskCall | None = None
    """Its call without the later steps, which lookups go on showing."""
    may_get_turn: bool = False
    """Whether this is a cancelled step after a failed job. If that job is retried, the step must still not run."""


class GroupEntry(msgspec.Struct, frozen=True):
    """The plan of a group, or the outcome of one of its members."""

    queue: str
    key: str
    value: GroupPlan | StepOutcome


class Changes(msgspec.Struct):
    """Changes to jobs, which a store makes atomically if its system can."""

    jobs: list[NewJob] = []
    pending: list[PendingJob] = []
    ended: list[EndedJob] = []
    group_entries: list[GroupEntry] = []
    marks: list[tuple[str, str]] = []
    """The queues and keys of the notes to add to the records of workflows. Such a note is only a key."""
    locks: list[tuple[str, str]] = []
    """The queues and keys of the unique locks that jobs take back, after a redrive or a move."""
    freed: list[tuple[str, str]] = []
    """The queues and keys of the unique locks, pending jobs, group entries and marks to remove."""
    is_for_all: bool = False
    """Whether every consumer group depends on these jobs, because only one group knows of the steps that they begin."""
    is_follow_up: bool = False
    """Whether these jobs follow from work that was accepted earlier, so that a full queue must not refuse them."""

    def __bool__(self) -> bool:
        return any(msgspec.structs.astuple(self))


class Withdrawal(msgspec.Struct, frozen=True):
    """The end of a queued job that will never run, because it is cancelled or its ttl has passed."""

    job_id: str
    state: JobState
    """`cancelled`, or `failed` for a job that has expired."""
    keep: float
    """Seconds for which the job is kept afterwards."""
    changes: Changes
    """What follows from that end. It is stored only if the job is withdrawn."""


class CompletedGroup(msgspec.Struct, frozen=True):
    """A group whose members have all ended."""

    id: str
    keys: list[str]
    """Those of its entries."""
    plan: GroupPlan | None = None
    """None if the group has ended before, and a member has run again since."""
    outcomes: list[StepOutcome] = []
    """Those of its members, in their order."""
    is_cancelled: bool = False
