"""The session's RocketMQ for all tests of its driver."""

import asyncio
import secrets
from typing import Any

import pytest

import openmessaging as oms
from openmessaging.testing.servers import Rocketmq
from openmessaging.testing.servers.rocketmq.requests import ask_route, update_topic
from tests.waiting import until_async

pytest.importorskip("rocketmq.grpc_protocol")


@pytest.fixture
def server(rocketmq_server: Rocketmq) -> Rocketmq:
    return rocketmq_server


@pytest.fixture
def queue() -> str:
    return f"q-{secrets.token_hex(4)}"


def connect(server: Rocketmq, **attributes: Any) -> oms.AccessPoint:
    return oms.connect(server.url, {**server.attributes, **attributes})


async def make_topic(server: Rocketmq, topic: str, kind: str, queues: int = 1) -> None:
    """Create or change a topic as an operator would."""
    await asyncio.to_thread(update_topic, server.broker_port, topic, kind, queues)
    await until_async(lambda: f'"writeQueueNums":{queues}'.encode() in ask_route(server.names_port, topic))


async def taken(consumer: oms.PullConsumer, timeout: float = 30.0) -> oms.ReceivedMessage:
    message = await consumer.receive(timeout=timeout)
    assert message is not None
    return message
