"""Opening a connection to the primary among a URL's hosts."""

from __future__ import annotations

import asyncio
import ipaddress
import os
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import asyncpg

from openmessaging.drivers.postgresql.failures import FAILURES
from openmessaging.drivers.postgresql.liveness import PING_TIMEOUT, Address, is_silent, keep_alive, transport_info
from openmessaging.drivers.postgresql.tls import Tls, tls_for
from openmessaging.drivers.postgresql.url import VARIABLES
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.transport.credentials import async_key_of, warn_of_cleartext

MAX_CONNECTIONS = 4
"""The default of the option `max_connections`."""
_PASSFILE = "~/AppData/Roaming/postgresql/pgpass.conf" if os.name == "nt" else "~/.pgpass"


class Dialer:
    """The hosts and credentials of an access point. Raises `Code.BAD_PARAMETER` for invalid options."""

    def __init__(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> None:
        options = {name: "" if (value := attributes.get(name)) is None else str(value) for name in VARIABLES}
        options["sslmode"] = options["sslmode"] or options["ssl"]
        options = {name: value or os.environ.get(VARIABLES[name], "") for name, value in options.items()}
        passfile = options["passfile"] or os.path.expanduser(_PASSFILE)
        has_password = bool(attributes.get("ACCOUNT_KEY") or os.environ.get("PGPASSWORD") or os.path.exists(passfile))

        self._addresses: list[Address] = []
        self._tls: dict[str, Tls] = {}
        names = [name for name, _ in access_point.addresses]
        for host, (name, port) in zip(_hosts(names, options["hostaddr"]), access_point.addresses, strict=True):
            self._addresses.append((host, port))
            self._tls[host] = tls_for(host, name, options, attributes, has_password)

        self.primary = self._addresses[0]
        """Where the last connection was made."""
        self.max_connections = _max_connections(options["max_connections"])

        # PgBouncer does not take asyncpg's spelling of the encoding for the server's, and would set it each time.
        self._settings = {"application_name": options["application_name"] or "openmessaging", "client_encoding": "UTF8"}
        if options["options"]:
            self._settings["options"] = options["options"]

        self._key = async_key_of(attributes)
        self._arguments = {
            "user": attributes.get("ACCOUNT_ID"),
            "database": access_point.region,
            "passfile": passfile,
            "timeout": _connect_timeout(options["connect_timeout"]) or operation_timeout(attributes) / len(names),
            "target_session_attrs": "read-write" if len(self._addresses) > 1 else "any",
            "direct_tls": False,
        }

    async def dial(self, *, server_settings: Mapping[str, str] | None = None, **more: Any) -> asyncpg.Connection:
        """Connect, with more arguments for `asyncpg.connect`. Raises one of `FAILURES`, or OMSRuntimeException."""
        settings = {**self._settings, **(server_settings or {})}
        return await self._dial_any(list(self._addresses), {**more, "server_settings": settings})

    async def find_other_primary(self, silent: Address) -> bool:
        """Return whether a host other than a silent one takes writes. The next connection then goes there."""
        others = [address for address in self._addresses if address != silent]
        if not others:
            return False

        with suppress(OMSRuntimeException, *FAILURES):
            async with asyncio.timeout(2 * PING_TIMEOUT * len(others)):
                connection = await self._dial_any(
                    others, {"server_settings": self._settings, "statement_cache_size": 0}
                )
            connection.terminate()
            return True
        return False

    async def _dial_any(self, addresses: list[Address], more: dict[str, Any]) -> asyncpg.Connection:
        arguments = {**self._arguments, **more, "password": await self._key() or None}

        failures: list[Exception] = []
        for address in addresses:
            try:
                connection = await self._connect(*address, arguments)
            except (OMSRuntimeException, *FAILURES) as failure:
                failures.append(failure)
                self._addresses.sort(key=address.__eq__)  # The next connection tries it last.
                continue

            host, _ = address
            if self._tls[host].warns_if_absent and transport_info(connection, "ssl_object") is None:
                warn_of_cleartext(host)

            self.primary = address
            self._addresses.sort(key=address.__ne__)
            keep_alive(connection)
            return connection

        # A host's refusal says more than that another is a standby, and that more than that one is down.
        raise min(failures, key=lambda each: (isinstance(each, OSError), isinstance(each, asyncpg.InternalClientError)))

    async def _connect(self, host: str, port: int, arguments: dict[str, Any]) -> asyncpg.Connection:
        if len(self._addresses) > 1 and await is_silent((host, port)):
            raise TimeoutError(f"{host}:{port} does not answer")

        tls = self._tls[host]
        connect = partial(asyncpg.connect, host=host, port=port, **arguments)
        try:
            return await connect(ssl=tls.argument())
        except ssl.SSLCertVerificationError as cause:
            step = "Give the provider's authority as sslrootcert=FILE, and the host that the certificate names"
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"the certificate of {host}: {cause.verify_message}", next_step=step
            ) from cause
        except ConnectionError as cause:
            if "rejected SSL upgrade" not in str(cause):
                raise
            if tls.is_optional:
                return await connect(ssl="disable")
            step = "Turn TLS on in the server, or write sslmode=disable in the URL, if the network is trusted"
            raise bad_argument(f"PostgreSQL at {host}:{port} has no TLS", next_step=step, field="TLS") from cause


def _hosts(names: list[str], hostaddr: str) -> list[str]:
    """Return where to connect for each host: its entry in `hostaddr`, or else its name."""
    if not hostaddr:
        return names

    try:
        pairs = zip(names, hostaddr.split(","), strict=True)
        return [str(ipaddress.ip_address(address)) if address else name for name, address in pairs]
    except ValueError:
        step = "Give one IP address for each host"
        raise bad_argument(f"hostaddr: {hostaddr!r}", next_step=step, field="hostaddr") from None


def _connect_timeout(given: str) -> float:
    """Return seconds, or 0 for no limit of its own. libpq reads a negative number so too."""
    if not re.fullmatch(r"(-?(\d+\.?\d*|\.\d+))?", given):
        raise bad_argument(f"connect_timeout: {given!r}", next_step="Give seconds", field="connect_timeout")
    return max(float(given or 0), 0.0)


def _max_connections(given: str) -> int:
    if not given:
        return MAX_CONNECTIONS

    if not given.isdecimal() or int(given) < 1:
        step = "Give a whole number, 1 or more"
        raise bad_argument(f"max_connections: {given!r}", next_step=step, field="max_connections")
    return int(given)
