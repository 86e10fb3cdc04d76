"""The connection to RocketMQ's proxies, over their gRPC API (apache.rocketmq.v2)."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from openmessaging.drivers.retries import Retries
from openmessaging.drivers.rocketmq.accounts import Account
from openmessaging.drivers.rocketmq.failures import OK, ConnectionLost, ProxyError
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import detach

CALL_TIMEOUT = 10.0
"""The call timeout in seconds."""
_SERVER_ERROR_TIMEOUT = 8.0
"""Seconds for which server errors are retried. They seldom pass, unlike an outage."""
_NOT_CONNECTED = "failed to connect to all addresses"
"""The words in which gRPC reports a call that it has not sent."""


class Proxy:
    """gRPC channels to equivalent proxies, of which one is used until it fails, and the API's message types.

    `dial` opens a channel to a target. `retries` decides how long unreachable servers are retried.
    `client_prefix`: the start of the ids under which clients register.
    """

    def __init__(
        self,
        dial: Callable[[str], Any],
        addresses: Sequence[tuple[str, int]],
        retries: Retries,
        account: Account | None = None,
        client_prefix: str = "oms",
    ) -> None:
        from rocketmq.grpc_protocol import definition_pb2, service_pb2, service_pb2_grpc

        self.types: Any = definition_pb2
        self.calls: Any = service_pb2
        self.retries = retries
        self.account = account
        self.client_prefix = client_prefix
        self._dial = dial
        hosts = [(host.strip("[]"), port) for host, port in addresses]
        self._channels = [dial(f"[{host}]:{port}" if ":" in host else f"{host}:{port}") for host, port in hosts]
        self._stubs: list[Any] = [service_pb2_grpc.MessagingServiceStub(channel) for channel in self._channels]
        self.current = 0
        """The index of the proxy in use."""
        self._working: set[asyncio.Task[object]] = set()
        self._others: dict[tuple[str, int], Proxy] = {}
        address = self.types.Address(host=hosts[0][0], port=hosts[0][1])
        self.endpoints = self.types.Endpoints(scheme=self.types.AddressScheme.IPv4, addresses=[address])

    def at(self, endpoints: Any) -> Proxy:
        """The proxy at a route's endpoints. It shares this proxy's background tasks and closes with it."""
        address = endpoints.addresses[0].host, endpoints.addresses[0].port
        if address not in self._others:
            other = self._others[address] = Proxy(self._dial, [address], self.retries, self.account, self.client_prefix)
            other._working = self._working
        return self._others[address]

    def metadata(self, client: str) -> list[tuple[str, str]]:
        """The gRPC metadata that identifies the client and its account."""
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        metadata = [
            ("x-mq-client-id", client),
            ("x-mq-language", "PYTHON"),
            ("x-mq-client-version", "5.1.2"),
            ("x-mq-protocol", "v2"),
            ("x-mq-date-time", date),
            ("x-mq-request-id", secrets.token_hex(8)),
        ]
        if self.account is not None:
            metadata.append(("authorization", self.account.authorization(date)))
        return metadata

    async def ping(self, timeout: float) -> None:
        """Find a proxy that responds. Raises ConnectionLost; `Code.UNAUTHORIZED` if it refuses the account."""
        for left in reversed(range(len(self._stubs))):
            try:
                await self.call("QueryRoute", "greeter", self.route_request("x"), timeout)
            except ProxyError as refused:  # "no such topic" is a response too
                failure = refused.translate_error("the proxy")
                if failure.code == Code.UNAUTHORIZED:
                    raise failure from refused
            except ConnectionLost:
                if left:
                    continue
                raise
            return

    def route_request(self, topic: str) -> Any:
        """Build the route query for a topic."""
        return self.calls.QueryRouteRequest(topic=self.types.Resource(name=topic), endpoints=self.endpoints)

    async def call(self, name: str, client: str, request: Any, timeout: float = CALL_TIMEOUT) -> Any:
        """Make a unary call. Raises ConnectionLost, ProxyError."""
        import grpc

        used = self.current
        try:
            answer = await getattr(self._stubs[used], name)(request, metadata=self.metadata(client), timeout=timeout)
        except grpc.RpcError as failure:
            raise self.lost(used, failure) from failure
        if answer.status.code != OK:
            raise ProxyError(answer.status.code, answer.status.message or "refused", getattr(answer, "entries", ()))
        return answer

    def stream(self, name: str, client: str, *request: Any, timeout: float | None = None) -> Any:
        """Start a streaming call at the current proxy; its reads raise `grpc.RpcError`."""
        return getattr(self._stubs[self.current], name)(*request, metadata=self.metadata(client), timeout=timeout)

    def lost(self, used: int, failure: Any) -> ConnectionLost:
        """Turn to the proxy after the one that failed, and return the error to raise."""
        if self.current == used:
            self.current = (used + 1) % len(self._stubs)
        details = failure.details() if hasattr(failure, "details") else ""
        reason = details or str(failure) or "no answer"
        return ConnectionLost(f"the proxy: {reason}", sent=_NOT_CONNECTED not in reason)

    async def retry[T](self, about: str, act: Callable[[], Awaitable[T]], *, stores: bool = False) -> T:
        """Retry a call until it gets a response. `stores`: whether it sends messages.

        Raises OMSRuntimeException. When the time is over, that is `Code.SERVICE_NOT_AVAILABLE`, or
        `Code.REQUEST_TIMEOUT` if messages may have been stored.
        """
        outage = self.retries.begin()
        server_errors = Attempts(_SERVER_ERROR_TIMEOUT)
        while True:
            try:
                return await act()
            except ProxyError as refused:
                failure = refused.translate_error(about)
                if not refused.retriable or not (refused.transient or server_errors.left):
                    raise outage.error(failure) from refused
                await outage.wait(failure)
            except ConnectionLost as cause:
                code, step = Code.SERVICE_NOT_AVAILABLE, "Check whether proxy and brokers run, then try again"
                if stores and cause.sent:
                    code, step = Code.REQUEST_TIMEOUT, f"It may have been stored anyway. {step}"
                await outage.wait(error(code, f"{about}: {cause}", next_step=step))

    def spawn(self, request: Callable[[], Awaitable[object]]) -> None:
        """Make a request in the background. It may fail, because brokers repeat the check or the delivery."""

        async def attempt() -> None:
            with suppress(ConnectionLost, ProxyError, OMSRuntimeException):
                await request()

        task = detach("rocketmq-request", attempt())
        self._working.add(task)
        task.add_done_callback(self._working.discard)

    async def settle(self, timeout: float | None = None) -> None:
        """Wait for the current background tasks."""
        if self._working:
            await asyncio.wait(list(self._working), timeout=timeout)

    async def close(self) -> None:
        """Disconnect."""
        for task in self._working:
            task.cancel()
        for each in (self, *self._others.values()):
            for channel in each._channels:
                await channel.close()
