"""ApiVersions: the requests and versions that are served. No features are offered."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client

_SERVED = [m.ApiVersion(api.key, api.oldest, api.newest) for api in m.APIS]


async def handle(_: Client, __: m.ApiVersionsRequest) -> m.ApiVersionsResponse:
    """List the versions."""
    return m.ApiVersionsResponse(api_keys=_SERVED)


def unsupported() -> m.ApiVersionsResponse:
    """The answer, in version 0, to a newer version of this request. The client then asks again."""
    return m.ApiVersionsResponse(Error.UNSUPPORTED_VERSION, _SERVED)
