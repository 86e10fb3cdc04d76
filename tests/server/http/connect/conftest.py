"""A node for each test, since pipelines belong to the whole store."""

import pytest

from tests.server.http.clients import client_of
from tests.servers import memory, serving


@pytest.fixture
def node():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as running:
        yield running


@pytest.fixture
def client(node):
    with client_of(node) as made:
        yield made
