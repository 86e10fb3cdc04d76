"""A system that cannot limit a backlog refuses the settings by name. None ignores them."""

import pytest

import openmessaging as oms
from openmessaging.errors import OMSUnsupportException
from openmessaging.model.driver.settings import BACKLOG_LIMITS
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.plugin import serve

_LIMIT_QUEUES = ("nats", "rabbitmq")
"""Their own folders test what they do with the limits of a queue."""
_WITHOUT_ADMINISTRATION = ("mosquitto",)


@pytest.fixture(
    params=[
        pytest.param(name, marks=pytest.mark.system(name)) for name in SYSTEMS if name not in _WITHOUT_ADMINISTRATION
    ]
)
def system(request):
    if request.param == "artemis":
        pytest.importorskip("proton", reason="Build it with: scripts/install.sh proton")

    for server in serve(request, request.param):
        yield request.param, server


async def test_limits_that_a_system_lacks_are_refused_by_name(system):
    name, server = system
    async with oms.connect(server.url, server.attributes, emulate="all") as mq:
        manager = mq.resource_manager()
        await manager.create_queue("unlimited", max_backlog=None, max_backlog_bytes=None)

        for setting in BACKLOG_LIMITS:
            with pytest.raises(OMSUnsupportException, match=rf"\b{setting}\b"):
                await manager.update_namespace("default", **{setting: 5_000})
            with pytest.raises(OMSUnsupportException, match=rf"\b{setting}\b"):
                await manager.update_queue("unlimited", **{setting: 5_000})

            if name not in _LIMIT_QUEUES:
                with pytest.raises(OMSUnsupportException, match=rf"\b{setting}\b"):
                    await manager.create_queue("limited", **{setting: 5_000})
