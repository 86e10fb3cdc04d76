"""The tasks that an app has declared."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import id_prefix
from openmessaging.model.jobs.types import TaskLimits
from openmessaging.model.spi import Backoff
from openmessaging.runtime.listener import function_of, name_of
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.job import Job
from openmessaging.tasks.limits import check_key, stored_limit
from openmessaging.tasks.options import Options
from openmessaging.tasks.store.interface import LEASE_SECONDS
from openmessaging.tasks.store.queues import retention_for

EnqueueHook = Callable[[Job[Any]], Mapping[str, str | None] | None]
"""A function for `App.before_enqueue`."""
GROUP_RETRY = Backoff(max_delivery=999_999)
"""The retries of a group. Each of its tasks has its own, so workers decide when a job has failed, not the broker.
From a million on, the RabbitMQ driver would count an attempt for jobs that a stopping worker had only prefetched."""


class TaskDefinition(msgspec.Struct, frozen=True, eq=False, dict=True):
    """A task in an app."""

    name: str
    function: Callable[..., Any]
    parameters: Parameters
    options: Options
    rules: Mapping[type[Exception], Any] = {}
    """Its `on_error`."""

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues that it declares. Its jobs go to the first."""
        return self.options.queue

    @cached_property
    def runs_in_child(self) -> bool:
        """Whether a worker calls it in a child process."""
        return self.options.run_in == "process" and not inspect.iscoroutinefunction(function_of(self.function))


class TaskRegistry:
    """The tasks of an app. `defaults` are the app's options for them."""

    def __init__(self, defaults: Options, *, restricted: bool = False) -> None:
        self.defaults = defaults
        self.restricted = restricted
        """Whether a task runs only in the queues that it declares."""
        self.is_eager = False
        """See `App.eager`."""
        self.enqueue_hooks: list[EnqueueHook] = []
        self.group = "default"
        """The consumer group of the app's workers."""
        self.by_name: dict[str, TaskDefinition] = {}
        self.queues: dict[str, float | None] = {}
        """The queues of all tasks, each with its rate limit."""
        self.keep_results: float | None = None
        """The longest time for which a task keeps its results."""
        self.retention = 0.0
        """See `JobQueue.retention`."""
        self.sole_task: TaskDefinition | None = None
        """For a cron function, the task that every message calls without arguments, whatever the message says."""

    def add(self, task: TaskDefinition) -> None:
        """Add a task, or replace it if its module was loaded again. Raises `ErrorKind.BAD_ARGUMENT`."""
        check_limits(task, task.options)
        for other in self.by_name.values():
            _check_compatible(task, other)
        self.by_name[task.name] = task

        tasks = self.by_name.values()
        self.queues = {queue: each.options.rate_limit for each in tasks for queue in each.queues}
        self.keep_results = max(each.options.keep_results or 0.0 for each in tasks) or None
        self.retention = retention_for(self.keep_results, GROUP_RETRY, LEASE_SECONDS)

    def options_of(self, name: str) -> Options:
        """Return a task's options, or the defaults for one that only a newer version of the app has."""
        task = self.by_name.get(name)
        return self.defaults if task is None else task.options

    def limits_in(self, queue: str, full_name: Callable[[str], str]) -> TaskLimits:
        """Return what the workers of a queue declare. A task's limit is kept in its first queue."""
        limits: TaskLimits = dict.fromkeys(self.by_name)
        for task in self.by_name.values():
            if task.options.limit is not None and full_name(task.queues[0]) == queue:
                limits[task.name] = stored_limit(task.options.limit)
        return limits

    def queue_of(self, job_id: str) -> str | None:
        """Return the queue for which a random id was made, or None for any other id."""
        return next((queue for queue in self.queues if job_id.startswith(id_prefix(queue))), None)


def check_limits(task: TaskDefinition, options: Options) -> None:
    """Raise `ErrorKind.BAD_ARGUMENT` if a limit or a debounce does not fit a task, or its other options."""
    if options.limit is not None:
        check_key(task.name, task.parameters, options.limit.key)
        if options.queue[0] != task.queues[0]:
            text = f"the limit of {task.name} is kept in the queue {task.queues[0]}, so its jobs cannot go to another"
            raise bad_argument(text, next_step="To let a job overtake others, give it a priority", field="queue")

    if options.debounce is None:
        return

    check_key(task.name, task.parameters, options.debounce.key)
    if options.keep_results is None:
        text = f"debounce needs the state of jobs, which {task.name} does not keep"
        raise bad_argument(text, next_step="Remove its keep_results=None", field="keep_results")

    for name in ("unique", "job_id", "delay", "deliver_at"):
        if getattr(options, name):
            step = "Remove one of them. For a single job, write task.using(debounce=None, …)"
            raise bad_argument(f"{task.name} cannot have both debounce and {name}", next_step=step, field=name)


def _check_compatible(task: TaskDefinition, other: TaskDefinition) -> None:
    if other.name == task.name:
        if _home(other.function) != _home(task.function):
            text = f"two tasks would be named {task.name}"
            raise bad_argument(text, next_step="Give one of them another name=", field="name")
        return

    shared = set(other.queues) & set(task.queues)
    if shared and other.options.rate_limit != task.options.rate_limit:
        text = f"{task.name} and {other.name} share the queue {min(shared)}, which has one rate limit"
        step = "Write limit=oms.jobs.Limit(rate=…) instead, or give the limited task a queue= of its own"
        raise bad_argument(text, next_step=step, field="rate_limit")


def task_name(function: Callable[..., Any], given: object) -> str:
    """The name of a task: the given one, or `module.function`. Raises `ErrorKind.BAD_ARGUMENT`."""
    name = f"{_module_of(function)}.{name_of(function)}" if given is None else given
    if not isinstance(name, str) or not 0 < len(name) <= 255 or not name.isprintable() or name.startswith("oms."):
        step = 'Give up to 255 characters that do not begin with "oms.", such as name="shop.welcome"'
        raise bad_argument(f"{shown(name)} cannot be the name of a task", next_step=step, field="name")
    return name


def _module_of(function: Callable[..., Any]) -> str:
    """The name under which a function's module is imported, also where that runs as a script."""
    name = getattr(function, "__module__", None) or "__main__"
    if name not in ("__main__", "__mp_main__"):
        return name
    main = sys.modules.get(name)
    if (spec := getattr(main, "__spec__", None)) is not None:
        return str(spec.name)
    path = Path(getattr(main, "__file__", "__main__")).absolute()
    parts = [path.stem]
    while (path := path.parent).name and (path / "__init__.py").exists():
        parts.insert(0, path.name)
    return ".".join(parts)


def _home(function: Callable[..., Any]) -> object:
    """What is equal for two functions only if one is a later version of the other."""
    inner = inspect.unwrap(function)
    name = getattr(inner, "__qualname__", "<")
    return function if "<" in name or inspect.ismethod(inner) else (_module_of(inner), name)
