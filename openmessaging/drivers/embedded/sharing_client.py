"""The client of a store owned by another process. It takes over the store when the owner exits."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Awaitable, Callable
from functools import partial

from openmessaging.drivers.embedded.endpoint import Address, client_name, read_endpoint
from openmessaging.drivers.embedded.handshake import authenticate_as_client, authenticate_blocking
from openmessaging.drivers.embedded.ownership import may_own, with_keeper
from openmessaging.drivers.oms.blocking import Peer
from openmessaging.drivers.oms.channel import CONNECT_SHARE, Channel
from openmessaging.drivers.oms.connection import Connection, hello
from openmessaging.drivers.oms.driver import OmsDriver
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.storage.lock import holder
from openmessaging.system.attempts import Attempts

MAX_PAUSE = 0.05
"""The most seconds between attempts to reach or become the next owner."""
OPEN_TIMEOUT = 10.0
"""Seconds to wait for the owner on opening; it may still be opening the store itself."""
REMOTE_OWNER_TIMEOUT = 1.0
"""The same timeout if the owner appears to be on another machine, as it does from a container."""

TakeOver = Callable[[], Awaitable[bool]]
"""Tries to become the store's owner; returns whether this process owns it."""


class SharingClientDriver(OmsDriver):
    """The driver of a process that opened the store as a client, even if it has since taken over."""

    def __init__(self, channel: Channel, release: Callable[[], Awaitable[None]]) -> None:
        super().__init__(channel)
        self._release: Callable[[], Awaitable[None]] | None = release

    async def close(self) -> None:
        """Disconnect. A store that this process took over closes with its last user."""
        await super().close()
        release, self._release = self._release, None
        if release is not None:
            await release()


async def open_client(
    directory: str, take_over: TakeOver, release: Callable[[], Awaitable[None]], timeout: float
) -> SharingClientDriver:
    """Connect to a store's owner. `timeout` is the operation timeout in seconds.

    Raises `Code.SERVICE_NOT_AVAILABLE`, naming the owner's process and host, if it does not answer or is on another
    machine; `Code.UNSUPPORTED_VERSION` if it uses another protocol version; as `open_store` if this process takes over.
    """
    loop = asyncio.get_running_loop()
    connect_timeout = CONNECT_SHARE * timeout
    channel = Channel(_Connector(directory, take_over, connect_timeout), random.SystemRandom(), timeout, MAX_PAUSE)
    since, attempts = loop.time(), Attempts(min(connect_timeout, OPEN_TIMEOUT), longest=MAX_PAUSE)
    while True:
        try:
            await channel.open()
        except OMSRuntimeException as cause:
            if cause.code == Code.UNSUPPORTED_VERSION:
                raise error(
                    Code.UNSUPPORTED_VERSION, f"{_owner(directory)} has {directory} open: {cause.reason}"
                ) from cause
            if cause.code != Code.REQUEST_TIMEOUT:
                raise
            failure: BaseException = cause
        except OSError as cause:
            failure = cause
        else:
            return SharingClientDriver(channel, release)
        remote = (holder(directory) or {}).get("host") not in (socket.gethostname(), None)
        if (remote and loop.time() - since >= REMOTE_OWNER_TIMEOUT) or not await attempts.pause():
            raise _unreachable(directory, remote) from failure


class _Connector:
    """Connects to the owner. If there is none, this process takes over and connects to itself."""

    def __init__(self, directory: str, take_over: TakeOver, connect_timeout: float) -> None:
        self._directory = directory
        self._connect_timeout = connect_timeout
        self._take_over = take_over
        self._hello = hello(with_keeper(client_name()))

    async def __call__(self, make: Callable[[], Connection]) -> Connection:
        try:
            return await self._connect(make)
        except OMSRuntimeException:
            raise  # an OMSTimeOutException is also an OSError, but the owner accepted the connection
        except OSError:
            if not await self._take_over():
                raise
        return await self._connect(make)

    async def _connect(self, make: Callable[[], Connection]) -> Connection:
        address = read_endpoint(self._directory)
        if address is None:
            raise ConnectionRefusedError(f"no process serves {self._directory}")
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(self._connect_timeout):
            if address.unix:
                peer = Peer(address.family, address.socket_path(self._directory))
                _, link = await loop.create_unix_connection(make, peer.address)
            else:
                handshake = partial(authenticate_blocking, secret=address.secret)
                peer = Peer(address.family, ("127.0.0.1", address.port), handshake=handshake)
                link = await _connect_tcp(address, make)
            await link.open(self._hello, peer)
        return link


async def _connect_tcp(address: Address, make: Callable[[], Connection]) -> Connection:
    loop = asyncio.get_running_loop()
    connection = socket.socket()
    try:
        connection.setblocking(False)
        await loop.sock_connect(connection, ("127.0.0.1", address.port))
        await authenticate_as_client(connection, address.secret)
        _, link = await loop.create_connection(make, sock=connection)
    except BaseException:
        connection.close()
        raise
    return link


def _owner(directory: str) -> str:
    owner = holder(directory) or {}
    return f"process {owner.get('pid', '?')} on host {owner.get('host', '?')}"


def _unreachable(directory: str, remote: bool) -> OMSRuntimeException:
    if remote:
        text = f"the store {directory} is in use by {_owner(directory)}, which cannot be reached from this machine"
        step = "Run `oms serve --store DIR` there, and open oms:oms://HOST:PORT/REGION here"
    elif not may_own(directory):
        text = f"no process serves the store {directory}, and this process leaves serving it to its parent"
        step = "Check whether that process has ended or is suspended"
    else:
        text = f"the store {directory} is in use by {_owner(directory)}, which does not answer"
        step = "Check whether it is suspended or busy; ending it frees the store"
    return error(Code.SERVICE_NOT_AVAILABLE, text, next_step=step, kind=ErrorKind.LOCKED)
