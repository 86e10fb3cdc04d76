"""The session's Kafka for all tests of its driver."""

import asyncio
import os
from collections.abc import AsyncIterator, Coroutine
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from typing import Any

import pytest

import openmessaging as oms
from openmessaging.testing.servers.kafka import Kafka

pytest.importorskip("confluent_kafka")
_names = count()


@pytest.fixture
def kafka(kafka_server: Kafka) -> Kafka:
    return kafka_server


@pytest.fixture
def queue() -> str:
    """A name that no other test has."""
    return f"q{os.getpid()}-{next(_names)}"


@pytest.fixture
def managed(kafka: Kafka) -> Any:
    """A function that imitates a service, and returns its URL with further options, and its attributes."""
    from tests.drivers.kafka.managed import gateway  # It needs Kafka's client.

    def imitate(service: Any, *options: str) -> tuple[str, dict[str, Any]]:
        address = stack.enter_context(gateway(kafka, service))
        query = "&".join(filter(None, (service.options, *options)))
        attributes = {"ACCOUNT_KEY": service.key} if service.key else {}
        return f"kafka://{service.account}@{address}?{query}".removesuffix("?"), attributes

    with ExitStack() as stack:
        yield imitate


@asynccontextmanager
async def opened(kafka: Kafka, queue: str, /, partitions: int = 1, **config: Any) -> AsyncIterator[Any]:
    """An access point with a new queue."""
    async with oms.connect(kafka.url) as access_point:
        await access_point.resource_manager().create_queue(queue, partitions=partitions, **config)
        yield access_point


async def send(access_point: Any, queue: str, *bodies: bytes, **fields: Any) -> list[Any]:
    """One by one: each to the next partition."""
    async with access_point.create_producer() as producer:
        return [await producer.send(producer.create_message(queue, body, **fields)) for body in bodies]


async def receive(consumer: Any, number: int, timeout: float = 30.0) -> list[Any]:
    return [await consumer.receive(timeout=timeout) for _ in range(number)]


def run(test: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(test, 250))


def idle_overflow() -> Any:
    """The overflow of a member whose progress always fits into the metadata of its offsets."""
    from openmessaging.drivers.kafka.census import Census  # They need Kafka's client.
    from openmessaging.drivers.kafka.overflow import Overflow

    async def create() -> Overflow:
        return Overflow(None, "default://unused", Census(None))

    return asyncio.run(create())


def native(kafka: Kafka, **settings: Any) -> dict[str, Any]:
    """The settings of Kafka's own client; `_` in their names stands for `.`."""
    named = {name.replace("_", "."): value for name, value in settings.items()}
    return {"bootstrap.servers": f"127.0.0.1:{kafka.port}", **named}
