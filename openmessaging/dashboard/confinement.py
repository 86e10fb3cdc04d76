"""Keeps a mounted dashboard's routes for queues, groups and schedules within its app. `Catalog` does that for jobs."""

from __future__ import annotations

from functools import wraps
from typing import Any

from msgspec.structs import replace

from openmessaging.app.scope import AppScope
from openmessaging.model.destination import full_name
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, error
from openmessaging.model.jobs.call import TASK
from openmessaging.server.client_app import SAFE_METHODS
from openmessaging.server.http.api.browse import RedriveRequest
from openmessaging.server.http.api.groups import GroupList
from openmessaging.server.http.api.names import queue_of
from openmessaging.server.http.api.queues import NamespaceList, NewNamespace, NewQueue, QueueList
from openmessaging.server.http.api.timers import ScheduleList, ScheduleView
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route

_ELSEWHERE = "Use `oms dashboard` or the command line, which reach the whole system"


class Confinement:
    """Refuses requests for the queues, groups and schedules of other apps, and removes them from lists."""

    def __init__(self, scope: AppScope) -> None:
        self._scope = scope

    def confined(self, route: Route) -> Route:
        """Return a route that stays within the app."""

        @wraps(route.handler)
        async def handle(request: Request) -> Any:
            await self._check(request)
            return await self._without_others(request, await route.handler(request))

        return replace(route, handler=handle)

    # ---- requests ----------------------------------------------------------------------------------------------------

    async def _check(self, request: Request) -> None:
        """Raise `ErrorKind.NOT_FOUND` for another app's resource, and `Code.FORBIDDEN` for a change to a shared one."""
        given = request.input
        namespace = request.params.get("namespace")
        if isinstance(given, NewNamespace) or (namespace is not None and request.method not in SAFE_METHODS):
            raise error(Code.FORBIDDEN, "an app's dashboard cannot change namespaces", next_step=_ELSEWHERE)
        if namespace is not None and not self._scope.has_namespace(namespace):
            raise _foreign(f"the namespace {namespace:.200}")

        if isinstance(given, NewQueue):
            self._require_queue(full_name(given.name, request.query.namespace))
        if isinstance(given, RedriveRequest) and given.to is not None:
            self._require_queue(full_name(given.to, request.query.namespace))

        schedule = request.params.get("schedule")
        if schedule is not None and not await self._has_schedule(request, schedule):
            raise _foreign(f"the schedule {schedule:.200}")

        if "queue" in request.params:
            await self._check_queue(request, queue_of(request), request.params.get("group"))

    async def _check_queue(self, request: Request, queue: str, group: str | None) -> None:
        self._require_queue(queue)
        if group is not None and not self._has_group(queue, group):
            raise _foreign(f"the group {group:.200} of {queue}")

        changes_whole_queue = group is None and request.method not in SAFE_METHODS
        if changes_whole_queue and await self._is_shared(request, queue):
            step = f"Retry or cancel this app's jobs on the page Jobs. {_ELSEWHERE}"
            raise error(Code.FORBIDDEN, f"another app uses {queue} too, and this would affect it", next_step=step)

    def _require_queue(self, queue: str) -> None:
        if not self._scope.has_queue(queue):
            raise _foreign(f"the queue {queue}")

    def _has_group(self, queue: str, group: str) -> bool:
        return self._scope.has_group(queue, group) or self._scope.origin_of(queue) is not None

    async def _is_shared(self, request: Request, queue: str) -> bool:
        """Return whether a group that is not the app's reads a queue."""
        try:
            groups = await request.driver.list_groups(queue)
        except OMSDestinationException:
            return False
        return not all(self._has_group(queue, each.name) for each in groups)

    async def _has_schedule(self, request: Request, name: str) -> bool:
        if self._scope.declares_schedule(name):
            return True

        spec = await request.driver.read_schedule(name)
        if not self._scope.has_queue(spec.queue):
            return False

        task = (spec.record.properties or {}).get(TASK)
        if task is None or self._scope.declares_task(str(task)):
            return True
        return not await self._is_shared(request, spec.queue)

    # ---- answers -----------------------------------------------------------------------------------------------------

    async def _without_others(self, request: Request, answer: Any) -> Any:
        if isinstance(answer, NamespaceList):
            return NamespaceList(list(filter(self._scope.has_namespace, answer.names)))
        if isinstance(answer, QueueList):
            return QueueList([each for each in answer.queues if self._scope.has_queue(each.name)])
        if isinstance(answer, GroupList):
            return GroupList([each for each in answer.groups if self._has_group(each.queue, each.name)])
        if isinstance(answer, ScheduleList):
            return ScheduleList(await self._own_schedules(request, answer.schedules))
        return answer

    async def _own_schedules(self, request: Request, schedules: list[ScheduleView]) -> list[ScheduleView]:
        """Select the app's schedules. There may be thousands, so their tasks are read only in a shared queue."""
        queues = {each.queue for each in schedules if self._scope.has_queue(each.queue)}
        shared = {queue for queue in queues if await self._is_shared(request, queue)}

        found = []
        for schedule in schedules:
            is_own = schedule.queue in queues or self._scope.declares_schedule(schedule.name)
            if schedule.queue in shared:
                try:
                    is_own = await self._has_schedule(request, schedule.name)
                except OMSDestinationException:  # It was deleted meanwhile.
                    continue

            if is_own:
                found.append(schedule)
        return found


def _foreign(what: str) -> OMSRuntimeException:
    return error(Code.DESTINATION_NOT_FOUND, f"{what} does not belong to this app", next_step=_ELSEWHERE)
