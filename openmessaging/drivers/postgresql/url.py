"""PostgreSQL's connection URLs, as libpq reads them and as hosting providers and other clients write them.

    postgresql://[user[:password]@][host[:port][,…]][/database[:namespace]][?name=value&…]

No error quotes the URL: in a malformed one, any part may belong to the password.
"""

from __future__ import annotations

import os
import re
from urllib.parse import unquote

from openmessaging.model.access_point import AccessPoint
from openmessaging.model.destination import check_namespace
from openmessaging.model.errors import Code, OMSRuntimeException, error

PORT = 5432
VARIABLES = {
    "application_name": "PGAPPNAME",
    "channel_binding": "PGCHANNELBINDING",
    "connect_timeout": "PGCONNECT_TIMEOUT",
    "gssencmode": "PGGSSENCMODE",
    "options": "PGOPTIONS",
    "passfile": "PGPASSFILE",
    "require_auth": "PGREQUIREAUTH",
    "ssl_max_protocol_version": "PGSSLMAXPROTOCOLVERSION",
    "ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION",
    "sslcert": "PGSSLCERT",
    "sslcrl": "PGSSLCRL",
    "sslkey": "PGSSLKEY",
    "sslmode": "PGSSLMODE",
    "sslrootcert": "PGSSLROOTCERT",
    **dict.fromkeys(("hostaddr", "max_connections", "ssl", "sslaccept", "sslpassword"), ""),
}
"""The options of a connection, each with the environment variable that gives its default."""
_PLACE = ("host", "port", "user", "password", "dbname")
_ALIASES = {"database": "dbname", "unix_sock": "host"}
_OURS = re.compile("schema|emulate|partitions|auto_create|durability|[A-Z_]+")
_IGNORED = re.compile(
    r"pgbouncer|supa|workaround|connection_limit|pool(_\w+)?|max_(idle_)?connection_lifetime|conn_max_age|max_overflow"
    r"|(prepared_)?statement_cache_size|prepare_threshold|socket_timeout|keepalives\w*|tcp_user_timeout|uselibpqcompat"
    r"|(client_)?encoding|target_session_attrs|load_balance_hosts|sslnegotiation|sslsni|fallback_application_name"
    r"|sslcompression"
)
"""Options that tune other clients. This one detects a pooler by itself, and always needs the primary."""
_URL = re.compile(r"(?:oms:)?\w+(\+\w+)?://(?:([^/?]*)@)?([^/?@]*)(/[^/?@]*)?/?(?:\?(.*))?")
_HOST = re.compile(r"(?:\[([\w:.%]+)\]|([\w.~%-]*))(?::(\d*))?")
_SOCKET = re.compile(r"(/.*?)(?:/\.s\.PGSQL\.(\d+))?")
_FORM = "Write postgresql://user:password@host:5432/database, with @ / ? % in a part as %40 %2F %3F %25"


def parse_url(url: str) -> AccessPoint:
    """Parse a URL. The PG* variables fill in what it leaves out. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
    found = _URL.fullmatch(url.strip())
    if found is None or not found[0].isprintable():
        raise _invalid("is malformed")
    dialect, login, hosts, path, query = found.groups("")
    user, _, password = login.partition(":")
    database, _, namespace = path[1:].partition(":")
    place, shown, options = _options(query.replace("+", "%20") if dialect else query)  # SQLAlchemy's spaces
    try:
        start_in = check_namespace(namespace) if namespace else None
    except OMSRuntimeException:
        raise _invalid("has an invalid namespace", "Write a colon in the database's name as %3A") from None
    return AccessPoint(
        f"postgresql://{user and f'{user}@'}{hosts}{path}{shown and f'?{shown}'}",
        "postgresql",
        hosts=_addresses(hosts, place),
        region=place.get("dbname") or unquote(database) or os.environ.get("PGDATABASE"),
        account_id=place.get("user") or unquote(user) or None,
        namespace=start_in,
        query=options,
        account_key=place.get("password") or unquote(password) or None,
    )


def _options(query: str) -> tuple[dict[str, str], str, str]:
    """Split a query into the values of `_PLACE`, the query that may be shown, and the one that sets attributes."""
    place: dict[str, str] = {}
    shown, options = [], {}
    for part in filter(None, query.split("&")):
        name, equals, value = map(unquote, part.partition("="))
        name = _ALIASES.get(name, name)
        if name in _PLACE:
            place[name] = f"{place[name]},{value}" if name == "host" and name in place else value
        elif not equals or ("@" in part and name not in VARIABLES and not name.startswith("TLS_")):
            raise _invalid("has a malformed option")
        elif name in ("sslpassword", "ACCOUNT_KEY"):
            raise _invalid(f"holds {name}", "Give it in the attributes of `connect`, or in OMS_ATTRIBUTES")
        elif name in VARIABLES or _OURS.fullmatch(name):
            options[name] = part
        elif not _IGNORED.fullmatch(name):  # before connecting, since it may be a mistyped sslmode or schema
            what = "an unknown option" if "@" in query or "password" in place else f"the unknown option {name}"
            raise _invalid(f"has {what}", f"The options are schema, emulate, partitions, {', '.join(VARIABLES)}")
        if name == "hostaddr":
            place[name] = value
        if name != "password":
            shown.append(part)
    return place, "&".join(shown), "&".join(options.values())


def _addresses(written: str, place: dict[str, str]) -> tuple[tuple[str, int], ...]:
    """Each host, or directory of a socket, with its port."""
    own = list(map(_address, written.split(",")))
    other = place.get("host") or ("" if own[0][0] else os.environ.get("PGHOST") or place.get("hostaddr"))
    hosts = list(map(_address, other.split(","))) if other else own
    if not hosts[0][0] and (os.environ.get("PGSERVICE") or os.environ.get("PGHOSTADDR")):
        raise _invalid("has no host", "Put the host in the URL: PGSERVICE and PGHOSTADDR are not read")
    ports = (place.get("port") or (other and own[0][1]) or os.environ.get("PGPORT") or str(PORT)).split(",")
    if len(ports) not in (1, len(hosts)):
        raise _invalid("must have one port, or one port for each host")
    addresses = []
    for (host, own_port), listed in zip(hosts, ports * len(hosts), strict=False):
        port = listed if place.get("port") else own_port or listed
        if not (port.isdecimal() and len(port) <= 5 and 0 < int(port) < 1 << 16):
            raise _invalid("has an invalid port")
        addresses.append((host or _local_host(port), int(port)))
    return tuple(addresses)


def _address(text: str) -> tuple[str, str]:
    if socket := _SOCKET.fullmatch(text):
        return socket[1], socket[2] or ""
    found = _HOST.fullmatch(f"[{text}]" if re.fullmatch("[0-9a-f]*(:[0-9a-f]*){2,}", text) else text)
    if found is None:
        raise _invalid("has an invalid host or port")
    return unquote(found[1] or found[2]), found[3] or ""


def _local_host(port: str) -> str:
    directories = ("/var/run/postgresql", "/tmp")  # noqa: S108 - where builds of libpq look
    return next((each for each in directories if os.path.exists(f"{each}/.s.PGSQL.{port}")), "localhost")


def _invalid(what: str, step: str = _FORM) -> OMSRuntimeException:
    return error(Code.ACCESS_POINT_URL_ILLEGAL, f"the PostgreSQL URL {what}", next_step=step)
