"""What has happened on a bad day. Times are seconds since the epoch."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from tests.tasks.bad_day.plan import Event, Job

TICK = 0.25
"""Seconds between the signs of life of a long run. A run that is stopped leaves no other trace of its end."""


class Role(StrEnum):
    JOB = "job"
    NEXT_STEP = "next step"
    FAILURE_HANDLER = "failure handler"


class Outcome(StrEnum):
    RETURNED = "returned"
    RAISED = "raised"
    STOPPED = "stopped"


class Send(NamedTuple):
    """One call of `enqueue`."""

    job: Job
    began: float
    ended: float
    job_id: str | None
    """It is None if the call has raised. The job may then run or not."""


class Run(NamedTuple):
    """One call of a task. A next step and a failure handler have the name of their job."""

    name: str
    role: Role
    job_id: str
    worker: str
    attempt: int
    began: float
    ended: float
    outcome: Outcome


class Incident(NamedTuple):
    """An event of the plan. A deploy leaves one `REMOVE_WORKER` for each worker, which lasts until its SIGTERM."""

    event: Event
    began: float
    ended: float
    worker: str = ""


@dataclass
class History:
    sends: list[Send] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    incidents: list[Incident] = field(default_factory=list)
    states: dict[str, str] = field(default_factory=dict)
    """The state at the end of the day, by each id that an enqueue has returned."""
