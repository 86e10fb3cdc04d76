"""Logs what an app runs and where, so that a wrong directory or a forgotten import shows at the start."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from openmessaging.app.declare.declared import Declared
from openmessaging.app.declare.selection import Selection
from openmessaging.drivers.embedded.ownership import directory_of
from openmessaging.model.arguments.rate import rate_text
from openmessaging.model.jobs.call import TASK
from openmessaging.model.passwords import hide_password
from openmessaging.runtime.listener import name_of
from openmessaging.runtime.slots import Slots
from openmessaging.storage.lock import LOCK
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.limits import Limit, times_of

logger = logging.getLogger("openmessaging.app")


def missing_store(url: str) -> str | None:
    """Return the directory in which connecting would create a store, if it would."""
    directory = directory_of(url)
    if directory is None or os.path.exists(os.path.join(directory, LOCK)):
        return None
    return directory


def log_parts(app: Declared, chosen: Selection, slots: Mapping[str, Slots]) -> None:
    """Log a line for each part that is about to start. `slots` are those of each queue of tasks."""
    if not logger.isEnabledFor(logging.INFO):
        return

    for task in _tasks(app, chosen):
        logger.info("task %s: %s", task.name, "; ".join(_task_details(task)))
    for name, (queue, _, settings) in app.schedules.items():
        logger.info("schedule %s: %s", name, _schedule_details(queue, settings))

    listeners = [listener for listener in chosen.listeners if not listener.has_tasks]
    for listener in listeners:
        concurrency = f"; concurrency {listener.concurrency}" if listener.concurrency else ""
        logger.info("listener %s: %s; group %s%s", listener.name, _queues(listener.queues), listener.group, concurrency)

    for service in chosen.services:
        logger.info("service %s: %s", service.name, _queues(service.queues))
    for route in chosen.routes:
        logger.info("route %s: %s", route.name, _queues(route.queues))
    for window in chosen.windows:
        logger.info("window %s: %s", window.name, _queues(window.queues))

    for shared in dict.fromkeys(slots.values()):
        queues = [queue for queue in slots if slots[queue] is shared]
        logger.info("concurrency: %d job(s) at once from %s", shared.size, _queues(queues))


def log_started(app: Declared, chosen: Selection) -> None:
    """Log that an app is at work, and warn if it has none."""
    queues = sum(listener.has_tasks for listener in chosen.listeners)
    counts = [f"{len(chosen.listeners) - queues} listener(s)", f"{len(chosen.services)} service(s)"]
    if queues:
        counts.insert(0, f"{len(_tasks(app, chosen))} task(s) in {queues} queue(s)")
    if chosen.windows:
        counts.append(f"{len(chosen.windows)} window(s)")

    address = directory_of(app.url) or hide_password(app.url)
    logger.info("%s runs on %s: %s", app.title, address, ", ".join(counts))

    if not any(chosen) and not app.schedules:
        step = "Import the modules that declare its tasks and listeners from the module that you run"
        logger.warning("%s has nothing to run. %s", app.title, step)


def _tasks(app: Declared, chosen: Selection) -> list[TaskDefinition]:
    queues = {listener.name for listener in chosen.listeners if listener.has_tasks}
    return [task for _, task in sorted(app.tasks.by_name.items()) if not queues.isdisjoint(task.queues)]


def _task_details(task: TaskDefinition) -> Iterator[str]:
    options = task.options
    yield _queues(task.queues)
    if options.rate_limit is not None:
        yield f"rate limit {rate_text(options.rate_limit)}"

    if (limit := options.limit) is not None:
        yield f"limit {_bounds(limit)}{_by_key(limit.key)}"
    if (debounce := options.debounce) is not None:
        delay, _ = times_of(debounce)
        yield f"debounce {delay:g} s{_by_key(debounce.key)}"


def _bounds(limit: Limit) -> str:
    bounds = []
    if limit.concurrency is not None:
        bounds.append(f"{limit.concurrency} at once")
    if limit.rate is not None:
        bounds.append(limit.rate)
    return " and ".join(bounds) or "none, taking turns"


def _by_key(key: str | Callable[..., object] | None) -> str:
    if key is None:
        return ""
    return f" by {key if isinstance(key, str) else name_of(key)}"


def _schedule_details(queue: str, settings: Mapping[str, Any]) -> str:
    timing = [f"{name} {settings[name]}" for name in ("cron", "zone") if settings.get(name) is not None]
    if (every := settings.get("every")) is not None:
        timing.insert(0, f"every {every} s" if isinstance(every, int | float) else f"every {every}")

    task = (settings.get("properties") or {}).get(TASK)
    return "; ".join([*timing, f"task {task}" if task else f"queue {queue}"])


def _queues(names: Collection[str]) -> str:
    noun = "queue" if len(names) == 1 else "queues"
    return f"{noun} {', '.join(names)}"
