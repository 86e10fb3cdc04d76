"""A killed server, connections that are cut: nothing confirmed is lost, and the order of a key holds."""

import asyncio
from typing import Any

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.retries import RECONNECT_TIMEOUT
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.testing.servers import Rocketmq
from tests.drivers.clock import skip
from tests.drivers.rocketmq.conftest import connect, taken
from tests.drivers.workload import PATIENT, Workload, cut_after_lost_responses
from tests.waiting import until_async

pytestmark = pytest.mark.timeout(600)  # a machine may need two minutes to start a killed server
MESSAGES = 1_000


async def test_connections_that_break_and_a_server_that_is_killed(server: Rocketmq, queue: str) -> None:
    workload = Workload(queue, MESSAGES, 20, keys=10)

    async def faults() -> None:
        for count in (200, 400):
            await workload.until_sent(count)
            await cut_after_lost_responses(proxy)
        await workload.until_sent(600)
        await asyncio.to_thread(server.restart)

    async with (
        Proxy("127.0.0.1", server.port) as proxy,
        oms.connect(f"oms:rocketmq://127.0.0.1:{proxy.port}/local", {**server.attributes, **PATIENT}) as access_point,
        access_point.create_producer() as producer,
        access_point.create_pull_consumer(queue, group=queue, order="key", invisible_time=10.0) as consumer,
    ):
        await workload.run(producer, [consumer], faults)
    workload.check()


async def outliving(server: Rocketmq, queue: str) -> None:
    async with Proxy("127.0.0.1", server.port) as proxy:
        attributes: dict[str, Any] = {**server.attributes, **PATIENT}
        async with (
            connect(server) as direct,
            direct.create_producer() as producer,
            oms.connect(f"oms:rocketmq://127.0.0.1:{proxy.port}/local", attributes) as access_point,
            access_point.create_pull_consumer(queue, group="g") as consumer,
        ):
            await producer.send(producer.create_message(queue, b"once"))
            message = await taken(consumer)
            proxy.refuse()
            await message.ack()
            for _ in range(6):
                await asyncio.sleep(0.25)  # the length of the outage; gRPC retries by a clock of its own
                skip(RECONNECT_TIMEOUT / 2)
            proxy.accept()
            await consumer.flush()


def test_a_settlement_is_tried_for_as_long_as_calls_may_take(server: Rocketmq, queue: str) -> None:
    asyncio.run(outliving(server, queue))


async def test_a_probe_fails_while_the_proxy_is_unreachable(server: Rocketmq, queue: str) -> None:
    async def answers() -> bool:
        try:
            await subscription.probe()
        except oms.OMSRuntimeException as failure:
            assert failure.code == 1503
            return False
        return True

    async with (
        Proxy("127.0.0.1", server.port) as proxy,
        oms.connect(f"oms:rocketmq://127.0.0.1:{proxy.port}/local", server.attributes) as access_point,
    ):
        driver = await access_point.get_driver()
        subscription = await driver.subscribe(SubscriptionSpec(f"default://{queue}", queue, GroupConfig()))
        assert await answers()
        proxy.refuse()
        assert not await answers()
        proxy.accept()
        await until_async(answers)
        await subscription.close()


async def hanging(server: Rocketmq, queue: str) -> None:
    async with connect(server) as patient, patient.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"creates the queue"))
    async with connect(server, OPERATION_TIMEOUT=5_000) as access_point, access_point.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"before"))
        server.pause()
        try:
            with pytest.raises(oms.OMSRuntimeException) as late:
                await producer.send(producer.create_message(queue, b"meanwhile"))
        finally:
            server.resume()
        assert (late.value.code, late.value.indefinite) == (1410, True)


def test_a_server_that_hangs_is_told_in_time(server: Rocketmq, queue: str) -> None:
    asyncio.run(hanging(server, queue))
