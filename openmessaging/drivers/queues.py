"""Argument checks and errors for drivers that store queues and groups themselves."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from openmessaging.model.driver.settings import QueueConfig, split_start
from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSRuntimeException,
    OMSUnsupportException,
    bad_argument,
    error,
    unsupported,
)

END = 1 << 62
"""An offset after every message."""
COUNTS_ITSELF = 999_999
"""The `max_delivery` of a task's group. Its workers count the attempts, and a job may be delivered far more often."""
_DURATIONS = ("retention_age", "deduplication_window", "tombstone_age")
_EMULATED = ("compact", "deduplication_window", "expired_queue", "filter")


def checked_settings(config: Mapping[str, Any], supported: Collection[str]) -> dict[str, Any]:
    """Validate a queue's settings.

    Args:
        config: The settings, by the names of the fields of `QueueConfig`.
        supported: The names of the settings that the driver applies.

    Returns:
        The settings that differ from their defaults.

    Raises:
        OMSRuntimeException: A setting is invalid (`ErrorKind.BAD_ARGUMENT`).
        OMSUnsupportException: A setting differs from its default, and is not supported (`ErrorKind.UNSUPPORTED`).
    """
    try:
        given, plain = msgspec.convert(config, QueueConfig), QueueConfig()
    except msgspec.ValidationError as cause:
        raise bad_argument(f"settings: {cause}", next_step="See QueueConfig", field="config") from cause
    changed = {name: getattr(given, name) for name in config if getattr(given, name) != getattr(plain, name)}
    for name, value in changed.items():
        if name in _DURATIONS and not 0 <= value <= 1e9:
            raise bad_argument(
                f"{name}: {value}", next_step="Give a number of seconds, from 0 to one billion", field=name
            )
        if name == "retention_bytes" and not 0 <= value <= END:
            raise bad_argument(f"{name}: {value}", next_step="Give a number of bytes, 0 or more", field=name)
        if name not in supported:
            other = ', or allow an emulation: connect(…, emulate="all")' if name in _EMULATED else ""
            raise unsupported(name, next_step=f"Leave it out{other}")
    return changed


def no_tasks_with_limits(queue: str, system: str) -> OMSRuntimeException:
    """Build the error for a worker whose queue has a limit that the system applies to every send alike."""
    reason = (
        f"{queue} has max_backlog or max_backlog_bytes, and {system} would refuse the retries and next steps of its "
        "jobs too, so that its workers could wait for themselves"
    )
    step = "Use a queue without limits for tasks, or run them on the embedded store or `oms serve`"
    return OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field="max_backlog")


def queue_full(queue: str, detail: str) -> OMSRuntimeException:
    """Build the error for a send that a queue has refused at its limit (`ErrorKind.QUEUE_FULL`)."""
    step = "Let its consumers catch up, or send with wait_for_room=SECONDS"
    return error(Code.STORAGE_SERVICE_BUSY, f"{queue} is full: {detail}", next_step=step, kind=ErrorKind.QUEUE_FULL)


def position_of(text: str) -> tuple[int, None] | tuple[None, int]:
    """Parse the start position of a group, or the target of a seek.

    Args:
        text: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`.

    Returns:
        `(offset, None)`, or `(None, time)` with the time in milliseconds. `earliest` is offset 0 and `latest` is `END`.

    Raises:
        OMSRuntimeException: The position is invalid (`ErrorKind.BAD_ARGUMENT`).
    """
    if text in ("earliest", "latest"):
        return 0 if text == "earliest" else END, None
    kind, number = split_start(text, "position")
    return (min(number, END), None) if kind == "offset" else (None, min(number, END))


def no_queue(queue: str) -> OMSRuntimeException:
    """Build the error for a missing queue (`ErrorKind.NOT_FOUND`)."""
    return error(
        Code.DESTINATION_NOT_FOUND,
        f"there is no queue {queue}",
        next_step="Create it, or let queues be created by their first use",
    )


def no_group(queue: str, group: str) -> OMSRuntimeException:
    """Build the error for a missing consumer group (`ErrorKind.NOT_FOUND`)."""
    return error(
        Code.DESTINATION_NOT_FOUND,
        f"{queue} has no group {group}",
        next_step="A group is created by its first consumer",
    )


def no_namespace(name: str) -> OMSRuntimeException:
    """Build the error for a missing namespace (`ErrorKind.NOT_FOUND`)."""
    return error(Code.NAMESPACE_NOT_FOUND, f"there is no namespace {name}", next_step="Create it first")
