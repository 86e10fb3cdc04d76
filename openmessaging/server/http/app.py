"""The HTTP application: routing, authentication and compression. Sockets are handled in `listener.py`."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, cast

from openmessaging.endpoint.exposition import Family
from openmessaging.endpoint.security import Identity
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Delivery, Subscription
from openmessaging.schemas.log import ChangeLog
from openmessaging.server.host import ClusterHost, Host
from openmessaging.server.http.api.cluster import to_leader
from openmessaging.server.http.auth import credentials_of
from openmessaging.server.http.clients import ClientCache, RequestAccessPoint
from openmessaging.server.http.configure import checks_certificates
from openmessaging.server.http.connect.cluster import ConnectCluster
from openmessaging.server.http.forwarding import envelope
from openmessaging.server.http.origins import Origins
from openmessaging.server.http.problem import HttpError, problem
from openmessaging.server.http.protocol.compression import INLINE_BYTES, MIN_BYTES, chosen, encoded
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route, SocketRoute, Table, call
from openmessaging.server.http.protocol.streams import UserStream
from openmessaging.server.http.schemas.api import for_confluent
from openmessaging.server.http.settings import HttpLimits
from openmessaging.server.rates import RateSampler

if TYPE_CHECKING:
    from openmessaging.endpoint.admission import Seat
    from openmessaging.server.http.callbacks.manager import Callbacks
    from openmessaging.server.http.listener import HttpListener


FORWARD = "x-oms-forward"
"""With this header set to `true`, a follower also forwards what it could answer itself, if there is a leader."""
FROM_PAGE = "x-requested-with"
"""The header that the dashboard's page sends with every request."""
_LOCAL = 100
"""Maximum number of cached local identities."""
_COMPRESSIBLE = (
    "application/json",
    "application/problem+json",
    "application/msgpack",
    "text/",
    "application/javascript",
)


class Application:
    """Handles HTTP requests.

    Args:
        node: the node to serve. Its `security` authenticates requests and guards the driver that handlers use.
        routes: the routing table.
        limits: request limits.
    """

    is_mounted = False
    """Whether it is part of another web site."""
    read_only = False
    """Whether it refuses all changes."""

    def __init__(self, node: Host, routes: Iterable[Route | SocketRoute], limits: HttpLimits) -> None:
        self.node = node
        self.table = Table(routes)
        self.limits = limits
        self.sampler = RateSampler(node)
        """Rates of the last minutes."""
        self.clients = ClientCache(time.monotonic, limits.subscription_idle)
        self.connect = ConnectCluster(node.driver, limits)
        self.schemas = ChangeLog(RequestAccessPoint(node.driver, "default"))
        """The schema registry. Its handlers check the rights."""
        self._origins = Origins(limits.trusted_hosts)
        self._checks_certificates = checks_certificates(node.config)
        self._local: dict[str, Identity] = {}
        """Local identities by address. They have all permissions while the server has no users."""
        self._polls: set[asyncio.Task[Any]] = set()
        self._stopping = False
        self.pending = 0
        """Number of requests to the store that are being handled."""
        self.callbacks: Callbacks | None = None
        """None unless callbacks are enabled."""
        self.parts: list[str] | None = None
        """The parts of the dashboard that work here; None: all."""

    async def start(self) -> None:
        """Resume the registered callbacks."""
        if self.node.config.callbacks.hosts:
            from openmessaging.server.http.callbacks.manager import callbacks_of  # an HTTP client, which few need

            self.callbacks = await callbacks_of(self.node)
            self.node.metrics.gauges.append(self._callback_metrics)

    def _callback_metrics(self) -> Iterable[Family]:
        return self.callbacks.families(self.node.config.metrics.max_series) if self.callbacks else ()

    async def respond(self, request: Request) -> Response:
        """Handle a request. Errors become problem responses."""
        try:
            request.app = self
            route = self.table.route(request)
            if isinstance(route, Response):
                return route
            if request.seat is not None and request.seat.is_spare:
                await self._admit_beyond_limit(request.seat, request, route)
            cluster = self.node.cluster
            if cluster is not None and self.is_for_leader(request, route):
                elsewhere = await self._from_leader(cluster, request, route)
                if elsewhere is not None:
                    return elsewhere
            await self.authenticate(request, route.public)
            self.pending += not route.any_node
            try:
                response = await call(route, request)
            finally:
                self.pending -= not route.any_node
            if isinstance(response.body, AsyncGenerator) and request.identity is not None:
                response.body = stream = UserStream(self.node.security, request.identity, response.body)
                response.undelivered = stream.leave
        except Exception as failure:
            self.node.metrics.errors[
                failure.code if isinstance(failure, OMSRuntimeException) else Code.SERVER_ERROR.value
            ] += 1
            response = problem(failure)
            if response.status == 401 and FROM_PAGE in request.headers:
                # With `Basic`, the browser would put its own dialog over the page's form.
                response.headers = list((dict(response.headers) | {"www-authenticate": "Bearer"}).items())
            if isinstance(failure, HttpError) and failure.status in (404, 405):
                response = for_confluent(request.path, failure, response)
        return await self._compressed(request, response)

    async def _admit_beyond_limit(self, seat: Seat, request: Request, route: Route) -> None:
        """Let a request on a spare seat pass if it is an operator's. Raises `Code.SERVICE_NOT_AVAILABLE` otherwise."""
        if seat.make_regular():
            return
        if not await self._is_of_operator(request, route):
            raise seat.seating.refusal()
        if request.identity is not None and request.identity.is_named_admin:
            seat.keep()

    async def _is_of_operator(self, request: Request, route: Route) -> bool:
        """Return whether a request asks about the node itself, as probes and scrapes do, or comes from an admin."""
        is_about_node = route.any_node and not route.path.startswith("/v1/native")
        if is_about_node or route.path == "/v1/connections":
            return True

        with contextlib.suppress(OMSRuntimeException):
            await self.authenticate(request, public=False)
        return request.identity is not None and request.identity.is_named_admin

    @property
    def listener(self) -> HttpListener:
        """The node's HTTP listener, which outlives the application of a term."""
        return cast("HttpListener", self.node.listener("http"))

    def is_for_leader(self, request: Request, route: Route | SocketRoute) -> bool:
        """Whether a request is for the leader of a cluster, and this node does not serve."""
        cluster = self.node.cluster
        if cluster is None or cluster.leadership.serving:
            return False
        if not route.any_node:
            return True
        return request.headers.get(FORWARD) == "true" and not request.forwarded and request.path != envelope.PATH

    async def _from_leader(self, cluster: ClusterHost, request: Request, route: Route) -> Response | None:
        """Return the leader's response, also if this node is elected meanwhile; None if the route does without one.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) without a leader, or the redirect to it.
        """
        await self.authenticate(request, public=True)
        listener, leadership = self.listener, cluster.leadership
        if listener.forwarder is not None and not request.forwarded:
            sockets = self.node.sockets
            may_be_spare = sockets.taken >= sockets.limit and await self._is_of_operator(request, route)
            response = await listener.forwarder.respond(request, any_node=route.any_node, may_be_spare=may_be_spare)
            if response is not None:
                return response
        elif not route.any_node:
            await leadership.elected()
            if not leadership.serving:
                raise envelope.misdirected() if request.forwarded else to_leader(leadership, request)
        return None if route.any_node else await listener.app.respond(request)  # that of the new term

    async def authenticate(self, request: Request, public: bool) -> None:
        """Set the request's identity and driver.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`), or `Code.FORBIDDEN` if it is cross-site.
        """
        driver = request.driver = self.node.driver
        security = self.node.security
        if self._checks_certificates and request.peer is None and request.path != envelope.PATH:
            step = "Connect with one that tls.client_authority has signed"
            raise error(Code.UNAUTHORIZED, "this server requires a client certificate", next_step=step)
        self._origins.check(request.method, request.path, request.headers, users=security.active)
        if public:
            return
        if not security.active and (local := self._local.get(request.client)) is not None:
            request.identity = local
            return
        credentials = credentials_of(request)
        identity = security.recognise(credentials) or await security.authenticate(credentials)
        request.identity, request.driver = identity, security.guard(driver, identity)
        if request.seat is not None:
            request.seat.user = identity.name
        if not security.active and len(self._local) < _LOCAL:
            self._local[request.client] = identity

    def socket_route(self, request: Request) -> SocketRoute | None:
        """Return the WebSocket route of a request, if its path has one. Raises HttpError 404, or as `to_leader`."""
        request.app = self
        route, cluster = self.table.socket(request), self.node.cluster
        if route is not None and cluster is not None and not route.any_node and not cluster.leadership.serving:
            raise envelope.misdirected() if request.forwarded else to_leader(cluster.leadership, request)
        return route

    async def _compressed(self, request: Request, response: Response) -> Response:
        """Compress a response if the client accepts that and it is worthwhile."""
        body = response.body
        accept = request.headers.get("accept-encoding")
        if accept is None or not isinstance(body, bytes) or len(body) < MIN_BYTES:
            return response
        names = dict(response.headers)
        coding = chosen(accept)
        if coding is None or "content-encoding" in names or not names.get("content-type", "").startswith(_COMPRESSIBLE):
            return response
        response.headers = [*response.headers, ("content-encoding", coding), ("vary", "accept-encoding")]
        try:
            response.body = (
                encoded(coding, body) if len(body) < INLINE_BYTES else await asyncio.to_thread(encoded, coding, body)
            )
        except asyncio.CancelledError:
            if response.undelivered is not None:
                response.undelivered()
            raise
        return response

    async def fetch(self, subscription: Subscription, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Fetch a group's messages under the node's read throttle. Returns none once the server stops."""
        if self.stopping:
            return []
        fetching = self._throttled(subscription, max_messages, max_bytes, wait)
        return await (self.long_poll(fetching) if wait > 0 else fetching)

    async def _throttled(
        self, subscription: Subscription, max_messages: int, max_bytes: int, wait: float
    ) -> list[Delivery]:
        throttle = self.node.throttle
        await throttle.acquire()
        deliveries = await subscription.fetch(max_messages, max_bytes, wait)
        throttle.take(deliveries)
        return deliveries

    async def long_poll[T](self, waiting: Coroutine[Any, Any, list[T]]) -> list[T]:
        """Await `waiting`; return an empty list if the server stops first."""
        task = asyncio.current_task()
        assert task is not None
        if self.stopping:
            waiting.close()
            return []
        self._polls.add(task)
        try:
            return await waiting
        except asyncio.CancelledError:
            if not self.stopping or task.uncancel():
                raise
            return []
        finally:
            self._polls.discard(task)

    @property
    def stopping(self) -> bool:
        """Whether the server is stopping, or its leadership is moving: streams end."""
        cluster = self.node.cluster
        return self._stopping or (cluster is not None and cluster.leadership.transferring)

    def is_waiting(self, task: asyncio.Task[Any]) -> bool:
        """Whether a task is in a long poll."""
        return task in self._polls

    def stop_waiting(self) -> None:
        """End all long polls and streams, because the server stops or its store is replaced."""
        self.sampler.stop()
        self._stopping = True
        self.end_polls()

    def end_polls(self) -> None:
        """Make the waiting long polls return nothing. Call while `stopping`."""
        while self._polls:  # each is cancelled once: a second time would be taken for its client's leaving
            self._polls.pop().cancel()

    async def close(self) -> None:
        """Stop the callbacks and release cached client resources."""
        if self._callback_metrics in self.node.metrics.gauges:
            self.node.metrics.gauges.remove(self._callback_metrics)
        if self.callbacks is not None:
            with contextlib.suppress(OMSRuntimeException):  # the store has closed or lost its leadership
                await self.callbacks.close()
        await self.clients.close()
        await self.connect.close()


def create(node: Host) -> Application:
    """The application with all its routes."""
    from openmessaging.server.http.routes import all_routes

    return Application(node, all_routes(), node.config.http)
