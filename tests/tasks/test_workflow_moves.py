"""A deploy limits a task in another queue. Its waiting jobs move there, and their workflows keep track of them."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.jobs import Limit, group
from openmessaging.model.jobs.workflow_record import WATCHED, Tally, parse_entry, subject_of_moves, subject_of_tally
from openmessaging.tasks.worker.finisher import Finisher
from openmessaging.tasks.worker.upkeep import Upkeep
from openmessaging.tasks.workflows.access import JobAccess
from openmessaging.tasks.workflows.ending import Ending
from tests.tasks.test_workflow_purges import HOUR
from tests.tasks.test_workflow_purges import prompt_reviews as prompt_reviews
from tests.tasks.test_workflows import counted, counts, state_of
from tests.waiting import PATIENCE, until_async


class Deploy:
    """An app before and after a deploy. Exports wait until the `gate` is open, and fail while they are `broken`."""

    def __init__(self, new_app, **options):
        self.old_queue, self.new_queue = f"default://{new_app.queue}", f"default://{new_app.queue}-new"
        self.older, self.newer = new_app(grace=1, **options), new_app(grace=1, concurrency=8, **options)
        self.gate = asyncio.Event()
        self.broken = set()
        self.started = []
        self.reports = []

        async def export(number: int) -> int:
            self.started.append(number)
            await self.gate.wait()
            if number in self.broken:
                raise oms.Reject("no")
            return number

        async def report(result):
            self.reports.append(result)
            return result

        self.export, self.report = self.older.task(name="export")(export), self.older.task(name="report")(report)
        queues = [f"{new_app.queue}-new", new_app.queue]
        self.newer.task(name="export", queue=queues, limit=Limit(concurrency=1))(export)
        self.newer.task(name="report")(report)

        self.mover = new_app(grace=0.1, **options)
        self.mover.task(name="export", queue=queues, limit=Limit(concurrency=1))(export)

    def exports(self, count):
        return group(self.export.step(number) for number in range(count))

    async def enqueue(self, steps):
        async with self.older.sending():
            return self.newer.handle((await steps.aenqueue()).id)

    async def until_moved(self, handle, count):
        """Wait until so many jobs are in the new queue, where one of them runs."""
        await until_async(handle.amembers, lambda jobs: sum(job.queue == self.new_queue for job in jobs) == count)
        await until_async(lambda: self.started)

    async def on_control(self, queue, action):
        async def run(client):
            tasks = self.newer._jobs.registry()
            return await action(await client.control(client.queue(tasks, queue), tasks))

        return await self.newer._jobs.run_connected(run)

    async def key_of(self, handle):
        job = await self.on_control(self.old_queue, lambda control: control.access.get(control.access.home, handle.id))
        return job.call.workflow.key

    def move_at_next_call(self, monkeypatch, owner, method, handle):
        """Have another worker move all exports just before a method is called, and stop without finishing one."""
        original = getattr(owner, method)

        async def after_the_move(*args):
            monkeypatch.setattr(owner, method, original)
            async with self.mover:
                members = self.mover.handle(handle.id).amembers
                await until_async(members, lambda jobs: sum(job.queue == self.new_queue for job in jobs) == 3)
            return await original(*args)

        monkeypatch.setattr(owner, method, after_the_move)

    async def upkeep(self):
        for queue in (self.old_queue, self.new_queue):
            await self.on_control(queue, lambda control: Upkeep(control, 0).do_round())

    async def notes(self, subject):
        def count(control):
            return control.access.store.notes(control.access.home, subject)

        pages = [await self.on_control(queue, count) for queue in (self.old_queue, self.new_queue)]
        return [key for page in pages for key in page.offsets]

    async def purge(self, queue):
        await self.newer._jobs.run_connected(lambda client: client.access_point.resource_manager().purge_queue(queue))


@pytest.fixture
def deploy(new_app, prompt_reviews):
    return Deploy(new_app)


async def test_moved_members_obey_the_limit_and_are_counted_and_repaired(deploy):
    handle = await deploy.enqueue(deploy.exports(4).then(deploy.report))
    deploy.broken = {1}
    async with deploy.newer:
        await deploy.until_moved(handle, 4)
        await deploy.upkeep()
        assert counts(await handle.aworkflow()) == (0, 0, 0, 5)
        assert len(deploy.started) == len(await handle.amembers("running")) == 1

        deploy.gate.set()
        assert await state_of(handle) == "failed"
        assert counts(await handle.aworkflow()) == (3, 2, 0, 0)
        assert [job.task for job in await handle.amembers("failed")] == ["export", "report"]

        deploy.broken.clear()
        assert await handle.aretry() == 1
        assert await handle.aresult(PATIENCE) == [0, 1, 2, 3]
        await counted(handle, 5, 0, 0, 0)


async def test_the_last_job_still_stands_for_its_workflow_after_its_move(deploy):
    handle = await deploy.enqueue(deploy.report.step(7).then(deploy.export))
    async with deploy.newer:
        await deploy.until_moved(handle, 1)
        assert counts(await handle.aworkflow()) == (1, 0, 0, 1)

        assert await handle.acancel()
        assert await state_of(handle) == "cancelled"
        await counted(handle, 1, 0, 1, 0)


async def test_cancelling_a_workflow_takes_its_moved_jobs(deploy):
    handle = await deploy.enqueue(deploy.exports(4).then(deploy.report))
    async with deploy.newer:
        await deploy.until_moved(handle, 4)
        assert await handle.acancel()
        await until_async(handle.amembers, lambda jobs: {job.state for job in jobs} == {"cancelled"})

        deploy.gate.set()
        for _ in range(2):
            await deploy.upkeep()
            assert counts(await handle.aworkflow()) == (0, 0, 5, 0)

        assert [key for key in await deploy.notes(WATCHED) if ".stopped." in key] == []
        assert (len(deploy.started), deploy.reports) == (1, [])


async def test_a_workflow_that_is_cancelled_at_the_moment_of_a_move_runs_nothing(deploy, monkeypatch):
    async def finish(self, job, outcome, changes=None):
        if outcome.moved_to:
            assert await handle.acancel()
        await whole(self, job, outcome, changes)

    handle = await deploy.enqueue(deploy.export.step(1).then(deploy.report))
    whole = Finisher.finish
    monkeypatch.setattr(Finisher, "finish", finish)
    async with deploy.newer:
        await until_async(handle.amembers, lambda jobs: [job.state for job in jobs] == ["cancelled"] * 2)
        await deploy.upkeep()
        await counted(handle, 0, 0, 2, 0)

    assert deploy.started == []


@pytest.mark.parametrize("how", ["retry", "redrive"])
async def test_a_member_that_has_failed_before_the_deploy_repairs_its_group_from_the_new_queue(deploy, how):
    deploy.broken = {1}
    deploy.gate.set()
    handle = await deploy.enqueue(deploy.exports(2).then(deploy.report))
    async with deploy.older:
        assert await state_of(deploy.older.handle(handle.id)) == "failed"

    deploy.broken.clear()
    async with deploy.newer:
        if how == "retry":
            assert await handle.aretry() == 1
        else:
            await deploy.newer._jobs.run_connected(
                lambda client: client.access_point.resource_manager().redrive(deploy.old_queue, "default")
            )

        await until_async(lambda: deploy.reports == [[0, 1]])
        await counted(handle, 3, 0, 0, 0)
        assert [job.queue for job in await handle.amembers()] == [deploy.old_queue, deploy.new_queue, deploy.old_queue]


async def test_a_purge_of_the_new_queue_strands_no_step(deploy):
    handle = await deploy.enqueue(deploy.exports(3).then(deploy.report))
    async with deploy.newer:
        await deploy.until_moved(handle, 3)

    async with deploy.newer.sending():
        await deploy.purge(deploy.new_queue)
        await deploy.upkeep()
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)


async def test_a_moved_job_sends_no_step_that_a_purge_of_the_old_queue_has_taken(deploy):
    handle = await deploy.enqueue(deploy.export.step(1).then(deploy.report))
    async with deploy.newer:
        await deploy.until_moved(handle, 1)
        moved = deploy.newer.handle((await handle.amembers())[0].id)
        await deploy.purge(deploy.old_queue)

        deploy.gate.set()
        assert await moved.aresult(PATIENCE) == 1
        assert await state_of(handle, 0) == "dropped"
        assert deploy.reports == []


async def test_jobs_that_move_in_after_a_purge_do_not_stand_in_for_the_purged_ones(deploy):
    late = [deploy.export.using(delay=HOUR).step(number) for number in (2, 3)]
    handle = await deploy.enqueue(group([deploy.export.step(0), deploy.export.step(1), *late]))
    async with deploy.newer:
        await deploy.until_moved(handle, 2)

    async with deploy.newer.sending():
        await deploy.purge(deploy.new_queue)

    deploy.broken = {2, 3}
    deploy.gate.set()
    async with deploy.newer:
        for job in await handle.amembers():
            member = deploy.newer.handle(job.id)
            assert await member.arun_now()
            assert await state_of(member) == "failed"

        await counted(handle, 0, 2, 2, 0)


@pytest.mark.parametrize("state", [None, "waiting"])
async def test_members_that_move_while_they_are_listed_are_not_left_out(deploy, monkeypatch, state):
    handle = await deploy.enqueue(deploy.exports(3))
    async with deploy.newer.sending():
        deploy.move_at_next_call(monkeypatch, JobAccess, "get_many", handle)
        assert [job.queue for job in await handle.amembers(state)] == [deploy.new_queue] * 3


@pytest.mark.parametrize("moment", [(JobAccess, "get_many"), (Ending, "withdraw")], ids=["read", "withdrawn"])
async def test_cancelling_an_inner_group_takes_the_members_that_move_meanwhile(deploy, monkeypatch, moment):
    handle = await deploy.enqueue(deploy.exports(3).then(deploy.report))
    async with deploy.newer.sending():
        [key] = await deploy.notes(subject_of_tally(await deploy.key_of(handle), Tally.OPEN, groups=True))
        deploy.move_at_next_call(monkeypatch, *moment, handle)
        assert await deploy.newer.handle(parse_entry(key).job_id).acancel()

        assert [job.state for job in await handle.amembers()] == ["cancelled"] * 4
        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_workflow_finds_its_moved_job_after_the_deletion_of_the_old_queue(new_app, deploy, is_cancelled):
    for app in (deploy.newer, deploy.older):
        mail = app.task(name="mail", queue=f"{new_app.queue}-mails", run_in="thread")(lambda number: number)

    handle = await deploy.enqueue(deploy.export.step(1).then(mail))
    async with deploy.newer:
        await deploy.until_moved(handle, 1)

    async with deploy.newer.sending():
        await deploy.newer._jobs.run_connected(
            lambda client: client.access_point.resource_manager().delete_queue(deploy.old_queue)
        )
        await deploy.upkeep()
        assert await state_of(handle, 0) == "waiting"
        if is_cancelled:
            assert await handle.acancel()

        assert [job.state for job in await handle.amembers()] == ["cancelled" if is_cancelled else "waiting"] * 2


async def test_a_worker_warns_that_a_job_which_has_moved_before_runs_without_its_limit(new_app, deploy, caplog):
    handle = await deploy.enqueue(deploy.exports(2))
    async with deploy.newer:
        await deploy.until_moved(handle, 2)

    newest = new_app()
    queues = [f"{new_app.queue}-newest", deploy.new_queue, deploy.old_queue]
    newest.task(name="export", queue=queues, limit=Limit(concurrency=1), run_in="thread")(lambda number: number)
    async with newest:
        assert await newest.handle(handle.id).aresult(PATIENCE) == [0, 1]

    assert caplog.text.count(f"some earlier jobs of export run in {deploy.new_queue} without its limit") == 1


async def test_the_notes_of_moves_are_deleted_with_their_workflow(new_app, prompt_reviews):
    deploy = Deploy(new_app, tasks={"keep_results": 1})
    handle = await deploy.enqueue(deploy.exports(2))

    async def watches_after_upkeep():
        await deploy.upkeep()
        return await deploy.notes(WATCHED)

    async with deploy.newer:
        await deploy.until_moved(handle, 2)
        subject = subject_of_moves(await deploy.key_of(handle))
        assert len(await deploy.notes(subject)) == 1

        deploy.gate.set()
        await until_async(watches_after_upkeep, lambda watches: not watches)
        assert await deploy.notes(subject) == []
