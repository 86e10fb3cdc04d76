"""The allowlist for callback URLs and IP addresses (SSRF protection).

A host name can resolve to anything, so both are checked: the URL at registration and before each post, and all of
its addresses right before connecting (`transport.py`).
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Sequence
from urllib.parse import urlsplit

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.headers import shown

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
FIELD = "x-oms-callbackurl"
MAX_URL = 2048
_VISIBLE = re.compile(r"[!-~]+")
_HOST = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?|\[[0-9a-f:.]+\]")
_PORTS = {"https": 443, "http": 80}
_TRANSLATED = (ipaddress.IPv6Network("64:ff9b::/96"), ipaddress.IPv6Network("64:ff9b:1::/48"))
"""NAT64 prefixes: a gateway translates these to the IPv4 address they end with."""
_COMPATIBLE = ipaddress.IPv6Network("::/96")
_SPECIAL = tuple(map(ipaddress.ip_network, ("100.64.0.0/10", "192.0.0.0/24", "192.88.99.0/24", "fec0::/10")))
"""Non-public ranges that not every version of the standard library recognises."""


class Target(msgspec.Struct, frozen=True):
    """A parsed callback URL."""

    url: str
    scheme: str
    host: str
    """Lower case; IPv6 without brackets."""
    port: int


class Rules:
    """The operator's allowlist.

    Args:
        hosts: `HOST` or `HOST:PORT` patterns: a name, `*.NAME` for its subdomains, `*`, or an address. The port
            defaults to the scheme's; `:*` allows any.
        networks: allowed non-public networks.
        plain_http: whether `http:` is allowed.

    Raises ValueError for an invalid pattern or network.
    """

    def __init__(self, hosts: Iterable[str], networks: Iterable[str] = (), plain_http: bool = False) -> None:
        self._patterns = [_pattern(text) for text in hosts]
        self._networks = [ipaddress.ip_network(text) for text in networks]
        self._plain_http = plain_http

    def target(self, url: str) -> Target:
        """Parse a URL.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it is invalid, OMSSecurityException (`Code.FORBIDDEN`) if
        not allowed.
        """
        found = _parsed(url)
        if found.scheme == "http" and not self._plain_http:
            raise error(Code.FORBIDDEN, "callbacks go to https only", next_step="Serve the URL with TLS", field=FIELD)
        default = _PORTS[found.scheme]
        if not any(_matches(name, found.host) and port in (None, found.port) for name, port in self._ports(default)):
            step = "Have the operator add it to hosts in [callbacks]"
            raise error(
                Code.FORBIDDEN, f"{found.host}:{found.port} is not allowed for callbacks", next_step=step, field=FIELD
            )
        return found

    def _ports(self, default: int) -> Iterable[tuple[str, int | None]]:
        for name, port in self._patterns:
            yield name, default if port == "" else None if port == "*" else int(port)

    def check(self, addresses: Sequence[str]) -> list[Address]:
        """Check that all addresses of a host are allowed; its owner could switch between them at any time.

        Raises OMSSecurityException (`Code.FORBIDDEN`) without revealing the address.
        """
        found = [ipaddress.ip_address(text) for text in addresses]
        if not found or not all(self._may_be_reached(each) for each in found):
            raise error(Code.FORBIDDEN, "its address is not allowed for callbacks", field=FIELD)
        return found

    def _may_be_reached(self, address: Address) -> bool:
        unwrapped = _unwrap(address)
        return any(_within(each, self._networks) for each in unwrapped) or all(_is_public(each) for each in unwrapped)


def _is_public(address: Address) -> bool:
    special = address.is_multicast or address.is_reserved or address.is_unspecified or address.is_private
    return address.is_global and not special and not _within(address, _SPECIAL)


def _within(address: Address, networks: Iterable[Network]) -> bool:
    return any(network.version == address.version and address in network for network in networks)


def _parsed(url: str) -> Target:
    if len(url) > MAX_URL or not _VISIBLE.fullmatch(url) or "\\" in url:
        raise _invalid_url(
            url, f"it is empty, longer than {MAX_URL}, or contains spaces, backslashes or non-ASCII text"
        )
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as cause:
        raise _invalid_url(url, str(cause)) from cause
    scheme = parts.scheme.lower()
    if scheme not in _PORTS:
        raise _invalid_url(url, "it begins with neither https: nor http:")
    if "@" in parts.netloc:
        raise _invalid_url(url, "it contains a user")
    if "#" in url:
        raise _invalid_url(url, "it contains a fragment")
    bracketed = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname or ""
    if not _HOST.fullmatch(bracketed) or ".." in bracketed or port == 0:
        raise _invalid_url(url, "its host or port is invalid")
    return Target(url, scheme, bracketed.strip("[]"), port or _PORTS[scheme])


def _invalid_url(url: str, reason: str) -> OMSRuntimeException:
    step = "Use https://HOST/PATH"
    return bad_argument(f"{shown(url)} is not a valid callback URL: {reason}", next_step=step, field=FIELD)


def _pattern(text: str) -> tuple[str, str]:
    lowered = text.strip().lower()
    if lowered.startswith("["):
        host, bracket, rest = lowered[1:].partition("]")
        host, colon, port = host if bracket else "", rest[:1], rest[1:]
    elif lowered.count(":") > 1:
        host, colon, port = lowered, "", ""
    else:
        host, colon, port = lowered.partition(":")
    if colon and port != "*" and not (port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError(f"{text!r} has no port")
    name = host.removeprefix("*.")
    if host != "*" and not _HOST.fullmatch(f"[{name}]" if ":" in name else name):
        raise ValueError(f"{text!r} is not a host; write hooks.example.org, *.example.org, or an address")
    return host, port


def _matches(pattern: str, host: str) -> bool:
    if pattern == "*":
        return True
    if pattern.startswith("*."):
        return host.endswith(pattern[1:]) and len(host) > len(pattern) - 1
    return host == pattern


def _unwrap(address: Address) -> list[Address]:
    """Return an address, or the IPv4 addresses embedded in it."""
    if isinstance(address, ipaddress.IPv4Address):
        return [address]
    if address.ipv4_mapped is not None:
        return [address.ipv4_mapped]
    if address.sixtofour is not None:
        return [address, address.sixtofour]
    if address.teredo is not None:
        return [address, *address.teredo]
    if any(address in network for network in _TRANSLATED) or (address in _COMPATIBLE and int(address) > 1):
        return [ipaddress.IPv4Address(int(address) & 0xFFFFFFFF)]
    return [address]
