"""A release's workers report no capacity, and its dashboard is not confused by today's, which do."""

import asyncio

import pytest

from openmessaging.tasks.admin.capacity import capacity_by_queue
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.presence import list_workers
from tests.released import FIFTH
from tests.releases.upgrading import on
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", [pytest.param(FIFTH, id="0.5.0")], indirect=True)]


@on("server", "redis", "postgresql")
async def test_each_release_lists_the_workers_of_the_other(release, shop):
    async def worker(shop):
        async with shop.app:
            print("ready")
            await asyncio.Event().wait()

    async def names(shop):
        import httpx

        from openmessaging.server.standalone import dashboard

        async with (
            shop.app.sending(),
            dashboard(shop.app.access_point, "127.0.0.1", 0) as http,
            httpx.AsyncClient(trust_env=False) as client,
        ):
            return [each["name"] for each in (await client.get(f"{http}/v1/job-workers")).json()["workers"]]

    async def listed():
        return await list_workers(Catalog(shop.app._jobs.client()))

    with release.killed_afterwards(worker):
        async with shop.app:
            workers = await until_async(listed, lambda found: len(found) == 2)
            assert sorted(each.slots is None for each in workers) == [False, True]
            assert await asyncio.to_thread(release.run, names) == [each.name for each in workers]

            [capacity, *_] = await capacity_by_queue(Catalog(shop.app._jobs.client()), workers)
            assert (capacity.workers, capacity.slots) == (2, None)
