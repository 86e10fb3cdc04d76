"""Protection against cross-site request forgery (CSRF) and DNS rebinding.

CSRF: a web page can send requests to any address that the browser reaches, and the browser adds the user's certificate
or password. It also sends `Origin` or `Sec-Fetch-Site`, which other programs do not.

DNS rebinding: a page can point its own host name at this server, and that name then appears in `Host`. This matters
only on a server without users, because browsers bind credentials to host names.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, error

_MAX_ENTRIES = 1000
_PAGES = ("/ui", "/favicon.ico")
"""Paths that other sites may link to, besides `/`, which redirects to the dashboard."""


class Origins:
    """Checks the host and origin of requests.

    Args:
        trusted: additional allowed hosts, with or without a port, such as `broker.example.org`.
        next_step: the advice in a refusal, where `http.trusted_hosts` cannot be set.
    """

    def __init__(self, trusted: Sequence[str], next_step: str = "") -> None:
        self._next_step = next_step
        self._trusted = frozenset(name.lower() for name in trusted)
        self._allowed: set[tuple[str | None, str | None, str | None, bool]] = set()

    def check(self, method: str, path: str, headers: Mapping[str, str], *, users: bool) -> None:
        """Raise OMSSecurityException (`Code.FORBIDDEN`) for a cross-site request or, without `users`, an unknown
        host."""
        host, origin, site = headers.get("host"), headers.get("origin"), headers.get("sec-fetch-site")
        key = host, origin, site, users
        if key in self._allowed:
            return
        if users:
            if site in ("same-origin", "none"):  # reliable even behind a proxy that rewrites Host
                origin = None
        elif host is not None and not self._own(host):
            step = self._next_step or (
                "Programs: ask for localhost. Behind a proxy: name it in http.trusted_hosts, or give the server users"
            )
            raise error(Code.FORBIDDEN, f"this server is not known as {host:.200}", next_step=step, field="host")
        cross_site = site in ("cross-site", "same-site")
        if origin is not None and not self._same(origin, "" if cross_site else host or ""):
            raise self._foreign(f"pages of {origin:.200}", "origin")
        if cross_site and origin is None:
            page = path == "/" or path.startswith(_PAGES)
            follows = method == "GET" and headers.get("sec-fetch-mode") == "navigate" and page
            if not follows:
                raise self._foreign("pages of other sites", "sec-fetch-site")
        elif len(self._allowed) < _MAX_ENTRIES:
            self._allowed.add(key)

    def _foreign(self, pages: str, field: str) -> OMSRuntimeException:
        step = "Use a page of this server, or a program. Pages that may use it are named in http.trusted_hosts"
        return error(Code.FORBIDDEN, f"{pages} may not use this server", next_step=self._next_step or step, field=field)

    def _own(self, host: str) -> bool:
        name = _name(host)
        return is_loopback(name.removesuffix(".")) or self._trusts(host, name)

    def _same(self, origin: str, host: str) -> bool:
        authority = origin.lower().partition("://")[2]
        return authority != "" and (authority == host.lower() or self._trusts(authority, _name(authority)))

    def _trusts(self, authority: str, name: str) -> bool:
        return not self._trusted.isdisjoint((authority.lower(), name))


def _name(authority: str) -> str:
    """Return the host of `host:port`; empty if it is invalid."""
    try:
        return urlsplit(f"//{authority}").hostname or ""
    except ValueError:
        return ""
