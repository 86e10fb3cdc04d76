"""The cost of watching and cancelling a group, when it has few members and when it has very many."""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any

import openmessaging as oms
from measurements.common import Table, log_row, main, run, scaled
from openmessaging.jobs import JobHandle, group
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.oms import OmsServer

SERVERS = {"`oms serve`": OmsServer, "PostgreSQL": SYSTEMS["postgresql"], "Redis": SYSTEMS["redis"]}
FEW = 100
REPEATS = 50


class Mailer:
    """An app with a queue for the groups, and another that they must not hold up."""

    def __init__(self, url: str, *, mails: bool = True) -> None:
        self.app = oms.App(url)
        self.ping = self.app.task(name="ping", queue="other")(nothing)
        if mails:
            self.mail = self.app.task(name="mail")(nothing)

    async def enqueue_group(self, members: int) -> JobHandle[Any]:
        handle = await group(self.mail.step(number) for number in range(members)).aenqueue()
        return self.app.handle(handle.id)

    async def round_trip(self) -> None:
        await (await self.ping.aenqueue(0)).aresult(60)


async def nothing(_number: int) -> None: ...


async def milliseconds(call: Callable[[], Awaitable[object]]) -> float:
    began = time.perf_counter()
    await call()
    return (time.perf_counter() - began) * 1000


async def compare(url: str, members: int) -> dict[str, float]:
    sender = Mailer(url)
    neighbour = Mailer(url, mails=False)
    async with sender.app.sending(), neighbour.app:
        small = await sender.enqueue_group(FEW)
        large = await sender.enqueue_group(members)
        await large.aworkflow()  # Our own store may still be indexing the members.

        rounds = [[await milliseconds(each.aworkflow) for each in (small, large)] for _ in range(REPEATS)]
        of_few, of_many = map(statistics.median, zip(*rounds, strict=True))
        await small.acancel()

        at_rest = [await milliseconds(neighbour.round_trip) for _ in range(REPEATS)]
        cancelling = asyncio.ensure_future(milliseconds(large.acancel))
        meanwhile = []
        while not cancelling.done():
            meanwhile.append(await milliseconds(neighbour.round_trip))

        later = await sender.mail.aenqueue(0)

    worker = Mailer(url)
    async with worker.app:
        waited = await milliseconds(lambda: worker.app.handle(later.id).aresult(600))

    return {
        f"progress of {FEW} members": of_few,
        f"progress of {members:,}": of_many,
        "cancelling those": cancelling.result(),
        "a job in another queue, at rest": statistics.median(at_rest),
        "the same during the cancellation": statistics.median(meanwhile),
        "the slowest of those": max(meanwhile),
        "a job behind the cancelled members": waited,
    }


def measure(scale: float) -> list[Table]:
    members = scaled(100_000, scale, 2 * FEW)
    columns = []
    for server in SERVERS.values():
        with server() as started:
            columns.append(run(compare(started.url, members)))
        log_row(tuple(columns[-1].values()))

    caption = (
        f"Milliseconds, as the median of {REPEATS} where a call is repeated. A job is timed from its enqueue to its "
        "result, and the last one from the start of the queue's first worker."
    )
    rows = [(what, *(column[what] for column in columns)) for what in columns[0]]
    return [Table(caption, ("what", *SERVERS), rows)]


if __name__ == "__main__":
    main(measure)
