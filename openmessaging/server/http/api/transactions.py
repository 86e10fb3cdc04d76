"""Endpoints for transactions: atomic send and ack, and prepared (two-phase) messages."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from openmessaging.model.destination import check_name, full_name
from openmessaging.model.driver.transaction import SHARED_PRODUCER_ID, InDoubt, Settlement, TransactionCheck
from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Message
from openmessaging.runtime.aio.producing.atomic_send import send_whole
from openmessaging.runtime.aio.producing.transaction import Preparer, stored_message
from openmessaging.runtime.packer import checked_records
from openmessaging.server.http.api.consumers import MAX_SECONDS, Receipts, receipt_of
from openmessaging.server.http.api.messages import (
    MAX_MESSAGES,
    MessageView,
    NewMessage,
    add_trace_context,
    to_message,
    to_view,
)
from openmessaging.server.http.api.names import InNamespace
from openmessaging.server.http.api.sends import MAX_SEND_BYTES, TIMEOUT, SentMessageList, sent_views
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged

TRANSACTION = "/v1/transactions/{transactionId}"


class SendPart(msgspec.Struct, forbid_unknown_fields=True):
    """Messages for one queue."""

    queue: str
    """Queue name, with or without a namespace."""
    messages: Annotated[list[NewMessage], Meta(min_length=1, max_length=MAX_MESSAGES)]
    """The messages to send, in order."""


class AckPart(msgspec.Struct, forbid_unknown_fields=True):
    """Messages to acknowledge."""

    queue: str
    """Queue name, with or without a namespace."""
    group: str
    """The name of the consumer group."""
    receipts: Receipts
    """The `receipt` of each received message."""


class SendAndAckRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A transaction."""

    send: Annotated[list[SendPart], Meta(max_length=100)] = []
    """The messages to send, by queue."""
    ack: Annotated[list[AckPart], Meta(max_length=100)] = []
    """The messages to acknowledge, by queue and group."""


_Times = Annotated[float, Meta(gt=0, le=MAX_SECONDS)]


class CheckTimes(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Timing of status checks for an undecided transaction, in seconds."""

    first: _Times = 6.0
    """Seconds until the first check."""
    interval: _Times = 30.0
    """Seconds from one check to the next."""
    limit: Annotated[int, Meta(ge=0, le=1_000_000)] = 15
    """Checks after which it becomes a dead letter."""
    expire: _Times = 86_400.0
    """Seconds after which it becomes a dead letter in any case."""


class NewTransaction(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """A message that stays invisible until it is committed."""

    queue: str
    """Queue name, with or without a namespace."""
    message: NewMessage
    """The message that a commit delivers."""
    producer: str = SHARED_PRODUCER_ID
    """The producer that answers status checks. Give each program its own: all that give none share the default."""
    check: CheckTimes = CheckTimes()
    """When the producer is asked about the transaction if it stays undecided."""


class PreparedTransaction(msgspec.Struct, rename="camel"):
    """A message that was prepared."""

    transaction_id: str
    """The id with which the transaction is committed or rolled back."""
    message_id: str
    """The id that the message got when it was sent."""


class TransactionView(msgspec.Struct, rename="camel"):
    """A prepared message that was neither committed nor rolled back."""

    transaction_id: str
    """The id with which the transaction is committed or rolled back."""
    queue: str
    """The queue's full name."""
    producer: str
    """The name of the producer that answers status checks."""
    prepared_timestamp: int
    """When it was prepared, in milliseconds since the epoch."""
    checks: int
    """Number of status checks so far."""
    next_check_timestamp: int
    """When the next status check is due, in milliseconds since the epoch."""
    message: MessageView
    """The message that a commit delivers."""


class TransactionList(msgspec.Struct):
    """Prepared messages that were neither committed nor rolled back, the oldest first."""

    transactions: list[TransactionView]
    """One entry for each undecided transaction."""


class TransactionCheckRequest(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """A producer's poll for status checks."""

    producer: str = SHARED_PRODUCER_ID
    """The name of the producer that answers status checks."""
    max_transactions: Annotated[int, Meta(ge=1, le=100)] = 10
    """The maximum number of transactions to return."""


class TransactionOutcome(msgspec.Struct):
    """The outcome of a transaction."""

    state: Literal["committed", "rolled back"]
    """How the transaction has ended."""


async def commit(request: Request) -> SentMessageList:
    """POST /v1/commit"""
    wanted: SendAndAckRequest = request.input
    namespace = request.query.namespace
    messages: list[Message] = []
    for part in wanted.send:
        queue = full_name(part.queue, namespace)
        messages += [to_message(each, queue) for each in part.messages]
    add_trace_context(messages, request)
    if len(messages) > MAX_MESSAGES or not (messages or wanted.ack):
        raise bad_argument(f"{len(messages):,} messages", next_step="Send or acknowledge something", field="send")
    settlements: list[Settlement] = []
    for done in wanted.ack:
        settlements += await _settlements(request, done, full_name(done.queue, namespace))
    driver = request.driver
    checked = checked_records(messages, driver.max_body_bytes)
    packer = request.app.clients.packer(request.client, driver)
    results = await send_whole(driver, packer, messages, checked, TIMEOUT, settlements)
    return SentMessageList(sent_views(results))


async def _settlements(request: Request, done: AckPart, queue: str) -> list[Settlement]:
    leases: dict[int, list[int]] = {}
    for text in dict.fromkeys(done.receipts):
        receipt = receipt_of(text, queue)
        leases.setdefault(receipt.lease_id, []).append(receipt.offset)
    group = check_name(done.group, "group")
    subscription = await request.app.clients.subscription(request.driver, queue, group, None)
    return [Settlement(subscription, lease_id, sorted(offsets)) for lease_id, offsets in leases.items()]


async def prepare(request: Request) -> PreparedTransaction:
    """POST /v1/transactions"""
    wanted: NewTransaction = request.input
    message = to_message(wanted.message, full_name(wanted.queue, request.query.namespace))
    add_trace_context([message], request)
    driver = request.driver
    packer = request.app.clients.packer(request.client, driver)
    producer = check_name(wanted.producer, "producer")
    check = wanted.check
    times = TransactionCheck(check.first, check.interval, check.limit, check.expire)
    prepared = await Preparer(driver, packer, producer, times, TIMEOUT).prepare(message)
    return PreparedTransaction(prepared.transaction_id, prepared.message_id)


async def list_transactions(request: Request) -> TransactionList:
    """GET /v1/transactions"""
    return _doubts(request, await request.driver.list_transactions())


async def check(request: Request) -> TransactionList:
    """POST /v1/transactions/check"""
    asked: TransactionCheckRequest = request.input
    producer = check_name(asked.producer, "producer")
    return _doubts(request, await request.driver.check_transactions(producer, asked.max_transactions))


async def decide(request: Request) -> TransactionOutcome:
    """POST /v1/transactions/{transactionId}/commit and …/rollback"""
    committed = request.path.endswith("/commit")
    await request.driver.end_transaction(request.params["transactionId"], committed)
    return TransactionOutcome("committed" if committed else "rolled back")


def _doubts(request: Request, found: list[InDoubt]) -> TransactionList:
    binary = request.binary
    return TransactionList(
        [
            TransactionView(
                each.transaction_id, each.destination, each.producer, each.prepared_ms, each.checks,
                each.next_check_ms, to_view(stored_message(each), binary=binary),
            )
            for each in found
        ]
    )  # fmt: skip


ROUTES: list[Route] = tagged(
    "transactions",
    Route(
        name="sendAndAck", method="POST", path="/v1/commit", handler=commit, query=InNamespace, input=SendAndAckRequest,
        answer=SentMessageList, errors=(1404, 1405, 1411, 1412, 1413, 1416), limit=MAX_SEND_BYTES,
        summary="Transaction: send and acknowledge together, or not at all",
    ),
    Route(
        name="prepareTransaction", method="POST", path="/v1/transactions", handler=prepare, query=InNamespace,
        input=NewTransaction, status=201, answer=PreparedTransaction, errors=(1404, 1405, 1411, 1412, 1413, 1416),
        limit=MAX_SEND_BYTES,
        summary="Prepare a message: stored, and invisible until it is committed",
    ),
    Route(
        name="listTransactions", method="GET", path="/v1/transactions", handler=list_transactions,
        answer=TransactionList,
        summary="List prepared messages that were neither committed nor rolled back",
    ),
    Route(
        name="checkTransactions", method="POST", path="/v1/transactions/check", handler=check,
        input=TransactionCheckRequest, answer=TransactionList,
        summary="List prepared messages that are due for a producer's status check",
    ),
    Route(
        name="commitTransaction", method="POST", path=f"{TRANSACTION}/commit", handler=decide,
        answer=TransactionOutcome,
        summary="Deliver a prepared message (idempotent)",
    ),
    Route(
        name="rollbackTransaction", method="POST", path=f"{TRANSACTION}/rollback", handler=decide,
        answer=TransactionOutcome,
        summary="Drop a prepared message (idempotent)",
    ),
)  # fmt: skip
