"""Declarations that come after an app has connected or started. Each takes effect at once, or says that it cannot."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, cast

from openmessaging.app.run.providing import create_queue, store_schedule
from openmessaging.app.schedule_methods import ScheduleDefinition
from openmessaging.app.sender import Sender
from openmessaging.system.loops import runs_here

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")

_SCRIPTS = ("__main__", "__mp_main__")
_VIEW_CALLERS = ("anyio._backends._asyncio.WorkerThread.", "asgiref.sync.SyncToAsync.", "django.core.handlers.")


def warn_if_running(app: Declared, what: str) -> None:
    """Warn of a part that only a start of the app would run. An error would fail a job that imports it by the way."""
    if _is_running(app):
        step = "Declare it, or import its module, before the app starts. For periodic work, use app.add_schedule"
        logger.warning("%s is declared after the app has started, so this worker will not run it. %s", what, step)


def declare_queue(app: Declared, name: str, partitions: int, settings: dict[str, Any]) -> None:
    """Declare a queue, and create it if the app has already created its others."""
    if app._is_connected():
        _apply(app, partial(create_queue, name, partitions, settings))
    app.queues[name] = partitions, settings


def declare_schedule(app: Declared, name: str, schedule: ScheduleDefinition) -> None:
    """Declare a schedule. If the app is already in use, store it now instead of at the next start."""
    is_run_time = _is_running(app) or _is_in_view()
    may_be_run_time = app._is_connected() and not _is_importing()
    if is_run_time or may_be_run_time:
        _apply(app, partial(store_schedule, name, schedule))

    if not is_run_time or name in app.schedules:
        app.schedules[name] = schedule


def _apply(app: Declared, change: Callable[[AccessPoint], Coroutine[Any, Any, object]]) -> None:
    """Change the store. In the app's event loop, which must not block, a failure is logged instead of raised."""
    sender = cast(Sender, app)
    connection = sender._connection()

    if connection.loop is not None and runs_here(connection.loop):
        connection.in_background(change(connection.access_point))
    else:
        sender._block(lambda: connection.run(lambda its: change(its.access_point)))


def _is_running(app: Declared) -> bool:
    if app._child is not None:
        return not _is_importing()  # Its worker may have imported that module in time.
    return app._is_worker()


def _is_importing() -> bool:
    return any(map(_is_import, _callers()))


def _is_in_view() -> bool:
    """Return whether the caller is handling a web request. Code that runs during an import does not count."""
    for frame in _callers():
        if _is_import(frame):
            return False
        if _handles_request(frame):
            return True
    return False


def _is_import(frame: FrameType) -> bool:
    return frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") not in _SCRIPTS


def _handles_request(frame: FrameType) -> bool:
    names = {*frame.f_code.co_varnames, *frame.f_code.co_freevars}
    if {"environ", "start_response"} <= names:  # WSGI
        return True

    if {"scope", "receive", "send"} <= names:  # ASGI, which also runs lifespans
        scope = frame.f_locals.get("scope")
        return isinstance(scope, dict) and scope.get("type") in ("http", "websocket")

    # FastAPI and Django call some views in another thread or task than the request's.
    function = f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}"
    return function.startswith(_VIEW_CALLERS)


def _callers() -> Iterator[FrameType]:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back
