"""Tasks, steps and delayed jobs on other systems."""

import asyncio
import signal
import sys
import uuid

import pytest

import openmessaging as oms
from openmessaging.app.run.draining import ARRIVAL_SECONDS
from openmessaging.jobs import current_job, group
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.jobs.records import STATES, report_of
from openmessaging.tasks.store.queues import CANCELLATION_AGE
from openmessaging.testing.servers.oms import child_environment
from tests.tasks.portable_shop import ONCE, shop_on
from tests.tasks.test_ownership import check_that_a_redelivery_stops_the_first_run
from tests.waiting import ENDLESS, PATIENCE, until_async

ALL, STREAMS = {"emulate": "all"}, {"streams": True}
WITH_DELAYS = [("redis", ALL), ("nats", {}), ("nats", ALL), ("kafka", ALL), ("rabbitmq", STREAMS | ALL), ("pulsar", {})]
WITH_DELAYS += [("postgresql", {}), ("postgresql", ALL)]
WITH_RESULTS = [("redis", {}), ("kafka", {}), ("rabbitmq", STREAMS), *WITH_DELAYS]
WITH_SIDE_QUEUES = [each for each in WITH_RESULTS if each[0] not in ("redis", "postgresql")]
WITHOUT_RESULTS = [("rabbitmq", {}), ("rocketmq", {})]
COUNTING = [("redis", {}), ("nats", {}), ("kafka", {}), ("postgresql", {}), *WITHOUT_RESULTS]


def on(systems):
    def case(name, options):
        marks = [pytest.mark.system(name), *([] if name in ("redis", "nats", "postgresql") else [pytest.mark.soak])]
        return pytest.param((name, options), marks=marks, id="-".join([name, *options]))

    return pytest.mark.parametrize("url", [case(*each) for each in systems], indirect=True)


@pytest.fixture
def url(request):
    name, options = request.param
    server = request.getfixturevalue(f"{name}_server")
    return with_options(server.url, server.attributes if name == "rocketmq" else options)


@pytest.fixture
def queue():
    return f"tasks-{uuid.uuid4().hex[:8]}"


async def has_job_table(app):
    return (await app.access_point.get_driver()).job_table is not None


async def notes_of(app, queue):
    notes = app.access_point._for_state().resource_manager().browse(f"{queue}.{queue}.job-notes")
    return [key for key, body in {each.key: each.data async for each in notes}.items() if body]


def is_kept_for_repairs(key):
    return key.startswith(("group:", "workflow:")) and ".open-" not in key


@on(WITH_RESULTS)
async def test_results_retries_failures_unique_jobs_and_steps(url, queue):
    await check_results_retries_failures_unique_jobs_and_steps(shop_on(url, queue), shop_on(url, queue), queue)


async def check_results_retries_failures_unique_jobs_and_steps(worker, web, queue):
    for each in (worker, web):
        each.total = each.app.task(name="total", queue=f"{queue}-sums", run_in="thread")(lambda numbers: sum(numbers))
    assert not [each for each in await worker.app.check() if each.fatal]
    async with web.app.sending():
        first = await web.double.aenqueue(100)
        assert (await first.ajob()).state == "waiting"
        async with worker.app:
            assert await first.aresult(PATIENCE) == 200
            jobs = [await (await web.flaky.aenqueue(needs)).ajob(PATIENCE) for needs in (3, 4)]
            assert [(job.state, job.attempt) for job in jobs] == [("done", 3), ("failed", 3)]
            assert "no luck" in jobs[1].error

            racing = await asyncio.gather(*[each.held.using(unique=True).aenqueue(200) for each in (web, worker, web)])
            assert len({each.id for each in racing}) == 1
            worker.gate.set()
            await racing[0].aresult(PATIENCE)
            await (await web.held.using(unique=True).aenqueue(200)).aresult(PATIENCE)
            assert worker.calls.count(200) == 2

            worker.calls.clear()
            members = [web.double.step(1).then(web.double), web.double.step(3), web.double.step(5)]
            assert await (await group(members).then(web.total).then(web.double).aenqueue()).aresult(PATIENCE) == 40
            assert sorted(worker.calls) == [1, 2, 3, 5, 20]
            has_notes = not await has_job_table(web.app)  # What is left in a table is checked in `test_job_table.py`.
            if has_notes:
                await until_async(lambda: notes_of(web.app, queue), lambda keys: not keys)

            steps = group([web.double.step(1), web.flaky.using(retry=ONCE).step(2)]).then(web.total)
            assert (await (await steps.on_failure(web.alarm).aenqueue()).ajob(PATIENCE)).state == "failed"
            await until_async(lambda: "ValueError: no luck" in worker.calls)
            if not has_notes:
                return

            await until_async(lambda: notes_of(web.app, queue), lambda keys: all(map(is_kept_for_repairs, keys)))
        assert worker.calls.count("ValueError: no luck") == 1
        manager = web.app.access_point._for_state().resource_manager()
        notes = await manager.describe_queue(f"{queue}.{queue}.job-notes")
        assert not notes.config.get("retention_age")
        assert notes.config.get("compact") or web.app.access_point.system == "rabbitmq"


@on(WITH_RESULTS)
async def test_a_job_waits_for_a_worker_that_knows_its_task(url, queue, caplog):
    old, new = shop_on(url, queue), shop_on(url, queue)
    added = new.app.task(name="added", run_in="thread")(lambda: current_job().attempt)
    async with old.app, new.app.sending():
        await (await old.flaky.aenqueue(3)).aresult(PATIENCE)
        handle = await added.aenqueue()
        await until_async(lambda: "has no task added" in caplog.text)
        assert (await old.app.job(handle.id)).state == "waiting"
    async with new.app:
        assert await handle.aresult(PATIENCE) == 1


@on(WITH_RESULTS)
async def test_running_once_leaves_a_job_whose_task_is_unknown(url, queue, caplog):
    old, new = shop_on(url, queue), shop_on(url, queue)
    added = new.app.task(name="added", run_in="thread")(lambda: None)
    async with new.app.sending():
        handle = await added.aenqueue()
        await new.double.aenqueue(1)

    await asyncio.wait_for(old.app.run(once=True), PATIENCE)
    assert old.calls == [1]
    assert "has no task added" in caplog.text
    async with new.app.sending():
        assert (await new.app.job(handle.id)).state == "waiting"


@on([*WITH_RESULTS, *WITHOUT_RESULTS, ("sqs", {}), ("artemis", {})])
async def test_running_once_leaves_later_retries_but_ends_long_calls(url, queue):
    app = oms.App(url, group=queue, grace=0)
    calls = []

    @app.listener(queue, retry=oms.Backoff(600.0, maximum=600.0))
    async def listen(text: str) -> None:
        if text == "bad":
            raise ValueError(text)
        await asyncio.sleep(ARRIVAL_SECONDS + 1)  # It outlasts the wait for messages that are in flight elsewhere.
        calls.append(text)

    async with app.sending():
        await app.send(queue, "bad")
        await app.send(queue, "slow")

    await asyncio.wait_for(app.run(once=True), PATIENCE)
    assert calls == ["slow"]


@on(WITH_DELAYS)
async def test_delayed_jobs_of_tasks_and_listeners_are_seen_and_cancelled(url, queue):
    shop, reminders = shop_on(url, queue), f"{queue}-reminders"
    app = shop.app

    @app.listener(reminders, keep_results=600)
    async def remind(n: int) -> None:
        shop.calls.append(n)

    async def send(delay):
        step = shop.double.using(delay=delay).step(0)
        ids = [(await each.aenqueue()).id for each in (step, group([step]))]
        return [*ids, (await app.send(reminders, 0, delay=delay)).message_id]

    async def cancel(ids):
        for job_id in ids:
            assert (await app.job(job_id)).state == "waiting"
            assert await app.cancel_job(job_id)
            assert (await app.job(job_id)).state == "cancelled"

    async with app.sending():
        await cancel((await send(1))[::2])
        early = await send(ENDLESS)
        await cancel((await send(2 * CANCELLATION_AGE))[::2])
        for name in [reminders] if await has_job_table(app) else [queue, reminders]:
            kept = await app.access_point.resource_manager().describe_queue(f"{name}.{queue}.job-cancellations")
            assert kept.config.get("compact") or kept.config["retention_age"] > 2 * CANCELLATION_AGE
    async with app:
        later = shop.double.using(delay=1)
        assert await (await later.step(1).then(later).aenqueue()).aresult(PATIENCE) == 4
        await app.job_result((await app.send(reminders, 3, delay=1)).message_id, timeout=PATIENCE)
        await cancel(early)
        assert (await app.job("0" * 32)).state == "unknown"
    assert sorted(shop.calls) == [0, 1, 2, 3], "of the first three, only the group's member"


@on([("redis", ALL)])
async def test_a_delayed_message_is_not_found_once_it_has_been_moved(url, queue):
    async with oms.connect(url) as mq:
        driver = await mq.get_driver()
        ids = [(await mq.send(queue, b"a", delay=delay)).message_id for delay in (ENDLESS, 32)]
        async with mq.create_pull_consumer(queue, group="g"):
            await until_async(lambda: driver.find_delayed(mq.full(queue), ids[1]), lambda found: found is None)
            assert (await driver.find_delayed(mq.full(queue), ids[0])).size_bytes == 1


@on(WITHOUT_RESULTS)
async def test_without_results_tasks_run_and_the_rest_is_refused(url, queue, caplog):
    keeping = shop_on(url, queue).app
    [problem] = [each for each in await keeping.check() if each.fatal]
    assert '"keep_results": None' in problem.next_step
    with pytest.raises(oms.OMSUnsupportException, match="keep results by default"):
        await keeping.start()
    shop = shop_on(url, queue, keep_results=None)
    assert any("steps" in each.reason for each in await shop.app.check())
    async with shop.app:
        await shop.flaky.aenqueue(4)
        async with shop.app.access_point.create_pull_consumer(f"{queue}.{queue}.dead-letter", f"{queue}-x") as letters:
            assert "no luck" in (await letters.receive(PATIENCE)).properties["dead-letter.reason"]
        await shop.app.send(queue, {}, properties={"task.name": "added"})
        await until_async(lambda: "has no task added" in caplog.text)
        shop.app.task(name="added", run_in="thread")(lambda: shop.calls.append(current_job().attempt))
        await until_async(lambda: shop.calls, lambda calls: calls == [(4, 1), (4, 2), (4, 3), 1])
    assert not [each for each in await shop.app.check() if "attempts" in each.reason]


@on([*COUNTING, ("pulsar", {})])
async def test_a_clean_stop_costs_waiting_jobs_no_attempt(url, queue):
    first, second = (shop_on(url, queue, keep_results=None) for _ in range(2))
    second.gate.set()
    async with first.app.sending():
        await asyncio.gather(*[first.double.aenqueue(n) for n in range(200)])  # quick ones widen the prefetch
        await asyncio.gather(*[first.held.aenqueue(n) for n in range(200, 300)])
    first.app.grace = 0.1
    async with first.app:
        await until_async(lambda: sum(n >= 200 for n in first.calls) >= 4)
        async with second.app:  # a rolling deploy
            await first.app.stop()
            await until_async(lambda: set(range(300)) - {*first.calls, *second.calls}, lambda left: not left)


KILLED = """
import asyncio, os, signal, sys
import openmessaging as oms

app = oms.App(sys.argv[1], group=sys.argv[2], tasks={"queue": sys.argv[2], "keep_results": None})

@app.task(name="flaky")
async def flaky(needs):
    await asyncio.sleep(3)  # the job's work, during which Kafka's consumer stores the attempt
    os.kill(os.getpid(), signal.SIGKILL)

async def main():
    async with app:
        await flaky.aenqueue(3)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.soak
@on(COUNTING)
async def test_the_attempt_of_a_killed_worker_counts(url, queue):
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", KILLED, url, queue, env=child_environment())
    assert await process.wait() == -signal.SIGKILL
    shop = shop_on(url, queue, keep_results=None)
    async with shop.app:
        await until_async(lambda: (3, 3) in shop.calls, seconds=2 * PATIENCE)
    assert shop.calls == [(3, 2), (3, 3)]


@on(WITH_SIDE_QUEUES)
async def test_the_records_of_a_job_say_where_its_message_is(url, queue):
    """Each state record of a job contains the partition and the offset of the job's message.

    Lookups and lists use them to decide whether a job has started, and whether it is still in its queue.
    """
    shop = shop_on(url, queue)
    async with shop.app:
        await shop.held.aenqueue(1)
        await until_async(lambda: shop.calls)
        browse = shop.app.access_point.resource_manager().browse
        [message] = [each async for each in browse(queue)]
        reports = [report_of(each.record) async for each in browse(f"{queue}.{queue}{STATES}")]
        shop.gate.set()

    # On RabbitMQ, a consumer group reads from a queue rather than the stream, so its deliveries have no offset.
    offset = None if "rabbitmq" in url else message.offset
    assert {(each.partition, each.offset) for each in reports} == {(message.partition, offset)}


@on([("redis", {}), ("postgresql", {})])
async def test_a_run_is_stopped_before_its_worker_starts_the_same_job_again(url, queue):
    await check_that_a_redelivery_stops_the_first_run(url, queue)


@on([("redis", {}), ("postgresql", {})])
async def test_calls_to_a_frozen_server_end_with_the_operation_timeout(url, queue, request):
    server = request.getfixturevalue("redis_server" if "redis" in url else "postgresql_server")
    shop = shop_on(with_options(url, {"OPERATION_TIMEOUT": 2000}), queue)
    async with shop.app.sending():
        handles = [await asyncio.to_thread(shop.double.enqueue, n) for n in range(20)]
        server.pause()
        try:
            calls = [asyncio.to_thread(shop.double.enqueue, 1), handles[0].ajob(), *map(shop.double.aenqueue, range(3))]
            # The driver of Redis would wait for 30 seconds by itself.
            failures = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), 20)
        finally:
            server.resume()
    assert all(isinstance(each, oms.OMSTimeOutException) for each in failures)


@on([("rocketmq", {})])
async def test_a_queue_of_the_right_type_takes_delayed_and_other_jobs(url, queue):
    shop = shop_on(url, queue, keep_results=None)
    shop.app.queue(queue, rocketmq={"message.type": "DELAY"})
    async with shop.app:
        await shop.double.using(delay=1).aenqueue(1)
        await shop.double.aenqueue(2)
        await until_async(lambda: sorted(shop.calls) == [1, 2])


@on([("kafka", {})])
async def test_a_refused_priority_says_how_to_emulate_it_and_a_delay_needs_no_option(url, queue):
    shop = shop_on(url, queue)
    async with shop.app.sending():
        await shop.double.using(delay=9).aenqueue(1)
        with pytest.raises(oms.OMSUnsupportException, match=r"Add emulate=priority to the URL or .* to App") as refused:
            await shop.double.using(priority=9).aenqueue(1)
    assert refused.value.field == "priority"

    shop = shop_on(with_options(url, {"emulate": "priority"}), f"{queue}-emulated")
    async with shop.app.sending():
        await shop.double.using(priority=9).aenqueue(1)
