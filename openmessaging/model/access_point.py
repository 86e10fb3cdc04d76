"""Parsing of access point URLs, which name a messaging system, its address and an account.

    oms:<driver>://[account@]host[:port][,host[:port]…]/<region>[:namespace]      a server
    oms:embedded://PATH                                                           a directory, path as a shell reads it
    oms:memory:[NAME]                                                             this process, for tests

`parse` takes exactly these forms. `resolve` also takes the short ones that people type: `./orders`, `kafka://a,b`,
`oms:redis://host`, and options after a server's URL (`url_options.py`). A driver may parse its own URLs instead:
`openmessaging.runtime.drivers.resolve` asks it first.

The driver ends at the first colon, the account at the first `@`; the region starts after the last slash. Nothing but
options and Windows' `file:///C:/…` is percent-decoded.

Source: specification 1.0.0, "access point"; the splits are those of the Java interface; embedded and memory are this
project's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from os.path import splitdrive
from typing import Any, Protocol

import msgspec

from openmessaging.model.arguments.other_words import SCHEMES, advice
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
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+._-]+(?=:)")
"""At least two characters: `C:` begins a path."""
_ADDRESS = re.compile(r"(?:localhost|\d+(?:\.\d+){3}|\[[\w:]+\]|\w[\w.-]+(?=:\d))(?::(\d+))?(?:[,/].*)?")
_RABBITMQ = re.compile(r"(amqps?|pyamqp|librabbitmq|rabbitmq)://(?:([^:/@]*)(:.*)?@)?([^/?@]*)/?([^?@]*)(?:\?.*)?")
"""A URL as RabbitMQ's clients take it: scheme, user, password, hosts and virtual host."""
_WITH_OPTIONS = re.compile(r"((?!(?:oms:)?(?:embedded|file|memory):)(?:oms:)?[\w+.-]{2,}://[^?]*)\?(.*)", re.IGNORECASE)
"""A server's URL and its options. A directory's name may hold a `?`."""
_PASSWORD = re.compile(r"(?<=://)([^:/@]*):.*@")
_CONNECTION_STRING = re.compile(r"(?:\s*\w+\s*=.*[\s;,])?(?:password|pwd)\s*=", re.IGNORECASE | re.DOTALL)


class PathLike(Protocol):
    """A `pathlib.Path` or the like."""

    def __fspath__(self) -> str: ...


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
    """The password, if the driver's `parse_url` allows one in the URL."""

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
        return {
            "DRIVER_IMPL": f"io.openmessaging.{self.driver}.MessagingAccessPointImpl",
            **{name: _attribute(name, value) for name, value in merged(given or {}, self.options).items()},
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


def resolve(where: str | PathLike) -> AccessPoint:
    """Parse a directory, a short URL (`redis://localhost:6379`) or a URL of the standard, whose region may be missing.

    Raises OMSRuntimeException 10001 with what is wrong and, where it can be guessed, the corrected URL.
    """
    if hasattr(where, "__fspath__"):
        return parse(f"oms:embedded://{where.__fspath__()}")
    if not isinstance(where, str) or not where.strip():
        return parse(where)
    return _parse_without_leaks(_resolve_with_options, where)


def _parse_without_leaks(parser: Callable[[str], AccessPoint], text: str) -> AccessPoint:
    """Call a parser. Its errors quote parts of the text, so they are made from a copy without the password."""
    try:
        return parser(text)
    except OMSRuntimeException:
        hidden = hide_password(text)
        if hidden == text:
            raise

    parser(hidden)
    raise bad_url(hidden, "the hidden part is invalid", next_step="Give a password as the attribute ACCOUNT_KEY")


def _resolve_with_options(where: str) -> AccessPoint:
    server = _WITH_OPTIONS.fullmatch(where)
    if server is None or _PASSWORD.search(where):
        return _resolve(where)
    point = _resolve(server[1])
    query = "&".join(filter(None, (point.query, server[2])))
    options_of(query, server[1])
    return _with_query(point, query)


def _with_query(point: AccessPoint, query: str) -> AccessPoint:
    url = point.url.partition("?")[0]
    return msgspec.structs.replace(point, url=f"{url}?{query}" if query else url, query=query)


def _resolve(where: str) -> AccessPoint:
    full = where
    try:
        bare, query = _native_path(where)
        full = _expand(bare)
        return _with_query(parse(full), query) if query else parse(full)
    except OMSRuntimeException as failure:
        scheme = where.partition("://")[0]
        step = _for_rabbitmq(where) or advice(SCHEMES, scheme) or _for_list(where, scheme) or failure.next_step
        if scheme in (*DEFAULT_PORTS, "http"):
            step = step.replace(SERVER_EXAMPLE, f"{scheme}://localhost")
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, failure.reason.replace(full, where, 1), next_step=step) from None


def _for_list(url: str, scheme: str) -> str:
    """The advice for a list of URLs, as the clients of NATS take it; empty for anything else."""
    is_list = f",{scheme}://" in url and not _PASSWORD.search(url.partition(",")[0])
    return f"Name the scheme and the account once, then the hosts: `{scheme}://a,b`" if is_list else ""


def _for_rabbitmq(url: str) -> str:
    """The call for a URL that was written for a client of RabbitMQ, such as Celery; empty for any other."""
    found = _RABBITMQ.fullmatch(url)
    if found is None or not (found[3] or found[5] == "/"):
        return ""
    scheme, user, password, hosts, vhost = found.groups("")
    vhost = re.sub("%2[fF]", "/", vhost)
    attributes = {
        "'ACCOUNT_KEY': password": password,
        f"'vhost': {vhost!r}": vhost.strip("/"),
        "'TLS': True": scheme == "amqps",
    }
    given = ", ".join(text for text, needed in attributes.items() if needed)
    call = f"connect('rabbitmq://{user and f'{user}@'}{hosts or 'localhost'}'{given and f', {{{given}}}'})"
    step = f"For RabbitMQ, write {call}{password and '; the command line reads OMS_ACCOUNT_KEY'}"
    return f"{step}. `amqp://` is AMQP 1.0 here, for ActiveMQ Artemis" if scheme.startswith("amqp") else step


def _native_path(url: str) -> tuple[str, str]:
    """A short URL without its path, and the option that the path means to the system's own clients, if it does."""
    scheme, _, rest = url.partition("://")
    hosts, _, path = rest.partition("/")
    path = path.rstrip("/")
    if not _PASSWORD.search(url):
        if scheme.lower() == "redis" and path.isdecimal() and path != "0":
            return f"{scheme}://{hosts}", f"database={int(path)}"
        if scheme.lower() == "rabbitmq" and path.partition(":")[0] not in ("", DEFAULT_REGION):
            return f"{scheme}://{hosts}", f"vhost={path.replace('&', '%26')}"
    return url, ""


def _expand(text: str) -> str:
    """The standard's URL for a short form. What looks like a mistyped URL is refused, never taken for a directory."""
    if address := _ADDRESS.fullmatch(text):
        driver = next((name for name, port in DEFAULT_PORTS.items() if str(port) == address[1]), "oms")
        step = f"Write `{'oms:oms' if driver == 'oms' else driver}://{text}`, or `./{text}` for a directory"
        raise bad_url(text, "the address does not say which system it is", next_step=step)
    if text.startswith("oms:") and not text.startswith("oms://"):
        hosts = text.partition("://")[2]
        if not hosts or "/" in hosts or text.startswith(("oms:embedded:", "oms:memory:")):
            return text
        _refuse_password(text)
        return f"{text}/{DEFAULT_REGION}"
    scheme, shown = _SCHEME.match(text), hide_password(text)
    if scheme is None:
        if _CONNECTION_STRING.match(text):  # As a directory's name, its password would be in every log.
            step = "Write it as a URL, such as `postgresql://user@host/database`, or begin a directory with `./`"
            raise bad_url(shown, "it is a connection string with a password", next_step=step)
        if "://" in text or (text.partition("//")[0] in (*DEFAULT_PORTS, "http") and "//" in text):
            raise _illegal(shown, "it is neither a directory nor a URL", example="kafka://localhost")
        return f"oms:embedded://{text}"
    driver, rest = scheme[0].lower(), text[scheme.end() + 1 :]
    if driver == "memory":
        return f"oms:memory:{rest.removeprefix('//')}"
    if not rest.startswith("//"):
        example = f"{driver}://{shown[scheme.end() + 1 :].lstrip('/') or 'localhost'}"
        raise _illegal(shown, f"no `://` after `{driver}`", example=example)
    if driver == "file" and _has_slash_before_drive(rest[2:]):
        from urllib.parse import unquote

        rest = unquote(rest)  # not elsewhere, where stores exist under the undecoded name
    if driver in ("embedded", "file"):
        return f"oms:embedded:{rest}"
    _refuse_password(text)
    hosts, _, path = rest[2:].partition("/")
    if not hosts:
        raise bad_url(text, "a host is missing", next_step=f"A right one is `{driver}://localhost`")
    if driver == "oms" and path:
        return text  # a URL of the standard whose driver was forgotten
    return f"oms:{driver}://{hosts}/{path or DEFAULT_REGION}"


def _refuse_password(url: str) -> None:
    """URLs appear in logs, errors and documents, so they hold no secret."""
    if _PASSWORD.search(url):
        without = _PASSWORD.sub(lambda found: found[1] and f"{found[1]}@", url)
        step = f"Write connect({without!r}, {{'ACCOUNT_KEY': password}}); the command line reads OMS_ACCOUNT_KEY"
        raise bad_url(without, "the URL holds a password", next_step=step)


def parse(url: str) -> AccessPoint:
    """Parse a URL in the form of the standard.

    Raises OMSRuntimeException 10001 saying what is wrong, with a right example.
    """
    if not isinstance(url, str):  # Its repr may show a password.
        step = "Give a string; for a settings object, that is str(url) or url.get_secret_value()"
        raise _illegal(type(url).__name__, "it is not a text", step=step)
    return _parse_without_leaks(_parse_standard, url)


def _parse_standard(url: str) -> AccessPoint:
    if any(mark < " " or mark == "\x7f" for mark in url):
        if url.startswith("oms:embedded://"):
            step = "Write the path with `/`: in strings of Python and TOML, a backslash begins an escape such as `\\t`"
            raise _illegal(repr(url), "the path holds control characters", step=step, example=EMBEDDED_EXAMPLE)
        raise _illegal(repr(url), "it holds control characters")
    if not url.startswith("oms:"):
        raise _illegal(
            url,
            "it does not begin with `oms:`" + ("" if url.strip() else ", because it is empty"),
            example=EMBEDDED_EXAMPLE,
        )
    driver, colon, rest = url[4:].partition(":")
    if not _is_driver(driver) or not colon:
        raise _illegal(url, "no driver after `oms:`")
    if driver == "memory":
        if "/" in rest:
            raise _illegal(url, "a memory store has no path", example=MEMORY_EXAMPLE)
        return AccessPoint(url, driver, path=rest)
    if not rest.startswith("//"):
        example = EMBEDDED_EXAMPLE if driver == "embedded" else SERVER_EXAMPLE
        raise _illegal(url, f"no `://` after `{driver}`", example=example)
    if driver == "embedded":
        return AccessPoint(url, driver, path=_directory(url, rest[2:]))
    return _parse_server(url, driver, rest[2:])


def check_version(implementation: str, specification: str) -> None:
    """Check that a driver fits the standard: versions are X.Y.Z[-pre], major and minor must be equal.

    Raises OMSRuntimeException 10002 for a version that is invalid, 10003 for one that does not fit.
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
        raise _illegal(url, "no region after the host")
    region, colon, namespace = last.partition(":")
    if not region:
        raise _illegal(url, "no region after the last slash")
    if not _is_plain(region):
        raise _illegal(url, f"{region!r} is no region", step="Options go into the attributes")
    account, at, hosts = authority.partition("@")
    if not at:
        account, hosts = "", authority
    elif not account.strip() or not account.isprintable():
        raise _illegal(url, "the account before `@` is empty or not printable")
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
        raise _illegal(url, cause.reason) from cause


def _host(url: str, text: str) -> tuple[str, int | None]:
    if text.startswith("["):
        host, bracket, tail = text[1:].partition("]")
        colon, port = tail[:1], tail[1:]
        valid = bool(bracket) and colon in ("", ":") and _is_ipv6(host)
    else:
        host, colon, port = text.partition(":")
        valid = bool(host) and all(mark.isalnum() or mark in _HOST_MARKS for mark in host)
    if not valid:
        raise _illegal(url, f"{text!r} is no host" if text else "a host is missing")
    if not colon:
        return host, None
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) <= _MAX_PORT):
        raise _illegal(url, f"{port!r} is no port (1 to {_MAX_PORT})")
    return host, int(port)


def _is_ipv6(text: str) -> bool:
    from ipaddress import AddressValueError, IPv6Address

    try:
        IPv6Address(text)
    except AddressValueError:
        return False
    return True


def _has_slash_before_drive(path: str) -> bool:
    """Whether a path is Windows' `C:/x` as URLs write it. On other systems `/C:` is an ordinary directory."""
    return bool(re.match(r"/[A-Za-z]:[/\\]", path)) and bool(splitdrive(path[1:])[0])


def _directory(url: str, text: str) -> str:
    if not text.strip():
        raise _illegal(url, "no directory after `://`", example=EMBEDDED_EXAMPLE)
    if _has_slash_before_drive(text):
        return text[1:]
    if not text.startswith("~"):
        return text
    from pathlib import Path

    try:
        return str(Path(text).expanduser())
    except RuntimeError as cause:
        raise _illegal(url, f"no home directory for {text!r}", example=EMBEDDED_EXAMPLE) from cause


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
            next_step="It is written X.Y.Z, as 1.0.0",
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


def _illegal(url: str, what: str, *, step: str = "", example: str = SERVER_EXAMPLE) -> OMSRuntimeException:
    right = f"A right one is `{_corrected(url) or example}`"
    return bad_url(url, what, next_step=f"{step}. {right}" if step else right)


def operation_timeout(attributes: Mapping[str, Any]) -> float:
    """The attribute OPERATION_TIMEOUT (ms) in seconds. Raises OMSRuntimeException 1418 unless it is positive."""
    timeout_ms = attributes.get("OPERATION_TIMEOUT", DEFAULT_TIMEOUT_MS)
    try:
        seconds = float(timeout_ms) / 1000
    except (TypeError, ValueError):
        seconds = 0.0
    if not seconds > 0:
        step = "Give a number of milliseconds over 0"
        raise bad_argument(f"OPERATION_TIMEOUT: {timeout_ms!r}", next_step=step, field="OPERATION_TIMEOUT")
    return min(seconds, FOREVER)
