"""A client's credentials, and its identity once authenticated."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from openmessaging.endpoint.security.grants import Action, Grant, allowed, parse_grant
from openmessaging.endpoint.security.quotas import Usage
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import OMSRuntimeException

Disconnect = Callable[[OMSRuntimeException], object]
"""Closes a client's connection with the given reason."""
_CACHE_SIZE = 10_000
"""Maximum number of cached permission checks per identity and action."""


class Credentials(msgspec.Struct, frozen=True):
    """The credentials a client presents. `key` is a password, token or JWT, as in HTTP Basic and Bearer."""

    account: str = ""
    key: str = ""
    subject: str = ""
    """The subject of the client certificate, formatted by `subject_of`."""
    peer: str = ""
    """The client's address; empty for a Unix socket."""
    secure: bool = False
    """Whether TLS protects the connection."""

    def __repr__(self) -> str:
        return f"Credentials(account={self.account!r}, subject={self.subject!r}, peer={self.peer!r})"

    @property
    def local(self) -> bool:
        """Whether it comes from this machine."""
        return not self.peer or is_loopback(self.peer)

    @classmethod
    def of(cls, info: Callable[[str], Any], account: str = "", key: str = "") -> Credentials:
        """Build credentials from a transport; `info` is its `get_extra_info`."""
        return cls(account, key, subject_of(info("peercert")), peer_of(info), info("sslcontext") is not None)


class Rights(msgspec.Struct, frozen=True):
    """An identity as one node of a cluster tells another of it."""

    name: str
    how: str
    peer: str
    token: str
    everything: bool
    grants: list[str]
    scope: list[str] | None


class Identity:
    """An authenticated client. One identity may have many connections.

    Args:
        name: the user name; `local` on a server without users.
        how: `local`, `password`, `token`, `certificate` or `jwt`.
        grants: its permissions.
        scope: the permissions its token is limited to; None: no limit.
        everything: whether to skip all permission checks.
    """

    def __init__(
        self,
        name: str,
        how: str,
        grants: Iterable[Grant] = (),
        *,
        roles: Sequence[str] = (),
        peer: str = "",
        scope: Sequence[Grant] | None = None,
        token: str = "",
        proof: str = "",
        expires_ms: int | None = None,
        usage: Usage | None = None,
        everything: bool = False,
    ) -> None:
        self.name = name
        self.how = how
        self.peer = peer
        self.roles = tuple(roles)
        self.token = token
        """The id of its token; empty for other authentication methods."""
        self.proof = proof
        """The password hash or subject that authenticated it."""
        self.claimed: tuple[str, ...] = ()
        """Roles that its JWT gives it."""
        self.expires_ms = expires_ms
        self.everything = everything
        self.usage = usage
        self.ended: OMSRuntimeException | None = None
        """The error to raise once it has expired or its user or token was removed."""
        self.passed: dict[int, set[str]] = {action: set() for action in Action}
        """Cache of allowed resources, by action."""
        self.guards: dict[object, Any] = {}
        """Its guards, by driver."""
        self.open: set[Disconnect] = set()
        """Callbacks that close its connections."""
        self._grants = tuple(grants)
        self._scope = scope

    def __repr__(self) -> str:
        return f"Identity({self.name!r}, {self.how!r}, peer={self.peer!r})"

    def rights(self) -> Rights:
        """Describe it for another node. Raises `ended` if that is set."""
        if self.ended is not None:
            raise self.ended
        grants = [each.text for each in self._grants]
        scope = None if self._scope is None else [each.text for each in self._scope]
        return Rights(self.name, self.how, self.peer, self.token, self.everything, grants, scope)

    @classmethod
    def with_rights(cls, told: Rights) -> Identity:
        """The identity that another node has described."""
        grants = map(parse_grant, told.grants)
        scope = None if told.scope is None else [parse_grant(each) for each in told.scope]
        return cls(
            told.name, told.how, grants, peer=told.peer, scope=scope, token=told.token, everything=told.everything
        )

    def mask(self, resource: str) -> int:
        """Return the bit mask of actions allowed on a resource. Raises `ended` if that is set."""
        if self.ended is not None:
            raise self.ended
        if self.everything:
            return ~0
        found = allowed(self._grants, resource)
        return found if self._scope is None else found & allowed(self._scope, resource)

    @property
    def is_named_admin(self) -> bool:
        """Whether it is a user with `admin *`. On a server without users, everybody may do everything, but none is."""
        return not self.everything and self.ended is None and bool(self.mask("") & Action.ADMIN)

    def somewhere(self, action: int) -> bool:
        """Whether an action is allowed on at least one resource."""
        parts = (self._grants,) if self._scope is None else (self._grants, tuple(self._scope))
        return self.everything or all(any(grant.actions & action for grant in part) for part in parts)

    def receives_from(self, queue: str) -> bool:
        """Whether it may receive from a queue in at least one group."""
        parts = (self._grants,) if self._scope is None else (self._grants, self._scope)
        widened = ([msgspec.structs.replace(grant, group=None) for grant in part] for part in parts)
        return all(allowed(part, queue) & Action.RECEIVE for part in widened)

    def note(self, action: int, resource: str) -> bool:
        """Cache a successful check; return True if it was not cached yet."""
        passed = self.passed[action]
        if resource in passed:
            return False
        if len(passed) >= _CACHE_SIZE:
            passed.clear()
        passed.add(resource)
        return True

    def regrant(self, grants: Iterable[Grant], roles: Sequence[str], scope: Sequence[Grant] | None) -> None:
        """Replace its permissions and clear the cache."""
        self._grants, self.roles, self._scope = tuple(grants), tuple(roles), scope
        self._forget()

    def end(self, reason: OMSRuntimeException) -> None:
        """Revoke the identity and close its connections."""
        self.ended = reason
        self._forget()
        for disconnect in list(self.open):
            disconnect(reason)

    def _forget(self) -> None:
        for passed in self.passed.values():
            passed.clear()


def peer_of(info: Callable[[str], Any]) -> str:
    """Return a client's address: empty only for a Unix socket, `unknown` if it has already disconnected."""
    name, connection = info("peername"), info("socket")
    if isinstance(name, tuple) and name:
        return str(name[0])
    unix = getattr(socket, "AF_UNIX", None)
    return "" if unix is not None and getattr(connection, "family", None) == unix else "unknown"


def subject_of(certificate: Mapping[str, Any] | None) -> str:
    """The subject of a client's certificate, most significant part first, as `CN=alice` or `O=Shop,CN=alice`; empty
    without one. Commas and backslashes in values are escaped by a backslash, so that no value can pass for two."""
    if not certificate:
        return ""
    parts = [pair for group in certificate.get("subject", ()) for pair in group]
    return ",".join(f"{_SHORT.get(name, name)}={_escaped(value)}" for name, value in parts)


_SHORT = {
    "commonName": "CN",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "countryName": "C",
    "localityName": "L",
    "stateOrProvinceName": "ST",
}


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace(",", "\\,").replace("=", "\\=")
