"""Authentication and server-wide permissions of HTTP requests.

Credentials are `Authorization: Basic` (account and key), `Bearer` (token or JWT), or a client certificate.
"""

from __future__ import annotations

import base64

from openmessaging.endpoint.security import Action, Credentials
from openmessaging.endpoint.security.identity import subject_of
from openmessaging.model.errors import Code, error
from openmessaging.server.http.protocol.request import Request


def credentials_of(request: Request) -> Credentials:
    """Extract the credentials. Raises OMSSecurityException (`Code.UNAUTHORIZED`) for a malformed header."""
    account = key = ""
    scheme, _, value = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        key = value.strip()
    elif scheme.lower() == "basic":
        try:
            account, _, key = base64.b64decode(value.strip(), validate=True).decode().partition(":")
        except ValueError as cause:
            raise error(Code.UNAUTHORIZED, "the header Authorization cannot be read") from cause
    elif scheme:
        raise error(Code.UNAUTHORIZED, "an unknown kind of Authorization", next_step="Send Basic or Bearer")
    return Credentials(account, key, subject_of(request.peer), request.client, request.scheme == "https")


def require(request: Request, action: Action, operation: str) -> None:
    """Check a server-wide permission, outside the driver's operations.

    Raises OMSSecurityException (`Code.FORBIDDEN`).
    """
    request.app.node.security.require(request.identity, action, operation=operation)
