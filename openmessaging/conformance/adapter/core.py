"""The adapter's base: access points, handles and dispatch. `spec/conformance.md` lists the operations."""

from __future__ import annotations

import asyncio
import gc
import logging
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from openmessaging.conformance.case import CLIENT_RULES, TRAITS
from openmessaging.conformance.protocol import camel
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, unsupported
from openmessaging.runtime.aio.access_point import connect
from openmessaging.tasks.store.queues import obstacle_to_tasks

API_FEATURES = (
    *("access-points", "lifecycle", "message-factory", "one-way", "async", "compression", "cancel"),
    *("push", "streaming", "interceptors", "metadata"),
)
"""Capabilities that the library provides with every driver."""
_UPPER = re.compile(r"[A-Z]")
Operation = Callable[..., Awaitable[Any]]


def snake(name: str) -> str:
    """`maxMessages` as `max_messages`."""
    return _UPPER.sub(lambda found: f"_{found[0].lower()}", name)


def as_json(value: Any) -> Any:
    """A structure of the library as a JSON object, members named as in the protocol; settings keep their own names."""
    plain = msgspec.to_builtins(value)
    if isinstance(plain, dict):
        return {camel(name): member for name, member in plain.items()}
    return plain


class _Log(logging.Filter):
    """A record of warnings and errors. It is a filter, since a handler would keep them from standard error."""

    LOGGERS = ("openmessaging", "asyncio")  # asyncio reports the futures that nobody has read

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        for name in self.LOGGERS:
            logging.getLogger(name).addFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """Record a line, and let it pass."""
        if record.levelno >= logging.WARNING:
            self.lines.append(f"{record.getMessage()} {record.exc_info[1] if record.exc_info else ''}")
        return True

    def close(self) -> None:
        """Stop recording."""
        for name in self.LOGGERS:
            logging.getLogger(name).removeFilter(self)


class Target(NamedTuple):
    """The arguments with which an access point was opened."""

    url: str
    attributes: dict[str, Any]
    emulate: Any


class Core:
    """The table of handles, and dispatch of operations."""

    def __init__(self, url: str, attributes: dict[str, Any] | None = None) -> None:
        self._url = url
        self._attributes = attributes or {}
        self._handles: dict[str, Any] = {}
        self._targets: dict[str, Target] = {}
        self._count = 0
        self._log = _Log()

    async def perform(self, operation: str, arguments: dict[str, Any]) -> Any:
        """Do one operation. Raises what the library raises; OMSUnsupportException for an operation unknown here."""
        method: Operation | None = getattr(self, f"do_{snake(operation)}", None)
        if method is None:
            raise unsupported(f"the operation {operation}")
        return await method(**{snake(name): value for name, value in arguments.items()})

    def keep(self, kind: str, thing: Any) -> str:
        """Register an object and return its handle."""
        self._count += 1
        handle = f"{kind}-{self._count}"
        self._handles[handle] = thing
        return handle

    def get(self, handle: str) -> Any:
        """The object of a handle. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an unknown handle."""
        found = self._handles.get(handle)
        if found is None:
            raise bad_argument(f"there is no {handle}", field="handle")
        return found

    def target_of(self, point: str) -> Target:
        """Return how to open another connection like that of an access point. Raises like `get`."""
        self.get(point)
        return self._targets[point]

    async def close(self) -> None:
        """Release all handles, newest first."""
        self._log.close()
        for handle in reversed(list(self._handles)):
            with suppress(OMSRuntimeException):
                await self.do_release(handle)

    async def do_connect(
        self, url: str | None = None, attributes: dict[str, Any] | None = None, namespace: str | None = None
    ) -> dict[str, Any]:
        """Open an access point, of the system under test unless a URL says another. The attribute `emulate` lists
        the emulations that are allowed."""
        named = {} if namespace is None else {"namespace": namespace}
        given = {**self._attributes, **(attributes or {})}
        emulate = given.pop("emulate", ())
        target = Target(url or self._url, given, emulate)

        point = connect(target.url, given, emulate=emulate, **named)
        await point.startup()

        handle = self.keep("point", point)
        self._targets[handle] = target
        return {"point": handle, **await self._facts(point)}

    async def _facts(self, point: Any) -> dict[str, Any]:
        emulated = sorted(str(each) for each in getattr(point, "emulated", ()))
        found = {*map(str, point.capabilities), *API_FEATURES} - set(emulated)
        manager = point.resource_manager()
        if await _answers(manager.delete_namespace("conformance-no-such-namespace"), Code.NAMESPACE_NOT_FOUND):
            found.add("namespaces")
        if await _answers(manager.list_groups("conformance-no-such-queue"), Code.DESTINATION_NOT_FOUND):
            found.add("listing")
        if point.is_own:
            found.add(CLIENT_RULES)
        if "mailbox" in found or {"admin", "browse", "listing"} <= found:  # mailboxes depend on it
            found.add("request-reply")
        if await _answers(manager.filter("conformance-no-such-queue", "a = 1"), Code.DESTINATION_NOT_FOUND):
            found.add("queue-filter")
        return {
            "capabilities": sorted(found),
            "emulated": emulated,
            "lacks": [name for name, trait in TRAITS.items() if not getattr(point.traits, trait)],
            "needsStateUrl": obstacle_to_tasks(point) is not None,
            "maxBodyBytes": point.max_body_bytes,
            "version": point.version,
            "specVersion": point.spec_version,
        }

    async def do_attributes(self, point: str) -> dict[str, Any]:
        """The access point's attributes that are JSON values."""
        attributes = self.get(point).attributes
        return {name: value for name, value in attributes.items() if isinstance(value, str | int | float | bool | list)}

    async def do_start(self, service: str) -> None:
        """Start a producer, a consumer or a service."""
        await self.get(service).start()

    async def do_stop(self, service: str) -> None:
        """Stop it."""
        await self.get(service).stop()

    async def do_state(self, service: str) -> str:
        """The lifecycle state: INITIALIZED, STARTING, STARTED, STOPPING or STOPPED."""
        return str(self.get(service).current_state.name)

    async def do_release(self, handle: str) -> None:
        """Stop a handle's object if it can be stopped, and drop the handle. Idempotent."""
        thing = self._handles.pop(handle, None)
        self._targets.pop(handle, None)
        if hasattr(thing, "close"):
            await thing.close()
        elif handle.startswith("future"):
            del thing
            gc.collect()  # the traceback of its error may refer to it

    async def do_logged(self, point: str) -> list[str]:
        """The warnings and errors so far, of all access points."""
        self.get(point)
        return list(self._log.lines)

    async def do_ping(self, point: str) -> None:
        """Make a round trip to the server."""
        await self.get(point).resource_manager().list_namespaces()

    async def do_problems(self, service: str) -> list[str]:
        """Why a push consumer or service does not receive."""
        return list(self.get(service).problems())

    async def do_queue_meta_data(self, service: str, queue: str) -> list[dict[str, Any]]:
        """A queue's partitions with their offsets."""
        return [as_json(each) for each in await self.get(service).get_extension().get_queue_meta_data(queue)]


async def _answers(call: Awaitable[Any], code: int) -> bool:
    """Probe whether the driver supports a call that has no capability: if so, it reports the missing resource."""
    try:
        await call
    except OMSRuntimeException as refusal:
        return refusal.code == code
    return True


async def wait_until(condition: Callable[[], bool], changed: asyncio.Event, timeout: float) -> None:
    """Wait until a condition holds or the time is over. `changed` is set whenever it may have become true."""
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    with suppress(TimeoutError):
        while not condition() and (left := deadline - now()) > 0:
            changed.clear()
            await asyncio.wait_for(changed.wait(), left)
