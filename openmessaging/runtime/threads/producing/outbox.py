"""The send path of a blocking producer.

`send` calls the driver in the caller's thread. Threads that arrive during a send queue up, and the first of them then
sends for all: one batch, one log entry and one sync (group commit). They wake each other in a chain to avoid contention
for the GIL. The main thread never joins, because Ctrl-C could stop it while others depend on it.

`send_async` and `send_oneway` are buffered. A background thread submits them as one batch per queue and partition,
after the linger if there is one.
"""

from __future__ import annotations

import atexit
import threading
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from threading import Event, get_ident
from time import monotonic
from typing import Any
from weakref import WeakSet

import msgspec

from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.driver.partly_refused import PartlyRefused
from openmessaging.model.driver.timed_call import TimedCall
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.limits import GATHERED_BYTES
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Placement
from openmessaging.runtime.packer import (
    ANYWHERE,
    OpenBatch,
    Packer,
    Route,
    checked_record,
    checked_records,
    is_directed,
)
from openmessaging.runtime.result import SendResult, SendResults, SentOrigin
from openmessaging.runtime.threads.primitives import Future, SupervisedTask, Task, in_callback
from openmessaging.runtime.threads.producing.atomic_send import send_whole
from openmessaging.runtime.timing import is_timed
from openmessaging.system.fork import at_fork

MIN_TIMEOUT = 0.1
"""Minimum timeout in seconds for a send that had to wait for the previous one."""


class _WaitingSend(msgspec.Struct, eq=False):
    """A thread that waits with its message: for its result, or to send a batch itself."""

    message: Message
    since: float
    woken: threading.Lock
    batch: list[_WaitingSend] | None = None
    """The batch to send, once this thread becomes the leader."""
    origin: SentOrigin | None = None
    failure: BaseException | None = None
    following: _WaitingSend | None = None


class Combiner:
    """Sends messages without header fields for the threads of one producer, each within `timeout` seconds where the
    driver can."""

    def __init__(self, driver: BlockingDriver, packer: Packer, batch_bytes: int, timeout: float) -> None:
        self._driver = driver
        send: Any = driver.send
        timed = isinstance(send, TimedCall)
        self._send_within = send.within if timed else lambda _, batches: send(batches)
        self._send_now = send.now if timed else lambda *_: None
        self._packer = packer
        self._batch_bytes = batch_bytes
        self._timeout = timeout
        self._mutex = threading.Lock()
        self._sending = False
        self._joined: list[_WaitingSend] = []

    def put_alone(self, message: Message, partition: int | None) -> SendResult:
        """Store one message as a batch of its own. Raises what the driver raises."""
        outgoing, origin = self._packer.pack_one(message.destination, partition, message.record)
        origin.placement = self._send_now(outgoing, None, True) or self._send_within(self._timeout, (outgoing,))[0]
        message.origin = origin
        message.position = 0
        return SendResult(origin, 0)

    def put(self, message: Message) -> SendResult:
        """Store a message without key or properties, with those of other threads if a send is running."""
        with self._mutex:
            if self._sending:
                joined = _WaitingSend(message, monotonic(), threading.Lock())
                joined.woken.acquire()
                self._joined.append(joined)
            else:
                self._sending = True
                joined = None
        if joined is not None:
            return self._wait(joined)
        try:
            return self.put_alone(message, None)
        finally:
            self._pass_on()

    def _wait(self, joined: _WaitingSend) -> SendResult:
        interrupted: BaseException | None = None
        while True:
            try:
                joined.woken.acquire()
                break
            except BaseException as cause:  # raised later, because other threads depend on this one
                interrupted = cause
        if joined.batch is not None:
            self._send(joined.batch)
        elif joined.following is not None:
            joined.following.woken.release()
        if interrupted is not None:
            raise interrupted
        if joined.failure is not None:
            raise joined.failure
        assert joined.origin is not None
        return SendResult(joined.origin, joined.message.position)

    def _send(self, batch: list[_WaitingSend]) -> None:
        """Send a batch as its leader."""
        try:
            name = self._packer.full(batch[0].message.destination)
            outgoing, origin = self._packer.pack(name, None, [joined.message.record for joined in batch])
            left = max(self._timeout - (monotonic() - batch[0].since), MIN_TIMEOUT)
            origin.placement = self._send_now(outgoing, None, True) or self._send_within(left, (outgoing,))[0]
        except BaseException as failure:
            for joined in batch:
                joined.failure = _for_others(failure) if joined is not batch[0] else failure
            if isinstance(failure, PartlyRefused) and len(failure.refusals) == len(batch):
                _resolve_each(batch, origin, failure)
        else:
            for position, joined in enumerate(batch):
                joined.message.origin = joined.origin = origin
                joined.message.position = position
        self._pass_on()
        for joined, following in pairwise(batch[1:]):
            joined.following = following
        if len(batch) > 1:
            batch[1].woken.release()

    def _pass_on(self) -> None:
        """Make the first waiting thread the leader of the next batch for its queue."""
        with self._mutex:
            if not self._joined:
                self._sending = False
                return
            first = self._joined[0]
            destination, size = first.message.destination, 0
            batch: list[_WaitingSend] = []
            rest: list[_WaitingSend] = []
            for joined in self._joined:
                size += len(joined.message.record.data)
                fits = joined.message.destination == destination and (size <= self._batch_bytes or not batch)
                (batch if fits else rest).append(joined)
            self._joined = rest
            first.batch = batch
        first.woken.release()


def _resolve_each(batch: list[_WaitingSend], origin: SentOrigin, failure: PartlyRefused) -> None:
    """Give each thread the outcome of its own message."""
    origin.placement = failure.placement
    for position, (joined, refusal) in enumerate(zip(batch, failure.refusals, strict=True)):
        joined.failure = refusal
        if refusal is None:
            joined.message.origin = joined.origin = origin
            joined.message.position = position


def _for_others(failure: BaseException) -> BaseException:
    """The error for the other threads of a batch: a driver error as it is, an interrupt as an unknown outcome."""
    if isinstance(failure, Exception):
        return failure
    step = "It may still have been stored"
    return error(Code.REQUEST_TIMEOUT, "the thread that sent this message with its own was interrupted", next_step=step)


class _LastList(threading.local):
    """The last list that the current thread has submitted."""

    answered: Event | None = None


_flushed_at_exit: WeakSet[Outbox] = WeakSet()


class Outbox:
    """The thread-safe send buffer of one producer. `timeout` limits the wait for space."""

    def __init__(
        self, driver: BlockingDriver, packer: Packer, linger: float, batch_bytes: int, buffer_bytes: int, timeout: float
    ) -> None:
        self._driver = driver
        self._packer = packer
        packer.driver = driver
        packer.capabilities = driver.capabilities
        packer.max_delay = driver.traits.max_delay
        self.capabilities = driver.capabilities
        self._linger = linger
        self._batch_bytes = batch_bytes
        self._buffer_bytes = buffer_bytes
        self._timeout = timeout
        self._max_body = driver.max_body_bytes
        self._combiner = Combiner(driver, packer, batch_bytes, timeout)
        self._main = threading.main_thread().ident
        self._open: dict[str, OpenBatch] = {}
        self._used = 0
        self._left = 0
        """Messages that were submitted and have no answer yet; `_used` are their bytes."""
        self._changed = threading.Condition()
        self._dispatching = threading.RLock()
        self._full = Event()
        self._collector: Task | None = None
        self._closed = False
        self._last_list = _LastList()
        self._in_flight: set[OpenBatch] = set()
        _flushed_at_exit.add(self)

    def put(self, message: Message) -> SendResult:
        """Store one message, in order after what this thread submitted."""
        if self._left:
            self._wait_for_earlier((message,))
        record = message.record
        if record.headers or len(record.data) > self._max_body:
            return self._put_whole((message,))[0]
        if record.message_key is None and not record.properties:
            return self._combiner.put_alone(message, None) if get_ident() == self._main else self._combiner.put(message)
        checked_record(message, self._max_body)
        if record.message_key is None:
            return self._combiner.put_alone(message, None)
        count = self._driver.partition_count(self._packer.full(message.destination))
        return self._combiner.put_alone(message, partition_of_key(record.message_key, count))

    def check(self, messages: Sequence[Message]) -> int:
        """Validate messages as `put_many` does, and return their size in bytes."""
        for message in messages:
            self._packer.full(message.destination)
        return checked_records(messages, self._max_body, self._packer.once).size

    def put_many(self, messages: Sequence[Message], settlements: Sequence[Settlement] | None = None) -> SendResults:
        """Store a list atomically, after this thread's earlier sends; with `settlements`, in one commit with those."""
        if self._left:
            self._wait_for_earlier(messages)
        return self._put_whole(messages, settlements)

    def _put_whole(self, messages: Sequence[Message], settlements: Sequence[Settlement] | None = None) -> SendResults:
        checked = checked_records(messages, self._max_body, self._packer.once)
        return send_whole(self._driver, self._packer, messages, checked, self._timeout, settlements)

    def submit(self, message: Message) -> Future[SendResult]:
        """Add a message, waiting only for space and for this thread's last list. Raises OMSTimeOutException."""
        future: Future[SendResult] = Future()
        try:
            record = checked_record(message, self._max_body, self._packer.once)
            if record.headers:
                self._packer.check_delay(record)
            name = self._packer.full(message.destination)
        except OMSRuntimeException as failure:
            future.set_exception(failure)
            return future
        size = len(record.data)
        self._wait_for_list()
        with self._changed:
            if not self._changed.wait_for(
                lambda: not self._used or self._used + size <= self._buffer_bytes, self._timeout
            ):
                step = "The broker is slow or unavailable: try again later"
                raise error(
                    Code.REQUEST_TIMEOUT, f"the producer's buffer stayed full for {self._timeout} s", next_step=step
                )
            if name not in self._open:
                self._open[name] = OpenBatch(name)
            batch = self._open[name]
            batch.add(record, message, future)
            batch.directed |= is_directed(message.record)
            batch.timed |= is_timed(message.record.headers)
            batch.marked |= record.headers is not None
            self._used += size
            self._left += 1
            if batch.size >= self._batch_bytes:
                self._full.set()
            if self._collector is None:
                self._collector = SupervisedTask("producer-batches", self._collect)
            self._changed.notify_all()
        return future

    def submit_many(self, messages: Sequence[Message]) -> Future[SendResults]:
        """Store a list in a background thread, once this thread's last list has its answer."""
        future: Future[SendResults] = Future()
        size = sum([len(message.record.data) for message in messages])
        self._wait_for_list()
        self._flush_open()
        earlier, answered = self._last_list.answered, Event()
        with self._changed:
            self._used += size
            self._left += len(messages)
        try:
            Task(self._put_for, tuple(messages), future, size, earlier, answered)
        except RuntimeError:  # no thread has started, and `flush` would wait for it
            self._release(size, len(messages))
            raise
        self._last_list.answered = answered
        return future

    def _wait_for_list(self) -> None:
        """Wait for the answer to this thread's last list, which the next send could overtake."""
        if (answered := self._last_list.answered) and not in_callback.get():
            answered.wait()

    def _wait_for_earlier(self, messages: Sequence[Message]) -> None:
        self._wait_for_list()
        self._flush_open()
        self._wait_for_batches(messages)

    def _wait_for_batches(self, messages: Sequence[Message]) -> None:
        """Wait for the batches in flight to the same queues. A system may store those on another path."""
        if self._in_flight and not (self._driver.in_process or in_callback.get()):
            names = {self._packer.full(message.destination) for message in messages}
            with self._changed:
                earlier = [batch for batch in list(self._in_flight) if batch.name in names]
                self._changed.wait_for(lambda: self._in_flight.isdisjoint(earlier), self._timeout)

    def flush(self) -> None:
        """Return when all that was submitted has been stored or has failed."""
        self._flush_open()
        with self._changed:
            self._changed.wait_for(lambda: not self._left)

    def close(self) -> None:
        """End the background thread; call `flush` first."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _put_for(
        self,
        messages: Sequence[Message],
        future: Future[SendResults],
        size: int,
        earlier: Event | None,
        answered: Event,
    ) -> None:
        if earlier is not None:  # a callback has not waited for it
            earlier.wait()
        try:
            self._wait_for_batches(messages)
            complete = partial(future.set_result, self._put_whole(messages))
        except Exception as failure:
            complete = partial(future.set_exception, failure)
        answered.set()  # before the callbacks, which may wait for the sender
        complete()
        self._release(size, len(messages))

    def _collect(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._open or self._closed)
                if self._closed and not self._open:
                    return
            if self._linger:
                self._full.wait(self._linger)
                self._full.clear()
            self._flush_open()

    def _flush_open(self) -> None:
        """Submit the open batches, one thread at a time to keep their order."""
        with self._dispatching:
            with self._changed:
                opened, self._open = self._open, {}
            for batch in opened.values():
                self._dispatch(batch)

    def _dispatch(self, batch: OpenBatch) -> None:
        if not batch.directed:
            self._submit(ANYWHERE, batch)
            return
        try:
            count = self._driver.partition_count(batch.name)
        except Exception as failure:
            self._fail(batch, failure)
            return
        for route, part in batch.split(count, partial(self._release, count=1)).items():
            self._submit(route, part)

    def _submit(self, route: Route, batch: OpenBatch) -> None:
        partition, _, priority = route
        try:
            outgoing, origin = self._packer.pack(
                batch.name, partition, batch.records, batch.attributes, batch.timed, priority
            )
            if outgoing.batch.size > GATHERED_BYTES and len(batch.messages) > 1:
                for half in batch.halves():
                    self._submit(route, half)
                return
            self._in_flight.add(batch)
            self._driver.submit(outgoing, partial(self._arrived, batch, origin))
        except Exception as failure:
            self._fail(batch, failure)

    def _arrived(
        self, batch: OpenBatch, origin: SentOrigin, placement: Placement | None, failure: BaseException | None
    ) -> None:
        if placement is not None:
            self._in_flight.discard(batch)
            batch.stored(origin, placement)
            self._release(batch.size, len(batch.messages))
        elif failure is not None:
            if isinstance(failure, PartlyRefused):
                batch.resolve_each(origin, failure)
            self._fail(batch, failure)

    def _fail(self, batch: OpenBatch, failure: BaseException) -> None:
        self._in_flight.discard(batch)
        batch.fail(failure)
        self._release(batch.size, len(batch.messages))

    def _release(self, size: int, count: int) -> None:
        with self._changed:
            self._used -= size
            self._left -= count
            self._changed.notify_all()


@atexit.register
def _send_the_rest() -> None:
    """At process exit, flush the producers that were not stopped."""
    for outbox in list(_flushed_at_exit):
        outbox.flush()


at_fork(after_in_child=_flushed_at_exit.clear)
