"""A broker that is killed, connections that are cut: nothing acknowledged is lost, duplicates only as allowed."""

import asyncio
import os
from collections.abc import Callable, Iterator

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers.kafka import Kafka
from tests.drivers.kafka.conftest import run
from tests.drivers.workload import LONG, PATIENT, Workload
from tests.waiting import until_async

MESSAGES = 2_000


@pytest.fixture(scope="module")
def pausable(kafka_server: Kafka) -> Iterator[Kafka]:
    """A broker whose session outlasts any pause, so it is never fenced, which could leave a transaction hanging.

    The shared one cannot have such a session, because a restart waits for its end.
    """
    if not isinstance(kafka_server, Kafka):
        pytest.skip("kafka is not ours to hold")
    with Kafka(settings={"broker.session.timeout.ms": str(2 * LONG * 1_000)}) as server:
        yield server


async def through_faults(url: str, queue: str, fault: Callable[[], object]) -> None:
    workload = Workload(queue, MESSAGES, 20, keys=10, refusal=1418)

    async def faults() -> None:
        for count in (MESSAGES // 4, MESSAGES // 2):
            await workload.until_sent(count)
            await asyncio.to_thread(fault)

    async with oms.connect(url, PATIENT) as point:
        await point.resource_manager().create_queue(queue, partitions=3)
        producer = point.create_producer()
        consumer = point.create_pull_consumer(queue, group=queue, invisible_time=60.0)
        async with producer, consumer:
            await workload.run(producer, [consumer], faults)
            await consumer.flush()
        workload.check()
        places = {(result.partition, result.offset) for result in workload.results}
        assert len(places) == MESSAGES, "stored once: the producer is idempotent"
        assert max(workload.deliveries.values()) <= 4, "once more for each fault, at most"
        assert (await point.resource_manager().describe_group(queue, queue)).lag == 0


@pytest.mark.soak
@pytest.mark.timeout(2 * LONG)
async def test_a_broker_that_is_killed_twice_loses_nothing(kafka: Kafka, queue: str) -> None:
    await through_faults(kafka.url, queue, kafka.restart)


async def opening(server: Kafka, queue: str) -> None:
    async with oms.connect(server.url, PATIENT) as point:
        async with point.create_producer() as producer:
            await producer.send(producer.create_message(queue, b"kept"))

        async def read(group: str) -> bytes:
            async with point.create_pull_consumer(queue, group=group) as consumer:
                message = await consumer.receive(timeout=LONG)
                assert message is not None
                return message.data

        reading = [asyncio.create_task(read(f"{queue}-{number}")) for number in range(10)]
        await asyncio.to_thread(server.restart)
        assert await asyncio.gather(*reading) == [b"kept"] * 10


@pytest.mark.soak
@pytest.mark.timeout(2 * LONG)
def test_consumers_can_be_opened_while_the_broker_is_killed(kafka: Kafka, queue: str) -> None:
    asyncio.run(asyncio.wait_for(opening(kafka, queue), LONG))


@pytest.mark.timeout(2 * LONG)
async def test_connections_that_are_cut_lose_nothing(kafka: Kafka, queue: str) -> None:
    async with Proxy("127.0.0.1", *kafka.between) as proxy:
        await through_faults(f"oms:kafka://127.0.0.1:{proxy.port}/local", queue, proxy.cut)


async def hanging(kafka: Kafka, queue: str) -> None:
    async with oms.connect(kafka.url) as patient:
        await patient.resource_manager().create_queue(queue)
    async with oms.connect(kafka.url, {"OPERATION_TIMEOUT": 8_000}) as point, point.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"before"))
        kafka.pause()
        try:
            with pytest.raises(OMSRuntimeException) as late:
                await producer.send(producer.create_message(queue, b"meanwhile"))
            assert late.value.code == 1410
            assert late.value.indefinite
        finally:
            kafka.resume()
        result = await producer.send(producer.create_message(queue, b"after"))
        assert result.offset >= 1


def test_a_broker_that_hangs_is_told_in_time(pausable: Kafka, queue: str) -> None:
    run(hanging(pausable, queue))


async def forgetting(kafka: Kafka, queue: str) -> None:
    """The broker's machine loses power, and with it the last records: their producer cannot go on, another one can."""
    async with oms.connect(kafka.url, PATIENT) as point:
        await point.resource_manager().create_queue(queue)
        async with point.create_producer() as producer:

            async def send(body: bytes) -> int | None:
                return (await producer.send(producer.create_message(queue, body))).offset

            assert [await send(b"1"), await send(b"2")] == [0, 1]
            log = kafka.folder / "logs" / f"{queue}-0" / f"{0:020}.log"
            kept = log.stat().st_size
            assert [await send(b"3"), await send(b"4")] == [2, 3]

            def lose() -> None:
                kafka.kill()
                os.truncate(log, kept)
                kafka.start()

            await asyncio.to_thread(lose)
            with pytest.raises(OMSRuntimeException) as refused:
                await send(b"5")
            assert refused.value.code == 1503
            assert await asyncio.gather(*map(send, (b"5", b"6", b"7"))) == [2, 3, 4]


@pytest.mark.soak
@pytest.mark.timeout(2 * LONG)
def test_a_broker_that_lost_its_last_records_is_sent_to_again(kafka: Kafka, queue: str) -> None:
    asyncio.run(asyncio.wait_for(forgetting(kafka, queue), LONG))


async def test_an_outage_shows_in_health_and_uses_up_no_attempt(pausable: Kafka, queue: str) -> None:
    app, begun, may_end = oms.App(pausable.url, {"OPERATION_TIMEOUT": 8_000}), asyncio.Event(), asyncio.Event()
    once = oms.Backoff(max_delivery=1)

    @app.listener(queue, group=queue, sends_to=f"{queue}-out", retry=once, invisible_time=6)
    async def work(number: int) -> int:
        begun.set()
        await may_end.wait()
        return number

    async with app:
        await app.send(f"{queue}-out", 0)
        await app.send(queue, 1)
        await begun.wait()
        pausable.pause()
        try:
            may_end.set()
            for reason in ("receiving failed", "results cannot be sent"):
                await until_async(lambda part=reason: part in str(app.health().reasons))
            assert app.health().live
        finally:
            pausable.resume()
        await until_async(lambda: app.health().ready)
        async with app.access_point.create_pull_consumer(f"{queue}-out", f"{queue}-out") as consumer:
            assert [(await consumer.receive(LONG)).json() for _ in range(2)] == [0, 1]
