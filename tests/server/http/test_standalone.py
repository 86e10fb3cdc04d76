"""The server of `oms dashboard`. `tests/cli/test_dashboard.py` runs it on a directory."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.server.standalone import dashboard
from tests.drivers.redis.conftest import redis_server  # noqa: F401 - a fixture
from tests.server.http.api.test_jobs import operate
from tests.server.http.clients import CLIENT
from tests.servers import memory
from tests.tasks.shop import Shop
from tests.tasks.test_listing import check_a_long_history


async def beside_an_app(url, **options):
    def use(http):
        with Shop(url, group="shop.eu", **options).working() as shop:
            operate(http, shop)
        for path in ("queues", "groups", "schedules", "queues/tasks", "queues/tasks/groups/shop.eu/dead-letters"):
            CLIENT.get(f"{http}/v1/{path}").raise_for_status()
        assert CLIENT.get(f"{http}/v1/users").status_code == 404
        return CLIENT.get(f"{http}/v1/dashboard").json()["parts"]

    async with oms.connect(url, **options) as access_point, dashboard(access_point, "127.0.0.1", 0) as http:
        return await asyncio.to_thread(use, http)


async def test_on_a_server(node):
    assert {"jobs", "messages", "delayed", "schedules"} <= set(await beside_an_app(node.url))


async def test_on_redis(redis_server):  # noqa: F811
    assert "messages" not in await beside_an_app(redis_server.url, emulate="all")
    await check_a_long_history(redis_server.url)


async def test_on_postgresql(postgresql_server):
    await beside_an_app(f"{postgresql_server.url}?schema=dashboard")
    await check_a_long_history(f"{postgresql_server.url}?schema=dashboard")


@pytest.mark.parametrize("token", [None, "s" * 16])
async def test_other_sites_and_strangers_are_refused(token):
    async with oms.connect(memory()) as access_point, dashboard(access_point, "127.0.0.1", 0, token) as http:

        async def status(key=token, **headers):
            headers |= {"authorization": f"Bearer {key}"} if key else {}
            return (
                await asyncio.to_thread(CLIENT.post, f"{http}/v1/jobs", json={"task": "t"}, headers=headers)
            ).status_code

        assert await status(origin=http) == 201
        assert await status(origin="https://other.example") == 403
        assert await status(None, host="other.example") == (401 if token else 403)
        assert await status("wrong") == (401 if token else 201)
        assert (await asyncio.to_thread(CLIENT.get, http, follow_redirects=True)).url.path == "/ui/"
        with pytest.raises(oms.OMSRuntimeException, match="cannot listen"):
            await dashboard(access_point, "127.0.0.1", int(http.rpartition(":")[2])).__aenter__()
