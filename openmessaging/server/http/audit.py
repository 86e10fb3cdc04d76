"""Writes to the audit log who has changed what through a request."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

import msgspec

from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route


@contextmanager
def audited_change(request: Request, operation: str, **facts: object) -> Iterator[None]:
    """Write one line when a change has ended, also if it has failed halfway. The `facts` are read only then."""
    audit = request.app.node.security.audit
    try:
        yield
    except BaseException as failure:
        outcome = "denied" if isinstance(failure, OMSSecurityException) else "failed"
        reason = failure.reason if isinstance(failure, OMSRuntimeException) else type(failure).__name__
        audit.changed(request.identity, operation, outcome, **facts, reason=reason)
        raise

    audit.changed(request.identity, operation, "done", **facts)


def audited_route(route: Route, *, with_input: bool) -> Route:
    """Return a route that logs each request. Give `with_input` only if its body cannot contain a message."""

    @wraps(route.handler)
    async def handle(request: Request) -> Any:
        given = msgspec.to_builtins(request.input) if with_input else None
        with audited_change(request, route.name, **request.params, given=given):
            return await route.handler(request)

    return msgspec.structs.replace(route, handler=handle)
