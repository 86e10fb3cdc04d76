"""Extending leases while the consumer's event loop is blocked."""

import asyncio
import threading
from typing import Any

import pytest

from openmessaging import blocking
from openmessaging.drivers.oms import driver as factory
from openmessaging.drivers.oms.subscription import LeaseExtender
from openmessaging.model.access_point import parse
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.servers import serving
from tests.waiting import PATIENCE, until

SPEC = SubscriptionSpec("default://q", "g", GroupConfig())


def test_another_thread_extends_leases_over_its_own_connection(caplog: pytest.LogCaptureFixture) -> None:
    async def talk(url: str, leases: dict[int, Any]) -> None:
        driver = await factory.open(parse(url), {})
        subscription = await driver.subscribe(SPEC)
        extender = subscription._extender = LeaseExtender(driver._channel, SPEC, idle_timeout=0.01)
        [delivery] = await subscription.fetch(1, 1 << 20, PATIENCE)
        for _ in range(2):  # a thread of its own each time, for it ends when there is nothing to do
            lease = leases[delivery.lease_id]
            before = lease.deadline_ms
            asks = threading.Thread(target=subscription.extend, args=(delivery.lease_id, 1_000 + before / 1e9))
            asks.start()
            asks.join()
            until(lambda: extender._thread is None)  # in this loop, which stands still
            assert lease.deadline_ms > before
        subscription.ack(delivery.lease_id, None)
        await subscription.flush()

        async def refuse(_: object) -> None:
            raise ConnectionRefusedError("nobody is there")

        driver._channel._connect = refuse
        extender.extend(delivery.lease_id, 1.0)
        until(lambda: extender._thread is None)
        await driver.close()

    with blocking.connect("oms:memory:extender") as access_point, access_point.create_producer() as producer:
        producer.send(producer.create_message("q", b"1"))
        engine = access_point.get_driver().runner.engine
        with serving("oms:memory:extender") as server:
            asyncio.run(talk(server.url, engine.leases))
    assert "leases cannot be extended: nobody is there" in caplog.text
