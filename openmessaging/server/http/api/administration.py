"""Endpoints that list connections and users."""

from __future__ import annotations

from typing import Any

import msgspec

from openmessaging.endpoint.native.state import ClientInfo
from openmessaging.endpoint.security import Action
from openmessaging.server.connections import holders
from openmessaging.server.http.auth import require
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.wire.connections import ConnectionHolder


class ConnectionList(msgspec.Struct):
    """Open connections."""

    http: int
    """Number of HTTP connections."""
    connections: list[ClientInfo]
    """Connections of the native protocol and of Kafka's, oldest first."""
    holders: list[ConnectionHolder]
    """The connections of all protocols, counted by user, host and client. These are the 1,000 largest counts."""


class TokenView(msgspec.Struct, rename="camel"):
    """A token's metadata, without its secret."""

    id: str
    """The token's id."""
    note: str
    """The note that was given when it was created."""
    created_ms: int
    """When it was created, in milliseconds since the epoch."""
    expires_ms: int | None
    """When it expires, in milliseconds since the epoch, or null if it never does."""
    grants: list[str] | None
    """The upper limit of its permissions, or null if it has all of its user's."""


class UserView(msgspec.Struct, rename="camel"):
    """A user."""

    name: str
    """The user's name."""
    roles: list[str]
    """The names of the user's roles."""
    grants: list[str]
    """Permissions, including those of its roles."""
    signs_in_by: list[str]
    """How the user can sign in: `password`, `token`, and the subjects of certificates."""
    disabled: bool
    """Whether the user is barred from signing in."""
    tokens: list[TokenView]
    """The user's tokens, without their secrets."""


class UserList(msgspec.Struct):
    """Users of the server."""

    you: str
    """The caller's user name."""
    users: list[UserView]
    """The users, sorted by name. If there are none, local clients may do everything."""


async def connections(request: Request) -> ConnectionList:
    """GET /v1/connections"""
    require(request, Action.ADMIN, "see connections")
    node = request.app.node
    return ConnectionList(request.app.listener.connections, node.clients(), holders(node))


async def users(request: Request) -> UserList:
    """GET /v1/users"""
    require(request, Action.ADMIN, "see users")
    known = request.app.node.security.users
    found = [UserView(name, user.roles, _grants(known, user), _auth_methods(user), user.disabled, _tokens(user))
             for name, user in sorted(known.users.items())]  # fmt: skip
    return UserList(request.identity.name, found)


def _grants(known: Any, user: Any) -> list[str]:
    """Return a user's grants, including those of its roles."""
    texts = list(user.grants)
    for role in user.roles:
        texts += ["* *"] if role not in known.roles else known.roles[role].grants
    return list(dict.fromkeys(texts))


def _auth_methods(user: Any) -> list[str]:
    return [*(["password"] if user.password else []), *(["token"] if user.tokens else []), *user.subjects]


def _tokens(user: Any) -> list[TokenView]:
    return [
        TokenView(number, token.note, token.created_ms, token.expires_ms, token.grants)
        for number, token in user.tokens.items()
    ]


ROUTES: list[Route] = tagged(
    "server",
    Route(
        name="listConnections", method="GET", path="/v1/connections", handler=connections, answer=ConnectionList,
        errors=(1403,),
        summary="List connections",
    ),
    Route(
        name="listUsers", method="GET", path="/v1/users", handler=users, answer=UserList, errors=(1403,),
        summary="List users and their rights",
        description="Passwords and tokens are not shown.",
    ),
)  # fmt: skip
