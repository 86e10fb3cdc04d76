"""The rules of `App(restrict_tasks=True)`. Workers enforce them, and senders check them to fail early."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress

from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import GroupStep, Steps
from openmessaging.tasks.definition import TaskRegistry


def leaves_queue(steps: Steps, queue: str, full_name: Callable[[str], str]) -> bool:
    """Return whether any of the steps of a job in `queue` is in another queue."""
    return _foreign_queue(steps, queue, full_name) is not None


def forbidden_step(tasks: TaskRegistry, steps: Steps, queue: str, full_name: Callable[[str], str] = str) -> str | None:
    """Return why a job in `queue` must not carry these steps, or None if it may.

    A worker sends steps with its own rights. Of their sender, it knows only that they may send to `queue`.
    """
    target = _foreign_queue(steps, queue, full_name) if tasks.restricted else None
    if target is None:
        return None

    return f"a step leads from the queue {queue} to {target}, which restrict_tasks forbids"


def _foreign_queue(steps: Steps, queue: str, full_name: Callable[[str], str]) -> str | None:
    for target in _queues_of(steps):
        with suppress(OMSRuntimeException):  # An invalid name is foreign too.
            if full_name(target) == queue:
                continue
        return target

    return None


def _queues_of(steps: Steps) -> Iterator[str]:
    for step in steps:
        yield step.queue
        if isinstance(step, GroupStep):
            for member in step.members:
                yield from _queues_of(member)


def restriction_advice(tasks: TaskRegistry) -> Problem | None:
    """Return the advice to restrict tasks, if they declare different queues."""
    if tasks.restricted:
        return None

    declarations = {task.queues for task in tasks.by_name.values()}
    if len(declarations) < 2:
        return None

    reason = f"an account that may send to one of the queues {', '.join(tasks.queues)} can run the tasks of all"
    next_step = "If their rights differ, restrict each task to its queues with App(…, restrict_tasks=True)"
    return Problem(reason, next_step, fatal=False)
