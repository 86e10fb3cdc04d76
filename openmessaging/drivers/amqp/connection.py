"""The connection to a broker, opened on demand and reopened when lost."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from openmessaging.drivers.amqp.failures import UNAUTHORIZED, translate_error
from openmessaging.drivers.amqp.links import LinkEnded
from openmessaging.drivers.amqp.url import FOR_RABBITMQ
from openmessaging.drivers.amqp.wire import Wire, dial
from openmessaging.drivers.connecting import RECONNECT_TIMEOUT, Servers, reconnect
from openmessaging.drivers.partial import closed
from openmessaging.model.errors import Code, OMSRuntimeException, error


class Link:
    """A connection that reconnects on demand."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._wire: Wire | None = None
        self._lock = asyncio.Lock()
        self._closed = False

    async def open(self) -> None:
        """Connect.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` when no host can be reached, `Code.UNAUTHORIZED` for an account it
        refuses.
        """
        try:
            self._wire = await self._dial()
        except OMSRuntimeException:  # OMSTimeOutException is an OSError too
            raise
        except OSError as cause:
            hosts = ", ".join(f"{host}:{port}" for host, port in self._servers.addresses)
            reason = f"no broker that speaks AMQP 1.0 answers at {hosts}: {str(cause) or 'no answer'}"
            step = f"Start it, and check host and port. {FOR_RABBITMQ}"
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=step) from cause

    async def wire(self, within: float = RECONNECT_TIMEOUT) -> Wire:
        """Return the connection, reconnecting if needed. Raises `Code.SERVICE_NOT_AVAILABLE` after `within` seconds."""
        if self._wire is not None and not self._wire.lost.done():
            return self._wire
        deadline = asyncio.get_running_loop().time() + within
        async with self._lock:
            while self._wire is None or self._wire.lost.done():
                try:
                    self._wire = await reconnect(self._dial, OSError, deadline)
                except OMSRuntimeException:
                    raise
                except OSError as failure:
                    raise translate_error(failure, "the broker cannot be reached") from failure
            return self._wire

    async def _dial(self) -> Wire:
        if self._closed:
            raise closed()
        servers = self._servers
        failure: OSError = ConnectionError("no host was given")
        for _ in range(len(servers.addresses)):
            host, port = servers.addresses[0]
            try:
                return await dial(host, port, servers.user, servers.key(), servers.tls)
            except OMSRuntimeException:  # OMSTimeOutException is an OSError too
                raise
            except OSError as cause:  # includes TimeoutError
                if isinstance(cause, LinkEnded) and cause.condition == UNAUTHORIZED:
                    step = f"Check the account of the URL and the attribute ACCOUNT_KEY. {FOR_RABBITMQ}"
                    who = servers.user or "a client without an account"
                    raise error(Code.UNAUTHORIZED, f"the broker refuses {who}: {cause}", next_step=step) from cause
                failure = cause
                servers.addresses.append(servers.addresses.pop(0))
        raise failure

    async def close(self) -> None:
        """Disconnect."""
        self._closed = True
        wire, self._wire = self._wire, None
        if wire is not None:
            with suppress(OSError):
                await wire.close()
