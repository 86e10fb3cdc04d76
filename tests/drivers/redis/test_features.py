"""What the driver finds out on connecting: the layout of keys, the version, and restricted commands and scripts."""

import hashlib

import pytest
import redis
from hiredis import ReplyError

import openmessaging as oms
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.topology import Shards
from openmessaging.model.driver.checking import Use
from tests.drivers.redis.services import Enterprise, Service
from tests.drivers.redis.test_driver import driver_of
from tests.drivers.redis.test_plain import account, problems
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import has_job_table
from tests.waiting import PATIENCE

pytestmark = pytest.mark.usefixtures("client")


async def fill(url, queue):
    async with oms.connect(url) as mq:
        await mq.resource_manager().create_queue(queue, 2)
        await mq.send(queue, "kept")


async def receive(access_point, queue):
    async with access_point as mq, mq.create_pull_consumer(queue, group="g") as consumer:
        return (await consumer.receive(PATIENCE)).text


async def test_a_database_that_has_got_shards_is_refused_until_its_queues_are_given_up(server, client, queue):
    await fill(server.url, queue)
    with Enterprise(server) as service:
        with pytest.raises(oms.OMSRuntimeException, match="has queues in the layout of a single server"):
            await fill(service.url, queue)
        assert await receive(oms.connect(server.url), queue) == "kept"

        client.delete(*names.STANDALONE_KEYS)
        await fill(service.url, queue)


class Loading(Service):
    refusals = 12

    async def answer(self, command, forward):
        if command[0] in (b"TYPE", b"EVALSHA") and self.refusals:
            self.refusals -= 1
            return ReplyError("LOADING Redis is loading the dataset in memory")
        return await forward(command)


@pytest.mark.parametrize("kind", [Service, Loading])
async def test_a_database_that_has_lost_its_shards_keeps_its_layout(server, queue, kind):
    with Enterprise(server) as sharded, kind(server) as single:
        await fill(sharded.url, queue)
        assert await receive(oms.connect(single.url), queue) == "kept"


async def test_an_account_without_scripts_finds_the_partitions_behind_one_endpoint(server, queue):
    await account(server, queue, f"~{queue}* +@stream")
    with Enterprise(server) as service:
        await fill(service.url, queue)
        assert await receive(oms.connect(f"redis://{queue}:secret@127.0.0.1:{service.port}"), queue) == "kept"


async def test_data_that_was_imported_into_a_cluster_is_reported(small_cluster):
    with redis.Redis(port=small_cluster.port) as cluster:
        cluster.hset(names.REGISTRY, "default://orders", 2)
        async with oms.connect(small_cluster.url) as mq:
            [(fatal, reason)] = await problems(mq)
        cluster.flushall()

    assert not fatal
    assert "single server" in reason


async def test_a_standalone_endpoint_that_lists_slots_is_a_cluster(small_cluster):
    with Enterprise(small_cluster) as service:
        service.unavailable = "config role"
        async with oms.connect(service.url) as mq:
            assert isinstance((await driver_of(mq)).connection.topology, Shards)


class RewritesScripts(Service):
    """Runs scripts with a stricter `redis`, which has no `acl_check_cmd`."""

    guard = ""

    def __init__(self, server):
        super().__init__(server)
        self._digests = {}

    async def answer(self, command, forward):
        if command[0] == b"EVALSHA":
            command[1] = self._digests.get(command[1], b"0" * 40)
        if command[:2] != [b"SCRIPT", b"LOAD"]:
            return await forward(command)

        prelude = f"""
            local function call(name, key, ...)
              if key == nil then return redis.call(name) end
              {self.guard}
              return redis.call(name, key, ...)
            end
            local redis = {{call = call, pcall = redis.pcall, error_reply = redis.error_reply, sha1hex = redis.sha1hex}}
        """
        digest = hashlib.sha1(command[2], usedforsecurity=False).hexdigest().encode()
        self._digests[digest] = await forward([*command[:2], command[2].replace(b"\n", prelude.encode(), 1)])
        return digest


class DeclaredKeysOnly(RewritesScripts):
    guard = """
        local is_declared = name == 'XINFO' or name == 'XGROUP'
        for _, each in ipairs(KEYS) do is_declared = is_declared or each == key end
        if not is_declared then error('script tried accessing undeclared key') end
    """


class NoFlags(Service):
    async def answer(self, command, forward):
        if command[0] == b"SCRIPT" and command[2].startswith(b"#!"):
            return ReplyError("ERR Error compiling script")
        return await forward(command)


class FewCommands(Service):
    unavailable = "client cluster config hello info psubscribe publish role select subscribe wait"


@pytest.mark.parametrize(
    ("kind", "is_native"), [(FewCommands, True), (RewritesScripts, True), (DeclaredKeysOnly, False), (NoFlags, False)]
)
async def test_tasks_run_on_a_restricted_server_and_the_check_says_how(server, queue, kind, is_native):
    with kind(server) as service:
        shop = shop_on(service.url, queue)
        is_reported = any("restricts scripts" in each.reason for each in await shop.app.check())
        async with shop.app:
            assert await (await shop.double.aenqueue(2)).aresult(PATIENCE) == 4
            assert await has_job_table(shop.app) == is_native
        assert is_reported != is_native

        async with oms.connect(service.url) as mq:
            await mq.resource_manager().delete_queue(queue)


@pytest.mark.parametrize(("suffix", "advice"), [("?wait_replicas=1", "wait_replicas=0"), ("/2", "have only 0")])
async def test_an_option_that_needs_a_missing_command_is_refused_before_any_write(server, client, suffix, advice):
    with FewCommands(server) as service, pytest.raises(oms.OMSRuntimeException, match=advice):
        await fill(service.url + suffix, "orders")
    assert not client.keys()


@pytest.mark.parametrize(("unavailable", "suffix", "fatal"), [("role", "", False), ("wait", "?wait_replicas=1", True)])
async def test_the_check_names_the_command_that_replication_lacks(server, unavailable, suffix, fatal):
    with Service(server) as service:
        service.unavailable = unavailable
        async with oms.connect(service.url + suffix) as mq:
            found = await problems(mq, Use("default://orders", sends=True))
    assert fatal in [is_fatal for is_fatal, reason in found if unavailable.upper() in reason]


class Redis6(Service):
    async def answer(self, command, forward):
        reply = await super().answer(command, forward)
        if command[0] == b"HELLO" and isinstance(reply, list):
            reply[reply.index(b"version") + 1] = b"6.0.14"
        return b"redis_version:6.0.14\r\n" if command[0] == b"INFO" else reply


@pytest.mark.parametrize("unavailable", ["", "hello"])
async def test_redis_6_is_refused_with_the_next_step(server, unavailable):
    with Redis6(server) as service:
        service.unavailable = unavailable
        with pytest.raises(oms.OMSRuntimeException, match=r"Redis 6\.0\.14.*Use Redis 7\.0 or newer"):
            await fill(service.url, "orders")
