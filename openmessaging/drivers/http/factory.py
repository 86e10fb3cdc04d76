"""Connects to a server over a WebSocket, falling back on long polling."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.oms.channel import Channel
from openmessaging.drivers.oms.connection import Connection
from openmessaging.drivers.oms.driver import OmsDriver
from openmessaging.drivers.oms.factory import CONNECT_TIMEOUT, connect
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import FactoryDefaults
from openmessaging.system.supervisor import supervise
from openmessaging.transport.credentials import bearer, check_cleartext, key_of, tls_source
from openmessaging.transport.tunnel import Tunnel
from openmessaging.wire import Hello

if TYPE_CHECKING:
    import aiohttp

    from openmessaging.drivers.http.transports import Carrier

logger = logging.getLogger("openmessaging.driver")
PATH = "/v1/native"
CLOSE_TIMEOUT = 1.0
"""Seconds allowed for a graceful close."""


class Blocked(Exception):
    """The server is reachable, but WebSockets are blocked."""


class HttpFactory(FactoryDefaults):
    """Opens drivers over HTTP."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> HttpDriver:
        """Connect to a server over HTTP.

        `openmessaging/transport/credentials.py` describes the attributes. Proxies are taken from the environment
        variables `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.

        Raises:
            OMSSecurityException: The server does not accept the account (`ErrorKind.UNAUTHORIZED`).
            OMSRuntimeException: No host can be reached (`ErrorKind.CANNOT_CONNECT`). Or a TLS file cannot be read, or
                the key would go to another machine in cleartext (`ErrorKind.BAD_ARGUMENT`).
        """
        dial = http_dial(access_point, attributes)
        try:
            return HttpDriver(await connect(access_point, attributes, dial), dial)
        except OMSRuntimeException:
            await dial.close()
            raise


def http_dial(access_point: AccessPoint, attributes: dict[str, Any], *, forward: bool = True) -> _Dial:
    """Return the function that connects to one host; close it after use. Raises as `HttpFactory.open`.

    With `forward`, a URL's only host is asked to pass connections on to its cluster's leader: it may be a load
    balancer, behind which the leader cannot be chosen or reached.
    """
    try:
        return _Dial(access_point, attributes, forward)
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[http]"'
        raise error(
            Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{access_point.url}: {cause.name} is not installed", next_step=step
        ) from cause


class HttpDriver(OmsDriver):
    """The native driver, tunnelled through HTTP."""

    def __init__(self, channel: Channel, dial: _Dial) -> None:
        super().__init__(channel)
        self._dial = dial

    async def close(self) -> None:
        """Disconnect and notify the server."""
        await super().close()
        await self._dial.close()


class _Dial:
    """Connects to a host, and remembers the hosts for which WebSockets are blocked."""

    def __init__(self, access_point: AccessPoint, attributes: dict[str, Any], forward: bool) -> None:
        import aiohttp

        from openmessaging.drivers.http import transports

        self._aiohttp = aiohttp
        self._transports = transports
        self._scheme = access_point.driver
        secure = self._scheme == "https"
        self._tls = tls_source(attributes, always=True) if secure else None
        check_cleartext([host for host, _ in access_point.hosts], secure, attributes, strict=True)
        self._account, self._key = access_point.account_id, key_of(attributes)
        self._forwarding = access_point.addresses[0] if forward and len(access_point.addresses) == 1 else None
        self._plain: set[tuple[str, int]] = set()
        self._carrying: set[asyncio.Task[None]] = set()

    async def __call__(self, make: Callable[[], Connection], first: Hello, host: str, port: int) -> Connection:
        """See `openmessaging.drivers.oms.hosts.Dial`."""
        url = f"{self._scheme}://{f'[{host}]' if ':' in host else host}:{port}{PATH}"
        forward = {"X-OMS-Forward": "true"} if (host, port) == self._forwarding else {}
        if (host, port) not in self._plain:
            try:
                return await self._websocket(make(), first, self._session(host, forward), url)
            except Blocked as cause:
                logger.info("no WebSocket to %s (%s): plain requests from now on", url, cause)
        link = await self._requests(make(), first, self._session(host, forward), url)
        self._plain.add((host, port))
        return link

    async def close(self) -> None:
        """Wait briefly for buffered data to be sent."""
        if self._carrying:
            await asyncio.wait(self._carrying, timeout=2 * CLOSE_TIMEOUT)

    def _auth_headers(self) -> dict[str, str]:
        """Build the Authorization header. The key is read each time, since it may have been rotated."""
        key = self._key()
        if self._account:
            return {"Authorization": f"Basic {b64encode(f'{self._account}:{key}'.encode()).decode()}"}
        return {"Authorization": bearer(key)} if key else {}

    def _session(self, host: str, headers: dict[str, str]) -> aiohttp.ClientSession:
        timeout = self._aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT)
        session: aiohttp.ClientSession = self._aiohttp.ClientSession(
            connector=self._aiohttp.TCPConnector(ssl=self._tls() if self._tls else True),
            headers=self._auth_headers() | headers,
            timeout=timeout,
            proxy=proxy_for(self._scheme, host),
        )
        return session

    async def _websocket(self, link: Connection, first: Hello, session: aiohttp.ClientSession, url: str) -> Connection:
        """Connect over a WebSocket. Raises Blocked if long polling is worth trying."""
        aiohttp = self._aiohttp
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                socket = await session.ws_connect(url, max_msg_size=0)
        except BaseException as cause:
            await session.close()
            if isinstance(cause, aiohttp.WSServerHandshakeError) and cause.status == 401:
                raise self._transports.unknown_account() from cause
            if isinstance(cause, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError):
                raise
            if isinstance(cause, aiohttp.ClientError | TimeoutError):
                raise Blocked(str(cause) or "no answer") from cause
            raise
        try:
            return await self._opened(link, first, session, self._transports.WebSocket(socket))
        except (ConnectionError, OMSRuntimeException) as cause:
            if isinstance(cause, OMSRuntimeException) and cause.code != Code.REQUEST_TIMEOUT:
                raise
            raise Blocked(f"it opened, but no data arrived: {cause}") from cause

    async def _requests(self, link: Connection, first: Hello, session: aiohttp.ClientSession, url: str) -> Connection:
        carrier = self._transports.LongPolling(session, f"{url}/{secrets.token_hex(16)}")
        return await self._opened(link, first, session, carrier)

    async def _opened(
        self, link: Connection, first: Hello, session: aiohttp.ClientSession, carrier: Carrier
    ) -> Connection:
        carry = partial(_carry, Tunnel(link), session, carrier)
        task = supervise("http-tunnel", carry, on_failure=lambda _: link.abort())
        self._carrying.add(task)
        task.add_done_callback(self._carrying.discard)
        try:
            await asyncio.sleep(0)  # let the task connect the tunnel
        except asyncio.CancelledError:
            link.abort()
            raise
        await link.open(first)
        return link


def proxy_for(scheme: str, host: str) -> str | None:
    """Return the proxy set in the environment. Called per connection, not per request."""
    from urllib.request import getproxies, proxy_bypass

    proxy = None if proxy_bypass(host) else getproxies().get(scheme)
    return proxy if proxy is None or "://" in proxy else f"http://{proxy}"


async def _carry(tunnel: Tunnel, session: aiohttp.ClientSession, carrier: Carrier) -> None:
    try:
        await tunnel.run(carrier.receive, carrier.send)
    finally:
        with contextlib.suppress(OSError, OMSRuntimeException):
            async with asyncio.timeout(CLOSE_TIMEOUT):
                await carrier.close()
        await session.close()
