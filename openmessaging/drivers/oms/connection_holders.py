"""Asks a server who holds its connections, on a connection for administration, which a full server still admits."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import msgspec

from openmessaging.drivers.oms.connection import plain_connection
from openmessaging.drivers.oms.factory import hosts_of, tcp_dial, unreachable
from openmessaging.model.access_point import hide_password, resolve
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.system.loops import settle
from openmessaging.wire import Kind, Result
from openmessaging.wire.connections import ConnectionHolder


async def connection_holders(url: str, attributes: dict[str, Any] | None = None) -> list[ConnectionHolder]:
    """Return the holders of the connections of a URL's first host, the largest first.

    Raises:
        OMSRuntimeException: The URL is not that of a server (`Code.BAD_PARAMETER`), or the server cannot be reached
            (`Code.CANNOT_BUILD_AN_ACCESS_POINT`).
        OMSSecurityException: The account lacks `admin *`.
    """
    access_point = resolve(url)
    if access_point.driver != "oms":
        step = "Give a URL such as oms://HOST:PORT. Over HTTP, ask for /v1/connections"
        raise bad_argument(f"{hide_password(access_point.url)} is not a server's own URL", next_step=step, field="url")

    attributes = access_point.attributes(attributes)
    hosts = hosts_of(access_point, attributes, tcp_dial(access_point, attributes))
    answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    try:
        link = await hosts.open(plain_connection, hosts.listed[0], admin=True)
        try:
            link.ask(Kind.CALL, partial(settle, answer), msgspec.msgpack.encode(("connection_holders", ())))
            result = await asyncio.wait_for(answer, hosts.timeout)
        finally:
            link.abort()
    except OMSRuntimeException:
        raise
    except OSError as cause:
        raise unreachable(access_point, cause, "Check that the server is running") from cause

    return msgspec.msgpack.decode(result.value, type=list[ConnectionHolder])
