"""Request and reply."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from openmessaging.conformance.adapter.core import Core, wait_until
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.json_form import from_json, to_json
from openmessaging.runtime.rpc import Request


class Handler:
    """A scripted service: `echo`, `fail` (`Code.BAD_PARAMETER`), `crash`, or `hold` (until cancelled)."""

    def __init__(self, behaviour: str) -> None:
        self.seen: list[str] = []
        self.cancelled = 0
        self._behaviour = behaviour
        self._event = asyncio.Event()

    async def handle(self, request: Request) -> bytes | None:
        """One answer."""
        self.seen.append(request.data.decode())
        self._event.set()
        match self._behaviour:
            case "fail":
                raise bad_argument("the service refuses, as it was told to")
            case "crash":
                raise ValueError("the service crashes, as it was told to")
            case "hold":
                try:
                    await asyncio.Event().wait()
                finally:
                    self.cancelled += 1
                    self._event.set()
            case "nothing":
                return None
        return b"echo " + request.data

    async def stream(self, request: Request) -> AsyncIterator[bytes]:
        """Five answers."""
        self.seen.append(request.data.decode())
        for number in range(5):
            yield request.data + b" %d" % number

    async def wait(self, count: int, cancelled: int, timeout: float) -> dict[str, Any]:
        """Wait for a number of events, and return those recorded."""
        await wait_until(lambda: len(self.seen) >= count and self.cancelled >= cancelled, self._event, timeout)
        return {"seen": list(self.seen), "cancelled": self.cancelled}


class Calling(Core):
    """Operations of services and requests."""

    async def do_create_service(self, point: str, queue: str, behaviour: str, **options: Any) -> str:
        """Start a service."""
        handler = Handler(behaviour)
        function = handler.stream if behaviour == "stream" else handler.handle
        service = self.get(point).create_service(queue, function, **options)
        await service.start()
        handle = self.keep("service", service)
        self._handles[f"{handle}/handler"] = handler
        return handle

    async def do_served(self, service: str, count: int = 0, cancelled: int = 0, timeout: float = 5.0) -> dict[str, Any]:
        """The events that a service recorded."""
        handler: Handler = self.get(f"{service}/handler")
        return await handler.wait(count, cancelled, timeout)

    async def do_request(self, producer: str, message: dict[str, Any], timeout: float = 10.0) -> dict[str, Any]:
        """Send a request and return the reply."""
        return to_json(await self.get(producer).request(from_json(message), timeout))

    async def do_request_all(self, producer: str, message: dict[str, Any], timeout: float = 5.0) -> dict[str, Any]:
        """Send a request to all groups."""
        replies = await self.get(producer).request_all(from_json(message), timeout)
        return {
            "messages": [to_json(each) for each in replies.messages],
            "errors": [each.code for each in replies.errors],
            "complete": replies.complete,
        }

    async def do_request_stream(
        self, producer: str, message: dict[str, Any], timeout: float = 5.0
    ) -> list[dict[str, Any]]:
        """Send a request and return all streamed replies."""
        async with self.get(producer).request_stream(from_json(message), timeout) as stream:
            return [to_json(each) async for each in stream]
