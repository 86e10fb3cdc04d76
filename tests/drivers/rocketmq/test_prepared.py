"""Prepared messages: who is asked about them, and when."""

import asyncio
import json
import subprocess
import sys
from typing import Any

import pytest

from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.testing.servers import Rocketmq
from tests.drivers.rocketmq.conftest import connect, taken
from tests.waiting import until_async

DIES = """
import asyncio, json, os, sys
import openmessaging as oms

async def main(url, attributes, queue):
    async with oms.connect(url, json.loads(attributes)) as access_point:
        ask = dict(producer_id="shop", transaction_state_check_listener=lambda message, context: None)
        async with access_point.create_producer(**ask) as producer:
            await producer.prepare(producer.create_message(queue, b"left behind", properties={"order": 7}))
            os.kill(os.getpid(), 9)

asyncio.run(main(*sys.argv[1:]))
"""


async def inheriting(server: Rocketmq, queue: str) -> None:
    command = [sys.executable, "-c", DIES, server.url, json.dumps(server.attributes), queue]
    killed = await asyncio.to_thread(subprocess.run, command, timeout=60)
    assert killed.returncode == -9
    asked: list[Any] = []

    def check(message: Any, context: Any) -> None:
        asked.append((message.data, message.properties["order"]))
        context.commit()

    async with connect(server) as access_point:
        times = TransactionCheck(first=1.0, interval=1.0)
        async with (
            access_point.create_producer(
                producer_id="shop", transaction_state_check_listener=check, transaction_check=times
            ),
            access_point.create_pull_consumer(queue, group="g") as consumer,
        ):
            message = await taken(consumer, 40.0)
            assert message.data == b"left behind"
            assert dict(message.properties) == {"order": 7}
            assert asked[0] == (b"left behind", 7)


def test_another_process_is_asked_about_what_a_killed_one_prepared(server: Rocketmq, queue: str) -> None:

    asyncio.run(inheriting(server, queue))


@pytest.mark.parametrize("limit", [2, 1_000], ids=["our limit", "the brokers' limit"])
async def test_what_no_check_decides_is_a_dead_letter(server: Rocketmq, queue: str, limit: int) -> None:
    async with (
        connect(server) as access_point,
        access_point.create_producer(
            producer_id=queue,
            transaction_state_check_listener=lambda message, context: None,
            transaction_check=TransactionCheck(first=1.0, interval=1.0, limit=limit),
        ) as producer,
    ):
        manager = access_point.resource_manager()
        transaction_id = (await producer.prepare(producer.create_message(queue, b"paid"))).transaction_id
        (letter,) = await until_async(lambda: manager.dead_letters(queue, "prepared"))
        assert letter.properties["dead-letter.transaction"] == transaction_id

        assert (await manager.redrive(queue, "prepared")).redriven == 1
        async with access_point.create_pull_consumer(queue, group=queue) as consumer:
            assert (await taken(consumer)).data == b"paid"


async def test_running_work_outlasts_its_checks(server: Rocketmq, queue: str) -> None:
    asked: list[Any] = []

    def check(message: Any, context: Any) -> None:
        asked.append(message)
        context.rollback()

    times = TransactionCheck(first=1.0, interval=1.0, limit=2)
    async with (
        connect(server) as access_point,
        access_point.create_producer(
            producer_id=queue, transaction_state_check_listener=check, transaction_check=times
        ) as producer,
    ):
        prepared = await producer.prepare(producer.create_message(queue, b"paid"))
        await until_async(lambda: len(asked) > 3)
        await prepared.commit()
        async with access_point.create_pull_consumer(queue, group=queue) as consumer:
            assert (await taken(consumer)).data == b"paid"
