"""Messages and tasks on a RabbitMQ with the published defaults of Amazon MQ."""

import asyncio
from types import SimpleNamespace

import pytest

import openmessaging as oms
from openmessaging.drivers.rabbitmq.amazon_mq import NO_QUORUM_QUEUES, NO_STREAMS, is_amazon_mq
from openmessaging.drivers.rabbitmq.sender import Publication
from openmessaging.drivers.rabbitmq.wire import Properties
from openmessaging.model.driver.checking import Use
from openmessaging.model.errors import Code
from tests.cli.test_check import run
from tests.drivers.rabbitmq.amazon_mq import AmazonMq
from tests.drivers.rabbitmq.test_driver import connected, send, take
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import check_results_retries_failures_unique_jobs_and_steps
from tests.waiting import PATIENCE

JOBS = """
import openmessaging as oms
app = oms.App("./unused")

@app.task(queue="{queue}")
def add(a: int, b: int) -> int:
    return a + b
"""
on_rabbitmq = pytest.mark.system("rabbitmq")


@pytest.fixture(scope="module")
def amazon(tmp_path_factory):
    with AmazonMq(tmp_path_factory.mktemp("amazon")) as server:
        yield server


async def problems_of(mq, name, **use):
    return await mq._opened().check_uses([Use(f"default://{name}", **use)])


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("b-1234.mq.eu-west-1.amazonaws.com", True),
        ("b-1234.mq.us-east-2.on.aws", True),
        ("b-1234.mq.cn-north-1.amazonaws.com.cn", True),
        ("ec2-1-2-3-4.eu-west-1.compute.amazonaws.com", False),
        ("rabbit.mq.example.org", False),
    ],
)
async def test_its_host_names_are_recognised_without_a_connection(host, expected):
    servers = SimpleNamespace(addresses=[(host, 5671)], tls=None)

    assert await is_amazon_mq(servers, management=None) is expected


@on_rabbitmq
async def test_tasks_and_cron_jobs_need_no_stream_with_a_state_url(amazon, name, tmp_path):
    streams = amazon.streams()
    worker, web = (shop_on(amazon.url, name, {"STATE_URL": tmp_path / "state"}) for _ in range(2))
    ticked = asyncio.Event()

    @worker.app.cron(every=1, name=name)
    async def tick():
        ticked.set()

    async with worker.app:
        await asyncio.wait_for(ticked.wait(), PATIENCE)
    await check_results_retries_failures_unique_jobs_and_steps(worker, web, name)

    assert amazon.streams() == streams


@on_rabbitmq
async def test_no_error_advises_streams(amazon, name, tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS.format(queue=name))
    async with connected(amazon) as mq:
        await mq.send(name, b"1")

    checked = run(tmp_path, "check", "jobs", "--url", amazon.url)

    assert checked.returncode == 1
    assert "state_url" in checked.stdout + checked.stderr
    assert "streams=true" not in checked.stdout + checked.stderr

    async with connected(amazon) as mq:
        with pytest.raises(oms.OMSUnsupportException, match="does not support streams"):
            await mq._opened().read(f"default://{name}", 0, 0, 1)


@on_rabbitmq
async def test_asking_for_a_stream_gets_a_warning(amazon, name, caplog):
    async with connected(amazon) as mq:
        assert await problems_of(mq, name, sends=True) == []
        assert await problems_of(mq, name, settings={"retention": "keep"}) == [NO_STREAMS]

    async with connected(amazon, streams=True) as mq:
        assert await problems_of(mq, name, sends=True) == [NO_STREAMS]
        await mq.send(name, b"1")

    assert NO_STREAMS.reason in caplog.text


@on_rabbitmq
def test_the_check_warns_of_the_stream_that_emulated_schedules_need(amazon, tmp_path):
    program = "import openmessaging as oms\napp = oms.App('./unused')\n@app.cron(every=60)\ndef tick(): ...\n"
    (tmp_path / "jobs.py").write_text(program)

    checked = run(tmp_path, "check", "jobs", "--url", f"{amazon.url}&emulate=schedule")

    assert NO_STREAMS.reason in checked.stdout

    advice = run(tmp_path, "check", "jobs", "--url", amazon.url).stdout
    assert "state_url=" in advice
    assert "emulate=schedule" not in advice


async def test_a_version_without_quorum_queues_gets_a_warning(rabbit, name):
    async with connected(rabbit) as mq:
        link = mq._opened()._link
        link.is_amazon_mq = True
        (await link.connection()).server_properties["version"] = "3.12.13"

        assert await problems_of(mq, name, sends=True) == [NO_QUORUM_QUEUES]


@on_rabbitmq
async def test_more_partitions_than_consumers_are_found_by_the_check(amazon, name):
    async with connected(amazon) as mq:
        connection = await mq._opened()._link.connection()

        assert await problems_of(mq, name, group="g", settings={}, partitions=10) == []
        (problem,) = await problems_of(mq, name, group="g", settings={}, partitions=11)

        assert problem.fatal
        assert "consumer_max_per_channel" in problem.next_step
        assert connection.is_opened


@on_rabbitmq
async def test_more_partitions_than_consumers_fail_the_receive(amazon, name):
    async with connected(amazon, partitions=11) as mq, mq.create_pull_consumer(name, group="g") as consumer:
        with pytest.raises(oms.OMSRuntimeException, match=r"11 partitions.*only 10 consumers"):
            await take(consumer, 1)


@on_rabbitmq
async def test_as_many_partitions_as_consumers_are_read(amazon, name):
    bodies = [b"%d" % number for number in range(300)]

    async with connected(amazon, partitions=10) as mq, mq.create_pull_consumer(name, group="g") as consumer:
        await problems_of(mq, name, group="g")  # as an app does when it starts
        connection = await mq._opened()._link.connection()
        await send(mq, name, *bodies)

        assert sorted(message.data for message in await take(consumer, 300)) == sorted(bodies)
        assert connection.is_opened


@on_rabbitmq
async def test_retries_of_a_deleted_queue_do_not_block_others_under_reject_publish(amazon, name):
    of_earlier_release = {"durable": True, "arguments": {"x-queue-type": "quorum", "x-max-length": 0}}
    amazon.manage("PUT", "exchanges", "/", "oms-delay-nowhere", body={"type": "fanout", "durable": True})
    amazon.manage("PUT", "queues", "/", "oms-delay-nowhere", body=of_earlier_release)
    amazon.manage("POST", "bindings", "/", "e", "oms-delay-nowhere", "q", "oms-delay-nowhere", body={})

    async with connected(amazon) as mq, mq.create_pull_consumer(name, group="g") as consumer:
        await mq.send(name, b"1")
        (message,) = await take(consumer, 1)
        await message.nack(0.1)
        (message,) = await take(consumer, 1)

        orphans = [Publication("oms-delay-for-100", "deleted", Properties(), b"2") for _ in range(200)]
        assert not any(await mq._opened()._sender.publish(orphans))
        await message.nack(0.1)
        (message,) = await take(consumer, 1)

    assert message.delivery_count == 3


@on_rabbitmq
async def test_a_message_above_512_kib_is_refused_with_the_setting(amazon, name):
    async with connected(amazon) as mq:
        with pytest.raises(oms.OMSRuntimeException, match="max_message_size") as refused:
            await mq.send(name, bytes(600_000))
        await mq.send(name, bytes(500_000))

    assert refused.value.code == Code.MESSAGE_BODY_TOO_LARGE


@on_rabbitmq
@pytest.mark.parametrize("limit", [0, 1])
async def test_the_limit_of_queues_is_named(amazon, name, limit):
    amazon.manage("PUT", "vhosts", name, body={})
    amazon.manage("PUT", "vhost-limits", name, "max-queues", body={"value": limit})

    async with connected(amazon, vhost=name) as mq:
        with pytest.raises(oms.OMSRuntimeException, match="raise the limit"):
            await mq.resource_manager().create_queue(name)
