"""Many threads and many tasks on one store at once: nothing lost, nothing twice, no deadlock.

    python -m tests.durability.mixed_faces [--seconds 60] [--threads 64] [--tasks 64]

Half of the threads and tasks send, half receive, all through two access points (one of each face) on one directory.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import threading
import time

import openmessaging as oms
from openmessaging import blocking
from openmessaging.chaos.queue_history import QueueHistory


class Tally:
    """What was sent and received, as bodies."""

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.received: list[bytes] = []
        self.failures: list[BaseException] = []
        self.sending = True
        self.tasks_have_sent = threading.Event()
        self.end = 0.0

    @property
    def done(self) -> bool:
        return not self.sending and len(self.received) >= len(self.sent)


def thread_sender(access_point: blocking.AccessPoint, tally: Tally, name: str) -> None:
    with access_point.create_producer() as producer:
        number = 0
        while not number or time.monotonic() < tally.end:
            bodies = [f"{name}/{number + i}".encode() for i in range(1 + number % 3)]
            number += len(bodies)
            producer.send([producer.create_message("mixed", body) for body in bodies])
            tally.sent.extend(bodies)


def thread_receiver(access_point: blocking.AccessPoint, tally: Tally) -> None:
    with access_point.create_pull_consumer("mixed", group="group", prefetch=20) as consumer:
        while not tally.done:
            for message in consumer.batch_receive(20, timeout=0.2):
                message.ack()
                tally.received.append(message.data)


async def task_sender(access_point: oms.AccessPoint, tally: Tally, name: str) -> None:
    async with access_point.create_producer() as producer:
        number = 0
        while not number or time.monotonic() < tally.end:
            body = f"{name}/{number}".encode()
            number += 1
            await producer.send(producer.create_message("mixed", body))
            tally.sent.append(body)


async def task_receiver(access_point: oms.AccessPoint, tally: Tally) -> None:
    async with access_point.create_pull_consumer("mixed", group="group", prefetch=20) as consumer:
        while not tally.done:
            message = await consumer.receive(timeout=0.2)
            if message is not None:
                await message.ack()
                tally.received.append(message.data)


async def all_tasks(url: str, tally: Tally, tasks: int) -> None:
    async def send() -> None:
        try:
            await asyncio.gather(*(task_sender(access_point, tally, f"task-{number}") for number in range(tasks // 2)))
        finally:
            tally.tasks_have_sent.set()

    async with oms.connect(url) as access_point:
        await asyncio.gather(send(), *(task_receiver(access_point, tally) for _ in range(tasks - tasks // 2)))


def run(seconds: float, threads: int, tasks: int, patience: float = 60.0) -> Tally:
    """Load for that many seconds, then wait until everything sent has been received."""
    tally = Tally()
    tally.end = time.monotonic() + seconds

    def guarded(work: object, *arguments: object) -> None:
        try:
            work(*arguments)  # type: ignore[operator]
        except BaseException as cause:
            tally.failures.append(cause)

    with tempfile.TemporaryDirectory(prefix="oms-mixed-") as directory:
        url = f"oms:embedded://{directory}"
        with blocking.connect(url) as access_point:
            senders = [
                threading.Thread(
                    target=guarded, args=(thread_sender, access_point, tally, f"thread-{number}"), daemon=True
                )
                for number in range(threads // 2)
            ]
            receivers = [
                threading.Thread(target=guarded, args=(thread_receiver, access_point, tally), daemon=True)
                for _ in range(threads - threads // 2)
            ]
            loop = threading.Thread(target=guarded, args=(asyncio.run, all_tasks(url, tally, tasks)), daemon=True)
            everyone = [*senders, *receivers, loop]
            for thread in everyone:
                thread.start()
            for thread in senders:
                thread.join(seconds + patience)
            tally.tasks_have_sent.wait(seconds + patience)
            tally.sending = False
            for thread in everyone:
                thread.join(patience)
            tally.failures += [TimeoutError(thread.name) for thread in everyone if thread.is_alive()]
    return tally


def verdict(tally: Tally) -> list[str]:
    """What went wrong, in words; empty when nothing did."""
    history = QueueHistory()
    for body in tally.sent:
        history.sent(*name_of(body))
    for body in tally.received:
        history.delivered(*name_of(body))
        history.acknowledged(*name_of(body))  # nothing is killed, so nothing may come again
    found = history.check(ordered=False)
    return [f"failed: {cause!r}" for cause in tally.failures] + ([] if found.valid else [str(found)])


def name_of(body: bytes) -> tuple[str, int]:
    sender, number = body.decode().split("/")
    return sender, int(number)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--threads", type=int, default=64)
    parser.add_argument("--tasks", type=int, default=64)
    options = parser.parse_args()
    tally = run(options.seconds, options.threads, options.tasks)
    wrong = verdict(tally)
    print(f"{len(tally.sent):,} sent, {len(tally.received):,} received")
    for text in wrong:
        print("WRONG:", text)
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
