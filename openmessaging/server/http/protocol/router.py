"""The routing table, used both to dispatch requests and to generate the OpenAPI document.

An endpoint module defines `ROUTES` and is listed in `routes.py`. A route's declared query and body types are
validated before its handler runs, so the document matches the behaviour.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import msgspec

from openmessaging.model.errors import Code, ErrorKind, bad_argument
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.bodies import decode_body, given_members
from openmessaging.server.http.protocol.compression import UnsupportedMedia
from openmessaging.server.http.protocol.request import (
    JSON,
    MSGPACK,
    Request,
    Response,
    preferred,
    respond,
)

if TYPE_CHECKING:
    from openmessaging.server.http.protocol.websocket import WebSocket

Handler = Callable[[Request], Awaitable[Any]]
"""Returns a `Response`, a value of the route's `answer` type, or None (204)."""
SocketHandler = Callable[["Request", "WebSocket"], Awaitable[None]]
"""Serves a WebSocket, which is closed when the handler returns."""
MAX_JSON_BYTES = 1 << 20
"""Default size limit of a typed request body."""


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """One method on one path.

    Paths that begin with `/v1/` are part of the OpenAPI document, unless `hidden`.
    """

    method: str
    """`GET`, `POST`, …; a GET answers HEAD too."""
    path: str
    """`{name}` matches one segment; a final `{name...}` matches the rest."""
    handler: Handler
    summary: str
    name: str = ""
    """The operation's id in the OpenAPI document. Generated clients name a method after it, so it must not change."""
    description: str = ""
    tag: str = ""
    query: type[msgspec.Struct] | None = None
    """Type of the query parameters."""
    repeats: bool = False
    """Whether a parameter may be given several times. `Request.query` has the last value."""
    input: Any = None
    """Type of the body, read as JSON or MessagePack; None: the handler reads the body itself, if there is any."""
    input_as_dict: bool = False
    """Whether the handler gets the given members of `input` as a dict. It must then check their names and values."""
    input_required: bool = True
    """Whether the body is required. Without one, `Request.input` is None."""
    media: dict[str, Any] = {}
    """Other media types that the handler reads itself, with their types: bytes if not JSON, a tuple for a union."""
    answer: Any = None
    """Type of the response body; a tuple for a union."""
    answer_media: dict[str, Any] = {}
    """Other media types of the response, with their types. For server-sent events, the type of their data."""
    status: int = 200
    other_statuses: tuple[int, ...] = ()
    """Further statuses that come with an `answer`."""
    errors: tuple[int, ...] = ()
    """Error codes that the handler may raise, besides the common ones."""
    limit: int = MAX_JSON_BYTES
    """Largest body, bytes."""
    request_headers: dict[str, str] = {}
    """Headers that the handler reads, with descriptions."""
    answer_headers: dict[str, str] = {}
    public: bool = False
    """Whether it answers without authentication."""
    hidden: bool = False
    any_node: bool = False
    """Whether a node of a cluster answers it without being the leader."""


class SocketRoute(msgspec.Struct, frozen=True, kw_only=True):
    """A WebSocket endpoint."""

    path: str
    handler: SocketHandler
    summary: str
    subprotocols: tuple[str, ...] = ()
    """Supported subprotocols by preference. A client may also offer none."""
    max_message_bytes: int = 32 << 20
    public: bool = False
    any_node: bool = False


class _Node:
    __slots__ = ("children", "name", "rest", "routes", "socket", "wild")

    def __init__(self) -> None:
        self.children: dict[str, _Node] = {}
        self.wild: _Node | None = None
        self.rest: _Node | None = None
        self.name = ""
        self.routes: dict[str, Route] = {}
        self.socket: SocketRoute | None = None


class Table:
    """Finds the route of a request."""

    def __init__(self, routes: Iterable[Route | SocketRoute]) -> None:
        self.routes: list[Route | SocketRoute] = []
        self._root = _Node()
        for route in routes:
            self.add(route)

    def add(self, route: Route | SocketRoute) -> None:
        """Add a route. Raises ValueError for a duplicate."""
        node = self._root
        for segment in route.path.split("/")[1:]:
            node = _step(node, segment)
        if isinstance(route, SocketRoute):
            if node.socket is not None:
                raise ValueError(f"{route.path} already exists")
            node.socket = route
        else:
            if route.method in node.routes:
                raise ValueError(f"{route.method} {route.path} already exists")
            node.routes[route.method] = route
        self.routes.append(route)

    def _find(self, path: str, params: dict[str, str]) -> _Node:
        """Find a path's node and fill in `params`. Raises HttpError 404."""
        segments = path.split("/")[1:]
        node: _Node | None = self._root
        for index, segment in enumerate(segments):
            assert node is not None
            following = node.children.get(segment)
            if following is None and segment and node.wild is not None:
                following = node.wild
                params[following.name] = _decoded(segment)
            if following is None:
                following = node.rest
                if following is not None:
                    params[following.name] = _decoded("/".join(segments[index:]))
                node = following
                break
            node = following
        if node is None or not (node.routes or node.socket):
            step = "See /v1/openapi.json"
            raise HttpError(
                404, Code.BAD_REQUEST, f"there is nothing at {path:.200}", next_step=step, kind=ErrorKind.NOT_FOUND
            )
        return node

    def socket(self, request: Request) -> SocketRoute | None:
        """Return the path's WebSocket route, or None if it has none. Raises HttpError 404."""
        return self._find(request.path, request.params).socket

    def route(self, request: Request) -> Route | Response:
        """The route of a request, or the answer to OPTIONS. Raises HttpError 404 or 405."""
        node = self._find(request.path, request.params)
        method = request.method
        route = node.routes.get(method) or (node.routes.get("GET") if method == "HEAD" else None)
        if route is not None:
            return route
        allowed = ", ".join(sorted({*node.routes, "OPTIONS", *(("HEAD",) if "GET" in node.routes else ())}))
        if method == "OPTIONS":
            return Response(204, [("allow", allowed)])
        reason = f"{method:.20} is not allowed for {request.path:.200}"
        raise HttpError(405, Code.BAD_REQUEST, reason, next_step=f"Use {allowed}", headers=[("allow", allowed)])


async def call(route: Route, request: Request) -> Response:
    """Parse the query and body, call the handler and encode its result."""
    if route.answer is not None and not route.answer_media and preferred(request.headers.get("accept", "")) is None:
        raise HttpError(
            406, Code.BAD_REQUEST, f"the response is {JSON} or {MSGPACK}", next_step="Accept one", field="accept"
        )
    if route.query is not None:
        fields = dict(request.query_pairs()) if route.repeats else request.query_fields()
        request.query = converted(fields, route.query)
    elif request.query_string:
        name = next(iter(request.query_fields()), "query")
        raise bad_argument(f"there is no parameter {name:.80}", next_step="See /v1/openapi.json", field=name)
    if route.input is not None and request.content_type not in route.media:
        request.input = await _input(route, request)
    value = await route.handler(request)
    if isinstance(value, Response):
        return value
    if value is None:
        return Response(204)
    return respond(request, value, route.status)


async def _input(route: Route, request: Request) -> Any:
    data = await request.read_body(route.limit)
    if not data and not route.input_required:
        return None
    kind = request.content_type or JSON
    if kind in (JSON, MSGPACK):
        if route.input_as_dict:
            return given_members(decode_body(data, kind, dict[str, Any]), route.input)
        return decode_body(data, kind, route.input)
    known = ", ".join([JSON, MSGPACK, *route.media])
    raise UnsupportedMedia(
        Code.BAD_REQUEST, f"content-type {kind!r:.80}", next_step=f"Send {known}", field="content-type"
    )


def converted[Query: msgspec.Struct](fields: dict[str, str], wanted: type[Query]) -> Query:
    """The fields of a query as a type. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    # In a query `null` is ordinary text, but `strict=False` would convert it to None.
    nulls = {name: fields.pop(name) for name in list(fields) if fields[name].lower() == "null"}
    try:
        query = msgspec.convert(fields, wanted, strict=False)
        for field in msgspec.structs.fields(wanted) if nulls else ():
            if (text := nulls.pop(field.encode_name, None)) is not None:
                setattr(query, field.name, msgspec.convert(text, field.type))
        if nulls:
            raise msgspec.ValidationError(f"Object contains unknown field `{next(iter(nulls)):.80}`")
        return query
    except msgspec.ValidationError as cause:
        raise bad_argument(f"the query: {cause}", next_step="See /v1/openapi.json", field="query") from cause


def _decoded(segment: str) -> str:
    try:
        return unquote(segment, errors="strict")
    except UnicodeError as cause:
        raise bad_argument(f"the path is not valid UTF-8: {segment:.80}", field="path") from cause


def _step(node: _Node, segment: str) -> _Node:
    if not segment.startswith("{"):
        return node.children.setdefault(segment, _Node())
    rest = segment.endswith("...}")
    name = segment[1:-4] if rest else segment[1:-1]
    following = node.rest if rest else node.wild
    if following is None:
        following = _Node()
        following.name = name
        if rest:
            node.rest = following
        else:
            node.wild = following
    if following.name != name:
        raise ValueError(f"{{{name}}} is called {{{following.name}}} in another route")
    return following


def tagged(tag: str, *routes: Route) -> list[Route]:
    """Set the OpenAPI tag of routes."""
    return [msgspec.structs.replace(route, tag=tag) for route in routes]
