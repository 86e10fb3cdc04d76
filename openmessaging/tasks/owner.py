"""What a task needs from the app or module that has declared it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Protocol, TypeVar

from openmessaging.model.jobs.types import JobRecord
from openmessaging.model.timing import Seconds
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.job import Job
from openmessaging.tasks.request import EnqueueRequest

T = TypeVar("T")


class TaskOwner(Protocol):
    """An app or a module. Most of these names are private, because all others would be public names of `App`."""

    async def job(self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None) -> Job[Any]:
        """See `App.job`."""

    async def cancel_job(self, job_id: str, *, queue: str | None = None) -> bool:
        """See `App.cancel_job`."""

    def _task_registry(self) -> TaskRegistry:
        """Return the app's tasks."""

    def _job_client(self) -> JobClient:
        """Return the client of this process's connection."""

    def _run_connected(self, call: Callable[[JobClient], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        """Make a call in the event loop of that connection, which is opened if necessary."""

    async def _job_record(self, job_id: str, queue: str) -> JobRecord:
        """Return what is stored about a job in one of the tasks' queues."""

    def _await_job(self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        """Call `find(wait=wait)`. A test kit lets its clock run meanwhile."""

    def _block(self, call: Callable[[], Awaitable[T]]) -> T:
        """Await a call from sync code."""

    def _result_of(self, job: Job[T], waited: float, earlier: Sequence[tuple[str, str]] = ()) -> T | None:
        """Return as `result_of`. Under a test kit, its error is caused by that of the job or of an `earlier` step."""

    def _run_eagerly(self, request: EnqueueRequest) -> str | None:
        """Run jobs here and now. Returns as `JobClient.enqueue`, and raises what has made the first one fail."""

    async def _arun_eagerly(self, request: EnqueueRequest) -> str | None:
        """Do as `_run_eagerly`, for asyncio."""

    def _joins_django(self) -> bool:
        """Return whether jobs from here are stored on a connection of Django, because the app's URL names one."""

    def _django_connection(self) -> Any:
        """Return that connection, or None."""

    async def _enqueue_joined(self, connection: object, request: EnqueueRequest) -> str | None:
        """Store jobs in the transaction of a database connection for asyncio. Returns as `JobClient.enqueue`."""

    def _enqueue_joined_sync(self, connection: object, request: EnqueueRequest) -> str | None:
        """Store jobs in the transaction of a database connection that blocks."""
