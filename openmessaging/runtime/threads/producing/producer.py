# Generated from openmessaging/runtime/aio/producing/producer.py by scripts/unasync.py: change that file instead.
"""The producer. `send` validates a message, `outbox.py` batches it, `runtime/packer.py` encodes it, a driver stores it.

Source: runtime interface 1.0.0, "producer"; batches and one-way sends as chosen there.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Unpack, cast, overload

from openmessaging.model.arguments.conversion import Key, Limit, convert, converting
from openmessaging.model.arguments.keywords import MessageFields, MessageHeaders, Properties
from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.driver.rpc import ServiceInfo
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import OMSRuntimeException, transaction_error, unsupported
from openmessaging.model.headers import LONG_MAX
from openmessaging.model.message import Message, Record, body_too_large
from openmessaging.model.spi import Capability
from openmessaging.model.timing import Seconds
from openmessaging.runtime.arguments import NO_BODY, count_of, either, message_of, messages_of, queue_of
from openmessaging.runtime.failures import LogLimiter
from openmessaging.runtime.interceptor import ProducerInterceptor, SendHooks, for_producers, logger
from openmessaging.runtime.packer import NamedPacker, Packer, checked_records, new_message
from openmessaging.runtime.result import SendResult, SendResults
from openmessaging.runtime.rpc import Replies, broker_timeout, check_timeout
from openmessaging.runtime.state import ServiceState
from openmessaging.runtime.threads.lifecycle import Service
from openmessaging.runtime.threads.primitives import Driver, Future, Lock, Task
from openmessaging.runtime.threads.producing.atomic_send import PackedSend, batches_for
from openmessaging.runtime.threads.producing.idempotent import OnceDriver, send_once
from openmessaging.runtime.threads.producing.outbox import Outbox
from openmessaging.runtime.threads.producing.transaction import Checker, Preparer, Transaction, TransactionalResult
from openmessaging.runtime.threads.requesting.requester import ReplyStream, Requester
from openmessaging.runtime.timing import due_from_now
from openmessaging.runtime.transaction_check import CheckFunction, TransactionStateCheckListener, check_of, check_times

if TYPE_CHECKING:
    from openmessaging.runtime.threads.access_point import AccessPoint
    from openmessaging.runtime.threads.admin.resources import Extension


@explains_attributes("producer")
class Producer(Service):
    """Sends messages. Create it with `access_point.create_producer`, then call `start` or use `with`."""

    _kind = "producer"

    def __init__(
        self,
        access_point: AccessPoint,
        *,
        linger: float,
        batch_bytes: int,
        buffer_bytes: int,
        timeout: float,
        compression: str,
        producer_id: str = "default",
        listener: TransactionStateCheckListener | CheckFunction | None = None,
        transaction_check: TransactionCheck | None = None,
        name: str | None = None,
    ) -> None:
        super().__init__()
        self._failures = LogLimiter()
        self._timeout = timeout
        self._compression = compression
        self._opening = Lock()
        self._requester: Requester | None = None
        self._opener: tuple[Task, list[Exception]] | None = None
        """The task that opens the requester, and its error."""
        self._access_point = access_point
        self._settings = (linger, batch_bytes, buffer_bytes, timeout)
        namespace = access_point.namespace
        self._packer = Packer(namespace, compression) if name is None else NamedPacker(namespace, compression, name)
        self._sequences: dict[str, int] = {}
        self._max_body = access_point.max_body_bytes
        self._producer_id = producer_id
        self._listener = listener
        self._transaction_check = check_times(transaction_check or TransactionCheck())
        self._checker: Checker | None = None
        self._preparer: Preparer = None  # type: ignore[assignment] # set once started
        self._interceptors: list[ProducerInterceptor] = [make(access_point.server) for make in for_producers]
        self._plain = False
        self._layered_driver: Driver | None = None
        """The driver to send through, if that has more layers than the access point's."""
        self._outbox: Outbox = None  # type: ignore[assignment] # set once started, which `_plain` and checks ensure

    def create_message(
        self,
        queue: str,
        body: object,
        *,
        key: str | None = None,
        message_key: str | None = None,
        properties: Properties | None = None,
        delay_time: int | None = None,
        **headers: Unpack[MessageHeaders],
    ) -> Message:
        """Create a message without sending it.

        Args:
            queue: bare or full name.
            body: bytes, text (sent as UTF-8), or a dict, list, dataclass, Struct or pydantic model (sent as JSON).
            key: messages with the same key go to the same partition, in order.
            message_key: the standard's name for `key`.
            properties: your own fields.
            delay_time: the standard's delay field, in ms.
            **headers: header fields by their Python names, such as `correlation_id` or `priority`. Also `delay`
                (seconds from sending to delivery), `deliver_at` (a datetime, local if naive, or seconds since the
                epoch) and `ttl` (seconds until it expires, counted from its due time if delayed, otherwise from now).

        Raises OMSMessageFormatException 1413 for a body over the driver's limit, otherwise 1400 naming the field;
        OMSRuntimeException 1418 for an invalid time.
        """
        if (
            type(body) is bytes
            and key is None
            and message_key is None
            and properties is None
            and not headers
            and len(body) <= self._max_body
        ):
            if delay_time is None:
                return Message(Record(body), queue)
            if type(delay_time) is int and 0 <= delay_time <= LONG_MAX:
                return Message(Record(body, None, None, {"delayTime": delay_time}), queue)
        fields: Any = headers
        if key is not None:
            fields["key"] = key
        if delay_time is not None:
            fields["delay_time"] = delay_time
        message = new_message(queue, body, message_key, properties, fields)
        if len(message.data) > self._max_body:
            raise body_too_large(len(message.data), self._max_body)
        return message

    @overload
    def send(self, message: Message, *, connection: object = None) -> SendResult: ...
    @overload
    def send(self, message: Sequence[Message], *, connection: object = None) -> Sequence[SendResult]: ...
    @overload
    def send(
        self, queue: str, body: object, *, connection: object = None, **fields: Unpack[MessageFields]
    ) -> SendResult: ...
    def send(  # type: ignore[misc]  # `queue=` arrives in `fields`
        self, message: Any = None, body: object = NO_BODY, **fields: Any
    ) -> SendResult | Sequence[SendResult]:
        """Send a message and return when it is stored.

        `send("orders", body, key=…)` takes the arguments of `create_message`; `send(message)` takes its result.
        `send([…])` stores a list of messages atomically.

        With `connection`, the send is a statement in the transaction of that database connection or session, and takes
        effect when you commit. The queues must be in the same PostgreSQL database. Of the result, only `message_id` and
        `destination` are known. A wrong connection raises 1418; errors of the database are those of its library.

        Waits while the buffer is full. When the caller is cancelled, the message may still be stored.

        Raises OMSRuntimeException 1503 unless started, 1410 on a timeout (full buffer or no response), 1418 for a
        partition that does not exist; OMSMessageFormatException 1400, 1411, 1413; OMSDestinationException 1404;
        OMSUnsupportException naming a header field that is not provided here.
        """
        if body is not NO_BODY or fields:
            connection = fields.pop("connection", None)  # as a parameter, it would slow `send(message)`
            if body is not NO_BODY or fields:
                message = self._message(message, body, fields)
            if connection is not None:
                self._require_started()
                self._require_here()
                results = self._send_joined(connection, messages_of(message))
                return results[0] if isinstance(message, Message) else results
        if self._plain:
            try:
                if isinstance(message, Message):
                    return self._outbox.put(message)
                if isinstance(message, list) and message:
                    return self._outbox.put_many(message)
            except RuntimeError:
                self._require_here()
                raise
            except AttributeError:
                messages_of(message)
                raise
        self._require_started()
        messages = messages_of(message)
        with SendHooks(self._interceptors, messages):
            if isinstance(message, Message):
                return self._outbox.put(message)
            return self._outbox.put_many(messages) if messages else []

    def _send_joined(self, connection: object, messages: Sequence[Message]) -> Sequence[SendResult]:
        from openmessaging.runtime.threads.producing.joined_send import send_joined  # Most programs need none of it.

        return send_joined(self, connection, messages)

    def _pack(self, messages: Sequence[Message]) -> PackedSend:
        """Do all of a send but storing it."""
        self._require_started()
        hooks = SendHooks(self._interceptors, messages)
        packed = PackedSend(hooks)
        try:
            if messages:
                checked = checked_records(messages, self._max_body)
                packed.batches = batches_for(self._driver, self._packer, messages, checked)
        except BaseException as failure:
            hooks.finish(failure)
            raise
        return packed

    def _message(self, queue: object, body: object, fields: dict[str, Any]) -> Message:
        return self.create_message(queue_of(fields.pop("queue", queue)), None if body is NO_BODY else body, **fields)

    @overload
    def send_async(self, message: Message) -> Future[SendResult]: ...
    @overload
    def send_async(self, message: Sequence[Message]) -> Future[SendResults]: ...
    @overload
    def send_async(self, queue: str, body: object, **fields: Unpack[MessageFields]) -> Future[SendResult]: ...
    def send_async(  # type: ignore[misc]  # `queue=` arrives in `fields`
        self, message: Any = None, body: object = NO_BODY, **fields: Any
    ) -> Future[SendResult] | Future[SendResults]:
        """Start a `send` and return a future of its result. Do not change the message until the future is done.

        The future may also fail with OMSRuntimeException 1502 if the buffer is full. Raises OMSRuntimeException 1503
        unless started.
        """
        if body is not NO_BODY or fields:
            message = self._message(message, body, fields)
        if self._plain and isinstance(message, Message):
            return self._outbox.submit(message)
        self._require_started()
        messages = messages_of(message)
        hooks = SendHooks(self._interceptors, messages) if self._interceptors else None
        future: Future[Any]
        future = self._outbox.submit(message) if isinstance(message, Message) else self._outbox.submit_many(messages)
        if hooks is not None:
            future.add_listener(lambda done: None if done.is_cancelled() else hooks.finish(done.get_throwable()))
            future.add_listener(self._log_if_failed)  # the hooks read the error, so the future would not log it
        return future

    @overload
    def send_oneway(self, message: Message | Sequence[Message]) -> None: ...
    @overload
    def send_oneway(self, queue: str, body: object, **fields: Unpack[MessageFields]) -> None: ...
    def send_oneway(  # type: ignore[misc]  # `queue=` arrives in `fields`
        self, message: Any = None, body: object = NO_BODY, **fields: Any
    ) -> None:
        """Fire and forget: never raises, and drops the message if the buffer is full.

        Failures are logged as warnings.
        """
        try:
            if body is not NO_BODY or fields:
                message = self._message(message, body, fields)
            for each in messages_of(message):
                future = self.send_async(each)
                if not self._interceptors:  # with them, `send_async` logs
                    future.add_listener(self._log_if_failed)
        except Exception as failure:
            self._log_failure(failure)

    def send_once(
        self, message: Message, *, once_key: Key | None = None, sequence: int | None = None, key: Key | None = None
    ) -> SendResult:
        """Send a message unless it is a duplicate; then the result describes the original and has `duplicate` set.

        Args:
            message: the message.
            once_key: a deduplication key, such as an order number, remembered for the queue's `deduplication_window`.
            sequence: for a named producer, a number that increases per queue (gaps are allowed), such as a line number.
                After a restart, continue after `last_sequence`.
            key: an alias of `once_key`. It is not the key of the message.

        Raises as `send`; OMSRuntimeException 1409 if another producer has taken this one's name, 1418 for a key without
        a window, a sequence without a producer name, or neither key nor sequence; OMSUnsupportException.
        """
        self._require_started()
        self._require(Capability.UNIQUE)
        message_of(message)
        if key is not None and not (type(key) is str and key.isascii()):
            key = convert(key, Key, "key")
        if once_key is not None:
            key = either("once_key", convert(once_key, Key, "once_key"), "key", key)
        if sequence is not None and type(sequence) is not int:
            sequence = convert(sequence, int, "sequence")
        if not self._interceptors:
            return send_once(self._driver, self._packer, message, key, sequence, self._timeout)
        with SendHooks(self._interceptors, (message,)):
            return send_once(self._driver, self._packer, message, key, sequence, self._timeout)

    @converting
    def last_sequence(self, queue: str) -> int:
        """The last sequence number stored in a queue under this producer's name before it started, or -1."""
        return self._sequences.get(self._packer.full(queue), -1)

    def transaction(self) -> Transaction:
        """Begin a transaction of sends and acknowledgements on any queues. Use it with `with`.

        Raises OMSRuntimeException 1503 unless started, OMSUnsupportException where the system has none.
        """
        self._require_started()
        self._require(Capability.TRANSACTIONS)
        return Transaction(self._outbox, self._interceptors, self._settings[2])

    def prepare(self, message: Message) -> TransactionalResult:
        """Store a message that stays invisible until you call `commit` on the result; `rollback` drops it.

        If neither is called, the transaction state check listener of a producer with the same producer id decides, even
        after a restart of either side; see `TransactionCheck`. The message gets a `transaction_id`.

        Raises as `send`; OMSTransactionException if this producer has no such listener; OMSRuntimeException 1502 if too
        many prepared messages are undecided.
        """
        self._require_started()
        self._require(Capability.PREPARE)
        message_of(message)
        if self._listener is None:
            step = "Give create_producer a transaction_state_check_listener"
            raise transaction_error("this producer has no listener for transaction checks", next_step=step)
        with SendHooks(self._interceptors, (message,)):
            return self._preparer.prepare(message)

    def _driver_with_recall(self) -> Driver:
        self._require_started()
        self._require(Capability.RECALL)
        return self._access_point.get_driver()

    def _require(self, capability: Capability) -> None:
        if capability not in self._outbox.capabilities:
            raise unsupported(capability, next_step="Send without, or use another system")

    @converting
    def cancel(self, queue: str, message_id: str) -> bool:
        """Cancel a delayed message. Returns True if it will never be delivered, False if it was already due, already
        cancelled or is unknown.

        Raises OMSDestinationException 1404 for a missing queue, OMSRuntimeException 1418 for an invalid message id,
        1503 unless started; OMSUnsupportException.
        """
        driver = self._driver_with_recall()
        return driver.cancel_delayed(self._access_point.full(queue), message_id)

    @converting
    def reschedule(
        self, queue: str, message_id: str, *, delay: Seconds | None = None, deliver_at: datetime | float | None = None
    ) -> bool:
        """Move a delayed message to `delay` seconds from now, or to `deliver_at`. It keeps its id.

        Returns and raises as `cancel`; OMSRuntimeException 1418 unless exactly one of the two is given.
        """
        due_ms = due_from_now(delay, deliver_at)
        driver = self._driver_with_recall()
        return driver.reschedule_delayed(self._access_point.full(queue), message_id, due_ms)

    def request(
        self, message: Message, timeout: Seconds | None = None, *, idempotent: bool = False, call_id: Key | None = None
    ) -> Message:
        """Send a request to a service and return its reply.

        Cancellation or a timeout cancels the request: a coroutine handler is cancelled, and a waiting request is never
        handled.

        Args:
            message: the request. The library sets its `correlation_id` and `expire_time`.
            timeout: seconds that the whole call may take; None: the producer's timeout.
            idempotent: allow redelivery if a service crashes while handling it. Otherwise it is handled at most once,
                and the error says what is known.
            call_id: makes the call durable under this id: it survives a timeout and the end of this process. Repeating
                it, from any process, returns the same reply without sending again; see `resume`. The queue needs a
                `deduplication_window`.

        Raises OMSRemoteException with the service's code and text; OMSRuntimeException 1503 if the queue has no
        service, the service stopped during the request, or the producer is not started; OMSTimeOutException 1410;
        otherwise as `send`.
        """
        timeout = check_timeout(self._timeout if timeout is None else timeout)
        message_of(message)
        requester, spent = self._requester, 0.0
        if requester is None:
            requester, spent = self._requester_within(message.destination, timeout)
        if type(idempotent) is not bool:
            idempotent = convert(idempotent, bool, "idempotent")
        if call_id is not None:
            call_id = convert(call_id, Key | None, "call_id")
        if not self._interceptors:
            return requester.request(message, timeout, idempotent, call_id, spent)
        with SendHooks(self._interceptors, (message,)):
            return requester.request(message, timeout, idempotent, call_id, spent)

    @converting
    def resume(self, queue: str, call_id: Key, timeout: Seconds | None = None) -> Message:
        """Return the reply to an earlier request with a `call_id`, made by any process.

        Replies are stored in the queue `<queue>.answers` with the `call_id` as key, for a week unless that queue was
        created with other settings.

        Args:
            queue: the service's queue.
            call_id: as given to `request`.
            timeout: seconds to wait for the reply; None: the producer's timeout.

        Raises as `request`; OMSDestinationException 1404 if no durable call was ever made to the queue.
        """
        self._require_started()
        timeout = check_timeout(self._timeout if timeout is None else timeout)
        from openmessaging.runtime.threads.requesting.durable_calls import resume  # It needs a reader, unlike sends.

        return resume(self._access_point.get_driver(), self._access_point.full(queue), call_id, timeout)

    @converting
    def request_all(
        self, message: Message, timeout: Seconds | None = None, *, count: Limit | None = None, idempotent: bool = False
    ) -> Replies:
        """Send a request to every service group of a queue and collect one reply from each.

        Args:
            message: the request.
            timeout: seconds after which the replies so far are returned; None: the producer's timeout.
            count: replies to wait for; None: one per group that serves the queue now.
            idempotent: see `request`.

        Raises OMSRuntimeException 1503 if the queue has no service; OMSTimeOutException 1410 if the time runs out
        before the request is sent. Errors from services are part of the result.
        """
        timeout = check_timeout(self._timeout if timeout is None else timeout)
        requester, spent = self._requester_within(message_of(message).destination, timeout)
        return requester.gather(message, timeout, count, idempotent, spent)

    @converting
    def request_stream(
        self, message: Message, timeout: Seconds | None = None, *, window: Limit = 64, idempotent: bool = False
    ) -> ReplyStream:
        """Request a stream of replies. Enter the result with `with` and iterate over it.

        The request is sent when the iteration begins. Items arrive once and in order; a service error ends the stream.

        Args:
            message: the request.
            timeout: seconds to wait for each item; None: the producer's timeout.
            window: maximum items in transit or unread before the service waits.
            idempotent: see `request`. A stream that has begun is never restarted.

        Raises OMSRuntimeException 1418 for a window below 1; the iteration raises as `request`.
        """
        timeout = check_timeout(self._timeout if timeout is None else timeout)
        message, window = message_of(message), count_of(window, "window", 1)
        return ReplyStream(self._requester_within, message, timeout, window, idempotent)

    @converting
    def services(self, queue: str | None = None) -> list[ServiceInfo]:
        """List the running services of one queue, or all. Raises OMSRuntimeException 1503 unless started."""
        requester = self._requester or self._open_requester()
        return requester.services(None if queue is None else self._access_point.full(queue))

    @converting
    def ping(self, service: ServiceInfo, timeout: Seconds | None = None) -> Message:
        """Ask a service for its `Statistics`, as JSON. Raises OMSRuntimeException 1503 when it is gone, 1410."""
        timeout = check_timeout(self._timeout if timeout is None else timeout)
        requester, spent = self._requester_within(service.queue, timeout)
        return requester.ping(service, timeout, spent)

    @property
    def late_replies(self) -> int:
        """The number of replies dropped because their request had ended or was already answered."""
        return self._requester.calls.late if self._requester is not None else 0

    def flush(self) -> None:
        """Wait until everything given to `send_async` and `send_oneway` before is stored or has failed.

        Raises OMSRuntimeException 1503 unless started.
        """
        self._require_started()
        self._outbox.flush()

    def add_interceptor(self, interceptor: ProducerInterceptor) -> None:
        """Append an interceptor."""
        self._interceptors.append(interceptor)
        self._enter(self._state)

    def remove_interceptor(self, interceptor: ProducerInterceptor) -> None:
        """Remove an interceptor if it is present."""
        self._interceptors = [each for each in self._interceptors if each is not interceptor]
        self._enter(self._state)

    def _intercept_like(self, other: Producer) -> None:
        if self._interceptors != other._interceptors:
            self._interceptors = list(other._interceptors)
            self._enter(self._state)

    def get_extension(self) -> Extension:
        """Return the accessor for queue metadata."""
        from openmessaging.runtime.threads.admin.resources import Extension

        return Extension(self._access_point)

    def leave(self) -> None:
        """Reset as in `Service.leave`, and forget the reply mailbox."""
        super().leave()
        self._opening = Lock()
        self._requester = self._opener = None

    def _requester_within(self, queue: str, timeout: float) -> tuple[Requester, float]:
        """Return the requester, and the seconds spent on opening it. Raises OMSTimeOutException 1410.

        The opening outlives the call: some systems take longer to create a mailbox than requests may take.
        """
        if self._requester is not None:
            return self._requester, 0.0
        self._require_started()
        if (self._access_point.get_driver()).in_process:
            return self._open_requester(), 0.0
        began = monotonic()
        while (requester := self._requester) is None:
            if (opener := self._opener) is None or opener[0].is_done():
                failures: list[Exception] = []
                opener = self._opener = Task(self._open_or_note, failures), failures
            if not opener[0].join(max(began + timeout - monotonic(), 0.0)):
                raise broker_timeout(self._access_point.full(queue), timeout)
            if opener[1]:
                raise opener[1][0]
        return requester, min(monotonic() - began, timeout)

    def _open_or_note(self, failures: list[Exception]) -> None:
        try:
            self._open_requester()
        except Exception as failure:
            failures.append(failure)

    def _open_requester(self) -> Requester:
        with self._opening:
            self._require_started()
            if self._requester is None:
                driver = self._access_point.get_driver()
                requester = Requester(driver, self._access_point.namespace, self._compression)
                self._requester = requester.open()
        return self._requester

    def _enter(self, state: ServiceState) -> None:
        super()._enter(state)
        self._plain = state is ServiceState.STARTED and not self._interceptors

    def _open(self) -> None:
        driver = self._layered_driver or self._access_point.get_driver()
        self._max_body = driver.max_body_bytes
        self._packer.namespace = self._access_point.namespace
        self._driver = driver
        if isinstance(self._packer, NamedPacker):
            if Capability.UNIQUE not in driver.capabilities:
                raise unsupported(Capability.UNIQUE, next_step="Create the producer without a name")
            opened = driver.open_producer(self._packer.name)
            self._sequences = opened.sequences
            self._packer.adopt(opened)
            self._outbox = Outbox(cast("Driver", OnceDriver(driver)), self._packer, *self._settings)
        else:
            self._outbox = Outbox(driver, self._packer, *self._settings)
        times = self._transaction_check
        self._preparer = Preparer(driver, self._packer, self._producer_id, times, self._timeout)
        if self._listener is not None and Capability.PREPARE in driver.capabilities:
            self._checker = Checker(driver, self._producer_id, check_of(self._listener), times)
        self._access_point.attach(self)

    def _close(self) -> None:
        self._access_point.detach(self)
        with self._opening:  # wait for a requester that is still opening
            requester, self._requester = self._requester, None
        if requester is not None:
            requester.close()
        if self._checker is not None:
            self._checker.stop()
            self._checker = None
        self._outbox.flush()
        self._outbox.close()
        self._log_suppressed(inf)

    def _log_if_failed(self, future: Future[Any]) -> None:
        if (failure := future.get_throwable()) is not None:
            self._log_failure(failure)

    def _log_failure(self, failure: BaseException) -> None:
        now = monotonic()
        self._log_suppressed(now)
        code = failure.code if isinstance(failure, OMSRuntimeException) else type(failure).__name__
        if self._failures.passes(code, now):
            logger.warning("a send has failed, and its message is dropped or may be: %s", failure)

    def _log_suppressed(self, now: float) -> None:
        for code, count in self._failures.suppressed(now):
            logger.warning("%d more send(s) have failed with the error %s", count, code)
