"""Sharing a database with Celery, whose empty queues have no key of their own."""

import pytest
import redis

import openmessaging as oms
from openmessaging.model.driver.checking import Use
from openmessaging.testing.servers.plugin import serve
from tests.drivers.redis.test_driver import driver_of
from tests.drivers.redis.test_plain import ALL_FEATURES, account, problems
from tests.waiting import PATIENCE


@pytest.fixture
def celery(server):
    with redis.Redis("127.0.0.1", server.port) as client:
        yield client
        client.flushdb()


@pytest.fixture
def cluster(request):
    yield from serve(request, "valkey-cluster")


def bind(celery, queue, exchange=None, separator="\x06\x16", prefix=""):
    """Store what kombu 5.7 does when a worker or a sender declares a queue."""
    exchange = exchange or queue
    celery.sadd(f"{prefix}_kombu.binding.{exchange}", separator.join([exchange, "", queue]))


def refused():
    return pytest.raises(oms.OMSRuntimeException, match=r"Celery uses the key.*another database")


async def conflicts(mq, queue):
    """Whether each problem with Celery that a check finds is fatal."""
    found = await problems(mq, Use(f"default://{queue}", group="g"))
    return [fatal for fatal, reason in found if "Celery" in reason]


async def assert_left_to_celery(mq, queue):
    assert await conflicts(mq, queue) == [True]
    with refused():
        await mq.send(queue, b"")
    with refused():
        await mq.resource_manager().create_queue(queue)
    with refused():
        async with mq.create_pull_consumer(queue, "g"):
            pass


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ({}, "mails"),
        ({}, "unacked"),
        ({"exchange": "shop"}, "mails"),
        ({"separator": ":"}, "mails"),
        ({"prefix": "shop."}, "shop.mails"),
    ],
    ids=str,
)
async def test_no_stream_takes_a_key_of_celery(server, celery, settings, key):
    bind(celery, "mails", **settings)
    async with oms.connect(server.url) as mq:
        await assert_left_to_celery(mq, key)

    assert not celery.exists(key)


@pytest.mark.parametrize("rights", [f"~mails* {ALL_FEATURES}", "~* +@stream", "~mails* +@stream +scan"])
async def test_an_account_that_cannot_read_bindings_goes_by_their_names(server, celery, queue, rights):
    bind(celery, "mails")
    async with await account(server, queue, rights) as mq:
        await assert_left_to_celery(mq, "mails")
        await mq.send("mails-2", b"")


async def test_bindings_are_found_among_many_keys(server, celery):
    celery.mset({f"celery-task-meta-{number}": "" for number in range(20_000)})
    bind(celery, "mails", "shop")
    async with oms.connect(server.url) as mq:
        await assert_left_to_celery(mq, "mails")
        bind(celery, "reports")
        await assert_left_to_celery(mq, "reports")


@pytest.mark.soak
@pytest.mark.system("redis")
async def test_bindings_are_found_on_every_master_of_a_cluster(cluster):
    async with oms.connect(cluster.url, cluster.attributes) as mq:
        connection = (await driver_of(mq)).connection
        for number in range(6):
            await connection.write(("SADD", f"_kombu.binding.shop-{number}", f"key\x06\x16\x06\x16mails-{number}"))
            await assert_left_to_celery(mq, f"mails-{number}")

        await mq.send("orders", b"")
        await connection.write(("DEL", "orders"))
        await mq.send("orders", b"")  # its script asks for a binding in another slot


async def test_names_that_do_not_collide_stay_usable(server, celery):
    bind(celery, "mails", exchange="shop")
    bind(celery, "reports", prefix="celery:")
    async with oms.connect(server.url) as mq:
        await mq.resource_manager().create_queue("mails", 2)
        for name in ("mails", "shop", "reports"):
            assert await conflicts(mq, name) == []
            await mq.send(name, b"")

    assert not celery.exists("mails")


async def test_a_dead_letter_queue_takes_no_key_of_celery(server, celery):
    bind(celery, "mails.g.dead-letter")
    async with oms.connect(server.url) as mq, mq.create_pull_consumer("mails", "g") as consumer:
        assert await conflicts(mq, "mails") == [True]
        await mq.send("mails", b"")
        await (await consumer.receive(PATIENCE)).reject()
        with refused():
            await consumer.flush()


async def test_a_queue_from_before_celery_works_with_a_warning(server, celery):
    async with oms.connect(server.url) as mq:
        await mq.send("mails", "kept")
    bind(celery, "mails")

    async with oms.connect(server.url) as mq, mq.create_pull_consumer("mails", "g") as consumer:
        assert await conflicts(mq, "mails") == [False]
        assert (await consumer.receive(PATIENCE)).text == "kept"


async def test_a_stream_that_was_deleted_for_celery_does_not_come_back(server, celery):
    async with oms.connect(server.url) as running, oms.connect(server.url) as restarted:
        await running.send("mails", b"")
        bind(celery, "mails")
        celery.delete("mails")

        with refused():
            await running.send("mails", b"")
        await assert_left_to_celery(restarted, "mails")

    assert not celery.exists("mails")


async def test_the_documented_rights_show_all_bindings(server, celery, queue):
    bind(celery, "mails", exchange="shop")
    async with await account(server, queue, "~mails* +@stream %R~*_kombu.binding.* +smembers +scan") as mq:
        await assert_left_to_celery(mq, "mails")
