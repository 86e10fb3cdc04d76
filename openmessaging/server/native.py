"""The native protocol as a listener of a node."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from functools import partial

from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.native.server import Server
from openmessaging.endpoint.security import Security
from openmessaging.model.errors import bad_argument
from openmessaging.server.config import Config, listen_address
from openmessaging.server.connections import holders
from openmessaging.server.host import Host
from openmessaging.wire.operations import JOB_OPERATIONS


class NativeListener(Server, Listener):
    """The native server on a node's addresses. Without any, it serves the clients that are tunnelled through HTTP."""

    protocol = "native"

    def __init__(self, node: Host, tcp: tuple[str, int] | None, tls: ssl.SSLContext | None) -> None:
        super().__init__(
            node.driver,
            node.now_ms,
            node.config.limits,
            node.metrics,
            node.security,
            connection=node.native_connection,
            sockets=node.sockets,
            throttle=node.throttle,
            timing=node.timing,
        )
        self._unix, self._tcp, self._tls = node.config.listen.unix, tcp, tls
        self.port: int | None = None
        """The bound TCP port."""
        self.state.list_holders = partial(holders, node)
        self.state.handlers |= {name: partial(_call_jobs, node, name) for name in JOB_OPERATIONS}

    async def start(self) -> None:
        """Listen on the Unix socket and on TCP, as configured. Raises OSError."""
        if self._unix:
            await self.listen_unix(self._unix)
        if self._tcp is not None:
            self.port = await self.listen(*self._tcp, self._tls)

    async def close(self, grace: float = 5.0) -> None:
        """Disconnect, and release the messages of the clients that cannot resume their leases."""
        await super().close(grace)
        await self.release_in_flight()


async def _call_jobs(node: Host, name: str, *arguments: object) -> object:
    return await getattr(node.jobs, name)(*arguments)


def configure(config: Config, security: Security) -> Callable[[Host], Listener]:
    """Check the section `[listen]`, and return what creates the listener.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    if config.listen.unix and not hasattr(socket, "AF_UNIX"):
        raise bad_argument("listen.unix: Windows has no Unix sockets", next_step="Use listen.tcp", field="listen.unix")
    tcp = listen_address(config, security, config.listen.tcp, "listen.tcp") if config.listen.tcp else None
    return partial(NativeListener, tcp=tcp, tls=security.tls(config.tls) if tcp else None)
