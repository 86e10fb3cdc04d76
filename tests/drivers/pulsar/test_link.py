"""The admin API of several brokers, on stand-ins."""

import pytest

pytest.importorskip("pulsar")

from openmessaging.drivers.pulsar.link import Address, Link
from openmessaging.testing.servers import free_port
from tests.drivers.pulsar.standins import answering


async def test_a_request_passes_a_dead_broker_and_waits_for_the_topics_new_owner():
    dead = f"http://127.0.0.1:{free_port()}"
    with answering(
        lambda request, body: (200, {}, [request.command, request.headers["Authorization"], len(body)])
    ) as owner:
        owners = [dead, owner, owner, owner]
        with answering(lambda request, _: (307, {"Location": owners.pop(0) + request.path}, None)) as other:
            link = Link(Address(dead.removeprefix("http://"), f"{dead},{other}", "public", lambda: "token"))
            link.patience = 60.0
            for method in ("PUT", "POST", "DELETE"):
                assert await link.admin(method, "persistent/public/default/t", {}) == [method, "Bearer token", 2]
            await link.close()
