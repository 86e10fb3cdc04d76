"""Batch listeners of an app, with messages that were sent one by one."""

import subprocess
import sys

import pytest

import openmessaging as oms
from openmessaging import blocking
from tests.waiting import PATIENCE

CRASHING = """
import os, sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.listener("rows", group="g", batch=5)
def insert(rows: list[int]) -> None:
    os._exit(len(rows))

app.run_sync(once=True)
"""


def test_a_backlog_is_handled_in_batches_and_each_result_is_sent_once(tmp_path) -> None:
    app = oms.App(str(tmp_path))
    sizes = []

    @app.listener("rows", batch=10, sends_to="done")
    def insert(rows: list[int]) -> list[int]:
        sizes.append(len(rows))
        return rows

    with blocking.connect(str(tmp_path)) as mq:
        for number in range(25):
            mq.send("rows", str(number))

    app.run_sync(once=True)

    assert sizes == [10, 10, 5]
    with blocking.connect(str(tmp_path)) as mq, mq.create_pull_consumer("done") as consumer:
        assert [message.json() for message in consumer.batch_receive(100, PATIENCE)] == [*range(25)]


async def test_an_app_under_test_gets_batches() -> None:
    app = oms.App("./store")

    @app.listener("rows", group="g", batch=10)
    async def insert(rows: list[int]) -> None:
        pass

    async with oms.testing.TestApp(app) as test:
        manager = app.access_point.resource_manager()
        await manager.pause_group("rows", "g")
        for number in range(10):
            await app.send("rows", number)
        await manager.resume_group("rows", "g")
        await test.settle()

        assert test.received(insert) == [[*range(10)]]


@pytest.mark.slow
def test_a_crash_counts_a_delivery_for_each_message_of_the_batch(tmp_path) -> None:
    with blocking.connect(str(tmp_path)) as mq:
        for number in range(7):
            mq.send("rows", str(number))

    crashed = subprocess.run([sys.executable, "-c", CRASHING, str(tmp_path)], timeout=PATIENCE, check=False)
    assert crashed.returncode == 5

    with blocking.connect(str(tmp_path)) as mq, mq.create_pull_consumer("rows", "g") as consumer:
        messages = sorted((consumer.receive(PATIENCE) for _ in range(7)), key=lambda message: message.offset)
        assert [message.delivery_count for message in messages] == [2, 2, 2, 2, 2, 1, 1]
