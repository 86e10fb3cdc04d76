"""A job whose message is taken away has failed and says why, and its workflow neither hangs nor takes it for done."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.model.jobs.workflow_record import WATCHED
from openmessaging.tasks.store.emulated.lookup import JobLookup
from openmessaging.tasks.worker.upkeep import Upkeep
from tests.tasks.test_workflow_purges import prompt_reviews as prompt_reviews
from tests.tasks.test_workflows import Press, counts, state_of
from tests.tasks.test_workflows import press as press
from tests.waiting import ENDLESS, PATIENCE, until_async

CAUSES = {"purge": "its queue was purged", "seek": "its consumer group was moved past it"}


async def drop(press, how):
    async def seek(client):
        await client.access_point.resource_manager().seek_group(press.queue, press.app.tasks.group, "latest")

    await (press.purge(press.queue) if how == "purge" else press.app._jobs.run_connected(seek))


async def start_once(press):
    async with press.app:
        done = await press.page.aenqueue(0)
        await done.aresult(PATIENCE)
    return done


@pytest.mark.parametrize("how", CAUSES)
async def test_a_dropped_job_has_failed_and_says_why_and_when(press, how):
    done = await start_once(press)
    async with press.app.sending():
        handle = await press.page.using(unique=True).aenqueue(1)
        plain = await press.page.aenqueue(2)
        waiter = asyncio.create_task(handle.aresult(ENDLESS))
        assert await state_of(handle, 0) == "waiting"
        await drop(press, how)

        with pytest.raises(oms.OMSRemoteException, match=f"was dropped, because {CAUSES[how]}.*Enqueue it again"):
            await asyncio.wait_for(waiter, PATIENCE)

        for job in (await handle.ajob(), await asyncio.to_thread(plain.job)):
            assert (job.state, job.task) == ("failed", press.page.name)
            assert job.error == f"it was dropped, because {CAUSES[how]}"
            assert abs(job.ended_at - datetime.now(UTC)) < timedelta(seconds=PATIENCE)

        assert (await handle.acancel(), await handle.aretry(), await handle.arun_now()) == (False, 0, False)
        assert (await press.page.using(unique=True).aenqueue(1)).id != handle.id
        assert await state_of(done, 0) == "done"
        assert await state_of(press.app.handle(handle.id[:-4] + "none"), 0) == "unknown"


async def test_a_skipped_job_runs_if_its_group_goes_back(press):
    await start_once(press)
    async with press.app.sending():
        handle = await press.page.aenqueue(1)
        await drop(press, "seek")
        assert await state_of(handle, 0) == "dropped"

        async def go_back(client):
            await client.access_point.resource_manager().seek_group(press.queue, press.app.tasks.group, "earliest")

        await press.app._jobs.run_connected(go_back)
        assert await state_of(handle, 0) == "waiting"

    async with press.app:
        assert await handle.aresult(PATIENCE) == 1


async def test_a_job_that_takes_the_id_of_a_dropped_one_is_forgotten_after_its_own_time(press):
    job_id = f"page-{press.queue}"
    brief = press.app.task(name="brief", queue=press.queue, keep_results=0.2, run_in="thread")(lambda: None)
    async with press.app.sending():
        handle = await brief.using(job_id=job_id).aenqueue()
        await drop(press, "purge")
        assert await state_of(handle, 0) == "dropped"
        await brief.using(job_id=job_id).aenqueue()

    async with press.app:
        state = await until_async(lambda: state_of(handle), lambda state: state != "done")
        assert state == "unknown"


async def test_the_steps_after_a_skipped_job_are_cancelled_without_a_worker(press, prompt_reviews):
    await start_once(press)
    async with press.app.sending():
        handle = await press.pages(3).then(press.summarize).aenqueue()
        first = press.app.handle((await handle.amembers())[0].id)
        await drop(press, "seek")

        assert await state_of(first, 0) == "dropped"
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)


@pytest.mark.parametrize("arguments", [[], ["x" * 10_000]], ids=["small", "large"])
async def test_a_worker_cancels_the_step_after_a_dropped_job_and_says_why(press, prompt_reviews, caplog, arguments):
    step = press.app.task(name="step", queue=press.queue)(lambda *arguments: None)
    await start_once(press)
    async with press.app.sending():
        handle = await press.page.step(1).then(step.step(*arguments)).aenqueue()
        healthy = await press.page.using(delay=ENDLESS).step(2).then(press.wrap).aenqueue()
        await drop(press, "seek")

        assert await press.on_control(press.queue, lambda control: has_ended(control, handle))
        assert await state_of(healthy, 0) == "waiting"

    assert f"the workflow {handle.id} is cancelled, because the job that it waits for was dropped" in caplog.text


async def test_the_search_for_stranded_steps_gets_past_healthy_workflows(press, prompt_reviews, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.worker.upkeep._LISTED", 3)
    monkeypatch.setattr("openmessaging.tasks.worker.upkeep._ROUNDS_BETWEEN_SEARCHES", 0)

    async def states_after_rounds(control):
        upkeep = Upkeep(control, 0)
        for _ in range(5):
            await upkeep.do_round()
        return [(await control.access.get(control.access.home, each.id)).record.state for each in handles]

    await start_once(press)
    async with press.app.sending():
        handles = [await press.page.step(0).then(press.wrap).aenqueue()]
        await drop(press, "seek")
        handles += [await press.page.step(number).then(press.wrap).aenqueue() for number in range(1, 5)]

        assert await press.on_control(press.queue, states_after_rounds) == ["cancelled", *["waiting"] * 4]


async def test_the_search_reads_no_backlog_of_a_second_group(press, new_app, prompt_reviews, monkeypatch):
    second = Press(new_app(group="second"), press.queue)
    await start_once(press)
    await start_once(second)

    async with second.app.sending():
        handle = await second.page.step(1).then(second.wrap).aenqueue()
        with monkeypatch.context() as patch:
            patch.delattr(JobLookup, "find")
            await second.upkeep()

        assert await state_of(handle, 0) == "waiting"


async def test_a_worker_ends_a_workflow_whose_job_was_dropped(tmp_path, prompt_reviews):
    press = Press(oms.App(tmp_path))
    await start_once(press)
    async with press.app.sending():
        members = [press.page.step(1), press.page.using(delay=ENDLESS).step(2)]
        handle = await group(members).then(press.summarize).aenqueue()
        delayed = press.app.handle((await handle.amembers())[1].id)
        await drop(press, "seek")
        await press.upkeep()
        assert counts(await handle.aworkflow()) == (0, 0, 1, 2)
        assert await delayed.arun_now()

    async with press.app:
        assert await delayed.aresult(PATIENCE) == 2

        await until_async(lambda: press.on_control(press.queue, lambda control: has_ended(control, handle)))
        assert counts(await handle.aworkflow()) == (1, 0, 2, 0)
        assert [key.split(".")[1] for key in await press.notes(WATCHED)] == ["notes"]


async def has_ended(control, handle):
    """Do a round of the upkeep, and read the job without the checks of a user's lookup."""
    await Upkeep(control, 0).do_round()
    return (await control.access.get(control.access.home, handle.id)).record.state == "cancelled"


async def pause(press, paused):
    manager = press.app.access_point.resource_manager()
    await (manager.pause_group if paused else manager.resume_group)(press.queue, press.app.tasks.group)


@pytest.mark.parametrize("how", ["seek", "retention"])
async def test_a_group_ends_although_the_message_that_completes_it_was_dropped(press, how, request):
    if how == "retention" and "oms" in request.node.callspec.params.values():
        pytest.skip("a server applies retention only once a minute, and does so as a directory does")

    @press.app.task(queue=press.queue)
    async def pausing():
        await pause(press, True)

    async with press.app:
        handle = await group([pausing.step()]).then(press.report).aenqueue()
        await until_async(lambda: handle.amembers("done"))

        if how == "seek":
            await drop(press, "seek")
        else:
            await let_retention_drop_all(press)
        await pause(press, False)

        # Nobody asks for the workflow until its last step has run.
        await until_async(lambda: reports_after_upkeep(press))
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.reports == [[None]]


async def let_retention_drop_all(press):
    manager = press.app.access_point.resource_manager()
    newest = await press.page.aenqueue(1)
    await manager.update_queue(press.queue, retention_age=0.001)

    async def state_after_a_send():  # Clients apply the retention of the queues that they use.
        await press.page.aenqueue(2)
        return await state_of(newest, 0)

    await until_async(state_after_a_send, lambda state: state == "dropped")
    await manager.update_queue(press.queue, retention_age=ENDLESS)


async def reports_after_upkeep(press):
    await press.upkeep()
    return press.reports
