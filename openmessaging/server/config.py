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
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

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


class StoreSection(StoreOptions, frozen=True, forbid_unknown_fields=True):
    """The store that is served.

    Attributes:
        path: The store's directory, which is created if missing. If empty, the user's data directory is used.
    """

    path: str = ""


class ListenSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Listen addresses of the native protocol."""

    tcp: str = "127.0.0.1:7667"
    """The TCP address, as HOST:PORT. Port 0 picks a free port. An empty string disables TCP."""
    unix: str = ""
    """The path of a Unix socket, which only the server's own user may open. An empty string disables it."""


class HttpSection(HttpLimits, frozen=True, forbid_unknown_fields=True):
    """The HTTP server, which serves the API, the standard's binding, the dashboard, health checks and metrics.

    Attributes:
        listen: The address, as HOST:PORT. Port 0 picks a free port. An empty string disables HTTP.
    """

    listen: str = ""


class KafkaSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The Kafka protocol, for Kafka clients in any language."""

    listen: str = ""
    """One or more addresses, as HOST:PORT, separated by commas. Port 0 picks a free port. An empty string disables the
    Kafka protocol."""
    advertise: str = ""
    """The HOST:PORT that clients are told to connect to, such as the name in the certificate or the address outside a
    container. Give one for each listen address, separated by commas. If empty, the listen address is used; for a
    wildcard address, the one that the client connected to."""
    offsets_retention: Annotated[float, msgspec.Meta(ge=0, le=1e10)] = 0.0
    """Seconds after which a Kafka group without members or commits is deleted. 0 keeps groups forever. Kafka itself
    uses 604800."""
    topic_defaults: dict[str, Any] = {}
    """Settings that new topics get unless their creator gives others, such as `{ retention.ms = 604800000 }`."""
    strict: bool = False
    """Whether to refuse the names and settings of topics that Kafka refuses, instead of logging them."""


class CallbackKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A key that signs callbacks."""

    id: str
    """The key's name, made of letters, digits, `-` and `_`. Receivers use it to look up the secret."""
    secret: str
    """A random secret of at least 32 characters."""


class CallbacksSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where the server may post messages, as callbacks of the HTTP binding. Without `hosts`, callbacks are disabled."""

    hosts: tuple[str, ...] = ()
    """The allowed hosts, such as `hooks.example.org`, `*.example.org`, `hooks.example.org:8443`, an IP address, or `*`
    for all. Without a port, only the default port of the URL's scheme is allowed; `:*` allows any."""
    networks: tuple[str, ...] = ()
    """Private networks that callbacks may reach, such as `10.1.0.0/16`."""
    plain_http: bool = False
    """Whether `http:` URLs are allowed as well as `https:`."""
    keys: tuple[CallbackKey, ...] = ()
    """The signing keys. Each post is signed with all of them. To rotate a key, add the new one, update the receivers,
    and then remove the old one."""
    timeout: float = 10.0
    """Seconds that a post may take."""
    concurrency: int = 64
    """The maximum number of concurrent posts, over all callbacks."""
    per_callback: int = 4
    """The maximum number of concurrent posts of one callback."""
    maximum: int = 1000
    """The maximum number of callbacks."""


class ShutdownSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Graceful shutdown after SIGTERM."""

    delay: float = 0.0
    """Seconds to keep serving clients after `/readyz` starts to return 503, so that a load balancer can notice."""
    grace: float = 5.0
    """Seconds for pending sends to be answered, and for consumers to acknowledge the messages they have."""


class MetricsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Limits of `/metrics`."""

    max_series: int = 500
    """The maximum number of queues that get their own metrics. The same limit applies to groups and to window jobs. The
    oldest get their own, and the rest are summed."""


class ClusterSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """This server's place in a cluster. Its entry in the cluster file gives the default listen addresses."""

    file: str = ""
    """The path of the cluster file. If empty, the server runs on its own."""
    node: str = ""
    """This node's name in the cluster file."""
    listen: str = ""
    """The HOST:PORT on which to accept the other nodes. If empty, the node's `peer` address is used."""


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All options of `oms serve`. Each field is a section of the configuration file."""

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
    """Parse a listen address, and check that it is safe to listen on.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the address is invalid, or if other machines can reach it and
    the server lacks users or TLS.
    """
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


def parse_toml[T](text: str, name: str, kind: type[T], manual: str = _MANUAL) -> T:
    """Parse the TOML text of the file `name` into the struct `kind`.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`), which names the line and the option.
    """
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
        text: The content of the TOML file.
        name: The file's name, for error messages.
        environment: The environment variables. Only those that start with OMS_SERVE_ are used.

    Raises:
        OMSRuntimeException: An option is unknown or invalid. The message names the file, line and option.
    """
    config = parse_toml(text, name, Config)

    overrides: dict[str, Any] = {}
    for variable in sorted(environment):
        if variable.startswith(PREFIX):
            section, key = _option(variable)
            value = _read(environment[variable])
            overrides.setdefault(section, {})[key] = value
            # Check each variable on its own, so that an error can name it.
            _converted({section: {key: value}}, Config, lambda _, variable=variable: variable, strict=False)

    if overrides:
        document = tomllib.loads(text)
        merged = {section: {**document.get(section, {}), **values} for section, values in overrides.items()}
        config = _converted({**document, **merged}, Config, lambda path: ".".join(path), strict=False)
    return config


def options() -> Iterator[tuple[str, str]]:
    """Yield the section and key of every option."""
    for section, kind in get_type_hints(Config).items():
        for key in kind.__struct_fields__:
            yield section, key


def _option(variable: str) -> tuple[str, str]:
    """Return the section and key that a variable sets. Raises `Code.BAD_PARAMETER` for an unknown variable."""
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


def _converted[T](document: dict[str, Any], kind: type[T], where: Any, manual: str = _MANUAL, *, strict: bool) -> T:
    """Convert a document to the struct `kind`. In an error, `where(path)` says where the invalid option was set."""
    try:
        return msgspec.convert(document, kind, strict=strict)
    except msgspec.ValidationError as cause:
        reason, _, at = str(cause).partition(" - at `$.")
        path = tuple(re.findall(r"[\w-]+", at.partition("[")[0]))
        if at.startswith(f"{'.'.join(path)}[...]."):  # msgspec does not say which key of a table
            path = (*path, "*", at.rpartition(".")[2].rstrip("`"))

        option = ".".join(path)
        step = _choices(kind, path) or f"See {manual}"
        message = ": ".join(filter(None, (where(path), option, reason)))
        raise bad_argument(message, next_step=step, field=option) from cause


def _choices(kind: Any, path: tuple[str, ...]) -> str:
    """Return a hint listing the choices of an option; empty if it is not an enumeration."""
    for name in path:
        is_struct = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
        kind = get_type_hints(kind).get(name) if is_struct else None

    if get_origin(kind) is not Literal:
        return ""
    values = [repr(value).replace("'", '"') for value in get_args(kind)]
    return f"Write one of {', '.join(values)}"


def _no_such(where: str, option: str, name: str, known: list[str]) -> OMSRuntimeException:
    """Build the error for an unknown option. It suggests the closest known name."""
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.5)
    step = f"Did you mean {near[0]}?" if near else f"Valid options: {', '.join(sorted(known))}"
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
            tables = value if isinstance(value, list) else [value]
            for each in tables:
                yield from _unknown(each, struct, (*path, key))


def _structs(hint: Any) -> Iterator[type[msgspec.Struct]]:
    """Yield the struct types in a type hint, including those in lists and unions."""
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        yield hint
    elif get_origin(hint) in (list, tuple, Union, types.UnionType):
        for argument in get_args(hint):
            yield from _structs(argument)


def _line(text: str, path: tuple[str, ...]) -> str:
    """Return `:LINE` for the line of the file that sets an option, or an empty string if no such line is found."""
    section = ""
    for number, line in enumerate(text.splitlines(), 1):
        header = re.match(r"\s*\[+\s*([\w.\- ]+?)\s*\]+", line)
        if header:
            section = header[1]
            if len(path) == 1 and section.partition(".")[0] == path[0]:
                return f":{number}"
        elif path and _sets_option(line, section, path):
            return f":{number}"
    return ""


def _sets_option(line: str, section: str, path: tuple[str, ...]) -> bool:
    """Return whether a line under the header `section` assigns the option at `path`."""
    names = section.split(".")
    if section and names != list(path[: len(names)]):
        return False
    return re.match(rf'\s*(?:[\w.-]+\.)?"?{re.escape(path[-1])}"?\s*=', line) is not None
