"""Jobs in every state are finished after a rollback, and with a state URL after an upgrade too.

`test_jobs.py` has the upgrades without a state URL.
"""

import pytest

from openmessaging.jobs import group
from openmessaging.testing.servers import SqsMoto
from tests.released import FIFTH
from tests.releases.shop import HOUR
from tests.releases.upgrading import Release, deploys, on

pytestmark = pytest.mark.slow


async def leave_work(shop):
    echo, stuck = shop.echo, shop.retries_until_upgrade
    async with shop.app:
        await echo.using(job_id="done").aenqueue("done")
        await shop.fails_until_upgrade.using(job_id="failed").aenqueue("failed")
        members = [echo.using(job_id="member").step("a"), stuck.using(job_id="retrying").step("b")]
        await group(members).then(echo.using(job_id="joined")).aenqueue()
        for job_id, state in (("done", "done"), ("failed", "failed"), ("member", "done"), ("retrying", "retrying")):
            await shop.wait_for(job_id, state)

        await shop.app.access_point.resource_manager().create_schedule("yearly", "reports", b"", every=8760 * HOUR)

    async with shop.app.sending():
        await echo.using(job_id="cancelled").aenqueue("cancelled")
        await shop.app.cancel_job("cancelled")
        await echo.using(job_id="unique", unique=True).aenqueue("unique")
        await echo.using(job_id="later", delay=600).aenqueue("later")

        [schedule] = await shop.app.access_point.resource_manager().list_schedules()
        return [await shop.describe("done"), await shop.describe("failed"), schedule.next_ms]


async def finish_work(shop):
    async with shop.app.sending():
        [schedule] = await shop.app.access_point.resource_manager().list_schedules()
        found = [await shop.describe("done"), await shop.describe("failed"), schedule.next_ms]
        repeated = await shop.echo.using(unique=True).aenqueue("unique")

    async with shop.app:
        results = [await shop.result(job_id) for job_id in ("joined", repeated.id)]
        states = [(await shop.app.job(job_id)).state for job_id in ("cancelled", "later")]
    return {"found": found, "unique": repeated.id, "results": results, "states": states, "calls": shop.calls}


def check_work_is_finished(deploy, url, **options):
    left = Release(deploy.before, url, **options).run(leave_work)
    finished = Release(deploy.after, url, upgraded=True, **options).run(finish_work)

    assert finished["found"] == left
    assert finished["unique"] == "unique"
    assert finished["results"] == [["a", "b"], "unique"]
    assert finished["states"] == ["cancelled", "waiting"]
    assert sorted(finished["calls"], key=str) == [["a", "b"], "b", "unique"]


@deploys(FIFTH, "rollback")
@on("directory", "redis", "postgresql")
def test_a_release_finishes_what_todays_code_has_begun(deploy, url):
    check_work_is_finished(deploy, url)


@pytest.mark.system("sqs-moto")
@deploys(FIFTH)
@on("directory", "redis", "postgresql")
def test_states_unique_keys_groups_and_schedules_at_a_state_url_go_on(deploy, url):
    with SqsMoto() as broker:
        check_work_is_finished(deploy, broker.url, state_url=url)
