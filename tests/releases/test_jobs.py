"""Jobs that a release has stored are read and continued by today's code.

In each test, the release runs the function `before`. `async with shop.app` is a worker, and `shop.app.sending()` a
process without one. The tests use public behaviour only, so they must hold however jobs are stored.
"""

import asyncio
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from tests import released
from tests.releases.shop import HOUR, PATIENCE
from tests.releases.upgrading import on, on_each_system, with_and_without_emulation
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", released.since(released.FOURTH), indirect=True)]


def job_command(url: str, *arguments: str) -> str:
    return released.oms(released.ROOT, "job", *arguments, "--url", url)


@with_and_without_emulation
async def test_jobs_keep_their_states_and_go_on(release, shop):
    async def before(shop):
        ids = {}

        async def enqueue(task, name, state):
            ids[name] = (await task.aenqueue(name)).id
            await shop.wait_for(ids[name], state)

        async with shop.app.sending():
            await enqueue(shop.echo.using(ttl=0.001), "expired", "waiting")

        async with shop.app:
            twice = oms.Backoff(initial=0.01, max_delivery=2)
            await shop.wait_for(ids["expired"], "failed")
            await enqueue(shop.echo, "done", "done")
            await enqueue(shop.fails_until_upgrade, "rejected", "failed")
            await enqueue(shop.always_raises.using(retry=twice), "out of attempts", "failed")
            await enqueue(shop.always_raises, "retry in an hour", "retrying")

            running = await shop.hangs_until_upgrade.aenqueue("cancelled while running")
            ids["cancelled while running"] = running.id
            await shop.wait_for(running.id, "running", {"page": 3})
            await running.acancel()
            await shop.wait_for(running.id, "cancelled")

        async with shop.app.sending():
            await enqueue(shop.echo, "cancelled while waiting", "waiting")
            await shop.app.cancel_job(ids["cancelled while waiting"])
            await enqueue(shop.echo, "waiting", "waiting")
            return {name: await shop.describe(job_id) for name, job_id in ids.items()}

    jobs = release.run(before)
    ids = {name: job["id"] for name, job in jobs.items()}
    async with shop.app.sending():
        # A release counted the delivery that found a job expired. PostgreSQL corrects that for stored jobs too.
        if "postgresql:" in shop.url:
            jobs["expired"]["attempt"] = 0
        assert {name: await shop.describe(job_id) for name, job_id in ids.items()} == jobs

    listing = job_command(shop.url, "list", "--json")
    assert [name for name, job_id in ids.items() if job_id not in listing] == []

    job_command(shop.url, "retry", "tasks", ids["rejected"])
    async with shop.app:
        for name in ("done", "waiting", "rejected"):
            assert await shop.result(ids[name]) == name
        for name in ("done", "expired", "out of attempts", "retry in an hour", "cancelled while running"):
            assert await shop.describe(ids[name]) == jobs[name]
        assert (await shop.app.job(ids["cancelled while waiting"])).state == "cancelled"

        assert await shop.app.cancel_job(ids["retry in an hour"])
        await shop.wait_for(ids["retry in an hour"], "cancelled")
    assert sorted(shop.calls) == ["rejected", "waiting"]


@with_and_without_emulation
async def test_jobs_keep_their_attempts_and_their_own_options(release, shop):
    async def before(shop):
        async with shop.app:
            await shop.retries_until_upgrade.using(job_id="retrying").aenqueue("retrying")
            await shop.wait_for("retrying", "retrying")

        async with shop.app.sending():
            twice = oms.Backoff(initial=0.01, max_delivery=2)
            await shop.always_raises.using(job_id="twice", retry=twice).aenqueue("twice")
            await shop.echo.using(job_id="too-late", ttl=0.001).aenqueue("too late")
            return (await shop.app.job("retrying")).attempt

    attempts_before = release.run(before)
    async with shop.app:
        assert await shop.result("retrying") == "retrying"
        job = await shop.app.job("retrying")
        assert job.attempt == attempts_before + 1
        assert job.attempts[0].exception == "builtins.ConnectionError"

        await shop.wait_for("twice", "failed")
        await shop.wait_for("too-late", "failed")
    assert sorted(shop.calls) == ["retrying", "twice", "twice"]


@on_each_system
async def test_the_job_of_a_killed_worker_runs_again(release, shop):
    async def before(shop):
        async with shop.app:
            await shop.hangs_until_upgrade.using(job_id="report", unique=True).aenqueue("report")
            await shop.wait_for("report", "running", {"page": 3})
            print("ready")
            await asyncio.Event().wait()

    with release.killed_afterwards(before):
        pass

    async with shop.app.sending():
        job = await shop.app.job("report")
        # It counts as running until its lease ends.
        assert (job.state, job.progress) in [("running", {"page": 3}), ("retrying", None)]
        assert (await shop.hangs_until_upgrade.using(unique=True).aenqueue("report")).id == "report"

    async with shop.app:
        assert await shop.result("report") == "report"
        assert (await shop.app.job("report")).attempt == 2
    assert shop.calls == ["report"]


@on("directory", "redis+emulated", "redis-cluster+emulated", "postgresql")
async def test_jobs_with_a_delay_or_a_priority_run_when_they_are_due(release, shop):
    async def before(shop):
        from unittest import mock

        from openmessaging.runtime import clock

        async with shop.app.sending():
            # 0.4.0 reads the clock once for a delayed job's note and once for its message. It gives the note's time as
            # `enqueued_at`, whereas today's store gives the message's. On a stopped clock, both are the same.
            with mock.patch.object(clock, "time_ns", return_value=clock.time_ns()):
                await shop.echo.using(job_id="later", delay=HOUR, unique=True).aenqueue("later")
            await shop.echo.using(job_id="urgent", priority=9).aenqueue("urgent")
            await shop.echo.using(job_id="cancelled", delay=1).aenqueue("cancelled")
            await shop.app.cancel_job("cancelled")
            await shop.echo.using(job_id="soon", delay=1).aenqueue("soon")
            return await shop.describe("later")

    later = release.run(before)
    assert later["state"] == "waiting"
    assert later["due_at"] is not None

    async with shop.app:
        assert await shop.result("urgent") == "urgent"
        assert await shop.result("soon") == "soon"
        assert (await shop.app.job("cancelled")).state == "cancelled"

        assert await shop.describe("later") == later
        assert (await shop.echo.using(unique=True).aenqueue("later")).id == "later"
        assert await shop.app.cancel_job("later")
        await shop.wait_for("later", "cancelled")
    assert sorted(shop.calls) == ["soon", "urgent"]


@on_each_system
async def test_arguments_and_results_keep_their_types(release, shop):
    async def before(shop):
        from datetime import UTC, date, datetime, timedelta
        from decimal import Decimal
        from uuid import UUID

        times = [datetime(2020, 3, 1, 12, tzinfo=UTC), date(2020, 3, 1), timedelta(days=2)]
        value = [*times, Decimal("0.10"), UUID(int=7), b"\xff", (1, 2.5), {3}, {4: None}]
        async with shop.app:
            await shop.echo.using(job_id="done").aenqueue(value)
            await shop.wait_for("done", "done")
        async with shop.app.sending():
            await shop.echo.using(job_id="waiting").aenqueue(value=value)

    release.run(before)
    times = [datetime(2020, 3, 1, 12, tzinfo=UTC), date(2020, 3, 1), timedelta(days=2)]
    value = [*times, Decimal("0.10"), UUID(int=7), b"\xff", (1, 2.5), {3}, {4: None}]
    async with shop.app:
        assert await shop.echo.handle("done").aresult(PATIENCE) == value
        assert await shop.echo.handle("waiting").aresult(PATIENCE) == value
    assert shop.calls == [value]


@with_and_without_emulation
async def test_unique_keys_hold_until_their_jobs_end_and_ids_stay_in_use(release, shop):
    async def before(shop):
        async with shop.app:
            await shop.echo.using(job_id="done", unique=True).aenqueue("done")
            await shop.fails_until_upgrade.using(job_id="failed", unique=True).aenqueue("failed")
            await shop.always_raises.using(job_id="retrying", unique=True).aenqueue("retrying")
            for state in ("done", "failed", "retrying"):
                await shop.wait_for(state, state)

        async with shop.app.sending():
            await shop.echo.using(job_id="cancelled", unique=True).aenqueue("cancelled")
            await shop.app.cancel_job("cancelled")
            await shop.echo.using(job_id="waiting", unique=True).aenqueue("waiting")
            return (await shop.echo.using(unique="customer-7").aenqueue("first")).id

    async def enqueue_unique(task, value):
        return (await task.using(unique=True).aenqueue(value)).id

    with_named_key = release.run(before)
    async with shop.app.sending():
        assert await enqueue_unique(shop.echo, "waiting") == "waiting"
        assert await enqueue_unique(shop.always_raises, "retrying") == "retrying"
        assert (await shop.echo.using(unique="customer-7").aenqueue("second")).id == with_named_key

        assert await enqueue_unique(shop.echo, "done") != "done"
        assert await enqueue_unique(shop.echo, "cancelled") != "cancelled"
        assert await enqueue_unique(shop.fails_until_upgrade, "failed") != "failed"

        for job_id in ("waiting", "retrying", "done", "failed", "cancelled"):
            with pytest.raises(oms.OMSDestinationException) as refused:
                await shop.echo.using(job_id=job_id).aenqueue("another")
            assert refused.value.code == 1406

    async with shop.app:
        assert await shop.result(with_named_key) == "first"
        assert await shop.result("waiting") == "waiting"
        assert await enqueue_unique(shop.echo, "waiting") != "waiting"


@with_and_without_emulation
async def test_half_finished_chains_and_groups_run_each_remaining_step_once(release, shop):
    async def before(shop):
        echo = shop.echo
        stuck = shop.retries_until_upgrade
        async with shop.app:
            chain = await echo.step("chain").then(stuck.using(job_id="middle")).then(echo).aenqueue()
            members = [echo.using(job_id="a").step("a"), stuck.using(job_id="b").step("b").then(echo)]
            joined = await group(members).then(echo).aenqueue()
            await shop.wait_for("middle", "retrying")
            await shop.wait_for("a", "done")
            await shop.wait_for("b", "retrying")

        async with shop.app.sending():
            not_begun = await group([echo.step("c"), echo.step("d")]).aenqueue()
        return [chain.id, joined.id, not_begun.id]

    ids = release.run(before)
    async with shop.app.sending():
        assert [(await shop.app.job(job_id)).state for job_id in ids] == ["waiting"] * 3

    async with shop.app:
        assert [await shop.result(job_id) for job_id in ids] == ["chain", ["a", "b"], ["c", "d"]]
    assert sorted(shop.calls, key=str) == [["a", "b"], "b", "b", "c", "chain", "chain", "d"]


@on_each_system
async def test_a_failed_chain_resumes_and_a_waiting_failure_handler_runs(release, shop):
    async def before(shop):
        async with shop.app:
            failed = await shop.fails_until_upgrade.using(job_id="first").step("resumed").then(shop.echo).aenqueue()
            await shop.wait_for("first", "failed")
            await shop.wait_for(failed.id, "failed")

            last_attempt = shop.always_raises.using(job_id="second", retry=oms.Backoff(max_delivery=1))
            steps = shop.retries_until_upgrade.step("doomed").then(last_attempt).then(shop.echo)
            doomed = await steps.on_failure(shop.alert).aenqueue()
        return [failed.id, doomed.id]

    failed, doomed = release.run(before)
    job_command(shop.url, "retry", "tasks", "first")
    async with shop.app:
        await shop.wait_for(failed, "done")
        await shop.wait_for(doomed, "failed")
        await until_async(lambda: "alert for second" in shop.calls)
    assert sorted(shop.calls) == ["alert for second", "doomed", "doomed", "resumed", "resumed"]


@on_each_system
async def test_a_job_that_waits_for_its_task_to_be_deployed_runs(release, shop):
    async def before(shop):
        newer = oms.App(shop.url)

        @newer.task(name="new")
        async def new(): ...

        async with newer.sending():
            unknown = await new.aenqueue()
        async with shop.app:
            behind_it = await shop.echo.aenqueue("behind it")
            await shop.wait_for(behind_it.id, "done")
        return unknown.id

    @shop.app.task(name="new")
    async def new():
        return "deployed"

    job_id = release.run(before)
    async with shop.app:
        assert await shop.result(job_id) == "deployed"
        assert (await shop.app.job(job_id)).attempt == 1


@on("directory", "redis+emulated", "postgresql+emulated")
async def test_schedules_go_on(release, shop):
    async def before(shop):
        has_run = asyncio.Event()
        shop.app.schedule("often", shop.echo.step("often"), every=0.5)
        shop.app.schedule("yearly", shop.echo.step("yearly"), every=365 * 24 * HOUR)

        @shop.app.cron(every=0.5)
        async def sweep():
            has_run.set()

        async with shop.app:
            await has_run.wait()
            schedules = await shop.app.access_point.resource_manager().list_schedules()
            return {schedule.name: schedule.next_ms for schedule in schedules}

    next_runs = release.run(before)

    # `often` is not declared again, so its jobs can only come from the stored schedule.
    shop.app.schedule("yearly", shop.echo.step("yearly"), every=365 * 24 * HOUR)

    @shop.app.cron(every=0.5)
    async def sweep():
        shop.calls.append("sweep")

    async with shop.app:
        await until_async(lambda: shop.calls.count("often") >= 3 and shop.calls.count("sweep") >= 3)
        schedules = await shop.app.access_point.resource_manager().list_schedules()

    next_runs_now = {schedule.name: schedule.next_ms for schedule in schedules}
    assert next_runs_now.keys() == next_runs.keys()
    assert [name for name in next_runs if next_runs_now[name] == next_runs[name]] == ["yearly"]
    assert "yearly" not in shop.calls
