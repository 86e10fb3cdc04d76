"""Runs an app as a worker of a supervisor."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from openmessaging.app.declare.declared import Declared, runs_in_child
from openmessaging.app.declare.listener import Listener
from openmessaging.app.declare.selection import Selection
from openmessaging.app.run.pool import entry
from openmessaging.app.run.supervision import channel
from openmessaging.app.run.supervision.supervisor_channel import UNTIMED, SupervisorChannel
from openmessaging.drivers.embedded.ownership import leave_to
from openmessaging.runtime.drivers import resolve
from openmessaging.tasks.definition import TaskDefinition

if TYPE_CHECKING:
    from openmessaging.app.application import App

SHORTEST_LIMIT = 60.0
"""Seconds for which code outside of any call may stall a worker, however short the limits of its calls are."""


def attach(app: App, chosen: Selection, supervisor: SupervisorChannel, started: Callable[[], object]) -> None:
    """Put an app under its supervisor. `started` is called once its lifespan has begun."""
    entry.register_command(app)

    # Each job is cheaper in the process that owns the store.
    leave_to(supervisor, [app.url] if runs_users_code(app, chosen) else [])

    @contextmanager
    def at_work() -> Iterator[None]:
        started()
        supervisor.tell(channel.Working(True))
        try:
            yield
        finally:
            supervisor.report_jobs()
            supervisor.tell(channel.Working(False))

    app._watch, app._at_work = supervisor.watch, at_work
    app._tell_supervisor = supervisor.tell
    limits = [each.max_processing or math.inf for each in chosen.listeners]
    others = chosen.services or chosen.routes or chosen.windows or chosen.relays
    limit = max([*limits, UNTIMED if others else SHORTEST_LIMIT])
    is_replaceable = resolve(app.url, app.attributes).driver != "memory"
    supervisor.tell(channel.Loaded(min(app.grace, 1e9), limit if limit < math.inf else None, is_replaceable))


def runs_users_code(app: Declared, chosen: Selection) -> bool:
    """Whether functions of the app run in the worker's own process."""
    callees: list[TaskDefinition | Listener] = [each for each in chosen.listeners if not each.has_tasks]
    if len(callees) < len(chosen.listeners):  # any task may come through any queue of tasks
        callees += app.tasks.by_name.values()
        if app.tasks.defaults.run_in != "process":  # for those that are declared later
            return True
    parts = chosen.services, chosen.routes, chosen.windows, chosen.relays, app.lifespan
    return any(parts) or not all(map(runs_in_child, callees))
