"""A workflow's record makes each of its jobs larger, which must not lower the number of members that it can have."""

import asyncio
import zlib

import msgspec
import pytest

import openmessaging as oms
from openmessaging.endpoint.native.settings import Limits
from openmessaging.jobs import group
from openmessaging.model.jobs.call import TaskCall
from openmessaging.model.jobs.packing import MAX_UNPACKED_BYTES, with_steps
from openmessaging.tasks.store.broker import BrokerJobStore
from tests.servers import memory, serving
from tests.tasks.test_workflows import Press, counted, counts, state_of
from tests.waiting import PATIENCE, until_async

MORE_THAN_FIT_A_MESSAGE = 12_000
ENOUGH_TO_BE_PACKED = 10


@pytest.fixture
def press(new_app, monkeypatch):
    monkeypatch.setattr("openmessaging.model.jobs.packing.PACK_FROM_BYTES", 1_000)
    return Press(new_app(grace=1), new_app.queue)


def first_step(press, kind):
    return press.pages(2) if kind == "group" else press.page.step(0)


@pytest.mark.parametrize("after", ["job", "group"])
async def test_a_later_group_may_be_larger_than_a_message(tmp_path, after):
    press = Press(oms.App(str(tmp_path)))
    async with press.app.sending():
        handle = await first_step(press, after).then(press.pages(MORE_THAN_FIT_A_MESSAGE)).aenqueue()

        assert (await handle.aworkflow()).unfinished > MORE_THAN_FIT_A_MESSAGE


@pytest.mark.parametrize("after", ["job", "group"])
async def test_packed_steps_run_after_a_repair(press, after):
    press.broken.add(0)
    async with press.app:
        handle = await first_step(press, after).then(press.pages(ENOUGH_TO_BE_PACKED)).aenqueue()
        assert await state_of(handle) == "failed"
        await counted(handle, after == "group", ENOUGH_TO_BE_PACKED + 1, 0, 0)

        press.broken.clear()
        await handle.aretry()

        assert await handle.aresult(PATIENCE) == list(range(ENOUGH_TO_BE_PACKED))


@pytest.mark.parametrize(("later_jobs", "version"), [(1, 1), (ENOUGH_TO_BE_PACKED, 3)])
async def test_workers_that_cannot_read_a_packed_plan_leave_its_members_alone(
    tmp_path, monkeypatch, later_jobs, version
):
    monkeypatch.setattr("openmessaging.model.jobs.packing.PACK_FROM_BYTES", 3_000)
    press = Press(oms.App(str(tmp_path)))
    async with press.app.sending():
        handle = await press.pages(2).then(press.pages(later_jobs)).aenqueue()
        (first,) = await handle.amembers(limit=1)

        job = await press.on_control(press.queue, lambda control: control.access.get(control.access.home, first.id))
        assert job.call.version == version


async def test_cancelling_a_job_ends_its_packed_steps(press):
    async with press.app.sending():
        handle = await press.page.step(0).then(press.pages(ENOUGH_TO_BE_PACKED)).aenqueue()
        (first,) = await handle.amembers(limit=1)

        assert await press.app.handle(first.id).acancel()

        assert counts(await handle.aworkflow()) == (0, 0, ENOUGH_TO_BE_PACKED + 1, 0)


async def test_the_running_members_are_found_among_many_that_wait(press):
    press.held[0] = asyncio.Event()
    async with press.app:
        waiting = [press.page.using(delay=3600).step(1)] * 250
        handle = await group([*waiting, press.page.step(0)]).aenqueue()

        (running,) = await until_async(lambda: handle.amembers("running"))
        assert running.args == (0,)
        press.held[0].set()


async def test_a_group_with_more_entries_than_a_page_is_repaired_after_a_purge(tmp_path, monkeypatch):
    monkeypatch.setattr("openmessaging.broker.jobs.indexer.LARGEST_PAGE", 5)
    press = Press(oms.App(str(tmp_path)))
    press.broken.add(0)
    async with press.app:
        handle = await press.pages(8).aenqueue()
        assert await state_of(handle) == "failed"
        await press.purge(press.queue)

        press.broken.clear()
        assert await handle.aretry() == 1

        assert await handle.aresult(PATIENCE) == list(range(8))


@pytest.mark.parametrize("job_id", [None, "first-page"])
async def test_a_group_may_be_larger_than_one_send(job_id):
    with serving(memory(), {}, Limits(max_frame_bytes=100_000)) as server:
        press = Press(oms.App(server.url))
        first = press.page.using(job_id=job_id).step(0)
        handle = await asyncio.to_thread(group([first, *map(press.page.step, range(1, 250))]).enqueue)

        async with press.app:
            assert await handle.aresult(PATIENCE) == list(range(250))


async def test_a_workflow_whose_sender_fails_between_two_sends_is_cancelled(monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.workflows.numbering._LARGE_BYTES", 1_000)
    monkeypatch.setattr("openmessaging.tasks.workflows.review._YOUNG_MS", 0)
    send_parts = BrokerJobStore._send_parts

    async def lose_the_last_part(store, queue, parts, **named):
        await send_parts(store, queue, parts[:-1] or parts, **named)

    monkeypatch.setattr(BrokerJobStore, "_send_parts", lose_the_last_part)
    with serving(memory(), {}, Limits(max_frame_bytes=100_000)) as server:
        press = Press(oms.App(server.url))
        async with press.app:
            handle = await press.pages(250).then(press.summarize).aenqueue()

            async def is_cancelled():
                await press.upkeep()
                return await state_of(handle, 0) == "cancelled"

            await until_async(is_cancelled)
            done = len(press.calls)
            assert 0 < done < 250
            await counted(handle, done, 0, 251 - done, 0)


@pytest.mark.parametrize(
    ("packed", "reason"),
    [
        (b"no zlib", "damaged"),
        (zlib.compress(b"[]")[:-3], "cut short"),
        (zlib.compress(b"[" + b" " * MAX_UNPACKED_BYTES + b"]"), "longer than"),
        (zlib.compress(msgspec.json.encode([1])), "Expected `object`"),
    ],
    ids=["damaged", "cut", "bomb", "no steps"],
)
def test_unreadable_packed_steps_are_refused(packed, reason):
    with pytest.raises(ValueError, match=reason):
        with_steps(TaskCall(packed_then=packed))
