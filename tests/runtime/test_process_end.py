"""Scripts that end without closing anything: what they sent and acknowledged is stored, or they say what is lost."""

import subprocess
import sys
from contextlib import nullcontext
from itertools import islice
from pathlib import Path

import pytest

from openmessaging import blocking
from tests.platforms import (
    windows_lacks,
)
from tests.waiting import PATIENCE

BEGIN = """
import asyncio, sys
import openmessaging as oms
from openmessaging import blocking
"""
BLOCKING = """
access_point = blocking.connect(sys.argv[1])
producer = access_point.create_producer(linger=60.0); producer.start()
consumer = access_point.create_pull_consumer("work", "g"); consumer.start()
for message in consumer.batch_receive(100, timeout=60): message.ack()
for number in range(100): producer.send_async(producer.create_message("jobs", b"x"))
"""
ASYNCIO = """
async def main():
    access_point = oms.connect(sys.argv[1])
    producer = access_point.create_producer(linger={linger}); await producer.start()
    consumer = access_point.create_pull_consumer("work", "g"); await consumer.start()
    for message in await consumer.batch_receive(100, timeout=60): await message.ack()
    for number in range(100): producer.send_async(producer.create_message("jobs", b"x"))
asyncio.run(main())
"""


def ended(url: str, script: str) -> str:
    """What a script said that ended in order."""
    command = [sys.executable, "-c", BEGIN + script, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE, check=True)
    return done.stderr


def left(access_point: blocking.AccessPoint) -> tuple[int, int]:
    """How many messages were sent, and how many to be acknowledged come again."""
    counts = []
    for queue in ("jobs", "work"):
        with access_point.create_pull_consumer(queue, "g") as consumer:
            counts.append(len(consumer.batch_receive(500, timeout=0)))
    return counts[0], counts[1]


@pytest.mark.parametrize(
    ("script", "sent", "said"),
    [
        (BLOCKING, 100, ""),
        (ASYNCIO.format(linger=0.0), 100, ""),
        (ASYNCIO.format(linger=60.0), 0, "100 message(s) may be lost"),
        (BLOCKING.rpartition("for number")[0] + 'producer.send_async([producer.create_message("jobs", 1)] * 9)', 9, ""),
    ],
)
def test_a_script_that_closes_nothing(tmp_path: Path, script: str, sent: int, said: str) -> None:
    url = f"oms:embedded://{tmp_path}/store"
    with blocking.connect(url) as access_point, access_point.create_producer() as producer:
        producer.send([producer.create_message("work", b"x")] * 100)
    assert ended(url, script).partition(": the event loop ended")[0] == said
    with blocking.connect(url) as access_point:
        assert left(access_point) == (sent, 0)


def test_the_same_in_a_store_that_another_process_holds(tmp_path: Path) -> None:
    url = f"oms:embedded://{tmp_path}/store"
    with blocking.connect(url) as access_point, access_point.create_producer() as producer:
        producer.send([producer.create_message("work", b"x")] * 100)
        assert ended(url, BLOCKING) == ""
        assert left(access_point) == (100, 0)


HALF_USED = """
mq = blocking.connect(sys.argv[1])
for number in range(5): mq.send("work", number)
messages = mq.receive("work", "g", invisible_time=600)
next(messages).ack()
"""
SHORT_SCRIPTS = {
    "half used": HALF_USED,
    "collected under a lock": HALF_USED
    + """
import gc
cycle = [messages]; cycle.append(cycle)
[consumer] = mq._scope().consumers.values()
with consumer._buffer.mutex:
    del messages, cycle
    gc.collect()
with mq.create_pull_consumer("work", "g") as other:
    assert other.receive(60).delivery_count == 1
""",
    "forked": HALF_USED
    + """
import os, warnings
warnings.simplefilter("ignore", DeprecationWarning)
producer = mq.create_producer(); producer.start()
if not os.fork():
    try: sys.exit(producer.send_async("work", 9))
    except oms.OMSRuntimeException as refusal: assert refusal.code == 1503
    assert list(messages) == []
    mq.send("child", b"x")
    next(mq.receive("child", timeout=60)).ack()
    sys.exit()
assert os.wait()[1] == 0
assert next(messages).json() == 1
""",
    "asyncio": """
mq = oms.connect(sys.argv[1])
for number in range(5): asyncio.run(mq.send("work", number))
messages = mq.receive("work", "g", invisible_time=600)
async def main():
    await (await anext(messages)).ack()
asyncio.run(main())
""",
    "app that is not started": """
import pathlib
app = oms.App(pathlib.Path(sys.argv[1]))
app.queue("work", 3)
app.send("work", 1, key="a"); app.send("work", 2, message_key="a"); app.publisher("work").send(3)
assert blocking.connect(app.url).resource_manager().describe_queue("work").partitions == 3
oms.App(sys.argv[1]).send("work", 4)
""",
    "forked from a running app": """
import os, warnings
warnings.simplefilter("ignore", DeprecationWarning)
app = oms.App(sys.argv[1])
def fork():
    if not os.fork():
        for number in range(1, 5): app.send("work", number)
        os._exit(0)
    assert os.wait()[1] == 0
async def main():
    async with app: await asyncio.to_thread(fork)
asyncio.run(main())
""",
}
WARNED_LINES = {"app that is not started": (9, 11), "forked from a running app": (11,)}
WARNING = (
    "<string>:{}: send() without await works only where its caller's code shows that it will not be awaited. "
    "Write send_sync(…), or await it\n"
)


@pytest.mark.parametrize("shared", [False, True], ids=["owner", "client"])
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=windows_lacks("fork") if "fork" in name else ()) for name in SHORT_SCRIPTS]
)
def test_short_scripts_end_quietly_and_lose_nothing(tmp_path: Path, name: str, shared: bool) -> None:
    with blocking.connect(tmp_path) if shared else nullcontext():
        assert ended(str(tmp_path), SHORT_SCRIPTS[name]) == "".join(map(WARNING.format, WARNED_LINES.get(name, ())))
    with blocking.connect(tmp_path) as mq:
        manager, bodies = mq.resource_manager(), []
        for group in manager.list_groups("work"):  # end the leases that the script left, as time would
            assert group.lag == 4
            manager.seek_group("work", "g", dict(enumerate(group.floors)))
        for message in islice(mq.receive("work", "g", timeout=PATIENCE), 4):
            bodies.append(message.json())
            message.ack()
        assert sorted(bodies) == [1, 2, 3, 4]


def test_a_list_that_the_end_of_the_event_loop_cancels_is_reported(tmp_path: Path) -> None:
    script = """
async def main():
    producer = oms.connect(sys.argv[1]).create_producer(); await producer.start()
    producer.send_async([producer.create_message("jobs", b"x")] * 9)
asyncio.run(main())
"""
    assert "a send was cancelled before `flush`" in ended(str(tmp_path), script)
