"""The operations of `test_store_operations.py` in the emulation, and on a server of 0.5.0, which withdraw no job."""

import uuid

import msgspec
import pytest

import openmessaging as oms
from openmessaging.model.jobs.call import GROUP, read_call
from openmessaging.model.jobs.types import JobOutcome, JobState
from tests import released
from tests.tasks import test_store_operations as rules
from tests.tasks.test_store_operations import ARGUMENTS, DELIVERABLE, OVER, TASK, Jobs, connected


def jobs_at(url, **settings):
    app = oms.App(url, tasks={"queue": f"tasks-{uuid.uuid4().hex[:8]}"}, **settings)
    app.task(name=TASK, run_in="thread")(lambda n: n)
    return Jobs(app)


@pytest.fixture(params=["emulated", pytest.param("state-url", marks=pytest.mark.system("rabbitmq"))])
def jobs(request, tmp_path):
    if request.param == "state-url":
        return jobs_at(request.getfixturevalue("rabbitmq_server").url, state_url=str(tmp_path))

    request.getfixturevalue("emulated_jobs")
    return jobs_at(str(tmp_path))


async def check_that_jobs_are_only_marked(jobs):
    await jobs.add("done")
    await jobs.run(JobOutcome(JobState.DONE))
    await jobs.add("a", ttl=0.001)
    ids = ["a", "done", "unknown"]

    assert await jobs.store.expired(jobs.queue, 10) == []
    assert await jobs.withdraw(*ids, state=JobState.FAILED) == [DELIVERABLE, OVER, OVER]
    assert (await jobs.get("a")).state == "waiting"
    with pytest.raises(oms.OMSUnsupportException, match="before its time"):
        await jobs.store.run_now(jobs.queue, "a")

    assert await jobs.withdraw(*ids) == [DELIVERABLE, OVER, OVER]
    assert (await jobs.get("a")).state == "cancelled"
    assert (await jobs.marks("workflow:ended")).total == 0
    assert (await jobs.claim()).id == "a"


@connected
async def test_the_emulation_only_marks_jobs(jobs):
    await check_that_jobs_are_only_marked(jobs)


@pytest.mark.slow
async def test_a_server_of_0_5_only_marks_jobs_and_keeps_its_other_operations(tmp_path):
    with released.server(released.released(released.FIFTH), tmp_path) as server:
        jobs = jobs_at(server.url)
        async with jobs.connect():
            await check_that_jobs_are_only_marked(jobs)
            assert await jobs.store.checkpoint(jobs.queue, "a") == b""


@pytest.mark.parametrize(
    "rule",
    [
        rules.test_notes_are_listed_oldest_first_in_pages_and_counted,
        rules.test_a_new_note_follows_those_that_were_deleted,
        rules.test_the_entries_of_a_group_are_notes,
        rules.test_an_interrupted_run_stays_in_the_history_and_does_not_count,
        rules.test_the_delivery_that_only_fails_a_lost_job_is_no_attempt,
    ],
)
async def test_the_emulation_keeps_notes_and_history(jobs, rule):
    await rule(jobs)


@pytest.mark.parametrize("state", [JobState.CANCELLED, JobState.FAILED])
@pytest.mark.parametrize(
    "rule",
    [
        rules.test_a_job_that_a_worker_ends_before_its_start_has_had_no_attempt,
        rules.test_a_failed_step_waits_again_with_its_note_and_then_ends_in_any_state,
    ],
)
async def test_the_emulation_ends_jobs_that_have_not_run(jobs, rule, state):
    await rule(jobs, state=state)


@pytest.mark.parametrize("state", [JobState.CANCELLED, JobState.DONE])
@connected
async def test_the_emulation_keeps_the_call_of_a_job_that_ends_without_running(jobs, state):
    await jobs.add_step("a", GROUP)
    await jobs.end_step("a", state, GROUP)

    job = await jobs.get("a")
    assert job.state == state
    assert read_call(job.call).args == read_call((await jobs.row("a")).call).args == ARGUMENTS


@connected
async def test_reading_notes_creates_nothing(jobs):
    resources = jobs.app.access_point._for_state().resource_manager()
    before = await resources.list_queues()

    page = await jobs.store.notes(jobs.queue.sibling("default://other"), "workflow:watched")
    assert msgspec.structs.astuple(page) == ({}, 0)
    assert await resources.list_queues() == before
