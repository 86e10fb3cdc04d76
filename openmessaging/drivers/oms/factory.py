"""Connects to a server over TCP or TLS."""

from __future__ import annotations

import asyncio
import os
import random
import socket
import ssl
from collections.abc import Callable
from typing import Any

from openmessaging.drivers.oms.blocking import Peer
from openmessaging.drivers.oms.channel import CONNECT_SHARE, Channel
from openmessaging.drivers.oms.connection import Connection, hello
from openmessaging.drivers.oms.driver import OmsDriver
from openmessaging.drivers.oms.hosts import SEARCH_TIMEOUT, Dial, Hosts
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.spi import FactoryDefaults
from openmessaging.system.attempts import Attempts
from openmessaging.transport.credentials import check_cleartext, key_of, tls_source, wants_tls
from openmessaging.transport.failures import next_step
from openmessaging.wire import Hello

CONNECT_TIMEOUT = 5.0
"""Seconds for a connection to one host."""


class OmsFactory(FactoryDefaults):
    """Opens drivers for the native protocol."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> OmsDriver:
        """Connect to a server or a cluster. `openmessaging/transport/credentials.py` describes the attributes.

        Raises:
            OMSSecurityException: The server does not accept the account (`ErrorKind.UNAUTHORIZED`).
            OMSRuntimeException: No host can be reached (`ErrorKind.CANNOT_CONNECT`), or a cluster has no leader within
                the operation timeout (`ErrorKind.NOT_LEADER`). Or a TLS file cannot be read, or the key would go to
                another machine in cleartext (`ErrorKind.BAD_ARGUMENT`).
        """
        return OmsDriver(await connect(access_point, attributes, tcp_dial(access_point, attributes)))


def tcp_dial(access_point: AccessPoint, attributes: dict[str, Any]) -> Dial:
    """Return the function that connects to one host. Raises `Code.BAD_PARAMETER` as `OmsFactory.open`."""
    tls = tls_source(attributes)
    check_cleartext([host for host, _ in access_point.hosts], tls, attributes, strict=True)

    async def dial(make: Callable[[], Connection], first: Hello, host: str, port: int) -> Connection:
        loop = asyncio.get_running_loop()
        context = tls() if tls else None
        async with asyncio.timeout(CONNECT_TIMEOUT):
            _, link = await loop.create_connection(make, host, port, ssl=context)

        address = link.peername or (host, port)  # A name may stand for several servers.
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        await link.open(first, Peer(family, address, context, host))
        return link

    return dial


def hosts_of(access_point: AccessPoint, attributes: dict[str, Any], dial: Dial) -> Hosts:
    """Return the hosts of an access point, with its credentials."""
    first = hello(
        f"{socket.gethostname()}:{os.getpid()}", access_point.account_id or "", region=access_point.region or ""
    )
    secure = access_point.driver == "https" or (access_point.driver == "oms" and wants_tls(attributes))
    context = attributes.get("TLS")
    verified = secure and (not isinstance(context, ssl.SSLContext) or context.check_hostname)
    timeout = CONNECT_SHARE * operation_timeout(attributes)
    return Hosts(access_point.addresses, first, key_of(attributes), dial, timeout, verified=verified)


async def connect(access_point: AccessPoint, attributes: dict[str, Any], dial: Dial) -> Channel:
    """Open a channel to the hosts of an access point. Raises as `OmsFactory.open`."""
    hosts = hosts_of(access_point, attributes, dial)
    channel = Channel(hosts, random.SystemRandom(), operation_timeout(attributes))
    attempts = Attempts(hosts.timeout - SEARCH_TIMEOUT, first=0.02, longest=0.02)  # each search waits itself
    while True:
        try:
            await channel.open()
        except OMSRuntimeException as failure:  # an OMSTimeOutException is also an OSError, but keeps its code
            if failure.kind != ErrorKind.NOT_LEADER or not await attempts.pause():
                raise
        except OSError as cause:
            raise unreachable(access_point, cause) from cause
        else:
            return channel


def unreachable(access_point: AccessPoint, cause: OSError, step: str = "Start it: oms serve") -> OMSRuntimeException:
    """Build the error for hosts of which none answers. `step` applies unless the cause suggests a better one."""
    step = next_step(cause, step)
    return error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{access_point.url}: {str(cause) or 'no answer'}", next_step=step)
