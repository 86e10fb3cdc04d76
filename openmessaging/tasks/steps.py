"""`Step` and `group`: calls of tasks that are put together, and then enqueued as a whole."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, ParamSpec, Protocol, TypeAlias, TypeVar, overload

import msgspec
from msgspec.structs import replace

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import GroupStep, OutcomesStep, Steps, TaskCall, TaskStep
from openmessaging.model.jobs.types import JobState
from openmessaging.model.jobs.workflow_record import jobs_in
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.handle import JobHandle, new_handle
from openmessaging.tasks.options import Options
from openmessaging.tasks.request import EnqueueRequest, new_id, task_step, unique_digest, with_key
from openmessaging.tasks.restriction import forbidden_step
from openmessaging.tasks.submission import Submission
from openmessaging.tasks.workflows.numbering import with_record
from openmessaging.tasks.workflows.outcome import Outcome

if TYPE_CHECKING:
    from openmessaging.tasks.task import Task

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
    arguments: TaskCall
    takes_result: bool = False
    on_failure: bool = False

    @property
    def options(self) -> Options:
        """The options of its job."""
        return self.task._options

    def to_step(self) -> TaskStep:
        """Return the step that enqueues a new job for it."""
        task = self.task
        arguments = self.arguments
        if not self.takes_result:  # Otherwise an argument is still missing, and the job's worker adds the key.
            arguments = with_key(arguments, task._parameters, task._options)

        step = task_step(task.name, arguments, task._options, task._using)
        return replace(step, takes_result=self.takes_result, on_failure=self.on_failure)


class _Group(NamedTuple):
    """Steps that run in parallel."""

    members: list[Step[Any]]
    despite_failures: bool

    def to_step(self, queue: str) -> GroupStep:
        """Return the step that begins new jobs for the members."""
        kind = OutcomesStep if self.despite_failures else GroupStep
        return kind(new_id(queue), queue, [member._steps(queue) for member in self.members])

    def typed(self, results: list[Any]) -> list[Any]:
        """Convert the group's stored result to the return types of its members."""
        pairs = zip(self.members, results, strict=True)
        if not self.despite_failures:
            return [member._typed()(result) for member, result in pairs]

        outcomes = []
        for member, stored in pairs:
            outcome = msgspec.convert(stored, Outcome[Any])
            if outcome.state is JobState.DONE:
                outcome = replace(outcome, result=member._typed()(stored["result"]))
            outcomes.append(outcome)

        return outcomes


_Part: TypeAlias = Invocation | _Group
"""One link of a chain."""


@explains_attributes("step")
class Step(Generic[R_co]):
    """A call of a task, a chain or a group that is not enqueued yet. `Task.step` and `group` make one.

    ```python
    download.step(url).then(resize, width=200).on_failure(alert).enqueue()
    ```

    A step is immutable: `then` and `on_failure` return a new step, and each `enqueue` makes new jobs.
    """

    _pieces: tuple[_Part | Step[Any], ...]
    """What runs, in order. A chain refers to the steps that it was made from, as copies would take quadratic time."""

    @overload
    def then(self, following: Step[T], /) -> Step[T]: ...
    @overload
    def then(self, following: _TakesResult[R_co, P, T], /, *args: P.args, **kwargs: P.kwargs) -> Step[T]: ...
    def then(self, following: Any, /, *args: Any, **kwargs: Any) -> Step[Any]:
        """Return a chain in which another step starts when this one is done.

        ```python
        download.step(url).then(resize, width=200)  # resize(<result of download>, width=200)
        download.step(url).then(notify.step("ready"))  # notify("ready")
        ```

        Args:
            following: A task or a step. A task gets this step's result as its first argument. A step already has all
                its arguments, and does not get the result.
            *args: The task's further positional arguments.
            **kwargs: The task's keyword arguments.

        Raises:
            TypeError: `following` is neither a task nor a step, or the arguments do not fit it.
        """
        return new_step(self, _next_step(following, args, kwargs, 1))

    @overload
    def on_failure(self, handler: Step[Any], /) -> Step[R_co]: ...
    @overload
    def on_failure(self, handler: _TakesFailure[P], /, *args: P.args, **kwargs: P.kwargs) -> Step[R_co]: ...
    def on_failure(self, handler: Any, /, *args: Any, **kwargs: Any) -> Step[R_co]:
        """Return a chain with a handler, which is enqueued if an earlier step fails for good.

        The steps after the failed one fail too, without running. No handler runs after a cancellation.

        Args:
            handler: A task, or a step with a single task. A task gets the id and the error of the failed job as its
                first two arguments. A step already has all its arguments.
            *args: The task's further positional arguments.
            **kwargs: The task's keyword arguments.

        Raises:
            TypeError: `handler` is not a single task, or the arguments do not fit it.
        """
        call = single_call_of(_next_step(handler, args, kwargs, 2))
        if call is None:
            raise TypeError("on_failure() takes a single task. Let that task enqueue further steps")
        return new_step(self, call._replace(on_failure=True))

    def enqueue(self) -> JobHandle[R_co]:
        """Enqueue all steps, and block until they are stored.

        Returns:
            The handle of the last step, which stands for the whole workflow. Any process can get it again by its id, to
            watch, cancel or retry all steps.

        Raises:
            OMSRuntimeException: The tasks belong to different apps, or one of them cannot be part of a chain or a group
                because it is unique, is debounced or keeps no results, or groups are nested too deeply
                (`ErrorKind.BAD_ARGUMENT`). The errors of `Task.enqueue` can occur too.
        """
        return self._submission().send()

    async def aenqueue(self) -> JobHandle[R_co]:
        """Enqueue all steps from asyncio. See `enqueue`."""
        return await self._submission().asend()

    def _submission(self) -> Submission[R_co]:
        """Check the steps, and give their jobs ids."""
        first = self._pieces[0]
        if len(self._pieces) == 1 and type(first) is Invocation:
            return first.task._submission_of(first.arguments)

        try:
            return self._checked_submission()
        except RecursionError:
            next_step = "Put the members into one group, or let a task enqueue the inner groups"
            raise bad_argument("the groups are nested too deeply", next_step=next_step) from None

    def _checked_submission(self) -> Submission[R_co]:
        calls = list(self._invocations())
        if not calls:
            raise bad_argument("an empty group cannot be enqueued by itself", next_step="Add a step with then()")

        first = calls[0].task
        options = [call.task._options for call in calls]
        queue = options[0].queue[0]

        steps = self._steps(queue)
        *earlier, last = jobs_in(steps)
        if len(calls) > 1 or earlier:
            _check_steps(calls, steps, is_one_job=not earlier)

        unique = unique_digest(first.name, first._parameters, options[0].unique, calls[0].arguments)
        chosen_ids = frozenset(each.job_id for each in options if each.job_id)
        if earlier:
            steps = with_record(steps, chosen_ids, now_ms(), first._owner.full_name)

        request = EnqueueRequest(steps, chosen_ids, unique)
        typed = self._typed() if options[0].keep_results else None
        handle = new_handle(first._owner, last.id, last.queue, typed)
        return Submission(first._owner, request, handle, options)

    @property
    def _parts(self) -> list[_Part]:
        """The links of this chain, in order."""
        parts: list[_Part] = []
        unread: list[_Part | Step[Any]] = [self]
        while unread:
            piece = unread.pop()
            if isinstance(piece, Step):
                unread += reversed(piece._pieces)
            else:
                parts.append(piece)
        return parts

    def _invocations(self) -> Iterator[Invocation]:
        for part in self._parts:
            if isinstance(part, Invocation):
                yield part
            else:
                for member in part.members:
                    yield from member._invocations()

    def _steps(self, queue: str) -> Steps:
        steps: Steps = []
        for part in self._parts:
            if isinstance(part, Invocation):
                steps.append(part.to_step())
            else:
                steps.append(part.to_step(queue))
        return steps

    def _typed(self) -> Callable[[Any], Any]:
        last: _Part = next(each for each in reversed(self._parts) if isinstance(each, _Group) or not each.on_failure)
        if isinstance(last, Invocation):
            return last.task._parameters.result
        return last.typed


@overload
def group(steps: Iterable[Step[T]], *, despite_failures: Literal[False] = False) -> Step[list[T]]: ...


@overload
def group(steps: Iterable[Step[T]], *, despite_failures: Literal[True]) -> Step[list[Outcome[T]]]: ...


def group(steps: Iterable[Step[T]], *, despite_failures: bool = False) -> Step[list[Any]]:
    """Combine steps into one that runs them in parallel.

    ```python
    counts = group(count_words.step(page) for page in pages)
    counts.then(report).enqueue()  # report([<first count>, <second count>, …])
    ```

    The group ends when all its members have ended. It fails if one of them has failed, and goes on once the
    failed ones have been retried and are done. If nothing waits for them all, `enqueue_many` costs far less.

    Args:
        steps: The members. Each is the call of a task, a chain or another group.
        despite_failures: With True, the group is done however its members end, so the next step runs in any case. Its
            result is then a list with an `Outcome` for each member. Default: False.

    Returns:
        A step whose result is the list of the members' results, in the given order.

    Raises:
        TypeError: A member is not a step.
    """
    members = list(steps)
    for each in members:
        if not isinstance(each, Step):
            raise TypeError(f"group() takes steps, not {shown(each)}. Write group(task.step(x) for x in …)")
    return new_step(_Group(members, bool(despite_failures)))


def new_step(*pieces: _Part | Step[Any]) -> Step[Any]:
    """Make a step. The class has no constructor, whose parameters would be public."""
    made: Step[Any] = Step()
    made._pieces = pieces
    return made


def submission_of(step: Step[R_co]) -> Submission[R_co]:
    """Check a step and give its jobs their ids, without sending them. Raises as `Step.enqueue`."""
    return step._submission()


def first_call_of(step: Step[Any]) -> Invocation:
    """Return the first call of a task in a step that has one."""
    return next(step._invocations())


def single_call_of(step: Step[Any]) -> Invocation | None:
    """Return the call that a step consists of, or None for a chain or a group."""
    first, *more = step._parts
    if more or not isinstance(first, Invocation):
        return None

    return first


def _next_step(given: Any, args: tuple[Any, ...], kwargs: dict[str, Any], ahead: int) -> Step[Any]:
    """Return a step for the arguments of `then` or `on_failure`. A task will get `ahead` more before its own."""
    if isinstance(given, Step) and not args and not kwargs:
        return given
    if not hasattr(given, "_parameters"):
        raise TypeError(
            f"{shown(given)} cannot be the next step. Give a task and its further arguments, or task.step(…) alone"
        )

    arguments = given._parameters.write(args, kwargs, ahead)
    return new_step(Invocation(given, arguments, takes_result=True))


def _check_steps(calls: list[Invocation], steps: Steps, *, is_one_job: bool) -> None:
    """Raise `ErrorKind.BAD_ARGUMENT` for calls that cannot be enqueued together."""
    first = calls[0].task
    if reason := forbidden_step(first._tasks, steps, first._options.queue[0]):
        next_step = "Keep the steps in one queue, or let a task enqueue the job in the other"
        raise bad_argument(reason, next_step=next_step, field="queue")

    chosen_ids = [job_id for call in calls if (job_id := call.task._options.job_id)]
    if len(set(chosen_ids)) < len(chosen_ids):
        raise bad_argument("two steps have the same job_id", next_step="Give each step its own id", field="job_id")

    for call in calls:
        _check_as_step(call.task, first, may_be_unique=call is calls[0] and is_one_job)


def _check_as_step(task: Task[..., Any], first: Task[..., Any], *, may_be_unique: bool) -> None:
    if task._tasks is not first._tasks:
        why, step = f"belongs to another app than {first.name}", "Declare both on one app"
    elif task._options.keep_results is None:
        why, step = "keeps no results", "Remove its keep_results=None"
    elif task._options.unique and not may_be_unique:
        why, step = "is unique, so it might be left out", "Write task.using(unique=False).step(…)"
    elif task._options.debounce is not None:
        why, step = "is debounced, so it might be left out", "Write task.using(debounce=None).step(…)"
    else:
        return
    raise bad_argument(f"{task.name} cannot be a step: it {why}", next_step=step)
