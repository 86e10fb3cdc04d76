"""The options of tasks that an entry of TASKS may give, and what they become for `App.task`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from django.conf import settings
from django.tasks.base import Task
from msgspec.structs import replace

from openmessaging.django.results import SENT
from openmessaging.model.arguments.signatures import signature_of
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.limits import check_key
from openmessaging.tasks.options import Options, checked

EXCLUDED = {
    "queue": "Write @task(queue_name=…)",
    "priority": "Write @task(priority=…)",
    "delay": "Write task.using(run_after=…)",
    "deliver_at": "Write task.using(run_after=…)",
    "job_id": "Django has the backend choose the id of each result",
    "unique": "Django promises a new result for each enqueue. To merge enqueues all the same, use debounce",
}
"""The options that cannot be given in TASKS, each with the advice for someone who tries."""
TASK_OPTIONS = tuple(name for name in Options.__struct_fields__ if name not in EXCLUDED)


def check_options(given: Mapping[str, Any]) -> None:
    """Validate `tasks`, or one of the `overrides`. Raises TypeError or `ErrorKind.BAD_ARGUMENT`."""
    for name in given.keys() - TASK_OPTIONS:
        advice = EXCLUDED.get(name, f"Choose from {', '.join(TASK_OPTIONS)}")
        raise TypeError(f"tasks have no option {name!r} here. {advice}")

    checked("tasks", given, TASK_OPTIONS)

    database = given.get("connection")
    if database not in (None, *settings.DATABASES):
        raise TypeError(f'"connection" must be a key of DATABASES, such as "default", not {database!r}')


def with_keys_for(task: Task, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return options whose `limit` and `debounce` take their keys from the arguments of Django's task.

    The app only knows a function with `*args` and `**kwargs`, which also gets the time of the send.

    Raises `ErrorKind.BAD_ARGUMENT` for a key that is not a parameter of the task.
    """
    options = dict(given)

    limit = options.get("limit")
    if limit is not None and limit.key is not None:
        options["limit"] = replace(limit, key=_key_function(task, limit.key))

    debounce = options.get("debounce")
    if debounce is not None:
        options["debounce"] = replace(debounce, key=_key_function(task, debounce.key))
    return options


def _key_function(task: Task, key: str | Callable[..., object] | None) -> Callable[..., object]:
    """Return the function that finds a key in a job's arguments. Without a key, all of the arguments are one."""
    check_key(task.module_path, Parameters(task.func, {}), key)

    signature = signature_of(task.func)
    if task.takes_context:
        signature = signature.replace(parameters=list(signature.parameters.values())[1:])

    def find_key(*args: Any, **kwargs: Any) -> object:
        kwargs.pop(SENT, None)
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()

        if key is None:
            return dict(bound.arguments)
        if isinstance(key, str):
            return bound.arguments[key]
        return key(*bound.args, **bound.kwargs)

    return find_key
