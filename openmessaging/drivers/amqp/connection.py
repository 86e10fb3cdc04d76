"""The connection to a broker, opened on demand and reopened when lost, and the translation of its errors."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from openmessaging.drivers.amqp.links import LinkEnded
from openmessaging.drivers.amqp.wire import Wire, dial
from openmessaging.drivers.connecting import RECONNECT_TIMEOUT, Servers, reconnect
from openmessaging.drivers.partial import closed
from openmessaging.model.errors import OMSRuntimeException, error

_REFUSED = "amqp:unauthorized-access"
_NO_PERMISSION = "AMQ229213"
"""Artemis' code for a missing permission, which comes with various error conditions."""
_CODES = {
    _REFUSED: (1403, "Grant the account this permission"),
    "amqp:not-found": (1404, "Create it, or leave auto_create on"),
    "amqp:resource-deleted": (1404, "Create it, and subscribe again"),
    "amqp:resource-limit-exceeded": (1502, "Let consumers catch up, or raise the broker's limits"),
    "amqp:link:message-size-exceeded": (1413, "Send a reference to it instead"),
}
"""AMQP error condition -> (error code, next step)."""


class Link:
    """A connection that reconnects on demand."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._wire: Wire | None = None
        self._lock = asyncio.Lock()
        self._closed = False

    async def open(self) -> None:
        """Connect. Raises OMSRuntimeException 10000 when no host can be reached, 1401 for an account it refuses."""
        try:
            self._wire = await self._dial()
        except OMSRuntimeException:  # OMSTimeOutException is an OSError too
            raise
        except OSError as cause:
            hosts = ", ".join(f"{host}:{port}" for host, port in self._servers.addresses)
            reason = f"no broker that speaks AMQP 1.0 answers at {hosts}: {cause or 'no answer'}"
            step = "Start it, and check host and port. For RabbitMQ, write rabbitmq:// instead"
            raise error(10000, reason, next_step=step) from cause

    async def wire(self, within: float = RECONNECT_TIMEOUT) -> Wire:
        """Return the connection, reconnecting if needed. Raises OMSRuntimeException 1503 after `within` seconds."""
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
                if isinstance(cause, LinkEnded) and cause.condition == _REFUSED:
                    step = "Check the account of the URL and the attribute ACCOUNT_KEY"
                    who = servers.user or "a client without an account"
                    raise error(1401, f"the broker refuses {who}: {cause}", next_step=step) from cause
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


def translate_error(failure: BaseException, what: str) -> OMSRuntimeException:
    """Translate a broker error. `what` describes the operation."""
    if isinstance(failure, OMSRuntimeException):
        return failure
    condition = failure.condition if isinstance(failure, LinkEnded) else ""
    if _NO_PERMISSION in str(failure):
        condition = _REFUSED
    if condition in _CODES:
        code, step = _CODES[condition]
    elif isinstance(failure, OSError) and not condition:
        code, step = 1503, "Start the broker; unconfirmed operations may have succeeded"
    else:
        code, step = 1500, "Check the broker's log"
    translated = error(code, f"{what}: {failure or 'no answer'}", next_step=step)
    translated.__cause__ = failure
    return translated
