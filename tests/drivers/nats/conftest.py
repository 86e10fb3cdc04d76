"""A real server with JetStream for each file of tests."""

import secrets
from collections.abc import Iterator

import pytest

from openmessaging.testing.servers import Nats
from openmessaging.testing.servers.plugin import serve

SYNCED = {"sync_always": True}
"""What the servers of the tests do."""


@pytest.fixture(scope="module")
def nats_server(request: pytest.FixtureRequest) -> Iterator[Nats]:
    yield from serve(request, "nats")


@pytest.fixture
def server(nats_server: Nats) -> Nats:
    return nats_server


@pytest.fixture
def queue() -> str:
    """A queue of the test's own."""
    return f"q-{secrets.token_hex(4)}"
