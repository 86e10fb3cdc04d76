"""Since when a task has been failing."""

import pytest

import openmessaging as oms
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.admin import failures
from openmessaging.tasks.admin.statistics import latest_intervals
from openmessaging.tasks.options import KEEP_RESULTS
from tests.tasks.admin.conftest import on_every_store
from tests.waiting import PATIENCE, until_async

HOUR = 3600
pytestmark = [on_every_store, pytest.mark.usefixtures("each_job_store")]


@pytest.fixture
def patient(billing):
    """Declare a task that waits an hour before each retry, so that only the test starts its later attempts."""
    retry = oms.Backoff(HOUR, maximum=HOUR, max_delivery=3)
    return billing.app.task(name="patient", retry=retry)(billing.fail_with)


@pytest.fixture
def quick(billing):
    """A task that fails three times at once, and then waits."""

    async def quick():
        attempt = oms.jobs.current_job().attempt
        if attempt > 3:
            await billing.wait_at_gate()
        raise ValueError(f"attempt {attempt}")

    return billing.app.task(name="quick", retry=oms.Backoff(0.01, 1, max_delivery=4))(quick)


async def failing(billing):
    found = await failures.failures_by_task(billing.catalog, billing.queue, latest_intervals(HOUR * 1000, 2))
    return {each.task: each for each in found}


async def reaches(handle, state):
    return await until_async(handle.ajob, lambda job: job.state == state and job.attempts[-1].error)


def ended_ms(attempt):
    return pytest.approx(attempt.ended_at.timestamp() * 1000, abs=1)


async def test_a_task_fails_from_its_first_attempt_until_a_job_succeeds(billing, patient):
    async with billing.app:
        await (await patient.aenqueue()).aresult(PATIENCE)
        assert await failing(billing) == {}

        first = await reaches(await patient.aenqueue("down"), "retrying")
        await reaches(await patient.aenqueue("still down"), "retrying")
        found = (await failing(billing))["patient"]
        assert found.retrying_since_timestamp == ended_ms(first.attempts[0])
        assert found.last_success_timestamp <= found.failing_since_timestamp <= found.last_failure_timestamp
        assert (sum(found.retried), found.complete) == (2, True)
        assert "down" in found.error

        await (await patient.aenqueue()).aresult(PATIENCE)
        found = (await failing(billing))["patient"]
        assert found.failing_since_timestamp is None
        assert found.retrying_since_timestamp == ended_ms(first.attempts[0])


async def test_the_beginning_stays_while_a_job_runs_again_and_after_its_last_attempt(billing, quick):
    async with billing.app:
        handle = await quick.aenqueue()
        await billing.at_gate.wait()
        job = await until_async(handle.ajob, lambda job: job.attempt == 4)

        found = (await failing(billing))["quick"]
        assert found.failing_since_timestamp == found.retrying_since_timestamp == ended_ms(job.attempts[0])
        assert (sum(found.retried), found.error, found.last_success_timestamp) == (3, "ValueError: attempt 3", None)

        billing.gate.set()
        await reaches(handle, "failed")
        found = (await failing(billing))["quick"]
        assert (found.failing_since_timestamp, found.retrying_since_timestamp) == (ended_ms(job.attempts[0]), None)
        assert (sum(found.retried), found.error, found.complete) == (3, "ValueError: attempt 4", True)


async def test_a_failure_does_not_last_beyond_the_successes_that_are_forgotten(billing, monkeypatch):
    async def failing_a_day_after(at_ms):
        monkeypatch.setattr(failures, "now_ms", lambda: at_ms + KEEP_RESULTS * 1000)
        return (await failing(billing))["bill"]

    async with billing.app:
        await billing.run(["declined"])
        old_ms = (await failing(billing))["bill"].last_failure_timestamp
        assert (await failing_a_day_after(old_ms)).failing_since_timestamp is None

        await until_async(lambda: now_ms() > old_ms)
        await billing.run(["declined"])
        found = await failing_a_day_after(old_ms)
        assert found.failing_since_timestamp == found.last_failure_timestamp > old_ms
        assert not found.complete


async def test_a_job_that_has_only_expired_is_no_failure_of_its_task(billing):
    async with billing.app.sending():
        handle = await billing.bill.using(ttl=0.001).aenqueue()
    async with billing.app:
        await until_async(handle.ajob, lambda job: job.state == "failed")
        assert await failing(billing) == {}


async def test_what_is_too_much_to_read_is_marked_and_hides_no_other_task(billing, patient, monkeypatch):
    monkeypatch.setattr(failures, "_ROWS", 50)
    async with billing.app:
        await reaches(await patient.aenqueue("down"), "retrying")
        await billing.run(["declined"] * 24)
        assert (await failing(billing))["bill"].complete

        await billing.run(["declined"] * 6)
        found = await failing(billing)
        assert (found["bill"].complete, found["patient"].complete) == (False, True)
