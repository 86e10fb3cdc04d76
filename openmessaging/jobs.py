"""Background jobs: tasks, steps, their state, state per key, and the modules that an app is put together from."""

from openmessaging.app.job_queries import JobList
from openmessaging.app.module import Module
from openmessaging.app.state import KeyState
from openmessaging.tasks.context import JobContext, current_job
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.job import Attempt, Job, JobState
from openmessaging.tasks.limits import Debounce, Limit
from openmessaging.tasks.many import EnqueueProgress, aenqueue_many, enqueue_many
from openmessaging.tasks.steps import Step, group
from openmessaging.tasks.task import Task
from openmessaging.tasks.workflows.outcome import Outcome, WorkflowProgress

__all__ = [
    "Attempt",
    "Debounce",
    "EnqueueProgress",
    "Job",
    "JobContext",
    "JobHandle",
    "JobList",
    "JobState",
    "KeyState",
    "Limit",
    "Module",
    "Outcome",
    "Step",
    "Task",
    "WorkflowProgress",
    "aenqueue_many",
    "current_job",
    "enqueue_many",
    "group",
]
