"""`EnqueueRequest`: what one `enqueue` asks the store to do. Nothing here does I/O.

These functions turn the call of a task and its options into a request. They give the job its id, and compute the keys
for `unique`, `debounce` and `limit`.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Container, Iterator, Sequence
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import DEBOUNCED_VERSION, Burst, GroupStep, Steps, TaskCall, TaskStep, id_prefix
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.runtime import clock
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.limits import Debounce, key_of, times_of
from openmessaging.tasks.options import Options

_prefix_of = lru_cache(256)(id_prefix)
_NO_IDS: frozenset[str] = frozenset()


class EnqueueRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """The steps to enqueue, with the ids of all their jobs. Outboxes store this, so its fields are a stored format."""

    steps: Steps
    chosen_ids: frozenset[str] = frozenset()
    """The ids that the user has chosen. Unlike random ids, they must be checked for conflicts."""
    unique: str = ""
    """The digest of the job's unique key, if the request is a single job that is unique or debounced."""
    max_wait: float = 0.0
    """For a debounced job, the seconds after which its burst ends at the latest. Otherwise 0."""

    @property
    def is_debounced(self) -> bool:
        """Whether the request replaces the arguments of the job that holds its unique key, instead of being dropped."""
        return self.max_wait > 0

    def chains(self) -> Iterator[Steps]:
        """Yield each list of steps that begins now. The steps of such a list follow one another."""
        yield self.steps


class CombinedRequest(EnqueueRequest, frozen=True):
    """Independent requests that are stored in one write. `steps` has the steps of them all. No outbox stores this."""

    lengths: Sequence[int] = ()
    """How many of the steps belong to each request."""

    def chains(self) -> Iterator[Steps]:
        """See `EnqueueRequest.chains`."""
        start = 0
        for length in self.lengths:
            yield self.steps[start : start + length]
            start += length


def combined(requests: Sequence[EnqueueRequest]) -> CombinedRequest:
    """Return one request in place of several, none of which may be unique or debounced."""
    steps = [step for request in requests for step in request.steps]
    chosen_ids = frozenset(job_id for request in requests for job_id in request.chosen_ids)
    return CombinedRequest(steps, chosen_ids, lengths=[len(request.steps) for request in requests])


def new_id(queue: str) -> str:
    """Return a random job id of 32 hex digits. Its prefix tells a lookup in which queue to search."""
    return _prefix_of(queue) + os.urandom(12).hex()


def task_step(task: str, arguments: TaskCall, options: Options, chosen: Container[str]) -> TaskStep:
    """Return the step that enqueues one new job. `chosen` has the names of the options that were given to `using`.

    The retry policy and the time limit are stored with the job only if they were chosen in that way. Otherwise the
    worker takes them from the task, so that a deploy can change them for jobs that are already waiting.
    """
    call = arguments
    if options.deliver_at or options.ttl is not None:
        call = replace(call, due_ms=options.deliver_at or 0, ttl=options.ttl)
    if "retry" in chosen:
        call = replace(call, retry=options.retry)
    if "max_processing" in chosen:
        call = replace(call, max_processing=options.max_processing or 0.0)

    queue = options.queue[0]
    return TaskStep(task, options.job_id or new_id(queue), queue, call, options.delay or 0.0, options.priority)


def task_steps(steps: Steps) -> Iterator[TaskStep]:
    """Yield all steps that run a task, including failure handlers and the members of groups."""
    for step in steps:
        if isinstance(step, GroupStep):
            for member in step.members:
                yield from task_steps(member)
        elif isinstance(step, TaskStep):
            yield step


def delay_of(step: TaskStep) -> float:
    """Return the seconds for which a step's job would wait if it were enqueued now."""
    if step.delay or not step.call.due_ms:
        return step.delay
    return max(step.call.due_ms - clock.now_ms(), 0) / 1000


def unique_digest(task: str, parameters: Parameters, unique: bool | str, call: TaskCall) -> str:
    """Return the digest of a job's unique key, or an empty string if the job is not unique."""
    if not unique:
        return ""

    key = parameters.by_name(call) if unique is True else unique
    return _digest(task, key)


def _digest(*parts: object) -> str:
    """Hash values as JSON. Decoding them once more lets the keys of already encoded arguments be sorted too."""
    document = msgspec.json.decode(msgspec.json.encode(parts))
    return hashlib.sha256(msgspec.json.encode(document, order="sorted")).hexdigest()[:32]


def with_key(call: TaskCall, parameters: Parameters, options: Options) -> TaskCall:
    """Return the call with the key of its task's limit, if the limit has one. Raises the errors of `key_of`."""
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

    chosen_ids = frozenset([step.id]) if options.job_id else _NO_IDS
    return EnqueueRequest([step], chosen_ids, unique_digest(task, parameters, options.unique, arguments))


def debounced_request(step: TaskStep, parameters: Parameters, debounce: Debounce) -> EnqueueRequest:
    """Return the request for a debounced job, which either starts a burst or joins the burst of an earlier job."""
    call = step.call
    key = parameters.by_name(call) if debounce.key is None else key_of(debounce.key, parameters, call)

    # The key of a job's limit cannot change while it waits, so enqueues with different ones are separate bursts.
    digest = _digest(step.task, key, call.key)
    delay, max_wait = times_of(debounce)
    return EnqueueRequest([replace(step, delay=delay)], unique=digest, max_wait=max_wait)


def with_lock(step: TaskStep, request: EnqueueRequest, now_ms: int) -> TaskStep:
    """Return the step of a unique or debounced request, with the key of the lock to release when its job ends."""
    if not request.is_debounced:
        lock = unique_lock_key(request.unique, step.id)
        return replace(step, call=replace(step.call, notes=[lock]))

    latest_due_ms = now_ms + round(request.max_wait * 1000)
    burst = Burst(key=request.unique, run_key=_digest(request.unique), until_ms=latest_due_ms)
    lock = unique_lock_key(burst.run_key, step.id)
    return replace(step, call=replace(step.call, notes=[lock], burst=burst, version=DEBOUNCED_VERSION))
