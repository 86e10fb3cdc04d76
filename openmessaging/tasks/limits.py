"""`Limit` and `Debounce`, and the keys that both take from a job's arguments. Nothing here does I/O."""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Callable
from uuid import UUID

import msgspec

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.arguments.rate import starts_per_period
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import TaskCall, is_key
from openmessaging.model.jobs.types import TaskLimit
from openmessaging.model.timing import MAX_SECONDS, Seconds, seconds
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.masking import find_secrets
from openmessaging.tasks.arguments.parameters import Parameters

_MAX_CONCURRENCY = 1_000_000
_DEFAULT_MAX_DELAYS = 10
"""Unless `max_wait` is given, a burst ends after this many times its delay."""


class Limit(msgspec.Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """How many jobs of a task may run or start, across all workers. Give it to `App.task` as `limit`.

    Keys take turns, so the backlog of one does not delay the others. Raises OMSRuntimeException 1418 for a wrong value.
    """

    key: str | Callable[..., object] | None = None
    """The name of a parameter, or a function of the task's arguments. Each of its values has the limit to itself.

    Without a key, all jobs of the task share the limit.
    """
    concurrency: int | None = None
    """How many jobs may run at once. By default, any number may."""
    rate: str | None = None
    """How many attempts may start within a period, such as `"100/h"` or `"5/10s"`. By default, any number may."""

    def __post_init__(self) -> None:
        if self.key is None and self.concurrency is None and self.rate is None:
            raise bad_argument("Limit() limits nothing", next_step="Give concurrency=, rate= or key=", field="limit")

        is_count = type(self.concurrency) is int and 1 <= self.concurrency <= _MAX_CONCURRENCY
        if self.concurrency is not None and not is_count:
            text = f"concurrency: {shown(self.concurrency)} is not a number of jobs"
            raise bad_argument(text, next_step=f"Give 1 to {_MAX_CONCURRENCY:,}", field="concurrency")

        if self.rate is not None:
            starts_per_period(self.rate)


class Debounce(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    """Turns a burst of enqueues into one job with the newest arguments. Give it to `App.task` as `debounce`.

    An enqueue during a run causes one more run afterwards. Raises OMSRuntimeException 1418 for a wrong value.
    """

    delay: Seconds
    """The job starts when there has been no further enqueue for this many seconds."""
    key: str | Callable[..., object] | None = None
    """The name of a parameter, or a function of the task's arguments. Enqueues with the same value form a burst.

    Without a key, only enqueues with the same arguments do.
    """
    max_wait: Seconds | None = None
    """The job is due at the latest this many seconds after the first enqueue. The default is ten times `delay`."""

    def __post_init__(self) -> None:
        delay, max_wait = times_of(self)
        if isinstance(self.delay, bool) or not 0.001 <= delay <= MAX_SECONDS:
            text = f"delay: {shown(self.delay)} is not between a millisecond and a year"
            raise bad_argument(text, next_step="Give seconds, such as Debounce(5)", field="delay")

        if max_wait < delay:
            text = f"max_wait: {shown(self.max_wait)} is shorter than the delay"
            raise bad_argument(text, next_step=f"Give at least {delay:g} seconds", field="max_wait")


def times_of(debounce: Debounce) -> tuple[float, float]:
    """Return the delay and the longest wait of a debounce, in seconds."""
    delay = seconds(debounce.delay, "delay")
    max_wait = _DEFAULT_MAX_DELAYS * delay
    if debounce.max_wait is not None:
        max_wait = seconds(debounce.max_wait, "max_wait")
    return delay, min(max_wait, MAX_SECONDS)


def stored_limit(limit: Limit) -> TaskLimit:
    """Return a limit in the form that a store keeps."""
    starts, period = (0, 0) if limit.rate is None else starts_per_period(limit.rate)
    return TaskLimit(limit.key is not None, limit.concurrency or 0, starts, period * 1000)


def check_key(task: str, parameters: Parameters, key: object) -> None:
    """Check that a key is None, a parameter name or a sync function. Raises OMSRuntimeException 1418 otherwise."""
    is_function = callable(key) and not inspect.iscoroutinefunction(key)
    if key is None or is_function or key in parameters.names:
        return

    text = f"the key {shown(key)} is not a parameter of {task}({', '.join(parameters.names)})"
    step = "Name a parameter, or give a `def` or `lambda` that takes the task's arguments"
    raise bad_argument(text, next_step=step, field="key")


def key_of(key: str | Callable[..., object], parameters: Parameters, call: TaskCall) -> str:
    """Return a job's key as a short text. Raises what a key function raises, and TypeError for an unusable value."""
    arguments = parameters.bind(call)
    value = arguments.arguments[key] if isinstance(key, str) else key(*arguments.args, **arguments.kwargs)

    try:
        data = values.write(str(value) if isinstance(value, UUID) else value)
    except TypeError as cause:
        raise TypeError(f"{shown(value)} cannot be the key of a job: {cause}. Use an id or a name") from None

    plain = msgspec.json.decode(data)
    text = plain if isinstance(plain, str) else msgspec.json.encode(plain, order="sorted").decode()
    if is_key(text) and not find_secrets(value, data):
        return text

    # Operators see keys, and stores index them.
    return hashlib.sha256(text.encode()).hexdigest()[:32]
