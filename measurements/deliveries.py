"""How soon deliveries follow sends after SIGKILL of a leader, for each kind of consumer with its defaults."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from statistics import median

import openmessaging as oms
from measurements.common import Table, log_row, main, run, scaled
from measurements.failover.system import QUEUE, eventually
from openmessaging.jobs import current_job
from openmessaging.testing.servers import LocalCluster

SENDERS = 4
KEYS = 64
PAUSE = 0.01
"""Seconds between the sends of one sender."""
BETWEEN_KILLS = 200
"""The least number of messages that the whole cluster confirms before each kill."""
COLUMNS = (
    "consumer",
    "messages",
    "sends resume, median ms",
    "max",
    "deliveries follow, median ms",
    "max",
    "longest wait, ms",
    "attempts charged",
)

SendNumber = Callable[[int], Awaitable[object]]


class Traffic:
    """Numbered messages, with the times at which each was sent, confirmed and first delivered."""

    def __init__(self) -> None:
        self.begun: dict[int, float] = {}
        self.confirmed: dict[int, float] = {}
        self.delivered: dict[int, float] = {}
        self.charged = 0
        """The attempts that were counted before a first delivery."""
        self.stopping = False
        self._numbers = itertools.count()

    async def keep_sending(self, send: SendNumber) -> None:
        while not self.stopping:
            number = next(self._numbers)
            self.begun[number] = time.perf_counter()
            await send(number)
            self.confirmed[number] = time.perf_counter()
            await asyncio.sleep(PAUSE)

    def note_delivery(self, number: int, attempt: int) -> None:
        if number not in self.delivered:
            self.delivered[number] = time.perf_counter()
            self.charged += attempt - 1

    async def wait_for_more_sends(self) -> None:
        await _wait_for_size(self.confirmed, len(self.confirmed) + BETWEEN_KILLS)

    def recovery_ms(self, killed: float) -> tuple[float, float]:
        """Return the time from a kill until a new message is confirmed, and from then until one is delivered."""
        new = [number for number, begun in self.begun.items() if begun > killed]
        confirmed = min(self.confirmed[number] for number in new)
        delivered = min(self.delivered[number] for number in new)
        return 1000 * (confirmed - killed), 1000 * max(delivered - confirmed, 0.0)

    def longest_wait_ms(self) -> float:
        return 1000 * max(self.delivered[number] - confirmed for number, confirmed in self.confirmed.items())


async def _wait_for_size(times: dict[int, float], size: int) -> None:
    async def reached() -> bool | None:
        return len(times) >= size or None

    await eventually(reached)


@asynccontextmanager
async def _producer(url: str) -> AsyncIterator[SendNumber]:
    async with oms.connect(url) as access_point:
        yield lambda number: access_point.send(QUEUE, str(number), key=str(number % KEYS))


@asynccontextmanager
async def pull(url: str, traffic: Traffic, **options: str) -> AsyncIterator[SendNumber]:
    async def receive(consumer: oms.PullConsumer) -> None:
        async for message in consumer:
            traffic.note_delivery(int(message.text), message.delivery_count)
            await message.ack()

    async with (
        oms.connect(url) as access_point,
        access_point.create_pull_consumer(QUEUE, **options) as consumer,
        _producer(url) as send,
        asyncio.TaskGroup() as tasks,
    ):
        receiver = tasks.create_task(receive(consumer))
        yield send
        receiver.cancel()


@asynccontextmanager
async def push(url: str, traffic: Traffic) -> AsyncIterator[SendNumber]:
    app = oms.App(url)

    @app.listener(QUEUE)
    async def listen(message: oms.Message) -> None:
        traffic.note_delivery(int(message.text), message.delivery_count)

    async with app, _producer(url) as send:
        yield send


@asynccontextmanager
async def worker(url: str, traffic: Traffic) -> AsyncIterator[SendNumber]:
    async def work(number: int) -> None:
        traffic.note_delivery(number, current_job().attempt)

    app = oms.App(url)
    app.task(name="work")(work)

    sender = oms.App(url)  # with a connection of its own, as a web process has
    task = sender.task(name="work")(work)
    async with app, sender.sending():
        yield task.aenqueue


Clients = Callable[[str, Traffic], AbstractAsyncContextManager[SendNumber]]
"""Runs a consumer that reports to the traffic, and yields the way to send to it."""
CONSUMERS: dict[str, Clients] = {
    "pull": pull,
    "pull, in key order": partial(pull, order="key"),
    "push": push,
    "task worker": worker,
}


async def _kill_leader(cluster: LocalCluster, traffic: Traffic) -> float:
    """Kill the leader, and start it again once sends work. Returns the time of the kill."""
    leader = await asyncio.to_thread(cluster.leader)
    await traffic.wait_for_more_sends()

    leader.process.kill()  # `leader.kill` would hold the clients up until the process is gone
    killed = time.perf_counter()
    await traffic.wait_for_more_sends()

    leader.kill()
    await asyncio.to_thread(cluster.start)
    return killed


async def _figures(clients: Clients, kills: int) -> tuple[float, ...]:
    traffic = Traffic()
    with LocalCluster(3) as cluster:
        async with clients(cluster.url, traffic) as send:
            async with asyncio.TaskGroup() as senders:
                for _ in range(SENDERS):
                    senders.create_task(traffic.keep_sending(send))
                kill_times = [await _kill_leader(cluster, traffic) for _ in range(kills)]
                traffic.stopping = True

            await _wait_for_size(traffic.delivered, len(traffic.confirmed))

    sends_ms, deliveries_ms = zip(*map(traffic.recovery_ms, kill_times), strict=True)
    return (
        len(traffic.confirmed),
        median(sends_ms),
        max(sends_ms),
        median(deliveries_ms),
        max(deliveries_ms),
        traffic.longest_wait_ms(),
        traffic.charged,
    )


def measure(scale: float) -> list[Table]:
    kills = scaled(10, scale)
    rows = []
    for name, clients in CONSUMERS.items():
        row = (name, *run(_figures(clients, kills)))
        log_row(row)
        rows.append(row)

    caption = (
        f"Deliveries after {kills} kills of the leader for each consumer; default settings, synced, 2 of 3 copies.\n"
        "Sends resume when a message that was sent after the kill is confirmed, and deliveries follow when such a\n"
        "message arrives. A wait runs from any message's confirmation to its delivery, and includes the election."
    )
    return [Table(caption, COLUMNS, rows)]


if __name__ == "__main__":
    main(measure)
