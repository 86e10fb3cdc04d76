"""`Submission`: checked jobs. `JobWrite` sends them now, in the caller's transaction, or once that has committed."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, Generic, TypeVar

from msgspec.structs import replace

from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.jobs.workflow_record import jobs_in
from openmessaging.tasks.context import current
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.options import Options
from openmessaging.tasks.owner import TaskOwner
from openmessaging.tasks.request import EnqueueRequest, combined

R_co = TypeVar("R_co", covariant=True)
MAX_FOLLOW_UPS = 1_000
"""How many jobs a running job may enqueue past the limits of its own namespace.

Without any, a namespace that is full of such jobs could never drain. Without a bound, one loop could fill the disk.
"""


class Submission(Generic[R_co]):
    """The jobs of one `enqueue`, with their handle. `options` are those of each of their tasks."""

    __slots__ = ("_options", "connection", "handle", "owner", "request", "tasks", "wait_for_room")

    def __init__(
        self, owner: TaskOwner, request: EnqueueRequest, handle: JobHandle[R_co], options: Sequence[Options]
    ) -> None:
        self.owner = owner
        self.tasks = owner.registry()
        self.request = request
        self.handle = handle
        self.connection = _connection_of(options)
        """The database connection whose transaction the jobs join, or None."""
        self._options = options

        self.wait_for_room = 0.0
        """The longest time for which one of the tasks waits while its queue is full."""
        for each in options:
            if each.wait_for_room > self.wait_for_room:
                self.wait_for_room = each.wait_for_room

        if self.tasks.enqueue_hooks:
            from openmessaging.tasks.hooks import with_properties

            self.request = replace(request, steps=with_properties(request.steps, owner))

    def awaited_database(self) -> str | None:
        """Return the name of the Django database for whose commit the jobs wait. Raises `ErrorKind.BAD_ARGUMENT`."""
        if self.connection is not None and not self.tasks.is_eager:
            return None

        for each in self._options:
            if each.on_commit:
                return _database_of(self._options)
        return None

    def send(self) -> JobHandle[R_co]:
        """Enqueue the jobs from sync code."""
        JobWrite([self]).send()
        return self.handle

    async def asend(self) -> JobHandle[R_co]:
        """Enqueue the jobs from asyncio."""
        await JobWrite([self]).asend()
        return self.handle


class JobWrite:
    """Submissions that are stored together.

    They must have the same app, connection, awaited database and `wait_for_room`. One that is unique, debounced or
    eager must be alone.
    """

    def __init__(self, submissions: Sequence[Submission[Any]]) -> None:
        first = submissions[0]
        self._submissions = submissions
        self._owner = first.owner
        self._tasks = first.tasks
        self._connection = first.connection
        self._database = first.awaited_database()
        self._wait_for_room = first.wait_for_room
        self._caller = current.get(None)
        """The job that enqueues these, if any."""

        self._is_small = len(submissions) == 1
        """Whether the trip to the connection's event loop is a large part of the cost, and so worth avoiding."""
        self._request = first.request if self._is_small else combined([each.request for each in submissions])

    def send(self) -> None:
        """Enqueue the jobs from sync code."""
        if self._connection is not None and not self._tasks.is_eager:
            self._store_joined(self._connection)
        elif self._database:
            self._store_on_commit(self._database)
        else:
            self._store_blocking()

    async def asend(self) -> None:
        """Enqueue the jobs from asyncio."""
        is_eager = self._tasks.is_eager
        if is_eager and not self._database:
            self._point_handle_at(await self._owner.arun_eagerly(self._request))
        elif self._connection is not None and not is_eager:
            self._point_handle_at(await self._owner.enqueue_joined(self._connection, self._request))
        elif self._database or self._owner.joins_django():
            from asgiref.sync import sync_to_async

            await sync_to_async(self.send)()  # The transaction belongs to the thread of the sync code that awaits this.
        elif self._wait_for_room:
            await self._owner.client().lines.asend_waiting(self._queues(), self._wait_for_room, self._astore_now)
        else:
            await self._astore_now()

    async def _astore_now(self) -> None:
        is_stored = self._is_small and await self._owner.client().aenqueue_directly(self._tasks, self._request)
        if not is_stored:
            await self._store()

    def _queues(self) -> frozenset[str]:
        return frozenset(steps[0].queue for steps in self._request.chains())

    def _store_blocking(self) -> None:
        if self._tasks.is_eager:
            self._point_handle_at(self._owner.run_eagerly(self._request))
            return

        if (connection := self._owner.django_connection()) is not None:
            self._store_joined(connection)
        elif self._wait_for_room:
            self._store_blocking_when_room()
        else:
            self._store_now()

    def _store_blocking_when_room(self) -> None:
        """Wait in the connection's event loop, which refuses a caller that would block that very loop."""
        lines = self._owner.client().lines
        self._owner.block(lambda: lines.asend_waiting(self._queues(), self._wait_for_room, self._store))

    def _store_now(self) -> None:
        try:
            is_stored = self._is_small and self._owner.client().enqueue_directly(self._tasks, self._request)
        except OMSRuntimeException as refusal:
            if not self._is_follow_up(refusal):
                raise
            is_stored = False

        if not is_stored:
            self._owner.block(self._store)

    def _store_joined(self, connection: object) -> None:
        holder = self._owner.enqueue_joined_sync(connection, self._request)
        self._point_handle_at(holder)

        if holder is None and self._owner.joins_django() and hasattr(connection, "in_atomic_block"):
            from openmessaging.drivers.django.isolation import watch_transaction

            is_uncommitted = watch_transaction(connection)
            for each in self._submissions:
                each.handle._is_uncommitted = is_uncommitted

    async def _store(self) -> None:
        try:
            holder = await self._owner.run_connected(lambda client: client.enqueue(self._tasks, self._request))
        except OMSRuntimeException as refusal:
            if self._caller is None or not self._is_follow_up(refusal):
                raise

            self._caller._follow_ups += self._count_jobs()
            holder = await self._owner.run_connected(
                lambda client: client.enqueue(self._tasks, self._request, is_follow_up=True)
            )

        self._point_handle_at(holder)

    def _is_follow_up(self, refusal: OMSRuntimeException) -> bool:
        """Return whether refused jobs may pass a full queue, because a running job of its namespace enqueues them."""
        caller = self._caller
        if refusal.kind != ErrorKind.QUEUE_FULL or caller is None or not caller.id:
            return False

        access_point = self._owner.client().access_point
        own_prefix = f"{access_point.namespace}://"
        stays_in_namespace = all(access_point.full(queue).startswith(own_prefix) for queue in self._queues())
        return stays_in_namespace and caller._follow_ups + self._count_jobs() <= MAX_FOLLOW_UPS

    def _count_jobs(self) -> int:
        return sum(1 for _ in jobs_in(self._request.steps))

    def _point_handle_at(self, holder: str | None) -> None:
        """Point the handle at the job that holds the unique key, if another does."""
        if holder is not None:
            [submission] = self._submissions
            submission.handle.id = holder

    def _check(self) -> None:
        owner = self._owner
        if not owner.client().check_unconnected(self._tasks, self._request):
            owner.block(lambda: owner.run_connected(lambda client: client.messages(self._tasks, self._request)))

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

        for each in self._submissions:
            each.handle._awaits_commit = True
        connection.on_commit(self._store_unless_withdrawn)

    def _store_unless_withdrawn(self) -> None:
        for each in self._submissions:
            each.handle._awaits_commit = False

        wanted = [each for each in self._submissions if not each.handle._is_withdrawn]
        if wanted:
            JobWrite(wanted)._store_blocking()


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


def _database_of(options: Sequence[Options]) -> str:
    """Return the name of the Django database whose commit comes first. One of the options must have `on_commit`."""
    names = sorted({"default" if each.on_commit is True else each.on_commit for each in options if each.on_commit})
    if len(names) > 1:
        text = f"the steps wait for commits of two databases, {names[0]} and {names[1]}"
        raise bad_argument(text, next_step="Choose one with task.using(on_commit=…)", field="on_commit")
    if "django.db" not in sys.modules:
        step = "Set Django up first. With another database library, use the outbox"
        raise bad_argument(
            "on_commit needs a Django transaction, but Django is not set up", next_step=step, field="on_commit"
        )
    return names[0]
