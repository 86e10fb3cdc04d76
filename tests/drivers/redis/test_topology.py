"""Failovers by hand and by Sentinels, and a cluster whose slots move."""

import asyncio
from collections.abc import Iterator

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.drivers.redis.node import CONNECT_TIMEOUT, REPLY_TIMEOUT, ConnectionLost
from openmessaging.drivers.redis.slots import slot_of
from openmessaging.model.access_point import resolve
from openmessaging.model.driver.checking import Use
from openmessaging.testing.servers import Server
from openmessaging.testing.servers.plugin import serve
from openmessaging.testing.servers.redis import MASTER_NAME, Redis
from tests.drivers.redis.test_driver import batch, driver_of
from tests.drivers.redis.test_plain import ALL_FEATURES
from tests.drivers.workload import PATIENT, Workload
from tests.waiting import PATIENCE, until, until_async

COUNT = 1_000


@pytest.fixture
def pair() -> Iterator[tuple[Server, Server]]:
    with Redis() as one, Redis() as two:
        yield one, two


async def follow(replica, master):
    async with redis.Redis(port=master.port) as leading, redis.Redis(port=replica.port) as following:
        await leading.config_set("repl-diskless-sync-delay", 0)
        await following.replicaof("127.0.0.1", master.port)
        await until_async(lambda: leading.wait(1, 100))


def url_of(*servers):
    return "redis://" + ",".join(f"127.0.0.1:{each.port}" for each in servers)


@pytest.mark.system("redis")
async def test_two_masters_are_refused_and_a_swap_of_roles_is_followed(pair, queue):
    old, new = pair
    with pytest.raises(oms.OMSRuntimeException, match=r"10000.*both masters.*Sentinels"):
        await oms.connect(url_of(old, new)).startup()
    await follow(new, old)
    async with (
        oms.connect(url_of(new, old), PATIENT) as mq,
        mq.create_pull_consumer(queue, group="g") as consumer,
        redis.Redis(port=new.port) as client,
    ):
        receiving = asyncio.ensure_future(consumer.receive(PATIENCE))
        await until_async(lambda: client.exists(queue))
        await client.replicaof("NO", "ONE")
        sending = asyncio.ensure_future(mq.send(queue, b"between"))  # the old master takes it, and nobody confirms it
        await follow(old, new)
        await sending
        assert (await receiving).data == b"between"
        assert await client.xlen(queue) == 1


@pytest.mark.system("redis")
async def test_a_send_that_a_replica_lacks_says_so(pair, queue):
    master, replica = pair
    await follow(replica, master)
    async with (
        oms.connect(master.url, PATIENT) as mq,
        oms.connect(master.url, PATIENT | {"wait_replicas": 1}) as strict,
    ):

        async def durability():
            return (await mq.send(queue, b"x")).durability

        await until_async(durability, lambda found: found == "fsync")
        await strict.send(queue, b"x")
        replica.pause()
        assert await durability() == "memory"
        (await strict.get_driver()).connection.topology.retries.timeout = 1.0
        with pytest.raises(oms.OMSRuntimeException, match=r"1410.*0 of 1 replicas"):
            await strict.send(queue, b"x")
        replica.resume()
        await until_async(durability, lambda found: found == "fsync")


async def through(url, attributes, queue, fault):
    """Send and receive through a fault: nothing is lost, and nothing stored twice."""
    workload = Workload(queue, COUNT, 20, refusal=1418)

    async def faults():
        await workload.until_sent(COUNT // 5)
        await fault()

    async with (
        oms.connect(url, attributes | PATIENT) as mq,
        mq.create_producer() as producer,
        oms.connect(url, attributes | PATIENT) as other,
        other.create_pull_consumer(queue, group="g", invisible_time=5) as consumer,
    ):
        await mq.resource_manager().update_queue(queue, retention="keep")
        faulting = asyncio.ensure_future(faults())
        send = workload.send

        async def paced(producer, message):
            if len(workload.results) >= COUNT // 5:  # spread the rest over the fault
                await asyncio.wait([faulting], timeout=0.1)
            return await send(producer, message)

        workload.send = paced
        await workload.run(producer, [consumer])
        await faulting
        workload.check()
        assert (await mq.resource_manager().describe_queue(queue)).messages == COUNT


@pytest.fixture(scope="module")
def sentinel(request) -> Iterator[Server]:
    yield from serve(request, "redis-sentinel")


@pytest.mark.system("redis")
async def test_the_master_is_found_by_its_name_with_either_login(sentinel, queue):
    guest = sentinel.guest(queue)
    async with oms.connect(f"{guest.url}?master_name={MASTER_NAME}&database=2", guest.attributes) as mq:
        assert (await mq.send(queue, b"x")).durability == "memory"
    with pytest.raises(oms.OMSRuntimeException, match=r"10000.*no master 'other'"):
        await oms.connect(f"{sentinel.url}?master_name=other", sentinel.attributes).startup()
    with pytest.raises(oms.OMSRuntimeException, match="1401"):
        await oms.connect(sentinel.url, {"ACCOUNT_KEY": "wrong"}).startup()
    for each in sentinel.sentinels:
        sentinel.ask(each, "ACL", "SETUSER", "finder", "on", ">theirs", "+sentinel|get-master-addr-by-name")
    login = {"sentinel_account": "finder", "SENTINEL_PASSWORD": "theirs", "master_name": MASTER_NAME}
    async with oms.connect(sentinel.url, sentinel.attributes | login) as mq:
        await mq.send(queue, b"x")
    del login["master_name"]
    with pytest.raises(oms.OMSRuntimeException, match=r"may not list.*sentinel\|masters"):
        await oms.connect(sentinel.url, sentinel.attributes | login).startup()


@pytest.mark.system("redis")
async def test_a_frozen_sentinel_is_not_waited_for(sentinel, queue):
    frozen, master = sentinel.sentinels[0], sentinel.leader_of(queue)
    frozen.pause()
    try:
        assert sentinel.leader_of(queue) is master
        # The login at the frozen one would time out only after this.
        limit = {"OPERATION_TIMEOUT": (CONNECT_TIMEOUT + REPLY_TIMEOUT - 1) * 1000}
        async with oms.connect(sentinel.url, sentinel.attributes | limit) as mq:
            await mq.send(queue, b"x")
            assert ("127.0.0.1", frozen.port) in (await driver_of(mq)).connection.topology._sentinels.silent
    finally:
        frozen.resume()


@pytest.mark.system("redis")
async def test_an_account_that_a_replica_lacks_is_reported(sentinel, queue):
    guest = sentinel.guest(queue)
    (replica,) = [each for each in sentinel.data_nodes if each is not sentinel.leader_of(queue)]
    async with oms.connect(guest.url, guest.attributes) as mq:

        async def refusals():
            found = await (await mq.get_driver()).check_uses([Use(f"default://{queue}", group="g")])
            return [each for each in found if "login is refused" in each.reason]

        assert await refusals() == []
        sentinel.ask(replica, "ACL", "DELUSER", resolve(guest.url).account_id)
        (problem,) = await until_async(refusals)
        assert (f":{replica.port}," in problem.reason, problem.fatal) == (True, False)


@pytest.mark.system("redis")
async def test_missing_replicas_are_named_before_the_call_times_out(server, queue):
    async with oms.connect(server.url, PATIENT | {"wait_replicas": 1}) as mq:
        topology = (await driver_of(mq)).connection.topology
        assert topology.retries.timeout == PATIENT["OPERATION_TIMEOUT"] / 1000
        topology.retries.timeout = 1.0
        with pytest.raises(oms.OMSRuntimeException, match=r"1410.*0 of 1 replicas"):
            await mq.send(queue, b"x")


@pytest.mark.soak
@pytest.mark.system("redis")
async def test_clients_go_on_when_all_sentinels_have_returned(sentinel, queue):
    async with oms.connect(sentinel.url, sentinel.attributes | PATIENT) as mq:
        for each in sentinel.sentinels:
            each.kill()
        with pytest.raises(ConnectionLost, match="no Sentinel answers"):
            await (await driver_of(mq)).connection.topology.is_master(("127.0.0.1", 0))
        await asyncio.to_thread(sentinel.start)
        await mq.send(queue, b"x")


@pytest.mark.soak
@pytest.mark.system("redis")
@pytest.mark.parametrize("planned", [True, False])
async def test_a_failover_by_sentinels_loses_nothing(sentinel, queue, planned):
    old = sentinel.leader_of(queue)

    def fail_over():
        if planned:
            sentinel.ask(sentinel.sentinels[-1], "SENTINEL", "FAILOVER", MASTER_NAME)
        else:
            old.kill()
        until(lambda: sentinel.leader_of(queue) is not old)

    await through(sentinel.url, sentinel.attributes, queue, lambda: asyncio.to_thread(fail_over))
    await asyncio.to_thread(sentinel.start)


@pytest.fixture(scope="module")
def cluster(request) -> Iterator[Server]:
    yield from serve(request, "valkey-cluster")


def move_slot(cluster, queue, halfway=lambda: None):
    """Move a queue's slot to another master key by key, as redis-cli does."""
    slot, source = slot_of(queue), cluster.leader_of(queue)
    masters = [node for node in cluster.data_nodes if cluster.ask(node, "ROLE")[0] == b"master"]
    target = next(node for node in masters if node is not source)
    ids = {node: cluster.ask(node, "CLUSTER", "MYID") for node in masters}
    cluster.ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", ids[source])
    cluster.ask(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", ids[target])
    login = ("AUTH", cluster.attributes["ACCOUNT_KEY"])
    while keys := cluster.ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 1):
        cluster.ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 30_000, *login, "KEYS", *keys)
    halfway()
    for node in (target, source):
        cluster.ask(node, "CLUSTER", "SETSLOT", slot, "NODE", ids[target])


@pytest.mark.soak
@pytest.mark.system("redis")
class TestCluster:
    @pytest.mark.parametrize("name", ["%s", "{shop}:%s", "a{}%s", "a}%s"])
    async def test_queues_of_any_name(self, cluster, queue, name):
        name, guest = name % queue, cluster.guest(f"*{queue}", ALL_FEATURES.split())
        async with oms.connect(guest.url, guest.attributes) as mq, mq.create_producer(name=queue) as producer:
            manager = mq.resource_manager()
            await manager.create_queue(name, 3, deduplication_window=60)
            for key in "abcabc":
                await producer.send_once(producer.create_message(name, key.encode(), message_key=key), key=key)
            async with mq.create_pull_consumer(name, group="{g}", prefetch=0) as consumer:
                messages = [await consumer.receive(PATIENCE) for _ in range(3)]
                await messages[0].nack(60)
                await messages[1].reject("no")
            assert (await manager.describe_group(name, "{g}")).lag == 2
            listed = {each for each in await manager.list_queues() if queue in each}
            assert listed == {f"default://{name}", f"default://{name}.{{g}}.dead-letter"}
            for each in listed:
                await manager.delete_queue(each)
            assert not [each for each in await manager.list_queues() if queue in each]

    async def test_one_script_commits_within_a_slot_only(self, cluster, queue):
        async with oms.connect(cluster.url, cluster.attributes) as mq:
            assert not {"transactions", "atomic-batch"} & mq.capabilities
            driver = await driver_of(mq)
            assert len(await driver.commit([batch(f"{{{queue}}}:{at}", b"x") for at in "ab"], ())) == 2
            apart = [batch(f"{queue}:{at}", b"x") for at in "ab"]
            with pytest.raises(oms.OMSUnsupportException, match="hash tag"):
                await driver.commit(apart, ())
            assert len(await driver.send(apart)) == 2

    async def test_a_fenced_producer_commits_no_emulated_transaction(self, cluster, queue):
        async def commit(producer):
            async with producer.transaction() as tx:
                for at in "ab":
                    await tx.send(f"{queue}:{at}", b"x")

        async with oms.connect(cluster.url, cluster.attributes, emulate=["transactions"]) as mq:
            async with mq.create_producer(name=queue) as first:
                await commit(first)
                async with mq.create_producer(name=queue) as second:
                    with pytest.raises(oms.OMSRuntimeException, match="1409"):
                        await commit(first)
                    await commit(second)
            assert (await mq.resource_manager().describe_queue(f"{queue}:a")).messages == 2

    async def test_an_account_with_stream_commands_alone_follows_redirections(self, cluster, queue):
        guest, loop = cluster.guest(queue, ["+@stream", "+asking"]), asyncio.get_running_loop()
        async with (
            oms.connect(guest.url, guest.attributes) as mq,
            mq.create_pull_consumer(queue, group="g") as consumer,
        ):

            async def there_and_back():
                await mq.send(queue, b"x")
                await (await consumer.receive(PATIENCE)).ack()
                await consumer.flush()

            await there_and_back()
            await asyncio.to_thread(
                move_slot, cluster, queue, lambda: asyncio.run_coroutine_threadsafe(there_and_back(), loop).result()
            )
            await there_and_back()
            assert (await mq.resource_manager().describe_queue(queue)).messages == 3

    @pytest.mark.parametrize("fault", ["resharding", "kill"])
    async def test_nothing_is_lost_or_stored_twice(self, cluster, queue, fault):
        def disturb():
            if fault == "kill":
                cluster.kill_node(queue)
                cluster.start()
            else:
                move_slot(cluster, queue)

        await through(cluster.url, cluster.attributes, queue, lambda: asyncio.to_thread(disturb))
