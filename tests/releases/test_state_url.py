"""Processes of 0.5.0, which know no index by key, work at a state URL beside today's."""

import asyncio

import pytest

from openmessaging.jobs import group
from openmessaging.testing.servers import SqsMoto
from tests.released import FIFTH, released, server
from tests.releases.shop import Shop
from tests.releases.upgrading import Release, on

pytestmark = [pytest.mark.slow, pytest.mark.system("sqs-moto")]


@pytest.fixture
def broker():
    with SqsMoto() as moto:
        yield moto.url


async def work(shop):
    async with shop.app:
        print("ready")
        await asyncio.Event().wait()


async def send(shop):
    async with shop.app.sending():
        await shop.echo.using(job_id="cancelled").aenqueue("cancelled")
        await shop.app.cancel_job("cancelled")
        await shop.echo.using(job_id="old", unique=True).aenqueue("old")
        return (await shop.echo.using(unique=True).aenqueue("new")).id


async def describe(shop, job_id):
    async with shop.app.sending():
        return await shop.describe(job_id)


@on("directory", "redis", "postgresql")
async def test_each_release_sees_what_the_other_writes_meanwhile(broker, url):
    release = Release(released(FIFTH), broker, state_url=url)
    shop = Shop(broker, upgraded=True, state_url=url)

    async with shop.app.sending():
        new = await shop.echo.using(unique=True).aenqueue("new")
        assert await asyncio.to_thread(release.run, send) == new.id
        assert (await shop.echo.using(unique=True).aenqueue("old")).id == "old"
        assert (await shop.app.job("cancelled")).state == "cancelled"

        with release.killed_afterwards(work):
            members = [shop.echo.step(number) for number in range(20)]
            joined = await group(members).then(shop.echo).aenqueue()
            assert await shop.result(joined.id) == list(range(20))
            assert [await shop.result(job_id) for job_id in ("old", new.id)] == ["old", "new"]

    async with shop.app:
        again = await shop.echo.using(unique=True).aenqueue("old")
        assert again.id != "old"
        assert await shop.result(again.id) == "old"
        assert await asyncio.to_thread(release.run, describe, again.id) == await shop.describe(again.id)
    assert "cancelled" not in shop.calls


async def test_a_server_of_that_release_is_read_without_an_index(broker, tmp_path):
    with server(released(FIFTH), tmp_path) as older:
        shop = Shop(broker, upgraded=True, state_url=older.url)
        async with shop.app.sending():
            first, second = [await shop.echo.using(unique=True).aenqueue("a") for _ in range(2)]
            assert first.id == second.id

        async with shop.app:
            joined = await group([shop.echo.step("b"), shop.echo.step("c")]).then(shop.echo).aenqueue()
            assert [await shop.result(first.id), await shop.result(joined.id)] == ["a", ["b", "c"]]
