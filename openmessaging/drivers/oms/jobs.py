"""`JobOperations` and `KeyedReads` over the native protocol."""

from __future__ import annotations

import asyncio
from inspect import signature
from typing import Any

from openmessaging.drivers.oms.channel import _CLOCK_MARGIN_MS, Channel, in_doubt
from openmessaging.drivers.oms.connection import Connection
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.wire.operations import JOB_STORE_OPERATIONS, operation


async def call_job_operation(channel: Channel, name: str, /, *arguments: Any, **named: Any) -> Any:
    """Call an operation, and repeat it after a reconnect.

    A server that is too old for it refuses with `Code.BAD_PARAMETER`, field `operation`.
    """
    if named:
        bound = signature(operation(name, JOB_STORE_OPERATIONS).method).bind(None, *arguments, **named)
        arguments = bound.args[1:]

    if name == "enqueue_jobs":
        return await _enqueue(channel, arguments[:4], *arguments[4:])
    if name == "get_job":
        return await _get(channel, arguments[:3], *arguments[3:])
    return await channel.call_anew(name, lambda _: arguments)


async def _enqueue(channel: Channel, arguments: tuple[Any, ...], since_ms: int = 0) -> Any:
    """A repeat has the time of the first try, by which the server finds what it has already stored."""

    def for_try(link: Connection) -> tuple[Any, ...]:
        nonlocal since_ms
        earlier_ms = since_ms
        now_ms = link.server_ms() - _CLOCK_MARGIN_MS
        since_ms = min(since_ms or now_ms, now_ms)
        return *arguments, earlier_ms

    try:
        return await channel.call_anew("enqueue_jobs", for_try)
    except OMSRuntimeException as failure:
        if since_ms and channel.link is None and failure.code in (Code.SERVICE_NOT_AVAILABLE, Code.UNAUTHORIZED):
            raise in_doubt("enqueue_jobs") from failure
        raise


async def _get(channel: Channel, arguments: tuple[Any, ...], wait: float = 0.0) -> Any:
    """A repeat waits only for the time that is left."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + wait
    return await channel.call_anew("get_job", lambda _: (*arguments, max(deadline - clock(), 0.0)))
