"""The blocking API: the same names as `openmessaging`, without `await`.

    from openmessaging import blocking as oms

    with oms.connect("./orders") as mq:
        mq.send("orders", b"two pizzas", key="alice")

An access point also works without `with`. It opens on first use, and `close()` closes it. Many threads may share a
producer or a consumer. On the embedded store, every call runs directly in the caller's thread, without an event loop.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from openmessaging import App as App
    from openmessaging import Backoff as Backoff
    from openmessaging import Capability as Capability
    from openmessaging import CloudEvent as CloudEvent
    from openmessaging import Codec as Codec
    from openmessaging import ConsumerInterceptor as ConsumerInterceptor
    from openmessaging import CopyInfo as CopyInfo
    from openmessaging import DelayedInfo as DelayedInfo
    from openmessaging import Depends as Depends
    from openmessaging import Durability as Durability
    from openmessaging import GroupConfig as GroupConfig
    from openmessaging import GroupInfo as GroupInfo
    from openmessaging import InterceptContext as InterceptContext
    from openmessaging import JsonCodec as JsonCodec
    from openmessaging import KeyValue as KeyValue
    from openmessaging import ListenerContext as ListenerContext
    from openmessaging import Message as Message
    from openmessaging import MessagePackCodec as MessagePackCodec
    from openmessaging import MessageReceipt as MessageReceipt
    from openmessaging import OMSDestinationException as OMSDestinationException
    from openmessaging import OMSMessageFormatException as OMSMessageFormatException
    from openmessaging import OMSRemoteException as OMSRemoteException
    from openmessaging import OMSRuntimeException as OMSRuntimeException
    from openmessaging import OMSSecurityException as OMSSecurityException
    from openmessaging import OMSTimeOutException as OMSTimeOutException
    from openmessaging import OMSTransactionException as OMSTransactionException
    from openmessaging import OMSUnsupportException as OMSUnsupportException
    from openmessaging import ProducerInterceptor as ProducerInterceptor
    from openmessaging import QueueInfo as QueueInfo
    from openmessaging import QueueMetaData as QueueMetaData
    from openmessaging import RedriveReport as RedriveReport
    from openmessaging import Reject as Reject
    from openmessaging import Replies as Replies
    from openmessaging import Request as Request
    from openmessaging import Retry as Retry
    from openmessaging import ScheduleInfo as ScheduleInfo
    from openmessaging import SendResult as SendResult
    from openmessaging import ServiceInfo as ServiceInfo
    from openmessaging import ServiceState as ServiceState
    from openmessaging import TransactionCheck as TransactionCheck
    from openmessaging import TransactionState as TransactionState
    from openmessaging import TransactionStateCheckContext as TransactionStateCheckContext
    from openmessaging import TransactionStateCheckListener as TransactionStateCheckListener
    from openmessaging import admin as admin
    from openmessaging import errors as errors
    from openmessaging import formats as formats
    from openmessaging import from_cloudevent as from_cloudevent
    from openmessaging import interceptors as interceptors
    from openmessaging import jobs as jobs
    from openmessaging import routing as routing
    from openmessaging import rpc as rpc
    from openmessaging import testing as testing
    from openmessaging import to_cloudevent as to_cloudevent
    from openmessaging import transactions as transactions
    from openmessaging import verify_callback as verify_callback
    from openmessaging.runtime.threads.access_point import AccessPoint, connect
    from openmessaging.runtime.threads.admin.resources import Extension, ResourceManager
    from openmessaging.runtime.threads.consuming.message import ReceivedMessage
    from openmessaging.runtime.threads.consuming.pull import PullConsumer
    from openmessaging.runtime.threads.consuming.push import PushConsumer
    from openmessaging.runtime.threads.consuming.router import Router
    from openmessaging.runtime.threads.consuming.stream import StreamingConsumer, StreamingIterator
    from openmessaging.runtime.threads.consuming.table import LiveTable, Table
    from openmessaging.runtime.threads.primitives import Future
    from openmessaging.runtime.threads.producing.producer import Producer
    from openmessaging.runtime.threads.producing.transaction import Transaction, TransactionalResult
    from openmessaging.runtime.threads.requesting.requester import ReplyStream
    from openmessaging.runtime.threads.requesting.service import ServiceEndpoint

__all__ = [
    "AccessPoint",
    "Extension",
    "Future",
    "LiveTable",
    "Producer",
    "PullConsumer",
    "PushConsumer",
    "ReceivedMessage",
    "ReplyStream",
    "ResourceManager",
    "Router",
    "ServiceEndpoint",
    "StreamingConsumer",
    "StreamingIterator",
    "Table",
    "Transaction",
    "TransactionalResult",
    "connect",
]

if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> Any:
        """Names of this API are loaded on first use; all others are those of `openmessaging`."""
        package = importlib.import_module("openmessaging")
        if name in __all__:
            module = package._WHERE[name].replace(".aio.", ".threads.")
            value = globals()[name] = getattr(importlib.import_module(f"openmessaging.{module}"), name)
            return value
        if not name.startswith("_") and name in {*package.__all__, *dir(package)}:
            return getattr(package, name)
        from openmessaging.model.arguments.other_words import missing_from_package

        raise missing_from_package(__name__, name)


def __dir__() -> list[str]:
    return sorted(__all__)
