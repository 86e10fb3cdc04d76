"""The app that the tests of the Go and C++ clients call."""

import asyncio
from collections import Counter
from datetime import datetime, timedelta

import openmessaging as oms
from openmessaging.jobs import Debounce, current_job

app = oms.App("memory://replaced", tasks={"queue": ["tasks", "mails"], "retry": oms.Backoff(0.01, max_delivery=3)})
calls: Counter[str] = Counter()


@app.task(name="shop.welcome")
async def welcome(customer: int, greeting: str = "Hello") -> str:
    return f"{greeting}, customer {customer}"


@app.task(name="shop.echo")
async def echo(value: object) -> object:
    return value


@app.task(name="shop.next_day")
async def next_day(moment: datetime, data: bytes) -> tuple[datetime, bytes]:
    return moment + timedelta(days=1), data


@app.task(name="shop.flaky")
async def flaky(failures: int) -> int:
    calls[job_id := current_job().id] += 1
    if calls[job_id] <= failures:
        raise ValueError(f"call {calls[job_id]} has failed")
    return calls[job_id]


@app.task(name="shop.hang")
async def hang() -> None:
    current_job().progress((1, 2))
    await asyncio.Event().wait()


@app.task(name="shop.text", queue="texts", priority=9, ttl=3600)
async def text(number: int) -> int:
    return number


@app.task(name="shop.export", queue="texts", unique=True, delay=3600)
async def export(customer: int, month: int = 1) -> int:
    return customer


@app.task(name="shop.index", debounce=Debounce(3600, key="page"))
async def index(page: int, title: str) -> None: ...


@app.listener("baskets", keep_results=3600)
async def count_items(basket: dict[str, int]) -> int:
    return sum(basket.values())


@app.service("quotes")
async def quote(basket: dict[str, int]) -> dict[str, int]:
    return {"cents": 450 * sum(basket.values())}
