"""Jobs whose messages SQS counts, moves or deletes without a worker."""

import asyncio
import json

import pytest

from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.types import LOST, JobState
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.intervals import Intervals
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.external.sweeper import Sweeper
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import notes_of
from tests.waiting import PATIENCE, until_async

pytestmark = pytest.mark.parametrize("aws", [pytest.param("sqs", marks=pytest.mark.system("sqs"))], indirect=True)


@pytest.fixture
def new_shop(aws, tmp_path):
    return lambda **options: shop_on(with_options(aws.url, options), "q", {"STATE_URL": tmp_path / "state"})


def waste_a_delivery(aws):
    url = aws.queue_url("q")
    [message] = aws.sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    aws.sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)


async def test_a_delivery_to_nobody_does_not_use_the_only_attempt(aws, new_shop):
    shop = new_shop()
    async with shop.app.sending():
        handle = await shop.double.aenqueue(1)
    waste_a_delivery(aws)

    async with shop.app:
        job = await handle.ajob(PATIENCE)
    assert (job.state, job.attempt, shop.calls) == ("done", 1, [1])


async def test_an_only_attempt_that_has_begun_is_not_repeated(aws, new_shop):
    shop = new_shop()
    async with shop.app.sending():
        handle = await shop.double.aenqueue(1)
        store = await shop.app.running.jobs.store()
        [queue] = await Catalog(shop.app.running.jobs).queues("q")
        lookup = await store._lookup(queue)
        await lookup._write(handle.id, Report(JobState.RUNNING, 0.001, attempt=1, worker="killed"))
    waste_a_delivery(aws)

    async with shop.app:
        job = await handle.ajob(PATIENCE)
    assert (job.state, job.error, shop.calls) == ("failed", LOST, [])


@pytest.mark.parametrize("options", [{}, {"emulate": "all"}], ids=["plain", "emulating"])
async def test_a_job_fails_at_the_last_receive_of_a_redrive_policy(aws, new_shop, options):
    aws.create("dead")
    policy = {"deadLetterTargetArn": aws.attributes("dead")["QueueArn"], "maxReceiveCount": 2}
    aws.create("q", RedrivePolicy=json.dumps(policy))

    shop = new_shop(**options)
    async with shop.app:
        job = await (await shop.flaky.aenqueue(3)).ajob(PATIENCE)
    assert (job.state, job.attempt, aws.count("dead")) == ("failed", 2, 1)


async def test_concurrent_retries_share_their_requests(aws, new_shop):
    shop = new_shop()
    async with shop.app:
        handles = [await shop.double.aenqueue(None) for _ in range(12)]
        await until_async(lambda: len(shop.calls) == 12)

    async with shop.app.sending():
        catalog = Catalog(shop.app.running.jobs)
        [queue] = await catalog.queues("q")
        aws.requests.clear()
        answers = await asyncio.gather(*(catalog.retry(queue, each.id) for each in handles[1:] * 2))

        assert sum(answers) == 11
        assert [(await each.ajob()).state for each in handles] == ["failed"] + ["waiting"] * 11
        assert len(aws.made("ReceiveMessage")) < 11


async def test_a_purge_ends_the_wait_for_a_parked_job_and_for_later_steps(aws, new_shop, monkeypatch):
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.2, upkeep=0.2))
    worker, web = new_shop(), new_shop()
    unknown = web.app.task(name="unknown", run_in="thread")(lambda: None)

    async with web.app.sending():
        async with worker.app:
            parked = await unknown.aenqueue()
            await until_async(parked.ajob, lambda job: job.error)

        chain = await web.double.using(delay=1).step(1).then(web.double).aenqueue()
        aws.sqs.purge_queue(QueueUrl=aws.queue_url("q"))

        async with worker.app:
            await until_async(lambda: notes_of(web.app, "q"), lambda keys: not keys)
        assert [(await each.ajob()).state for each in (parked, chain)] == ["unknown"] * 2


async def test_a_step_after_a_job_in_another_queue_is_not_forgotten(new_shop, monkeypatch):
    sweeps = []
    sweep = Sweeper._sweep
    monkeypatch.setattr(Sweeper, "_sweep", lambda *arguments: sweeps.append(1) or sweep(*arguments))
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.1))
    worker, web = new_shop(), new_shop()
    elsewhere = web.app.task(name="elsewhere", queue="other", run_in="thread")(lambda: 1)

    async with web.app.sending():
        chain = await elsewhere.step().then(web.double).aenqueue()
        async with worker.app:
            await until_async(lambda: len(sweeps) > 3)
        assert (await chain.ajob()).state == "waiting"
