"""The dashboard's static files, built by `make dashboard`.

They contain no data and need no authentication. The page asks for credentials when the API requires them.
"""

from __future__ import annotations

import hashlib
from functools import cache
from importlib.resources import files
from importlib.resources.abc import Traversable

import msgspec

from openmessaging.model.errors import Code, ErrorKind
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route

FOLDER = "dashboard"
_TYPES = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
}
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_SAFE = [
    ("content-security-policy", _POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
]
_FOREVER = "public, max-age=31536000, immutable"
_REVALIDATE = "no-cache"


class File(msgspec.Struct, frozen=True):
    """A static file."""

    data: bytes
    content_type: str
    etag: str
    cached: str


@cache
def pages() -> dict[str, File]:
    """The files by their path below /ui/. Read once."""
    return dict(_walk(files("openmessaging.server") / FOLDER, ""))


def _walk(folder: Traversable, prefix: str) -> list[tuple[str, File]]:
    found: list[tuple[str, File]] = []
    for each in folder.iterdir():
        path = prefix + each.name
        if each.is_dir():
            found += _walk(each, f"{path}/")
        elif (kind := _TYPES.get(each.name.rpartition(".")[2])) is not None:
            data = each.read_bytes()
            # Asset names contain a content hash.
            cached = _FOREVER if prefix else _REVALIDATE
            found.append((path, File(data, kind, f'"{hashlib.sha256(data).hexdigest()[:16]}"', cached)))
    return found


async def page(request: Request) -> Response:
    """GET /ui/{path...}"""
    file = pages().get(request.params["path"] or "index.html")
    if file is None:
        raise HttpError(
            404, Code.BAD_REQUEST, "the dashboard has no such file", next_step="See /ui/", kind=ErrorKind.NOT_FOUND
        )
    headers = [("etag", file.etag), ("cache-control", file.cached), *_SAFE]
    if request.headers.get("if-none-match") == file.etag:
        return Response(304, headers)
    return Response(200, [("content-type", file.content_type), *headers], file.data)


async def to_page(_: Request) -> Response:
    """GET /ui"""
    return Response(308, [("location", "ui/")])


async def parts(request: Request) -> dict[str, object]:
    """GET /v1/dashboard"""
    return {"parts": request.app.parts, "readOnly": request.app.read_only, "mounted": request.app.is_mounted}


ROUTES: list[Route] = [
    Route(method="GET", path="/v1/dashboard", handler=parts, summary="Its parts", any_node=True, hidden=True),
    Route(
        method="GET", path="/ui", handler=to_page, summary="To the dashboard", public=True, any_node=True, hidden=True
    ),
    Route(
        method="GET",
        path="/ui/{path...}",
        handler=page,
        summary="The dashboard",
        public=True,
        any_node=True,
        hidden=True,
    ),
]
