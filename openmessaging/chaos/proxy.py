"""A TCP proxy that can cut, stall, delay, drop and refuse connections."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Self

from openmessaging.system.loops import keep_accepting, loop_for_thread, runs_here

BLOCK = 64 << 10
_FORBIDDEN = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class _Connection:
    """A client's connection, and the one made for it to the server."""

    def __init__(self, client: asyncio.StreamWriter, server: asyncio.StreamWriter, bytes_left: int) -> None:
        self.client = client
        self.server = server
        self.bytes_left = bytes_left

    def abort(self) -> None:
        self.client.transport.abort()
        self.server.transport.abort()


class Proxy:
    """Passes bytes between clients on the loopback address and one server.

    `async with` runs it in the current event loop, `with` in a thread of its own.

    Args:
        host: the server's host.
        port: the server's port.
        listen: the port to listen on; 0: a free one.
        websockets: if False, it answers a request for a WebSocket with 403, as some firewalls do.
    """

    def __init__(self, host: str, port: int, listen: int = 0, *, websockets: bool = True) -> None:
        self._target = (host, port)
        self._listen = listen
        self._websockets = websockets
        self._loop: asyncio.AbstractEventLoop
        self._server: asyncio.Server
        self._open: set[_Connection] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._flowing = asyncio.Event()
        self._flowing.set()
        self._refusing = False
        self._cuts = 0
        self.connections = 0
        """Number of connections so far."""
        self.delays: list[Callable[[], float]] = []
        """Each returns seconds to add to a block's way, or raises OSError to break its connection."""
        self.drops_requests = False
        """Whether it discards what clients send."""
        self.drops_responses = False
        """Whether it discards what the server sends."""
        self.byte_limit: Callable[[], int] | None = None
        """Returns the number of bytes, in both directions together, after which a new connection is cut."""
        self.cut_at_limit = 0
        """Number of connections that reached their `byte_limit`."""
        self.websockets_refused = 0
        """Number of requests that it answered with 403."""

    @classmethod
    async def start(cls, host: str, port: int, listen: int = 0) -> Self:
        """Start one in the current event loop; it runs until `close`."""
        return await cls(host, port, listen).__aenter__()

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        keep_accepting()
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", self._listen)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __enter__(self) -> Self:
        self._loop = loop_for_thread()
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True)
        self._thread.start()
        try:
            return self._in_loop(self.__aenter__())
        except BaseException:
            self._end_thread()
            raise

    def __exit__(self, *_: object) -> None:
        try:
            self._in_loop(self.close())
        finally:
            self._end_thread()

    def _end_thread(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _in_loop[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _call[T](self, function: Callable[[], T]) -> T:
        """Call a function in the proxy's event loop, from any thread."""

        async def call() -> T:
            return function()

        return function() if runs_here(self._loop) else self._in_loop(call())

    @property
    def port(self) -> int:
        """Where it listens."""
        return int(self._server.sockets[0].getsockname()[1])

    def cut(self) -> int:
        """Break all connections, in the middle of whatever they carry; returns how many. New ones may come."""
        return self._call(self._cut)

    def _cut(self) -> int:
        self._cuts += 1
        for connection in self._open:
            connection.abort()
        return len(self._open)

    def refuse(self) -> None:
        """Break all connections, and each new one as soon as it is made, until `accept`."""
        self._refusing = True
        self.cut()

    def accept(self) -> None:
        """Accept new connections again."""
        self._refusing = False

    def hold(self) -> None:
        """Stall traffic in both directions until `flow`; connections stay open."""
        self._flowing.clear()

    def flow(self) -> None:
        """Resume traffic."""
        self._call(self._flowing.set)

    async def close(self) -> None:
        """Cut all connections and stop listening."""
        self._server.close()
        self.refuse()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._refusing:
            writer.transport.abort()
            return
        self.connections += 1
        task = self._loop.create_task(self._serve(reader, writer, self._cuts))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: writer.close())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, cuts: int) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection(*self._target)
        except OSError:
            return
        connection = _Connection(writer, far_writer, self.byte_limit() if self.byte_limit else sys.maxsize)
        if self._cuts != cuts:  # it was cut while the server was being dialled
            connection.abort()
            return
        self._open.add(connection)
        ways = (reader, far_writer), (far_reader, writer)
        both = [self._loop.create_task(self._pass(connection, *way)) for way in ways]
        try:
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._open.discard(connection)
            far_writer.close()  # what was passed on before one side closed still arrives
            for task in both:
                task.cancel()
            await asyncio.gather(*both, return_exceptions=True)

    async def _pass(self, connection: _Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests = writer is connection.server
        loop = asyncio.get_running_loop()
        delayed: deque[bytes] = deque()
        due = 0.0

        def write_oldest() -> None:
            block = delayed.popleft()
            if not writer.is_closing():
                writer.write(block)

        try:
            while data := await reader.read(BLOCK):
                await self._flowing.wait()
                if requests and not self._websockets and b"upgrade: websocket\r\n" in data.lower():
                    self.websockets_refused += 1
                    connection.client.write(_FORBIDDEN)
                    return
                data = data[: connection.bytes_left]
                connection.bytes_left -= len(data)
                if self.drops_requests if requests else self.drops_responses:
                    pass
                elif self.delays or delayed:  # reading goes on meanwhile, so a delay does not limit the bandwidth
                    due = max(due, loop.time() + sum(delay() for delay in self.delays))
                    delayed.append(data)
                    loop.call_at(due, write_oldest)
                else:
                    writer.write(data)
                await writer.drain()
                if not connection.bytes_left:
                    self.cut_at_limit += 1
                    connection.abort()
                    return
            while delayed:  # noqa: ASYNC110 - sleeps until the last block is due
                await asyncio.sleep(due - loop.time())
        except OSError:
            connection.abort()
