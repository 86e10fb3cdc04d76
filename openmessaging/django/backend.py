"""`Backend`: the class that TASKS names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from functools import cached_property, partial
from typing import Any

from asgiref.sync import sync_to_async
from django.db import transaction
from django.tasks import task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from msgspec.structs import replace

from openmessaging.app.application import App
from openmessaging.app.sender import Connection
from openmessaging.django.calling import Adapter
from openmessaging.django.registry import registry_of
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.jobs.types import JobState
from openmessaging.model.spi import Capability
from openmessaging.system.loops import runs_here
from openmessaging.tasks.job import Job
from openmessaging.tasks.steps import submission_of


class Backend(BaseTaskBackend):
    """Runs the tasks of `django.tasks` as those of an `App`.

    Its OPTIONS are the arguments of `App`, with `imports` (further modules with tasks) and `overrides` (the options of
    single tasks, by their path).
    """

    supports_async_task = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._registry = registry_of(alias, params)
        self.app = self._registry.app
        """The app, for schedules, cancelling and tests."""
        self.supports_get_result = self.app.tasks.defaults.keep_results is not None

    @cached_property
    def supports_defer(self) -> bool:
        """Whether the system has delays. The first use connects to it."""
        return self._has(Capability.DELAY)

    @cached_property
    def supports_priority(self) -> bool:
        """Whether the system has priorities. The first use connects to it."""
        return self._has(Capability.PRIORITY)

    def validate_task(self, task: Task) -> None:
        """Check a task and declare it. `@task` calls this. Raises InvalidTask."""
        offline = copy(self)  # an import must not connect, so it is `enqueue` that refuses what the system lacks
        offline.supports_defer = offline.supports_priority = True
        BaseTaskBackend.validate_task(offline, task)
        self._registry.declare(task)

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Store a job. Raises InvalidTask, TypeError for arguments that do not fit, and as `App.send_sync`."""
        adapter = self._adapter(task)
        if self.app.eager:
            return self._run_eagerly(adapter, task, args, kwargs)

        with _as_invalid_task():
            step, job = adapter.prepare(task, args, kwargs)
            result = adapter.result(replace(job, id=step.enqueue().id))
        self._announce(result, adapter.database or adapter.options.on_commit or self._own_database())
        return result

    def _run_eagerly(self, adapter: Adapter, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        with _as_invalid_task():
            step, job = adapter.prepare(task, args, kwargs)
            submission = submission_of(step)

        result = adapter.result(replace(job, id=submission.handle.id))
        self._announce(result, adapter.options.on_commit)  # This signal must come before `task_started`.
        submission.send()

        job = self.app.job_sync(result.id)
        return adapter.result(job) if job.ended else result

    def _announce(self, result: TaskResult, database: str | bool | None) -> None:
        """Send `task_enqueued`, after the commit of a database if one is given."""
        announce = partial(task_enqueued.send, type(self), task_result=result)
        if database:
            transaction.on_commit(announce, None if database is True else database)
        else:
            announce()

    async def aenqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """`enqueue` for asyncio."""
        adapter = self._adapter(task)
        needs_transaction = self.app.eager or adapter.database or adapter.options.on_commit or self.app._joins_django()
        if needs_transaction:  # A thread has it.
            return await super().aenqueue(task, args, kwargs)
        with _as_invalid_task():
            step, job = adapter.prepare(task, args, kwargs)
            result = adapter.result(replace(job, id=(await step.aenqueue()).id))
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Look a job up. Raises TaskResultDoesNotExist, and NotImplementedError if no results are kept."""
        self._registry.discover()
        self._require_results()
        return self._result(self.app.job_sync(str(result_id)))

    async def aget_result(self, result_id: str) -> TaskResult:
        """`get_result` for asyncio."""
        if not self._registry.is_complete:  # a module may use the ORM as it is imported
            await sync_to_async(self._registry.discover)()
        self._require_results()
        return self._result(await self.app.job(str(result_id)))

    def _own_database(self) -> str | None:
        connection = self.app._django_connection()
        return None if connection is None else str(connection.alias)

    def _adapter(self, task: Task) -> Adapter:
        self.validate_task(task)
        adapter = self._registry.adapters[task.module_path]
        if self.app.tasks.restricted and task.queue_name not in adapter.options.queue:
            raise InvalidTask(f"With restrict_tasks, {task.name} runs only in the queue {adapter.options.queue[0]!r}.")
        if adapter.options.limit is not None and task.queue_name != adapter.options.queue[0]:
            raise InvalidTask(f"With a limit, {task.name} runs only in the queue {adapter.options.queue[0]!r}.")
        return adapter

    def _require_results(self) -> None:
        if self.app.tasks.keep_results is None:
            raise NotImplementedError("This backend does not support retrieving or refreshing results.")

    def _result(self, job: Job[Any]) -> TaskResult:
        if job.state is JobState.UNKNOWN:
            raise TaskResultDoesNotExist(job.id)
        if (adapter := self._registry.adapters.get(job.task or "")) is None:
            raise TaskResultDoesNotExist(f"{job.id} is a job of {job.task}, which is not a task of this project")
        return adapter.result(job)

    def _has(self, capability: Capability) -> bool:
        if self.app.eager:
            return True

        async def ask(connection: Connection) -> bool:
            await connection.jobs.store()
            return capability in connection.jobs.capabilities

        if (loop := self.app._own_loop()) is not None and runs_here(loop):  # an async task must not block
            return capability in self.app.access_point.capabilities | self.app._jobs.client().capabilities
        return self.app._block(lambda: self.app._connection().run(ask))


def is_ours(alias: str) -> bool:
    """Whether an entry of TASKS has this backend."""
    return isinstance(task_backends[alias], Backend)


def app_of(alias: str) -> App:
    """The app of such an entry, with all tasks of the project."""
    backend: Backend = task_backends[alias]
    backend._registry.discover()
    return backend.app


@contextmanager
def _as_invalid_task() -> Iterator[None]:
    try:
        yield
    except OMSUnsupportException as cause:
        raise InvalidTask(f"{cause.reason}. {cause.next_step}") from cause
    except OMSRuntimeException as cause:
        if cause.code == Code.BAD_PARAMETER and cause.field == "queue":
            raise InvalidTask(f"{cause.reason}. List the queues in QUEUES") from cause
        raise
