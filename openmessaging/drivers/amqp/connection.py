"""The connection to a broker, opened on demand and reopened when lost."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from openmessaging.drivers.amqp.failures import UNAUTHORIZED, translate_error
from openmessaging.drivers.amqp.links import LinkEnded
from openmessaging.drivers.amqp.url import FOR_RABBITMQ
from openmessaging.drivers.amqp.wire import Wire, dial
from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.partial import closed
from openmessaging.drivers.retries import RECONNECT_TIMEOUT, Redial, Retries
from openmessaging.model.errors import Code, OMSRuntimeException, error


class Link:
    """A connection that reconnects on demand."""

    def __init__(self, servers: Servers, timeout: float = RECONNECT_TIMEOUT) -> None:
        self._servers = servers
        self._wire: Wire | None = None
        unreachable = partial(translate_error, what="the broker cannot be reached")
        self._redial = Redial(Retries("amqp", timeout), self._connect, unreachable)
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

    async def wire(self, within: float | None = None) -> Wire:
        """Return the connection, reconnecting if needed.

        Raises `Code.SERVICE_NOT_AVAILABLE` after `within` seconds, which default to those of `Retries.begin`.
        """
        if not self._is_open():
            await self._redial.until(self._is_open, within)
        assert self._wire is not None
        return self._wire

    def _is_open(self) -> bool:
        return self._wire is not None and not self._wire.lost.done()

    async def _connect(self) -> None:
        self._wire = await self._dial()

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
        self._redial.cancel()
        wire, self._wire = self._wire, None
        if wire is not None:
            with suppress(OSError):
                await wire.close()
