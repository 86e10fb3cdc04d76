"""`Submission`: sends checked jobs now, in the caller's database transaction, or once that has committed."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Generic, TypeVar

from msgspec.structs import replace

from openmessaging.model.errors import bad_argument
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.options import Options
from openmessaging.tasks.owner import TaskOwner
from openmessaging.tasks.request import EnqueueRequest

R_co = TypeVar("R_co", covariant=True)


class Submission(Generic[R_co]):
    """The jobs of one `enqueue`, with their handle. `options` are those of each of their tasks."""

    def __init__(
        self, owner: TaskOwner, request: EnqueueRequest, handle: JobHandle[R_co], options: Sequence[Options]
    ) -> None:
        self.request = request
        self.handle = handle
        self.connection = _connection_of(options)
        """The database connection whose transaction the jobs join, or None."""
        self._owner = owner
        self._options = options
        self._tasks = owner.registry()

        if self._tasks.enqueue_hooks:
            from openmessaging.tasks.hooks import with_properties

            self.request = replace(request, steps=with_properties(request.steps, owner))

    def send(self) -> JobHandle[R_co]:
        """Enqueue the jobs from sync code."""
        if self.connection is not None and not self._tasks.is_eager:
            self._store_joined(self.connection)
        elif database := _database_of(self._options):
            self._store_on_commit(database)
        else:
            self._store_blocking()
        return self.handle

    async def asend(self) -> JobHandle[R_co]:
        """Enqueue the jobs from asyncio."""
        is_eager = self._tasks.is_eager
        if is_eager and not _database_of(self._options):
            self._point_handle_at(await self._owner.arun_eagerly(self.request))
        elif self.connection is not None and not is_eager:
            self._point_handle_at(await self._owner.enqueue_joined(self.connection, self.request))
        elif _database_of(self._options) or self._owner.joins_django():
            from asgiref.sync import sync_to_async

            await sync_to_async(self.send)()  # The transaction belongs to the thread of the sync code that awaits this.
        else:
            await self._store()
        return self.handle

    def _store_blocking(self) -> None:
        if self._tasks.is_eager:
            self._point_handle_at(self._owner.run_eagerly(self.request))
            return

        if (connection := self._owner.django_connection()) is not None:
            self._store_joined(connection)
            return

        client = self._owner.client()
        if not client.enqueue_directly(self._tasks, self.request):
            self._owner.block(self._store)

    def _store_joined(self, connection: object) -> None:
        holder = self._owner.enqueue_joined_sync(connection, self.request)
        self._point_handle_at(holder)

        if holder is None and self._owner.joins_django() and hasattr(connection, "in_atomic_block"):
            from openmessaging.drivers.django.isolation import watch_transaction

            self.handle._is_uncommitted = watch_transaction(connection)

    async def _store(self) -> None:
        self._point_handle_at(await self._owner.run_connected(lambda client: client.enqueue(self._tasks, self.request)))

    def _point_handle_at(self, holder: str | None) -> None:
        """Point the handle at the job that holds the unique key, if another does."""
        if holder is not None:
            self.handle.id = holder

    def _check(self) -> None:
        owner = self._owner
        if not owner.client().check_unconnected(self._tasks, self.request):
            owner.block(lambda: owner.run_connected(lambda client: client.messages(self._tasks, self.request)))

    def _store_on_commit(self, database: str) -> None:
        connection = sys.modules["django.db"].connections[database]
        if not self._tasks.is_eager and connection is self._owner.django_connection():
            self._store_joined(connection)  # Joining is better: no crash can come in between.
            return

        if connection.connection is None and not connection.in_atomic_block:  # Django would connect to find that out.
            self._store_blocking()
            return

        if connection.in_atomic_block and not self._tasks.is_eager:
            self._check()  # A refusal after the commit could not undo it, and would drop the later hooks.

        self.handle._awaits_commit = True
        connection.on_commit(self._store_unless_withdrawn)

    def _store_unless_withdrawn(self) -> None:
        self.handle._awaits_commit = False
        if not self.handle._is_withdrawn:
            self._store_blocking()


def _connection_of(options: Sequence[Options]) -> object:
    found = None
    for each in options:
        if each.connection is None or each.connection is found:
            continue

        if found is not None:
            step = "Give them the same one: they are enqueued together"
            raise bad_argument("the steps have two database connections", next_step=step, field="connection")
        found = each.connection
    return found


def _database_of(options: Sequence[Options]) -> str | None:
    """Return the name of the Django database whose commit comes first, if there is one."""
    names = sorted({"default" if each.on_commit is True else each.on_commit for each in options if each.on_commit})
    if not names:
        return None

    if len(names) > 1:
        text = f"the steps wait for commits of two databases, {names[0]} and {names[1]}"
        raise bad_argument(text, next_step="Choose one with task.using(on_commit=…)", field="on_commit")
    if "django.db" not in sys.modules:
        step = "Set Django up first. With another database library, use the outbox"
        raise bad_argument(
            "on_commit needs a Django transaction, but Django is not set up", next_step=step, field="on_commit"
        )
    return names[0]
