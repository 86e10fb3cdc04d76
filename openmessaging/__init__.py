"""OpenMessaging for Python: durable messaging in one import, the same code on an embedded store or a broker.

    import openmessaging as oms

    async with oms.connect("./orders") as mq:
        await mq.send("orders", b"two pizzas", key="alice")
        async for message in mq.receive("orders", group="kitchen"):
            await message.ack()

`connect` sends and receives messages. `App` runs background jobs and listeners.

Less common names are in the submodules `admin`, `errors`, `formats`, `interceptors`, `jobs`, `routing`, `rpc`,
`testing` and `transactions`. `openmessaging.blocking` has the same API for programs without asyncio. Each name is
imported on first use, which keeps `import openmessaging` fast.
"""

from __future__ import annotations

import importlib
import sys
from typing import TYPE_CHECKING, Any

from openmessaging._moved import MovedModules as _MovedModules

if TYPE_CHECKING:
    from openmessaging import admin as admin
    from openmessaging import blocking, routing, testing
    from openmessaging import errors as errors
    from openmessaging import formats as formats
    from openmessaging import interceptors as interceptors
    from openmessaging import jobs as jobs
    from openmessaging import rpc as rpc
    from openmessaging import transactions as transactions
    from openmessaging.app.application import App
    from openmessaging.app.declare.signature import Depends
    from openmessaging.model import (
        KeyValue,
        Message,
        OMSDestinationException,
        OMSMessageFormatException,
        OMSRuntimeException,
        OMSSecurityException,
        OMSTimeOutException,
        OMSTransactionException,
        OMSUnsupportException,
    )
    from openmessaging.model.driver.replay import CopyInfo
    from openmessaging.model.driver.rpc import ServiceInfo
    from openmessaging.model.driver.schedule import ScheduleInfo
    from openmessaging.model.driver.transaction import TransactionCheck
    from openmessaging.model.formats.cloud_event import CloudEvent, from_cloudevent, to_cloudevent
    from openmessaging.model.formats.codec import Codec, JsonCodec, MessagePackCodec
    from openmessaging.model.signature import verify_callback
    from openmessaging.model.spi import Backoff, Capability, DelayedInfo, Durability, GroupConfig, GroupInfo, QueueInfo
    from openmessaging.runtime.aio.access_point import AccessPoint, connect
    from openmessaging.runtime.aio.admin.resources import Extension, ResourceManager
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.consuming.pull import PullConsumer
    from openmessaging.runtime.aio.consuming.push import PushConsumer
    from openmessaging.runtime.aio.consuming.router import Router
    from openmessaging.runtime.aio.consuming.stream import StreamingConsumer, StreamingIterator
    from openmessaging.runtime.aio.consuming.table import LiveTable, Table
    from openmessaging.runtime.aio.primitives import Future
    from openmessaging.runtime.aio.producing.producer import Producer
    from openmessaging.runtime.aio.producing.transaction import Transaction, TransactionalResult
    from openmessaging.runtime.aio.requesting.requester import ReplyStream
    from openmessaging.runtime.aio.requesting.service import ServiceEndpoint
    from openmessaging.runtime.interceptor import ConsumerInterceptor, InterceptContext, ProducerInterceptor
    from openmessaging.runtime.lease import MessageReceipt
    from openmessaging.runtime.listener import ListenerContext, Reject, Retry
    from openmessaging.runtime.result import QueueMetaData, RedriveReport, SendResult
    from openmessaging.runtime.rpc import OMSRemoteException, Replies, Request
    from openmessaging.runtime.state import ServiceState, TransactionState
    from openmessaging.runtime.transaction_check import TransactionStateCheckContext, TransactionStateCheckListener

sys.meta_path.insert(0, _MovedModules())  # first, or a module of a moved package would be loaded a second time

_PARTS = ("admin", "blocking", "errors", "formats", "interceptors", "jobs", "routing", "rpc", "testing", "transactions")
_TOP_LEVEL = {
    "AccessPoint": "runtime.aio.access_point",
    "App": "app.application",
    "Backoff": "model.spi",
    "Capability": "model.spi",
    "Depends": "app.declare.signature",
    "Durability": "model.spi",
    "Future": "runtime.aio.primitives",
    "KeyValue": "model.key_value",
    "ListenerContext": "runtime.listener",
    "LiveTable": "runtime.aio.consuming.table",
    "Message": "model.message",
    "MessageReceipt": "runtime.lease",
    "Producer": "runtime.aio.producing.producer",
    "PullConsumer": "runtime.aio.consuming.pull",
    "PushConsumer": "runtime.aio.consuming.push",
    "ReceivedMessage": "runtime.aio.consuming.message",
    "Reject": "runtime.listener",
    "Retry": "runtime.listener",
    "Router": "runtime.aio.consuming.router",
    "SendResult": "runtime.result",
    "ServiceState": "runtime.state",
    "StreamingConsumer": "runtime.aio.consuming.stream",
    "StreamingIterator": "runtime.aio.consuming.stream",
    "Table": "runtime.aio.consuming.table",
    "connect": "runtime.aio.access_point",
}
# These belong to the submodules. Version 0.1.0 had them here, so they stay importable from here, also with `import *`.
_WHERE = _TOP_LEVEL | {
    "CloudEvent": "model.cloud_event",
    "Codec": "model.codec",
    "ConsumerInterceptor": "runtime.interceptor",
    "CopyInfo": "model.replay",
    "DelayedInfo": "model.spi",
    "Extension": "runtime.aio.admin.resources",
    "GroupConfig": "model.spi",
    "GroupInfo": "model.spi",
    "InterceptContext": "runtime.interceptor",
    "JsonCodec": "model.codec",
    "MessagePackCodec": "model.codec",
    "OMSDestinationException": "model.errors",
    "OMSMessageFormatException": "model.errors",
    "OMSRemoteException": "runtime.rpc",
    "OMSRuntimeException": "model.errors",
    "OMSSecurityException": "model.errors",
    "OMSTimeOutException": "model.errors",
    "OMSTransactionException": "model.errors",
    "OMSUnsupportException": "model.errors",
    "ProducerInterceptor": "runtime.interceptor",
    "QueueInfo": "model.spi",
    "QueueMetaData": "runtime.result",
    "RedriveReport": "runtime.result",
    "Replies": "runtime.rpc",
    "ReplyStream": "runtime.aio.requesting.requester",
    "Request": "runtime.rpc",
    "ResourceManager": "runtime.aio.admin.resources",
    "ScheduleInfo": "model.schedule",
    "ServiceEndpoint": "runtime.aio.requesting.service",
    "ServiceInfo": "model.rpc",
    "Transaction": "runtime.aio.producing.transaction",
    "TransactionCheck": "model.transaction",
    "TransactionState": "runtime.state",
    "TransactionStateCheckContext": "runtime.transaction_check",
    "TransactionStateCheckListener": "runtime.transaction_check",
    "TransactionalResult": "runtime.aio.producing.transaction",
    "from_cloudevent": "model.cloud_event",
    "to_cloudevent": "model.cloud_event",
    "verify_callback": "model.signature",
}

__all__ = [
    "AccessPoint",
    "App",
    "Backoff",
    "Capability",
    "CloudEvent",
    "Codec",
    "ConsumerInterceptor",
    "CopyInfo",
    "DelayedInfo",
    "Depends",
    "Durability",
    "Extension",
    "Future",
    "GroupConfig",
    "GroupInfo",
    "InterceptContext",
    "JsonCodec",
    "KeyValue",
    "ListenerContext",
    "LiveTable",
    "Message",
    "MessagePackCodec",
    "MessageReceipt",
    "OMSDestinationException",
    "OMSMessageFormatException",
    "OMSRemoteException",
    "OMSRuntimeException",
    "OMSSecurityException",
    "OMSTimeOutException",
    "OMSTransactionException",
    "OMSUnsupportException",
    "Producer",
    "ProducerInterceptor",
    "PullConsumer",
    "PushConsumer",
    "QueueInfo",
    "QueueMetaData",
    "ReceivedMessage",
    "RedriveReport",
    "Reject",
    "Replies",
    "ReplyStream",
    "Request",
    "ResourceManager",
    "Retry",
    "Router",
    "ScheduleInfo",
    "SendResult",
    "ServiceEndpoint",
    "ServiceInfo",
    "ServiceState",
    "StreamingConsumer",
    "StreamingIterator",
    "Table",
    "Transaction",
    "TransactionCheck",
    "TransactionState",
    "TransactionStateCheckContext",
    "TransactionStateCheckListener",
    "TransactionalResult",
    "blocking",
    "connect",
    "from_cloudevent",
    "routing",
    "testing",
    "to_cloudevent",
    "verify_callback",
]

if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> Any:
        """Load a public name on first use (PEP 562)."""
        if name in _WHERE:
            value = getattr(importlib.import_module(f"openmessaging.{_WHERE[name]}"), name)
        elif name in _PARTS:
            value = importlib.import_module(f"openmessaging.{name}")
        else:
            from openmessaging.model.arguments.other_words import missing_from_package

            raise missing_from_package(__name__, name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return sorted([*_TOP_LEVEL, *_PARTS])
