"""The app that an entry of TASKS describes, and the tasks of Django that are declared in it.

Modules are imported only as the settings say. The name in a message is looked up, and never imported.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Mapping
from importlib import import_module
from types import ModuleType
from typing import Any

from django.tasks.base import DEFAULT_TASK_QUEUE_NAME, Task
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.utils.module_loading import autodiscover_modules

from openmessaging.app.application import App
from openmessaging.django.calling import Adapter
from openmessaging.django.options import check_options, with_keys_for
from openmessaging.model.errors import OMSRuntimeException

_lock = threading.RLock()
_registries: list[Registry] = []


class Registry:
    """The tasks of one entry of TASKS. Raises InvalidTaskBackend for wrong options."""

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self.entry = alias, params
        self.adapters: dict[str, Adapter] = {}
        self._alias = alias
        self._queues = list(params.get("QUEUES", [DEFAULT_TASK_QUEUE_NAME]))
        self.is_complete = False
        options = {"title": f"django-{alias}", **params.get("OPTIONS", {})}
        self._imports = options.pop("imports", ())
        self._defaults = options.get("tasks") or {}
        self._overrides = options.pop("overrides", {})
        try:
            if "url" not in options:
                raise TypeError(
                    '"url" is missing. Give "django://default", a directory such as BASE_DIR / "store", or a URL'
                )
            if isinstance(self._imports, str):
                raise TypeError(f'"imports" must be a list. Write [{self._imports!r}]')
            for each in (self._defaults, *self._overrides.values()):
                check_options(each)
            options["tasks"] = {name: value for name, value in self._defaults.items() if name != "connection"}
            self.app = App(**options)
        except (TypeError, OMSRuntimeException) as cause:
            raise InvalidTaskBackend(f"the OPTIONS of TASKS[{alias!r}]: {cause}") from cause

    def declare(self, task: Task) -> Adapter:
        """Declare a task, unless it is known. Raises InvalidTask if another has its path, or its options do not fit."""
        name = task.module_path
        with _lock:
            if name not in self.adapters:
                # This may be a copy from `using`, whose queue the workers would not know.
                original = getattr(sys.modules.get(task.func.__module__), task.name, None)
                task = original if isinstance(original, Task) and original.func is task.func else task
                if not self._accepts(task):
                    raise InvalidTask(f"{name} belongs to the backend {task.backend!r}, and restrict_tasks is set.")

                self.adapters[name] = self._new_adapter(task)
            known = self.adapters[name]
            if task.name == "<lambda>" or (
                known.task.func is task.func and known.task.takes_context != task.takes_context
            ):
                raise InvalidTask(f"Workers cannot tell tasks apart by {name}. Give each a def of its own.")
            if known.task.func is not task.func:  # its module was loaded again
                known.task = task
            return known

    def _new_adapter(self, task: Task) -> Adapter:
        own = self._overrides.get(task.module_path, {})
        options = {**self._defaults, **own, "queue": self._queues_of(task)}
        if options.get("at_most_once") and "retry" not in own:  # It replaces the default, as in `App.task`.
            options.pop("retry", None)

        database = options.pop("connection", None)
        try:
            return Adapter(task, self._alias, self.app, with_keys_for(task, options), database)
        except OMSRuntimeException as cause:
            raise InvalidTask(f"the OPTIONS of TASKS[{self._alias!r}]: {cause}") from cause

    def _accepts(self, task: Task) -> bool:
        return not self.app.tasks.restricted or task.backend == self._alias

    def _queues_of(self, task: Task) -> list[str]:
        """Return the queues in which a task may run, its own first."""
        if self.app.tasks.restricted:
            return [task.queue_name]

        queues = self._queues or {task.queue_name, DEFAULT_TASK_QUEUE_NAME}
        return sorted(queues, key=lambda queue: queue != task.queue_name)

    def discover(self) -> None:
        """Import `tasks` of each installed app and the option `imports`, once. Raises InvalidTaskBackend."""
        if self.is_complete:
            return
        autodiscover_modules("tasks")
        for name in self._imports:
            import_module(name)
        # The tasks of other backends may come here by `using(backend=…)`. Looking must not wake what is lazy.
        for module in [each for each in list(sys.modules.values()) if type(each) is ModuleType]:
            for value in list(vars(module).values()):
                if issubclass(type(value), Task) and value.module_path not in self.adapters and self._accepts(value):
                    self.declare(value)
        for name in self._overrides.keys() - self.adapters.keys():
            step = 'Write its whole path, and list its module in "imports"'
            raise InvalidTaskBackend(f'"overrides" of TASKS[{self._alias!r}] names {name}, which is not a task. {step}')
        self.is_complete = True


def discover_tasks_of(app: App) -> None:
    """If an app belongs to an entry of TASKS, declare all of the project's tasks in it. Raises InvalidTaskBackend."""
    for registry in _registries:
        if registry.app is app:
            registry.discover()


def registry_of(alias: str, params: Mapping[str, Any]) -> Registry:
    """The registry of an entry. Django makes a backend for each thread and async request, and they share it."""
    with _lock:
        found = next((each for each in _registries if each.entry == (alias, params)), None)
        if found is None:
            _registries.append(found := Registry(alias, params))
        return found
