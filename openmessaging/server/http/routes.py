"""The routes of all endpoint modules."""

from __future__ import annotations

from typing import Any

from openmessaging.server.http import ui
from openmessaging.server.http.api import (
    administration,
    browse,
    cluster,
    consumers,
    dashboard_pages,
    group_events,
    groups,
    job_enqueuing,
    job_selections,
    jobs,
    native,
    overview,
    probes,
    queue_events,
    queues,
    routing,
    rpc,
    search,
    sends,
    timers,
    transactions,
    windows,
)
from openmessaging.server.http.binding import routes as binding
from openmessaging.server.http.callbacks import routes as callbacks
from openmessaging.server.http.connect import aliases, monitoring, pipelines
from openmessaging.server.http.forwarding import leader as forwarded
from openmessaging.server.http.openapi import document as openapi
from openmessaging.server.http.protocol.router import Route, SocketRoute
from openmessaging.server.http.schemas import routes as schemas

MODULES: tuple[Any, ...] = (
    binding,
    queues,
    sends,
    browse,
    search,
    groups,
    consumers,
    queue_events,
    group_events,
    callbacks,
    job_enqueuing,
    jobs,
    job_selections,
    timers,
    routing,
    windows,
    transactions,
    rpc,
    pipelines,
    monitoring,
    aliases,
    schemas,
    openapi,
    probes,
    native,
    overview,
    administration,
    cluster,
    forwarded,
    dashboard_pages,
    ui,
)


def all_routes() -> list[Route | SocketRoute]:
    """Every route of the server."""
    return [route for module in MODULES for route in module.ROUTES]
