"""The driver factory for RocketMQ proxies.

| attribute | meaning |
|---|---|
| `name_server` | `host:port`, to reach the brokers, which create topics and groups. If not given, the |
| | first of the variable NAMESRV_ADDR, as for RocketMQ's own tools |
| `auto_create` | whether the first use of a queue makes its topic (True), where there is a name server |
| `sync_flush` | True: the brokers run with `flushDiskType=SYNC_FLUSH`. Detected if there is a name server |
"""

from __future__ import annotations

import os
from functools import partial
from typing import Any

from openmessaging.drivers.connecting import requires
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.driver import ALWAYS, BY_BROKERS, RocketmqDriver
from openmessaging.drivers.rocketmq.proxy import ConnectionLost, Proxy, ProxyError
from openmessaging.drivers.rocketmq.remoting import Brokers
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import error
from openmessaging.model.headers import shown
from openmessaging.model.spi import Capability, Durability, FactoryDefaults

CONNECT_TIMEOUT = 5.0
"""The timeout of the first request, in seconds."""
_RETRY_TIMEOUT = 30.0
"""How long unreachable proxies and brokers are retried, in seconds, unless OPERATION_TIMEOUT is longer."""
_SETTINGS = 26
_LARGEST = 4 << 20
"""The default `maxMessageSize` of proxies and brokers."""
_OPTIONS = [
    ("grpc.use_local_subchannel_pool", 1),  # or a new access point inherits an older one's connection failure
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 1_000),  # the default is two minutes
    ("grpc.max_send_message_length", -1),
    ("grpc.max_receive_message_length", 256 << 20),  # 32 messages at once
]


class RocketmqFactory(FactoryDefaults):
    """Opens drivers on proxies."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> RocketmqDriver:
        """Connect. Raises OMSRuntimeException 10000 when no host answers, 1418 for an attribute that cannot be used."""
        with requires(access_point, "rocketmq-python-client", "rocketmq"):
            import grpc.aio
            import rocketmq.grpc_protocol  # noqa: F401 - checks that it is installed
        if access_point.account_id or attributes.get("ACCOUNT_KEY") or attributes.get("TLS"):
            step = "Reach a proxy that asks for neither, over a network that you trust"
            raise error(1418, "accounts and TLS are not offered for RocketMQ yet", next_step=step, field="ACCOUNT_KEY")
        names = attributes.get("name_server", os.environ.get("NAMESRV_ADDR", "").partition(";")[0])
        synced, created = attributes.get("sync_flush", False), attributes.get("auto_create", True)
        host, _, port = str(names).rpartition(":")
        if names and not (host and port.isdecimal()):
            raise error(1418, f"name_server: {shown(names)} is not host:port", next_step="For example: 127.0.0.1:9876")
        for name, value in (("sync_flush", synced), ("auto_create", created)):
            if type(value) is not bool:
                raise error(1418, f"{name}: {shown(value)} cannot be used", next_step="Give True or False", field=name)
        targets = ",".join(f"{host}:{port}" for host, port in access_point.addresses)
        patience = max(float(attributes.get("OPERATION_TIMEOUT", 0)) / 1000, _RETRY_TIMEOUT)
        dial = partial(grpc.aio.insecure_channel, options=_OPTIONS)
        proxy = Proxy(dial, f"ipv4:{targets}" if "," in targets else targets, *access_point.addresses[0], patience)
        brokers = Brokers(host, int(port)) if names else None
        try:
            await proxy.ping(CONNECT_TIMEOUT)
            settings = await _settings(brokers) if brokers is not None else {}
            largest = min(await _largest(proxy), int(settings.get("maxMessageSize", _LARGEST)))
            if brokers is not None:
                brokers.patience = patience
        except ConnectionLost as cause:
            await proxy.close()
            raise error(10000, f"{access_point.url}: {cause}", next_step="Start the proxy: mqproxy") from cause
        except BaseException:
            await proxy.close()
            raise
        able = set(BY_BROKERS) if brokers is not None else set()
        if settings.get("enablePropertyFilter") == "true":
            able.add(Capability.FILTER)
        synced = synced or settings.get("flushDiskType") == "SYNC_FLUSH"
        durability = Durability.FSYNC if synced else Durability.MEMORY
        return RocketmqDriver(proxy, brokers, ALWAYS | able, durability, settings, created, largest)


async def _largest(proxy: Proxy) -> int:
    """The proxy's maximum body size in bytes."""
    settings = proxy.types.Settings(client_type=proxy.types.ClientType.PRODUCER, access_point=proxy.endpoints)
    settings.publishing.validate_message_type = True
    client = Client(proxy, settings)
    try:
        await client.register()
    except ProxyError:
        return _LARGEST
    finally:
        await client.close()
    return client.largest or _LARGEST


async def _settings(brokers: Brokers) -> dict[str, str]:
    """The settings that all brokers share."""
    found = [
        {line.partition("=")[::2] for line in answer.body.decode(errors="replace").splitlines()}
        for answer in (await brokers.ask_all(_SETTINGS, {})).values()
    ]
    return dict(set.intersection(*found))
