"""A task of Django as a task of an app: the step that sends it, and its call in a worker, between the signals."""

from __future__ import annotations

import asyncio
import inspect
import math
import os
import socket
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from asgiref.sync import sync_to_async
from django.db import connections
from django.tasks import task_backends
from django.tasks.base import Task, TaskContext, TaskResult
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json
from msgspec.structs import replace

from openmessaging.app.application import App
from openmessaging.django.results import SENT, Sent, result_of
from openmessaging.model.arguments.signatures import signature_of
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.jobs.types import JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.failures import class_and_traceback
from openmessaging.runtime.last_attempt import is_last_attempt
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.tasks.context import current_job, is_suspension, max_attempts_of
from openmessaging.tasks.job import Attempt, Job, time_of
from openmessaging.tasks.steps import Step
from openmessaging.tasks.task import parameters_of


def priority_of(given: int) -> int | None:
    """Django's priority from -100 to 100 as one from 1 to 10. Only 0 is the default, which every system has."""
    return DEFAULT_PRIORITY + (math.ceil(given / 20) if given > 0 else math.floor(given / 25)) if given else None


class Adapter:
    """Declares a task of Django in the app of the backend `alias`, with options of `App.task`."""

    def __init__(self, task: Task, alias: str, app: App, options: Mapping[str, Any], database: str | None) -> None:
        self.task = task
        self.database = database
        """The key in DATABASES of the connection whose transaction its sends join."""
        self._alias = alias
        self._app = app
        # Tasks for Django are not written to be repeated after an exception, as its own backends never do that.
        self._rules: dict[Any, Any] = {} if "retry" in options else {BaseException: Reject}
        function: Any = self._acall if inspect.iscoroutinefunction(task.func) else self._call
        self._own = app.task(function, name=task.module_path, on_error=self._rules, **options)
        parameters_of(self._own).check_forwarded = lambda call: self._check_arguments(call.args, call.kwargs)
        self.options = app.tasks.by_name[task.module_path].options

    def prepare(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Step[Any], Job[Any]]:
        """The step of a send, and its job without an id. Raises TypeError for arguments that do not fit."""
        self._check_arguments(args, kwargs)
        sent = Sent(time_of(now_ms()), int(task.priority), str(task.queue_name), task.run_after)
        named = {**normalize_json(kwargs), SENT: msgspec.to_builtins(sent)}
        job: Job[Any] = Job("", JobState.WAITING, args=tuple(normalize_json(args)), kwargs=named)
        own = self._own.using(queue=task.queue_name, priority=priority_of(task.priority), deliver_at=task.run_after)
        if self.database:
            own = own.using(connection=connections[self.database])
        return own.step(*job.args, **named), job

    def _check_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        context = [None] if self.task.takes_context else []
        named = {name: value for name, value in kwargs.items() if name != SENT}
        try:
            signature_of(self.task.func, follow_wrapped=False).bind(*context, *args, **named)
        except TypeError as cause:
            raise TypeError(f"{self.task.name}(): {cause}") from None

    def result(self, job: Job[Any]) -> TaskResult:
        """One of its jobs as Django's result."""
        return result_of(job, self.task, self._alias)

    def _call(self, /, *args: Any, **kwargs: Any) -> Any:
        earlier = self._app.job_sync(current_job().id).attempts if self._needs_history() else ()
        job = _running(args, kwargs, earlier)
        try:
            by_place, by_name = self._start(job)
            value = normalize_json(self.task.func(*by_place, **by_name))
        except asyncio.CancelledError:  # the worker has interrupted it, and decides what follows
            raise
        except BaseException as failure:
            self._fail(job, failure)
            raise
        self._finish(replace(job, state=JobState.DONE, result=value))
        return value

    async def _acall(self, /, *args: Any, **kwargs: Any) -> Any:
        earlier = (await self._app.job(current_job().id)).attempts if self._needs_history() else ()
        job = _running(args, kwargs, earlier)
        try:
            by_place, by_name = await sync_to_async(self._start)(job)  # receivers of signals may use the ORM
            value = normalize_json(await self.task.func(*by_place, **by_name))
        except asyncio.CancelledError, GeneratorExit:
            raise
        except BaseException as failure:
            await sync_to_async(self._fail)(job, failure)
            raise
        await sync_to_async(self._finish)(replace(job, state=JobState.DONE, result=value))
        return value

    def _needs_history(self) -> bool:
        return bool(self.task.takes_context and current_job().attempt > 1 and self.options.keep_results)

    def _start(self, job: Job[Any]) -> tuple[list[Any], dict[str, Any]]:
        """Send `task_started`, and return the arguments of the function."""
        result = self.result(job)
        task_started.send(type(task_backends[self._alias]), task_result=result)
        args = [TaskContext(task_result=result), *result.args] if self.task.takes_context else result.args
        return args, result.kwargs

    def _fail(self, job: Job[Any], failure: BaseException) -> None:
        """Send `task_finished` unless another attempt follows."""
        if is_suspension(failure):
            return

        max_attempts = max_attempts_of(current_job()) or self.options.retry.max_delivery
        if not is_last_attempt(self._after_rules(failure), job.attempt, max_attempts):
            return

        exception, traceback = class_and_traceback(failure)
        last = replace(job.attempts[-1], exception=exception, traceback=traceback)
        self._finish(replace(job, state=JobState.FAILED, attempts=(*job.attempts[:-1], last)))
        if not isinstance(failure, Exception):  # such as SystemExit, which no rule sees
            raise Reject(repr(failure)) from failure

    def _after_rules(self, failure: BaseException) -> BaseException:
        """Return a `Reject` if the rules for exceptions will make one of a failure, and otherwise the failure."""
        if isinstance(failure, Reject | Retry):
            return failure

        rules = {**self._app.rules, **self._rules}
        default = Reject if self._app.eager else Retry
        rule = next((rules[kind] for kind in type(failure).__mro__ if kind in rules), default)
        if rule is Reject or isinstance(rule, Reject):
            return Reject()
        return failure

    def _finish(self, job: Job[Any]) -> None:
        # A receiver that raises must not have the work done again.
        result = self.result(replace(job, ended_at=time_of(now_ms())))
        task_finished.send_robust(type(task_backends[self._alias]), task_result=result)


def _running(args: tuple[Any, ...], kwargs: dict[str, Any], known: Sequence[Attempt]) -> Job[Any]:
    """The job that this process runs. `known` is empty, or ends with this attempt."""
    job = current_job()
    attempts = tuple(known) or (Attempt(job.attempt, f"{socket.gethostname()}:{os.getpid()}", time_of(now_ms())),)
    return Job(job.id, JobState.RUNNING, job.attempt, args=args, kwargs=kwargs, attempts=attempts)
