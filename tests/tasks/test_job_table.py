"""What a row for each job gives on PostgreSQL and Redis, beyond the kit's cases and `test_systems.py`."""

import asyncio
import random
from collections import Counter
from functools import partial

import pytest
from msgspec.structs import replace
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.app.outbox import orders
from openmessaging.jobs import group
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.jobs.types import LOST, ClaimStatus, JobOutcome, JobState
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.runtime.aio.consuming.message import begin
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.tasks.worker.claimed import ClaimedJob
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url
from tests.waiting import ENDLESS, PATIENCE, until_async

pytestmark = on([("postgresql", {}), ("redis", {})])


def catalog_of(app):
    return Catalog(app._jobs.client())


async def counts_of(app, queue):
    counts = Counter()
    for found in (await catalog_of(app).count(queue)).values():
        for each in found:
            counts[each.state] += each.count
    return counts


async def reaches(handle, state):
    return await until_async(handle.ajob, lambda job: job.state == state)


class ManualWorker:
    """Claims jobs and renews no lease, like a worker that is cut off."""

    def __init__(self, shop, lease):
        self._client = shop.app._jobs.client()
        self._queue = self._client.queue(shop.app._jobs.registry(), shop.queue)
        self._config = GroupConfig(order="none", start="earliest", invisible_time=lease)

    async def __aenter__(self):
        self._store = await self._client.store()
        spec = SubscriptionSpec(self._queue.name, self._queue.group, self._config)
        self.subscription = await self._store.subscribe(self._queue, spec)
        return self

    async def __aexit__(self, *_):
        await self.subscription.close()

    async def claim(self):
        [message] = await until_async(lambda: self.subscription.claim(1))
        return message

    async def finish(self, message):
        claim = ClaimedJob.of(message, "double", 600.0).claim()
        return await self._store.finish(self._queue, message, claim, JobOutcome(JobState.DONE), Changes())


async def test_delays_and_priorities_need_no_emulation_and_no_side_queue(url, queue):
    shop = shop_on(url, queue)
    shop.app.concurrency = 1
    async with shop.app.sending():
        await shop.double.using(delay=ENDLESS, priority=10).aenqueue(0)
        for priority in (2, 5, 9):
            await shop.double.using(priority=priority).aenqueue(priority)

    async with shop.app:
        await until_async(lambda: len(shop.calls) == 3)
        job = await (await shop.double.using(delay=0.3).aenqueue(1)).ajob(PATIENCE)
        names = await shop.app.access_point.resource_manager().list_queues()

    assert shop.calls == [9, 5, 2, 1]
    assert job.attempts[0].started_at >= job.due_at
    assert not [name for name in names if f"{queue}.job-" in name]


async def test_a_message_that_was_simply_sent_is_a_job(url, queue):
    shop = shop_on(url, queue)
    async with shop.app.sending():
        properties = {"task.name": "double", "note": "a\0b \\u0000"}
        kept, cancelled = [await shop.app.send(queue, {"args": [n]}, properties=properties) for n in (1, 2)]
        assert (await shop.app.job(kept.message_id)).args == (1,)
        assert await shop.app.cancel_job(cancelled.message_id)

    async with shop.app:
        assert await shop.app.job_result(kept.message_id, timeout=PATIENCE) == 2
        await (await shop.double.aenqueue(3)).aresult(PATIENCE)
    assert sorted(shop.calls) == [1, 3]


async def test_any_text_and_large_values_survive(url, queue):
    shop = shop_on(url, queue)

    @shop.app.task(name="écho")
    async def echo(text, fails=False):
        if fails:
            raise ValueError(text)
        return text

    texts = ["a\0b \\u0000 ' \" 😀", "x" * 3_000_000, "small"]
    async with shop.app.sending():
        handles = [await echo.aenqueue(text) for text in texts]
    async with shop.app:
        assert [await each.aresult(PATIENCE) for each in handles] == texts
        failed = await (await echo.aenqueue(texts[0], fails=True)).ajob(PATIENCE)

    assert failed.args == (texts[0],)
    assert failed.error.endswith("b \\u0000 ' \" 😀")
    assert "😀" in failed.attempts[0].traceback


async def test_a_secret_that_its_sender_has_not_marked_is_masked(url, queue):
    shop = shop_on(url, queue)

    @shop.app.task(name="log_in")
    async def log_in(password: SecretStr) -> None: ...

    async with shop.app:
        sent = await shop.app.send(queue, {"args": ["hunter2"]}, properties={"task.name": "log_in"})
        job = await shop.app.job(sent.message_id, wait=PATIENCE)

    assert (job.state, len(job.attempts)) == ("done", 1)
    assert "hunter2" not in repr(job)


async def test_failed_jobs_are_retried_deleted_redriven_and_purged(url, queue):
    shop = shop_on(url, queue, keep_results=0.05)
    async with shop.app:
        manager = shop.app.access_point.resource_manager()
        handles = [await shop.flaky.aenqueue(needs) for needs in (4, 5, 6)]
        await until_async(lambda: counts_of(shop.app, queue), lambda counts: counts == {"failed": 3})
        await reaches(await shop.double.aenqueue(0), "unknown")

        catalog = catalog_of(shop.app)
        [owned] = await catalog.queues(queue)
        assert await catalog.retry(owned, handles[2].id)
        assert len((await handles[2].ajob(PATIENCE)).attempts) == 6
        await catalog.delete(owned, handles[1].id)

        assert (await manager.redrive(queue, queue)).redriven == 2
        assert [len((await each.ajob(PATIENCE)).attempts) for each in handles] == [6, 0, 9]

        await manager.purge_queue(f"{queue}.{queue}.dead-letter")
        await until_async(lambda: counts_of(shop.app, queue), lambda counts: not counts)


async def test_a_retry_is_refused_while_another_job_has_its_unique_key(url, queue):
    shop = shop_on(url, queue)
    async with shop.app:
        failed = await shop.flaky.using(unique=True).aenqueue(4)
        await reaches(failed, "failed")
        holder = await shop.flaky.using(unique=True, delay=ENDLESS).aenqueue(4)

        catalog = catalog_of(shop.app)
        [owned] = await catalog.queues(queue)
        with pytest.raises(oms.OMSDestinationException, match=holder.id):
            await catalog.retry(owned, failed.id)

        await holder.acancel()
        assert await catalog.retry(owned, failed.id)


async def test_a_purge_removes_delayed_jobs_steps_and_keys_but_no_result(url, queue):
    shop = shop_on(url, queue)
    async with shop.app:
        await (await shop.double.aenqueue(1)).aresult(PATIENCE)
        later = shop.double.using(delay=ENDLESS)
        unique = await later.using(unique=True).aenqueue(2)
        await group([later.step(3)]).then(shop.double).aenqueue()
        await reaches(await shop.held.aenqueue(4), "running")

        await shop.app.access_point.resource_manager().purge_queue(queue)
        assert await counts_of(shop.app, queue) == {"done": 1}
        assert (await later.using(unique=True).aenqueue(2)).id != unique.id
        shop.gate.set()


@pytest.mark.parametrize("has_had_worker", [False, True])
async def test_a_job_that_retention_deletes_says_so(url, queue, has_had_worker):
    shop = shop_on(url, queue)
    if has_had_worker:
        await shop.app.run(once=True)

    async with shop.app.sending():
        handle = await shop.double.using(unique=True).aenqueue(1)
        manager = shop.app.access_point.resource_manager()
        await manager.update_queue(queue, retention_age=0.001)

        async def job_after_a_send():  # Clients apply the retention of the queues that they use.
            await shop.double.aenqueue(2)
            return await handle.ajob()

        job = await until_async(job_after_a_send, lambda job: job.ended)
        assert (job.state, job.task) == ("failed", "double")
        assert job.error == "it was dropped, because its queue had exceeded its retention by age or size"
        assert (await shop.double.using(unique=True).aenqueue(1)).id != handle.id

        await manager.delete_queue(queue)
        assert (await catalog_of(shop.app).find(handle.id, None, None))[1].state == "unknown"


async def test_no_row_outlives_its_time(url, queue):
    shop = shop_on(url, queue, keep_results=0.2)
    forgotten = shop.app.task(name="forgotten", keep_results=None, run_in="thread")(lambda: None)
    async with shop.app.sending():
        await forgotten.aenqueue()
        await group(shop.double.step(n).then(shop.double) for n in range(3)).aenqueue()
        await shop.double.using(job_id="first").step(1).then(shop.double).aenqueue()
        await shop.app.cancel_job("first")
        await (await shop.double.step(1).then(shop.double).aenqueue()).acancel()

    async with shop.app:
        await until_async(lambda: counts_of(shop.app, queue), lambda counts: not counts)
        assert await (await shop.double.using(job_id="first").aenqueue(21)).aresult(PATIENCE) == 42


async def test_a_worker_with_a_lower_keep_results_frees_earlier_results(url, queue):
    shop = shop_on(url, queue)
    async with shop.app:
        await (await shop.double.aenqueue(1)).aresult(PATIENCE)
        await reaches(await shop.flaky.aenqueue(4), "failed")
        await shop.double.using(delay=ENDLESS).aenqueue(2)

    async with shop.app:
        assert await counts_of(shop.app, queue) == {"done": 1, "failed": 1, "waiting": 1}

        client = shop.app._jobs.client()
        shorter = replace(client.queue(shop.app._jobs.registry(), queue), retention=0.001)
        await (await client.store()).prepare(shorter, update=True)
        assert await counts_of(shop.app, queue) == {"failed": 1, "waiting": 1}


async def test_senders_that_race_for_an_id_or_a_key_store_one_job(url, queue):
    one, other = shop_on(url, queue), shop_on(url, queue)
    async with one.app.sending(), other.app.sending():
        for number in range(20):
            tasks = [one.double, other.double] * 2
            unique = await asyncio.gather(*[each.using(unique=True).aenqueue(number) for each in tasks])
            chosen = [each.using(job_id=f"id-{number}").aenqueue(number) for each in tasks]
            outcomes = await asyncio.gather(*chosen, return_exceptions=True)

            assert len({each.id for each in unique}) == 1
            assert sum(isinstance(each, oms.OMSDestinationException) for each in outcomes) == 3

        assert await counts_of(one.app, queue) == {"waiting": 40}
        assert (await one.app.access_point.resource_manager().describe_queue(queue)).messages == 40


async def test_a_claimed_job_that_never_starts_is_charged_no_attempt(url, queue):
    shop = shop_on(url, queue)
    async with shop.app.sending(), ManualWorker(shop, 1.5) as dead, ManualWorker(shop, 1.5) as heir:
        handle = await shop.double.aenqueue(1)
        await dead.claim()
        assert (await reaches(handle, "waiting")).attempts == ()

        message = await heir.claim()
        assert message.get_header("deliveryCount") == 1

        await reaches(handle, "waiting")
        await begin([message])
        job = await handle.ajob()
        assert (job.state, job.attempt, len(job.attempts)) == ("running", 1, 1)


async def test_a_lease_that_has_run_out_unobserved_gets_a_grace(url, queue):
    shop = shop_on(url, queue)
    async with shop.app.sending(), ManualWorker(shop, 1.5) as holder:
        handles = [await shop.double.aenqueue(n) for n in (1, 2)]
        messages = []
        for _ in handles:
            messages.append(await holder.claim())
            await begin(messages[-1:])
        assert (await reaches(handles[1], "retrying")).error == LOST

        async with ManualWorker(shop, 1.5) as rival:
            assert await rival.subscription.claim(2) == []
            assert await holder.finish(messages[0]) is ClaimStatus.HELD

            assert (await rival.claim()).get_header("deliveryCount") == 2
            assert await holder.finish(messages[1]) is ClaimStatus.LOST
            assert (await handles[1].ajob()).attempts[0].error == LOST


async def test_retries_take_turns_with_new_jobs(url, queue):
    shop = shop_on(url, queue)
    shop.app.concurrency = 1
    stubborn = shop.flaky.using(retry=oms.Backoff(0.001, 1, max_delivery=30))
    async with shop.app.sending():
        for _ in range(10):
            await stubborn.aenqueue(100)
        healthy = await shop.double.aenqueue(1)

    async with shop.app:
        await healthy.aresult(PATIENCE)
    assert shop.calls.index(1) <= 22


async def test_a_paused_group_runs_nothing_until_it_is_resumed(url, queue):
    shop = shop_on(url, queue)
    async with shop.app:
        manager = shop.app.access_point.resource_manager()
        await manager.pause_group(queue, queue)
        handle = await shop.double.aenqueue(1)
        assert (await handle.ajob(0.3)).state == "waiting"

        await manager.resume_group(queue, queue)
        assert await handle.aresult(PATIENCE) == 2


@pytest.mark.parametrize(
    ("how", "state"), [("ack", "done"), ("reject", "failed"), ("nack", "done"), ("commit", "done")]
)
async def test_middleware_may_settle_a_job_itself(url, queue, how, state):
    shop = shop_on(url, queue)

    async def settle(handle, message, context):
        if how == "commit":
            async with shop.app.access_point.create_producer() as producer, producer.transaction() as transaction:
                await transaction.ack(message)
        elif message.get_header("deliveryCount") == 1:
            await getattr(message, how)()
        return await handle(message, context)

    shop.app.middleware(lambda handle: partial(settle, handle))
    async with shop.app:
        job = await (await shop.flaky.aenqueue(1)).ajob(PATIENCE)
    assert (job.state, job.attempt) == (state, 2 if how == "nack" else 1)


def app_of_group(url, queue, name):
    app = oms.App(url, group=name, tasks={"queue": queue})
    return app, app.task(name="sign", run_in="thread")(lambda *_: name)


async def test_two_groups_on_one_queue_each_run_a_job_and_keep_its_result(url, queue, caplog):
    (first, sign), (second, countersign) = (app_of_group(url, queue, name) for name in ("first", "second"))
    async with first, second:
        handle = await sign.aenqueue()
        assert await handle.aresult(PATIENCE) == "first"
        assert await countersign.handle(handle.id).aresult(PATIENCE) == "second"
    assert "indexed for another group" in caplog.text


async def test_delayed_jobs_run_although_the_owner_of_the_rows_has_no_worker(url, queue):
    (old, _), (new, sign) = (app_of_group(url, queue, name) for name in ("old", "new"))
    await old.run(once=True)
    async with new:
        assert await (await sign.using(delay=0.2).aenqueue()).aresult(PATIENCE) == "new"


async def test_an_emulated_filter_of_the_queue_holds(url, queue):
    shop = shop_on(with_options(url, {"emulate": "all"}), queue)
    shop.app.queue(queue, filter="region = 'eu'")
    async with shop.app:
        for number, region in enumerate(["us", "eu"]):
            sent = await shop.app.send(queue, {"args": [number]}, properties={"task.name": "double", "region": region})
        assert await shop.app.job_result(sent.message_id, timeout=PATIENCE) == 2
    assert shop.calls == [1]


async def test_a_seek_forth_and_back_keeps_a_cancellation(url, queue):
    shop = shop_on(url, queue)
    shop.app.queue(queue, retention="keep")
    await shop.app.run(once=True)
    async with shop.app.sending():
        handles = [await shop.double.aenqueue(n) for n in (1, 2)]
        await handles[0].acancel()
        for position in ("latest", "earliest"):
            await shop.app.access_point.resource_manager().seek_group(queue, queue, position)
        assert [(await each.ajob()).state for each in handles] == ["cancelled", "waiting"]


async def test_a_copy_of_a_job_in_another_queue_is_not_taken_for_it(url, queue):
    shop = shop_on(url, queue)
    async with shop.app:
        await shop.double.using(job_id=queue).aenqueue(1)
        await shop.app.send(f"{queue}-audit", b"{}", properties={"task.name": "double", "task.id": queue})
        _, job = await catalog_of(shop.app).find(queue, None, None, PATIENCE)
    assert job.result == 2


async def test_an_interceptor_does_not_see_a_duplicate(url, queue):
    seen = []

    class Recorder(oms.ProducerInterceptor):
        def pre_send(self, message, context):
            seen.append(message)

    shop = shop_on(url, queue)
    async with shop.app.sending():
        shop.app._connection().producer.add_interceptor(Recorder())
        ids = {(await shop.double.using(unique=True).aenqueue(1)).id for _ in range(2)}
    assert [each.properties["task.id"] for each in seen] == list(ids)


async def test_an_outbox_repeats_no_steps_even_after_their_results_have_expired(url, queue):
    shop = shop_on(url, queue, keep_results=0.05)
    async with shop.app:
        body, _, handle = orders.written(shop.double.step(1).then(shop.double))
        cleanups = []
        for _ in range(2):
            await orders.messages_of(body, shop.app._jobs.registry(), shop.app._connection(), set(), cleanups)
            await reaches(handle, "unknown")
        await cleanups[-1]()
    assert shop.calls == [1, 2]


async def test_a_new_group_takes_over_from_a_deleted_one(url, queue, caplog):
    (old, sign), (new, countersign) = (app_of_group(url, queue, name) for name in ("old", "new"))
    async with old:
        await (await sign.aenqueue()).aresult(PATIENCE)
    async with old.sending():
        await old.access_point.resource_manager().delete_group(queue, "old")
        waiting = await sign.step().then(sign).aenqueue()

    async with new:
        assert await countersign.handle(waiting.id).aresult(PATIENCE) == "new"
    assert "indexed for another group" not in caplog.text


@pytest.mark.parametrize("seed", range(3))
async def test_lookups_lists_and_counts_agree_after_random_work(url, queue, seed):
    chance = random.Random(seed)
    shop, second_worker = shop_on(url, queue), shop_on(url, queue)
    expected = {}

    async def enqueue_one():
        match chance.choice(["done", "failed", "waiting", "cancelled", "group"]):
            case "done":
                handle, state = await shop.flaky.using(priority=chance.randint(1, 10)).aenqueue(2), "done"
            case "failed":
                handle, state = await shop.flaky.step(4).then(shop.double).aenqueue(), "failed"
            case "group":
                handle, state = await group(shop.double.step(n) for n in range(chance.randint(1, 6))).aenqueue(), "done"
            case state:
                handle = await shop.double.using(delay=ENDLESS).aenqueue(0)
                if state == "cancelled":
                    await handle.acancel()
        expected[handle.id] = state
        await reaches(handle, state)

    async with shop.app, second_worker.app:
        await asyncio.gather(*[enqueue_one() for _ in range(60)])

        listed, cursor = [], ""
        while cursor is not None:
            page = await catalog_of(shop.app).page(queue, JobFilter(limit=7, before=cursor))
            listed += page.jobs
            cursor = page.cursor

        states = {job.id: job.state for job in listed}
        assert len(states) == len(listed)
        assert expected.items() <= states.items()
        assert Counter(states.values()) == await counts_of(shop.app, queue)

        failed = await catalog_of(shop.app).page(queue, JobFilter(JobState.FAILED, "flaky", limit=100))
        assert failed.jobs == [job for job in listed if (job.state, job.task) == ("failed", "flaky")]
