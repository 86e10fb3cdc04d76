"""The tasks that an app has declared, and the listener that stands for each of their queues."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Any

from openmessaging.app.declare.callee import Callee
from openmessaging.app.declare.listener import Listener
from openmessaging.app.declare.signature import Signature, name_of
from openmessaging.app.tasks.options import Options
from openmessaging.app.tasks.parameters import Parameters
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Backoff

NO_SIGNATURE = Signature((), Any)
"""Nothing is injected into a task."""
WITHOUT_END = Backoff(max_delivery=999_999)
"""The retries of a group. Each of its tasks has its own, so workers decide when a job has failed, not the broker.
From a million on, the RabbitMQ driver would count an attempt for jobs that a stopping worker had only prefetched."""


class Definition(Callee, frozen=True, eq=False):
    """A task in an app."""

    title: str
    """Its name in messages."""
    parameters: Parameters
    options: Options

    @property
    def name(self) -> str:
        """Its name in messages."""
        return self.title


class TaskQueue(Listener, frozen=True, eq=False):
    """The listener of a queue of tasks. It runs any task of the app, unless they are restricted to their queues."""

    @property
    def name(self) -> str:
        """The queue's name."""
        return self.queues[0]


class Tasks:
    """The tasks of an app. `defaults` are the app's options for them."""

    def __init__(self, defaults: Options, *, restricted: bool = False) -> None:
        self.defaults = defaults
        self.restricted = restricted
        """Whether a task runs only in the queues that it declares."""
        self.by_name: dict[str, Definition] = {}

    def add(self, task: Definition) -> None:
        """Add a task, or replace it if its module was loaded again. Raises OMSRuntimeException 1418."""
        for other in self.by_name.values():
            if other.name == task.name:
                if _home(other.function) != _home(task.function):
                    text = f"two tasks would be named {task.name}"
                    raise bad_argument(text, next_step="Give one of them another name=", field="name")
            elif other.options.rate_limit != task.options.rate_limit and (shared := {*other.queues} & {*task.queues}):
                text = f"{task.name} and {other.name} share the queue {min(shared)}, which has one rate limit"
                raise bad_argument(text, next_step="Give the limited task a queue= of its own", field="rate_limit")
        self.by_name[task.name] = task
        vars(self).pop("queues", None)

    @cached_property
    def queues(self) -> dict[str, TaskQueue]:
        """The listeners, by queue."""
        tasks = self.by_name.values()
        kept = max((each.options.keep_results or 0.0 for each in tasks), default=0.0) or None
        return {
            queue: TaskQueue(
                function=task.function,
                queues=(queue,),
                group=task.group,
                codec=task.codec,
                rules={},
                middleware=(),
                signature=NO_SIGNATURE,
                sends_to=None,
                concurrency=8,
                order="none",
                start="earliest",
                filter=None,
                retry=WITHOUT_END,
                batch=None,
                prefetch=32,
                invisible_time=30.0,
                max_processing=900.0,
                rate_limit=task.options.rate_limit,
                keep_results=kept,
                has_tasks=True,
            )
            for task in tasks
            for queue in task.queues
        }


def task_name(function: Callable[..., Any], given: object) -> str:
    """The name of a task: the given one, or `module.function`. Raises OMSRuntimeException 1418."""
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
