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
    """A limit on how many jobs of a task may run or start, across all workers. Give it to `App.task` as `limit`.

    ```python
    @app.task(limit=Limit(key="customer", concurrency=2, rate="100/h"))
    def export(customer: str, month: int) -> None: ...
    ```

    Here each customer has at most two exports running, and starts at most 100 in an hour. Give at least one of `key`,
    `concurrency` and `rate`. Keys take turns, so the backlog of one key does not delay the others. A job that is held
    back stays `waiting`, and uses neither a worker's slot nor an attempt.

    Raises:
        OMSRuntimeException: No option is given, or a value is invalid (`ErrorKind.BAD_ARGUMENT`).
    """

    key: str | Callable[..., object] | None = None
    """The name of one of the task's parameters, or a function that takes the task's arguments.

    The limit applies separately to each value of the key. Default: all jobs of the task share one limit.
    """
    concurrency: int | None = None
    """How many jobs of a key may run at once, from 1 to 1,000,000. Default: no limit."""
    rate: str | None = None
    """How many attempts of a key may start within a period, such as `"100/h"` or `"5/10s"`.

    The period is from a second to a year. Retries count too, and all the attempts may start at once. Default: no limit.
    """

    def __post_init__(self) -> None:
        if self.key is None and self.concurrency is None and self.rate is None:
            raise bad_argument("Limit() limits nothing", next_step="Give concurrency=, rate= or key=", field="limit")

        is_count = type(self.concurrency) is int and 1 <= self.concurrency <= _MAX_CONCURRENCY
        if self.concurrency is not None and not is_count:
            text = f"concurrency: {shown(self.concurrency)} is not a valid number of jobs"
            raise bad_argument(text, next_step=f"Give 1 to {_MAX_CONCURRENCY:,}", field="concurrency")

        if self.rate is not None:
            starts_per_period(self.rate)


class Debounce(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    """A rule that turns a burst of enqueues into one job. Give it to `App.task` as `debounce`.

    ```python
    @app.task(debounce=Debounce(5, key="page_id", max_wait=60))
    def index(page_id: int, title: str) -> None: ...
    ```

    Here a page is indexed once it has not been enqueued for five seconds, or after a minute at the latest. The job runs
    with the newest arguments. An enqueue while the job runs causes one more run afterwards, so the last change is never
    missed.

    Raises:
        OMSRuntimeException: `delay` is out of range, or `max_wait` is shorter than it (`ErrorKind.BAD_ARGUMENT`).
    """

    delay: Seconds
    """The job starts when there has been no further enqueue for this many seconds, from a millisecond to a year."""
    key: str | Callable[..., object] | None = None
    """The name of one of the task's parameters, or a function that takes the task's arguments.

    Enqueues with the same value of the key form a burst. Default: enqueues with the same arguments form a burst.
    """
    max_wait: Seconds | None = None
    """The job is due at the latest this many seconds after the first enqueue. Default: ten times `delay`."""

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
    """Raise `ErrorKind.BAD_ARGUMENT` unless a key is None, the name of a parameter or a sync function."""
    is_function = callable(key) and not inspect.iscoroutinefunction(key)
    if key is None or is_function or key in parameters.names:
        return

    text = f"the key {shown(key)} is not a parameter of {task}({', '.join(parameters.names)})"
    step = "Name a parameter, or give a `def` or `lambda` that takes the task's arguments"
    raise bad_argument(text, next_step=step, field="key")


def key_of(key: str | Callable[..., object], parameters: Parameters, call: TaskCall) -> str:
    """Return a job's key as a short string. Raises what a key function raises, and TypeError for an unusable value."""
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
