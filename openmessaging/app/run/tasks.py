"""The handler that turns a message into a call of a task, and encodes its result."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from openmessaging.app.declare.callee import Handler, Watch
from openmessaging.app.declare.declared import Declared
from openmessaging.app.run.handler import in_middleware, with_rules
from openmessaging.app.run.injection import call_in_thread, waits
from openmessaging.model.jobs.call import TaskCall, read_call
from openmessaging.model.message import Message
from openmessaging.runtime.listener import NOT_RUN, ListenerContext, Refusal, not_run
from openmessaging.tasks.arguments.parameters import ArgumentMismatch, Arguments, TaskResult
from openmessaging.tasks.context import current, job_context
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.worker.execution import Execution


def task_handler(task: TaskDefinition, app: Declared, watch: Watch) -> Handler:
    """Build the handler of a task, with middleware and exception rules. It needs a `JobContext` in its context."""
    function, is_async = task.function, waits(task.function)

    def invoke(given: Arguments, _message: Message, _context: ListenerContext) -> Any:
        bound = partial(function, *given.args, **given.kwargs)
        return bound() if is_async else call_in_thread(bound)

    call = watch(task, invoke)

    async def handle(message: Message, context: ListenerContext) -> Any:
        task_call = _call_of(message, context)
        if app.middlewares and (mismatch := task.parameters.mismatch(task_call)):  # Otherwise the worker has checked.
            raise ArgumentMismatch(reason=mismatch)

        try:
            result = await call(arguments_of(task, task_call), message, context)
        except Exception:
            if not context.cancelled:
                raise
        if context.cancelled:  # it swallowed the cancellation, so its outcome must not be recorded
            raise asyncio.CancelledError
        return result

    wrapped = with_rules(in_middleware(handle, app.middlewares), task, app)

    async def written(message: Message, context: ListenerContext) -> TaskResult:
        current.set(job_context(context))
        return written_result(task, await wrapped(message, context))

    return written


def _call_of(message: Message, context: ListenerContext) -> TaskCall:
    """Return the call that the worker has decoded, unless this is a child process or middleware has changed it."""
    if isinstance(context, Execution) and message.data is context.job.body:
        return context.job.call
    return read_call(message.data or b"{}")


def arguments_of(task: TaskDefinition, call: TaskCall) -> Arguments:
    """Decode the arguments of a call. Raises Refusal for a wrong value."""
    try:
        return task.parameters.read(call)
    except ValueError as failure:
        raise Refusal(str(failure)) from failure


def written_result(task: TaskDefinition, result: Any) -> TaskResult:
    """Encode a result if it is kept. Raises Refusal, since another attempt would repeat the work and end the same."""
    if isinstance(result, NOT_RUN):  # A decorator has hidden a generator until now.
        raise Refusal(f"{task.name}: {not_run(result)}. Return a list")
    if result is None or task.options.keep_results is None:
        return TaskResult(b"null", [])

    try:
        return task.parameters.write_result(result)
    except TypeError as failure:
        step = "Return something else, or give the task keep_results=None"
        raise Refusal(f"the result of {task.name} cannot be kept: {failure}. {step}") from failure
