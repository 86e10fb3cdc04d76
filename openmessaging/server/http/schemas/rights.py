"""Rights on subjects, which are those on the queue or group that a subject is named after."""

from __future__ import annotations

from openmessaging.endpoint.security import Action
from openmessaging.model.errors import Code, error
from openmessaging.schemas import names
from openmessaging.schemas.definition import SchemaId
from openmessaging.schemas.state import GLOBAL, State, Version
from openmessaging.server.http.protocol.request import Request


def resource_of(subject: str) -> str:
    """The resource that grants name for a subject; for `GLOBAL` the server."""
    if subject == GLOBAL:
        return ""
    tenant, namespace, name = names.split(subject)
    queue, _, suffix = name.rpartition("-")
    if queue and suffix in ("key", "value") and "/" not in name:
        name = queue
    return f"{namespace}://{name}" if tenant == "default" else f"{tenant}:{namespace}://{name}"


def visible(request: Request, subject: str) -> bool:
    """Whether the client may read a subject. Every user may read the registry's defaults."""
    return subject == GLOBAL or bool(request.identity.mask(resource_of(subject)) & Action.LOOK)


def require(request: Request, action: Action, subject: str) -> str:
    """Return the subject if the client may read it (LOOK), add to it (SEND) or MANAGE it. Raises `Code.FORBIDDEN`."""
    if action is Action.LOOK and visible(request, subject):
        return subject  # reads stay out of the audit log
    resource = resource_of(subject)
    if action is Action.SEND:
        if "/" in names.split(subject)[2] and not request.identity.mask(resource) & Action.SEND:
            action = Action.RECEIVE  # a group registers what it reads
        if request.identity.mask(resource) & Action.MANAGE:
            action = Action.MANAGE
    request.app.node.security.require(request.identity, action, resource, operation="schema")
    return subject


def visible_uses(request: Request, state: State, schema_id: SchemaId) -> list[tuple[str, Version]]:
    """The versions with a schema that the client may read.

    Raises `Code.FORBIDDEN` or RegistryError if there is none.
    """
    found = [(name, version) for name, version in state.uses(schema_id) if visible(request, name)]
    if not found:
        reason = f"{request.identity.name} has no right to look at a subject of the schema {schema_id}"
        raise error(Code.FORBIDDEN, reason, next_step="Have `look` granted on the queue that it was registered for")
    return found
