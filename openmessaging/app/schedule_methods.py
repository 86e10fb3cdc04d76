"""The methods of an app that add, list and remove schedules while it runs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, Unpack

import msgspec

from openmessaging.app.run.providing import store_schedule
from openmessaging.app.sender import Sender
from openmessaging.model.arguments.keywords import ScheduleSettings
from openmessaging.model.arguments.other_words import unknown_keyword
from openmessaging.model.destination import check_name
from openmessaging.model.driver.schedule import ScheduleInfo
from openmessaging.model.errors import OMSDestinationException, bad_argument
from openmessaging.model.headers import FIELDS, NAMES
from openmessaging.model.jobs.call import KEY, TASK
from openmessaging.tasks.steps import Invocation, Step

_APPLIED_BY_ENQUEUE = ("unique", "job_id", "delay", "deliver_at", "connection")
"""The options of a task that a schedule cannot apply."""


class ScheduleDefinition(NamedTuple):
    """What a schedule sends, and the other arguments of `ResourceManager.create_schedule`."""

    queue: str
    body: bytes
    settings: dict[str, Any]


class ScheduleMethods(Sender):
    """The methods of `App` for schedules that are data rather than code. Any process may call them."""

    def add_schedule(self, name: str, step: Step[Any], **settings: Unpack[ScheduleSettings]) -> ScheduleInfo:
        """Store a schedule that enqueues a task, or replace the one of this name. It blocks.

        The schedule stays until it is removed, whatever the app declares. Adding an identical one changes nothing.

        Args:
            name: the schedule's name, which is unique in the store.
            step: the call of a task, `task.step(…)`.
            **settings: `cron` or `every` (seconds), and other arguments of `ResourceManager.create_schedule`.

        Raises OMSRuntimeException 1418 for a name that the app declares, and as `create_schedule`.
        """
        return self._block(lambda: self.aadd_schedule(name, step, **settings))

    async def aadd_schedule(self, name: str, step: Step[Any], **settings: Unpack[ScheduleSettings]) -> ScheduleInfo:
        """`add_schedule` for asyncio."""
        self._require_undeclared(name)
        check_settings("App.add_schedule", settings)
        if not isinstance(step, Step):
            raise TypeError("add_schedule() takes a name and the call of a task. Write task.step(…)")

        schedule = task_schedule(name, step, settings)
        return await self._connection().run(lambda its: store_schedule(name, schedule, its.access_point))

    def list_schedules(self) -> list[ScheduleInfo]:
        """Return all schedules of the store by name, including declared and finished ones. It blocks."""
        return self._block(self.alist_schedules)

    async def alist_schedules(self) -> list[ScheduleInfo]:
        """`list_schedules` for asyncio."""
        return await self._connection().run(lambda its: its.access_point.resource_manager().list_schedules())

    def remove_schedule(self, name: str) -> bool:
        """Remove a schedule, but not the jobs that it has enqueued. It blocks, and returns False if there is none.

        Raises OMSRuntimeException 1418 for a name that the app declares.
        """
        return self._block(lambda: self.aremove_schedule(name))

    async def aremove_schedule(self, name: str) -> bool:
        """`remove_schedule` for asyncio."""
        self._require_undeclared(name)
        try:
            await self._connection().run(lambda its: its.access_point.resource_manager().delete_schedule(name))
        except OMSDestinationException:
            return False
        return True

    def _require_undeclared(self, name: str) -> None:
        if check_name(name, "schedule") in self._declared().schedules:
            text = f"the app declares the schedule {name}, so its next start would undo this change"
            raise bad_argument(text, next_step="Change the declaration, or choose another name", field="name")


def check_settings(call: str, settings: Mapping[str, Any]) -> None:
    """Raise TypeError for a keyword that no schedule has."""
    known = ScheduleSettings.__annotations__
    if unknown := settings.keys() - known.keys() - FIELDS.keys() - NAMES.keys():
        raise unknown_keyword(call, min(unknown), known)


def task_schedule(name: str, step: Step[Any], settings: Mapping[str, Any]) -> ScheduleDefinition:
    """Define a schedule that enqueues a task. Raises OMSRuntimeException 1418 for a step that it cannot send."""
    first, *more = step._parts
    if more or not isinstance(first, Invocation):
        raise bad_argument("a schedule sends a single task", next_step="Schedule a task that enqueues these steps")

    options = first.task._options
    for option in _APPLIED_BY_ENQUEUE:
        if getattr(options, option):
            text = f"the schedule {name} cannot apply {option}, since the broker sends its jobs"
            raise bad_argument(text, next_step="Schedule another task that enqueues this one", field=option)

    call = first.to_step().call
    properties = {**(settings.get("properties") or {}), TASK: first.task.name}
    if call.key:
        properties[KEY] = call.key

    fields = {**settings, "properties": properties}
    if options.priority is not None:
        fields.setdefault("priority", options.priority)
    return ScheduleDefinition(options.queue[0], msgspec.json.encode(call), fields)
