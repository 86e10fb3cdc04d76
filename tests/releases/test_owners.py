"""During an upgrade, today's workers leave a job to a worker of 0.5.0 for as long as that one runs it."""

import asyncio
import logging
from contextlib import ExitStack

import pytest

from openmessaging.chaos.proxy import Proxy
from openmessaging.testing.servers import OmsServer, Rabbitmq
from tests.released import FIFTH, released
from tests.releases.shop import Shop
from tests.releases.upgrading import Release
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.system("rabbitmq"), pytest.mark.timeout(240)]


async def start_a_job(shop):
    async with shop.app:
        await shop.hangs_until_upgrade.using(job_id="long").aenqueue("tea")
        await shop.wait_for("long", "running", {"page": 3})
        print("ready")
        await asyncio.Event().wait()


async def test_a_job_moves_only_when_the_releases_worker_has_died(tmp_path, caplog):
    caplog.set_level(logging.INFO, "openmessaging.app")

    with Rabbitmq() as rabbitmq, OmsServer(tmp_path) as state, ExitStack() as old_worker:
        async with await Proxy.start("127.0.0.1", rabbitmq.port) as proxy:
            release = Release(released(FIFTH), f"rabbitmq://127.0.0.1:{proxy.port}", state_url=state.url)
            await asyncio.to_thread(old_worker.enter_context, release.killed_afterwards(start_a_job))

        # The release has lost the broker for good, but its heartbeats go on.
        shop = Shop(f"rabbitmq://127.0.0.1:{rabbitmq.port}", upgraded=True, state_url=state.url)
        async with shop.app:
            await until_async(lambda: "waits for its earlier run" in caplog.text)
            assert await shop.result((await shop.echo.aenqueue("other")).id) == "other"
            assert shop.calls == ["other"]

            old_worker.close()
            assert await shop.result("long") == "tea"
            assert (await shop.app.job("long")).attempt == 2
