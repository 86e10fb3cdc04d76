"""The options of tasks. Those of a send take precedence over the task's, and those over the app's."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, TypedDict
from uuid import UUID

import msgspec

from openmessaging.app.declare.listener import kept_for
from openmessaging.app.jobs.format import DEFAULT_QUEUE
from openmessaging.model.arguments.conversion import convert, shown
from openmessaging.model.arguments.other_words import unknown_keyword
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.destination import split_name
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Backoff
from openmessaging.model.timing import Seconds, check_nack_delay, seconds
from openmessaging.runtime.arguments import backoff_of
from openmessaging.runtime.timing import delay_ms_of, ms_of

MAX_JOB_ID = 128
_JOB_ID = re.compile(rf"[A-Za-z0-9_][\w.:@=+-]{{0,{MAX_JOB_ID - 1}}}", re.ASCII)


class _Common(TypedDict, total=False):
    delay: Seconds | None
    ttl: Seconds | None
    priority: int | None
    retry: Backoff
    max_processing: Seconds | None
    unique: bool | str
    on_commit: bool | str


class TaskOptions(_Common, total=False):
    """The options of `App.task`, and of `App(tasks=…)`."""

    queue: str | Sequence[str]
    keep_results: Seconds | None
    rate_limit: float | str | None
    run_in: Literal["process", "thread"]


class SendOptions(_Common, total=False):
    """The options of `Task.using`."""

    queue: str
    deliver_at: datetime | float | None
    job_id: str | UUID | None
    connection: object


class Options(msgspec.Struct, frozen=True):
    """All options of a job, checked."""

    queue: tuple[str, ...] = (DEFAULT_QUEUE,)
    """It goes to the first."""
    delay: float | None = None
    deliver_at: int | None = None
    """In ms since 1970."""
    ttl: float | None = None
    priority: int | None = None
    retry: Backoff = Backoff()
    max_processing: float | None = 900.0
    unique: bool | str = False
    on_commit: bool | str = False
    job_id: str | None = None
    connection: object = None
    keep_results: float | None = 86_400.0
    rate_limit: float | None = None
    run_in: Literal["process", "thread"] = "process"


def checked(call: str, given: Mapping[str, Any], known: Collection[str]) -> dict[str, Any]:
    """Options as fields of `Options`. Raises TypeError for an unknown one, OMSRuntimeException 1418 for a wrong one."""
    for name in given.keys() - known:
        if name in _CHECKS:
            place = "@app.task(…)" if name in TaskOptions.__annotations__ else "task.using(…)"
            raise TypeError(f"{call}() has no option {name!r}. Give it to {place}")
        raise unknown_keyword(call, name, known)
    if given.get("delay") is not None and given.get("deliver_at") is not None:
        raise bad_argument("delay and deliver_at both say when the job begins", next_step="Give one", field="delay")
    found: dict[str, Any] = {"delay": None, "deliver_at": None} if given.keys() & {"delay", "deliver_at"} else {}
    for name, value in given.items():
        found[name] = None if value is None and name not in _REQUIRED else _CHECKS[name](value, name)
    return found


def retry_of(given: Any, field: str) -> Backoff:
    """Check a task's retries, which no broker does. Raises OMSRuntimeException 1418."""
    retry = backoff_of(given, field)
    if not (retry.max_delivery >= 1 and retry.initial >= 0 and retry.factor >= 1 and 0 <= retry.jitter <= 1):
        raise _wrong(field, retry, "a max_delivery and a factor of at least 1, and a jitter from 0 to 1")
    check_nack_delay(retry.maximum * (1 + retry.jitter))
    return retry


def _queues(given: Any, field: str) -> tuple[str, ...]:
    names = tuple(given) if isinstance(given, list | tuple) else (given,)
    if not names or not all(isinstance(name, str) and "*" not in name and split_name(name) for name in names):
        raise _wrong(field, given, "the name of a queue")
    return tuple(map(str.__str__, names))


def _length(given: Any, field: str) -> float | None:
    if isinstance(given, bool) or not (length := seconds(given, field)) > 0:
        raise _wrong(field, given, "more than 0 seconds, or None")
    return length if length < math.inf else None


def _priority(given: Any, field: str) -> int:
    if isinstance(given, bool) or not isinstance(given, int) or not 1 <= given <= 10:
        raise _wrong(field, given, "a number from 1 (lowest) to 10")
    return int(given)


def _flag_or_name(given: Any, field: str) -> bool | str:
    if not isinstance(given, bool | str) or given == "":
        raise _wrong(field, given, "True, False or a text")
    return given


def _job_id(given: Any, field: str) -> str:
    if not isinstance(given, str | UUID) or not _JOB_ID.fullmatch(str(given)):
        raise _wrong(field, given, f"a UUID, or a text of up to {MAX_JOB_ID} letters, digits and _.:@=+-")
    return str(given)


def _wrong(field: str, given: object, wanted: str) -> Exception:
    return bad_argument(f"{field}: {shown(given)} is not allowed", next_step=f"Give {wanted}", field=field)


_REQUIRED = frozenset(("queue", "retry", "unique", "on_commit", "run_in"))
_CHECKS: dict[str, Callable[[Any, str], Any]] = {
    "queue": _queues,
    "delay": lambda given, field: delay_ms_of(given, field) / 1000,
    "deliver_at": ms_of,
    "ttl": _length,
    "priority": _priority,
    "retry": retry_of,
    "max_processing": _length,
    "unique": _flag_or_name,
    "on_commit": _flag_or_name,
    "job_id": _job_id,
    "connection": lambda given, _: given,  # the send checks it, which knows whether it is awaited
    "keep_results": lambda given, _: kept_for(given),
    "rate_limit": lambda given, _: per_second(given),
    "run_in": lambda given, field: convert(given, Literal["process", "thread"], field),
}
