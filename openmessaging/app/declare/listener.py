"""A listener: a function that is called with messages, with its queues and settings."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal, get_args, get_origin

from msgspec.structs import replace

from openmessaging.app.declare.callee import Callee, decoder_of
from openmessaging.app.declare.signature import Depends, Signature, bad, signature, without_none
from openmessaging.app.state import state_of, value_type
from openmessaging.model.destination import is_pattern
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Codec, decoder
from openmessaging.model.spi import Backoff
from openmessaging.runtime.listener import function_of
from openmessaging.tasks.context import JobContext, job_context
from openmessaging.tasks.definition import GROUP_RETRY, TaskRegistry
from openmessaging.tasks.store.interface import LEASE_SECONDS, JobQueue
from openmessaging.tasks.store.queues import retention_for

CRON_PREFIX = "cron."
"""The prefix of a cron function's queue and schedule; the function's name follows."""
CRON_KEY = "run"
"""The key of the messages of a function that must not overlap: its group has one message of a key in flight."""


class Listener(Callee, frozen=True, eq=False):
    """A function that is called with messages. Created by `App.listener`, where the settings are described."""

    sends_to: str | None
    concurrency: int | None
    order: Literal["none", "key"]
    start: str
    filter: str | None
    retry: Backoff
    batch: int | None
    prefetch: int | None
    invisible_time: float
    max_processing: float
    rate_limit: float | None = None
    """Messages per second."""
    keep_results: float | None = None
    is_cron: bool = False
    ttl: float | None = None
    """The `ttl` of a cron function."""
    skips: bool = False
    """Whether it is a cron function with `skip_if_running`."""
    state: str | None = None
    """The queue that keeps its value per key."""
    has_tasks: bool = False
    """Whether it stands for a queue of tasks."""
    run_in: Literal["process", "thread"] = "thread"

    @property
    def takes_batches(self) -> bool:
        """Whether it is called with lists of messages."""
        return self.batch is not None

    @property
    def body(self) -> Any:
        """The type of the body, of one message in a batch."""
        kind = super().body
        return kind if self.batch is None or kind is None else (*get_args(kind), Any)[0]

    @property
    def result(self) -> Any:
        """The type of one body that goes to `sends_to`."""
        kind = without_none(self.signature.result)
        return kind.__args__[0] if self.batch is not None and hasattr(kind, "__args__") else kind


class TaskQueue(Listener, frozen=True, eq=False):
    """A queue of tasks, described as a listener for choosing and checking the parts of an app."""

    @property
    def name(self) -> str:
        """The queue's name."""
        return self.queues[0]


def task_queues(tasks: TaskRegistry, codec: Codec) -> list[TaskQueue]:
    """Describe the queues of an app's tasks."""
    functions = {queue: task.function for task in tasks.by_name.values() for queue in task.queues}
    return [
        TaskQueue(
            function=functions[queue],
            queues=(queue,),
            group=tasks.group,
            codec=codec,
            rules={},
            middleware=(),
            signature=Signature((), Any),
            sends_to=None,
            concurrency=8,
            order="none",
            start="earliest",
            filter=None,
            retry=GROUP_RETRY,
            batch=None,
            prefetch=0,
            invisible_time=LEASE_SECONDS,
            max_processing=900.0,
            rate_limit=rate_limit,
            keep_results=tasks.keep_results,
            has_tasks=True,
        )
        for queue, rate_limit in tasks.queues.items()
    ]


def job_queue(listener: Listener, name: str) -> JobQueue:
    """One of a listener's queues as the job store knows it, by its full name."""
    retention = retention_for(listener.keep_results, listener.retry, listener.invisible_time)
    return JobQueue(name, listener.group, retention, listener.has_tasks)


def queues_of(given: str | Iterable[str], what: str) -> tuple[str, ...]:
    """Validate a decorator's queues. Raises `ErrorKind.BAD_ARGUMENT` for other values, as when `(…)` is missing."""
    names = tuple(given) if isinstance(given, Iterable) and not isinstance(given, str) else (given,)
    if all(isinstance(name, str) for name in names):
        return names
    raise bad_argument(f"a {what} needs the name of its queue", next_step=f"Write @app.{what}('orders')", field="queue")


def listener(function: Callable[..., Any], names: Mapping[str, Any] | None, **settings: Any) -> Listener:
    """Create a listener. Raises `ErrorKind.BAD_ARGUMENT` for an unfillable parameter or an invalid filter."""
    made = Listener(function=function, signature=signature(function, names), **settings)
    made = replace(made, signature=_with_job_context(made))
    made = replace(made, signature=_with_state(made))
    if made.run_in != "thread":
        _check_process(made)
    if made.state is not None:
        _check_state(made)
    for field in ("rate_limit", "keep_results"):
        if getattr(made, field) is not None and any(map(is_pattern, made.queues)):
            raise bad_argument(
                f"{field} cannot be combined with a `*` in a queue's name", next_step="List the queues", field=field
            )
    if made.filter:
        from openmessaging.filters import compile_condition  # Most apps have no filter.

        compile_condition(made.filter)
    bodies = made.bodies
    if made.batch is not None:
        if len(bodies) > 1:
            raise bad(function, bodies[1].name, "a batch has one parameter for its bodies", "Take a list of structs")
        if bodies and get_origin(bodies[0].kind) is not list:
            raise bad(function, bodies[0].name, "a batch gets a list", "Annotate it as list[...]")
    decoder_of(made)  # report an unsupported type now, not at the first message
    return made


def _with_job_context(made: Listener) -> Signature:
    """A listener's signature, in which parameters of the type `JobContext` are dependencies."""
    parameters = list(made.signature.parameters)
    for at, parameter in enumerate(parameters):
        if without_none(parameter.kind) is JobContext and parameter.depends is None:
            has_jobs = made.keep_results is not None or made.is_cron
            if not has_jobs or made.takes_batches:
                text = "only a listener with keep_results and without batch has a JobContext"
                raise bad(made.function, parameter.name, text, "Add keep_results=86400, or take an oms.ListenerContext")
            parameters[at] = replace(parameter, depends=Depends(job_context))
    return replace(made.signature, parameters=tuple(parameters))


def _with_state(made: Listener) -> Signature:
    """A listener's signature, in which the parameter of the type `KeyState` is a dependency."""
    parameters = list(made.signature.parameters)
    for at, parameter in enumerate(parameters):
        if (kind := value_type(parameter)) is None:
            continue
        if made.state is None:
            step = 'Name its table: @app.listener(…, order="key", state="counts")'
            raise bad(made.function, parameter.name, "only a listener with state= has a KeyState", step)
        if any(value_type(each) is not None for each in parameters[:at]):
            raise bad(made.function, parameter.name, "a listener has one KeyState", "Keep the values in one dataclass")
        try:
            decoder(made.codec, kind)
        except TypeError as cause:
            step = f"Use a type that {made.codec.content_type} bodies can be read as"
            raise bad(made.function, parameter.name, str(cause), step) from cause
        parameters[at] = replace(parameter, depends=parameter.depends or Depends(state_of))
    return replace(made.signature, parameters=tuple(parameters))


def _check_process(made: Listener) -> None:
    """Raise `ErrorKind.BAD_ARGUMENT` for a listener that cannot run in a child process."""
    if made.run_in != "process":
        why, step = "is not known", 'Write "process" or "thread"'
    elif inspect.iscoroutinefunction(function_of(made.function)):
        why, step = "cannot be combined with `async def`, which runs in the event loop", "Write it with `def`"
    elif made.takes_batches:
        why, step = "cannot be combined with batch", "Leave one of them out"
    elif made.state is not None:
        why, step = "cannot be combined with state, which is kept in the worker", "Leave one of them out"
    else:
        return
    raise bad_argument(f"run_in={made.run_in!r} of {made.name} {why}", next_step=step, field="run_in")


def _check_state(made: Listener) -> None:
    """Raise `ErrorKind.BAD_ARGUMENT` for settings with which a listener's state would not be exact."""
    if not isinstance(made.state, str):
        why, step = "is not the name of a queue", 'Write state="counts"'
    elif all(value_type(each) is None for each in made.signature.parameters):
        why, step = "has no parameter to fill", "Add one such as `state: oms.jobs.KeyState[int]`"
    elif made.order != "key":
        why, step = "would lose updates when two calls have the same key", 'Add order="key"'
    elif len(made.queues) != 1 or is_pattern(made.queues[0]):
        why, step = "would lose updates, since keys are in order only within a queue", "Route the queues into one"
    elif made.state in (*made.queues, made.sends_to):
        why, step = "is also a queue that it receives from or sends to", "Give the state a queue of its own"
    elif made.takes_batches:
        why, step = "cannot be combined with batch", "Leave batch out; different keys still run in parallel"
    elif made.keep_results is not None:
        why, step = "cannot be combined with keep_results", "Leave keep_results out, and use sends_to for the results"
    else:
        return
    raise bad_argument(f"state= of {made.name} {why}", next_step=step, field="state")
