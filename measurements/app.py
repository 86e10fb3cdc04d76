"""The cost of a listener of an app over the same function on a push consumer."""

import asyncio
import gc
import operator
import time
from collections.abc import Callable, Coroutine
from statistics import median
from typing import Annotated, Any

import msgspec

import openmessaging as oms
from measurements.common import Table, main, run, scaled

MESSAGES = 10_000


class Order(msgspec.Struct):
    number: int
    customer: str
    item: str
    quantity: int
    price: float


BODY = msgspec.json.encode(Order(1, "alice", "pizza", 2, 9.5))


class Count:
    """Tells when all messages have been seen, and how long that took."""

    def __init__(self) -> None:
        self.left = MESSAGES
        self.done = asyncio.Event()

    def one(self) -> None:
        self.left -= 1
        if self.left == 0:
            self.done.set()


async def fill(access_point: oms.AccessPoint) -> None:
    async with access_point.create_producer() as producer:
        await producer.send([producer.create_message("orders", BODY) for _ in range(MESSAGES)])


async def bare(name: str) -> float:
    """Seconds for all messages."""
    count = Count()

    async def listener(message: oms.Message, context: oms.ListenerContext) -> None:
        count.one()

    async with oms.connect(f"oms:memory:{name}") as access_point:
        await fill(access_point)
        consumer = access_point.create_push_consumer("billing", concurrency=1)
        await consumer.bind_queue("orders", listener)
        begun = time.perf_counter()
        async with consumer:
            await count.done.wait()
            return time.perf_counter() - begun


async def through_app(name: str, declare: Callable[[oms.App, Count], None]) -> float:
    """Seconds for all messages."""
    count = Count()
    app = oms.App(f"oms:memory:{name}")
    declare(app, count)
    async with oms.connect(app.url) as access_point:
        await fill(access_point)
        begun = time.perf_counter()
        async with app:
            await count.done.wait()
            return time.perf_counter() - begun


def typed(app: oms.App, count: Count) -> None:
    @app.listener("orders", group="billing", concurrency=1)
    async def bill(order: Order) -> None:
        count.one()


def with_dependency(app: oms.App, count: Count) -> None:
    def settings() -> dict[str, Any]:
        return {}

    @app.listener("orders", group="billing", concurrency=1)
    async def bill(order: Order, message: oms.Message, given: Annotated[dict[str, Any], oms.Depends(settings)]) -> None:
        count.one()


def with_rules(app: oms.App, count: Count) -> None:
    @app.listener("orders", group="billing", concurrency=1, on_error={KeyError: oms.Reject})
    async def bill(order: Order) -> None:
        count.one()


def measure(scale: float) -> list[Table]:
    kinds: dict[str, Callable[[str], Coroutine[Any, Any, float]]] = {
        "push consumer": bare,
        "app, a struct of five fields": lambda name: through_app(name, typed),
        "the same with the message and a dependency": lambda name: through_app(name, with_dependency),
        "the same with rules for exceptions": lambda name: through_app(name, with_rules),
    }
    spent: dict[str, list[float]] = {kind: [] for kind in kinds}
    names, rounds = list(kinds), scaled(7, scale)
    for turn in range(rounds + 1):
        for kind in names[turn % len(names) :] + names[: turn % len(names)]:
            gc.collect()
            taken = run(kinds[kind](f"bench-{turn}-{names.index(kind)}")) / MESSAGES * 1e6
            if turn:  # the first round warms up
                spent[kind].append(taken)
    rows = [
        (kind, median(times), median(map(operator.sub, times, spent["push consumer"], strict=False)))
        for kind, times in spent.items()
    ]
    caption = (
        f"{MESSAGES:,} messages from a store in memory, one at a time; medians of {rounds} rounds in turns. "
        "The last column is the median of each round's difference."
    )
    return [Table(caption, ("listener", "µs a message", "more than the push consumer"), rows)]


if __name__ == "__main__":
    main(measure)
