"""Opens the TCP ports of the listeners.

An event loop shows a TLS socket to its listener only after the handshake, so silent sockets would count towards no
limit. A port with TLS therefore accepts its sockets itself, and enters them in the `SocketBudget` at once.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from openmessaging.endpoint.process_limits import SocketBudget
from openmessaging.system.loops import keep_accepting
from openmessaging.system.supervisor import detach, supervise

_BACKLOG = 1024
_PAUSE = 0.05
"""Seconds to wait after a socket could not be accepted, for example for lack of file descriptors."""

type NewConnection = Callable[[], asyncio.BaseProtocol]
type Port = asyncio.Server | TlsPort


async def open_port(
    new_connection: NewConnection,
    address: tuple[str, int],
    tls: ssl.SSLContext | None,
    handshake_timeout: float,
    budget: SocketBudget,
) -> Port:
    """Listen on all addresses of a host. Raises OSError."""
    loop = asyncio.get_running_loop()
    keep_accepting()
    if tls is None:
        return await loop.create_server(new_connection, *address, backlog=_BACKLOG)

    bound = await loop.create_server(new_connection, *address, start_serving=False)
    try:
        sockets = [socket.fromfd(each.fileno(), each.family, each.type) for each in bound.sockets]
    finally:
        bound.close()

    return TlsPort(sockets, new_connection, tls, handshake_timeout, budget)


class TlsPort:
    """Accepts clients on bound sockets, and hands each one to a new connection once its handshake has ended."""

    def __init__(
        self,
        sockets: Sequence[socket.socket],
        new_connection: NewConnection,
        tls: ssl.SSLContext,
        handshake_timeout: float,
        budget: SocketBudget,
    ) -> None:
        self.sockets = sockets
        self._new_connection = new_connection
        self._tls = tls
        self._handshake_timeout = handshake_timeout
        self._budget = budget
        self._loop = asyncio.get_running_loop()

        for listening in sockets:
            listening.setblocking(False)
            listening.listen(_BACKLOG)
        self._tasks = [self._start_accepting(listening) for listening in sockets]

    def close(self) -> None:
        """Stop accepting. The sockets are closed as soon as the event loop has let go of them."""
        for task in self._tasks:
            task.cancel()

    def _start_accepting(self, listening: socket.socket) -> asyncio.Task[None]:
        task = supervise("tls-accept", partial(self._accept, listening))
        task.add_done_callback(lambda _: listening.close())
        return task

    async def _accept(self, listening: socket.socket) -> None:
        while True:
            try:
                client, _ = await self._loop.sock_accept(listening)
            except OSError:
                await asyncio.sleep(_PAUSE)
                continue

            detach("tls-handshake", self._shake_hands(client))
            await asyncio.sleep(0)  # A handshake that had to make room must close its socket before more are accepted.

    async def _shake_hands(self, client: socket.socket) -> None:
        with suppress(OSError):  # asyncio sets this only on sockets that it has made itself.
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        with self._budget.handshake(client), suppress(OSError):  # After a failure, the event loop closes the socket.
            await self._loop.connect_accepted_socket(
                self._new_connection, client, ssl=self._tls, ssl_handshake_timeout=self._handshake_timeout
            )
