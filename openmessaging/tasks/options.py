"""The options of tasks. Those of `Task.using` take precedence over the task's, and those over the app's.

`Options` declares each option with its check and its default. The typed dicts only say where it may be given. The
docstrings of `App.task` and `Task.using` explain the options to users.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import cache
from types import NoneType
from typing import Annotated, Any, Literal, TypedDict, get_args, get_type_hints
from uuid import UUID

import msgspec

from openmessaging.model.arguments.conversion import convert, shown
from openmessaging.model.arguments.other_words import unknown_keyword
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.destination import split_name
from openmessaging.model.driver.ranges import backoff_out_of_range, capped
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import DEFAULT_QUEUE
from openmessaging.model.spi import Backoff
from openmessaging.model.timing import Seconds, check_nack_delay, seconds
from openmessaging.runtime.arguments import backoff_of
from openmessaging.runtime.room import checked_wait
from openmessaging.runtime.timing import MAX_DELAY_MS, delay_ms_of, due_ms_at
from openmessaging.tasks.limits import Debounce, Limit

logger = logging.getLogger("openmessaging.app")

KEEP_RESULTS = 86_400.0
_MAX_KEEP = 100 * 365 * 86_400.0
MAX_JOB_ID = 128
_JOB_ID = re.compile(rf"[A-Za-z0-9_][\w.:@=+-]{{0,{MAX_JOB_ID - 1}}}", re.ASCII)


class _Common(TypedDict, total=False):
    delay: Seconds | None
    ttl: Seconds | None
    priority: int | None
    retry: Backoff
    max_processing: Seconds | None
    unique: bool | str
    debounce: Debounce | None
    on_commit: bool | str
    wait_for_room: Seconds


class TaskOptions(_Common, total=False):
    """The options of `App.task`, and of `App(tasks=…)`."""

    queue: str | Sequence[str]
    keep_results: Seconds | None
    limit: Limit | None
    rate_limit: float | str | None
    run_in: Literal["process", "thread"]
    at_most_once: bool


class SendOptions(_Common, total=False):
    """The options of `Task.using`."""

    queue: str
    deliver_at: datetime | float | None
    job_id: str | UUID | None
    connection: object


class Options(msgspec.Struct, frozen=True):
    """All options of a job. Each is annotated with the function that checks and converts what a user gives."""

    queue: Annotated[tuple[str, ...], _queues] = (DEFAULT_QUEUE,)
    """The queues that workers read. Jobs go to the first."""
    delay: Annotated[float | None, _delay] = None
    deliver_at: Annotated[int | None, due_ms_at] = None
    """The time at which the job is due, in milliseconds since 1970."""
    ttl: Annotated[float | None, _length] = None
    priority: Annotated[int | None, _priority] = None
    retry: Annotated[Backoff, retry_of] = Backoff()
    max_processing: Annotated[float | None, _length] = 900.0
    unique: Annotated[bool | str, _flag_or_name] = False
    on_commit: Annotated[bool | str, _flag_or_name] = False
    job_id: Annotated[str | None, _job_id] = None
    connection: Annotated[object, _checked_by_the_send] = None
    keep_results: Annotated[float | None, kept_for] = KEEP_RESULTS
    rate_limit: Annotated[float | None, _rate] = None
    run_in: Annotated[Literal["process", "thread"], _process_or_thread] = "process"
    limit: Annotated[Limit | None, _limit] = None
    debounce: Annotated[Debounce | None, _debounce] = None
    at_most_once: Annotated[bool, _flag] = False
    wait_for_room: Annotated[float, checked_wait] = 0.0


def checked(call: str, given: Mapping[str, Any], known: Collection[str]) -> dict[str, Any]:
    """Validate the options that a user gave to `call`, which takes the `known` ones, and return them as fields.

    Raises TypeError for an unknown option, and `ErrorKind.BAD_ARGUMENT` for an invalid value.
    """
    for name in given.keys() - known:
        if name in _DECLARED:
            place = "@app.task(…)" if name in TaskOptions.__annotations__ else "task.using(…)"
            raise TypeError(f"{call}() has no option {name!r}. Give it to {place}")
        raise unknown_keyword(call, name, known)

    if given.get("delay") is not None and given.get("deliver_at") is not None:
        raise bad_argument("delay and deliver_at cannot be combined", next_step="Give one of them", field="delay")

    fields: dict[str, Any] = {}
    if "delay" in given or "deliver_at" in given:  # Either replaces the other.
        fields = {"delay": None, "deliver_at": None}

    for name, value in given.items():
        kind, check = get_args(_DECLARED[name])
        is_switched_off = value is None and NoneType in get_args(kind)
        fields[name] = None if is_switched_off else check(value, name)
    return fields


def options_of_task(task: str, defaults: Options, own: Mapping[str, Any]) -> Options:
    """Return the app's options with a task's own `checked` ones. Raises `ErrorKind.BAD_ARGUMENT` if they conflict."""
    options = msgspec.structs.replace(defaults, **own)
    if not options.at_most_once:
        return options

    if "retry" in own:
        raise never_retried(task)
    if options.keep_results is None:  # Most brokers cannot tell a job that has started from one that was prefetched.
        text = f"at_most_once needs the state of jobs, which {task} does not keep"
        raise bad_argument(text, next_step="Remove its keep_results=None", field="keep_results")
    return msgspec.structs.replace(options, retry=Backoff(max_delivery=1))


def never_retried(task: str) -> Exception:
    """Return the error for a `retry` that is given to a task with `at_most_once`."""
    step = "Remove retry=, or give the task at_most_once=False"
    return bad_argument(f"{task} cannot have both at_most_once and retry", next_step=step, field="retry")


def kept_for(given: Seconds | None, field: str = "keep_results") -> float | None:
    """Convert `keep_results`. Raises `ErrorKind.BAD_ARGUMENT`."""
    if given is None:
        return None
    if isinstance(given, bool) or not 0 < (length := seconds(given, field)) <= _MAX_KEEP:
        step = "Write keep_results=86400 for a day, or None"
        raise bad_argument(f"keep_results: {given!r} is not a number of seconds", next_step=step, field=field)
    return length


def retry_of(given: Any, field: str) -> Backoff:
    """Validate a task's `retry`. No broker does that, because workers apply it. Raises `ErrorKind.BAD_ARGUMENT`."""
    if given is None:
        _warn_of_retry_none()

    retry = backoff_of(given, field)
    if wrong := backoff_out_of_range(capped(retry), field):
        raise bad_argument(wrong[0].reason, next_step=wrong[0].next_step, field=field)

    check_nack_delay(retry.maximum * (1 + retry.jitter))
    return retry


@cache
def _warn_of_retry_none() -> None:
    # This is logged, because `warnings.warn` would make released programs fail under `-W error`.
    text = "retry=None means the default of %d attempts. To turn retries off, write retry=oms.Backoff(max_delivery=1)"
    logger.warning(text, Backoff().max_delivery)


def _limit(given: Any, field: str) -> Limit:
    if not isinstance(given, Limit):
        raise _wrong(field, given, "a limit such as oms.jobs.Limit(concurrency=2)")
    return given


def _debounce(given: Any, field: str) -> Debounce:
    if not isinstance(given, Debounce):
        raise _wrong(field, given, "a Debounce with the delay in seconds, such as oms.jobs.Debounce(5)")
    return given


def _queues(given: Any, field: str) -> tuple[str, ...]:
    names = tuple(given) if isinstance(given, list | tuple) else (given,)
    if not names or not all(isinstance(name, str) and "*" not in name and split_name(name) for name in names):
        raise _wrong(field, given, "the name of a queue")
    return tuple(map(str.__str__, names))


def _length(given: Any, field: str) -> float | None:
    if isinstance(given, bool) or not (length := seconds(given, field)) > 0:
        raise _wrong(field, given, "more than 0 seconds, or None")

    is_endless = length > MAX_DELAY_MS / 1000
    return None if is_endless else length


def _priority(given: Any, field: str) -> int:
    if isinstance(given, bool) or not isinstance(given, int) or not 1 <= given <= 10:
        raise _wrong(field, given, "a whole number from 1 (lowest) to 10 (highest)")
    return int(given)


def _flag(given: Any, field: str) -> bool:
    if not isinstance(given, bool):
        raise _wrong(field, given, "True or False")
    return given


def _flag_or_name(given: Any, field: str) -> bool | str:
    if not isinstance(given, bool | str) or given == "":
        raise _wrong(field, given, "True, False or a string")
    return given


def _job_id(given: Any, field: str) -> str:
    if not isinstance(given, str | UUID) or not _JOB_ID.fullmatch(str(given)):
        raise _wrong(field, given, f"a UUID, or a string of up to {MAX_JOB_ID} letters, digits and _.:@=+-")
    return str(given)


def _delay(given: Any, field: str) -> float:
    return delay_ms_of(given, field) / 1000


def _rate(given: Any, _field: str) -> float | None:
    return per_second(given)


def _process_or_thread(given: Any, field: str) -> Any:
    return convert(given, Literal["process", "thread"], field)


def _checked_by_the_send(given: object, _field: str) -> object:
    return given


def _wrong(field: str, given: object, wanted: str) -> Exception:
    return bad_argument(f"{field}: {shown(given)} is not allowed", next_step=f"Give {wanted}", field=field)


_DECLARED = get_type_hints(Options, include_extras=True)
