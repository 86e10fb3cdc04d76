"""Takes a site's requests to the dashboard's routes, on the connection of its app. It knows no framework."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from openmessaging.app.application import App
from openmessaging.app.scope import AppScope
from openmessaging.app.sender import Connection
from openmessaging.dashboard.confinement import Confinement
from openmessaging.endpoint.security import Identity
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Driver
from openmessaging.server.client_app import SAFE_METHODS, ClientApplication
from openmessaging.server.http.app import FROM_PAGE
from openmessaging.server.http.origins import Origins
from openmessaging.server.http.problem import problem
from openmessaging.server.http.protocol.request import Body, Request, Response
from openmessaging.server.http.protocol.router import MAX_JSON_BYTES, Route
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.client import JobClient

Check = Callable[[Any], Any]
"""A site's function of its own request."""
_UNKNOWN = "unknown"


class Reply(NamedTuple):
    """A whole response."""

    status: int
    headers: dict[str, str]
    body: bytes


class Visitor(NamedTuple):
    """Who has sent a request, as the site knows them."""

    name: object
    """What `visitor` has returned. It is only asked for a change."""
    address: str | None


class _Mounted(ClientApplication):
    is_mounted = True
    _site = Origins((), next_step="Open the dashboard on its own site. A proxy must pass the Host header on")

    def __init__(self, app: App, connection: Connection, driver: Driver, *, read_only: bool) -> None:
        scope = AppScope(app)
        self._confinement = Confinement(scope)
        super().__init__(Catalog(connection.jobs, scope), connection.producer, driver, read_only=read_only)

    def _routes(self, has_messages: bool) -> list[Route]:
        return [self._confinement.confined(route) for route in super()._routes(has_messages)]

    def admit(self, request: Request, public: bool) -> Identity:  # noqa: ARG002 - the site has checked all routes
        """Refuse what another site's page may have sent with the visitor's cookies."""
        self._site.check(request.method, request.path, request.headers, users=True)

        # No form can set a header. This also protects browsers that do not name the origin.
        if request.method not in SAFE_METHODS and FROM_PAGE not in request.headers:
            step = "Send the header X-Requested-With, with any value"
            raise error(Code.FORBIDDEN, "this request may come from another site's form", next_step=step)

        visitor: Identity = request.identity
        return visitor


class Gateway:
    """Answers the requests that a framework's adapter has checked with `allow` and `read_only`."""

    def __init__(self, app: App, allow: Check, read_only: Check, visitor: Check | None) -> None:
        self.allow = allow
        self.read_only = read_only
        self.visitor = visitor
        self.app = app
        self._applications: dict[bool, tuple[JobClient, _Mounted]] = {}

    async def respond(self, request: Request, read_only: bool) -> Reply:
        """Answer a request, from any event loop."""

        async def on_connection(connection: Connection) -> Response:
            application = await self._application(connection, read_only)
            return await application.respond(request)

        try:
            return _reply(await self.app._connection().run(on_connection))
        except OMSRuntimeException as failure:  # The app cannot connect.
            return _reply(problem(failure))

    def respond_sync(self, request: Request, read_only: bool) -> Reply:
        """Answer a request from a thread that may block."""
        return self.app._block(lambda: self.respond(request, read_only))

    async def _application(self, connection: Connection, read_only: bool) -> _Mounted:
        client, application = self._applications.get(read_only, (None, None))
        if application is None or client is not connection.jobs:  # The app has been started or forked since.
            driver = await connection.access_point.get_driver()
            application = _Mounted(self.app, connection, driver, read_only=read_only)
            self._applications[read_only] = connection.jobs, application
        return application


def is_allowed(answer: object) -> bool:
    """Read the answer of `allow`. Raises TypeError for a value, such as a redirect, that is only true by accident."""
    if answer and answer is not True:
        raise TypeError(f"the dashboard's allow= must return True or False, not {type(answer).__name__}")
    return answer is True


def is_read_only(answer: object) -> bool:
    """Read the answer of `read_only`. A forgotten `return` gives no right to make changes."""
    return answer is not False


def refusal() -> Reply:
    """Return the response for a visitor who is not allowed."""
    text = "you are not signed in with an account that may see this dashboard"
    return _reply(problem(error(Code.FORBIDDEN, text, next_step="Sign in to the site, and reload the page")))


def new_request(
    method: str, path: str, query: str, headers: Mapping[str, str], content: bytes, visitor: Visitor
) -> Request:
    """Build a request. `path` is the part after the prefix, which the site has decoded once.

    A slash in a queue's name would not survive that, so the page encodes names twice.
    """
    body = Body(MAX_JSON_BYTES, lambda: None)
    body.feed(content)
    body.end()

    target = f"/{quote(path, safe='/%', errors='replace')}?{query}"
    address = visitor.address or _UNKNOWN
    request = Request(method, target, {name.lower(): value for name, value in headers.items()}, body, address, "http")

    name = _UNKNOWN if visitor.name in (None, "") else str(visitor.name)
    request.identity = Identity(name, "site", peer=address, everything=True)
    return request


def _reply(response: Response) -> Reply:
    assert isinstance(response.body, bytes)  # None of the mounted routes streams.

    # A cache in front of the site must not answer for it, since it would skip the login.
    headers = dict(response.headers)
    headers["cache-control"] = "private, " + headers.get("cache-control", "no-store").removeprefix("public, ")
    return Reply(response.status, headers, response.body)
