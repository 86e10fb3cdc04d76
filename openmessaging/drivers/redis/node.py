"""One connection to one server.

redis-py's client takes a pooled connection per call. A batching driver needs ordered commands in one packet, so it uses
the client only to connect and log in, and then writes and parses with hiredis.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from ssl import SSLContext
from typing import Any

import msgspec
import redis
from hiredis import HiredisError, Reader
from redis._parsers import BaseParser
from redis.asyncio.connection import AbstractConnection, Connection, SSLConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, AuthorizationError, BusyLoadingError, RedisError, ResponseError

from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.redis.packing import pack_commands
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.alarm import Alarm

CONNECT_TIMEOUT = 5.0
"""The connect timeout per host, in seconds."""
REPLY_TIMEOUT = 10.0
"""The reply timeout in seconds, on top of a command's blocking time. The connection then counts as broken."""
_READ_BYTES = 1 << 16
Address = tuple[str, int]
Command = Sequence[Any]


class ConnectionLost(Exception):
    """The error for a server that is unreachable or temporarily cannot serve. `sent`: whether the commands may have
    run."""

    def __init__(self, text: str, sent: bool = False, next_step: str = "Start it: redis-server") -> None:
        super().__init__(text)
        self.sent = sent
        self.next_step = next_step

    def error(self) -> OMSRuntimeException:
        """Build the error for a caller: `Code.REQUEST_TIMEOUT` if `sent`, or else `Code.SERVICE_NOT_AVAILABLE`."""
        text = f"Redis is unavailable: {self}".removesuffix(".")
        if self.sent:
            return error(Code.REQUEST_TIMEOUT, f"{text}; the call may have taken effect", next_step=self.next_step)
        return error(Code.SERVICE_NOT_AVAILABLE, text, next_step=self.next_step)


class Node:
    """An open connection, for one task at a time."""

    def __init__(self, address: Address, connection: AbstractConnection) -> None:
        self.address = address
        self.connection = connection
        self.facts: dict[bytes, Any] = {}
        """The reply to HELLO, which needs no permission; empty if the server does not know the command."""
        self._loop = asyncio.get_running_loop()
        self._deadline = math.inf
        """Loop time at which the running pipeline times out."""
        self._replies = Reader(replyError=_error_reply)
        self._alarm = Alarm(self._abort_if_overdue)

    @property
    def mode(self) -> bytes:
        """`standalone`, `sentinel` or `cluster`."""
        return bytes(self.facts.get(b"mode", b"standalone"))

    def check_master(self) -> None:
        """Raise ConnectionLost if the server is a replica. In a cluster a replica redirects instead."""
        if self.mode != b"cluster" and self.facts.get(b"role", b"master") != b"master":
            raise ConnectionLost(
                f"{shown(self.address)} is a replica", next_step="Put the master or the Sentinels in the URL"
            )

    async def ask(self, *commands: Command, wait: float = 0.0) -> list[Any]:
        """Run a pipeline that may block for `wait` seconds, and return its replies, including error replies.

        Raises ConnectionLost. After any exception the node must be closed.
        """
        reader, writer = self.connection._reader, self.connection._writer
        # A server that has closed an idle connection gets nothing more, so its commands have certainly not run.
        if reader is None or writer is None or reader.at_eof() or (transport := writer.transport).is_closing():
            raise ConnectionLost(f"the connection to {shown(self.address)} was lost")
        answers: list[Any] = []
        packed = pack_commands(commands)
        self._deadline = self._loop.time() + REPLY_TIMEOUT + wait
        self._alarm.set(self._deadline)
        try:
            transport.write(packed)  # waiting for the replies also waits until it is written
            for _ in commands:
                while (answer := self._replies.gets()) is False:  # incomplete: RESP2 has no booleans
                    if not (data := await reader.read(_READ_BYTES)):
                        raise ConnectionError(f"{shown(self.address)} closed the connection")
                    self._replies.feed(data)
                if isinstance(answer, RedisError) and not isinstance(answer, ResponseError):
                    raise answer  # about the connection, such as too many clients
                answers.append(answer)
        except (RedisError, HiredisError, OSError) as cause:
            reason = str(cause) if self._loop.time() < self._deadline else ""
            raise ConnectionLost(reason or f"{shown(self.address)} did not answer in time", sent=True) from cause
        finally:
            self._deadline = math.inf
        return answers

    def _abort_if_overdue(self) -> None:
        if self._loop.time() < self._deadline:
            self._alarm.set(self._deadline)
        elif (writer := self.connection._writer) is not None:
            writer.transport.abort()  # `disconnect` would first wait for a frozen server to take what is unsent

    async def close(self) -> None:
        """Disconnect."""
        self._alarm.cancel()
        await self.connection.disconnect(nowait=True)


def _error_reply(text: str) -> Exception:
    """The exception of redis-py for an error reply. LOADING and NOAUTH count as replies, not as connection errors."""
    refused: Exception = BaseParser.parse_error(text)  # type: ignore[no-untyped-call]
    if isinstance(refused, BusyLoadingError | AuthenticationError):
        return ResponseError(f"{'LOADING' if isinstance(refused, BusyLoadingError) else 'NOAUTH'} {refused}")
    return refused


class Dialer(msgspec.Struct, frozen=True):
    """Opens connections with one account."""

    servers: Servers
    check_host: Callable[[str], None]
    """Raises if the password would be sent to a host in cleartext. Sentinels and clusters name hosts that the URL does
    not."""
    database: int = 0
    silent: set[Address] = set()
    """The servers that gave no answer when they were last asked together with others."""

    async def dial(self, address: Address) -> Node:
        """Connect and log in. Raises ConnectionLost; `Code.UNAUTHORIZED`; `Code.BAD_PARAMETER` for a wrong database."""
        self.check_host(address[0])
        connection = self._connection(*address)
        node = Node(address, connection)
        try:
            await self._greet(node, connection)
        except BaseException:
            await node.close()
            raise
        return node

    async def _greet(self, node: Node, connection: AbstractConnection) -> None:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT + REPLY_TIMEOUT):
                await connection.connect()  # type: ignore[no-untyped-call]
            hello, *selected = await node.ask(("HELLO", 2), *([("SELECT", self.database)] if self.database else ()))
            if isinstance(hello, ResponseError) and str(hello).startswith("NOAUTH"):
                raise hello
        except (AuthenticationError, AuthorizationError, ResponseError) as cause:
            step = "Check the account of the URL and the attribute ACCOUNT_KEY; for Sentinels, SENTINEL_PASSWORD"
            if self.servers.user:
                step += ". Accounts are not replicated, so each node needs its own ACL SETUSER"
            raise error(
                Code.UNAUTHORIZED, f"{shown(node.address)}: {str(cause).rstrip('.')}", next_step=step
            ) from cause
        except (RedisError, OSError, ConnectionLost) as cause:
            raise ConnectionLost(str(cause) or f"{shown(node.address)} did not answer in time") from cause
        if not isinstance(hello, ResponseError):
            node.facts = as_dict(hello)
        if selected and isinstance(selected[0], ResponseError) and node.mode != b"sentinel":
            step = (
                "Name a database that the server has, and allow SELECT. Clusters and many managed services have only 0"
            )
            raise bad_argument(f"database {self.database}: {selected[0]}", next_step=step, field="database")

    def _connection(self, host: str, port: int) -> AbstractConnection:
        facts: dict[str, Any] = {
            "host": host,
            "port": port,
            "username": self.servers.user or None,
            "password": self.servers.key() or None,  # read each time: it may have been rotated
            "socket_connect_timeout": CONNECT_TIMEOUT,
            "socket_timeout": None,
            "protocol": 2,
            "retry": Retry(NoBackoff(), 0),
        }
        if hasattr(redis, "DriverInfo"):  # To tell the server its version, redis-py would search all packages for it.
            facts["driver_info"] = None

        if self.servers.tls is None:
            return Connection(**facts)
        secure = SSLConnection(**facts)
        secure.ssl_context = _TlsContext(self.servers.tls)  # type: ignore[assignment] # only `get` is used
        return secure


class _TlsContext:
    """Supplies an existing TLS context to redis-py."""

    def __init__(self, context: SSLContext) -> None:
        self._context = context

    def get(self) -> SSLContext:
        return self._context


def shown(address: Address) -> str:
    """Format an address as `host:port`."""
    return f"{address[0]}:{address[1]}"


def parse_info(reply: object) -> dict[bytes, bytes]:
    """Return the fields of a reply to INFO, or none if the command was refused."""
    if not isinstance(reply, bytes):
        return {}

    fields = (line.partition(b":") for line in reply.splitlines())
    return {name: value for name, _, value in fields}


def as_dict(flat: Sequence[Any]) -> dict[bytes, Any]:
    """Convert a flat list of names and values to a dict."""
    return dict(zip(flat[::2], flat[1::2], strict=True))
