"""A client's registration with a proxy, which delivers only to registered clients that send heartbeats."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from openmessaging.drivers.rocketmq.connection import CALL_TIMEOUT, Proxy
from openmessaging.drivers.rocketmq.failures import NO_GROUP, ConnectionLost, ProxyError, check
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import supervise

_BAD = 40000
_HEARTBEAT = 10.0
"""Seconds between heartbeats; proxies drop a silent client after a minute or two."""


class Client:
    """A telemetry stream with heartbeats. `settings` are sent by `register` and may be changed before it;
    `on_command` receives the proxy's commands."""

    def __init__(self, proxy: Proxy, settings: Any, on_command: Callable[[Any], object] | None = None) -> None:
        self.proxy = proxy
        self._on_command = on_command
        self._telemetry: Any = None
        self._registered_at = -1
        """The index of the proxy that knows this client."""
        self._reader: asyncio.Task[None] | None = None
        self._registering = asyncio.Lock()
        self.settings = settings
        self.name = f"{proxy.client_prefix}-{secrets.token_hex(8)}"
        self.fifo = False
        """Whether the proxy reports the consumer group as FIFO."""
        self.largest = 0
        """The proxy's maximum body size in bytes."""

    async def ensure_registered(self) -> None:
        """Register unless already registered. Raises ConnectionLost, ProxyError."""
        async with self._registering:
            if self._telemetry is None or self._telemetry.done() or self._registered_at != self.proxy.current:
                await self._register()

    async def call(self, name: str, request: Any) -> Any:
        """Make a call that a proxy takes only from a client it knows. Raises ConnectionLost, ProxyError."""
        await self.ensure_registered()
        return await self.proxy.call(name, self.name, request)

    async def register(self) -> None:
        """Register again with the current settings. Raises ConnectionLost, ProxyError."""
        async with self._registering:
            await self._register()

    async def _register(self) -> None:
        import grpc

        used, telemetry = self.proxy.current, self.proxy.stream("Telemetry", self.name)
        try:
            async with asyncio.timeout(CALL_TIMEOUT):
                await telemetry.write(self.proxy.calls.TelemetryCommand(settings=self.settings))
                answer = await telemetry.read()
                if answer.HasField("status"):
                    check(answer.status)
                self.fifo = answer.settings.subscription.fifo
                self.largest = answer.settings.publishing.max_body_size
        except (grpc.RpcError, TimeoutError, asyncio.InvalidStateError, AttributeError) as failure:  # the last: EOF
            telemetry.cancel()
            if getattr(failure, "code", str)() is grpc.StatusCode.INVALID_ARGUMENT:
                said: str = failure.details()  # type: ignore[union-attr] # an RpcError
                raise ProxyError(NO_GROUP if "group not found" in said else _BAD, said) from failure
            raise self.proxy.lost(used, failure) from failure
        except BaseException:
            telemetry.cancel()
            raise
        self.disconnect()
        self._telemetry, self._registered_at = telemetry, used
        read = partial(self._read_commands, telemetry)
        self._reader = supervise("rocketmq-telemetry", read, on_failure=lambda _: telemetry.cancel())

    async def _read_commands(self, telemetry: Any) -> None:
        """Read the proxy's commands and send heartbeats until the stream ends."""
        import grpc

        beating = supervise("rocketmq-heartbeat", self._beat)
        try:
            while (command := await telemetry.read()) is not grpc.aio.EOF:
                if self._on_command is not None:
                    self._on_command(command)
        except grpc.RpcError, asyncio.InvalidStateError:
            pass  # the next use registers again
        finally:
            beating.cancel()
            telemetry.cancel()

    async def _beat(self) -> None:
        group = self.settings.subscription.group if self.settings.HasField("subscription") else None
        request = self.proxy.calls.HeartbeatRequest(group=group, client_type=self.settings.client_type)
        while True:
            await asyncio.sleep(_HEARTBEAT)
            with suppress(ConnectionLost, ProxyError, OMSRuntimeException):  # The last is of the account's key.
                await self.proxy.call("Heartbeat", self.name, request)

    def disconnect(self) -> None:
        """Cancel the stream without notifying the proxy."""
        if self._reader is not None:
            self._reader.cancel()
        if self._telemetry is not None:
            self._telemetry.cancel()

    async def close(self) -> None:
        """Unregister, if the proxy is reachable."""
        if self._telemetry is None:
            return
        group = self.settings.subscription.group if self.settings.HasField("subscription") else None
        with suppress(ConnectionLost, ProxyError):
            request = self.proxy.calls.NotifyClientTerminationRequest(group=group)
            await self.proxy.call("NotifyClientTermination", self.name, request, timeout=1.0)
        self.disconnect()
