"""Calls an app's `before_enqueue` hooks, and adds the properties that they return to the jobs."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import GroupStep, Steps, TaskStep
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.key_value import check_size
from openmessaging.runtime.listener import name_of
from openmessaging.tasks.job import PROGRESS, decode_job
from openmessaging.tasks.owner import TaskOwner

RESERVED = ("task.", "dead-letter.")
"""The prefixes of the properties that are not the user's."""


def with_properties(steps: Steps, owner: TaskOwner) -> Steps:
    """Return steps whose jobs have the hooks' properties, later steps and failure handlers included.

    Raises what a hook raises, TypeError for a wrong return value, and OMSMessageFormatException for a too large one.
    """
    changed: Steps = []
    for step in steps:
        if isinstance(step, GroupStep):
            step = replace(step, members=[with_properties(member, owner) for member in step.members])
        elif isinstance(step, TaskStep):
            step = replace(step, call=replace(step.call, properties=_properties_of(step, owner)))
        changed.append(step)
    return changed


def _properties_of(step: TaskStep, owner: TaskOwner) -> dict[str, str]:
    tasks = owner.registry()
    record = JobRecord(step.id, JobState.WAITING, task=step.task, call=msgspec.json.encode(step.call))
    job = decode_job(record, owner.client().queue(tasks, step.queue), PROGRESS)

    properties: dict[str, str] = {}
    for hook in tasks.enqueue_hooks:
        properties |= _checked(hook(job), hook)

    check_size(properties)
    return properties


def _checked(returned: object, hook: Callable[..., object]) -> dict[str, str]:
    if returned is None:
        return {}

    subject = f"the before_enqueue hook {name_of(hook)}"
    if not isinstance(returned, Mapping):
        raise TypeError(f"{subject} returned {type(returned).__name__}. Return a dict of properties, or None")

    properties = {}
    for name, value in returned.items():
        if not isinstance(name, str) or not name or name.startswith(RESERVED):
            advice = f"Choose a name that does not begin with {' or '.join(map(repr, RESERVED))}"
            raise TypeError(f"{subject} cannot name a property {name!r}. {advice}")
        if not isinstance(value, str | None):
            raise TypeError(f"{subject} returned {type(value).__name__} for {name!r}. Convert it with str()")
        if value is not None:
            properties[str.__str__(name)] = str.__str__(value)  # Subclasses cannot be encoded.
    return properties
