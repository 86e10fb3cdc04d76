"""`Task.handle` with the id of a chain or a group."""

import asyncio
from dataclasses import dataclass

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.tasks.store.interface import LIST_STEP
from openmessaging.testing import TestApp
from tests.waiting import ENDLESS, PATIENCE


@dataclass
class Page:
    number: int


class Press:
    def __init__(self, app):
        self.app = app
        self.published = []

        @app.task(name="fetch")
        async def fetch(number: int) -> int:
            if number < 0:
                raise oms.Reject("no such page")
            return number

        @app.task(name="edit")
        async def edit(value):
            return value

        @app.task(name="publish")
        async def publish(value) -> Page:
            self.published.append(value)
            return Page(len(self.published))

        @app.task(name="unrelated")
        async def unrelated(*values):
            return None

        self.fetch, self.edit, self.publish, self.unrelated = fetch, edit, publish, unrelated

    def shapes(self):
        """Return chains and groups that have both `fetch` and `edit`, each with the type of its result."""
        fetch, edit, publish = self.fetch, self.edit, self.publish
        return [
            (fetch.step(1).then(edit).then(publish), Page),
            (group([fetch.step(1), edit.step(2)]), list),
            (group([fetch.step(1), fetch.step(2)]).then(edit).then(publish), Page),
            (fetch.step(1).then(group([group([edit.step(2)])])).then(publish), Page),
            (fetch.using(delay=0.1).step(1).then(edit).then(publish).on_failure(self.unrelated), Page),
        ]


async def assert_is_hidden(handle):
    assert (await handle.ajob(wait=ENDLESS)).state == "unknown"
    assert not await handle.acancel()
    assert await handle.aworkflow() is None
    assert await handle.amembers() == []
    assert await handle.aretry() == 0


async def test_each_task_of_a_chain_or_group_finds_it(new_app):
    press = Press(new_app())
    async with press.app.sending():
        enqueued = [((await steps.aenqueue()).id, kind) for steps, kind in press.shapes()]
        for job_id, _ in enqueued:
            for task in (press.fetch, press.edit):
                assert (await task.handle(job_id).ajob()).state == "waiting"

    async with press.app:
        for job_id, kind in enqueued:
            result = await press.fetch.handle(job_id).aresult(PATIENCE)
            assert isinstance(result, kind)
            assert await asyncio.to_thread(press.edit.handle(job_id).result) == result
            await assert_is_hidden(press.unrelated.handle(job_id))


async def test_a_lone_job_of_another_task_stays_unknown_beside_chains_and_groups(new_app, caplog):
    press = Press(new_app())
    async with press.app:
        for steps, _ in press.shapes():
            await (await steps.aenqueue()).aresult(PATIENCE)
        done = await press.unrelated.step().aenqueue()
        await done.aresult(PATIENCE)
        waiting = await press.unrelated.using(delay=3600).aenqueue()

        for job_id in (done.id, waiting.id):
            assert (await press.fetch.handle(job_id).ajob(wait=ENDLESS)).state == "unknown"
            assert not await press.fetch.handle(job_id).acancel()
        assert (await waiting.ajob()).state == "waiting"

    assert f"the job {waiting.id} was not cancelled" in caplog.text


async def assert_tells_a_skipped_step_from_a_lone_job(press):
    async with press.app:
        chain = await press.fetch.step(-1).then(press.publish).aenqueue()
        assert (await chain.ajob(wait=PATIENCE)).state == "failed"
        await assert_is_hidden(press.unrelated.handle(chain.id))

        cancelled = await press.publish.using(delay=3600).aenqueue(1)
        await cancelled.acancel()
        assert (await press.unrelated.handle(cancelled.id).ajob()).state == "unknown"

    async with press.app.sending():
        chain = await press.fetch.step(1).then(press.publish).aenqueue()
        lone = await press.publish.aenqueue(1)
        await press.fetch.handle(chain.id).acancel()
        await lone.acancel()

    await press.app.run(once=True)
    async with press.app.sending():
        assert (await press.fetch.handle(chain.id).ajob()).state == "cancelled"
        assert (await press.unrelated.handle(lone.id).ajob()).state == "unknown"


async def test_a_skipped_step_is_not_taken_for_a_lone_job(new_app):
    await assert_tells_a_skipped_step_from_a_lone_job(Press(new_app()))


async def test_the_emulation_does_not_take_a_skipped_step_for_a_lone_job(emulated_jobs, tmp_path):
    await assert_tells_a_skipped_step_from_a_lone_job(Press(oms.App(tmp_path)))


async def test_the_first_task_cancels_a_chain(new_app):
    press = Press(new_app())
    async with press.app.sending():
        chain = await press.fetch.step(1).then(press.publish).aenqueue()
        delayed = await press.fetch.using(delay=3600).step(2).then(press.publish).aenqueue()
        await assert_is_hidden(press.unrelated.handle(chain.id))

        assert await press.fetch.handle(chain.id).acancel()
        assert await asyncio.to_thread(press.fetch.handle(delayed.id).cancel)

    await press.app.run(once=True)
    async with press.app.sending():
        assert (await press.fetch.handle(chain.id).ajob()).state == "cancelled"
    assert press.published == []


async def test_a_failed_chain_and_one_with_a_chosen_id_are_found(new_app):
    press = Press(new_app())
    async with press.app:
        failed = await press.fetch.step(-1).then(press.publish).aenqueue()
        await press.fetch.step(1).then(press.publish.using(job_id="chosen")).aenqueue()

        assert (await press.fetch.handle(failed.id).ajob(wait=PATIENCE)).state == "failed"
        assert await press.fetch.handle("chosen").aresult(PATIENCE) == Page(1)


async def test_a_chain_is_found_behind_newer_jobs_and_in_another_queue(app):
    press = Press(app)
    app.task(lambda: None, name="other", queue="urgent")
    async with TestApp(app):
        chain = await press.fetch.using(queue="urgent").step(1).then(press.publish).aenqueue()
        members = await group([press.fetch.step(2)]).aenqueue()
        await (await group(map(press.fetch.step, range(LIST_STEP + 1))).aenqueue()).aresult(PATIENCE)

        assert await press.fetch.handle(chain.id).aresult() == Page(1)
        assert await press.fetch.handle(members.id).aresult() == [2]


async def test_the_emulation_finds_chains_with_random_and_chosen_ids(emulated_jobs, tmp_path):
    press = Press(oms.App(tmp_path))
    async with press.app:
        chosen = press.fetch.step(1).then(press.edit).then(press.publish.using(job_id="chosen"))
        for steps, kind in [*press.shapes(), (chosen, Page)]:
            job_id = (await steps.aenqueue()).id

            assert isinstance(await press.fetch.handle(job_id).aresult(PATIENCE), kind)
            assert isinstance(await press.edit.handle(job_id).aresult(), kind)
            await assert_is_hidden(press.unrelated.handle(job_id))


async def test_the_tasks_of_an_eager_app_find_their_chains():
    press = Press(oms.App("memory://never-opened", eager=True))
    for steps, kind in press.shapes():
        job_id = (await steps.aenqueue()).id

        assert isinstance(await press.fetch.handle(job_id).aresult(), kind)
        assert isinstance(await press.edit.handle(job_id).aresult(), kind)
        await assert_is_hidden(press.unrelated.handle(job_id))


async def test_a_task_whose_job_is_forgotten_still_finds_its_chain(app):
    press = Press(app)
    brief = app.task(lambda: 1, name="brief", keep_results=1)
    async with TestApp(app) as test:
        chain = await brief.step().then(press.publish).aenqueue()
        await chain.aresult()
        await test.advance(60)

        assert await brief.handle(chain.id).aresult() == Page(1)
        assert (await brief.handle("no-such-id").ajob()).state == "unknown"
