"""The manual's table of the features of tasks, and what `oms check` says of them, on real servers."""

from pathlib import Path

import openmessaging as oms
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.queues import create_queues
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url
from tests.waiting import PATIENCE

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "systems.md"
WITH_TABLES = [("postgresql", {}), ("redis", {})]
OPTIONS = {
    "Results, progress, cancelling": {"keep_results": 600},
    "Delays": {"delay": 1},
    "Priorities": {"priority": 9},
    "Rate limit": {"rate_limit": 10},
    "Cron": {},
}


def documented(system):
    """Return the cells of a system's row by their headings."""
    head, *rows = PAGE.read_text().partition("reference.py: tasks -->\n")[2].splitlines()
    row = next(row for row in rows if f"/{system}.md" in row)
    return {title.strip(): cell.strip(" `") for title, cell in zip(head.split("|"), row.split("|"), strict=True)}


async def is_refused(url, queue, feature):
    app = shop_on(url, queue, **{"keep_results": None, **OPTIONS[feature]}).app
    if feature == "Cron":
        app.cron("0 0 * * *")(nightly)
    return any(problem.fatal for problem in await app.check())


def nightly(): ...


@on([*WITH_TABLES, ("nats", {}), ("kafka", {}), ("pulsar", {}), ("rabbitmq", {})])
async def test_the_table_says_what_the_check_says(url, queue):
    async with oms.connect(url) as mq:
        cells = documented(mq.system)
        assert (cells["Lookups by index"] == "yes") == ((await mq.get_driver()).job_table is not None)

    separator = "&" if "?" in url else "?"
    for feature in OPTIONS:
        cell = cells[feature]
        assert await is_refused(url, queue, feature) == (cell != "yes"), feature
        if cell == "no":
            assert await is_refused(f"{url}{separator}emulate=all", queue, feature), feature
        elif cell != "yes":
            assert not await is_refused(f"{url}{separator}{cell}", queue, feature), feature


@on(WITH_TABLES)
async def test_a_job_table_needs_no_emulation(url, queue):
    app = oms.App(url, tasks={"queue": queue, "delay": 1, "priority": 9})

    @app.task
    async def again():
        await again.using(delay=5, priority=1).aenqueue()

    assert not [problem for problem in await app.check() if problem.fatal or "emulate" in problem.next_step]


@on(WITH_TABLES)
async def test_the_check_names_the_queues_of_an_earlier_release_once_they_are_imported(url, queue):
    shop = shop_on(url, queue)

    async def leftovers():
        return [problem for problem in await shop.app.check() if "0.4.0" in problem.reason]

    async with oms.connect(url) as mq:
        await create_queues(mq, await mq.get_driver(), JobQueue(mq.full(queue), queue, 600), update=False)
        assert not await leftovers()

        async with shop.app:
            job = await shop.double.aenqueue(1)
            await job.aresult(PATIENCE)
            [problem] = await leftovers()
            assert not problem.fatal

            for name in problem.next_step.rpartition(": ")[2].split(", "):
                await mq.resource_manager().delete_queue(name)
            assert not await leftovers()
            assert await job.aresult(PATIENCE) == 2
            assert await (await shop.double.aenqueue(2)).aresult(PATIENCE) == 4
