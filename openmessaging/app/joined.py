"""An app's sends and enqueues in the caller's database transaction.

All of the work is done in the caller's thread or task, except that a running app's interceptors stay in its event loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.postgresql.coroutines import SqlCoroutine
from openmessaging.model.arguments.keywords import settings_for
from openmessaging.model.errors import unsupported
from openmessaging.model.message import Message
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.aio.producing import joined_send
from openmessaging.runtime.joined import ProducerCall, run_awaiting, run_blocking
from openmessaging.runtime.result import SendResult
from openmessaging.tasks.request import EnqueueRequest

if TYPE_CHECKING:
    from openmessaging.app.sender import Sender
    from openmessaging.drivers.postgresql.joined import Declaration


async def run[T](app: Sender, connection: object, statements: SqlCoroutine[T]) -> T:
    """Run a series of SQL statements on an async database connection."""
    return await run_awaiting(statements, connection, partial(_call_producer, app))


def run_sync[T](app: Sender, connection: object, statements: SqlCoroutine[T]) -> T:
    """Run a series of SQL statements on a blocking database connection."""
    return run_blocking(statements, connection, partial(_call_producer_sync, app))


def sending(app: Sender, messages: Sequence[Message]) -> SqlCoroutine[Sequence[SendResult]]:
    """Return the SQL statements that send messages. Running them raises as `Producer.send`."""
    return joined_send.sending(app._connection().producer, messages, _declared_queues(app))


def enqueuing(app: Sender, request: EnqueueRequest) -> SqlCoroutine[str | None]:
    """Return the SQL statements that store jobs. Running them returns and raises as `JobClient.enqueue`."""
    own = app._connection()
    tasks = app._declared().tasks

    if own.access_point._is_test_kit:
        joined_send.warn_of_test_kit()
        holder: str | None = yield ProducerCall(partial(own.jobs.enqueue, tasks, request), needs_driver=True)
        return holder

    database = own.access_point._joined_database
    if database is not None:
        return (yield from own.jobs.enqueue_joined(database, tasks, request, _declared_queues(app)))

    # Another driver may offer `send_statement`, which can store messages but decide no conflict.
    messages = None
    if not request.unique and not request.chosen_ids:
        messages = yield ProducerCall(partial(own.jobs.messages, tasks, request), needs_driver=True)
    if messages is None:
        raise unsupported("this job with connection=", next_step="Use a postgresql:// URL, or enqueue after the commit")

    yield from sending(app, messages)
    return None


def _declared_queues(app: Sender) -> dict[str, Declaration]:
    access_point = app._connection().access_point
    return {
        access_point.full(name): (partitions, settings_for(access_point.system, settings))
        for name, (partitions, settings) in app._declared().queues.items()
    }


async def _call_producer(app: Sender, request: ProducerCall) -> Any:
    if _may_run_here(app, request):
        return request.call()
    return await app._connection().run(lambda _: call(request.call))


def _call_producer_sync(app: Sender, request: ProducerCall) -> Any:
    if _may_run_here(app, request):
        return request.call()
    return app._block(partial(_call_producer, app, request))


def _may_run_here(app: Sender, request: ProducerCall) -> bool:
    return not request.needs_driver and app._own_loop() is None
