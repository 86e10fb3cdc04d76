"""A worker's declaration on servers, and beside 0.4.0."""

from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.jobs.types import TaskLimit
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.tasks.store.broker import open_store
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.testing.servers import LocalCluster, OmsServer
from tests import released
from tests.broker.jobs.client import GROUP, QUEUE
from tests.broker.jobs.test_remote import connected
from tests.broker.stores import killed
from tests.servers import memory, serving
from tests.waiting import until

ONE = {"add": TaskLimit(concurrency=1)}


@asynccontextmanager
async def worker(url):
    async with oms.connect(url) as access_point:
        store = open_store(access_point, await access_point.get_driver(), access_point.create_producer())
        spec = SubscriptionSpec(QUEUE, GROUP, GroupConfig("earliest", "none"))
        subscription = await store.subscribe(JobQueue(QUEUE, GROUP), spec)
        try:
            assert await store.limit_usage(JobQueue(QUEUE, GROUP), "other", "") is None
            yield subscription
        finally:
            await subscription.close()


async def claim(subscription):
    while not (claimed := await subscription.claim(3)):
        pass
    return claimed


async def assert_refuses(url, reason):
    async with worker(url) as subscription:
        await subscription.declare_limits({"add": None})
        with pytest.raises(oms.OMSUnsupportException, match=f"the limit of add .*{reason}"):
            await subscription.declare_limits(ONE)


@pytest.mark.parametrize(("is_deleted", "concurrency"), [(True, 1), (False, 2)])
async def test_a_reconnect_declares_again_only_in_a_new_group(is_deleted, concurrency):
    with serving(memory()) as server, Proxy("127.0.0.1", server.port) as proxy:
        async with connected(server.url) as jobs, worker(f"oms:oms://127.0.0.1:{proxy.port}/test") as subscription:
            await subscription.declare_limits(ONE)
            await jobs.limit(by_key=False, concurrency=2)
            if is_deleted:
                await jobs.driver.delete_group(QUEUE, GROUP)
            await jobs.send("a", "b", "c")

            proxy.cut()
            assert len(await claim(subscription)) == concurrency


@pytest.mark.slow
async def test_limits_hold_over_http(tmp_path):
    with OmsServer(tmp_path, http=True) as server:
        url = f"oms:http://127.0.0.1:{server.http_port}/test"
        async with connected(url) as jobs, worker(url) as subscription:
            await subscription.declare_limits(ONE)
            await jobs.send("a", "b")
            assert len(await claim(subscription)) == 1


async def test_a_driver_without_the_operations_refuses_only_real_limits(monkeypatch):
    for module in ("broker", "subscription"):
        monkeypatch.setattr(f"openmessaging.tasks.store.{module}.has_job_store", lambda *_: False)
    await assert_refuses(memory(), "job store")


@pytest.mark.slow
async def test_a_released_server_refuses_only_real_limits(tmp_path):
    with released.server(released.released(released.FOURTH), tmp_path) as server:
        await assert_refuses(server.url, "before 0.5.0")


@pytest.mark.slow
async def test_a_cluster_takes_limits_once_its_last_node_is_upgraded(tmp_path):
    cluster = LocalCluster(3, tmp_path, http=True, settings={"election_timeout": 2.0})
    old = cluster.nodes["c"]
    old.environment = {"PYTHONPATH": str(released.released(released.FOURTH)), "PYTHONSAFEPATH": "1"}

    def restart_old_node():
        old.stop()
        old.start()
        cluster.wait_until_whole()

    def lag_of_old_node():
        return next(member.lag for member in cluster.leader().status().members if member.node == old.id)

    with cluster:
        cluster.wait_until_whole()
        while cluster.leader() is old:
            restart_old_node()
        await assert_refuses(cluster.url, "earlier release: c")

        old.environment = {}
        restart_old_node()

        # The leader learns of the upgrade from the node's first answer, which may come after the node has caught up.
        cluster.create_queue("after-the-upgrade")
        until(lag_of_old_node, lambda lag: lag == 0)

        async with worker(cluster.url) as subscription:
            await subscription.declare_limits(ONE)


OPEN = """
import sys
import openmessaging.blocking as oms
try:
    with oms.connect(sys.argv[1]) as mq:
        mq.send("q", "x")
except oms.errors.OMSRuntimeException as failure:
    print(failure)
"""


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_release_refuses_a_store_with_limits(jobs, tmp_path, has_snapshot):
    await jobs.limit(concurrency=1)
    if has_snapshot:
        jobs.store.maintenance.snapshot()

    copy = killed(jobs, jobs.directory, tmp_path / "copy")
    assert "Upgrade openmessaging" in released.run(released.released(released.FOURTH), "-c", OPEN, str(copy))


@pytest.mark.slow
async def test_a_backup_has_the_limits_and_the_starts(tmp_path):
    store, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    async with connected(store) as jobs:
        await jobs.limit(starts=1, period_ms=86_400_000)
        await jobs.send("a", "b", key="k")
        await jobs.work_off(2)
        usage = await jobs.usage("k")

    released.oms(released.ROOT, "backup", backup, "--url", store)
    released.oms(released.ROOT, "restore", backup, "--store", restored)
    released.oms(released.ROOT, "store", "verify", restored)
    async with connected(restored) as jobs:
        assert await jobs.usage("k") == usage
        assert not await jobs.claim()
