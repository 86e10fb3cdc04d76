"""The conformance kit through this library's Kafka driver, with `oms serve` as the broker."""

import asyncio
import sys

import pytest

from openmessaging.conformance.run import all_cases, run
from openmessaging.conformance.systems import Real, find
from openmessaging.testing.servers import OmsServer, free_port

# The kit cuts connections at a proxy. As with Kafka, that takes a second port which advertises the proxy's.
WITH_FAR_PORT = """
import asyncio
from openmessaging.cli import main
from openmessaging.server.kafka import brokers, client, connection, listener

start, direct = listener.KafkaListener.start, client.Client.brokers

async def start_both(self):
    self.far = await asyncio.get_running_loop().create_server(lambda: connection.Connection(self), "127.0.0.1", {0})
    await start(self)

listener.KafkaListener.start = start_both
client.Client.brokers = lambda self: brokers.single(("127.0.0.1", {1})) if self._arrived_at[1] == {0} else direct(self)
main()
"""


class AsKafka(OmsServer):
    between = (0, 0)

    def __init__(self):
        super().__init__(kafka=True, environment={"OMS_SERVE_STORE_AUTO_CREATE": "false"})
        self.between = free_port(), free_port()
        self.command = [sys.executable, "-c", WITH_FAR_PORT.format(*self.between)]

    @property
    def url(self):
        return f"oms:kafka://{self.bootstrap_servers}/local"


async def statuses(system):
    try:
        await system.start()
        report = await run(system, all_cases(), jobs=6)
    finally:
        await system.stop()
    assert [(each.case, each.text) for each in report.failed + report.retried] == []
    return {each.case: each.status for each in report.outcomes}


@pytest.mark.soak
@pytest.mark.system("kafka")
@pytest.mark.timeout(1800)
def test_every_case_ends_as_it_does_on_kafka():
    ours = asyncio.run(statuses(Real(AsKafka(), {"emulate": ["all"]})))
    assert ours == asyncio.run(statuses(find("kafka", {"emulate": ["all"]})))
