"""The session's RabbitMQ for the tests of its driver."""

import secrets

import pytest

from openmessaging.testing.servers.rabbitmq import Rabbitmq


@pytest.fixture
def rabbit(rabbitmq_server: Rabbitmq) -> Rabbitmq:
    return rabbitmq_server


@pytest.fixture
def name() -> str:
    return f"q{secrets.token_hex(4)}"
