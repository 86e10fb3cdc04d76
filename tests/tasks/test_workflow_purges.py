"""A purge takes the unfinished jobs of one queue. Their workflows count them as cancelled, and strand no step."""

import asyncio
from contextlib import contextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.model.jobs.call import WorkflowPlace
from openmessaging.model.jobs.workflow_record import WATCHED, Concern, Watch, parse_watch
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.worker.upkeep import Upkeep
from openmessaging.tasks.workflows import sparing
from openmessaging.tasks.workflows.purge_notes import PURGED, Purge, count_purged, subject_of_purges
from tests.tasks.test_workflows import Press, counted, counts, state_of
from tests.tasks.test_workflows import press as press
from tests.waiting import PATIENCE, until_async

HOUR = 3600


@pytest.fixture
def prompt_reviews(monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.workflows.control._YOUNG_MS", 0)
    monkeypatch.setattr("openmessaging.tasks.workflows.review._YOUNG_MS", 0)


async def purge_mails(press):
    """Purge the second queue, which does not exist before its first message or worker."""
    await press.report.using(delay=HOUR).aenqueue([])
    await press.purge(press.mails)


async def as_before_the_purge(_, changes):
    """Stand in for a sender's check that has come just before a purge."""
    return changes


async def key_of(press, handle):
    job = await press.on_control(press.queue, lambda control: control.access.get(control.access.home, handle.id))
    return job.call.workflow.key


async def test_purged_jobs_count_as_cancelled_while_the_rest_goes_on(press):
    mails = [press.report.using(delay=HOUR).step([]) for _ in range(3)]
    members = [press.page.step(1), press.page.using(delay=HOUR).step(2), *mails, press.report.step([])]
    async with press.app:
        handle = await group(members).then(press.summarize).aenqueue()
        await counted(handle, 2, 0, 0, 5)

        for _ in range(2):
            await press.purge(press.mails)
            assert counts(await handle.aworkflow()) == (2, 0, 3, 2)

        assert await handle.acancel()
        await press.upkeep()
        assert counts(await handle.aworkflow()) == (2, 0, 5, 0)


async def test_jobs_that_are_purged_before_a_cancelled_step_do_not_count_as_done(press):
    async with press.app.sending():
        handle = await press.pages(3).then(press.wrap).then(press.wrap).aenqueue()
        *_, second_last, _ = await handle.amembers()
        assert await press.app.handle(second_last.id).acancel()
        await press.purge(press.queue)

        assert counts(await handle.aworkflow()) == (0, 0, 5, 0)


@pytest.mark.parametrize("first_fails", [False, True])
@pytest.mark.parametrize("kind", ["job", "delayed job", "group"])
async def test_a_purged_step_stays_dropped_and_does_not_run(press, prompt_reviews, kind, first_fails):
    step = press.report.using(delay=HOUR if kind == "delayed job" else None).step([])
    async with press.app.sending():
        handle = await press.page.step(1).then(group([step]) if kind == "group" else step).then(press.wrap).aenqueue()
        first, second, _ = [press.app.handle(job.id) for job in await handle.amembers()]
        await purge_mails(press)
        assert counts(await handle.aworkflow()) == (0, 0, 1, 2)

    press.broken = {1} if first_fails else set()
    async with press.app:
        if first_fails:
            assert await state_of(first) == "failed"
            assert counts(await handle.aworkflow()) == (0, 2, 1, 0)
            press.broken.clear()
            assert await handle.aretry() == 1

        assert await first.aresult(PATIENCE) == 1
        assert await state_of(second, 0) == "dropped"
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (1, 0, 2, 0)
        assert await (await press.report.aenqueue("later")).aresult(PATIENCE) == "sent"
        assert press.reports == ["later"]


async def test_a_step_that_is_sent_at_the_moment_of_a_purge_does_not_run(press, prompt_reviews, monkeypatch):
    monkeypatch.setattr(sparing, "without_purged_steps", as_before_the_purge)
    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).then(press.wrap).aenqueue()
        first, second, _ = [press.app.handle(job.id) for job in await handle.amembers()]
        await purge_mails(press)

    async with press.app:
        assert await first.aresult(PATIENCE) == 1
        assert await state_of(second) == "cancelled"
        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (1, 0, 2, 0)
        assert press.reports == []


async def test_a_step_that_a_retry_brings_back_after_a_purge_runs(press):
    press.broken = {1}
    members = [press.page.step(1).then(press.report), press.page.using(delay=HOUR).step(2).then(press.report)]
    async with press.app:
        handle = await group(members).aenqueue()
        await counted(handle, 0, 2, 0, 2)
        await press.purge(press.mails)

        press.broken.clear()
        assert await handle.aretry() == 1
        await counted(handle, 2, 0, 1, 1)
        assert press.reports == [1]


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("kind", ["job", "group"])
async def test_a_group_goes_on_despite_a_step_that_was_cancelled_before_a_purge(
    press, prompt_reviews, kind, is_deleted
):
    step = press.report.step([])
    member = press.page.step(1).then(group([step]) if kind == "group" else step)
    async with press.app.sending():
        handle = await group([member], despite_failures=True).then(press.summarize).aenqueue()
        assert await press.app.handle((await handle.amembers())[1].id).acancel()
        await purge_mails(press)
        if is_deleted:
            await delete(press, press.mails)

    async with press.app:
        assert await state_of(handle) == "done"
        assert [outcome.state for outcome in press.reports[0]] == ["cancelled"]
        if not is_deleted:
            assert counts(await handle.aworkflow()) == (2, 0, 1, 0)


async def test_a_purged_step_leaves_a_new_job_with_its_id_alone(press):
    report = press.report.using(job_id=f"report-{press.queue}")
    async with press.app.sending():
        old = await press.page.step(1).then(report).aenqueue()
        first = press.app.handle((await old.amembers())[0].id)
        await purge_mails(press)
        new = await report.using(delay=HOUR).aenqueue("new")

    async with press.app:
        assert await first.aresult(PATIENCE) == 1
        assert await new.arun_now()
        assert await new.aresult(PATIENCE) == "sent"
        assert press.reports == ["new"]


async def test_a_step_that_fails_at_the_moment_of_a_purge_is_counted_once(press, monkeypatch):
    press.broken = {1}
    members = [
        press.page.step(1).then(press.report),
        press.page.step(2),
        press.page.using(delay=HOUR).step(3).then(press.report),
    ]
    async with press.app.sending():
        handle = await group(members).then(press.summarize).aenqueue()
        await purge_mails(press)

    with monkeypatch.context() as race:
        race.setattr(sparing, "without_purged_steps", as_before_the_purge)
        async with press.app:
            await until_async(lambda: handle.amembers("done"))
            await until_async(lambda: handle.amembers("failed"))

    async with press.app:
        assert counts(await handle.aworkflow()) == (1, 2, 1, 2)
        await press.purge(press.mails)
        assert counts(await handle.aworkflow()) == (1, 2, 1, 2)

        press.broken.clear()
        assert await handle.aretry() == 1
        await counted(handle, 3, 0, 1, 2)


@given(st.lists(st.tuples(st.sampled_from(["fail", "fail late", "retry", "finish", "purge"]), st.integers(0, 5))))
def test_purged_jobs_are_counted_through_late_failures_retries_and_further_purges(events):
    states = ["open"] * 6
    just_purged = set()
    purges = []
    for event, job in events:
        failed = states.count("failed")
        if event == "purge" and "open" in states:
            just_purged = {number for number, state in enumerate(states) if state == "open"}
            purges.append(Purge(len(just_purged), failed))
            states = ["purged" if state == "open" else state for state in states]
        elif event == "fail late" and job in just_purged:
            states[job] = "failed"
        elif event in ("fail", "finish") and states[job] == "open":
            states[job] = "failed" if event == "fail" else "done"
        elif event == "retry" and states[job] == "failed":
            if count_purged(purges, failed) < count_purged(purges, 0):
                purges.append(Purge(0, failed))
            just_purged.clear()
            states[job] = "open"

        assert count_purged(purges, states.count("failed")) == states.count("purged")


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_step_that_failed_long_before_its_retry_is_not_taken_for_a_purged_one(
    new_app, prompt_reviews, is_deleted
):
    app = new_app(tasks={"keep_results": 0.5})
    press = Press(app, new_app.queue)
    press.broken = {1}
    members = [press.page.step(1).then(press.report), press.report.using(delay=HOUR).step([])]
    async with app.sending():
        first, second, _ = [app.handle(job.id) for job in await (await group(members).aenqueue()).amembers()]

    async with app:
        assert await state_of(first) == "failed"

    async with app.sending():
        await (delete(press, press.mails) if is_deleted else press.purge(press.mails))

    async with app:
        await until_async(lambda: state_of(second, 0), lambda state: state == "unknown")

        press.broken.clear()
        assert await first.aretry() == 1
        await until_async(lambda: press.reports == [1])


async def test_the_notes_of_purges_are_deleted_with_their_workflow(press, prompt_reviews):
    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).then(press.wrap).aenqueue()
        subject = subject_of_purges(await key_of(press, handle))
        await purge_mails(press)
        for _ in range(2):
            await press.upkeep()
        assert await press.notes(subject) != []

        await press.purge(press.queue)
        for _ in range(2):
            await press.upkeep()
        assert await press.notes(subject) == []
        assert await press.notes(PURGED) == []
        assert await press.notes(WATCHED) == []


async def upkeep_by_an_app_for_mails(new_app, press, **options):
    """Run the periodic cleanup as a worker whose app declares only the queue of mails."""
    app = new_app(**options)
    app.task(name="report", queue=press.mails)(lambda pages: "sent")

    async def do_rounds(client):
        tasks = app._jobs.registry()
        control = await client.control(client.queue(tasks, press.mails), tasks)
        for _ in range(3):
            await Upkeep(control, 0).do_round()

    async with app.sending():
        await app._jobs.run_connected(do_rounds)


@pytest.mark.parametrize("names_all_queues", [True, False])
async def test_an_app_that_has_only_the_purged_queue_remembers_the_purge(
    new_app, press, prompt_reviews, monkeypatch, names_all_queues
):
    if not names_all_queues:
        monkeypatch.setattr("openmessaging.model.jobs.workflow_record._list_queues", lambda _: f"{press.mails},*")

    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).aenqueue()
        first = press.app.handle((await handle.amembers())[0].id)
        await purge_mails(press)

    await upkeep_by_an_app_for_mails(new_app, press)
    async with press.app:
        assert await first.aresult(PATIENCE) == 1
        assert await (await press.report.aenqueue("later")).aresult(PATIENCE) == "sent"
        assert press.reports == ["later"]


async def test_an_app_that_lacks_the_last_queue_keeps_its_part_of_the_record(new_app, press, prompt_reviews):
    async with press.app.sending():
        members = [press.report.step([]), press.report.step([])]
        handle = await group([press.page.step(1), *members]).then(press.summarize).aenqueue()
        assert await handle.acancel()
        await press.upkeep()

    await upkeep_by_an_app_for_mails(new_app, press)
    async with press.app.sending():
        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)


async def test_an_app_that_has_only_a_later_queue_takes_no_waiting_step_for_stranded(new_app, press, prompt_reviews):
    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).then(press.page.step(2)).aenqueue()

    await upkeep_by_an_app_for_mails(new_app, press)
    async with press.app:
        assert await handle.aresult(PATIENCE) == 2


@pytest.mark.parametrize("namespace", ["default", "post"])
async def test_an_app_in_another_namespace_takes_no_waiting_step_for_stranded(new_app, prompt_reviews, namespace):
    press = Press(new_app(grace=1), new_app.queue)
    press.mails = f"{namespace}://{press.mails}"
    report = press.report
    if namespace == "post":
        report = press.app.task(name="post", queue=press.mails, run_in="thread")(lambda page: "sent")

    async with press.app.sending():
        with suppress(oms.OMSRuntimeException):  # Another test may have created it on this server.
            await press.app._jobs.run_connected(lambda at: at.access_point.resource_manager().create_namespace("post"))
        handle = await press.page.step(1).then(report).aenqueue()

    await upkeep_by_an_app_for_mails(new_app, press, namespace="post")
    async with press.app:
        assert await handle.aresult(PATIENCE) == "sent"


@pytest.mark.parametrize("count", [1, 3, 500])
def test_a_watch_names_as_many_queues_as_fit_into_its_key(count):
    queues = [f"shop://größe.{number},*" for number in range(count)]
    watch = Watch.of(WorkflowPlace("KEY", 2, 2, queues), Concern.NOTES, "order.7")

    assert parse_watch(watch.key) == watch
    assert watch.key.count("/") == 1
    assert len(watch.key) < 2_000
    assert watch.queues == (queues[: len(watch.queues)] if count > 1 else [])
    assert watch.names_all_queues is (count < 500)


async def delete(press, queue):
    await press.app._jobs.run_connected(lambda at: at.access_point.resource_manager().delete_queue(queue))


async def test_a_workflow_shows_no_progress_once_one_of_its_queues_is_deleted(press, prompt_reviews):
    async with press.app.sending():
        handle = await press.pages(3, delay=HOUR).then(press.report).aenqueue()
        await delete(press, press.queue)

        assert await handle.aworkflow() is None
        assert await state_of(handle) == "cancelled"

        later = await press.pages(3, delay=HOUR).then(press.report).aenqueue()
        assert counts(await later.aworkflow()) == (0, 0, 0, 4)

        await press.purge(press.queue)
        assert await handle.aworkflow() is None
        assert counts(await later.aworkflow()) == (0, 0, 4, 0)


@contextmanager
def wrong_clock(seconds):
    """Make workflows as a sender does whose clock is ahead."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("openmessaging.tasks.steps.now_ms", lambda: now_ms() + 1000 * seconds)
        yield


async def test_deletions_cover_their_workflows_whatever_the_clock_of_the_sender_says(press):
    async with press.app.sending():
        with wrong_clock(-2 * HOUR):
            slow = [await press.pages(1, delay=HOUR).then(press.report).aenqueue() for _ in range(250)]
        await delete(press, press.queue)

        with wrong_clock(-HOUR):
            later = await press.pages(1, delay=HOUR).then(press.report).aenqueue()
        assert [await each.aworkflow() for each in (slow[0], slow[-1])] == [None, None]
        assert counts(await later.aworkflow()) == (0, 0, 0, 2)

        with wrong_clock(HOUR):
            fast = await press.pages(1, delay=HOUR).then(press.report).aenqueue()
        for _ in range(2):
            await press.pages(1, delay=HOUR).then(press.report).aenqueue()
            await delete(press, press.queue)
            assert await fast.aworkflow() is None


async def test_a_workflow_runs_whole_although_it_seems_older_than_a_deletion(press, prompt_reviews):
    async with press.app.sending():
        with wrong_clock(HOUR):
            await press.page.using(delay=HOUR).step(0).then(press.report).aenqueue()
        await press.report.aenqueue([])
        await delete(press, press.mails)

        members = [press.page.step(number).then(press.report) for number in (1, 2, 3)]
        handle = await group(members, despite_failures=True).aenqueue()
        assert await press.app.handle((await handle.amembers())[1].id).acancel()
        repaired = await press.page.step(4).then(press.report).aenqueue()

    press.broken = {4}
    async with press.app:
        assert await state_of(handle) == "done"
        assert await state_of(repaired) == "failed"

        press.broken.clear()
        assert await repaired.aretry() == 1
        assert await repaired.aresult(PATIENCE) == "sent"
        assert sorted(press.reports) == [2, 3, 4]


@pytest.mark.parametrize("clock_error", [0, HOUR])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_step_does_not_run_after_the_deletion_of_its_queue(press, prompt_reviews, is_cancelled, clock_error):
    async with press.app.sending():
        with wrong_clock(clock_error):
            handle = await press.page.step(1).then(press.report).then(press.wrap).aenqueue()
        first, second, _ = [press.app.handle(job.id) for job in await handle.amembers()]
        if is_cancelled:
            assert await second.acancel()
        await press.report.aenqueue([])  # This creates the queue.
        await delete(press, press.mails)

    async with press.app:
        assert await first.aresult(PATIENCE) == 1
        assert await state_of(handle) == "cancelled"
        assert await (await press.page.step(2).then(press.report).aenqueue()).aresult(PATIENCE) == "sent"
        assert press.reports == [2]


async def test_a_purge_is_remembered_for_a_failed_job_whose_queue_was_deleted(press, prompt_reviews):
    press.broken = {1}
    async with press.app.sending():
        handle = await press.page.step(1).then(press.report).aenqueue()
        first = press.app.handle((await handle.amembers())[0].id)
        await purge_mails(press)

    async with press.app:
        assert await state_of(first) == "failed"

    async with press.app.sending():
        await delete(press, press.queue)
        for _ in range(2):
            await press.upkeep()

    async with press.app:
        press.broken.clear()
        assert await first.aretry() == 1
        assert await first.aresult(PATIENCE) == 1
        assert await (await press.report.aenqueue("later")).aresult(PATIENCE) == "sent"
        assert press.reports == ["later"]


async def test_failed_jobs_are_found_although_their_queue_was_deleted(press):
    press.broken = {1}
    async with press.app:
        handle = await press.page.step(1).then(press.report).aenqueue()
        assert await state_of(handle) == "failed"

    async with press.app.sending():
        await delete(press, press.queue)

    async with press.app:
        assert [job.task for job in await handle.amembers("failed")] == ["page", "report"]

        press.broken.clear()
        assert await handle.aretry() == 1
        assert await handle.aresult(PATIENCE) == "sent"


async def test_cancelled_jobs_read_the_same_after_a_purge(press):
    async with press.app.sending():
        handle = await press.page.step(1).then(press.pages(2)).then(press.wrap.using(delay=HOUR)).aenqueue()
        ids = [job.id for job in await handle.amembers()]
        only_marked = await press.page.aenqueue(3)
        await press.on_control(press.queue, lambda at: at.access.store.cancel(at.access.home, only_marked.id))
        await handle.acancel()

        async def read_jobs():
            return [await press.app.handle(job_id).ajob() for job_id in (*ids, only_marked.id)]

        before = await read_jobs()
        await press.purge(press.queue)

        assert {job.state for job in before} == {"cancelled"}
        assert await read_jobs() == before
        assert await handle.amembers("cancelled") == before[:-1]


async def test_a_job_that_is_purged_while_its_worker_stops_it_is_cancelled(new_app):
    app = new_app(grace=1)
    has_started = asyncio.Event()
    may_end = asyncio.Event()

    @app.task
    async def clean_up_slowly():
        has_started.set()
        try:
            await asyncio.Event().wait()
        finally:
            await may_end.wait()

    async with app:
        handle = await clean_up_slowly.aenqueue()
        await has_started.wait()
        assert await handle.acancel()
        await app.access_point.resource_manager().purge_queue(new_app.queue)

        state = await state_of(handle, 0)
        may_end.set()
        assert state == "cancelled"


async def test_a_purge_cancels_the_steps_that_it_strands(press):
    async with press.app.sending():
        handle = await press.pages(3, delay=3600).then(press.report).aenqueue()
        other = await press.report.using(delay=3600).step([]).then(press.report).aenqueue()
        await press.purge(press.queue)

        assert await state_of(handle) == "cancelled"
        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)
        assert await state_of(other, 0) == "waiting"


async def test_a_member_that_has_ended_twice_does_not_stand_in_for_a_purged_one(press, prompt_reviews):
    press.broken = {1}
    async with press.app:
        members = [press.page.step(1), press.report.using(delay=HOUR).step([])]
        handle = await group(members).then(press.summarize).aenqueue()
        await counted(handle, 0, 1, 0, 2)

        press.broken.clear()
        assert await handle.aretry() == 1
        await counted(handle, 1, 0, 0, 2)
        await press.purge(press.mails)

        assert await state_of(handle) == "cancelled"


async def test_a_purge_spares_a_workflow_whose_jobs_there_are_done(press, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.workflows.control._YOUNG_MS", 0)
    monkeypatch.setattr("openmessaging.tasks.workflows.review._YOUNG_MS", 0)
    async with press.app:
        handle = await press.page.step(1).then(press.report.using(delay=3600)).then(press.report).aenqueue()
        await counted(handle, 1, 0, 0, 2)
        await press.purge(press.queue)
        await press.upkeep()

        assert await state_of(handle, 0) == "waiting"


async def test_a_workflow_that_has_failed_before_a_purge_is_counted_and_repaired(press):
    press.broken = {1}
    async with press.app:
        handle = await group([press.pages(3), press.page.step(3)]).then(press.report).aenqueue()
        assert await state_of(handle) == "failed"
        for queue in (press.queue, press.mails, press.queue):
            await press.purge(queue)
        assert counts(await handle.aworkflow()) == (3, 2, 0, 0)

        press.broken.clear()
        assert await handle.aretry() == 1
        assert await handle.aresult(PATIENCE) == "sent"
        assert press.reports == [[[0, 1, 2], 3]]


async def test_a_purge_succeeds_if_the_records_are_too_large_to_keep(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("openmessaging.broker.jobs.purging._MAX_BYTES", 100)
    press = Press(oms.App(tmp_path))
    async with press.app.sending():
        with wrong_clock(HOUR):
            handle = await press.page.step(1).then(press.report).then(press.wrap).aenqueue()
        first = press.app.handle((await handle.amembers())[0].id)
        waiting = await press.report.aenqueue([])
        await press.purge(press.mails)

        assert await state_of(waiting, 0) == "dropped"
        assert await handle.aworkflow() is None
        assert "too large to keep" in caplog.text

    async with press.app:
        assert await first.aresult(PATIENCE) == 1
        assert await (await press.report.aenqueue("later")).aresult(PATIENCE) == "sent"
        assert press.reports == ["later"]


async def test_a_purge_takes_the_entries_of_a_group_that_is_being_repaired(press):
    press.broken = {1}
    async with press.app:
        handle = await press.pages(2).aenqueue()
        assert await state_of(handle) == "failed"

    async with press.app.sending():
        assert await handle.aretry() == 1
        await press.purge(press.queue)

        assert await press.notes(f"group:{handle.id}") == []
        assert await press.notes(f"workflow:{handle.id}.repairs") == []


async def test_a_retry_leaves_no_repair_log_for_a_purged_group(press):
    press.broken = {1}
    async with press.app:
        members = [press.report.using(delay=HOUR).step([]), press.page.step(1).then(press.report)]
        handle = await group(members).aenqueue()
        await counted(handle, 0, 2, 0, 1)
        failed, _ = await handle.amembers("failed")
        await press.purge(press.mails)

    async with press.app.sending():
        assert await press.app.handle(failed.id).aretry() == 1
        assert await press.notes(f"workflow:{handle.id}.repairs") == []


async def test_a_purge_leaves_the_record_of_a_cancelled_workflow_but_a_deletion_does_not(press):
    async with press.app.sending():
        handle = await press.pages(3).aenqueue()
        await handle.acancel()
        await press.upkeep()
        await press.purge(press.queue)
        assert counts(await handle.aworkflow()) == (0, 0, 3, 0)

        await delete(press, press.queue)
        await press.page.aenqueue(1)
        assert await handle.aworkflow() is None
        assert await press.notes(WATCHED) == []


async def test_purged_jobs_count_as_cancelled_once_their_workflow_is(press):
    async with press.app.sending():
        members = [press.report.step([]), press.report.step([]), press.page.step(1)]
        handle = await group(members).then(press.summarize).aenqueue()
        await press.purge(press.mails)
        await handle.acancel()
        await press.upkeep()
        await press.upkeep()

        assert counts(await handle.aworkflow()) == (0, 0, 4, 0)


async def test_a_member_shows_no_progress_once_its_workflow_is_purged(press):
    async with press.app:
        handle = await group([press.page.step(1), press.page.using(delay=3600).step(2)]).aenqueue()
        await counted(handle, 1, 0, 0, 1)
        (done,) = await handle.amembers("done")
        await press.purge(press.queue)

        assert await press.app.handle(done.id).aworkflow() is None


@pytest.mark.parametrize("first_fails", [False, True])
@pytest.mark.parametrize("kind", ["job", "delayed job", "group"])
async def test_a_cancelled_step_does_not_run_after_a_purge_of_its_queue(press, kind, first_fails):
    step = press.report.using(delay=3600 if kind == "delayed job" else None).step([])
    async with press.app.sending():
        handle = await press.page.step(1).then(group([step]) if kind == "group" else step).then(press.wrap).aenqueue()
        first, second, _ = await handle.amembers()
        assert await press.app.handle(second.id).acancel()
        await press.report.aenqueue([])  # This creates the queue.
        await press.purge(press.mails)
        await press.purge(press.mails)

    press.broken = {1} if first_fails else set()
    async with press.app:
        if first_fails:
            assert await state_of(press.app.handle(first.id)) == "failed"
            press.broken.clear()
            assert await press.app.handle(first.id).aretry() == 1

        assert await press.app.handle(first.id).aresult(PATIENCE) == 1
        assert await (await press.page.step(2).then(press.report).aenqueue()).aresult(PATIENCE) == "sent"
        await counted(handle, 1, 0, 2, 0)
        assert await state_of(press.app.handle(second.id)) == "cancelled"
        assert press.reports == [2]


async def test_a_job_that_is_purged_after_its_retry_is_dropped(press):
    press.broken = {1}
    async with press.app:
        handle = await press.page.aenqueue(1)
        assert await state_of(handle) == "failed"

    async with press.app.sending():
        assert await handle.aretry() == 1
        retried = await handle.ajob()
        assert (retried.state, [each.error for each in retried.attempts]) == ("waiting", ["page 1 is broken"])
        await press.purge(press.queue)

        assert await state_of(handle, 0) == "dropped"


async def test_a_job_that_is_purged_after_a_redrive_is_dropped(press):
    press.broken = {1}
    async with press.app:
        handle = await press.page.aenqueue(1)
        assert await state_of(handle) == "failed"

    async with press.app.sending():
        await press.redrive(press.queue)
        assert await state_of(handle, 0) == "waiting"
        await press.purge(press.queue)

        assert await state_of(handle, 0) == "dropped"


async def test_steps_that_are_purged_after_a_retry_do_not_show_their_earlier_failure(press):
    press.broken = {1}
    async with press.app:
        handle = await press.pages(2).then(press.summarize).aenqueue()
        assert await state_of(handle) == "failed"

    async with press.app.sending():
        assert await handle.aretry() == 1
        assert await state_of(handle, 0) == "waiting"
        await press.purge(press.queue)

        assert await state_of(handle, 0) == "dropped"


async def test_a_worker_finds_stranded_steps_that_nobody_asks_for(press, monkeypatch):
    async with press.app.sending():
        monkeypatch.setattr("openmessaging.tasks.workflows.review._YOUNG_MS", 0)
        steps = press.page.using(delay=3600).step(1).then(press.report).then(press.page.step(2))
        step = (await (await steps.aenqueue()).amembers())[1]
        await press.purge(press.queue)

        await press.upkeep()
        job = await press.on_control(press.mails, lambda control: control.access.get(control.access.home, step.id))
        assert job.record.state == "cancelled"
