"""Server configuration: a tree of structs, read from a TOML file and the environment.

`OMS_SERVE_SECTION_KEY` variables override the file, and the caller's values override both. An unknown name is an error
that suggests the closest match, because a misspelled option would otherwise be ignored silently.
"""

from __future__ import annotations

import difflib
import re
import tomllib
import types
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec

from openmessaging.broker.store import StoreOptions
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.security import Security, SecurityConfig, TlsConfig
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.server.health import HealthSection
from openmessaging.server.http.settings import HttpLimits
from openmessaging.server.logs import LogSection
from openmessaging.server.tracing import TracingSection

PREFIX = "OMS_SERVE_"
_MANUAL = "docs/reference/configuration.md"
T = TypeVar("T")


class StoreSection(StoreOptions, frozen=True, forbid_unknown_fields=True):
    """The store that is served.

    Attributes:
        path: Directory of the store, created when missing. Empty: the default in the user's data directory.
    """

    path: str = ""


class ListenSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Listen addresses of the native protocol."""

    tcp: str = "127.0.0.1:7667"
    """HOST:PORT. Port 0 takes a free one. Empty: off."""
    unix: str = ""
    """Path of a Unix socket that only the user who runs the server may open. Empty: none."""


class HttpSection(HttpLimits, frozen=True, forbid_unknown_fields=True):
    """HTTP: the API, the standard's binding, the dashboard, health and metrics; and limits of requests.

    Attributes:
        listen: HOST:PORT. Port 0 takes a free one. Empty: off.
    """

    listen: str = ""


class KafkaSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Kafka's protocol, for its clients in any language."""

    listen: str = ""
    """HOST:PORT, or several with commas. Port 0 takes a free one. Empty: off."""
    advertise: str = ""
    """HOST:PORT that clients are told to connect to: the name in the certificate, or the address outside a container.
    One for each listen address, with commas. Empty: the listen address or, if that is a wildcard, the address at which
    the client arrived."""
    offsets_retention: Annotated[float, msgspec.Meta(ge=0, le=1e10)] = 0.0
    """Seconds after which a Kafka group without members and commits is deleted; Kafka's is 604800. 0: never."""
    topic_defaults: dict[str, Any] = {}
    """Settings that new topics get unless their creator gives others, such as `{ retention.ms = 604800000 }`."""
    strict: bool = False
    """Whether to refuse the names and settings of topics that Kafka refuses, instead of logging them."""


class CallbackKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A key that signs callbacks."""

    id: str
    """Its name: letters, digits, `-` and `_`. Receivers find the secret by it."""
    secret: str
    """At least 32 characters that nobody can guess."""


class CallbacksSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where the server may post messages to (callbacks of the HTTP binding). Without hosts, nowhere."""

    hosts: tuple[str, ...] = ()
    """Allowed hosts: `hooks.example.org`, `*.example.org`, `hooks.example.org:8443`, an address, `*` for all. Without a
    port, only the default port of the URL's scheme is allowed; `:*` allows any."""
    networks: tuple[str, ...] = ()
    """Private networks that callbacks may reach, such as `10.1.0.0/16`."""
    plain_http: bool = False
    """Whether `http:` URLs are allowed beside `https:`."""
    keys: tuple[CallbackKey, ...] = ()
    """Each post is signed with all of them. To change keys, add the new one, tell receivers, then remove the old."""
    timeout: float = 10.0
    """Seconds that a post may take."""
    concurrency: int = 64
    """Concurrent posts of all callbacks."""
    per_callback: int = 4
    """Concurrent posts of one callback."""
    maximum: int = 1000
    """Largest number of callbacks."""


class ShutdownSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Graceful shutdown after SIGTERM."""

    delay: float = 0.0
    """Seconds in which `/readyz` already says 503 but clients are still served, for a load balancer to notice."""
    grace: float = 5.0
    """Seconds for pending sends to be answered, and for consumers to acknowledge the messages they have."""


class MetricsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Limits of `/metrics`."""

    max_series: int = 500
    """Largest number each of queues, groups and window jobs with their own metrics, oldest first. Others are summed."""


class ClusterSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """This server's place in a cluster. Its entry in the cluster file gives the default listen addresses."""

    file: str = ""
    """The cluster file. Empty: a single server."""
    node: str = ""
    """This node's name in that file."""
    listen: str = ""
    """HOST:PORT on which to accept the other nodes. Empty: its `peer` address."""


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All options of `oms serve`; a field is a section of the file."""

    store: StoreSection = StoreSection()
    listen: ListenSection = ListenSection()
    http: HttpSection = HttpSection()
    cluster: ClusterSection = ClusterSection()
    security: SecurityConfig = SecurityConfig()
    tls: TlsConfig = TlsConfig()
    limits: Limits = Limits()
    callbacks: CallbacksSection = CallbacksSection()
    shutdown: ShutdownSection = ShutdownSection()
    log: LogSection = LogSection()
    health: HealthSection = HealthSection()
    metrics: MetricsSection = MetricsSection()
    tracing: TracingSection = TracingSection()
    kafka: KafkaSection = KafkaSection()


def address(text: str) -> tuple[str, int]:
    """Parse `HOST:PORT`, `[IPV6]:PORT` or `PORT` (on loopback). Raises ValueError."""
    host, _, port = text.rpartition(":")
    if not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"{text!r} is not an address; write HOST:PORT")
    return host.strip("[]") or "127.0.0.1", int(port)


def listed(text: str) -> list[str]:
    """Split a list of addresses at its commas."""
    return [each.strip() for each in text.split(",")] if text else []


def listen_address(config: Config, security: Security, text: str, option: str) -> tuple[str, int]:
    """Parse a listen address. Raises OMSRuntimeException 1418 if it is invalid, or reachable from other machines
    without users and TLS."""
    try:
        host, port = address(text)
    except ValueError as cause:
        raise bad_argument(f"{option}: {cause}", field=option) from cause
    try:
        security.check_listen(host, config.tls)
    except OMSRuntimeException as cause:
        raise cause.located(option) from None
    return host, port


def join_address(where: tuple[str, int]) -> str:
    """Format a host and port as `address` reads them."""
    host, port = where
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_toml(text: str, name: str, kind: type[T], manual: str = _MANUAL) -> T:
    """Read the text of the file `name` as a struct. Raises OMSRuntimeException 1418 with the line and the option."""
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as cause:
        step = "Fix the file's syntax (https://toml.io)"
        if str(cause).startswith(("Unescaped", "Invalid hex value", "Escaped character")):
            step = "Put text with backslashes in single quotes, as in 'C:\\data', or write a path with `/`"
        raise bad_argument(f"{name}: {cause}", next_step=step) from cause
    for path, known in _unknown(document, kind, ()):
        raise _no_such(f"{name}{_line(text, path)}", ".".join(path), path[-1], known)
    return _converted(document, kind, lambda path: f"{name}{_line(text, path)}", manual, strict=True)


def load(text: str, name: str, environment: Mapping[str, str]) -> Config:
    """Load the configuration from a file's text and the environment.

    Args:
        text: TOML.
        name: the file name, for error messages.
        environment: variables; those starting with OMS_SERVE_ are used.

    Raises OMSRuntimeException 1418, naming the file, line and option.
    """
    config = parse_toml(text, name, Config)
    overrides: dict[str, Any] = {}
    for variable in sorted(environment):
        if variable.startswith(PREFIX):
            section, key = _option(variable)
            value = _read(environment[variable])
            overrides.setdefault(section, {})[key] = value
            _converted({section: {key: value}}, Config, lambda _, variable=variable: variable, strict=False)
    if overrides:
        document = tomllib.loads(text)
        merged = {section: {**document.get(section, {}), **values} for section, values in overrides.items()}
        config = _converted({**document, **merged}, Config, lambda path: ".".join(path), strict=False)
    return config


def options() -> Iterator[tuple[str, str]]:
    """Every section and key."""
    for section, kind in get_type_hints(Config).items():
        for key in kind.__struct_fields__:
            yield section, key


def _option(variable: str) -> tuple[str, str]:
    """Return the section and key that a variable sets. Raises 1418 for an unknown variable."""
    known = {f"{PREFIX}{section}_{key}".upper(): (section, key) for section, key in options()}
    found = known.get(variable)
    if found is None:
        raise _no_such("the environment", variable, variable, list(known))
    return found


def _read(value: str) -> Any:
    """Parse lists and tables as TOML; leave other values as text."""
    if value.startswith(("[", "{")):
        try:
            return tomllib.loads(f"value = {value}")["value"]
        except tomllib.TOMLDecodeError:
            pass
    return value


def _converted(document: dict[str, Any], kind: type[T], where: Any, manual: str = _MANUAL, *, strict: bool) -> T:
    try:
        return msgspec.convert(document, kind, strict=strict)
    except msgspec.ValidationError as cause:
        reason, _, at = str(cause).partition(" - at `$.")
        path = tuple(re.findall(r"[\w-]+", at.partition("[")[0]))
        if at.startswith(f"{'.'.join(path)}[...]."):  # msgspec does not say which key of a table
            path = (*path, "*", at.rpartition(".")[2].rstrip("`"))
        option = ".".join(path)
        step = _choices(kind, path) or f"See {manual}"
        raise bad_argument(
            ": ".join(filter(None, (where(path), option, reason))), next_step=step, field=option
        ) from cause


def _choices(kind: Any, path: tuple[str, ...]) -> str:
    """Return a hint listing the choices of an option; empty if it is not an enumeration."""
    for name in path:
        kind = get_type_hints(kind).get(name) if isinstance(kind, type) and issubclass(kind, msgspec.Struct) else None
    values = [repr(value).replace("'", '"') for value in get_args(kind)] if get_origin(kind) is Literal else []
    return f"Write one of {', '.join(values)}" if values else ""


def _no_such(where: str, option: str, name: str, known: list[str]) -> OMSRuntimeException:
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.5)
    step = f"Did you mean {near[0]}?" if near else f"There are: {', '.join(sorted(known))}"
    return bad_argument(f"{where}: there is no option {option}", next_step=step, field=option)


def _unknown(table: Any, kind: Any, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], list[str]]]:
    """Yield the unknown keys of a table, each with the valid keys."""
    if not isinstance(table, dict):
        return
    hints = get_type_hints(kind)
    for key, value in table.items():
        if key not in hints:
            yield (*path, key), list(hints)
            continue
        if get_origin(hints[key]) is dict and isinstance(value, dict):
            for struct in _structs(get_args(hints[key])[1]):
                for name, each in value.items():
                    yield from _unknown(each, struct, (*path, key, name))
        for struct in _structs(hints[key]):
            for each in value if isinstance(value, list) else (value,):
                yield from _unknown(each, struct, (*path, key))


def _structs(hint: Any) -> Iterator[type[msgspec.Struct]]:
    """Yield the struct types in a type hint, including those in lists and unions."""
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        yield hint
    elif get_origin(hint) in (list, tuple, Union, types.UnionType):
        for argument in get_args(hint):
            yield from _structs(argument)


def _line(text: str, path: tuple[str, ...]) -> str:
    """Find an option's `:LINE` in a file by text search; empty if not found."""
    section = ""
    for number, line in enumerate(text.splitlines(), 1):
        if header := re.match(r"\s*\[+\s*([\w.\- ]+?)\s*\]+", line):
            section = header[1]
            if len(path) == 1 and section.partition(".")[0] == path[0]:
                return f":{number}"
        elif (
            path
            and (not section or section.split(".") == list(path[: len(section.split("."))]))
            and re.match(rf'\s*(?:[\w.-]+\.)?"?{re.escape(path[-1])}"?\s*=', line)
        ):
            return f":{number}"
    return ""
