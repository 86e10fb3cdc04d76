"""`EnqueueRequest`: what one `enqueue` asks for, and how calls of tasks become one. Nothing here does I/O."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Container, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import Steps, TaskCall, TaskStep, id_prefix
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry, task_name
from openmessaging.tasks.options import Options, SendOptions, checked


class EnqueueRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Steps with the ids of all their jobs. Outboxes store this."""

    steps: Steps
    chosen_ids: frozenset[str] = frozenset()
    """The ids that the user has chosen, which may be in use."""
    unique: str = ""
    """The digest of a single job's unique key."""


def new_id(queue: str) -> str:
    """A random id of 32 hex digits, which begins with `id_prefix`."""
    return id_prefix(queue) + os.urandom(12).hex()


def task_step(task: str, arguments: TaskCall, options: Options, chosen: Container[str]) -> TaskStep:
    """Return the step that enqueues a new job. `chosen` has the names of the options that the sender has set.

    Retries and a time limit are sent only if they are chosen, so that a deploy can change those of waiting jobs.
    """
    call = replace(arguments, due_ms=options.deliver_at or 0, ttl=options.ttl)
    if "retry" in chosen:
        call = replace(call, retry=options.retry)
    if "max_processing" in chosen:
        call = replace(call, max_processing=options.max_processing or 0.0)

    queue = options.queue[0]
    return TaskStep(task, options.job_id or new_id(queue), queue, call, options.delay or 0.0, options.priority)


def unique_digest(task: str, parameters: Parameters, unique: bool | str, call: TaskCall) -> str:
    """Return the digest of a job's unique key, or an empty text if it has none."""
    if not unique:
        return ""

    key = parameters.by_name(call) if unique is True else unique
    document = msgspec.json.decode(msgspec.json.encode([task, key]))
    return hashlib.sha256(msgspec.json.encode(document, order="sorted")).hexdigest()[:32]


def single_request(
    task: str, parameters: Parameters, arguments: TaskCall, options: Options, chosen: Container[str]
) -> EnqueueRequest:
    """Return the request for one job. `chosen` is as for `task_step`."""
    step = task_step(task, arguments, options, chosen)
    chosen_ids = frozenset([step.id] if options.job_id else [])
    return EnqueueRequest([step], chosen_ids, unique_digest(task, parameters, options.unique, arguments))


def request_by_name(tasks: TaskRegistry, name: str, call: TaskCall, given: Mapping[str, Any]) -> EnqueueRequest:
    """Return the request for a task of which only the name is known. `tasks` gets a stand-in for it."""
    task = TaskDefinition(task_name(_elsewhere, name), _elsewhere, _ANY_PARAMETERS, tasks.defaults)
    tasks.add(task)

    options = replace(task.options, **checked("using", given, SendOptions.__annotations__))
    return single_request(name, task.parameters, call, options, given)


def _elsewhere(*args: Any, **kwargs: Any) -> object:
    """Stands for a function that only the workers have."""


_ANY_PARAMETERS = Parameters(_elsewhere, {})
