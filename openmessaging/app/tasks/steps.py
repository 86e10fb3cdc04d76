"""`Step` and `group`: calls of tasks that are put together, and then enqueued as a whole."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, ParamSpec, Protocol, TypeVar, overload

import msgspec

from openmessaging.app.jobs.format import Call, Group, Run, Steps, new_id
from openmessaging.app.joined import send_joined, send_joined_sync
from openmessaging.app.tasks.handle import JobHandle, handle_of
from openmessaging.app.tasks.outgoing import jobs_in
from openmessaging.app.tasks.restriction import forbidden_step
from openmessaging.app.tasks.sending import Order, check, enqueue, messages_for
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import bad_argument

if TYPE_CHECKING:
    from openmessaging.app.tasks.task import Task

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)


class _TakesResult(Protocol[T_contra, P, R_co]):
    """A task that can follow a step. With `Concatenate`, its parameter could have no wider type than the result."""

    def step(self, result: T_contra, /, *args: P.args, **kwargs: P.kwargs) -> Step[R_co]: ...


class _TakesFailure(Protocol[P]):
    """A task that can handle the failure of a step."""

    def step(self, job_id: str, error: str, /, *args: P.args, **kwargs: P.kwargs) -> Step[Any]: ...


class Invocation(NamedTuple):
    """A task with its written arguments."""

    task: Task[..., Any]
    arguments: Call
    takes_result: bool = False
    on_failure: bool = False

    def call(self) -> Call:
        """The body of its message. It has retries and a time limit only if the send chose them."""
        options, own = self.task._options, self.task._using
        limit = options.max_processing or 0.0 if "max_processing" in own else None
        return msgspec.structs.replace(
            self.arguments,
            retry=own.get("retry"),
            max_processing=limit,
            due_ms=options.deliver_at or 0,
            ttl=options.ttl,
        )


@explains_attributes("step")
class Step(Generic[R_co]):
    """One or more calls of tasks that are not enqueued yet. `Task.step` and `group` make one.

    It never changes, and each `enqueue` makes new jobs.
    """

    _parts: tuple[Invocation | list[Step[Any]], ...]

    @overload
    def then(self, following: Step[T], /) -> Step[T]: ...
    @overload
    def then(self, following: _TakesResult[R_co, P, T], /, *args: P.args, **kwargs: P.kwargs) -> Step[T]: ...
    def then(self, following: Any, /, *args: Any, **kwargs: Any) -> Step[Any]:
        """Add a step that begins when this one is done.

        A task gets this step's result, followed by the given arguments. A step has all its arguments already.
        Raises TypeError as `Task.enqueue`.
        """
        return step_of(*self._parts, *_parts_of(following, args, kwargs, 1))

    @overload
    def on_failure(self, handler: Step[Any], /) -> Step[R_co]: ...
    @overload
    def on_failure(self, handler: _TakesFailure[P], /, *args: P.args, **kwargs: P.kwargs) -> Step[R_co]: ...
    def on_failure(self, handler: Any, /, *args: Any, **kwargs: Any) -> Step[R_co]:
        """Add a job that is enqueued if any step before it has failed for good. The steps after that one fail too.

        A task gets the id and the error of the failed job, followed by the given arguments. Otherwise as `then`.
        """
        first, *more = _parts_of(handler, args, kwargs, 2)
        if more or not isinstance(first, Invocation):
            raise TypeError("on_failure() takes a single task. Let that task enqueue further steps")
        return step_of(*self._parts, first._replace(on_failure=True))

    def enqueue(self) -> JobHandle[R_co]:
        """Enqueue the steps, and return the handle of the last. Raises as `Task.enqueue`."""
        if (connection := self._given_connection()) is not None:
            handle, messages = self._prepare_joined()
            send_joined_sync(handle._app, connection, messages)
            return handle
        handle, send, database = self._prepare()
        if database is None:
            handle._app._block(send)
        else:
            _on_commit(handle, send, database)
        return handle

    async def aenqueue(self) -> JobHandle[R_co]:
        """`enqueue` for asyncio."""
        if (connection := self._given_connection()) is not None:
            handle, messages = self._prepare_joined()
            await send_joined(handle._app, connection, messages)
            return handle
        handle, send, database = self._prepare()
        if database is None:
            await send()
        else:  # the transaction belongs to the thread of the sync code that awaits this
            await sys.modules["asgiref.sync"].sync_to_async(_on_commit)(handle, send, database)
        return handle

    def _given_connection(self) -> object:
        """The database connection that any of the steps was given, or None."""
        found = None
        for each in self._invocations():
            if (given := each.task._options.connection) is not None and given is not found:
                if found is not None:
                    step = "Give them the same one: they are enqueued together"
                    raise bad_argument("the steps have two database connections", next_step=step, field="connection")
                found = given
        return found

    def _prepare_joined(self) -> tuple[JobHandle[R_co], Callable[..., Any]]:
        """The handle, and the coroutine function that makes the messages for the caller's transaction."""
        task, order, handle = self._order()
        if order.unique or order.chosen_ids:
            option = "unique" if order.unique else "job_id"
            step = "Write task.using(unique=False)" if order.unique else "Store the id of the handle instead"
            text = f"{option} cannot be combined with connection=, since the jobs of open transactions cannot be seen"
            raise bad_argument(text, next_step=step, field=option)
        return handle, partial(messages_for, task._tasks, order.steps)

    def _prepare(self) -> tuple[JobHandle[R_co], Callable[..., Any], str | None]:
        """The handle, the coroutine function that sends, and the database whose commit comes first."""
        task, order, handle = self._order()

        async def send(how: Callable[..., Any] = enqueue) -> None:
            holder = await task._owner._connection().run(partial(how, task._tasks, order))
            handle.id = holder or handle.id

        named = {each.task._options.on_commit for each in self._invocations()}
        database, *others = sorted({"default" if each is True else each for each in named if each}) or [""]
        if others:
            text = f"the steps wait for commits of two databases, {database} and {others[0]}"
            raise bad_argument(text, next_step="Choose one with task.using(on_commit=…)", field="on_commit")
        if database and "django.db" not in sys.modules:
            step = "Set Django up first. With another database library, use the outbox"
            raise bad_argument("on_commit waits for a transaction of Django", next_step=step, field="on_commit")
        return handle, send, database or None

    def _order(self) -> tuple[Task[..., Any], Order, JobHandle[R_co]]:
        """Check the steps and give them ids. Returns their first task too."""
        calls = list(self._invocations())
        if not calls:
            raise bad_argument("an empty group has no task, and so no app", next_step="Add a step with then()")
        first = calls[0].task
        steps = self._steps(first._options.queue[0])
        if reason := forbidden_step(first._tasks, steps, first._options.queue[0]):
            next_step = "Keep the steps in one queue, or let a task enqueue the job in the other"
            raise bad_argument(reason, next_step=next_step, field="queue")

        *earlier, last = jobs_in(steps)
        chosen = [job_id for each in calls if (job_id := each.task._options.job_id)]
        if len(set(chosen)) < len(chosen):
            raise bad_argument("two steps have the same job_id", next_step="Give each its own", field="job_id")
        if len(calls) > 1 or earlier:
            for each in calls:
                _check_as_step(each.task, first, may_be_unique=each is calls[0] and not earlier)
        order = Order(steps, frozenset(chosen), _digest(calls[0]) if first._options.unique else "")
        typed = self._typed() if first._options.keep_results else None
        return first, order, handle_of(first._owner, last.id, last.queue, typed, [(e.id, e.queue) for e in earlier])

    def _invocations(self) -> Iterator[Invocation]:
        for part in self._parts:
            if isinstance(part, Invocation):
                yield part
            else:
                for member in part:
                    yield from member._invocations()

    def _steps(self, queue: str) -> Steps:
        steps: Steps = []
        for part in self._parts:
            if isinstance(part, Invocation):
                options = part.task._options
                job_id = options.job_id or new_id(options.queue[0])
                how = options.delay or 0.0, options.priority, part.takes_result, part.on_failure
                steps.append(Run(part.task.name, job_id, options.queue[0], part.call(), *how))
            else:
                steps.append(Group(new_id(queue), queue, [each._steps(queue) for each in part]))
        return steps

    def _typed(self) -> Callable[[Any], Any]:
        last = next(each for each in reversed(self._parts) if isinstance(each, list) or not each.on_failure)
        if isinstance(last, Invocation):
            return last.task._parameters.result
        return lambda results: [member._typed()(each) for member, each in zip(last, results, strict=True)]


def group(steps: Iterable[Step[T]]) -> Step[list[T]]:
    """A step that runs several at once. Its result is the list of theirs, in the given order.

    It ends when all have ended, and has failed if one of them has.
    """
    members = list(steps)
    for each in members:
        if not isinstance(each, Step):
            raise TypeError(f"group() takes steps, not {shown(each)}. Write group(task.step(x) for x in …)")
    return step_of(members)


def step_of(*parts: Invocation | list[Step[Any]]) -> Step[Any]:
    """Make a step. The class has no constructor, whose parameters would be public."""
    made: Step[Any] = Step()
    made._parts = parts
    return made


def _parts_of(
    given: Any, args: tuple[Any, ...], kwargs: dict[str, Any], ahead: int
) -> tuple[Invocation | list[Step[Any]], ...]:
    if isinstance(given, Step) and not args and not kwargs:
        return given._parts
    if not hasattr(given, "_parameters"):
        raise TypeError(f"{shown(given)} cannot follow. Give a task and its further arguments, or task.step(…) alone")
    arguments = given._parameters.write(args, kwargs, ahead)
    return (Invocation(given, arguments, takes_result=True),)


def _check_as_step(task: Task[..., Any], first: Task[..., Any], *, may_be_unique: bool) -> None:
    if task._tasks is not first._tasks:
        why, step = f"belongs to another app than {first.name}", "Declare both on one app"
    elif task._options.keep_results is None:
        why, step = "keeps no results", "Remove its keep_results=None"
    elif task._options.unique and not may_be_unique:
        why, step = "is unique, so it might be left out", "Write task.using(unique=False).step(…)"
    else:
        return
    raise bad_argument(f"{task.name} cannot be a step: it {why}", next_step=step)


def _digest(invocation: Invocation) -> str:
    task, key = invocation.task, invocation.task._options.unique
    named = msgspec.json.encode([task.name, task._parameters.by_name(invocation.call()) if key is True else key])
    return hashlib.sha256(msgspec.json.encode(msgspec.json.decode(named), order="sorted")).hexdigest()[:32]


def _on_commit(handle: JobHandle[Any], send: Callable[..., Any], database: str) -> None:
    def send_unless_cancelled() -> None:
        handle._awaits_commit = False
        if not handle._is_withdrawn:
            handle._app._block(send)

    connection = sys.modules["django.db"].connections[database]
    if connection.in_atomic_block:  # a refusal after the commit could not undo it, and would drop the later hooks
        handle._app._block(partial(send, check))
    if connection.connection is not None or connection.in_atomic_block:
        handle._awaits_commit = True
        connection.on_commit(send_unless_cancelled)  # raises if the user commits by hand, which Django would not notice
    else:  # Django would do the same, but connect first
        send_unless_cancelled()
