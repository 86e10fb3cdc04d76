"""Checks the limits that a worker declares, and decides what they change."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.broker.entry import Entry, PutLimits
from openmessaging.broker.group import Group
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument
from openmessaging.model.jobs.types import TaskLimit, TaskLimits

MAX_TASKS = 1_000
"""The most tasks with a limit in one group."""
_MAX_NAME_LENGTH = 1_000
_MAX_NUMBER = 1 << 53


def decide_declare(now_ms: int, group: Group, declared: TaskLimits, outdated_nodes: Sequence[str]) -> Entry | None:
    """Return the entry that sets and removes limits, or None if nothing changes.

    Raises `Code.BAD_PARAMETER` for an invalid limit, and OMSUnsupportException while any `outdated_nodes` could not
    read the entry.
    """
    present = group.limits.by_task if group.limits else {}
    changes = {task: limit for task, limit in declared.items() if present.get(task) != limit}
    if not changes:
        return None

    new = {task: limit for task, limit in changes.items() if limit is not None}
    for task, limit in new.items():
        _check_limit(task, limit)

    if len(present.keys() - changes.keys()) + len(new) > MAX_TASKS:
        text = f"the group {group.name} would have more than {MAX_TASKS:,} tasks with a limit"
        raise bad_argument(text, next_step="Move some of them to another queue", field="limit")
    if group.is_route or group.config.order == "key":
        text = f"the group {group.name} keeps the order of its messages, which limits would change"
        raise bad_argument(text, next_step="Give the workers a group of their own", field="limit")
    if new and outdated_nodes:
        text = f"the limit of {', '.join(new)} would stop the nodes of an earlier release: {', '.join(outdated_nodes)}"
        raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step="Upgrade them first", field="limit")

    return Entry(now_ms, (PutLimits(group.id, changes),))


def _check_limit(task: str, limit: TaskLimit) -> None:
    if not 0 < len(task) <= _MAX_NAME_LENGTH:
        step = f"Use 1 to {_MAX_NAME_LENGTH:,} characters"
        raise bad_argument(f"invalid task name {task!r:.80}", next_step=step, field="limit")

    is_in_range = all(0 <= number <= _MAX_NUMBER for number in (limit.concurrency, limit.starts, limit.period_ms))
    if not is_in_range or bool(limit.starts) != bool(limit.period_ms):
        step = "Give numbers from 0 to 2**53, and starts together with period_ms"
        raise bad_argument(f"invalid limit of {task}: {limit}", next_step=step, field="limit")
