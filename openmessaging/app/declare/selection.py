"""The choice of what a process runs: `oms run --only` and `--except`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.app.declare.listener import task_queues
from openmessaging.model.errors import bad_argument

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.app.declare.listener import Listener
    from openmessaging.app.declare.route import AppRoute
    from openmessaging.app.declare.service import Service
    from openmessaging.app.outbox.relay import Relay
    from openmessaging.streaming.windows.definition import Definition

Names = str | Iterable[str] | None


class Selection(NamedTuple):
    """The parts of an app that run in this process."""

    listeners: list[Listener]
    services: list[Service]
    routes: list[AppRoute]
    relays: list[Relay]
    windows: list[Definition]


def select(app: Declared, only: Names = None, exclude: Names = None) -> Selection:
    """The parts that `only` names (None: all), without those that `exclude` names.

    A name is that of a function, of a queue that functions consume, or of a route, relay or window.

    Raises `ErrorKind.BAD_ARGUMENT` for an unknown name, and if nothing is left.
    """
    listeners = [*app.listeners, *task_queues(app.tasks, app.codec)]
    names_by_part = _names_by_part(app, listeners)
    known: set[str] = set().union(*names_by_part.values())
    included = _checked(app, only, known, "only")
    excluded = _checked(app, exclude, known, "exclude")

    chosen = set()
    for part, names in names_by_part.items():
        is_included = only is None or names & included
        if is_included and not names & excluded:
            chosen.add(part)

    is_filtered = only is not None or excluded
    if is_filtered and not chosen:
        raise bad_argument("the selection leaves nothing to run", next_step=_choose(known), field="only")

    return Selection(
        [each for each in listeners if each in chosen],
        [each for each in app.services if each in chosen],
        [each for each in app.routes if each in chosen],
        [each for each in app.relays if each in chosen],
        [each for each in app.windows if each in chosen],
    )


def _names_by_part(app: Declared, listeners: list[Listener]) -> dict[object, set[str]]:
    """Return, for each part of an app, the names by which it can be chosen."""
    names: dict[object, set[str]] = {each: {each.name, *each.queues} for each in (*listeners, *app.services)}
    names |= {each: {each.name, each.title, *each.queues} for each in app.routes}
    names |= {each: {each.queue.removeprefix("outbox.")} for each in app.relays}
    names |= {each: {each.name, *each.queues} for each in app.windows}
    return names


def _checked(app: Declared, given: Names, known: set[str], field: str) -> set[str]:
    """Return the given names as a set. Raises `ErrorKind.BAD_ARGUMENT` for an unknown name, or that of a task."""
    names = {given} if isinstance(given, str) else set(given or ())
    for task in app.tasks.by_name.values():
        if {task.name, task.name.rpartition(".")[2]} & (names - known):
            step = f"Name {task.queues[0]!r}, or give the task a queue= of its own"
            raise bad_argument(
                f"{task.name} is a task, and tasks are chosen by their queue", next_step=step, field=field
            )
    if unknown := sorted(map(repr, names - known)):
        raise bad_argument(f"the app has nothing named {', '.join(unknown)}", next_step=_choose(known), field=field)
    return names


def _choose(known: set[str]) -> str:
    return f"Choose from: {', '.join(sorted(known))}" if known else "Declare a task or a listener first"
