"""Messages and tasks, with default settings, on imitations of managed services."""

import asyncio
import sys

import pytest
import redis
from redis.crc import key_slot

import openmessaging as oms
from openmessaging.jobs import Debounce, Limit
from openmessaging.testing.servers.oms import child_environment
from tests.drivers.redis.services import ElastiCache, ElastiCacheServerless, Enterprise, enterprise_slot
from tests.tasks import test_job_table, test_systems
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_job_table import catalog_of, counts_of
from tests.tasks.test_systems import has_job_table
from tests.waiting import PATIENCE, until_async

pytestmark = pytest.mark.slow


@pytest.fixture(params=[ElastiCache, ElastiCacheServerless, Enterprise])
def service(request, server, small_cluster):
    behind = small_cluster if request.param.is_sharded else server
    with redis.Redis(port=behind.port) as client:
        client.flushall()
        with request.param(behind) as service:
            yield service

        if request.param is Enterprise:  # It would store a script's undeclared key on the wrong shard, with no error.
            assert not [key for key in client.scan_iter() if enterprise_slot(key) != key_slot(key)]


async def test_messages_are_retried_and_become_dead_letters(service, queue):
    app = oms.App(service.url)
    attempts = []

    @app.listener(queue, group="g", retry=oms.Backoff(0.01, max_delivery=2))
    async def fail(message: oms.Message) -> None:
        attempts.append(message.delivery_count)
        raise ValueError("no luck")

    async with oms.connect(service.url) as mq:
        manager = mq.resource_manager()
        await manager.create_queue(queue, 3)
        async with app, mq.create_pull_consumer(f"{queue}.g.dead-letter", group="audit") as letters:
            await mq.send(queue, "towels", key="alice")
            assert (await letters.receive(PATIENCE)).text == "towels"

        assert attempts == [1, 2]
        assert len(await manager.list_queues()) == 2
        await manager.delete_queue(queue)
        assert len(await manager.list_queues()) == 1


async def test_thousands_of_messages_are_sent_and_acknowledged_at_once(service, queue):
    bodies = [b"", *[b"\0\r\n$%d\r\n\xff" % number for number in range(4_500)]]
    async with oms.connect(service.url) as mq:
        await asyncio.gather(*[mq.send(queue, body) for body in bodies])
        async with mq.create_pull_consumer(queue, group="g", invisible_time=PATIENCE) as consumer:
            messages = [await consumer.receive(PATIENCE) for _ in bodies]
            await asyncio.gather(*[message.ack() for message in messages])

        assert [message.data for message in messages] == bodies
        assert (await mq.resource_manager().describe_group(queue, "g")).lag == 0


@pytest.mark.parametrize(
    "scenario",
    [
        test_systems.test_results_retries_failures_unique_jobs_and_steps,
        test_job_table.test_delays_and_priorities_need_no_emulation_and_no_side_queue,
        test_job_table.test_failed_jobs_are_retried_deleted_redriven_and_purged,
    ],
)
async def test_tasks(service, queue, scenario):
    await scenario(service.url, queue)


class DistantEnterprise(Enterprise):
    async def answer(self, command, forward):
        await asyncio.sleep(0.02 if command[0] == b"EVALSHA" else 0)  # The latency is the fault.
        return await super().answer(command, forward)


async def test_a_failed_job_keeps_its_attempts_until_its_dead_letter_is_read_from_another_slot(small_cluster, queue):
    with DistantEnterprise(small_cluster) as service:
        await test_job_table.test_failed_jobs_are_retried_deleted_redriven_and_purged(service.url, queue)


async def test_a_large_group_of_jobs_is_stored_and_listed(service, queue):
    shop = shop_on(service.url, queue)
    async with shop.app.sending():
        assert await has_job_table(shop.app)
        await oms.jobs.group([shop.double.step(n) for n in range(600)]).then(shop.held).aenqueue()

        assert (await counts_of(shop.app, queue))["waiting"] >= 600
        assert [each.group for each in await catalog_of(shop.app).queues(None)] == [queue]


async def test_limits_debouncing_and_cron(service, queue):
    app = oms.App(service.url, tasks={"queue": queue})
    running, ticks = set(), []

    @app.task(name="export", limit=Limit(key="customer", concurrency=1, rate="100/h"))
    async def export(customer):
        assert customer not in running
        running.add(customer)
        await asyncio.sleep(0.01)  # Another job would overlap now.
        running.remove(customer)

    @app.task(name="index", debounce=Debounce(0.5, key="page"))
    async def index(page, title):
        return title

    @app.cron(every=1)
    async def tick() -> None:
        ticks.append(1)

    async with app.sending():
        exports = [await export.aenqueue("{acme}") for _ in range(3)]
        first, _ = [await index.aenqueue(7, title) for title in ("Dra", "Draft")]

    async with app:
        jobs = [await each.ajob(PATIENCE) for each in exports]
        assert {(job.state, job.attempt) for job in jobs} == {("done", 1)}
        assert await first.aresult(PATIENCE) == "Draft"
        await until_async(lambda: ticks)


async def test_the_check_passes_and_warns_of_eviction_and_failovers(service, tmp_path):
    source = f"import openmessaging as oms\napp = oms.App({service.url!r})\n@app.cron(every=60)\ndef tick(): ...\n"
    (tmp_path / "shop.py").write_text(source)

    with redis.Redis(port=service.server.port) as client:
        client.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
        command = (sys.executable, "-m", "openmessaging", "check", "shop:app")
        pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
        process = await asyncio.create_subprocess_exec(*command, cwd=tmp_path, env=child_environment(), **pipes)
        output = (await process.communicate())[0].decode()
        assert not client.keys()

    assert process.returncode == 0, output
    assert "Redis evicts keys" in output
    assert ("refuses WAIT" in output) == service.is_sharded
    assert "__oms:" not in output
