"""On PostgreSQL and Redis, an earlier release works until an upgrade is finished, or else it is refused."""

import asyncio
import json
import subprocess
import sys

import pytest
import redis

import openmessaging as oms
from openmessaging.drivers.postgresql.jobs.table import SHRINK_STEP
from openmessaging.jobs import group
from openmessaging.model.arguments.url_options import with_options
from openmessaging.runtime.drivers import resolve
from tests.cli.conftest import invoke
from tests.released import FIFTH, FOURTH, ROOT, environment, released
from tests.released import oms as run_oms
from tests.releases.shop import HOUR, Shop
from tests.releases.upgrading import Release, on

pytestmark = pytest.mark.slow

STATE_QUEUES = [f"default://tasks.default.job-{name}" for name in ("states", "notes", "cancellations")]
CONNECT = "import sys, openmessaging.blocking as oms; oms.connect(sys.argv[1]).startup()"
WORKER = """
import asyncio, sys
import openmessaging as oms

app = oms.App(sys.argv[1])
app.task(lambda value: value, name="echo")

async def main():
    async with app:
        pass

asyncio.run(main())
"""
SENDER = """
import sys
import openmessaging as oms

app = oms.App(sys.argv[1])
echo = app.task(lambda value: value, name="echo")
{statement}
"""


def command(url, *arguments, code=0, answer=None):
    result = invoke([*arguments, "--url", url], {}, answer)
    assert result.exit_code == code, result.output
    return result


def upgrade(url, *arguments):
    return json.loads(command(url, "upgrade", "--json", *arguments).stdout)


def report(*, finished, old=(), kept=()):
    return {"finished": finished, "old_queues": list(old), "kept_queues": list(kept)}


def queues_of(url):
    with oms.blocking.connect(url) as access_point:
        return access_point.resource_manager().list_queues()


def refusal(commit, program, url):
    """Run a program with a release, and return its error."""
    command = [sys.executable, "-c", program, url]
    done = subprocess.run(command, env=environment(released(commit)), capture_output=True, text=True, check=False)
    assert done.returncode != 0
    return done.stderr


async def run_one_job(shop):
    async with shop.app:
        handle = await shop.echo.aenqueue("first")
        return await shop.result(handle.id)


async def leave_jobs(shop):
    """Leave a result, a cancelled job, a unique job, a delayed job, and a group that one member has finished."""
    async with shop.app:
        await shop.echo.using(job_id="done").aenqueue("done")
        members = [shop.echo.using(job_id="member").step(1), shop.retries_until_upgrade.step(2)]
        await group(members).then(shop.echo.using(job_id="total")).aenqueue()
        await shop.wait_for("done", "done")
        await shop.wait_for("member", "done")

    async with shop.app.sending():
        await shop.echo.using(job_id="cancelled").aenqueue("cancelled")
        assert await shop.app.cancel_job("cancelled")
        await shop.echo.using(job_id="unique", unique=True).aenqueue("unique")
        await shop.echo.using(job_id="delayed", delay=1).aenqueue("delayed")


async def finish_jobs(shop):
    """Continue after `leave_jobs`."""
    async with shop.app.sending():
        twin = await shop.echo.using(unique=True).aenqueue("unique")

    async with shop.app:
        results = [await shop.result(job_id) for job_id in ("done", "total", "unique", "delayed")]
        state = (await shop.app.job("cancelled")).state
    return {"twin": twin.id, "results": results, "cancelled": [state, "cancelled" in shop.calls]}


FINISHED = {"twin": "unique", "results": ["done", [1, 2], "unique", "delayed"], "cancelled": ["cancelled", False]}


@on("postgresql")
def test_the_fourth_release_takes_all_jobs_back_until_the_upgrade_is_finished(url):
    Release(released(FOURTH), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)
    assert upgrade(url) == report(finished=False, old=STATE_QUEUES)

    assert Release(released(FOURTH), url, upgraded=True).run(finish_jobs) == FINISHED


@on("postgresql", "redis", "redis-cluster")
def test_finishing_deletes_the_old_queues_and_the_fifth_release_still_takes_all_jobs_back(url):
    Release(released(FOURTH), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)

    assert upgrade(url, "--finish", "--yes") == report(finished=True, old=STATE_QUEUES)
    assert upgrade(url, "--finish", "--yes") == report(finished=True)
    assert not set(STATE_QUEUES) & set(queues_of(url))

    assert Release(released(FIFTH), url, upgraded=True).run(finish_jobs) == FINISHED


@on("postgresql")
def test_the_fourth_release_is_refused_once_the_user_has_agreed_to_finish(url):
    fourth = Release(released(FOURTH), url)
    fourth.run(run_one_job)
    Release(ROOT, url).run(run_one_job)

    question = command(url, "upgrade", "--finish", answer="n\n", code=1).stderr
    assert "no way back" in question
    assert all(name in question for name in STATE_QUEUES)
    assert fourth.run(run_one_job) == "first"

    command(url, "upgrade", "--finish", answer="y\n")
    assert "Upgrade this library" in refusal(FOURTH, CONNECT, url)


@on("redis", "redis+emulated", "redis-cluster")
@pytest.mark.parametrize("first", [FOURTH, FIFTH], ids=["after 0.4.0", "without state queues"])
def test_redis_refuses_the_workers_of_the_fourth_release_and_its_changes_to_jobs(url, first):
    Release(released(first), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)
    upgrade(url, "--finish", "--yes")
    queues = queues_of(url)

    assert "deduplication_window" in refusal(FOURTH, WORKER, url)
    for statement in ("echo.using(unique=True).enqueue('unique')", "echo.using(job_id='done').enqueue(1)"):
        assert "field maps" in refusal(FOURTH, SENDER.format(statement=statement), url)
    assert "field maps" in refusal(FOURTH, SENDER.format(statement="echo.enqueue(1).cancel()"), url)

    assert queues_of(url) == queues
    assert Release(ROOT, url, upgraded=True).run(finish_jobs) == FINISHED


@on("redis+emulated")
def test_the_fifth_release_still_works_beside_the_side_queues_of_the_fourth(url):
    async def delay_a_job(shop):
        async with shop.app:
            await shop.echo.using(delay=HOUR).aenqueue("later")

    Release(released(FOURTH), url).run(delay_a_job)
    Release(ROOT, url).run(run_one_job)
    upgrade(url, "--finish", "--yes")

    Release(released(FIFTH), url).run(leave_jobs)
    assert Release(released(FIFTH), url, upgraded=True).run(finish_jobs) == FINISHED
    assert "default://tasks" in run_oms(released(FIFTH), "queue", "list", "--url", url)
    assert upgrade(url) == report(finished=False)


@on("redis+emulated")
def test_a_queue_that_gets_a_filter_after_the_upgrade_has_state_queues_again(url):
    async def run_one_job_with_a_filter(shop):
        shop.app.queue("tasks", filter="size IS NULL")
        async with shop.app:
            handle = await shop.echo.using(unique=True).aenqueue("filtered")
            return await shop.result(handle.id)

    Release(ROOT, url).run(run_one_job)
    upgrade(url, "--finish", "--yes")

    assert Release(ROOT, url).run(run_one_job_with_a_filter) == "filtered"
    assert upgrade(url) == report(finished=False, kept=sorted(STATE_QUEUES))


@on("postgresql", "redis")
def test_finishing_again_completes_a_run_that_was_interrupted(url):
    Release(released(FOURTH), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)
    deleted, *left = STATE_QUEUES
    command(url, "queue", "delete", deleted, "--yes")

    progress = command(url, "upgrade", "--finish", "--yes").stderr

    assert progress.splitlines() == [f"deleting {name}" for name in left]
    assert "OMS" in refusal(FOURTH, WORKER, url).splitlines()[-1]
    assert Release(ROOT, url, upgraded=True).run(finish_jobs) == FINISHED


@on("postgresql")
def test_a_large_state_queue_is_deleted_in_steps(url, postgresql_server):
    Release(released(FOURTH), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)
    schema, states = resolve(url).options["schema"], STATE_QUEUES[0]

    # The steps count offsets, so a gap can stand in for the messages.
    postgresql_server.execute(f"""
        UPDATE {schema}.partitions SET end_offset = first_offset + {2 * SHRINK_STEP + 7}
        WHERE queue_id = (SELECT id FROM {schema}.queues WHERE name = '{states}')
    """)
    progress = command(url, "upgrade", "--finish", "--yes").stderr.splitlines()

    assert progress[:3] == [f"deleting {states}", f"  {SHRINK_STEP + 7:,} messages left", "  7 messages left"]
    assert Release(ROOT, url, upgraded=True).run(finish_jobs) == FINISHED


@on("postgresql")
@pytest.mark.parametrize(
    "deleted", [STATE_QUEUES, *([name] for name in STATE_QUEUES)], ids=["all", "states", "notes", "cancellations"]
)
def test_the_fourth_release_is_refused_if_its_queues_were_deleted_by_hand(url, deleted):
    Release(released(FOURTH), url).run(run_one_job)
    Release(ROOT, url).run(leave_jobs)
    for name in deleted:
        command(url, "queue", "delete", name, "--yes")

    assert "a newer release keeps the jobs of default://tasks" in refusal(FOURTH, WORKER, url)
    assert Release(ROOT, url, upgraded=True).run(finish_jobs) == FINISHED


@on("postgresql")
def test_the_fourth_release_is_refused_on_a_queue_whose_jobs_were_never_copied_for_it(url):
    Release(ROOT, url).run(leave_jobs)

    assert "a newer release keeps the jobs of default://tasks" in refusal(FOURTH, WORKER, url)


@on("postgresql", "redis")
def test_finishing_keeps_the_state_queues_that_are_the_only_copy(url):
    async def other_app(shop):
        app = oms.App(shop.url, tasks={"queue": "reports"})
        app.task(lambda: None, name="report")
        async with app:
            pass

    async def filtered_and_listening():
        app = oms.App(with_options(url, {"emulate": "all"}), tasks={"queue": "filtered"})
        app.queue("filtered", filter="size IS NULL")
        app.listener("orders", keep_results=HOUR)(lambda order: None)
        task = app.task(lambda: 7, name="seven")
        async with app:
            return await (await task.aenqueue()).aresult(HOUR)

    Release(released(FOURTH), url).run(other_app)
    assert asyncio.run(filtered_and_listening()) == 7
    before = queues_of(url)
    kept = sorted(name.replace("tasks", queue) for name in STATE_QUEUES for queue in ("reports", "filtered"))

    assert upgrade(url, "--finish", "--yes") == report(finished=True, kept=kept)
    assert queues_of(url) == before
    assert asyncio.run(filtered_and_listening()) == 7


@on("redis", "redis-cluster")
async def test_redis_refuses_this_release_once_a_later_one_has_ended_its_format(url):
    await run_one_job(Shop(url, upgraded=True))
    await asyncio.to_thread(upgrade, url, "--finish", "--yes")

    [(host, port)] = resolve(url).addresses
    with redis.Redis(host, port) as client:
        settings = client.keys("__oms:*config")
        assert {client.hget(key, "format") for key in settings} == {b"2"}
        for key in settings:
            client.hset(key, "format", 3)

    with pytest.raises(oms.OMSRuntimeException, match=r"format 3\. Upgrade this library"):
        await run_one_job(Shop(url, upgraded=True))
    assert "format 3" in (await asyncio.to_thread(command, url, "upgrade", "--finish", "--yes", code=1)).stderr


@on("postgresql")
def test_upgrading_says_what_it_has_changed_and_which_queues_wait_for_a_worker(url):
    Release(released(FOURTH), url).run(run_one_job)

    first = command(url, "upgrade")
    assert "was upgraded from version 1 to" in first.stderr
    assert all(name in first.stdout for name in STATE_QUEUES)
    assert command(url, "upgrade").stderr == ""


@on("directory")
def test_a_store_of_our_own_needs_no_step(url):
    Release(ROOT, url).run(run_one_job)

    assert upgrade(url, "--finish") == report(finished=False)
