"""The HTTP client against servers that are down, refuse it, or are no registry."""

import socket

import pytest

from openmessaging.errors import OMSRuntimeException
from openmessaging.schemas import connect
from tests.connectors.lazy import LazyModule
from tests.schemas.samples import avro

web, test_utils = LazyModule("aiohttp.web"), LazyModule("aiohttp.test_utils")


async def answered(status, body, call):
    async def handle(_):
        return web.Response(status=status, text=body)

    async with test_utils.RawTestServer(handle) as server, connect(str(server.make_url(""))) as registry:
        return await call(registry)


@pytest.mark.parametrize(
    ("status", "body", "kind", "text"),
    [
        (401, '{"message": "who are you"}', "unauthorized", "who are you"),
        (403, "", "forbidden", "status 403"),
        (503, "<html>", "unavailable", "status 503"),
        (429, "", "unavailable", "status 429"),
        (404, "<html>", "cannot_connect", "does not answer like a schema registry"),
        (200, "[1]", "cannot_connect", "does not answer like a schema registry"),
        (200, '{"schema": "{}"}', "cannot_connect", "lacks its subject"),
    ],
)
async def test_an_answer_tells_an_outage_from_wrong_settings(status, body, kind, text):
    with pytest.raises(OMSRuntimeException, match=text) as raised:
        await answered(status, body, lambda registry: registry.get("s"))
    assert (raised.value.kind, raised.value.retryable) == (kind, kind == "unavailable")


async def test_any_schema_fits_a_subject_that_another_registry_does_not_know():
    def check(registry):
        return registry.check("s", avro("a"))

    assert await answered(404, '{"error_code": 40401}', check) == []
    with pytest.raises(OMSRuntimeException, match="invalid schema"):
        await answered(422, '{"error_code": 42201, "message": "invalid schema"}', check)


async def test_a_registry_that_is_silent_times_out():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with connect(f"http://127.0.0.1:{silent.getsockname()[1]}", {"OPERATION_TIMEOUT": 50}) as registry:
            with pytest.raises(OMSRuntimeException) as raised:
                await registry.subjects()
    assert raised.value.kind == "timeout"
