"""`Task`: a function that can be enqueued."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from copy import copy
from functools import partial, update_wrapper
from typing import Any, Generic, ParamSpec, Self, TypeVar, Unpack, overload
from uuid import UUID

from msgspec.structs import replace

from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import bad_argument
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry, check_limits
from openmessaging.tasks.handle import JobHandle, new_handle
from openmessaging.tasks.job import Job
from openmessaging.tasks.options import Options, SendOptions, checked
from openmessaging.tasks.owner import TaskOwner
from openmessaging.tasks.request import single_request
from openmessaging.tasks.steps import Invocation, Step, new_step
from openmessaging.tasks.submission import Submission

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")


@explains_attributes("task")
class Task(Generic[P, R_co]):
    """A function that workers run. `App.task` makes it. Calling it runs the function here and now."""

    # The methods tell an `async def` apart. If the decorator did, it could not type a function that returns Any.

    name: str
    """Its name in messages and in the state of its jobs."""
    __name__: str
    __wrapped__: Callable[P, R_co]
    _owner: TaskOwner
    """The app or module that has declared it."""
    _parameters: Parameters
    _using: Mapping[str, Any]
    """The options of the send."""
    _merged: tuple[TaskDefinition, Options] | None

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Call the function."""
        from openmessaging.tasks.direct import DirectCall  # A process that only enqueues does not need it.

        result: R_co = DirectCall(partial(self.__wrapped__, *args, **kwargs)).run()
        return result

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    @overload
    def enqueue(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]: ...
    @overload
    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R_co]: ...
    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[Any]:
        """Have a worker call the function with these arguments. It blocks until the job is stored.

        Raises TypeError for arguments that do not fit the function, or would not arrive as they are;
        OMSDestinationException 1406 for a `job_id` in use; otherwise as `App.send_sync`.
        """
        return self._submission(args, kwargs).send()

    @overload
    async def aenqueue(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[T]: ...
    @overload
    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R_co]: ...
    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[Any]:
        """`enqueue` for asyncio."""
        return await self._submission(args, kwargs).asend()

    @overload
    def step(self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Step[T]: ...
    @overload
    def step(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[R_co]: ...
    def step(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[Any]:
        """Make a call without enqueuing it, for `Step.then`, `group` or `App.schedule`. Raises as `enqueue`."""
        return new_step(Invocation(self, self._parameters.write(args, kwargs)))

    def using(self, **options: Unpack[SendOptions]) -> Self:
        """Return this task with other options for its sends: `welcome.using(delay=60).enqueue(7)`.

        Args:
            **options: `queue`, `delay`, `ttl`, `priority`, `retry`, `max_processing`, `unique`, `debounce` and
                `on_commit` as for `App.task`.
                The queue must be one that a task of the app names; with `restrict_tasks`, this task.
                Also `deliver_at`, a datetime in place of `delay`; `job_id`, a UUID or a text that no known job has;
                and `connection`, a database connection or session whose transaction the job joins, as for `App.send`.
                That holds for all steps that are enqueued with it, replaces `on_commit`, and cannot be combined with
                `unique` or `job_id`.
        """
        task = copy(self)
        task._using = {**self._using, **checked("using", options, SendOptions.__annotations__)}
        task._merged = None
        return task

    @overload
    def handle(self: Task[P, Coroutine[Any, Any, T]], job_id: str | UUID) -> JobHandle[T]: ...
    @overload
    def handle(self, job_id: str | UUID) -> JobHandle[R_co]: ...
    def handle(self, job_id: str | UUID) -> JobHandle[Any]:
        """Return the handle of one of this task's jobs, which any process may have enqueued.

        A job of another task is `unknown` to it, and cannot be cancelled. The id of a chain is that of its last task.
        """
        typed = self._parameters.result if self._options.keep_results else None
        handle = new_handle(self._owner, str(job_id) if isinstance(job_id, UUID) else job_id, None, typed)
        handle._owns = self._owns
        return handle

    def _submission(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Submission[Any]:
        """Check and encode the arguments of a new job, and give it its id."""
        arguments = self._parameters.write(args, kwargs)
        options = self._options
        request = single_request(self.name, self._parameters, arguments, options, self._using)

        [job] = request.steps
        typed = self._parameters.result if options.keep_results else None
        return Submission(self._owner, request, new_handle(self._owner, job.id, job.queue, typed), [options])

    def _owns(self, job: Job[Any]) -> bool:
        if job.task is not None or job.queue is None:
            return job.task == self.name

        # Of a delayed message that was sent without a note, only the queue is known.
        queues = (*self._tasks.by_name[self.name].queues, *self._options.queue)
        return job.queue in map(self._owner._job_client().access_point.full, queues)

    @property
    def _tasks(self) -> TaskRegistry:
        return self._owner._task_registry()

    @property
    def _options(self) -> Options:
        """The options of a send: the task's own, and those of `using`."""
        definition = self._tasks.by_name[self.name]
        if self._merged is None or self._merged[0] is not definition:
            options = replace(definition.options, **self._using)
            _check_options(self._tasks, definition, options)
            self._merged = definition, options
        return self._merged[1]


def _check_options(tasks: TaskRegistry, task: TaskDefinition, options: Options) -> None:
    queue = options.queue[0]
    declaration = f"@app.task(queue={[*task.queues, queue]})"
    if queue not in tasks.queues:
        step = f"Choose from {', '.join(tasks.queues)}, or add it: {declaration}"
        raise bad_argument(f"no worker of this app would read the queue {queue}", next_step=step, field="queue")

    if tasks.restricted and queue not in task.queues:
        text = f"{task.name} does not declare the queue {queue}, and the app has restrict_tasks=True"
        raise bad_argument(text, next_step=f"Add it: {declaration}", field="queue")

    if options.keep_results is None and (options.unique or options.job_id):
        text = f"unique and job_id need the state of jobs, which {task.name} does not keep"
        raise bad_argument(text, next_step="Remove its keep_results=None", field="keep_results")

    check_limits(task, options)


def new_task(owner: TaskOwner, function: Callable[P, R_co], name: str, parameters: Parameters) -> Task[P, R_co]:
    """Make a task. The class has no constructor, whose parameters would be public."""
    task: Task[P, R_co] = Task()
    update_wrapper(task, function, updated=())
    task.name = name
    task._owner = owner
    task._parameters = parameters
    task._using = {}
    task._merged = None
    return task
