"""A broker that is killed, connections that are cut: nothing acknowledged is lost, and what is settled does not come
again."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.testing.servers import Artemis
from tests.drivers.amqp.conftest import send, take
from tests.drivers.workload import LONG, PATIENT, Workload
from tests.waiting import until_async

MESSAGES, WINDOW = 2_000, 20


class Flushing(Workload):
    """Flushes each acknowledgement. One that fails with 1503 may have reached Artemis all the same."""

    @property
    def done(self) -> bool:
        return len(self.deliveries) == self.count

    async def settle(self, consumer: oms.PullConsumer, messages: list[oms.ReceivedMessage]) -> None:
        if not messages:
            return
        try:
            await consumer.ack(messages)
            await consumer.flush()
        except oms.OMSRuntimeException as lost:
            assert lost.code == 1503
        else:
            for message in messages:
                self.history.acknowledged(*self.name_of(int(message.data)))


async def through_faults(url: str, queue: str, fault: Callable[[], object]) -> None:
    workload = Flushing(queue, MESSAGES, WINDOW)

    async def faults() -> None:
        for count in (MESSAGES // 4, MESSAGES // 2):
            await workload.until_sent(count)
            await asyncio.to_thread(fault)

    async with oms.connect(url, PATIENT) as point:
        async with point.create_producer() as producer, point.create_pull_consumer(queue, group="g") as consumer:
            await workload.run(producer, [consumer], faults)

            async def lag() -> int:
                while await workload.receive(consumer, 1.0):  # what comes again
                    pass
                return (await point.resource_manager().describe_group(queue, "g")).lag

            await until_async(lag, lambda left: left == 0)
        verdict = workload.verdict()
        assert verdict.violations.keys() <= {"duplicate"}, str(verdict)
        # A message whose answer was lost is sent again, so up to a window of them may be there twice.
        assert len(set(verdict.duplicate)) <= 2 * WINDOW
        assert max(workload.deliveries.values()) <= 5
        assert (await point.resource_manager().describe_group(queue, "g")).lag == 0


@pytest.mark.timeout(2 * LONG)
async def test_a_broker_that_is_killed_twice_loses_nothing(artemis: Artemis, queue: str) -> None:
    await through_faults(artemis.url, queue, artemis.restart)


@pytest.mark.timeout(2 * LONG)
async def test_connections_that_are_cut_lose_nothing(artemis: Artemis, queue: str) -> None:
    async with Proxy("127.0.0.1", artemis.port) as proxy:
        await through_faults(f"oms:amqp://127.0.0.1:{proxy.port}/local", queue, proxy.cut)


async def test_a_broker_that_hangs_is_told_in_time(artemis: Artemis, queue: str) -> None:
    async with oms.connect(artemis.url) as patient:
        await patient.resource_manager().create_queue(queue)
    async with oms.connect(artemis.url, {"OPERATION_TIMEOUT": 5_000}) as point, point.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"before"))
        artemis.pause()
        try:
            with pytest.raises(oms.OMSRuntimeException) as late:
                await producer.send(producer.create_message(queue, b"meanwhile"))
            assert (late.value.code, late.value.indefinite) == (1410, True)
        finally:
            artemis.resume()
        await producer.send(producer.create_message(queue, b"after"))


class SlowJournal(Artemis):
    """A broker that writes its journal only every two seconds and has `auto-create-addresses` off."""

    def create(self, instance: Path, home: str) -> None:
        super().create(instance, home)
        settings = "journalBufferTimeout_NIO=2000000000\naddressSettings.#.autoCreateAddresses=false\n"
        (instance / "etc" / "broker.properties").write_text(settings)


@pytest.mark.system("artemis")
@pytest.mark.timeout(2 * LONG)
async def test_a_flushed_acknowledgement_survives_a_crash_at_once(queue: str) -> None:
    with SlowJournal() as server:
        async with oms.connect(server.url, PATIENT) as point, point.create_pull_consumer(queue, group="g") as consumer:
            await send(point, queue, b"done")
            await consumer.ack(await take(consumer, 1))
            await consumer.flush()
            await asyncio.to_thread(server.restart)
        async with oms.connect(server.url, PATIENT) as point:
            assert (await point.resource_manager().describe_group(queue, "g")).lag == 0


async def test_an_unanswered_acknowledgement_fails_the_next_flush(artemis: Artemis, queue: str, caplog) -> None:
    async with oms.connect(artemis.url) as patient:
        await send(patient, queue, b"first", b"second")
    async with (
        Proxy("127.0.0.1", artemis.port) as proxy,
        oms.connect(f"amqp://127.0.0.1:{proxy.port}", {"OPERATION_TIMEOUT": 5_000}) as point,
        point.create_pull_consumer(queue, group="g") as consumer,
    ):
        first, second = await take(consumer, 2)
        await first.ack()
        await consumer.flush()
        proxy.hold()
        await second.ack()
        await until_async(lambda: "will be redelivered" in caplog.text)
        proxy.flow()
        with pytest.raises(oms.OMSRuntimeException, match="1 messages may not be settled"):
            await consumer.flush()
