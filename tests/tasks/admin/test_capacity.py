"""Whether the workers suffice."""

from importlib.metadata import PackageNotFoundError, version

import pytest

import openmessaging as oms
from openmessaging.system.release import release
from openmessaging.tasks import presence
from openmessaging.tasks.admin.bulk import Action, change_matching
from openmessaging.tasks.admin.capacity import capacity_by_queue
from openmessaging.tasks.worker_report import read_report
from tests.tasks.admin.conftest import Billing
from tests.waiting import until_async


async def workers_of(billing):
    return [each for each in await presence.list_workers(billing.catalog) if each.connected]


async def capacity(billing, queue=None):
    found = await capacity_by_queue(billing.catalog, await presence.list_workers(billing.catalog))
    return next(each for each in found if each.queue == f"default://{queue or billing.queue}")


async def test_a_backlog_is_compared_with_slots_that_two_queues_share(new_app):
    def with_two_slots():
        return new_app(concurrency=2)

    with_two_slots.queue = new_app.queue
    billing = Billing(with_two_slots)
    billing.app.task(name="other", queue=f"{billing.queue}-other")(billing.fail_with)

    async with billing.app.sending():
        for _ in range(5):
            await billing.held.aenqueue()
        await billing.held.using(delay=3600).aenqueue()

        unserved = await capacity(billing)
        assert (unserved.workers, unserved.slots, unserved.ready) == (0, 0, 5)

    async with billing.app:
        full = await until_async(lambda: capacity(billing), lambda found: (found.used_slots, found.ready) == (2, 3))
        assert (full.workers, full.slots, full.ended_last_minute) == (1, 2, 0)

        other = await capacity(billing, f"{billing.queue}-other")
        assert (other.slots, other.used_slots, other.ready) == (2, 2, 0)

        [worker] = await workers_of(billing)
        assert (worker.slots, worker.report.release) == (2, version("openmessaging"))
        assert worker.report.memory_bytes > 10_000_000

        billing.gate.set()
        await until_async(lambda: capacity(billing), lambda found: found.ended_last_minute == 5)
        idle = await capacity(billing)  # The figures of one answer are read one after another.
        assert (idle.slots, idle.used_slots, idle.ready) == (2, 0, 0)

    async with billing.app.sending():
        assert await presence._reports(billing.catalog, await billing.catalog.queues()) == {}


@pytest.mark.parametrize("read", [200, 4])
async def test_a_retry_is_ready_once_its_back_off_is_over(billing, monkeypatch, read):
    monkeypatch.setattr("openmessaging.tasks.admin.capacity._RETRIES", read)
    patient = billing.app.task(name="patient", retry=oms.Backoff(3600, maximum=3600))(billing.fail_with)

    async with billing.app:
        handles = [await patient.aenqueue("down") for _ in range(10)]
        for handle in handles:
            await until_async(handle.ajob, lambda job: job.state == "retrying")
        assert (await capacity(billing)).ready == 0

    async with billing.app.sending():
        await change_matching(billing.catalog, Action.RUN_NOW, billing.selection())
        assert (await capacity(billing)).ready == 10


async def test_a_report_follows_the_memory_and_replaces_the_one_before(billing, monkeypatch):
    memory = [1000]
    monkeypatch.setattr("openmessaging.app.run.runner.used_memory", lambda: memory[0])
    monkeypatch.setattr(presence, "_RENEWAL", 0.02)

    async def reported():
        return [each.report and each.report.memory_bytes for each in await workers_of(billing)]

    async with billing.app:
        await until_async(reported, lambda found: found == [1000])
        memory[0] = 2000
        await until_async(reported, lambda found: found == [2000])

        if billing.app.access_point.is_own:
            driver = await billing.app.access_point.get_driver()
            notes = f"default://{billing.queue}.default.job-notes"
            await until_async(lambda: presence.call(driver.services, notes), lambda found: len(found) == 1)


@pytest.mark.parametrize("text", ["", "[]", '{"slots":2}', '{"slots":-1,"pool":0,"release":"1","memory_bytes":0}'])
def test_what_is_no_report_is_passed_over(text):
    assert read_report(text) is None


def test_a_report_of_a_later_release_may_have_more():
    assert read_report('{"slots":2,"pool":0,"release":"9","memory_bytes":0,"cpu":1}').slots == 2


async def test_a_worker_runs_without_the_metadata_of_an_installed_package(billing, monkeypatch, request):
    def missing(name):
        raise PackageNotFoundError(name)

    monkeypatch.setattr("importlib.metadata.version", missing)
    release.cache_clear()
    request.addfinalizer(release.cache_clear)

    async with billing.app:
        [worker] = await until_async(lambda: workers_of(billing))
        assert worker.report.release == "UnKnown"
