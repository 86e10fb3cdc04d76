"""The connection to RabbitMQ, opened on demand and reopened when lost."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

from yarl import URL

from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.partial import closed
from openmessaging.drivers.rabbitmq.client import Channel, Connection
from openmessaging.drivers.rabbitmq.failures import LOST, is_login_failure, refused, translate_error
from openmessaging.drivers.retries import RECONNECT_TIMEOUT, Redial, Retries
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.supervisor import detach

CONNECT_TIMEOUT = 5.0
"""The connect timeout per host, in seconds."""
_HEARTBEAT = 10
_CLOSE_GRACE = 1.0
"""How long a call may take to raise its own error after its channel closed, in seconds."""
_STREAMS_SINCE = (3, 9)
_MAX_IDLE_CHANNELS = 16


class Link:
    """A connection that reconnects on demand. `timeout` is OPERATION_TIMEOUT in seconds."""

    def __init__(
        self, servers: Servers, vhost: str, timeout: float = RECONNECT_TIMEOUT, *, is_amazon_mq: bool = False
    ) -> None:
        self._servers = servers
        self._vhost = vhost
        self._connection: Any = None
        self._timeout = timeout
        unreachable = partial(translate_error, what="RabbitMQ cannot be reached")
        self._redial = Redial(Retries("rabbitmq", timeout), self._connect, unreachable)
        self._closed = False
        self._idle_channels: list[Channel] = []
        """A pool of open channels, which are reused for reading RabbitMQ streams."""
        self.user = servers.user
        self.is_cluster = len(servers.addresses) > 1
        """Whether the URL names several nodes. AMQP does not tell how many there are."""
        self.is_amazon_mq = is_amazon_mq
        self.consumer_limit: int | None = None
        """The number of consumers that a channel may have, once RabbitMQ has closed a connection for exceeding it."""

    @property
    def version(self) -> tuple[int, int]:
        """RabbitMQ's major and minor version; zeros if it is not known."""
        properties = getattr(self._connection, "server_properties", {})
        found = re.match(r"(\d+)\.(\d+)", str(properties.get("version", "")))
        return (int(found[1]), int(found[2])) if found else (0, 0)

    @asynccontextmanager
    async def spare(self) -> AsyncIterator[Link]:
        """Provide a second link for the duration of a block, for a request that may cost its connection."""
        link = Link(self._servers, self._vhost, self._timeout)
        try:
            yield link
        finally:
            await link.close()

    async def open(self) -> None:
        """Connect.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` when no host can be reached, `Code.UNAUTHORIZED` for an account it
        refuses.
        """
        try:
            self._connection = await self._dial()
        except OMSRuntimeException:
            raise
        except Exception as cause:
            hosts = ", ".join(f"{host}:{port}" for host, port in self._servers.addresses)
            step = "Start it, and check host, port and vhost"
            problem = str(cause) or "no answer"
            if "Connection.OpenOk" in problem:
                problem = f"it is missing, or {self.user} has no permissions in it"
                step = "Check the vhost (rabbitmqctl list_vhosts, list_user_permissions)"
            reason = f"RabbitMQ at {hosts}, vhost {self._vhost}: {problem}"
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=step) from cause

    async def connection(self, within: float | None = None) -> Any:
        """Return the connection, reconnecting if needed.

        Raises `Code.SERVICE_NOT_AVAILABLE` after `within` seconds, which default to those of `Retries.begin`.
        """
        if not self._is_open():
            await self._redial.until(self._is_open, within)
        return self._connection

    def _is_open(self) -> bool:
        return self._connection is not None and bool(self._connection.is_opened)

    async def _connect(self) -> None:
        self._connection = await self._dial()

    async def _dial(self) -> Any:
        if self._closed:
            raise closed()
        servers = self._servers
        failure: BaseException = ConnectionError("no host was given")
        for _ in range(len(servers.addresses)):
            host, port = servers.addresses[0]
            url = URL.build(
                scheme="amqps" if servers.tls else "amqp",
                user=servers.user,
                password=servers.key(),
                host=host,
                port=port,
                path="/" + self._vhost.replace("%", "%25").replace("/", "%2F"),
                query={"heartbeat": str(_HEARTBEAT), "name": "openmessaging"},
                encoded=False,
            )
            connection = Connection(url)
            connecting = asyncio.ensure_future(connection.open(servers.tls))  # it too would swallow a cancellation
            connecting.add_done_callback(lambda task: task.cancelled() or task.exception())
            try:
                await asyncio.wait([connecting], timeout=CONNECT_TIMEOUT)
                if not connecting.done() or connecting.cancelled():
                    raise TimeoutError
                connecting.result()
            except Exception as cause:
                if is_login_failure(cause):
                    raise refused(servers.user) from cause
                failure = cause
                servers.addresses.append(servers.addresses.pop(0))
            else:
                return connection
            finally:
                connecting.cancel()
        raise failure

    async def channel(self, confirms: bool = False, within: float | None = None) -> Channel:
        """Open a new channel. Raises like `connection`."""
        while True:
            connection = await self.connection(within)
            try:
                made: Channel = await while_open(connection, connection.open_channel(confirms))
            except LOST:
                if connection.is_opened:
                    raise
            else:
                return made

    @asynccontextmanager
    async def _lend_channel(self, reads_streams: bool) -> AsyncIterator[Channel]:
        idle = self._take_idle_channel() if reads_streams else None
        channel = idle or await self.channel()
        try:
            yield channel
        except asyncio.CancelledError:
            self.end(channel)
            raise
        except Exception:
            await asyncio.wait([self.end(channel)])
            raise

        is_kept = reads_streams and self._keep_idle_channel(channel)
        if not is_kept:
            await asyncio.wait([self.end(channel)])

    def _keep_idle_channel(self, channel: Channel) -> bool:
        """Put a channel back into the pool after a read of a stream. Returns False if it must be closed instead.

        RabbitMQ 3.10.8 never frees some 5 kB for each channel that has read a stream, so the channels are used again.
        """
        # An older server would take an ordinary queue for a stream, and delete the messages that are acknowledged.
        if not channel.is_writable or self.version < _STREAMS_SINCE:
            return False

        channel.finish_consumers()
        if len(self._idle_channels) >= _MAX_IDLE_CHANNELS:
            return False

        self._idle_channels.append(channel)
        return True

    def _take_idle_channel(self) -> Channel | None:
        while self._idle_channels:
            channel = self._idle_channels.pop()
            if channel.is_writable and channel.connection is self._connection and self._is_open():
                return channel
        return None

    def end(self, channel: Channel) -> asyncio.Task[None]:
        """Close a channel in a task of its own. aiormq would swallow a cancellation of the task that calls it."""

        async def close() -> None:
            with suppress(Exception):
                await channel.close()

        return detach("rabbitmq-channel-close", close())

    async def call[T](
        self, what: str, act: Callable[[Channel], Coroutine[Any, Any, T]], *, reads_streams: bool = False
    ) -> T:
        """Run `act` on a temporary channel, because a failed declaration closes its channel. Retries if the connection
        is lost; errors pass through `translate_error`.

        With `reads_streams`, `act` may only consume from streams, and its channel serves later reads too.
        """
        for last in (False, False, True):
            try:
                async with self._lend_channel(reads_streams) as channel:
                    return await while_open(channel, act(channel))
            except OMSRuntimeException:
                raise
            except Exception as failure:
                if last or not isinstance(failure, LOST):
                    raise translate_error(failure, what) from failure
        raise AssertionError

    async def close(self) -> None:
        """Disconnect."""
        self._closed = True
        self._redial.cancel()
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(Exception):
                async with asyncio.timeout(CONNECT_TIMEOUT):
                    await connection.close()


async def while_open[T](owner: Any, work: Awaitable[T]) -> T:
    """Await an operation of a connection or channel (`owner`).

    Raises ConnectionError if `owner` closes meanwhile. aiormq would raise a bare Exception, or cancel the caller.
    """
    task = asyncio.ensure_future(work)
    closing = owner.closing
    try:
        await asyncio.wait((task, closing), return_when=asyncio.FIRST_COMPLETED)
        if not task.done():
            await asyncio.wait((task,), timeout=_CLOSE_GRACE)
        if not task.done() or task.cancelled():
            raise ConnectionError("the connection was lost")
        failure = task.exception()
        if type(failure) is Exception:
            raise ConnectionError("the connection was lost") from failure
        return task.result()
    finally:
        task.cancel()
        closing.cancel()  # `owner.closing` returns a new future each time
