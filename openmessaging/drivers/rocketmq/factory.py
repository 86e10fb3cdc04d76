"""The driver factory for RocketMQ proxies. `docs/how-to/rocketmq.md` lists the attributes."""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from openmessaging.drivers.connecting import Servers, requires
from openmessaging.drivers.retries import Retries
from openmessaging.drivers.rocketmq.accounts import Account
from openmessaging.drivers.rocketmq.client import Client
from openmessaging.drivers.rocketmq.connection import Proxy
from openmessaging.drivers.rocketmq.driver import Options, RocketmqDriver
from openmessaging.drivers.rocketmq.failures import ConnectionLost, ProxyError
from openmessaging.drivers.rocketmq.forking import check_not_forked
from openmessaging.drivers.rocketmq.placing import CRC, PROXY
from openmessaging.drivers.rocketmq.remoting import DENIED, Brokers
from openmessaging.model.access_point import DEFAULT_PORTS, AccessPoint, operation_timeout
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.headers import shown
from openmessaging.model.spi import FactoryDefaults
from openmessaging.transport.credentials import verification_of

CONNECT_TIMEOUT = 5.0
"""The timeout of the first request, in seconds."""
_NAME_SERVER_PORT = 9876
_SEARCH_TIMEOUT = 1.0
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
_FLAGS = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False}


class RocketmqFactory(FactoryDefaults):
    """Opens drivers on proxies."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> RocketmqDriver:
        """Connect to a RocketMQ proxy. `docs/how-to/rocketmq.md` describes the attributes.

        Raises:
            OMSSecurityException: The account is refused (`ErrorKind.UNAUTHORIZED`).
            OMSUnsupportException: The process was forked after its parent had connected, which breaks gRPC
                (`ErrorKind.UNSUPPORTED`).
            OMSRuntimeException: No host answers (`ErrorKind.CANNOT_CONNECT`), or an attribute is invalid
                (`ErrorKind.BAD_ARGUMENT`).
        """
        check_not_forked()
        with requires(access_point, "rocketmq-python-client", "rocketmq"):
            import grpc.aio  # noqa: F401 - checks that it is installed
            import rocketmq.grpc_protocol  # noqa: F401 - checks that it is installed
        servers = Servers.of(access_point, attributes)
        account = _account(servers, attributes)
        options = _options(attributes, secured=account is not None or servers.tls is not None)
        names = attributes.get("name_server", os.environ.get("NAMESRV_ADDR") or None)
        tls = servers.tls if _flag(attributes, "broker_tls", True) else None
        brokers = brokers_at(names, account, tls, str(attributes.get("cluster") or ""))
        retries = Retries("rocketmq", operation_timeout(attributes))
        prefix = quote(str(attributes.get("CLIENT_ID") or "oms"), errors="replace")  # gRPC metadata is ASCII
        proxy = Proxy(_dialer(servers, attributes), servers.addresses, retries, account, prefix)
        try:
            await proxy.ping(CONNECT_TIMEOUT)
            host, port = servers.addresses[0]
            if names is None and port == DEFAULT_PORTS["rocketmq"] and not options.secured:
                brokers = await brokers_beside(proxy, host, _NAME_SERVER_PORT)
            settings = await shared_settings(brokers) if brokers is not None else {}
            largest = min(await _largest(proxy), int(settings.get("maxMessageSize", _LARGEST)))
        except BaseException as cause:
            await proxy.close()
            if brokers is not None:
                brokers.close()
            if not isinstance(cause, ConnectionLost):
                raise
            reason = f"{access_point.url}: {cause}"
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=_step_for(cause, servers)) from cause
        if brokers is not None:
            brokers.retries = retries
        return RocketmqDriver(proxy, brokers, settings, options, largest)


def _flag(attributes: Mapping[str, Any], name: str, default: bool) -> bool:
    given = attributes.get(name, default)
    if str(given).lower() not in _FLAGS:
        raise bad_argument(f"{name}: {shown(given)} cannot be used", next_step="Give True or False", field=name)
    return _FLAGS[str(given).lower()]


def _options(attributes: Mapping[str, Any], secured: bool) -> Options:
    partitioner = attributes.get("partitioner") or ""
    if partitioner not in ("", PROXY, CRC):
        what = f"partitioner: {shown(partitioner)} cannot be used"
        raise bad_argument(what, next_step=f"Give {PROXY} or {CRC}", field="partitioner")
    return Options(
        auto_create=_flag(attributes, "auto_create", True),
        sync_flush=_flag(attributes, "sync_flush", False),
        native_dead_letters=_flag(attributes, "native_dead_letters", False),
        partitioner=partitioner,
        secured=secured,
    )


def _account(servers: Servers, attributes: Mapping[str, Any]) -> Account | None:
    name = servers.user or str(attributes.get("ACCOUNT_ID") or "")
    if not name and not attributes.get("ACCOUNT_KEY"):
        return None
    if not (name.isascii() and name and attributes.get("ACCOUNT_KEY")):
        step = "Give the access key in the URL, rocketmq://NAME@HOST, and the secret key as ACCOUNT_KEY"
        raise bad_argument("an account needs an ASCII name and a key", next_step=step, field="ACCOUNT_KEY")
    return Account(name, servers.key)


def brokers_at(names: object, account: Account | None, tls: ssl.SSLContext | None, cluster: str) -> Brokers | None:
    """The brokers of the name servers in `names`; None if it is empty. Raises `Code.BAD_PARAMETER`."""
    given = ";".join(map(str, names)) if isinstance(names, list | tuple) else str(names or "")
    addresses = [each for each in re.split(r"[;,\s]+", given) if each]
    for address in addresses:
        host, _, port = address.rpartition(":")
        if not (host and port.isdecimal() and int(port) < 1 << 16):
            what = f"name_server: {shown(address)} is not host:port"
            raise bad_argument(what, next_step="For example: a:9876;b:9876", field="name_server")
    if not addresses:
        return None
    host, _, port = addresses[0].rpartition(":")
    return Brokers(host, int(port), addresses[1:], account=account, tls=tls, cluster=cluster)


def _dialer(servers: Servers, attributes: Mapping[str, Any]) -> Callable[[str], Any]:
    """The function that opens a gRPC channel to a target."""
    import grpc

    if servers.tls is None:
        return partial(grpc.aio.insecure_channel, options=_OPTIONS)
    if isinstance(attributes.get("TLS"), ssl.SSLContext):
        step = "Give True, or the files of TLS_AUTHORITY, TLS_CERTIFICATE and TLS_KEY"
        raise bad_argument("TLS: gRPC does not accept an ssl.SSLContext", next_step=step, field="TLS")
    if verification_of(attributes) != "full":
        raise bad_argument("TLS_VERIFY: gRPC always verifies", next_step="Give TLS_AUTHORITY", field="TLS_VERIFY")

    certificate = attributes.get("TLS_CERTIFICATE")
    authority = attributes.get("TLS_AUTHORITY") or ssl.get_default_verify_paths().cafile
    files = (authority, certificate and (attributes.get("TLS_KEY") or certificate), certificate)
    contents = [Path(file).read_bytes() if file else None for file in files]

    def dial(target: str) -> Any:
        with suppress(OSError):  # While a file is being replaced, the previous contents serve.
            contents[:] = [Path(file).read_bytes() if file else None for file in files]
        return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*contents), options=_OPTIONS)

    return dial


def _step_for(cause: ConnectionLost, servers: Servers) -> str:
    if servers.tls is not None and re.search("ssl|tls|handshake|certificate", str(cause), re.IGNORECASE):
        return "Give the proxy a certificate for this host name, and its authority as TLS_AUTHORITY"
    return "Give the gRPC address of a proxy (port 8081), not a name server or a broker; mqproxy starts one"


async def brokers_beside(proxy: Proxy, host: str, port: int) -> Brokers | None:
    """The brokers of a name server on the proxy's host, if they can be reached and are those that the proxy serves."""
    brokers = Brokers(host, port)
    try:
        async with asyncio.timeout(_SEARCH_TIMEOUT):
            masters = await brokers.masters()
            await brokers.ask_all(_SETTINGS, {})
            # Each broker has a topic of its own name.
            await proxy.call("QueryRoute", "routes", proxy.route_request(next(iter(masters))))
    except TimeoutError, OMSRuntimeException, ProxyError, ConnectionLost:
        brokers.close()
        return None
    return brokers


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


async def shared_settings(brokers: Brokers) -> dict[str, str]:
    """The settings that all brokers share, and the shortest retention; none if the account may not read them."""
    found = [
        dict(line.partition("=")[::2] for line in answer.body.decode(errors="replace").splitlines())
        for answer in (await brokers.ask_all(_SETTINGS, {}, accept=(DENIED,))).values()
    ]
    shared = {name: value for name, value in found[0].items() if all(each.get(name) == value for each in found)}
    for name in ("fileReservedTime", "maxMessageSize"):
        if all(name in each for each in found):
            shared[name] = min((each[name] for each in found), key=int)
    return shared
