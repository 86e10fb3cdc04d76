"""A function in ACCOUNT_KEY that raises is an outage, which ends when the function works again."""

import pytest

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from tests.servers import serving
from tests.supervision.drivers.steps import on
from tests.waiting import until_async


class TokenService:
    def __init__(self, token=""):
        self.token = token
        self.is_down = False
        self.failures = 0

    def __call__(self):
        if self.is_down:
            self.failures += 1
            raise RuntimeError("hunter2")
        return self.token


async def listen_through_outage(url, port, token, queue):
    service = TokenService(token)
    received = []

    async with Proxy("127.0.0.1", port) as proxy:
        mq = oms.connect(url.replace(str(port), str(proxy.port)), {"ACCOUNT_KEY": service})
        async with mq, mq.create_push_consumer(group=queue) as consumer:
            await consumer.bind_queue(queue, lambda message, _: received.append(message.text))
            service.is_down = True
            proxy.cut()
            await until_async(lambda: service.failures >= 3)

            service.is_down = False
            await mq.send(queue, "after")
            await until_async(lambda: "after" in received)


@pytest.mark.parametrize(
    "token",
    [
        on("redis", ""),
        on("postgresql", ""),
        on("nats", "any"),
        on("mosquitto", ""),
        on("rabbitmq", ""),
        on("artemis", ""),
    ],
)
async def test_a_listener_recovers(server, queue, token):
    await listen_through_outage(server.url, server.port, token, queue)


@pytest.mark.parametrize("scheme", ["oms", "http"])
async def test_a_listener_of_our_own_server_recovers(tmp_path, queue, scheme):
    with serving(f"oms:embedded://{tmp_path}/store", http={"listen": "127.0.0.1:0"}) as server:
        port = server.node.http.port if scheme == "http" else server.port
        await listen_through_outage(f"oms:{scheme}://127.0.0.1:{port}/test", port, "", queue)


@pytest.mark.parametrize(
    "scheme",
    [
        *[on(system, system) for system in ("redis", "nats", "rabbitmq", "kafka", "pulsar", "rocketmq")],
        on("mosquitto", "mqtt"),
        on("artemis", "amqp"),
    ],
)
async def test_the_error_is_retryable_and_hides_the_exceptions_text(server, queue, scheme):
    service = TokenService()
    service.is_down = True
    url = server.url.replace(f"{scheme}://", f"{scheme}://alice@")

    with pytest.raises(oms.OMSRuntimeException, match="ACCOUNT_KEY raised RuntimeError") as caught:
        async with oms.connect(url, server.attributes | {"ACCOUNT_KEY": service}) as mq:
            await mq.send(queue, "unsent")

    assert caught.value.retryable
    assert "hunter2" not in str(caught.value)
