"""Redis counts a crash against all fetched messages. Still, only the one that causes it becomes a dead letter."""

import subprocess
import sys

import pytest

from openmessaging import blocking
from openmessaging.testing.servers import Server
from tests.waiting import PATIENCE

COUNT = 1_200
POISON = 700
LISTENER = f"""
import os, sys
import openmessaging as oms

url, queue, max_delivery = sys.argv[1:]
app = oms.App(url)

@app.listener(queue, retry=oms.Backoff(max_delivery=int(max_delivery)), invisible_time=1)
def handle(number: int):
    if number == {POISON}:
        os._exit(1)
    os.write(1, b"%d\\n" % number)

app.run_sync(once=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("max_delivery", [2, 3])
def test_a_message_that_crashes_a_quick_listener_dies_alone(server: Server, queue: str, max_delivery: int) -> None:
    with blocking.connect(server.url) as mq, mq.create_producer() as producer:
        producer.send([producer.create_message(queue, number) for number in range(COUNT)])

        command = [sys.executable, "-c", LISTENER, server.url, queue, str(max_delivery)]
        runs = [
            subprocess.run(command, capture_output=True, timeout=PATIENCE, check=False) for _ in range(max_delivery + 1)
        ]
        letters = mq.resource_manager().browse(f"{queue}.default.dead-letter")

        assert [run.returncode for run in runs] == [1] * max_delivery + [0]
        assert [letter.json() for letter in letters] == [POISON]
        assert {int(line) for run in runs for line in run.stdout.split()} == set(range(COUNT)) - {POISON}
