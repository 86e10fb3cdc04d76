"""The conformance kit through this library's Kafka driver, with `oms serve` as the broker."""

import asyncio

import pytest

from openmessaging.conformance.run import all_cases, run
from openmessaging.conformance.systems import Real, find
from openmessaging.testing.servers import OmsServer, free_port


class AsKafka(OmsServer):
    between = (0, 0)

    def __init__(self):
        super().__init__(kafka=True, environment={"OMS_SERVE_STORE_AUTO_CREATE": "false"})
        # The kit cuts connections at a proxy. As with Kafka, that takes a second listener which advertises the proxy.
        self.between = far, proxy = free_port(), free_port()
        self.arguments = ["--kafka", str(far)]
        self.environment["OMS_SERVE_KAFKA_ADVERTISE"] = f"{self.bootstrap_servers},127.0.0.1:{proxy}"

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
