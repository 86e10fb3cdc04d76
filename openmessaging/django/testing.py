"""Helpers for the tests of a project whose app has a `django://` URL. They also work with Django 5."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from django.db import DatabaseError, transaction

from openmessaging.app import joined
from openmessaging.app.application import App
from openmessaging.app.declare.callee import unwatched
from openmessaging.app.run.providing import allow_ordered_runs
from openmessaging.app.task_owner import AppTaskOwner
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import read_call
from openmessaging.system.pausing import PausingLoop
from openmessaging.system.user_threads import around_call, stand_in
from openmessaging.tasks.task import Task, owner_of, parameters_of

__all__ = ["enqueued", "run_jobs"]


def enqueued(task: Any) -> list[tuple[tuple[Any, ...], dict[str, Any]]]:
    """Return the `(args, kwargs)` of each job of a task in the test database, the oldest first.

    The list has delayed, waiting and finished jobs. A later step of a chain appears once the step before it is done.

    Args:
        task: A task of `@app.task` or of `django.tasks`.

    Raises:
        TypeError: The argument is not a task.
        OMSRuntimeException: The app does not have a `django://` URL (`ErrorKind.BAD_ARGUMENT`).
    """
    if isinstance(task, Task):
        return _calls_of(task)
    if not hasattr(task, "get_backend"):
        raise TypeError(f"enqueued() takes a task, not {task!r}")

    from openmessaging.django.results import SENT  # This needs Django 6.

    calls = _calls_of(task.get_backend()._adapter(task)._own)
    for _, kwargs in calls:
        kwargs.pop(SENT, None)
    return calls


def run_jobs(app: App) -> None:
    """Run an app's tasks and listeners on the test database, until no job or message is due.

    Plain functions and the async ORM run in the test's thread, one call at a time, so they see its transaction. A job's
    exception is logged and stored, not raised. Delays and back-offs are not skipped, and no schedule fires.

    Raises:
        OMSRuntimeException: The app does not have a `django://` URL (`ErrorKind.BAD_ARGUMENT`).
    """
    connection = _connection_of(app)
    connection.cursor().close()  # Django refuses this in a test that may not use the database.

    schedules = app.schedules
    app.schedules = {}
    loop = PausingLoop()
    try:
        loop.run_until_complete(_drain(app, loop, connection))
    finally:
        app.schedules = schedules
        loop.finish()


def _calls_of(task: Task[..., Any]) -> list[tuple[tuple[Any, ...], dict[str, Any]]]:
    app: Any = cast(AppTaskOwner, owner_of(task)).app
    connection = _connection_of(app)
    access_point = app._connection().access_point

    statements = access_point._joined_database.calls_of(task.name, access_point.namespace)
    return [parameters_of(task).read(read_call(body or b"{}")) for body in joined.run_sync(app, connection, statements)]


def _connection_of(app: App) -> Any:
    connection = app._django_connection()
    if connection is None:
        step = "Give it the URL django://default. Under SyncTestApp, call test.enqueued() and test.settle()"
        raise bad_argument("the app's jobs are not in a Django database", next_step=step, field="url")
    return connection


async def _drain(app: App, loop: PausingLoop, connection: Any) -> None:
    stand_in.set(loop.pause_for)
    if connection.in_atomic_block:
        around_call.set(partial(_call_in_savepoint, connection.alias))

    await app.launch(allow_ordered_runs(app, app._connect()), unwatched)
    try:
        await app.running.drain(asyncio.Event())
    finally:
        await app.stop()


def _call_in_savepoint[T](alias: str, function: Callable[[], T]) -> T:
    """Keep a job's database error from breaking the test's transaction. Other errors undo nothing, as in a worker."""
    savepoint = transaction.savepoint(alias)  # Within `atomic`, the job could not have a durable block.
    try:
        return function()
    except DatabaseError:
        transaction.set_rollback(False, alias)
        transaction.savepoint_rollback(savepoint, alias)
        raise
