"""The methods of an app that add, list and remove schedules while it runs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, Unpack

import msgspec

from openmessaging.app.run.providing import store_schedule
from openmessaging.app.sender import Sender
from openmessaging.model.arguments.keywords import ScheduleSettings
from openmessaging.model.arguments.other_words import unknown_keyword
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.destination import check_name
from openmessaging.model.driver.schedule import ScheduleInfo
from openmessaging.model.errors import OMSDestinationException, bad_argument
from openmessaging.model.headers import FIELDS, NAMES
from openmessaging.model.jobs.call import KEY, TASK
from openmessaging.tasks.steps import Step, single_call_of

_APPLIED_BY_ENQUEUE = ("unique", "job_id", "delay", "deliver_at", "connection")
"""The options of a task that a schedule cannot apply."""


class ScheduleDefinition(NamedTuple):
    """What a schedule sends, and the other arguments of `ResourceManager.create_schedule`."""

    queue: str
    body: bytes
    settings: dict[str, Any]


class ScheduleMethods(Sender):
    """The methods of `App` for schedules that are data rather than code. Any process may call them."""

    @shows_options(ScheduleSettings)
    def add_schedule(self, name: str, step: Step[Any], **settings: Unpack[ScheduleSettings]) -> ScheduleInfo:
        """Store a schedule that enqueues a task periodically, and block until it is stored.

        ```python
        app.add_schedule(f"digest-{user.id}", digest.step(user.id), cron="0 7 * * *", zone=user.zone)
        ```

        Use this for schedules that your program creates while it runs, and `schedule` for fixed ones. An existing
        schedule of the same name is replaced, and adding an identical one changes nothing. The schedule stays until you
        call `remove_schedule`.

        Args:
            name: The schedule's name, which is unique in the store.
            step: The call of a single task, as in `task.step(…)`.
            **settings: Either `cron`, a cron expression, or `every`, an interval in seconds. The other settings of
                `ResourceManager.create_schedule` are optional, such as `zone`, `start`, `end` and `catch_up`.

        Returns:
            The stored schedule, with the time of its next run.

        Raises:
            TypeError: `step` is not a step, or a setting is unknown.
            OMSRuntimeException: The app declares a schedule of this name, the step is a chain or a group, or its task
                has an option that a schedule cannot apply, such as `unique` (`ErrorKind.BAD_ARGUMENT`). The errors of
                `ResourceManager.create_schedule` can occur too.
        """
        return self._block(lambda: self.aadd_schedule(name, step, **settings))

    @shows_options(ScheduleSettings)
    async def aadd_schedule(self, name: str, step: Step[Any], **settings: Unpack[ScheduleSettings]) -> ScheduleInfo:
        """Store a schedule from asyncio. See `add_schedule`."""
        self._require_undeclared(name)
        check_settings("App.add_schedule", settings)
        if not isinstance(step, Step):
            raise TypeError("add_schedule() takes a name and the call of a task. Write task.step(…)")

        schedule = task_schedule(name, step, settings)
        return await self._connection().run(lambda its: store_schedule(name, schedule, its.access_point))

    def list_schedules(self) -> list[ScheduleInfo]:
        """Return all schedules in the store, sorted by name, including declared and finished ones. This blocks."""
        return self._block(self.alist_schedules)

    async def alist_schedules(self) -> list[ScheduleInfo]:
        """Return all schedules from asyncio. See `list_schedules`."""
        return await self._connection().run(lambda its: its.access_point.resource_manager().list_schedules())

    def remove_schedule(self, name: str) -> bool:
        """Remove a schedule, and block until it is gone. The jobs that it has already enqueued stay.

        Returns:
            False if there is no schedule of this name, and otherwise True.

        Raises:
            OMSRuntimeException: The app declares this schedule, so its next start would create it again
                (`ErrorKind.BAD_ARGUMENT`).
        """
        return self._block(lambda: self.aremove_schedule(name))

    async def aremove_schedule(self, name: str) -> bool:
        """Remove a schedule from asyncio. See `remove_schedule`."""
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
    """Define a schedule that enqueues a task. Raises `ErrorKind.BAD_ARGUMENT` for a step that it cannot send."""
    first = single_call_of(step)
    if first is None:
        raise bad_argument("a schedule sends a single task", next_step="Schedule a task that enqueues these steps")

    options = first.options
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
