"""The dashboard outside `oms serve`: its page, and those of its routes that a client of any system can answer."""

from __future__ import annotations

from typing import cast

from openmessaging.endpoint.security import Identity
from openmessaging.endpoint.spi import Driver
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import Capability
from openmessaging.model.spi import Driver as ClientDriver
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.server.config import Config, StoreSection
from openmessaging.server.http import ui
from openmessaging.server.http.api import (
    browse,
    cluster,
    groups,
    job_enqueuing,
    job_selections,
    jobs,
    queues,
    search,
    sends,
    timers,
)
from openmessaging.server.http.app import Application
from openmessaging.server.http.audit import audited_route
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route
from openmessaging.server.job_metrics import JobExporter
from openmessaging.server.node import Node
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.queues import require_support

SAFE_METHODS = ("GET", "HEAD")
_WITHOUT_MESSAGES = {route.name for module in (queues, groups, browse) for route in module.ROUTES}
"""The routes whose bodies hold only names and settings."""
_ROOT = Route(method="GET", path="/", handler=ui.to_page, summary="To the dashboard", public=True)


class ClientApplication(Application):
    """An application without users: the system checks the rights of the account that it is connected with.

    Subclasses decide who may visit. Raises OMSUnsupportException if the system cannot keep the state of jobs.
    """

    def __init__(self, catalog: Catalog, producer: Producer, driver: ClientDriver, *, read_only: bool) -> None:
        access_point = catalog.access_point
        require_support(access_point._for_state())

        node = Node(Config(store=StoreSection(path="oms:memory:unused")), ())  # It only lends its limits.
        node.check()
        node.driver = cast(Driver, driver)
        node.jobs.borrowed = catalog, producer

        self._metrics = JobExporter(catalog, node.config.metrics.max_series)

        # A search counts on offsets without gaps, and a send on the partitions of our own brokers.
        has_messages = access_point.is_own and not self.is_mounted
        super().__init__(node, map(_audited, self._routes(has_messages)), node.config.http)

        optional = {
            "messages": has_messages,
            "delayed": Capability.RECALL in access_point.capabilities,
            "schedules": Capability.SCHEDULE in access_point.capabilities,
        }
        self.parts = ["jobs", "tasks", "errors", "workers", "queues", "dead-letters", *filter(optional.get, optional)]
        self.read_only = read_only

    def admit(self, request: Request, public: bool) -> Identity:
        """Return the visitor whom the audit log names. Raises OMSSecurityException unless they may be answered."""
        raise NotImplementedError

    async def authenticate(self, request: Request, public: bool) -> None:
        """Admit a request.

        Raises as `admit`, and OMSSecurityException (`Code.FORBIDDEN`) for a change if read-only.
        """
        request.identity = self.admit(request, public)
        if self.read_only and request.method not in SAFE_METHODS:
            operation = f"{request.method} {request.path:.200}"
            self.node.security.audit.changed(request.identity, operation, "denied", reason="read-only")
            raise error(Code.FORBIDDEN, "this dashboard is read-only", next_step="Ask someone who may make changes")

        request.driver = self.node.driver

    def _routes(self, has_messages: bool) -> list[Route]:
        modules = [job_enqueuing, jobs, job_selections, queues, groups, browse, timers, cluster, ui]
        if has_messages:
            modules += [search, sends]

        routes = [_ROOT, self._metrics.route, *(route for module in modules for route in module.ROUTES)]
        if self.is_mounted:  # A site's staff must not be able to call any task with any arguments.
            return [route for route in routes if route.handler not in (job_enqueuing.enqueue, timers.put_schedule)]
        return routes


def _audited(route: Route) -> Route:
    """Have a route log its changes. The system's own log names only the account that all visitors share."""
    logs_by_itself = route.tag == "jobs" and route.name != "enqueueJob"
    if route.method in SAFE_METHODS or logs_by_itself:
        return route
    return audited_route(route, with_input=route.name in _WITHOUT_MESSAGES)
