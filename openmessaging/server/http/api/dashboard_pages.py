"""The endpoint that tells the dashboard of `oms serve` which of its pages would show a visitor nothing."""

from __future__ import annotations

from openmessaging.endpoint.security import Action
from openmessaging.model.destination import split_name
from openmessaging.model.formats.window_checkpoint import PREFIX as WINDOW_PREFIX
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route
from openmessaging.server.http.schemas.rights import visible


async def empty_pages(request: Request) -> dict[str, list[str]]:
    """GET /v1/dashboard/empty-pages

    This asks for nothing that the visitor may not see, so it leaves no refusals in the audit log.
    """
    from openmessaging.connectors.captured import CONFIGS  # A server that nobody visits needs none of it.

    queues = [split_name(each.name) for each in request.driver.totals()]
    rights = request.identity.mask("")
    settings = request.app.limits

    has_pipelines = any(name == CONFIGS for _, name in queues)
    are_pipelines_elsewhere = bool(settings.connect_url or settings.connect_state)
    namespaces = sorted({namespace for namespace, _ in queues})
    subjects = (await request.app.schemas.read()).names()

    shows_something = {
        "routes": any([await request.driver.list_routes(namespace) for namespace in namespaces]),
        "windows": any(name.startswith(WINDOW_PREFIX) for _, name in queues),
        "pipelines": (has_pipelines or are_pipelines_elsewhere) and rights & (Action.LOOK | Action.ADMIN),
        "schemas": any(visible(request, subject) for subject in subjects),
        "connections": rights & Action.ADMIN,
        "users": request.app.node.security.active and rights & Action.ADMIN,
    }
    return {"pages": [page for page, shows in shows_something.items() if not shows]}


ROUTES: list[Route] = [
    Route(method="GET", path="/v1/dashboard/empty-pages", handler=empty_pages, summary="Its empty pages", hidden=True)
]
