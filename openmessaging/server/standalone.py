"""The server of `oms dashboard`."""

from __future__ import annotations

import hmac
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from openmessaging.endpoint.security import Identity
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.server.client_app import ClientApplication
from openmessaging.server.http.auth import credentials_of
from openmessaging.server.http.listener import HttpListener
from openmessaging.server.http.origins import Origins
from openmessaging.server.http.protocol.request import Request
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.client import JobClient

TOKEN = "OMS_DASHBOARD_TOKEN"  # noqa: S105 - the variable's name
_MIN_TOKEN = 16


class _Standalone(ClientApplication):
    token: str | None = None
    _site = Origins((), next_step=f"Open it as localhost. Behind a proxy, set {TOKEN} and pass the Host header on")

    def admit(self, request: Request, public: bool) -> Identity:
        """Return a visitor, who is known only by their address.

        Raises OMSSecurityException: `Code.UNAUTHORIZED` without the token, `Code.FORBIDDEN` for a cross-site request.
        """
        self._site.check(request.method, request.path, request.headers, users=self.token is not None)
        if self.token is None or public:
            return Identity("local", "local", peer=request.client, everything=True)

        given = credentials_of(request).key.encode(errors="replace")
        if not hmac.compare_digest(given, self.token.encode(errors="replace")):
            step = f"Sign in with the value of {TOKEN}"
            raise error(Code.UNAUTHORIZED, "this dashboard needs its token", next_step=step)
        return Identity("dashboard", "token", peer=request.client, everything=True)


@asynccontextmanager
async def dashboard(
    access_point: AccessPoint, host: str, port: int, token: str | None = None, *, read_only: bool = False
) -> AsyncIterator[str]:
    """Serve the dashboard of an open access point, and yield its URL.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a missing or short token, `Code.CANNOT_BUILD_AN_ACCESS_POINT`
    if binding fails; OMSUnsupportException.
    """
    step = f"Set {TOKEN} to at least {_MIN_TOKEN} characters that nobody can guess"
    if token is None and not is_loopback(host):
        raise bad_argument(f"anyone who can reach {host} could run tasks", next_step=step, field="listen")
    if token is not None and len(token) < _MIN_TOKEN:
        raise bad_argument("the token is too short", next_step=step, field=TOKEN)

    async with access_point.create_producer() as producer:
        driver = await access_point.get_driver()
        catalog = Catalog(JobClient(access_point, producer))
        application = _Standalone(catalog, producer, driver, read_only=read_only)
        application.token = token

        listener = HttpListener(application, host, port)
        try:
            await _listen(listener, host, port)
            yield listener.url
        finally:
            await listener.close()


async def _listen(listener: HttpListener, host: str, port: int) -> None:
    try:
        await listener.listen(host, port)
    except (OSError, ValueError) as cause:
        step = "Give another address as --listen"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"cannot listen: {cause}", next_step=step) from cause
