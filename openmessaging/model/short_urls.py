"""The short forms of access point URLs, which people type and hosting providers hand out.

    SCHEME://[USER[:PASSWORD]@]HOST[:PORT][,HOST…][/PATH][?NAME=VALUE&…]

Each is rewritten in the standard's form, without its password. A `Dialect` adds the rules of one system's own clients.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

import msgspec

from openmessaging.model.access_point import (
    DEFAULT_PORTS,
    DEFAULT_REGION,
    SERVER_EXAMPLE,
    AccessPoint,
    has_slash_before_drive,
    illegal_url,
    parse,
    parse_without_leaks,
)
from openmessaging.model.arguments.other_words import SCHEMES, advice
from openmessaging.model.arguments.url_options import options_of
from openmessaging.model.errors import Code, OMSRuntimeException, bad_url, error
from openmessaging.model.passwords import hide_password

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+._-]+(?=:)")
"""At least two characters: `C:` begins a path."""
_SERVER = re.compile(r"(?!(?:oms:)?(?:embedded|file|memory):)((?-i:oms:))?([a-z][\w+.-]+)://", re.IGNORECASE)
_STANDARD = re.compile(r"oms:(?!embedded:|memory:)[\w+.-]+://[^?]*/")
_NEXT_URL = re.compile(r",\s*(?=[\w+.-]+://)")
_ADDRESS = re.compile(r"(?:localhost|\d+(?:\.\d+){3}|\[[\w:]+\]|\w[\w.-]+(?=:\d))(?::(\d+))?(?:[,/].*)?")
_PASSWORD = re.compile(r"://[^:/@]*:.*@", re.DOTALL)
_CONNECTION_STRING = re.compile(r"(?:\s*\w+\s*=.*[\s;,])?(?:password|pwd)\s*=", re.IGNORECASE | re.DOTALL)
_KNOWN_SCHEMES = (*DEFAULT_PORTS, "http")


class ServerUrl(msgspec.Struct):
    """The parts of a server's URL, still percent-encoded."""

    shown: str
    """The whole URL without its password, for errors."""
    scheme: str
    user: str
    password: str | None
    hosts: list[str]
    path: str
    options: list[str]
    """Each as `NAME=VALUE`."""


class Dialect:
    """The URL rules of a system's own clients. A driver's subclass sets those that differ from the common ones."""

    driver = ""
    """The driver's name. If it is empty, the scheme is the name."""
    tls_schemes: tuple[str, ...] = ()
    tls_port: int | None = None
    """The default port of `tls_schemes`, if it is not the driver's usual one."""
    renamed: Mapping[str, str] = {}
    """Our attribute for each of the clients' options."""
    choices: Mapping[str, Mapping[str, str]] = {}
    """For options with fixed values: our `NAME=VALUE` for each value in lower case, or nothing for our default."""
    ignored: tuple[str, ...] = ()
    """Options that only tune other clients."""

    def adjust(self, url: ServerUrl, attributes: Mapping[str, Any]) -> None:
        """Apply the rules that no table can state, such as the meaning of the path."""


def resolve_text(text: str, dialect: Dialect | None = None, attributes: Mapping[str, Any] | None = None) -> AccessPoint:
    """Parse a directory or a URL of any form. Raises `Code.ACCESS_POINT_URL_ILLEGAL`, without the password."""
    return parse_without_leaks(lambda each: _resolve(each, dialect or Dialect(), attributes or {}), text)


def _resolve(text: str, dialect: Dialect, attributes: Mapping[str, Any]) -> AccessPoint:
    if _STANDARD.match(text):
        if _PASSWORD.search(text):  # The standard allows `:` and `?` in an account.
            return parse(text)
        address, _, query = text.partition("?")
        return _with_query(parse(address), query)

    if not _SERVER.match(text):
        return _parse_rewritten(_expand_local(text), text)

    url = _split(text.rstrip())  # A file with a secret often ends with a line break.
    if url.password and (step := advice(SCHEMES, url.scheme)):
        raise bad_url(url.shown, "its scheme belongs to another library", next_step=step)

    dialect.adjust(url, attributes)
    _translate_options(url, dialect)
    if url.scheme in dialect.tls_schemes:
        _require_tls(url, dialect.tls_port)
    return _to_access_point(url, dialect.driver or url.scheme)


def _split(text: str) -> ServerUrl:
    """Split a server's URL, or a list of URLs that differ only in their hosts."""
    shown = hide_password(text)
    if any(mark < " " for mark in text):
        raise illegal_url(repr(shown), "it contains control characters")

    addresses, _, query = text.partition("?")
    first, *others = (_split_one(each, query, shown) for each in _NEXT_URL.split(addresses))
    for other in others:
        has_other_login = (other.user, other.password) not in ((first.user, first.password), ("", None))
        if has_other_login or (other.scheme, other.path) != (first.scheme, first.path):
            step = f"Name the scheme and the account once, then the hosts: `{first.scheme}://a,b`"
            raise bad_url(shown, "the URLs of the list differ in more than their hosts", next_step=step)
        first.hosts += other.hosts
    return first


def _split_one(address: str, query: str, shown: str) -> ServerUrl:
    prefix, _, rest = address.partition("://")
    scheme = prefix.removeprefix("oms:").lower()
    authority, _, path = rest.partition("/")
    login, _, hosts = authority.rpartition("@")
    user, colon, password = login.partition(":")

    # An unencoded `/` or `?` ends the authority early, and a part of the password would pass for a host.
    may_have_password = ":" in (login or hosts)
    if may_have_password and "@" in path + query:
        step = "In a password or an option, write @ / ? % as %40 %2F %3F %25"
        raise bad_url(shown, "it has an `@` after its host", next_step=step)
    if not hosts:
        raise bad_url(shown, "a host is missing", next_step=advice(SCHEMES, scheme) or f"Write `{scheme}://localhost`")
    if prefix == "oms" and path:  # It may be a URL of the standard whose driver was forgotten.
        raise illegal_url(shown, "no driver after `oms:`")

    options = [option for option in query.split("&") if option]
    return ServerUrl(shown, scheme, user, password if colon else None, hosts.split(","), path, options)


def _translate_options(url: ServerUrl, dialect: Dialect) -> None:
    """Replace the options of the system's own clients by our attributes."""
    translated = []
    for option in url.options:
        name, equals, value = option.partition("=")
        if name in dialect.choices:
            translated.append(_choose(url, name, value, dialect.choices[name]))
        elif dialect.renamed.get(name) == "ACCOUNT_KEY":
            if url.password:
                raise bad_url(url.shown, "the password is given twice", next_step="Give it once")
            url.password = value
        elif name not in dialect.ignored:
            translated.append(f"{dialect.renamed.get(name, name)}{equals}{value}")

    # Clients that verify nothing usually turn off the check of the host too.
    implied = "TLS_VERIFY=authority" if "TLS_VERIFY=false" in translated else ""
    url.options = [option for option in dict.fromkeys(translated) if option not in ("", implied)]


def _choose(url: ServerUrl, name: str, value: str, choices: Mapping[str, str]) -> str:
    if value.lower() not in choices:
        raise bad_url(url.shown, f"the option {name} has an unknown value", next_step=f"Use {', '.join(choices)}")
    return choices[value.lower()]


def _require_tls(url: ServerUrl, port: int | None) -> None:
    given = options_of("&".join(url.options), url.shown)
    if "TLS" not in given:
        url.options.insert(0, "TLS=true")
    elif given["TLS"] != 1:
        raise bad_url(url.shown, f"{url.scheme}:// means TLS, which an option turns off", next_step="Remove the option")

    if port is not None:
        url.hosts = [host if ":" in host.rpartition("]")[2] else f"{host}:{port}" for host in url.hosts]


def _to_access_point(url: ServerUrl, driver: str) -> AccessPoint:
    user = url.user
    options = url.options
    is_encoded = url.password is not None or url.scheme != driver  # In other URLs, `%` has always stood for itself.
    if is_encoded:
        user = unquote(user)
    if is_encoded and re.search(r"[@:/?,\s]", user):  # The standard's form has no escapes.
        options = [*options, f"ACCOUNT_ID={quote(user, safe='')}"]
        user = ""

    account = f"{user}@" if user else ""
    standard = f"oms:{driver}://{account}{','.join(url.hosts)}/{url.path or DEFAULT_REGION}"
    point = _with_query(_parse_rewritten(standard, url.shown), "&".join(options))
    return msgspec.structs.replace(point, account_key=unquote(url.password or "") or None)


def _with_query(point: AccessPoint, query: str) -> AccessPoint:
    if not query:
        return point

    options = options_of(query, point.url)
    account = point.account_id or str(options.get("ACCOUNT_ID", "")) or None
    return msgspec.structs.replace(point, url=f"{point.url}?{query}", query=query, account_id=account)


def _parse_rewritten(standard: str, written: str) -> AccessPoint:
    """Parse the standard's form of a URL, with errors that speak of what the user wrote."""
    try:
        return parse(standard)
    except OMSRuntimeException as failure:
        scheme = written.partition("://")[0]
        step = advice(SCHEMES, scheme) or failure.next_step
        if scheme in _KNOWN_SCHEMES:
            step = step.replace(SERVER_EXAMPLE, f"{scheme}://localhost")
        reason = failure.reason.replace(standard, written, 1)
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, reason, next_step=step) from None


def _expand_local(text: str) -> str:
    """Return the standard's URL for a directory or a store in memory. A mistyped URL is never taken for either."""
    if address := _ADDRESS.fullmatch(text):
        driver = next((name for name, port in DEFAULT_PORTS.items() if str(port) == address[1]), "oms")
        step = f"Write `{'oms:oms' if driver == 'oms' else driver}://{text}`, or `./{text}` for a directory"
        raise bad_url(text, "the address does not say which system it is", next_step=step)
    if text.startswith("oms:"):
        return text

    scheme = _SCHEME.match(text)
    if scheme is None:
        _check_directory(text)
        return f"oms:embedded://{text}"

    driver = scheme[0].lower()
    rest = text[scheme.end() + 1 :]
    if driver == "memory":
        return f"oms:memory:{rest.removeprefix('//')}"
    if not rest.startswith("//"):
        reason = f"no `://` after `{driver}`"
        if step := advice(SCHEMES, text.partition("://")[0]):
            raise bad_url(text, reason, next_step=step)
        raise illegal_url(text, reason, example=f"{driver}://{rest.lstrip('/') or 'localhost'}")

    if driver == "file" and has_slash_before_drive(rest[2:]):
        rest = unquote(rest)  # not elsewhere, where stores exist under the undecoded name
    return f"oms:embedded:{rest}"


def _check_directory(text: str) -> None:
    if _CONNECTION_STRING.match(text):  # As a directory's name, its password would be in every log.
        step = "Write it as a URL, such as `postgresql://user@host/database`, or begin a directory with `./`"
        raise bad_url(text, "it is a connection string with a password", next_step=step)

    lacks_colon = "//" in text and text.partition("//")[0] in _KNOWN_SCHEMES
    if "://" in text or lacks_colon:
        raise illegal_url(text, "it is neither a directory nor a URL", example="kafka://localhost")
