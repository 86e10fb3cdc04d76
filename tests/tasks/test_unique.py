"""On every store, an enqueue is merged only into a job that will still run."""

import asyncio
import uuid

import pytest

import openmessaging as oms
from openmessaging.jobs import current_job
from openmessaging.tasks.catalog import Catalog
from tests.tasks.conftest import JOB_TABLES
from tests.waiting import PATIENCE, until_async

HOUR = 3600


@pytest.fixture(
    params=[
        *("directory", "oms", "emulated", "state-url"),
        *(pytest.param(name, marks=pytest.mark.system(name)) for name in JOB_TABLES),
    ]
)
def app(request, tmp_path):
    url = str(tmp_path / "jobs")
    attributes = {}
    if request.param == "emulated":
        request.getfixturevalue("emulated_jobs")
    elif request.param == "state-url":
        attributes["STATE_URL"] = str(tmp_path / "state")
    elif request.param != "directory":
        url = request.getfixturevalue(f"{request.param}_server").url

    return oms.App(url, attributes, tasks={"queue": f"tasks-{uuid.uuid4().hex[:8]}"})


def sender_of_codes(app, **options):
    """Return a unique task, and its calls. It fails for the code `bad`."""
    calls = []

    @app.task(name="send_code", unique="phone", **options)
    async def send_code(code: str) -> str:
        calls.append(code)
        if code == "bad":
            raise ValueError("no luck")
        return code

    return send_code, calls


async def until_state(handle, state):
    async def has_state():
        return (await handle.ajob()).state == state

    await until_async(has_state)


@pytest.mark.parametrize("delay", [None, 0.01])
async def test_an_expired_job_leaves_its_key_to_the_next(app, delay):
    send_code, calls = sender_of_codes(app, ttl=HOUR)
    async with app.sending():
        expired = await send_code.using(ttl=0.01, delay=delay).aenqueue("old")
        await asyncio.sleep(0.05)  # It expires while no worker runs.
        fresh = await send_code.aenqueue("new")
        assert (await send_code.aenqueue("again")).id == fresh.id != expired.id

    async with app:
        assert await fresh.aresult(PATIENCE) == "new"
        assert (await expired.ajob(PATIENCE)).state == "failed"
    assert calls == ["new"]


async def test_the_end_of_an_expired_job_does_not_free_the_key_of_the_next(app):
    send_code, _ = sender_of_codes(app)
    async with app.sending():
        expired = await send_code.using(ttl=0.01).aenqueue("old")
        await asyncio.sleep(0.05)  # It expires while no worker runs.
        fresh = await send_code.using(delay=HOUR, ttl=0.01).aenqueue("new")

    async with app:
        await expired.ajob(PATIENCE)
        assert (await send_code.aenqueue("again")).id == fresh.id != expired.id


@pytest.mark.parametrize(("ttl", "is_merged"), [(HOUR / 2, False), (2 * HOUR, True)])
async def test_a_retry_holds_the_key_if_it_is_due_in_time(app, ttl, is_merged):
    send_code, _ = sender_of_codes(app, ttl=ttl, retry=oms.Backoff(HOUR, maximum=HOUR, jitter=0))
    async with app:
        retrying = await send_code.aenqueue("bad")
        await until_state(retrying, "retrying")
        assert ((await send_code.aenqueue("new")).id == retrying.id) == is_merged


async def test_a_cancelled_job_leaves_its_key_to_the_next(app):
    send_code, _ = sender_of_codes(app)
    async with app.sending():
        cancelled = await send_code.aenqueue("old")
        await cancelled.acancel()
        assert (await send_code.aenqueue("new")).id != cancelled.id


@pytest.mark.parametrize("is_retried_by_hand", [False, True])
async def test_a_job_that_runs_keeps_its_key_beyond_its_ttl(app, is_retried_by_hand):
    ttl = 3
    runs = []
    gate = asyncio.Event()

    @app.task(name="export", unique=True, ttl=ttl, retry=oms.Backoff(max_delivery=1))
    async def export() -> None:
        runs.append(True)
        if is_retried_by_hand and len(runs) == 1:
            raise ValueError("no luck")
        await gate.wait()

    async with app:
        handle = await export.aenqueue()
        await asyncio.sleep(ttl)  # The ttl passes.
        if is_retried_by_hand:
            await until_state(handle, "failed")
            jobs = app.running.jobs
            assert await Catalog(jobs).retry(jobs.queue(app._jobs.registry(), export._options.queue[0]), handle.id)
        await until_async(lambda: len(runs) == 1 + is_retried_by_hand)

        holder = await export.aenqueue()
        gate.set()
    assert holder.id == handle.id


async def test_a_cancelled_eager_job_leaves_its_key_to_the_next():
    app = oms.App("memory://never-opened", eager=True)

    @app.task(name="export", unique="all")
    async def export(is_first: bool) -> None:
        if is_first:
            await export.handle(current_job().id).acancel()
            ids.append(current_job().id)
            ids.append((await export.aenqueue(False)).id)

    ids = []
    await export.aenqueue(True)
    assert len(set(ids)) == 2
