"""The server's connection to the pipelines that it manages, and who may use it."""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING

from openmessaging.endpoint.security import Action
from openmessaging.endpoint.spi import Driver
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.runtime.environment import attributes_in
from openmessaging.server.http.auth import require
from openmessaging.server.http.clients import RequestAccessPoint
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.settings import HttpLimits
from openmessaging.system.loops import shielded

if TYPE_CHECKING:
    from openmessaging.connectors.worker import Connect


class ConnectCluster:
    """The pipelines in the server's own store, or in the system that `http.connect_url` names."""

    def __init__(self, driver: Driver, settings: HttpLimits) -> None:
        self._own = RequestAccessPoint(driver, DEFAULT_NAMESPACE)
        self._other = _access_point(settings.connect_url)
        self._state = _access_point(settings.connect_state)
        self._client: Connect | None = None
        self._probe: asyncio.Task[bool] | None = None

    async def client(self) -> Connect:
        """The control client, which checks no permissions.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) if it cannot connect.
        """
        from openmessaging.connectors.worker import Connect

        try:
            for each in filter(None, (self._other, self._state)):
                await each.get_driver()
        except OMSRuntimeException as cause:
            reason = f"the pipelines cannot be reached: {cause.reason}"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=cause.next_step) from cause
        self._client = self._client or Connect(self._other or self._own, state=self._state)
        return self._client

    async def ready(self) -> bool:
        """Whether the status can be read and no task or worker is failing.

        Anyone may ask, so concurrent calls share one read.
        """
        if self._probe is None or self._probe.done():
            self._probe = asyncio.create_task(self._none_failed())
        return await shielded(self._probe)

    async def _none_failed(self) -> bool:
        try:
            client = await self.client()
            pipelines = await client.pipelines()
            workers = await client.workers()
        except OMSRuntimeException:
            return False
        return all(each.state != "FAILED" for each in pipelines) and not any(each.problems for each in workers)

    async def close(self) -> None:
        """Disconnect from other systems."""
        if self._probe is not None and self._probe.cancel():
            await asyncio.wait([self._probe])
        for each in filter(None, (self._other, self._state)):
            await each.close()


async def as_viewer(request: Request) -> Connect:
    """The client, for reading the status.

    Raises OMSSecurityException (`Code.FORBIDDEN`) without `look *` or `admin *`.
    """
    if not request.identity.mask("") & (Action.LOOK | Action.ADMIN):  # keeps permitted polls out of the audit log
        require(request, Action.LOOK, "see pipelines")
    return await request.app.connect.client()


async def as_admin(request: Request) -> Connect:
    """The client, for everything else. Raises OMSSecurityException (`Code.FORBIDDEN`) without `admin *`."""
    require(request, Action.ADMIN, f"{request.method} {request.path:.200}")
    return await request.app.connect.client()


def _access_point(url: str) -> AccessPoint | None:
    """An access point with the credentials that the command line would use."""
    attributes = attributes_in(os.environ)
    return connect(url, attributes) if url else None
