"""A Mosquitto for the tests of a module; every test has queues of its own."""

import uuid
from collections.abc import Iterator

import pytest

from openmessaging.testing.servers import Server
from openmessaging.testing.servers.plugin import serve


@pytest.fixture(scope="module")
def mosquitto_server(request: pytest.FixtureRequest) -> Iterator[Server]:
    yield from serve(request, "mosquitto")


@pytest.fixture
def server(mosquitto_server: Server) -> Server:
    return mosquitto_server


@pytest.fixture
def queue() -> str:
    return f"orders.{uuid.uuid4().hex[:8]}"
