"""`EnqueueRequest`: what one `enqueue` asks for, and how calls of tasks become one. Nothing here does I/O."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Container, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import NEWEST_VERSION, Burst, Steps, TaskCall, TaskStep, id_prefix
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry, task_name
from openmessaging.tasks.limits import Debounce, key_of, times_of
from openmessaging.tasks.options import Options, SendOptions, checked


class EnqueueRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Steps with the ids of all their jobs. Outboxes store this."""

    steps: Steps
    chosen_ids: frozenset[str] = frozenset()
    """The ids that the user has chosen, which may be in use."""
    unique: str = ""
    """The digest of a single job's unique key."""
    max_wait: float = 0.0
    """If that job is debounced, the seconds after which its burst ends at the latest."""

    @property
    def is_debounced(self) -> bool:
        """Whether its call replaces that of the job which holds its unique key."""
        return self.max_wait > 0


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
    return _digest(task, key)


def _digest(*parts: object) -> str:
    document = msgspec.json.decode(msgspec.json.encode(parts))
    return hashlib.sha256(msgspec.json.encode(document, order="sorted")).hexdigest()[:32]


def with_key(call: TaskCall, parameters: Parameters, options: Options) -> TaskCall:
    """Return a call with the key of its task's limit, if that has one. Raises as `key_of`."""
    if options.limit is None or options.limit.key is None:
        return call
    return replace(call, key=key_of(options.limit.key, parameters, call))


def single_request(
    task: str, parameters: Parameters, arguments: TaskCall, options: Options, chosen: Container[str]
) -> EnqueueRequest:
    """Return the request for one job. `chosen` is as for `task_step`."""
    step = task_step(task, with_key(arguments, parameters, options), options, chosen)
    if options.debounce is not None:
        return debounced_request(step, parameters, options.debounce)

    chosen_ids = frozenset([step.id] if options.job_id else [])
    return EnqueueRequest([step], chosen_ids, unique_digest(task, parameters, options.unique, arguments))


def debounced_request(step: TaskStep, parameters: Parameters, debounce: Debounce) -> EnqueueRequest:
    """Return the request that begins a burst with a job, or adds to the burst of an earlier one."""
    call = step.call
    key = parameters.by_name(call) if debounce.key is None else key_of(debounce.key, parameters, call)

    # A waiting job cannot change the key of its limit, so that belongs to the key of its burst.
    digest = _digest(step.task, key, call.key)
    delay, max_wait = times_of(debounce)
    return EnqueueRequest([replace(step, delay=delay)], unique=digest, max_wait=max_wait)


def with_lock(step: TaskStep, request: EnqueueRequest, now_ms: int) -> TaskStep:
    """Return the job of a unique or debounced request, with the lock that its end frees."""
    if not request.is_debounced:
        return replace(step, call=replace(step.call, notes=[unique_lock_key(request.unique, step.id)]))

    burst = Burst(request.unique, _digest(request.unique), now_ms + round(request.max_wait * 1000))
    notes = [unique_lock_key(burst.run_key, step.id)]
    return replace(step, call=replace(step.call, notes=notes, burst=burst, version=NEWEST_VERSION))


def request_by_name(tasks: TaskRegistry, name: str, call: TaskCall, given: Mapping[str, Any]) -> EnqueueRequest:
    """Return the request for a task of which only the name is known. `tasks` gets a stand-in for it."""
    task = TaskDefinition(task_name(_elsewhere, name), _elsewhere, _ANY_PARAMETERS, tasks.defaults)
    tasks.add(task)

    options = replace(task.options, **checked("using", given, SendOptions.__annotations__))
    return single_request(name, task.parameters, call, options, given)


def _elsewhere(*args: Any, **kwargs: Any) -> object:
    """Stands for a function that only the workers have."""


_ANY_PARAMETERS = Parameters(_elsewhere, {})
