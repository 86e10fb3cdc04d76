"""The dashboard's adapter for Starlette and FastAPI."""

from __future__ import annotations

from contextlib import suppress
from inspect import isawaitable

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from openmessaging.dashboard.gateway import (
    Check,
    Gateway,
    Reply,
    Visitor,
    is_allowed,
    is_read_only,
    new_request,
    refusal,
)
from openmessaging.server.client_app import SAFE_METHODS
from openmessaging.server.http.protocol.router import MAX_JSON_BYTES


async def serve(gateway: Gateway, scope: Scope, receive: Receive, send: Send) -> None:
    """Answer an HTTP request, and refuse a WebSocket."""
    if scope["type"] == "websocket":
        await send({"type": "websocket.close"})
    if scope["type"] != "http":
        return

    reply = await _respond(gateway, Request(scope, receive))
    await Response(reply.body, reply.status, reply.headers)(scope, receive, send)


async def _respond(gateway: Gateway, request: Request) -> Reply:
    if not is_allowed(await _ask(gateway.allow, request)):
        return refusal()

    read_only = is_read_only(await _ask(gateway.read_only, request))
    query = request.scope["query_string"].decode("latin-1")
    body = await _body_of(request)
    visitor = await _visitor(gateway, request)
    forwarded = new_request(request.method, _path_of(request.scope), query, request.headers, body, visitor)
    return await gateway.respond(forwarded, read_only)


async def _visitor(gateway: Gateway, request: Request) -> Visitor:
    name = None if request.method in SAFE_METHODS else await _ask(gateway.visitor or _user_name, request)
    return Visitor(name, request.client.host if request.client else None)


def _user_name(request: Request) -> object:
    """Return the name of the user that `AuthenticationMiddleware` has found. A site's own class may have none."""
    with suppress(KeyError, AttributeError, NotImplementedError):
        return request.scope["user"].display_name
    return None


async def _ask(check: Check, request: Request) -> object:
    answer = await run_in_threadpool(check, request)  # A plain function may query a database.
    return await answer if isawaitable(answer) else answer


def _path_of(scope: Scope) -> str:
    """Return the path after the mount's prefix. A proxy may have removed the site's own prefix already."""
    path: str = scope["path"]
    whole_prefix = scope.get("root_path", "")
    own_prefix = whole_prefix.removeprefix(scope.get("app_root_path", ""))

    for prefix in (whole_prefix, own_prefix):
        if path.startswith(f"{prefix}/"):
            return path.removeprefix(f"{prefix}/")
    return path.removeprefix("/")


async def _body_of(request: Request) -> bytes:
    """Read the body, or enough of it to tell that it is too large."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > MAX_JSON_BYTES:
            break
    return bytes(body)
