"""Helpers and types shared by the endpoint modules."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from openmessaging.model.destination import DEFAULT_NAMESPACE, full_name
from openmessaging.model.errors import Code, ErrorKind
from openmessaging.runtime.aio.admin.resources import ResourceManager
from openmessaging.server.http.clients import RequestAccessPoint
from openmessaging.server.http.problem import HttpError
from openmessaging.server.http.protocol.request import Request

Namespace = Annotated[str, Meta(description="Namespace of unqualified queue names.")]


class InNamespace(msgspec.Struct, forbid_unknown_fields=True):
    """A query with the namespace of unqualified names."""

    namespace: Namespace = DEFAULT_NAMESPACE


def queue_of(request: Request) -> str:
    """The full name of the queue in the path. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    namespace: str = getattr(request.query, "namespace", DEFAULT_NAMESPACE)
    return full_name(request.params["queue"], namespace)


def resources_of(request: Request) -> ResourceManager:
    """Return a resource manager with the client's permissions and the query's namespace."""
    namespace = getattr(request.query, "namespace", DEFAULT_NAMESPACE)
    return RequestAccessPoint(request.driver, namespace).resource_manager()


def not_delayed(what: str) -> HttpError:
    """Build the 409 error for a message that is no longer delayed."""
    return HttpError(
        409, Code.BAD_REQUEST, what, next_step="It was delivered, cancelled, or never existed", kind=ErrorKind.NOT_FOUND
    )
