"""Opening a broker of AMQP 1.0."""

import asyncio
import sys

import pytest

import openmessaging as oms
from openmessaging.drivers.amqp.factory import driver
from openmessaging.model.access_point import parse
from openmessaging.testing.servers import Artemis, free_port
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from tests.drivers.amqp.conftest import send
from tests.drivers.clock import no_timer_fires


def test_without_the_client_it_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in sys.modules if name.startswith("openmessaging.drivers.amqp.")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "proton", None)
    with pytest.raises(oms.OMSRuntimeException, match="proton") as caught:
        asyncio.run(driver.open(parse(f"oms:amqp://127.0.0.1:{free_port()}/r"), {}))
    assert caught.value.code == 10000
    assert 'pip install "openmessaging[amqp]"' in caught.value.next_step


@pytest.mark.parametrize("attributes", [{"partitions": -1}, {"TLS_AUTHORITY": "nowhere.pem"}])
def test_wrong_attributes_are_refused(attributes: dict[str, object]) -> None:
    with pytest.raises(oms.OMSRuntimeException) as caught:
        asyncio.run(driver.open(parse(f"oms:amqp://127.0.0.1:{free_port()}/r"), attributes))
    assert caught.value.code == 1418


async def test_where_nobody_speaks_amqp_it_is_said_at_once() -> None:
    server = await asyncio.start_server(
        lambda _, writer: writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n"), "127.0.0.1", 0
    )
    for port in (free_port(), server.sockets[0].getsockname()[1]):
        with no_timer_fires(), pytest.raises(oms.OMSRuntimeException, match=r"10000.*Start it") as caught:
            async with oms.connect(f"oms:amqp://127.0.0.1:{port}/local"):
                pass
        assert caught.value.code == 10000
    server.close()


async def test_another_broker_of_amqp_is_refused_by_name(rabbitmq_server: Rabbitmq) -> None:
    with pytest.raises(oms.OMSRuntimeException, match=r"10000.*RabbitMQ, not ActiveMQ Artemis"):
        async with oms.connect(f"oms:amqp://guest@127.0.0.1:{rabbitmq_server.port}/r", {"ACCOUNT_KEY": "guest"}):
            pass


async def test_the_next_host_is_tried_and_queues_have_the_partitions_asked_for(artemis: Artemis, queue: str) -> None:
    url = f"oms:amqp://127.0.0.1:{free_port()},127.0.0.1:{artemis.port}/local"
    async with oms.connect(url, {"partitions": 3}) as access_point:
        await send(access_point, queue, b"x")
        assert (await access_point.resource_manager().describe_queue(queue)).partitions == 3
