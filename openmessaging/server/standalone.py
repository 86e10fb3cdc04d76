"""The server of `oms dashboard`: the page, and those of its routes that a client of any system can answer."""

from __future__ import annotations

import hmac
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

from openmessaging.endpoint.security import Identity
from openmessaging.endpoint.spi import Driver
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.server.config import Config, StoreSection
from openmessaging.server.http import ui
from openmessaging.server.http.api import browse, cluster, groups, jobs, queues, search, sends, timers
from openmessaging.server.http.app import Application
from openmessaging.server.http.auth import credentials_of
from openmessaging.server.http.listener import HttpListener
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route
from openmessaging.server.node import Node
from openmessaging.tasks.store.queues import require_support

TOKEN = "OMS_DASHBOARD_TOKEN"  # noqa: S105 - the variable's name
_MIN_TOKEN = 16
_ROOT = Route(method="GET", path="/", handler=ui.to_page, summary="To the dashboard", public=True)


class _Standalone(Application):
    """It has no users: the system checks the rights of the account that it is connected with."""

    def __init__(self, node: Node, access_point: AccessPoint, token: str | None) -> None:
        # A search counts on offsets without gaps, and a send on the partitions of our own brokers.
        modules = [jobs, queues, groups, browse, timers, cluster, ui, *((search, sends) if access_point.is_own else ())]
        super().__init__(node, [_ROOT, *(route for each in modules for route in each.ROUTES)], node.config.http)
        has = access_point.capabilities
        optional = {
            "messages": access_point.is_own,
            "delayed": Capability.RECALL in has,
            "schedules": Capability.SCHEDULE in has,
        }
        self.parts = ["jobs", "workers", "queues", "dead-letters", *filter(optional.get, optional)]
        node.jobs.access_point = access_point
        self._token = token

    async def authenticate(self, request: Request, public: bool) -> None:
        """Raises OMSSecurityException 1401 without the token, 1403 for a cross-site request."""
        self._origins.check(request.method, request.path, request.headers, users=self._token is not None)
        if self._token is not None and not public:
            given, wanted = (each.encode(errors="replace") for each in (credentials_of(request).key, self._token))
            if not hmac.compare_digest(given, wanted):
                raise error(
                    Code.UNAUTHORIZED, "this dashboard needs its token", next_step=f"Sign in with the value of {TOKEN}"
                )
        request.driver = self.node.driver
        request.identity = Identity("local", "local", peer=request.client, everything=True)


@asynccontextmanager
async def dashboard(access_point: AccessPoint, host: str, port: int, token: str | None = None) -> AsyncIterator[str]:
    """Serve the dashboard of an open access point, and yield its URL.

    Raises OMSRuntimeException 1418 for a missing or short token, 10000 if binding fails; OMSUnsupportException.
    """
    step = f"Set {TOKEN} to at least {_MIN_TOKEN} characters that nobody can guess"
    if token is None and not is_loopback(host):
        raise bad_argument(f"everybody who reaches {host} could run tasks", next_step=step, field="listen")
    if token is not None and len(token) < _MIN_TOKEN:
        raise bad_argument("the token is too short", next_step=step, field=TOKEN)
    require_support(access_point)
    node = Node(Config(store=StoreSection(path="oms:memory:unused")), ())  # never started: it lends its limits
    node.check()
    node.driver = cast(Driver, await access_point.get_driver())
    listener = HttpListener(_Standalone(node, access_point, token), host, port)
    try:
        try:
            await listener.listen(host, port)
        except (OSError, ValueError) as cause:
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT,
                f"cannot listen: {cause}",
                next_step="Give another address as --listen",
            ) from cause
        yield listener.url
    finally:
        await listener.close()
        await node.jobs.close()
