"""Enqueues a task by its name, for a sender that does not have its function."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.jobs.call import TaskCall, TaskStep, id_prefix, read_call_or_empty
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.declaration import Declaration, DeclaredParameters
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry, task_name
from openmessaging.tasks.directory import Destination
from openmessaging.tasks.options import Options, SendOptions, checked
from openmessaging.tasks.request import EnqueueRequest, single_request

TOKEN = "task.token"  # noqa: S105 - the name of a property
"""The property with an enqueue's random token. A retried request compares it, to see whether it has stored the job."""
_NEED_NOTES = ("delay", "deliver_at", "unique", "job_id")
"""The options that are kept with the workers' group. None of them can be combined with a debounce."""


class NamedCall(NamedTuple):
    """The call of a task that is known only by its name."""

    task: str
    arguments: TaskCall
    options: Mapping[str, Any] = {}
    """Options of `Task.using`, which take precedence over the declared ones."""
    group: str | None = None
    """The app's group, if the sender has named it."""
    token: str = ""
    """24 random hex digits that are the same in each try, if the sender repeats a call whose answer was lost."""


class Enqueued(NamedTuple):
    """The job that stands for a call."""

    id: str
    is_new: bool
    """False if it is an earlier job with the same unique key, or of the same burst."""


def request_by_name(call: NamedCall, queue: str, declaration: Declaration) -> EnqueueRequest:
    """Return the request that a Python sender would make for a call. Raises `ErrorKind.BAD_ARGUMENT`."""
    name = task_name(_placeholder, call.task)
    given = checked("using", call.options, SendOptions.__annotations__)
    options = replace(declaration.options(queue), **given)
    if any(given.get(option) for option in _NEED_NOTES):
        options = replace(options, debounce=None, limit=None)

    parameters = DeclaredParameters(declaration.parameters)
    try:
        return single_request(name, parameters, call.arguments, options, given)
    except TypeError, ValueError:
        # The arguments yield no key. They may be meant for the next deploy, so it is for a worker to judge them.
        without_keys = replace(options, unique=given.get("unique", False), debounce=None, limit=None)
        return single_request(name, parameters, call.arguments, without_keys, given)


async def enqueue_by_name(catalog: Catalog, call: NamedCall, destination: Destination) -> Enqueued:
    """Enqueue a call as its task is declared. Its worker checks the arguments. Raises as `Task.enqueue`."""
    request = request_by_name(call, destination.queue, destination.declaration)

    defaults = Options(queue=(destination.queue,))
    if not destination.keeps_notes:
        defaults = replace(defaults, keep_results=None)

    tasks = TaskRegistry(defaults)
    tasks.add(TaskDefinition(call.task, _placeholder, DeclaredParameters(()), tasks.defaults))

    driver = await catalog.access_point.get_driver()
    needs_group = driver.state_driver is not None or call.token or call.options.keys() & _NEED_NOTES
    if destination.group is not None:
        tasks.group = destination.group
    elif needs_group:
        tasks.group = await catalog.group_of(destination.queue, call.group)

    if call.token:
        return await _enqueue_once(catalog, tasks, request, call.token)
    return await _enqueue(catalog, tasks, request)


async def _enqueue(catalog: Catalog, tasks: TaskRegistry, request: EnqueueRequest) -> Enqueued:
    job_id = request.steps[0].id
    holder = await catalog.client.enqueue(tasks, request)
    return Enqueued(holder or job_id, is_new=holder in (None, job_id))


async def _enqueue_once(catalog: Catalog, tasks: TaskRegistry, request: EnqueueRequest, token: str) -> Enqueued:
    """Enqueue a job, unless an earlier try with the same token has. The token becomes part of its id, or a property."""
    [step] = request.steps
    assert isinstance(step, TaskStep)

    has_chosen_id = bool(request.chosen_ids)
    if has_chosen_id:
        step = replace(step, call=replace(step.call, properties={**step.call.properties, TOKEN: token}))
    else:
        step = replace(step, id=id_prefix(step.queue) + token)

    async def stored() -> JobRecord:
        queue = catalog.client.queue(tasks, step.queue)
        await (await catalog.store()).prepare(queue)
        _, record = await catalog.client.find([queue], step.id)
        return record

    # A store does not check the id of a debounced job.
    if request.is_debounced and (await stored()).state is not JobState.UNKNOWN:
        return Enqueued(step.id, is_new=True)

    try:
        return await _enqueue(catalog, tasks, replace(request, steps=[step], chosen_ids=frozenset([step.id])))
    except OMSRuntimeException as refusal:
        if refusal.code != Code.DESTINATION_ALREADY_EXISTS:
            raise
        if has_chosen_id and read_call_or_empty((await stored()).call).properties.get(TOKEN) != token:
            raise
    return Enqueued(step.id, is_new=True)


def _placeholder() -> None:
    """Stand in for a task's function, which only the workers have."""
