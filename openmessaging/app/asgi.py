"""An app's HTTP endpoints (health, metrics, AsyncAPI document, documentation), through ASGI or a built-in server.

The built-in server is for health probes and scrapes (`oms run --health`): it answers one request per connection.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from openmessaging.app.describe.asyncapi import document
from openmessaging.app.describe.page import page
from openmessaging.endpoint.exposition import CONTENT_TYPE, background_failures, text
from openmessaging.endpoint.window_metrics import LAG, WindowStatus, families, status_of
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.loops import keep_accepting
from openmessaging.system.supervisor import failure_counts
from openmessaging.system.threads import in_thread
from openmessaging.tasks.worker.metrics import TaskStats, job_families

if TYPE_CHECKING:
    from openmessaging.app.application import App, ASGIApp
    from openmessaging.streaming.windows.job import Job

Answer = tuple[int, str, bytes]
"""Status, content type, body."""
JSON = "application/json"
REQUEST_SECONDS = 5.0
"""Seconds that the built-in server waits for a request."""
SCRAPE_SECONDS = 5.0
"""Seconds that a scrape waits for the broker: half of Prometheus' default timeout."""


class Endpoints:
    """The endpoints of an app, for one server. `patience`: the seconds that a scrape waits for the broker."""

    def __init__(self, app: App, patience: float = SCRAPE_SECONDS) -> None:
        self._app, self._patience = app, patience
        self._reads: dict[Job, asyncio.Task[WindowStatus | None]] = {}
        """The last read of each job's status. Scrapes share it, so that a broker that hangs holds one thread."""

    async def get(self, path: str) -> Answer:
        """The response to a GET request."""
        return with_process_metrics(await self.get_of_app(path), self._app._job_stats)

    async def get_of_app(self, path: str) -> Answer:
        """Respond without the metrics of this process, which the supervisor of `oms run` adds for all workers."""
        if path.rstrip("/") == "/metrics":
            return 200, CONTENT_TYPE, (await self._metrics()).encode()
        return answer(self._app, path)

    async def _metrics(self) -> str:
        try:
            running = self._app.running
            counts = running.access_point.traits.offsets == "consecutive"
        except OMSRuntimeException:  # not started
            return ""
        jobs = {f"{running.access_point.namespace}://{job.definition.name}": job for job in running.windows}
        unfinished = {job: read for job, read in self._reads.items() if not read.done()}
        self._reads = reads = {
            job: unfinished.get(job) or asyncio.create_task(in_thread(_status, name, job)) for name, job in jobs.items()
        }
        if reads:
            await asyncio.wait(reads.values(), timeout=self._patience)
        found = {name: reads[job].result() if reads[job].done() else None for name, job in jobs.items()}
        unreachable = [name for name, status in found.items() if status is None]
        made = families([each for each in found.values() if each], unreachable=unreachable)
        return "".join(text(each) for each in made if counts or each.name != LAG)


def with_process_metrics(response: Answer, job_stats: Callable[[], list[TaskStats]]) -> Answer:
    """Add the figures of jobs and the failures of background tasks to a response, if it is one with metrics."""
    status, content_type, body = response
    if content_type != CONTENT_TYPE:
        return response

    added = [*job_families(job_stats()), background_failures(failure_counts())]
    return status, content_type, body + "".join(map(text, added)).encode()


def _status(name: str, job: Job) -> WindowStatus | None:
    """Fetch a window job's status from the broker. Blocks, and returns None if that fails or there is no checkpoint."""
    try:
        progress = job.progress()
    except OMSRuntimeException:
        return None
    if progress is None:
        return None
    checkpoint, offsets = progress
    if not checkpoint.owner.startswith(f"{socket.gethostname()}:{os.getpid()}/"):
        return status_of(name, checkpoint, offsets, time.time() - checkpoint.written_ms / 1000)
    # The active process's own copy has no current `written_ms`. It knows its problems, also those it cannot store.
    problem = "; ".join(job.problems(outages=True)) or None
    return status_of(name, msgspec.structs.replace(checkpoint, problem=problem), offsets, 0.0)


def answer(app: App, path: str) -> Answer:
    """The response to a GET request that needs no broker."""
    match path.rstrip("/"):
        case "/health/live":
            return _health(app.health().live, app)
        case "/health/ready" | "/health":
            return _health(app.health().ready, app)
        case "/asyncapi.json":
            return 200, JSON, msgspec.json.encode(document(app))
        case "/docs" | "":
            return 200, "text/html; charset=utf-8", page(document(app)).encode()
    return 404, JSON, b'{"error":"there are /health/live, /health/ready, /metrics, /docs and /asyncapi.json"}'


def _health(well: bool, app: App) -> Answer:
    return 200 if well else 503, JSON, msgspec.json.encode(app.health())


class _Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


async def _respond(get: Callable[[str], Awaitable[Answer]], method: str, path: str) -> _Response:
    """Answer a request of any method. HEAD gets the status and the headers of GET, and other methods are refused."""
    headers: dict[str, str] = {}
    if method in ("GET", "HEAD"):
        status, content_type, body = await get(path)
    else:
        status, content_type, body = 405, JSON, b'{"error":"only GET and HEAD"}'
        headers["allow"] = "GET, HEAD"

    headers["content-type"] = content_type
    headers["content-length"] = str(len(body))
    return _Response(status, headers, b"" if method == "HEAD" else body)


def asgi(app: App) -> ASGIApp:
    """See `App.asgi`."""
    endpoints = Endpoints(app)

    async def serve(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            await _lifespan(app, receive, send)
        elif scope["type"] == "http":
            path = scope["path"].removeprefix(scope.get("root_path", ""))
            response = await _respond(endpoints.get, scope["method"], path)

            headers = [(name.encode(), value.encode()) for name, value in response.headers.items()]
            await send({"type": "http.response.start", "status": response.status, "headers": headers})
            await send({"type": "http.response.body", "body": response.body})

    return serve


async def _lifespan(app: App, receive: Any, send: Any) -> None:
    while True:
        kind = (await receive())["type"].removeprefix("lifespan.")
        try:
            await (app.start() if kind == "startup" else app.stop())
        except Exception as failure:
            await send({"type": f"lifespan.{kind}.failed", "message": str(failure)})
            raise
        await send({"type": f"lifespan.{kind}.complete"})
        if kind == "shutdown":
            return


@asynccontextmanager
async def served(get: Callable[[str], Awaitable[Answer]], host: str, port: int) -> AsyncIterator[int]:
    """Answer with `get`, which takes a path, inside the block. Yields the port; 0 picks a free one.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if it cannot listen there.
    """

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                request = (await reader.readline()).decode("latin-1").split()
                while (await reader.readline()).strip():
                    pass
            if len(request) == 3:
                method, target, _ = request
                response = await _respond(get, method, target.partition("?")[0])
                writer.write(_encode_http1(response))
                await writer.drain()
        except OSError, TimeoutError, ValueError:
            pass  # the client disconnected or sent no request
        finally:
            writer.close()

    keep_accepting()
    try:
        server = await asyncio.start_server(on_connection, host, port)
    except (OSError, ValueError) as cause:
        step = "Give another address as --health, or stop the process that listens there"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"cannot listen: {cause}", next_step=step) from cause

    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


def _encode_http1(response: _Response) -> bytes:
    """Encode the last response of a connection."""
    lines = [f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}"]
    lines += [f"{name}: {value}" for name, value in response.headers.items()]
    lines.append("connection: close")
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + response.body
