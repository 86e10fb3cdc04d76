"""A workflow is watched, cancelled and repaired by its id, from a process that has not enqueued it."""

import asyncio
from collections import Counter
from dataclasses import dataclass

import pytest

import openmessaging as oms
from openmessaging.jobs import Limit, Outcome, WorkflowProgress, group
from openmessaging.model.jobs.drops import tells_of_drop
from openmessaging.model.jobs.workflow_record import WATCHED, Tally, subject_of_tally
from openmessaging.tasks.worker.joining import Joining
from openmessaging.tasks.worker.upkeep import Upkeep
from openmessaging.tasks.workflows import retrying
from openmessaging.tasks.workflows.repairs import log_subject
from openmessaging.tasks.workflows.review import Review
from openmessaging.testing import TestApp
from tests.waiting import PATIENCE, until_async


@dataclass
class Page:
    number: int


class Press:
    """An app whose pages fail while they are `broken`, and wait while they are `held`."""

    def __init__(self, app, queue="tasks", **options):
        self.app = app
        self.queue = queue
        self.mails = f"{queue}-mails"
        self.broken = set()
        self.held = {}
        self.calls = Counter()
        self.reports = []
        self.alerts = []

        @app.task(name="page", **options)
        async def page(number: int) -> int:
            self.calls[number] += 1
            if number in self.held:
                await self.held[number].wait()
            if number in self.broken:
                raise oms.Reject(f"page {number} is broken")
            return number

        @app.task(name="wrap", **options)
        async def wrap(number: int) -> Page:
            return Page(number)

        @app.task(name="report", queue=self.mails, **options)
        async def report(pages):
            self.reports.append(pages)
            return "sent"

        @app.task(name="summarize", **options)
        async def summarize(outcomes: list[Outcome[Page]]) -> int:
            self.reports.append(outcomes)
            return len(outcomes)

        @app.task(name="alert", **options)
        async def alert(job_id: str, error: str):
            self.alerts.append(error)

        self.page, self.wrap, self.report, self.summarize, self.alert = page, wrap, report, summarize, alert

    def pages(self, count, **options):
        return group(self.page.using(**options).step(number) for number in range(count))

    async def on_control(self, queue, action):
        async def run(client):
            tasks = self.app._jobs.registry()
            return await action(await client.control(client.queue(tasks, queue), tasks))

        return await self.app._jobs.run_connected(run)

    async def upkeep(self):
        for queue in (self.queue, self.mails):
            await self.on_control(queue, lambda control: Upkeep(control, 0).do_round())

    async def notes(self, subject):
        found = []
        for queue in (self.queue, self.mails):
            page = await self.on_control(
                queue, lambda control: control.access.store.notes(control.access.home, subject)
            )
            found += page.offsets
        return found

    async def purge(self, queue):
        await self.app._jobs.run_connected(lambda client: client.access_point.resource_manager().purge_queue(queue))

    async def redrive(self, queue):
        await self.app._jobs.run_connected(
            lambda client: client.access_point.resource_manager().redrive(queue, "default")
        )


@pytest.fixture
def press(new_app):
    return Press(new_app(grace=1), new_app.queue)


def counts(progress):
    return progress.done, progress.failed, progress.cancelled, progress.unfinished


async def counted(handle, *wanted):
    await until_async(handle.aworkflow, lambda progress: counts(progress) == wanted)


async def ids_of_inner_groups(press, handle):
    job = await press.on_control(press.queue, lambda control: control.access.get(control.access.home, handle.id))
    return [address.id for address in job.call.after]


async def state_of(handle, wait=PATIENCE):
    """Return a job's state. That of one which has failed because it was dropped is given as `dropped`."""
    job = await handle.ajob(wait)
    return "dropped" if job.state == "failed" and tells_of_drop(job.error) else job.state


# ---- watching --------------------------------------------------------------------------------------------------------


async def test_the_id_shows_progress_and_members(press):
    press.held[3] = asyncio.Event()
    press.broken.add(1)
    async with press.app:
        handle = press.app.handle((await press.pages(5).then(press.report).aenqueue()).id)
        await counted(handle, 3, 1, 0, 2)

        assert await handle.aworkflow() == WorkflowProgress(handle.id, 6, 3, 1, 0, 2)
        members = await handle.amembers()
        assert [(job.task, job.state) for job in members] == [
            *[("page", state) for state in ("done", "failed", "done", "running", "done")],
            ("report", "waiting"),
        ]
        assert [job.args for job in await handle.amembers("failed")] == [(1,)]
        assert [job.args for job in await handle.amembers("running")] == [(3,)]
        assert await handle.amembers(limit=2, after=members[1].id) == members[2:4]
        assert (await press.app.handle(members[0].id).aworkflow()).id == handle.id
        press.held[3].set()


async def test_a_workflow_that_is_done_leaves_no_notes_and_still_lists_its_jobs(press):
    async with press.app:
        for steps in (press.pages(3), press.page.step(1).then(press.wrap).then(press.pages(1))):
            handle = await steps.aenqueue()
            await handle.aresult(PATIENCE)

            assert counts(await handle.aworkflow()) == (3, 0, 0, 0)
            assert [job.state for job in await handle.amembers()] == ["done"] * 3

        await (await press.pages(2).then(press.report).aenqueue()).aresult(PATIENCE)
        assert await press.notes(WATCHED) == []


async def test_members_with_chosen_ids_are_listed(press):
    async with press.app:
        members = [press.page.using(job_id=f"{press.queue}.{number}").step(number) for number in range(3)]
        handle = await group(members).then(press.report.using(job_id=f"{press.queue}.all")).aenqueue()
        await handle.aresult(PATIENCE)

        assert [job.id.partition(".")[2] for job in await handle.amembers()] == ["0", "1", "2", "all"]


async def test_a_lone_job_has_no_workflow(press):
    async with press.app.sending():
        handle = await press.page.aenqueue(1)

        assert await handle.aworkflow() is None
        assert await handle.amembers() == []
        with pytest.raises(oms.OMSRuntimeException, match="Give 1 to 1,000"):
            await handle.amembers(limit=0)


# ---- cancelling ------------------------------------------------------------------------------------------------------


async def test_cancelling_by_id_ends_every_job_without_a_worker(press):
    async with press.app.sending():
        chains = group(press.page.step(number).then(press.wrap) for number in range(300))
        handle = press.app.handle((await chains.then(press.report).on_failure(press.alert).aenqueue()).id)

        assert await handle.acancel()
        assert counts(await handle.aworkflow()) == (0, 0, 601, 0)
        assert {job.state for job in await handle.amembers(limit=1000)} == {"cancelled"}

    async with press.app:
        await (await press.page.aenqueue(-1)).aresult(PATIENCE)
        await press.upkeep()

        assert press.calls == {-1: 1}
        assert press.reports == press.alerts == []
        assert counts(await handle.aworkflow()) == (0, 0, 601, 0)
        assert [key for key in await press.notes(WATCHED) if ".notes." not in key] == []


async def test_cancelling_stops_the_running_members_and_keeps_what_is_done(press):
    press.held = {1: asyncio.Event(), 2: asyncio.Event()}
    async with press.app:
        pages = group((press.page.step(number) for number in range(3)), despite_failures=True)
        handle = await pages.then(press.report).aenqueue()
        await counted(handle, 1, 0, 0, 3)
        await until_async(lambda: handle.amembers("running"), lambda jobs: len(jobs) == 2)

        assert await press.app.handle(handle.id).acancel()
        await until_async(handle.amembers, lambda jobs: all(job.ended for job in jobs))
        await press.upkeep()

        assert [job.state for job in await handle.amembers()] == ["done", "cancelled", "cancelled", "cancelled"]
        assert counts(await handle.aworkflow()) == (1, 0, 3, 0)
        assert press.reports == []


async def test_a_cancelled_job_ends_its_later_steps_at_once(press):
    async with press.app.sending():
        first = press.page.using(delay=30 * 86_400)
        handle = await first.step(1).then(press.wrap).then(press.report).aenqueue()
        delayed, *_ = await handle.amembers()

        assert await press.app.handle(delayed.id).acancel()
        jobs = await handle.amembers()
        assert [(job.state, job.attempt) for job in jobs] == [("cancelled", 0)] * 3
        assert counts(await handle.aworkflow()) == (0, 0, 3, 0)


async def test_a_cancelled_step_ends_the_later_steps_but_not_the_earlier(press):
    async with press.app.sending():
        handle = await press.page.step(1).then(press.wrap).then(press.report).aenqueue()
        first, second, _ = await handle.amembers()

        assert await press.app.handle(second.id).acancel()
        assert [job.state for job in await handle.amembers()] == ["waiting", "cancelled", "cancelled"]
    async with press.app:
        assert await press.app.handle(first.id).aresult(PATIENCE) == 1
        await counted(handle, 1, 0, 2, 0)


async def test_a_cancelled_step_counts_as_cancelled_whatever_happens_to_the_step_before_it(press):
    press.broken.add(1)
    async with press.app.sending():
        handle = await press.page.step(1).then(press.wrap).then(press.report).aenqueue()
        _, second, _ = await handle.amembers()

        assert await press.app.handle(second.id).acancel()
        assert counts(await handle.aworkflow()) == (0, 0, 2, 1)

    async with press.app:
        await counted(handle, 0, 1, 2, 0)
        press.broken.clear()
        press.held[1] = asyncio.Event()
        assert await handle.aretry() == 1
        assert counts(await handle.aworkflow()) == (0, 0, 2, 1)

        press.held[1].set()
        await counted(handle, 1, 0, 2, 0)
        await (await press.page.step(2).then(press.wrap).then(press.report).aenqueue()).aresult(PATIENCE)
        assert press.reports == [{"number": 2}]


async def test_a_group_does_not_wait_for_the_delay_of_a_cancelled_step(press):
    async with press.app.sending():
        handle = await group([press.page.step(1).then(press.wrap.using(delay=3600).step(2))]).aenqueue()
        _, second = await handle.amembers()
        assert await press.app.handle(second.id).acancel()

    async with press.app:
        assert await state_of(handle) == "cancelled"
        assert (await press.app.handle(second.id).ajob()).args == (2,)


async def test_a_cancelled_step_whose_ttl_has_passed_does_not_fail(press):
    async with press.app.sending():
        stale = press.wrap.using(deliver_at=1.0, ttl=60).step(2)
        handle = await group([press.page.step(1).then(stale)]).on_failure(press.alert).aenqueue()
        _, second = await handle.amembers()
        assert await press.app.handle(second.id).acancel()

    async with press.app:
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (1, 0, 1, 0)


async def test_a_cancelled_job_keeps_the_error_of_its_last_attempt(press):
    @press.app.task(name="flaky", retry=oms.Backoff(3600, maximum=3600))
    async def flaky():
        raise ValueError("no")

    async with press.app:
        handle = await flaky.aenqueue()
        await until_async(handle.ajob, lambda job: job.state == "retrying")

        assert await handle.acancel()
        assert [attempt.error for attempt in (await handle.ajob()).attempts] == ["ValueError: no"]


async def test_a_cancelled_member_cancels_the_group_once_the_others_have_ended(press):
    async with press.app.sending():
        handle = await press.pages(3).then(press.report).aenqueue()
        assert await press.app.handle((await handle.amembers())[1].id).acancel()

    async with press.app:
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (2, 0, 2, 0)


async def test_a_cancelled_step_stays_so_when_its_worker_adds_the_key_of_its_limit(press):
    @press.app.task(name="bind", limit=Limit(key="number", concurrency=1))
    async def bind(number: int):
        press.reports.append(number)

    async with press.app.sending():
        handle = await press.page.step(1).then(bind).then(press.wrap).aenqueue()
        _, step, _ = await handle.amembers()
        assert await press.app.handle(step.id).acancel()

    async with press.app:
        await (await press.page.step(2).then(bind).aenqueue()).aresult(PATIENCE)
        await counted(handle, 1, 0, 2, 0)

    assert press.reports == [2]


async def test_no_failure_handler_runs_for_a_job_that_is_cancelled_after_its_last_attempt_was_lost(press):
    steps = press.page.using(retry=oms.Backoff(max_delivery=1)).step(1).on_failure(press.alert)
    async with press.app:
        await (await press.page.aenqueue(0)).aresult(PATIENCE)

    async with press.app.sending(), oms.connect(press.app.url) as access_point:
        handle = await steps.aenqueue()
        async with access_point.create_pull_consumer(press.queue, group=press.app._jobs.registry().group) as dying:
            message = await dying.receive(PATIENCE)
            assert await handle.acancel()
            await message.nack(0)

    async with press.app:
        await (await press.page.step(2).then(press.wrap).aenqueue()).aresult(PATIENCE)

        assert await state_of(handle) == "cancelled"
        assert (press.alerts, press.calls) == ([], {0: 1, 2: 1})


# ---- expiring and purging --------------------------------------------------------------------------------------------


async def test_an_expired_job_ends_its_later_steps_without_a_worker(press):
    async with press.app.sending():
        handle = await press.page.using(ttl=0.2).step(1).then(press.report).on_failure(press.alert).aenqueue()

        job = await handle.ajob(PATIENCE)
        assert job.state == "failed"
        assert "its ttl has ended" in job.error
        assert await handle.aretry() == 0

    async with press.app:
        await until_async(lambda: asyncio.sleep(0, press.alerts))
        await (await press.page.aenqueue(2)).aresult(PATIENCE)
        assert press.calls == {2: 1}
        assert len(press.alerts) == 1


async def test_a_cancelled_step_does_not_run_after_a_retry_that_comes_when_it_is_forgotten(new_app):
    press = Press(new_app(tasks={"keep_results": 0.5}), new_app.queue)
    press.broken = {1}
    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).aenqueue()
        first, second = [press.app.handle(job.id) for job in await handle.amembers()]
        await press.on_control(press.mails, lambda control: control.cancel(second.id, with_workflow=False))

    async with press.app:
        assert await state_of(first) == "failed"
        await until_async(lambda: state_of(second, 0), lambda state: state == "unknown")

        press.broken.clear()
        assert await first.aretry() == 1
        assert await first.aresult(PATIENCE) == 1
        assert await (await press.report.aenqueue("later")).aresult(PATIENCE) == "sent"
        assert press.reports == ["later"]


async def test_a_lone_job_expires_without_a_worker(press):
    async with press.app.sending():
        job = await (await press.page.using(ttl=0.2).aenqueue(1)).ajob(PATIENCE)

        assert (job.state, job.attempt, job.args) == ("failed", 0, (1,))


async def test_a_workflow_that_a_worker_may_not_review_does_not_keep_it_from_the_others(press, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.workflows.review._YOUNG_MS", 0)
    follow_up = Review.follow_up

    async def refuse_the_first(review, queue, watch):
        if watch.last_id == first.id:
            raise oms.OMSSecurityException(1403, "this account may not browse that queue")
        return await follow_up(review, queue, watch)

    async with press.app.sending():
        steps = press.page.using(delay=3600).step(1).then(press.report)
        first, second = await steps.aenqueue(), await steps.aenqueue()
        await press.purge(press.queue)
        monkeypatch.setattr(Review, "follow_up", refuse_the_first)

        await press.upkeep()
        job = await press.on_control(press.mails, lambda control: control.access.get(control.access.home, second.id))
        assert job.record.state == "cancelled"


# ---- repairing -------------------------------------------------------------------------------------------------------


async def test_retrying_a_workflow_repeats_only_what_has_failed(press):
    press.broken = {1, 3}
    async with press.app:
        handle = await press.pages(5).then(press.report).on_failure(press.alert).aenqueue()
        assert await state_of(handle) == "failed"
        assert counts(await handle.aworkflow()) == (3, 3, 0, 0)
        await until_async(lambda: asyncio.sleep(0, press.alerts))

        press.broken.clear()
        assert await press.app.handle(handle.id).aretry() == 2
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.reports == [[0, 1, 2, 3, 4]]
        assert press.calls == {0: 1, 1: 2, 2: 1, 3: 2, 4: 1}
        assert press.alerts == ["page 1 is broken"]
        assert counts(await handle.aworkflow()) == (6, 0, 0, 0)


async def test_a_group_does_not_fail_again_while_its_workflow_is_retried_in_batches(press, monkeypatch):
    send_back = retrying._send_back

    async def send_back_and_wait(access, job):
        is_retried = await send_back(access, job)
        await press.app.handle(job.record.id).aresult(PATIENCE)
        await (await press.page.aenqueue(9)).aresult(PATIENCE)  # The member's join comes before this job.
        return is_retried

    monkeypatch.setattr(retrying, "LOOKUPS_AT_ONCE", 1)
    monkeypatch.setattr(retrying, "_send_back", send_back_and_wait)
    press.broken = {0, 1, 2}
    async with press.app:
        handle = await press.pages(3).then(press.report).on_failure(press.alert).aenqueue()
        assert await state_of(handle) == "failed"
        await until_async(lambda: asyncio.sleep(0, press.alerts))

        press.broken.clear()
        assert await handle.aretry() == 3
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.alerts == ["page 0 is broken"]


async def test_a_group_fails_again_until_its_last_member_is_repaired(press):
    press.broken = {0, 1}
    async with press.app:
        handle = await press.pages(2).then(press.report).on_failure(press.alert).aenqueue()
        assert await state_of(handle) == "failed"

        press.broken = {1}
        assert await handle.aretry() == 2
        assert "page 1 is broken" in (await handle.ajob(PATIENCE)).error
        await until_async(lambda: asyncio.sleep(0, len(press.alerts) == 2))

        press.broken.clear()
        [member, _skipped] = await handle.amembers("failed")
        assert await press.app.handle(member.id).aretry() == 1
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.reports == [[0, 1]]


async def test_a_member_that_is_being_retried_keeps_its_group_from_failing(press):
    press.broken = {0}
    press.held = {1: asyncio.Event()}
    async with press.app:
        handle = await press.pages(2).then(press.report).on_failure(press.alert).aenqueue()
        await counted(handle, 0, 1, 0, 2)

        press.broken.clear()
        press.held[0] = asyncio.Event()
        assert await handle.aretry() == 1
        press.held[1].set()
        await counted(handle, 1, 0, 0, 2)
        await (await press.page.aenqueue(7)).aresult(PATIENCE)
        assert await state_of(handle, 0) == "waiting"

        press.held[0].set()
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.alerts == []


async def test_a_job_that_is_retried_after_its_workflow_was_cancelled_runs(press):
    press.broken = {0}
    async with press.app:
        handle = await group([press.page.step(0), press.page.using(delay=3600).step(1)]).then(press.report).aenqueue()
        await counted(handle, 0, 1, 0, 2)
        assert await handle.acancel()

        press.broken.clear()
        press.held[0] = asyncio.Event()
        assert await handle.aretry() == 1
        assert counts(await handle.aworkflow()) == (0, 0, 2, 1)

        await press.upkeep()
        press.held[0].set()
        await counted(handle, 1, 0, 2, 0)
        assert press.reports == []


async def test_a_redrive_repairs_a_chain_in_nested_groups(press):
    press.broken = {1}
    async with press.app:
        inner = group([press.page.step(0), press.page.step(1).then(press.page)]).then(press.page.step(2))
        handle = await group([inner, press.page.step(3)]).then(press.report).aenqueue()
        assert await state_of(handle) == "failed"

        press.broken.clear()
        await press.app._jobs.run_connected(
            lambda client: client.access_point.resource_manager().redrive(press.queue, "default")
        )
        await until_async(handle.ajob, lambda job: job.state == "done")
        assert press.reports == [[2, 3]]
        assert counts(await handle.aworkflow()) == (6, 0, 0, 0)


async def test_a_workflow_is_repaired_and_cancelled_on_a_system_without_a_job_store(app):
    press = Press(app)
    press.broken = {1}
    async with TestApp(app) as test:
        handle = await press.pages(3).then(press.report).aenqueue()
        assert await state_of(handle) == "failed"

        press.broken.clear()
        assert await handle.aretry() == 1
        assert await handle.aresult() == "sent"
        assert counts(await handle.aworkflow()) == (4, 0, 0, 0)

        delayed = await press.pages(3, delay=60).then(press.report).aenqueue()
        assert await app.handle(delayed.id).acancel()
        assert counts(await delayed.aworkflow()) == (0, 0, 4, 0)
        await test.advance(120)
        assert press.calls == {0: 1, 1: 2, 2: 1}


async def test_the_record_of_a_failed_workflow_lasts_as_long_as_its_dead_letter():
    app = oms.App("memory://never-opened")
    press = Press(app, keep_results=600)
    press.broken = {1}
    async with TestApp(app) as test:
        handle = await press.pages(2).then(press.report).aenqueue()
        assert await state_of(handle) == "failed"
        [watch, _] = await press.notes(WATCHED)
        key = watch.partition("/")[2].partition(".")[0]

        await test.advance(3600)
        await press.upkeep()
        assert await state_of(handle, 0) == "unknown"
        assert len(await press.notes(subject_of_tally(key, Tally.FAILED))) == 1

        await app._jobs.run_connected(
            lambda client: client.access_point.resource_manager().purge_queue("tasks.default.dead-letter")
        )
        await press.upkeep()
        assert await press.notes(WATCHED) == []
        assert await press.notes(subject_of_tally(key, Tally.FAILED, groups=True)) == []


async def test_a_group_ends_if_one_member_is_cancelled_just_as_another_is_repaired(press, monkeypatch):
    press.broken = {0}
    async with press.app:
        handle = await group([press.page.step(0), press.page.using(delay=3600).step(1)]).aenqueue()
        await counted(handle, 0, 1, 0, 1)

        press.broken.clear()
        press.held[0] = asyncio.Event()
        assert await handle.aretry() == 1
        repaired, delayed, *_ = [press.app.handle(job.id) for job in await handle.amembers()]
        mark_as_complete = Joining._mark_as_complete

        async def after_the_repair(joining, log):
            press.held[0].set()
            await repaired.aresult(PATIENCE)
            return await mark_as_complete(joining, log)

        monkeypatch.setattr(Joining, "_mark_as_complete", after_the_repair)
        assert await delayed.acancel()

        assert await state_of(handle) == "cancelled"


async def test_a_cancelled_group_waits_for_a_member_that_is_retried(press):
    press.broken = {0}
    async with press.app:
        inner = group([press.page.step(0), press.page.using(delay=3600).step(1)])
        handle = await group([inner], despite_failures=True).aenqueue()
        await counted(handle, 0, 1, 0, 1)

    async with press.app.sending():
        [inner_id] = await ids_of_inner_groups(press, handle)
        assert await press.app.handle(inner_id).acancel()
        assert await handle.aretry() == 1

    press.broken.clear()
    press.held[0] = asyncio.Event()
    async with press.app:
        await until_async(lambda: press.notes(log_subject(inner_id)), lambda keys: "/complete." in " ".join(keys))
        assert await state_of(handle, 0) == "waiting"

        press.held[0].set()
        assert [outcome.state for outcome in await handle.aresult(PATIENCE)] == ["cancelled"]


# ---- going on despite failures ---------------------------------------------------------------------------------------


async def test_a_step_gets_the_outcome_of_each_member(press):
    async with press.app.sending():
        press.broken = {1}
        members = [press.page.step(number).then(press.wrap) for number in range(3)]
        handle = await group(members, despite_failures=True).then(press.summarize).on_failure(press.alert).aenqueue()
        jobs = await handle.amembers()
        assert await press.app.handle(jobs[4].id).acancel()

    async with press.app:
        assert await handle.aresult(PATIENCE) == 3
        assert press.reports == [
            [
                Outcome("done", Page(0)),
                Outcome("failed", error="page 1 is broken", job_id=jobs[2].id),
                Outcome("cancelled", job_id=jobs[4].id),
            ]
        ]

        press.broken.clear()
        assert await handle.aretry() == 1
        await counted(handle, 5, 0, 2, 0)
        assert len(press.reports) == 1
        assert press.alerts == []


async def test_such_a_group_waits_for_a_member_that_is_retried_before_its_end(press, monkeypatch):
    press.broken = {0}
    press.held[1] = asyncio.Event()
    async with press.app:
        pages = group([press.page.step(0), press.page.step(1)], despite_failures=True)
        handle = await pages.aenqueue()
        await counted(handle, 0, 1, 0, 1)

        press.broken.clear()
        press.held[0] = asyncio.Event()
        assert await handle.aretry() == 1
        run = Joining.run

        async def before_the_repair(joining):
            await run(joining)
            if (await handle.aworkflow()).done:
                press.held[0].set()

        monkeypatch.setattr(Joining, "run", before_the_repair)
        press.held[1].set()

        assert await handle.aresult(PATIENCE) == [Outcome("done", 0), Outcome("done", 1)]


async def test_the_handle_of_such_a_group_has_typed_outcomes(press):
    async with press.app:
        handle = await group([press.wrap.step(1)], despite_failures=True).aenqueue()

        assert await handle.aresult(PATIENCE) == [Outcome("done", Page(1))]


async def test_eager_workflows_have_progress_and_outcomes():
    press = Press(oms.App("memory://never-opened", eager=True))
    handle = await group([press.wrap.step(1)], despite_failures=True).then(press.summarize).aenqueue()

    assert press.reports == [[Outcome("done", Page(1))]]
    assert counts(await handle.aworkflow()) == (2, 0, 0, 0)
    assert [job.result for job in await handle.amembers()] == [Page(1), 1]


# ---- running now -----------------------------------------------------------------------------------------------------


async def test_a_delayed_job_is_run_now(press):
    async with press.app:
        handle = await press.page.using(delay=3600).step(1).then(press.report).aenqueue()
        first, _ = await handle.amembers()

        assert not await handle.arun_now()
        assert await press.app.handle(first.id).arun_now()
        assert await handle.aresult(PATIENCE) == "sent"
        assert not await press.app.handle(first.id).arun_now()
