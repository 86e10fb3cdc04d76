"""The handler that turns a message into a call of a task, and its result into bytes."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import msgspec

from openmessaging.app.declare.callee import Handler, Watch
from openmessaging.app.declare.declared import Declared
from openmessaging.app.jobs.context import current, job_context
from openmessaging.app.jobs.format import SecretPaths, read_call
from openmessaging.app.run.handler import checked_result, in_middleware, with_rules
from openmessaging.app.run.injection import call_in_thread, waits
from openmessaging.app.tasks.definition import Definition
from openmessaging.app.tasks.parameters import Arguments
from openmessaging.model.message import Message
from openmessaging.runtime.listener import ListenerContext, Refusal


def task_handler(task: Definition, app: Declared, watch: Watch) -> Handler:
    """Build the handler of a task, with middleware and exception rules. It needs a `JobContext` in its context."""
    function, is_async = task.function, waits(task.function)

    def invoke(given: Arguments, _message: Message, _context: ListenerContext) -> Any:
        bound = partial(function, *given.args, **given.kwargs)
        return bound() if is_async else call_in_thread(bound)

    call = watch(task, invoke)

    async def handle(message: Message, context: ListenerContext) -> Any:
        try:
            result = await call(arguments_of(task, message.data), message, context)
        except Exception:
            if not context.cancelled:
                raise
        if context.cancelled:  # it swallowed the cancellation, so its outcome must not be recorded
            raise asyncio.CancelledError
        return result

    wrapped = with_rules(in_middleware(handle, task, app), task, app)

    async def written(message: Message, context: ListenerContext) -> bytes:
        current.set(job_context(context))
        return written_result(task, await wrapped(message, context))

    return written


def arguments_of(task: Definition, body: bytes) -> Arguments:
    """Read the arguments of a call. Raises Refusal for a wrong value.

    Raises TypeError, which is retried, if they do not fit: the workers of a newer version may have that parameter.
    """
    try:
        return task.parameters.read(read_call(body or b"{}"))
    except ValueError as failure:
        raise Refusal(str(failure)) from failure


def written_result(task: Definition, result: Any) -> bytes:
    """Encode a result for `split_result`, if it is kept.

    Raises Refusal, since another attempt would repeat the work and end the same.
    """
    if checked_result(task, result) is None or task.options.keep_results is None:
        return b"null"
    try:
        data = task.parameters.write_result(result)
    except TypeError as failure:
        step = "Return something else, or give the task keep_results=None"
        raise Refusal(f"the result of {task.name} cannot be kept: {failure}. {step}") from failure

    if secrets := task.parameters.result_secrets(result, data):
        return data + b"\n" + msgspec.json.encode(secrets)
    return data


def split_result(written: bytes) -> tuple[bytes, SecretPaths]:
    """Return the JSON of a result, which is one line, and the paths of its secrets, which may follow on a second."""
    data, _, secrets = written.partition(b"\n")
    return data, msgspec.json.decode(secrets or b"[]")
