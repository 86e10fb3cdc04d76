"""Parsing of access point URLs, which name a messaging system, its address and an account.

    oms:<driver>://[account@]host[:port][,host[:port]…]/<region>[:namespace]      a server
    oms:embedded://PATH                                                           a directory, path as a shell reads it
    oms:memory:[NAME]                                                             this process, for tests

`parse` takes exactly these forms. `resolve` also takes the short ones of `short_urls.py`. Neither knows the rules of a
single system: `openmessaging.runtime.drivers.resolve` adds those.

The driver ends at the first colon, the account at the first `@`; the region starts after the last slash. Nothing is
percent-decoded.

Source: specification 1.0.0, "access point"; the splits are those of the Java interface; embedded and memory are this
project's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from enum import StrEnum
from os.path import splitdrive
from typing import Any, Protocol, TypeAlias, cast

import msgspec

from openmessaging.model.arguments.url_options import merged, options_of
from openmessaging.model.destination import check_namespace
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, bad_url, error
from openmessaging.model.passwords import hide_password as hide_password
from openmessaging.model.passwords import revealed
from openmessaging.model.timing import FOREVER

DEFAULT_PORT = 80
DEFAULT_PORTS = {
    "oms": 7667,
    "kafka": 9092,
    "rocketmq": 8081,
    "pulsar": 6650,
    "rabbitmq": 5672,
    "amqp": 5672,
    "nats": 4222,
    "redis": 6379,
    "mqtt": 1883,
    "https": 443,
}
"""Ports by driver where a URL gives none; any other driver has `DEFAULT_PORT`."""

DEFAULT_TIMEOUT_MS = 30_000
"""The attribute OPERATION_TIMEOUT when it is not given."""

DEFAULT_REGION = "local"
"""The region of a URL that names none."""

SERVER_EXAMPLE = "oms:rocketmq://alice@rocketmq.apache.org/us-east"
EMBEDDED_EXAMPLE = "oms:embedded://./orders"
MEMORY_EXAMPLE = "oms:memory:orders"

_NAME_MARKS = frozenset("+-._")
_HOST_MARKS = frozenset("-._~%")
_MAX_PORT = 65535


class PathLike(Protocol):
    """A `pathlib.Path` or the like."""

    def __fspath__(self) -> str: ...


class _Secret(Protocol):
    def get_secret_value(self) -> object: ...


class _PydanticUrl(Protocol):
    def unicode_string(self) -> str: ...


class _SqlAlchemyUrl(Protocol):
    def render_as_string(self, hide_password: bool = ...) -> str: ...


class _YarlUrl(Protocol):
    def human_repr(self) -> str: ...


UrlLike: TypeAlias = str | PathLike | _Secret | _PydanticUrl | _SqlAlchemyUrl | _YarlUrl
"""A directory or URL: a string, a path, a `SecretStr`, or a URL object of pydantic, SQLAlchemy or yarl."""


class AccessPoint(msgspec.Struct, frozen=True):
    """A parsed access point URL."""

    url: str
    """The URL as given, without a password."""
    driver: str
    """The messaging system: `embedded`, `memory`, `kafka`…"""
    hosts: tuple[tuple[str, int | None], ...] = ()
    """Hosts with their ports (None: not given), IPv6 addresses without brackets; empty for embedded and memory."""
    region: str | None = None
    account_id: str | None = None
    namespace: str | None = None
    """The namespace to start in, None when the URL names none."""
    path: str | None = None
    """Directory of an embedded store (`~` expanded), or name of a memory store (perhaps empty)."""
    query: str = ""
    """Its options as written, without the `?`."""
    account_key: str | None = None
    """The password or token that stood in the URL."""

    def __repr__(self) -> str:
        shown = (f"{name}={getattr(self, name)!r}" for name in self.__struct_fields__ if name != "account_key")
        return f"AccessPoint({', '.join(shown)})"

    @property
    def options(self) -> dict[str, Any]:
        """The attributes that the URL sets by its options."""
        return options_of(self.query, self.url.partition("?")[0])

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Hosts and ports to connect to, the driver's default port filled in."""
        default = DEFAULT_PORTS.get(self.driver, DEFAULT_PORT)
        return [(host, default if port is None else port) for host, port in self.hosts]

    def attributes(self, given: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """The caller's attributes, overwritten by those the URL sets: ACCESS_POINTS, REGION, ACCOUNT_ID, options.

        What the URL does not say stays the caller's or absent. DRIVER_IMPL is the caller's if given. ACCOUNT_KEY is
        `account_key`, or else the caller's. A timedelta becomes a number in its attribute's unit, and a wrapped
        secret, such as a `SecretStr`, its content.
        """
        hosts = ",".join(_written(host, port) for host, port in self.hosts)
        said = {"ACCESS_POINTS": hosts or self.path, "REGION": self.region, "ACCOUNT_ID": self.account_id}
        said["ACCOUNT_KEY"] = self.account_key

        options = self.options
        if options.get("TLS") and hasattr((given or {}).get("TLS"), "wrap_socket"):
            del options["TLS"]  # The URL asks for TLS, and the caller's SSLContext says how.
        return {
            "DRIVER_IMPL": f"io.openmessaging.{self.driver}.MessagingAccessPointImpl",
            **{name: _attribute(name, value) for name, value in merged(given or {}, options).items()},
            **{name: value for name, value in said.items() if value},
        }


def _attribute(name: str, value: object) -> object:
    if name == "ACCOUNT_KEY":  # It stays wrapped until a connection needs it.
        return value

    value = revealed(value)
    if type(value) is dict:
        return {key: revealed(each) for key, each in value.items()}
    if isinstance(value, timedelta):
        in_ms = name == "OPERATION_TIMEOUT" or name.endswith(("_ms", ".ms"))
        return round(value / timedelta(milliseconds=1)) if in_ms else value.total_seconds()
    return value


def url_text(where: UrlLike) -> str:
    """Return a directory or URL as a string, with its password. Other types are left for `parse` to refuse."""
    value = revealed(where)
    if hasattr(value, "__fspath__"):
        return f"oms:embedded://{value.__fspath__()}"
    if hasattr(value, "render_as_string"):  # Its `str` has stars for the password.
        return str(value.render_as_string(hide_password=False))
    if hasattr(value, "unicode_string") or hasattr(value, "human_repr"):
        return str(value)
    return cast(str, value)


def resolve(where: UrlLike) -> AccessPoint:
    """Parse a directory, a short URL (`redis://localhost:6379`) or a URL of the standard, whose region may be missing.

    Raises `Code.ACCESS_POINT_URL_ILLEGAL` with what is wrong and, where it can be guessed, the corrected URL.
    """
    text = url_text(where)
    if not isinstance(text, str) or not text.strip() or text.startswith(("oms:embedded:", "oms:memory:")):
        return parse(text)
    if text.startswith(("/", ".")) and "://" not in text:
        return parse(f"oms:embedded://{text}")

    from openmessaging.model.short_urls import resolve_text  # It builds on this module.

    return resolve_text(text)


def parse_without_leaks(parser: Callable[[str], AccessPoint], text: str) -> AccessPoint:
    """Call a parser. Its errors quote parts of the text, so they are made from a copy without the password."""
    try:
        return parser(text)
    except OMSRuntimeException:
        hidden = hide_password(text)
        if hidden == text:
            raise

    parser(hidden)
    step = "In a password, write @ / ? % as %40 %2F %3F %25. The URLs of a list may differ only in their hosts"
    raise bad_url(hidden, "the hidden part is invalid", next_step=step)


def parse(url: str) -> AccessPoint:
    """Parse a URL in the form of the standard.

    Raises `Code.ACCESS_POINT_URL_ILLEGAL` saying what is wrong, with a right example.
    """
    if not isinstance(url, str):  # Its repr may show a password.
        step = "Give a string, a path, or a URL object of pydantic, SQLAlchemy or yarl"
        raise illegal_url(type(url).__name__, "it is not a string", step=step)
    return parse_without_leaks(_parse_standard, url)


def _parse_standard(url: str) -> AccessPoint:
    if any(mark < " " or mark == "\x7f" for mark in url):
        if url.startswith("oms:embedded://"):
            step = "Write the path with `/`: in strings of Python and TOML, a backslash begins an escape such as `\\t`"
            raise illegal_url(repr(url), "the path contains control characters", step=step, example=EMBEDDED_EXAMPLE)
        raise illegal_url(repr(url), "it contains control characters")
    if not url.startswith("oms:"):
        raise illegal_url(
            url,
            "it does not begin with `oms:`" + ("" if url.strip() else ", because it is empty"),
            example=EMBEDDED_EXAMPLE,
        )
    driver, colon, rest = url[4:].partition(":")
    if not _is_driver(driver) or not colon:
        raise illegal_url(url, "no driver after `oms:`")
    if driver == "memory":
        if "/" in rest:
            raise illegal_url(url, "a memory store has no path", example=MEMORY_EXAMPLE)
        return AccessPoint(url, driver, path=rest)
    if not rest.startswith("//"):
        example = EMBEDDED_EXAMPLE if driver == "embedded" else SERVER_EXAMPLE
        raise illegal_url(url, f"no `://` after `{driver}`", example=example)
    if driver == "embedded":
        return AccessPoint(url, driver, path=_directory(url, rest[2:]))
    return _parse_server(url, driver, rest[2:])


def check_version(implementation: str, specification: str) -> None:
    """Check that a driver fits the standard: versions are X.Y.Z[-pre], major and minor must be equal.

    Raises `Code.IMPLEMENTATION_VERSION_ILLEGAL` for a version that is invalid,
    `Code.IMPLEMENTATION_VERSION_NOT_COMPATIBLE` for one that does not fit.
    """
    ours, theirs = _version(specification), _version(implementation)
    if ours != theirs:
        raise error(
            Code.IMPLEMENTATION_VERSION_NOT_COMPATIBLE,
            f"implementation version [{implementation}] not compatible with specification version [{specification}]",
            next_step=f"Install a driver of version {ours[0]}.{ours[1]}",
        )


def is_loopback(host: str) -> bool:
    """Whether a host is a loopback address."""
    import ipaddress

    if host == "localhost":
        return True
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def _parse_server(url: str, driver: str, rest: str) -> AccessPoint:
    authority, slash, last = rest.rpartition("/")
    if not slash:
        raise illegal_url(url, "no region after the host")
    region, colon, namespace = last.partition(":")
    if not region:
        raise illegal_url(url, "no region after the last slash")
    if not _is_plain(region):
        raise illegal_url(url, f"{region!r} is no region", step="Options go into the attributes")
    account, at, hosts = authority.partition("@")
    if not at:
        account, hosts = "", authority
    elif not account.strip() or not account.isprintable():
        raise illegal_url(url, "the account before `@` is empty or not printable")
    return AccessPoint(
        url,
        driver,
        hosts=tuple(_host(url, text.strip()) for text in hosts.split(",")),
        region=region,
        account_id=account or None,
        namespace=_namespace(url, namespace) if colon else None,
    )


def _namespace(url: str, text: str) -> str:
    try:
        return check_namespace(text)
    except OMSRuntimeException as cause:
        raise illegal_url(url, cause.reason) from cause


def _host(url: str, text: str) -> tuple[str, int | None]:
    if text.startswith("["):
        host, bracket, tail = text[1:].partition("]")
        colon, port = tail[:1], tail[1:]
        valid = bool(bracket) and colon in ("", ":") and _is_ipv6(host)
    else:
        host, colon, port = text.partition(":")
        valid = bool(host) and all(mark.isalnum() or mark in _HOST_MARKS for mark in host)
    if not valid:
        raise illegal_url(url, f"{text!r} is no host" if text else "a host is missing")
    if not colon:
        return host, None
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) <= _MAX_PORT):
        raise illegal_url(url, f"{port!r} is no port (1 to {_MAX_PORT})")
    return host, int(port)


def _is_ipv6(text: str) -> bool:
    from ipaddress import AddressValueError, IPv6Address

    try:
        IPv6Address(text)
    except AddressValueError:
        return False
    return True


def has_slash_before_drive(path: str) -> bool:
    """Whether a path is Windows' `C:/x` as URLs write it. On other systems `/C:` is an ordinary directory."""
    return bool(re.match(r"/[A-Za-z]:[/\\]", path)) and bool(splitdrive(path[1:])[0])


def _directory(url: str, text: str) -> str:
    if not text.strip():
        raise illegal_url(url, "no directory after `://`", example=EMBEDDED_EXAMPLE)
    if has_slash_before_drive(text):
        return text[1:]
    if not text.startswith("~"):
        return text
    from pathlib import Path

    try:
        return str(Path(text).expanduser())
    except RuntimeError as cause:
        raise illegal_url(url, f"no home directory for {text!r}", example=EMBEDDED_EXAMPLE) from cause


def _written(host: str, port: int | None) -> str:
    text = f"[{host}]" if ":" in host else host
    return text if port is None else f"{text}:{port}"


def _is_driver(text: str) -> bool:
    return text.isascii() and text[:1].isalpha() and all(mark.isalnum() or mark in _NAME_MARKS for mark in text)


def _is_plain(text: str) -> bool:
    return text.isprintable() and not any(mark in text for mark in " ?#\\@,")


def _version(text: str) -> tuple[int, int]:
    numbers, dash, pre = text.partition("-")
    parts = numbers.split(".")
    if len(parts) != 3 or not all(part.isascii() and part.isdigit() for part in parts) or (dash and not pre):
        raise error(
            Code.IMPLEMENTATION_VERSION_ILLEGAL,
            f"implementation version [{text}] illegal",
            next_step="Write it as X.Y.Z, such as 1.0.0",
        )
    return int(parts[0]), int(parts[1])


def _corrected(url: str) -> str | None:
    """The URL that was probably meant: without spaces, options and a bad port; with `oms:`, `://` and a region."""
    if not url.isprintable():
        return None
    text = re.sub(r"[?#].*|\s", "", url)
    found = re.fullmatch(r"(?:oms:(?!/))?+([A-Za-z][\w+.-]+)(?::/*|//)([^/]+)/?([^/]*)/*", text)
    if found is None:
        is_path = ":" not in url and any(mark in url for mark in "/\\~.")
        return f"oms:embedded://{url.strip()}" if is_path else None
    driver, hosts, region = found.groups()
    if driver not in (*DEFAULT_PORTS, "http"):
        return None
    account, at, hosts = hosts.rpartition("@")
    hosts = re.sub(r":(?![1-9]\d{0,4}\b)\w*(?=,|$)", "", hosts.replace(";", ",").strip(","))
    meant = f"oms:{driver}://{account and account + at}{hosts}/{region or DEFAULT_REGION}"
    try:
        return None if meant == url else parse(meant).url
    except OMSRuntimeException:
        return None


def illegal_url(url: str, what: str, *, step: str = "", example: str = SERVER_EXAMPLE) -> OMSRuntimeException:
    """Build the error for an invalid URL, with the URL that was probably meant or else an example."""
    right = f"A valid URL is `{_corrected(url) or example}`"
    return bad_url(url, what, next_step=f"{step}. {right}" if step else right)


class UpgradeTime(StrEnum):
    """When a driver creates or upgrades what it keeps in its system, such as PostgreSQL's schema."""

    CONNECTING = "connecting"
    """The driver upgrades as soon as it connects."""
    FIRST_WRITE = "first-write"
    """The driver upgrades before its first write, so that a read-only command changes nothing."""


UPGRADE_AT = "_upgrade_at"
"""The name of the internal attribute that holds an `UpgradeTime`. The default is `CONNECTING`."""


def operation_timeout(attributes: Mapping[str, Any]) -> float:
    """The attribute OPERATION_TIMEOUT (ms) in seconds. Raises `Code.BAD_PARAMETER` unless it is positive."""
    timeout_ms = attributes.get("OPERATION_TIMEOUT", DEFAULT_TIMEOUT_MS)
    try:
        seconds = float(timeout_ms) / 1000
    except TypeError, ValueError:
        seconds = 0.0
    if not seconds > 0:
        step = "Give a positive number of milliseconds"
        raise bad_argument(f"OPERATION_TIMEOUT: {timeout_ms!r}", next_step=step, field="OPERATION_TIMEOUT")
    return min(seconds, FOREVER)
