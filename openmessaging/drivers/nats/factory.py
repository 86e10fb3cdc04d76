"""The driver factory for NATS servers.

| attribute | meaning |
|---|---|
| `CREDENTIALS` | a `.creds` file (JWT and key of a user) |
| `NKEY_SEED` | a user's NKEY seed (`SU…`), or a file that holds it |
| `token_or_user` | True: try a refused token as a user without a password. `nats://NAME@HOST` sets it |
| `inbox_prefix` | the beginning of the subjects on which replies arrive (`_INBOX`) |
| `domain` | the JetStream domain, if it is not that of the server |
| `auto_create`, `partitions` | whether the first use of a queue creates it (True), and its number of partitions (1) |
| `replicas` | copies of each new stream (3 in a cluster) |
| `sync_always` | True: the server runs with `sync_interval: always`. Clients cannot detect it; send results report it |

The account's name and key, and TLS: `openmessaging/transport/credentials.py`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.connecting import Servers, flag, requires
from openmessaging.drivers.nats.connection import Connection
from openmessaging.drivers.nats.driver import NatsDriver
from openmessaging.drivers.nats.failures import ApiError, ConnectionLost, NoResponders
from openmessaging.drivers.nats.layout import MAX_PARTITIONS
from openmessaging.drivers.nats.subjects import is_literal
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.arguments.url_options import typed
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, bad_argument, error
from openmessaging.model.headers import shown
from openmessaging.model.spi import FactoryDefaults
from openmessaging.transport.credentials import key_of
from openmessaging.transport.failures import next_step

CONNECT_TIMEOUT = 5.0
"""The connect timeout for each host, in seconds."""
_RECONNECT_WAIT = 0.2
_PING = 10
"""Seconds between pings; two without an answer, and the connection counts as broken."""
_MAX_REPLICAS = 5
_DISABLED = (10039, 10076)
_SEED = re.compile(r"\bSU[A-Z2-7]{56}\b")


class NatsFactory(FactoryDefaults):
    """Opens drivers on NATS servers."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> NatsDriver:
        """Connect to a NATS server. `docs/how-to/nats.md` describes the attributes.

        Raises:
            OMSSecurityException: The server does not know the user (`ErrorKind.UNAUTHORIZED`), or the user may not
                receive replies (`ErrorKind.FORBIDDEN`).
            OMSRuntimeException: No host can be reached, or JetStream is off (`ErrorKind.CANNOT_CONNECT`). Or an
                attribute is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        with requires(access_point, "nats-py", "nats"):
            from nats.aio.client import Client
        auto_create, sync_always = flag(attributes, "auto_create", True), flag(attributes, "sync_always", False)
        native_delays = flag(attributes, "native_delays", True)
        partitions = _count(attributes, "partitions", MAX_PARTITIONS) or 1
        replicas = _count(attributes, "replicas", _MAX_REPLICAS)
        connection = await _log_in(Client, access_point, attributes)
        try:
            await _greet(connection, access_point.url)
        except BaseException:
            await connection.close()
            raise
        return NatsDriver(connection, auto_create, partitions, replicas, sync_always, native_delays)


async def _log_in(new_client: Callable[[], Any], access_point: AccessPoint, attributes: dict[str, Any]) -> Connection:
    """Connect. The name in `nats://NAME@HOST` is tried as a token, and then as a user without a password.

    No other token is tried as a user, because the server logs the names that it refuses.
    """
    may_be_user = flag(attributes, "token_or_user", False)
    try:
        return await connected(new_client(), access_point, attributes)
    except OMSSecurityException:
        if not may_be_user:
            raise

    as_user = replace(access_point, account_id=key_of(attributes)())
    return await connected(new_client(), as_user, {**attributes, "ACCOUNT_KEY": ""})


async def _greet(connection: Connection, url: str) -> None:
    """Check that JetStream answers, if the user may ask."""
    step = "Start the server with JetStream (nats-server -js), allow it for the account, and check `domain`"
    await connection.open()
    try:
        await connection.api("INFO", timeout=CONNECT_TIMEOUT)
    except NoResponders as cause:
        raise error(
            Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: JetStream does not answer there", next_step=step
        ) from cause
    except ConnectionLost:
        pass  # a cluster is silent while it elects a leader, which later calls wait for
    except ApiError as refusal:
        if refusal.code in _DISABLED:
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: {refusal}", next_step=step) from refusal
    except OMSRuntimeException as failure:
        if failure.code != Code.FORBIDDEN or connection.ended is not None:
            raise


def _given(attributes: dict[str, Any], name: str) -> Any:
    value = attributes.get(name)
    return typed(value) if isinstance(value, str) else value


def _count(attributes: dict[str, Any], name: str, most: int) -> int | None:
    value = _given(attributes, name)
    if value is not None and (type(value) is not int or not 1 <= value <= most):
        raise _unusable(name, value, f"Give a number from 1 to {most}")
    return value


def _subject(attributes: dict[str, Any], name: str, dots: bool) -> str:
    value = str(attributes.get(name) or "")
    if value and (not is_literal(value) or ("." in value and not dots)):
        raise _unusable(name, value, f"Give a name without blanks, wildcards or {'empty parts' if dots else 'dots'}")
    return value


def _unusable(name: str, value: object, step: str) -> OMSRuntimeException:
    return bad_argument(f"{name}: {shown(value)} cannot be used", next_step=step, field=name)


async def connected(client: Any, access_point: AccessPoint, attributes: dict[str, Any], **options: Any) -> Connection:
    """Connect a client of nats-py, with more of its `options`.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT`, `Code.UNAUTHORIZED` or `Code.BAD_PARAMETER`.
    """
    servers = Servers.of(access_point, attributes)
    tls = servers.tls
    addresses = access_point.addresses
    domain, inbox_prefix = _subject(attributes, "domain", False), _subject(attributes, "inbox_prefix", True)
    account = _account(access_point, attributes, partial(_key_for_client, servers))
    failures: list[Exception] = []
    given_up = asyncio.Event()
    holder: list[Connection] = []

    async def failed(failure: Exception) -> None:
        if holder:
            holder[0].on_error(failure)
            return
        failures.append(failure)
        if len(failures) >= len(addresses) or _is_refused(failure):
            given_up.set()

    async def on_disconnect() -> None:
        if holder:
            await holder[0].on_disconnect()

    async def on_reconnect() -> None:
        if holder:
            await holder[0].on_reconnect()

    async def on_close() -> None:
        if holder:
            await holder[0].on_close()

    scheme = "tls" if tls else "nats"
    connecting = asyncio.ensure_future(
        client.connect(
            [f"{scheme}://{_bracketed(host)}:{port}" for host, port in addresses],
            error_cb=failed,
            disconnected_cb=on_disconnect,
            reconnected_cb=on_reconnect,
            closed_cb=on_close,
            name="openmessaging",
            inbox_prefix=inbox_prefix or "_INBOX",
            connect_timeout=CONNECT_TIMEOUT,
            reconnect_time_wait=_RECONNECT_WAIT,
            max_reconnect_attempts=-1,
            ping_interval=_PING,
            dont_randomize=True,
            tls=tls,
            flush_timeout=CONNECT_TIMEOUT,
            **account,
            **options,
        )
    )
    waiting = asyncio.ensure_future(given_up.wait())
    timeout = CONNECT_TIMEOUT * len(addresses)
    await asyncio.wait({connecting, waiting}, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()
    if connecting.done() and connecting.exception() is None:
        holder.append(Connection(client, domain, operation_timeout(attributes)))
        return holder[0]
    if connecting.done():
        failures.append(_as_exception(connecting.exception()))
    connecting.cancel()
    await asyncio.gather(connecting, return_exceptions=True)
    await client.close()
    raise _not_connected(access_point.url, failures)


def _account(access_point: AccessPoint, attributes: dict[str, Any], key: Callable[[], str]) -> dict[str, Any]:
    credentials, seed = str(attributes.get("CREDENTIALS") or ""), str(attributes.get("NKEY_SEED") or "").strip()
    if credentials or seed:
        found = _seed_in("CREDENTIALS", credentials) if credentials else _seed_in("NKEY_SEED", seed)
        with requires(access_point, "nkeys", "nats"):
            import nkeys  # type: ignore[import-not-found,import-untyped,unused-ignore]  # noqa: F401 - nats-py signs with it
        return {"user_credentials": credentials} if credentials else {"nkeys_seed_str": found}
    if access_point.account_id:
        return {"user": access_point.account_id, "password": key}
    return {"token": key} if key_of(attributes)() else {}


def _key_for_client(servers: Servers) -> str:
    """Return the key to nats-py, which stops reconnecting for good after anything but a connection error."""
    try:
        return servers.key()
    except OMSRuntimeException as failure:
        raise ConnectionError(failure.reason) from failure


def _seed_in(name: str, given: str) -> str:
    """Read the NKEY seed from an attribute, or from the file that it names. The error omits the value, which may be a
    mistyped seed."""
    try:
        found = _SEED.search(given if _SEED.fullmatch(given) else Path(given).read_text("utf-8", errors="replace"))
    except OSError:
        found = None
    if found is None:
        step = "Give the path of a readable file from `nsc` or `nk -gen user`"
        raise bad_argument(f"{name} does not contain a user's seed (SU…)", next_step=step, field=name)
    return found[0]


def _as_exception(failure: BaseException | None) -> Exception:
    return failure if isinstance(failure, Exception) else ConnectionError("no answer")


def _is_refused(failure: Exception) -> bool:
    return "authorization" in str(failure).lower() or "authentication" in str(failure).lower()


def _not_connected(url: str, failures: list[Exception]) -> OMSRuntimeException:
    from nats.errors import SecureConnWantedError

    for failure in failures:
        if isinstance(failure.__cause__, OMSRuntimeException):  # See `_key_for_client`.
            return failure.__cause__
        if _is_refused(failure):
            step = (
                "Check the URL's user and password or its token, or ACCOUNT_KEY, or CREDENTIALS, or NKEY_SEED. "
                "Write a user without a password as nats://USER:@HOST"
            )
            return error(Code.UNAUTHORIZED, f"{url}: {failure}", next_step=step)
        if isinstance(failure, SecureConnWantedError):
            step = "Turn on TLS in the server's configuration; or use nats:// without TLS options, which is unencrypted"
            return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: the server does not offer TLS", next_step=step)

    cause = failures[-1] if failures else ConnectionError("no answer")
    step = next_step(cause, "Start it: nats-server -js")
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: {cause}", next_step=step)


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
