"""A bad day on each broker. `BAD_DAY_JOBS` sets the number of jobs, and `BAD_DAY_SEED` the seed.

Run it with `-s` to see the report of a day that passes. The journal of runs and the logs of the workers stay in the
test's temporary directory.
"""

import os

import pytest

from tests.tasks.bad_day.day import Day
from tests.tasks.bad_day.plan import plan_day
from tests.tasks.bad_day.sites import Site
from tests.tasks.bad_day.verdict import judge
from tests.tasks.bad_day.workers import Workers

JOBS = int(os.environ.get("BAD_DAY_JOBS", "20000"))
SEED = int(os.environ.get("BAD_DAY_SEED", "0"))

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]


def on(name, *others):
    system = name.removesuffix("-cluster")
    return pytest.param(name, marks=[pytest.mark.system(each) for each in (system, *others)])


async def check_a_day(name, directory, options, *, has_state_url):
    with Site(name, options, has_state_url=has_state_url) as site, Workers(site, directory) as workers:
        history = await Day(site, workers, directory).live(plan_day(SEED, JOBS))

    verdict = judge(history, has_state_url=has_state_url)
    start = history.sends[0].began
    incidents = [f"{each.began - start:7.2f} s: {each.event} {each.worker}" for each in history.incidents]

    print(f"\n{name} {'with' if has_state_url else 'without'} a state URL, seed {SEED}: {verdict}")
    if verdict.faults:
        pytest.fail("\n".join([str(verdict), *incidents, f"The logs are in {directory}"]), pytrace=False)


@pytest.mark.parametrize("name", [on(name, "redis") for name in ("rabbitmq", "kafka", "nats", "sqs")])
async def test_with_a_state_url_every_job_ends_once(name, tmp_path):
    await check_a_day(name, tmp_path, {}, has_state_url=True)


@pytest.mark.parametrize("name", [on(name) for name in ("rabbitmq", "kafka", "nats")])
async def test_with_records_in_the_log_nothing_is_lost_and_every_duplicate_is_explained(name, tmp_path):
    await check_a_day(name, tmp_path, {"streams": True} if name == "rabbitmq" else {}, has_state_url=False)


@pytest.mark.parametrize("name", [on(name, "redis") for name in ("rabbitmq-cluster", "kafka-cluster")])
async def test_on_three_nodes_every_job_ends_once_through_a_rolling_restart(name, tmp_path):
    await check_a_day(name, tmp_path, {}, has_state_url=True)
