# Generated from openmessaging/runtime/aio/producing/transaction.py by scripts/unasync.py: change that file instead.
"""Producer transactions, and prepared (two-phase) messages with their checks.

A `Transaction` is buffered here and passed to `Driver.commit` in one call, so a rollback has nothing to undo and a
crash leaves all of it or nothing. A prepared message is stored at once by `Driver.prepare` and decided later.

Source: runtime interface 1.0.0, "prepare" and "transaction state check listener".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Self, Unpack, overload

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.arguments.keywords import MessageFields
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.batch import attributes_of, is_at_most_once
from openmessaging.model.driver.transaction import (
    SHARED_PRODUCER_ID,
    InDoubt,
    Preparation,
    Settlement,
    TransactionCheck,
)
from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSRuntimeException,
    OMSTransactionException,
    bad_argument,
    error,
    transaction_error,
)
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Delivery
from openmessaging.runtime.arguments import NO_BODY, messages_of, queue_of
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.interceptor import ProducerInterceptor, SendHooks, logger
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.packer import ANYWHERE, Packer, checked_record, is_directed, new_message, route_of
from openmessaging.runtime.result import SendResult
from openmessaging.runtime.state import TransactionState
from openmessaging.runtime.threads.consuming.message import ReceivedMessage, by_lease
from openmessaging.runtime.threads.primitives import Driver, Event, SupervisedTask, call, call_within, is_failure
from openmessaging.runtime.timing import is_timed
from openmessaging.runtime.transaction_check import CheckFunction, OwnTransactions, TransactionStateCheckContext

if TYPE_CHECKING:
    from openmessaging.runtime.threads.producing.outbox import Outbox

_AT_ONCE = 32
"""Transaction checks fetched per driver call."""
_GRACE = 5.0
"""Seconds that stopping waits for a check that runs."""
_UPGRADE_INTERVAL = 30.0
"""Seconds until `poll_checks` is tried again on a server that lacks it, in case that server was upgraded."""


class Transaction:
    """A set of sends and acknowledgements that take effect together or not at all.

    Create one with `Producer.transaction`:

    ```python
    with producer.transaction() as tx:
        tx.send("invoices", invoice)
        tx.ack(order)
    ```

    The transaction commits at the end of the block. If the block raises an exception, the transaction rolls back and
    the exception propagates. Use a transaction from one task or thread at a time.
    """

    def __init__(self, outbox: Outbox, interceptors: Sequence[ProducerInterceptor], limit_bytes: int) -> None:
        self._outbox = outbox
        self._interceptors = tuple(interceptors)
        self._limit_bytes = limit_bytes
        self._bytes = 0
        self._messages: list[Message] = []
        self._hooks: list[SendHooks] = []
        self._received: list[ReceivedMessage] = []
        self.state = TransactionState.OPEN
        """Whether the transaction is open, committed, rolled back or failed."""
        self.results: Sequence[SendResult] = ()
        """After the commit, one result for each message, in the order in which they were sent."""

    @overload
    def send(self, message: Message | Sequence[Message]) -> None: ...
    @overload
    def send(self, queue: str, body: object, **fields: Unpack[MessageFields]) -> None: ...
    @shows_options(MessageFields)  # type: ignore[misc]  # `queue=` arrives in `fields`
    def send(self, message: Any = None, body: object = NO_BODY, **fields: Any) -> None:
        """Add a message, or a list of messages, to the transaction.

        It takes the same messages and fields as `Producer.send`. Do not change a message until the transaction ends.

        Raises:
            OMSMessageFormatException: The message is invalid or too large, as in `Producer.send`.
            OMSRuntimeException: The transaction would exceed the producer's `buffer_bytes` (`ErrorKind.TOO_LARGE`).
            OMSTransactionException: The transaction has ended (`ErrorKind.TRANSACTION_STATE`).
        """
        self._require_open()
        if body is not NO_BODY or fields:
            key, properties = fields.pop("message_key", None), fields.pop("properties", None)
            queue = queue_of(fields.pop("queue", message))
            message = new_message(queue, None if body is NO_BODY else body, key, properties, fields)
        messages = messages_of(message)
        if not messages:
            return
        hooks = [SendHooks(self._interceptors, messages)] if self._interceptors else []
        size = self._outbox.check(messages)
        if self._bytes + size > self._limit_bytes and self._bytes:
            text = f"the transaction would hold {self._bytes + size:,} bytes, the limit is {self._limit_bytes:,}"
            raise error(
                Code.BAD_PARAMETER,
                text,
                next_step="Commit less at once, or raise the producer's buffer_bytes",
                kind=ErrorKind.TOO_LARGE,
            )
        self._bytes += size
        self._messages += messages
        self._hooks += hooks

    def ack(self, message: ReceivedMessage | Sequence[ReceivedMessage]) -> None:
        """Acknowledge received messages as part of the transaction. They may come from any queue and group.

        The messages stay in flight until the commit. After a rollback, acknowledge or nack them as usual. Messages with
        `qos=1` were already acknowledged when they were received.

        Raises:
            OMSRuntimeException: The message was already acknowledged, nacked or rejected (`ErrorKind.BAD_ARGUMENT`).
            OMSTransactionException: The transaction has ended (`ErrorKind.TRANSACTION_STATE`).
        """
        self._require_open()
        messages = list(message) if isinstance(message, Iterable) else [message]
        for each in messages:
            if not isinstance(each, ReceivedMessage):
                raise bad_argument(f"message: {shown(each)} is not a received message", field="message")
        messages = [each for each in messages if not is_at_most_once(each.record)]
        for each in messages:
            each.lease.check(each.leased_offset)
        self._received += messages

    def commit(self) -> Sequence[SendResult]:
        """Commit the transaction atomically, with the same durability as a send.

        The end of the block calls this for you, and a second call does nothing. If the commit raises an error, nothing
        was committed, unless the error is `indefinite`.

        Returns:
            One result for each message, in the order in which they were sent.

        Raises:
            OMSRuntimeException: The lease of an acknowledged message has expired, or the message was settled elsewhere
                (`ErrorKind.LEASE_EXPIRED`).
            OMSTransactionException: The transaction was rolled back, or an earlier commit failed
                (`ErrorKind.TRANSACTION_STATE`).
            OMSRuntimeException: Storing failed for one of the reasons that `Producer.send` lists.
        """
        if self.state is TransactionState.COMMITTED:
            return self.results
        self._require_open()
        self.state = TransactionState.FAILED  # until the commit succeeds
        leases = list(by_lease(self._received)) if self._received else []
        settlements = [Settlement(lease.settler, lease.id, offsets) for lease, offsets in leases]
        try:
            if self._messages or settlements:
                with ExitStack() as stack:
                    self.results = self._outbox.put_many(self._messages, _below_adapters(settlements, stack))
        except BaseException as failure:
            self._report(failure)
            raise
        self.state = TransactionState.COMMITTED
        for lease, offsets in leases:
            lease.settled(offsets)
        self._report(None)
        return self.results

    def rollback(self) -> None:
        """Discard the transaction. A second call does nothing.

        Raises:
            OMSTransactionException: `commit` was already called (`ErrorKind.TRANSACTION_STATE`).
        """
        if self.state is TransactionState.ROLLED_BACK:
            return
        self._require_open()
        self._roll_back(transaction_error("the transaction was rolled back"))

    def _roll_back(self, cause: BaseException) -> None:
        self.state = TransactionState.ROLLED_BACK
        self._report(cause)

    def _report(self, failure: BaseException | None) -> None:
        for hooks in self._hooks:
            hooks.finish(failure)

    def _require_open(self) -> None:
        if self.state is not TransactionState.OPEN:
            raise transaction_error(f"the transaction is over: {self.state}", next_step="Begin another one")

    def __enter__(self) -> Self:
        self._require_open()
        return self

    def __exit__(self, kind: object, value: BaseException | None, trace: object) -> None:
        if self.state is not TransactionState.OPEN:
            return
        if value is None:
            self.commit()
        else:
            self._roll_back(value)


@dataclass(eq=False)
class Preparer:
    """Stores the prepared messages of one producer, with the id and times for their checks."""

    driver: Driver
    packer: Packer
    producer_id: str
    times: TransactionCheck
    timeout: float
    own: OwnTransactions = field(default_factory=OwnTransactions)

    def prepare(self, message: Message) -> TransactionalResult:
        """Store a message that stays invisible until it is committed; see `Producer.prepare`."""
        name = self.packer.full(message.destination)
        record = checked_record(message, self.driver.max_body_bytes)
        partition, _, priority = ANYWHERE
        if is_directed(message.record):
            partition, _, priority = route_of(message, call(self.driver.partition_count, name))
        transaction_id = self.own.new_id()
        headers = {**(record.headers or {}), "transactionId": transaction_id}
        marked = Record(record.data, record.message_key, record.properties, headers)
        timed = is_timed(message.record.headers)
        batch, origin = self.packer.pack(name, partition, (marked,), attributes_of((marked,)), timed, priority)
        preparation = Preparation(batch, transaction_id, self.producer_id, self.times)

        # The result holds the transaction open. It is created first, because a check may arrive before `prepare` ends.
        result = TransactionalResult(self.driver, origin.header("messageId", 0), transaction_id, self.own)
        try:
            call_within(self.timeout, self.driver.prepare, preparation)
        except BaseException:
            self.own.release(transaction_id)
            raise

        message.origin = origin
        message.position = 0
        return result


class TransactionalResult:
    """A message that `Producer.prepare` has stored. It is delivered after you call `commit`.

    Until you call `commit` or `rollback`, and as long as you keep this object, no transaction check rolls it back.
    """

    def __init__(
        self, driver: Driver, message_id: str, transaction_id: str, own: OwnTransactions | None = None
    ) -> None:
        self._driver = driver
        self._own = own or OwnTransactions()
        self._own.hold(transaction_id, self)
        self.message_id = message_id
        """The id of the message, which it keeps when it is delivered."""
        self.transaction_id = transaction_id
        """The id of the transaction. The delivered message has it in its header."""
        self.state = TransactionState.OPEN
        """The decision made through this object. It does not reflect a decision by a transaction check."""

    def commit(self) -> None:
        """Deliver the message, and return when that decision is durable. A second call does nothing.

        Raises:
            OMSTransactionException: The message was rolled back by you or by a transaction check, or it was given up
                and is a dead letter (`ErrorKind.TRANSACTION_STATE`).
        """
        self._end(TransactionState.COMMITTED)

    def rollback(self) -> None:
        """Drop the message. A second call does nothing.

        Raises:
            OMSTransactionException: The message was already committed (`ErrorKind.TRANSACTION_STATE`).
        """
        self._end(TransactionState.ROLLED_BACK)

    def _end(self, wanted: TransactionState) -> None:
        if self.state is wanted:
            return
        if self.state is not TransactionState.OPEN:
            raise transaction_error(f"the transaction {self.transaction_id} is over: {self.state}")

        try:
            call(self._driver.end_transaction, self.transaction_id, wanted is TransactionState.COMMITTED)
        finally:
            # The hold also ends if the call fails, so that a check can decide the message instead.
            self._own.release(self.transaction_id)
        self.state = wanted

    def __repr__(self) -> str:
        return f"TransactionalResult({self.message_id}, transaction {self.transaction_id}, {self.state})"


class Checker:
    """Polls for in-doubt messages of a producer id and passes them to the check listener.

    Each poll also tells the broker which transactions the producer holds open, so that no other producer is asked.
    """

    def __init__(
        self, driver: Driver, producer_id: str, check: CheckFunction, times: TransactionCheck, own: OwnTransactions
    ) -> None:
        self._driver = driver
        self._producer_id = producer_id
        self._check = check
        self._own = own
        self._pause = max(min(times.first, times.interval, 2.0) / 2, 0.005)
        self._is_asking = False
        self._without_holds_until = -inf
        self._stopped = Event()

        if producer_id == SHARED_PRODUCER_ID:
            logger.warning(
                "a producer has a check listener but no producer id. It shares its checks with all such programs: "
                "their listeners can commit its prepared messages, and its own can roll back only those that it has "
                "prepared itself. Give create_producer a producer_id"
            )
        self._task = SupervisedTask("transaction-checker", self._run)
        self._holder = SupervisedTask("transaction-holder", self._keep_holds)

    def stop(self) -> None:
        """Stop polling, and let a running check finish."""
        self._stopped.set()
        for task in (self._task, self._holder):
            if not task.join(_GRACE):
                task.cancel()

    def _run(self) -> None:
        while not self._stopped.is_set():
            try:
                checks = self._poll(_AT_ONCE, self._own.held())
                if checks:
                    self._ask_all(checks)
                    continue
            except OMSRuntimeException as failure:
                logger.warning("asking for transaction checks failed, trying again: %s", failure)
            self._stopped.wait_within(self._pause)

        # The holds are given back, so that other producers can be asked at once. If this fails, they lapse soon.
        if self._own.held():
            with suppress(OMSRuntimeException):
                self._poll(0, [])

    def _keep_holds(self) -> None:
        """Renew the holds while a slow listener keeps `_run` from polling."""
        while not self._stopped.wait_within(self._pause):
            if self._is_asking and (held := self._own.held()):
                with suppress(OMSRuntimeException):  # `_run` logs the failure when it polls again.
                    self._poll(0, held)

    def _poll(self, count: int, held: list[str]) -> list[InDoubt]:
        """Renew the holds, and return up to `count` checks. Servers up to 0.5.0 have no holds, and only give checks."""
        driver = self._driver
        if monotonic() >= self._without_holds_until:
            try:
                return list(call(driver.poll_checks, self._producer_id, count, self._own.asker, held))
            except OMSRuntimeException as failure:
                if failure.kind != ErrorKind.UNSUPPORTED:
                    raise
                self._without_holds_until = monotonic() + _UPGRADE_INTERVAL

        return list(call(driver.check_transactions, self._producer_id, count)) if count else []

    def _ask_all(self, checks: Sequence[InDoubt]) -> None:
        self._is_asking = True
        try:
            for each in checks:
                if not self._stopped.is_set():
                    self._ask(each)
        finally:
            self._is_asking = False

    def _ask(self, doubt: InDoubt) -> None:
        """Call the listener for one message, and send its decision to the broker."""
        # This must be known before the listener runs. The work may finish just after the listener has found no record.
        may_roll_back = self._own.may_roll_back(doubt.transaction_id, self._producer_id)

        context = TransactionStateCheckContext(doubt.transaction_id)
        try:
            call(self._check, stored_message(doubt), context)
        except BaseException as failure:
            if not is_failure(failure, ending=True):
                raise
            logger.error(
                "the check of transaction %s failed: %s", doubt.transaction_id, text_of(failure), exc_info=failure
            )
            return

        is_ignored_rollback = not context.decision and not may_roll_back
        if context.decision is None or is_ignored_rollback:
            return

        self._own.release(doubt.transaction_id)
        try:
            call(self._driver.end_transaction, doubt.transaction_id, context.decision)
        except OMSTransactionException as decided:  # its producer or another check decided the other way
            logger.warning("the answer to the check of transaction %s came late: %s", doubt.transaction_id, decided)
        except OMSRuntimeException as failure:
            logger.warning("the answer to the check of %s is lost: %s", doubt.transaction_id, failure)


def stored_message(doubt: InDoubt) -> Message:
    """A prepared message as it was sent. Raises `Code.STORAGE_SERVICE_ERROR` for damaged bytes."""
    delivery = Delivery(doubt.destination, doubt.partition or 0, 0, doubt.prepared_ms, doubt.data, 0, 1)
    origin = DeliveryOrigin(delivery)
    return Message(origin.records[0], doubt.destination, origin, 0)


def _below_adapters(settlements: Sequence[Settlement], stack: ExitStack) -> list[Settlement]:
    """Map settlements to subscriptions that the driver knows. A worker of tasks may have put layers above those."""
    found = []
    for settlement in settlements:
        subscription: Any = settlement.subscription
        if subscription.is_adapter:
            found += _below_adapters(stack.enter_context(subscription.committing(settlement)), stack)
        else:
            found.append(settlement)
    return found
