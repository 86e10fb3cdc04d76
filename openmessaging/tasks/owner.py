"""What a task needs from the app or module that has declared it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol

from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.timing import Seconds
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.job import Job
from openmessaging.tasks.request import EnqueueRequest
from openmessaging.tasks.workflows.outcome import WorkflowProgress

if TYPE_CHECKING:
    from openmessaging.tasks.workflows.access import FoundJob


class JobActions(Protocol):
    """What a handle can do to a job. `JobControl` does it in a store and documents the methods."""

    async def retry(self, job_id: str) -> int: ...  # noqa: D102

    async def run_now(self, job_id: str) -> bool: ...  # noqa: D102

    async def progress(self, record: JobRecord) -> WorkflowProgress | None: ...  # noqa: D102

    async def members(  # noqa: D102
        self, record: JobRecord, state: JobState | None, limit: int, after: str = ""
    ) -> list[FoundJob]: ...


type ControlAction[T] = Callable[[JobActions, JobRecord], Awaitable[T]]
"""Something to do to a job, given the actions of its queue and its record."""


class TaskOwner(Protocol):
    """All that tasks and handles may ask of their app or module. `app/task_owner.py` implements it."""

    async def job(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]:
        """See `App.job`."""

    async def cancel_job(self, job_id: str, *, queue: str | None = None, group: str | None = None) -> bool:
        """See `App.cancel_job`."""

    async def cron_queue_of(self, job_id: str) -> str | None:
        """Return the queue of the cron function that has a job, since `job` does not search those by itself."""

    def registry(self) -> TaskRegistry:
        """Return the app's tasks."""

    def full_name(self, queue: str) -> str:
        """Add the namespace of this process's connection to a queue's name. The eager mode leaves it as it is."""

    def client(self) -> JobClient:
        """Return the client of this process's connection."""

    def run_connected[T](self, call: Callable[[JobClient], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        """Make a call in the event loop of that connection, which is opened if necessary."""

    async def record(self, job_id: str, queue: str) -> JobRecord:
        """Return what is stored about a job in one of the tasks' queues."""

    async def control[T](self, job_id: str, queue: str | None, group: str | None, action: ControlAction[T]) -> T | None:
        """Find a job as `job` does, and apply an action to it. Returns None if it is unknown."""

    def await_job[T](self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        """Call `find(wait=wait)`. A test kit lets its clock run meanwhile."""

    def block[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await a call from sync code."""

    def result_of[T](self, job: Job[T], waited: float) -> T | None:
        """Return as `result_of`. Under a test kit, its error is caused by that of the job or of an earlier step."""

    def run_eagerly(self, request: EnqueueRequest) -> str | None:
        """Run jobs here and now. Returns as `JobClient.enqueue`, and raises what has made the first one fail."""

    async def arun_eagerly(self, request: EnqueueRequest) -> str | None:
        """Do as `run_eagerly`, for asyncio."""

    def joins_django(self) -> bool:
        """Return whether jobs from here are stored on a connection of Django, because the app's URL names one."""

    def django_connection(self) -> Any:
        """Return that connection, or None."""

    async def enqueue_joined(self, connection: object, request: EnqueueRequest) -> str | None:
        """Store jobs in the transaction of a database connection for asyncio. Returns as `JobClient.enqueue`."""

    def enqueue_joined_sync(self, connection: object, request: EnqueueRequest) -> str | None:
        """Store jobs in the transaction of a database connection that blocks."""
