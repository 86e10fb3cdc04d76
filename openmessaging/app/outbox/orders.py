"""Tasks in an outbox. A row holds a whole order with its ids, and the relay makes the messages."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.app.sender import Connection
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.formats.stored import OUTBOX
from openmessaging.model.jobs.call import JOB_ID, TASK, GroupStep, Steps, TaskStep
from openmessaging.model.message import Message
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.request import EnqueueRequest
from openmessaging.tasks.steps import Step, first_call_of, submission_of

ORDERS = "/tasks (needs a relay after 0.3.0)"
"""The queue of such a row. It is no valid name, so an older relay logs it and leaves the row to a newer one."""

Cleanup = Callable[[], Awaitable[object]]


class _Body(msgspec.Struct, frozen=True):
    order: EnqueueRequest
    written_ms: int


def written[R](step: Step[R]) -> tuple[bytes, dict[str, Any], JobHandle[R]]:
    """The body and the properties of a step's row, and its handle. Raises TypeError, `ErrorKind.BAD_ARGUMENT`."""
    if not isinstance(step, Step):
        raise TypeError(f"an outbox takes task.step(…), not {shown(step)}")

    submission = submission_of(step)
    if submission.connection is not None:
        text = "a step with connection= needs no outbox"
        raise bad_argument(text, next_step="Call its enqueue(), or leave the connection out", field="connection")

    task = first_call_of(step).task
    order = submission.request
    handle = submission.handle
    if order.is_debounced:
        text = f"{task.name} is debounced, so the id of its job cannot be known in the transaction"
        raise bad_argument(text, next_step="Write task.using(debounce=None).step(…)", field="debounce")
    if order.unique:
        text = f"{task.name} is unique, so the id of its job cannot be known in the transaction"
        raise bad_argument(text, next_step="Write task.using(unique=False).step(…)", field="unique")
    return msgspec.json.encode(_Body(order, now_ms())), {TASK: task.name, JOB_ID: handle.id}, handle


async def messages_of(
    body: bytes, tasks: TaskRegistry, connection: Connection, taken: set[str], cleanups: list[Cleanup]
) -> list[Message]:
    """The messages of a row. `taken` collects the chosen ids of one transaction.

    `cleanups` collects what is to be called once the row is deleted.

    Raises ValueError for a damaged row, `ErrorKind.UNSUPPORTED` for one of a later format, and as `JobClient.enqueue`.
    """
    OUTBOX.check_json(body, "the outbox")
    row = msgspec.json.decode(body, type=_Body)
    if not tasks.by_name:
        raise bad_argument("the relay's app has no tasks", next_step="Call relay() on the app that declares them")
    if twice := taken & row.order.chosen_ids:
        raise error(Code.DESTINATION_ALREADY_EXISTS, f"an earlier row has the job {min(twice)}", field="job_id")
    taken |= row.order.chosen_ids

    request = replace(row.order, steps=_since(row.order.steps, min(row.written_ms, now_ms())))
    messages = await connection.jobs.messages(tasks, request)
    if messages is not None:
        return messages

    # These jobs cannot join the relay's transaction.
    token = hashlib.sha256(body).hexdigest()[:32]
    cleanups.append(await connection.jobs.enqueue_once(tasks, request, token))
    return []


def _since(steps: Steps, at_ms: int) -> Steps:
    """Let the delay and the ttl of the first jobs count from a time, however late the relay is."""
    match steps:
        case [GroupStep() as group, *rest]:
            return [replace(group, members=[_since(each, at_ms) for each in group.members]), *rest]
        case [TaskStep(call=call) as run, *rest] if (run.delay or call.ttl) and not call.due_ms:
            return [replace(run, delay=0.0, call=replace(call, due_ms=at_ms + round(run.delay * 1000))), *rest]
    return steps
