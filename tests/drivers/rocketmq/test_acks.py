"""Acknowledgements and other calls of which the proxy refuses some, against a stand-in."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from openmessaging.drivers.retries import Retries
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.failures import BUSY, ProxyError
from openmessaging.drivers.rocketmq.route import NORMAL, Share, Topic
from openmessaging.drivers.rocketmq.source import RocketmqSource
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.system.caller import Caller
from openmessaging.testing.servers import free_port

grpc: Any = pytest.importorskip("grpc")
stubs: Any = pytest.importorskip("rocketmq.grpc_protocol.service_pb2_grpc")
calls: Any = pytest.importorskip("rocketmq.grpc_protocol.service_pb2")


class Acks(stubs.MessagingServiceServicer):
    """Takes `done`, calls `late` expired, and fails once on `flaky`."""

    def __init__(self) -> None:
        self.asked: list[list[str]] = []

    async def AckMessage(self, request: Any, _: Any) -> Any:
        handles = [each.receipt_handle for each in request.entries]
        codes = {"done": 20000, "late": 40013, "flaky": 20000 if self.asked else 50001}
        self.asked.append(handles)
        entries = [{"receipt_handle": each, "status": {"code": codes[each]}} for each in handles]
        return calls.AckMessageResponse(status={"code": 30000 if len(handles) > 1 else 20000}, entries=entries)


async def test_only_what_failed_for_the_moment_is_sent_again_also_behind_a_dead_proxy() -> None:
    acks, server, port = Acks(), grpc.aio.server(), free_port()
    stubs.add_MessagingServiceServicer_to_server(acks, server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    proxy = Proxy(
        grpc.aio.insecure_channel, [("localhost", free_port()), ("localhost", port)], Retries("rocketmq", 60.0)
    )
    settings = proxy.types.Settings(subscription={"group": {"name": "g"}, "subscriptions": [{"topic": {"name": "t"}}]})
    topic = Topic("t", NORMAL, [Share("a", proxy, 1, 1, True)])
    member: Any = SimpleNamespace(
        proxy=proxy, group="g", fifo=False, settings=settings, topic=topic, settled=lambda *_: None
    )
    source = RocketmqSource(member, SubscriptionSpec("default://t", "g", GroupConfig()), None)
    client = Client(proxy, settings)
    try:
        for handle in ("done", "flaky", "late"):
            source._arrived(client, "a", proxy.types.Message(system_properties={"receipt_handle": handle}), 1e18)
        await source.acknowledge(await source.pull(3, 0.0))
    finally:
        await source.close()
        await proxy.close()
        await server.stop(None)
    assert acks.asked == [["done", "flaky", "late"], ["flaky"]]


async def test_a_busy_broker_is_asked_again_while_there_is_patience() -> None:
    proxy, calls_made = Proxy(grpc.aio.insecure_channel, [("localhost", free_port())], Retries("rocketmq", 60.0)), []

    async def send() -> str:
        calls_made.append(1)
        if len(calls_made) % 2:
            raise ProxyError(BUSY, "[TIMEOUT_CLEAN_QUEUE]broker busy, start flow control for a while")
        return "stored"

    try:
        assert await proxy.retry("q", send) == "stored"
        clock = asyncio.get_running_loop().time
        with Caller(clock, clock() - 60.0), pytest.raises(OMSRuntimeException, match="1502"):
            await proxy.retry("q", send)
    finally:
        await proxy.close()
