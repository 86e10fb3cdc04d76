"""A sender of large batches cannot leave the index far behind."""

import asyncio

import pytest

from openmessaging.broker.jobs import pacing
from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.model.message import Record
from tests.broker.jobs.client import QUEUE, Jobs, call, driver_of


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(pacing, "MAX_LAG", 200)
    monkeypatch.setattr(pacing, "_LONGEST_DELAY", 600)
    store = open_store(str(tmp_path), StoreOptions(), background=False)
    yield store
    store.close()


async def as_a_server(driver, batch):
    answered = asyncio.Event()
    if driver.send_now(batch) is None:
        driver.submit(batch, lambda *_: answered.set())
        await answered.wait()


async def from_asyncio(driver, batch):
    await driver.send([batch])


async def from_a_thread(driver, batch):
    await asyncio.to_thread(driver._blocking.send, [batch])


@pytest.mark.parametrize("send", [as_a_server, from_asyncio, from_a_thread])
async def test_the_index_keeps_up_with_jobs_sent_in_bulk(store, send):
    jobs = Jobs(driver_of(store))
    lags = []
    for first in range(0, 2_000, 100):
        await send(jobs.driver, jobs.batch(*(call(f"job-{first + n}") for n in range(100))))
        lags.append(store.runner.job_index.lag(QUEUE))

    assert 0 < max(lags) <= 300


async def test_plain_messages_are_not_indexed(store, tmp_path):
    jobs = Jobs(driver_of(store))
    await from_asyncio(jobs.driver, jobs.batch(*[Record(b"plain")] * 1_000))

    assert store.runner.job_index.lag(QUEUE) == 0
    assert not (tmp_path / "jobs").exists()
