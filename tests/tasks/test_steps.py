"""Chains, groups and handlers of failure, on the virtual clock."""

from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from types import SimpleNamespace

import pytest

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.tasks.worker.upkeep import Upkeep
from openmessaging.testing import TestApp


async def forget_failures(app, test):
    """Let all that has ended expire, with a worker's upkeep before and after."""
    client, tasks = app._jobs.client(), app._jobs.registry()
    with suppress(oms.OMSDestinationException):
        await app.access_point.resource_manager().purge_queue("tasks.default.dead-letter")

    for seconds in (0, 2 * 86_400):
        await test.advance(seconds)
        for queue in tasks.queues:
            await Upkeep(await client.control(client.queue(tasks, queue), tasks), 0).do_round()


@asynccontextmanager
async def running(app):
    broken, alarms = {0}, []

    @app.task
    async def double(n):
        if n in broken:
            raise ValueError(n)
        return 2 * n

    @app.task(queue="sums")
    async def total(numbers, start=0):
        return sum(numbers, start)

    @app.task
    async def alarm(job_id, error, what):
        alarms.append((error, what))

    @app.task
    async def text(size):
        return "x" * size

    async with TestApp(app) as test:
        yield SimpleNamespace(**locals())
        await test.settle()
        await forget_failures(app, test)
        for queue in ("tasks", "sums"):  # however they have ended, steps leave nothing behind
            for table in ("notes", "cancellations"):
                assert [row.key async for row in app.access_point.table(f"{queue}.default.job-{table}")] == []


async def test_results_are_passed_through_chains_and_groups_in_order(app):
    async with running(app) as shop:
        double, total = shop.double, shop.total
        inner = group([double.using(delay=5).step(1), double.step(2).then(double)])
        listed = await group([inner, double.step(Decimal("1.10")), group([])]).aenqueue()
        summed = await double.step(9).then(inner).then(total, start=100).then(double).aenqueue()
        await shop.test.settle()
        assert [(await each.ajob()).state for each in (listed, summed)] == ["waiting", "waiting"]
        await shop.test.advance(6)
        assert await listed.aresult(0) == [[2, 8], Decimal("2.20"), []]
        assert await summed.aresult(0) == 220
        assert len(shop.test.calls(total)) == 1


@pytest.mark.parametrize("count", [0, 1, 300])
async def test_a_group_of_any_size_is_joined_once(app, count):
    async with running(app) as shop:
        steps = group(shop.double.step(1) for _ in range(count)).then(shop.total).on_failure(shop.alarm, "sum")
        assert await (await steps.aenqueue()).aresult() == 2 * count
        await shop.test.settle()
        assert (len(shop.test.calls(shop.total)), shop.alarms) == (1, [])


async def test_failed_members_fail_what_follows_and_call_the_handler_once(app):
    async with running(app) as shop:
        steps = group(map(shop.double.step, [0, 1, 0])).then(shop.total).then(group([shop.double.step(1)]))
        handle = await steps.on_failure(shop.alarm, "sum").aenqueue()
        await shop.test.advance(11)
        with pytest.raises(oms.OMSRemoteException, match=r"the step \w+ has failed: ValueError: 0"):
            await handle.aresult(0)
        assert (shop.alarms, shop.test.calls(shop.total)) == ([("ValueError: 0", "sum")], [])
        shop.broken.clear()
        await app.access_point.resource_manager().redrive("tasks", "default")
        await shop.test.settle()
        assert await handle.aresult(0) == [2]
        assert (len(shop.test.calls(shop.total)), len(shop.alarms)) == (1, 1)


async def test_a_redrive_goes_on_with_a_chain_and_with_an_open_group(app):
    async with running(app) as shop:
        chain = await shop.double.step(0).then(shop.double.step(4)).aenqueue()
        joined = await group([shop.double.step(0), shop.double.using(delay=60).step(1)]).aenqueue()
        await shop.test.advance(11)
        assert (await chain.ajob()).state == "failed"
        shop.broken.clear()
        await app.access_point.resource_manager().redrive("tasks", "default")
        await shop.test.advance(60)
        assert (await chain.aresult(0), await joined.aresult(0)) == (8, [0, 2])


async def test_cancelling_stops_all_steps(app):
    async with running(app) as shop:
        steps = group([shop.double.using(delay=5).step(1)] * 2).then(shop.total).on_failure(shop.alarm, "sum")
        handle = await steps.aenqueue()
        assert await handle.acancel()
        await shop.test.advance(6)
        assert (await handle.ajob()).state == "cancelled"
        assert shop.test.calls(shop.double) == shop.test.calls(shop.total) == shop.alarms == []


async def test_results_that_fit_no_message_fail_the_group(app):
    async with running(app) as shop:
        half = shop.text.step(app.access_point.max_body_bytes // 2)
        handle = await group([half, half]).then(shop.total).aenqueue()
        with pytest.raises(oms.OMSRemoteException, match="Store them elsewhere"):
            await handle.aresult()


async def test_the_steps_after_a_redriven_one_wait_again_and_can_be_cancelled(app):
    async with running(app) as shop:
        chain = await shop.double.step(0).then(shop.double.using(delay=60).step(4)).then(shop.double).aenqueue()
        await shop.test.advance(11)
        shop.broken.clear()
        await app.access_point.resource_manager().redrive("tasks", "default")
        await shop.test.settle()
        assert (await chain.ajob()).state == "waiting"
        assert await chain.acancel()
        await shop.test.advance(60)
        assert {args for args, _ in shop.test.received(shop.double)} == {(0,)}


async def test_a_step_that_is_refused_ends_the_steps(app):
    app.queue("sums", compact=True)  # which takes no message without a key
    async with running(app) as shop:
        one, total = shop.double.step(1), shop.total.step([])
        each_way = one.then(total), group([one]).then(total), shop.double.step(0).then(one).on_failure(total)
        handles = [await each.aenqueue() for each in each_way]
        await shop.test.advance(100)
        assert [(await each.ajob()).state for each in handles] == ["failed"] * 3
        assert len(shop.test.calls(shop.double)) == 4


async def test_a_group_is_joined_with_the_priority_of_its_members(app):
    async with running(app) as shop:
        await (await group([shop.double.using(priority=9).step(1)]).aenqueue()).aresult()
        assert [each.get_header("priority") for each in shop.test.messages("tasks")] == [9, 9]


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda task: group([task]), r"task\.step"),
        (lambda task: group([]).enqueue(), "empty group"),
        (lambda task: task.step(1).then(task, 2), "too many"),
        (lambda task: task.step(1).then(print), "cannot be the next step"),
        (lambda task: task.step(1).on_failure(group([])), "single task"),
        (lambda task: task.step(1).then(task.using(unique=True)).enqueue(), "unique=False"),
        (lambda task: group([task.using(job_id="a").step(1)] * 2).enqueue(), "same job_id"),
    ],
)
def test_a_mistake_is_refused_before_anything_is_sent(app, mistake, advice):
    with pytest.raises((TypeError, oms.OMSRuntimeException), match=advice):
        mistake(app.task(name="one")(lambda n: n))


def test_a_long_chain_is_built_without_copying_its_steps(app):
    count = app.task(lambda number: number + 1, name="count")
    chain = count.step(0)
    for _ in range(5_000):
        chain = count.step(0).then(chain).then(count)

    assert len(chain._pieces) == 2
    assert len(chain._parts) == 10_001


def test_groups_that_are_nested_too_deeply_are_refused(app):
    steps = app.task(lambda: None, name="idle").step()
    for _ in range(2_000):
        steps = group([steps])

    with pytest.raises(oms.OMSRuntimeException, match="nested too deeply"):
        steps.enqueue()
