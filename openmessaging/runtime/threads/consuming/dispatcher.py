# Generated from openmessaging/runtime/aio/consuming/dispatcher.py by scripts/unasync.py: change that file instead.
"""The engine of a push consumer: fetches from one queue, calls the listener, renews leases and settles messages.

Fetched messages wait in worker queues: one per partition with one worker each, which keeps order, or a single one
shared by `concurrency` workers. Leases are renewed while messages wait or run; suspend and stop release waiting ones.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any

from openmessaging.model.batch import is_at_most_once
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Delivery, GroupInfo
from openmessaging.runtime.failures import LogLimiter, is_interrupt, text_of
from openmessaging.runtime.interceptor import (
    ON_ERROR,
    POST_RECEIVE,
    PRE_RECEIVE,
    InterceptContext,
    around,
    logger,
    run_post,
    run_pre,
)
from openmessaging.runtime.intervals import INTERVALS, Intervals
from openmessaging.runtime.lease import DeliveryOrigin, Lease, leased, offsets_of
from openmessaging.runtime.listener import ListenerContext, Reject, Retry
from openmessaging.runtime.threads.consuming.message import (
    ReceivedMessage,
    begin,
    by_lease,
    flush_and_close,
    settle_first,
)
from openmessaging.runtime.threads.lifecycle import end
from openmessaging.runtime.threads.primitives import (
    Event,
    Fetcher,
    Heartbeat,
    Subscription,
    Task,
    call,
    call_within,
    is_failure,
    sleep,
)

if TYPE_CHECKING:
    from openmessaging.runtime.threads.consuming.push import PushConsumer

MAX_BYTES = 8 << 20
"""Maximum bytes per fetch."""
RECENT = 5.0
"""Seconds for which a failed fetch is reported as a problem. A lasting fault fails again within this time."""

Unit = list[ReceivedMessage]
"""The messages of one listener call."""
LOOKUP_TIMEOUT = 2.0
"""Timeout in seconds for looking up a group's `max_delivery` for a log line."""


class _WorkerQueue:
    """Pending listener calls in order, and the number of workers running them."""

    __slots__ = ("units", "workers")

    def __init__(self) -> None:
        self.units: deque[Unit] = deque()
        self.workers = 0


class Dispatcher:
    """Serves one queue of a push consumer."""

    def __init__(
        self,
        consumer: PushConsumer,
        subscription: Subscription,
        failure_handler: FailureHandler,
        listener: Callable[..., Any],
        batch: bool,
    ) -> None:
        self.listener = listener
        self.batch = batch
        self._failure_handler = failure_handler
        self._consumer = consumer
        self._subscription = subscription
        self._mutex = threading.Lock()
        self._worker_queues: dict[int, _WorkerQueue] = {}
        self._held = 0
        self._working: dict[int, tuple[Unit, float]] = {}
        self._tasks: set[Task] = set()
        self._room = Event()
        self._stopping = False
        self._has_qos_1 = False
        """Whether a qos 1 message has arrived; from then on every unit is checked for them."""
        self._last_failure: tuple[float, BaseException] | None = None
        size = consumer.batch_size if batch else 1
        ahead = -(-consumer.prefetch // size)  # round up, or a partial batch would be a call of its own
        self._capacity = ((consumer.concurrency or 1) + ahead) * size
        self._fetch = Fetcher(self._on_fetched)
        self._keeper = Heartbeat(consumer.invisible_time / 3, self._renew, self._renew_from_thread)
        with self._mutex:  # workers read `_main`, so they must not start before it is set
            self._main = Task(self._run)

    def _run(self) -> None:
        while not self._stopping:
            if not self._consumer.resumed.wait_within(0.5):
                continue
            room = self._capacity - self._held
            if room <= 0:
                self._room.clear()
                if self._held >= self._capacity:
                    self._room.wait_within(None)
                continue
            try:
                self._fetch.run(
                    [(None, partial(self._subscription.fetch, room, MAX_BYTES))], self._consumer.intervals.fetch
                )
            except BaseException as failure:
                if self._stopping and isinstance(failure, Exception):
                    return
                if not is_failure(failure, ending=True):
                    raise
                logger.warning("receiving failed, trying again: %s", failure, exc_info=failure)
                self._last_failure = (monotonic(), failure)
                sleep(self._consumer.intervals.retry)

    def _on_fetched(self, _source: None, deliveries: list[Delivery]) -> None:
        before = None
        for lease, delivery in leased(self._subscription, deliveries):
            try:
                messages = lease.decode(delivery, ReceivedMessage, before)
            except Exception as failure:  # only this batch is affected
                self._nack_undecodable(lease, delivery, failure)
                continue
            before = messages[0].arrival
            self._enqueue(messages, before)

    def _enqueue(self, messages: list[ReceivedMessage], arrival: DeliveryOrigin) -> None:
        """Append the messages of one delivery to their worker queue."""
        self._has_qos_1 |= arrival.at_most_once and not self._consumer.transacts
        size = self._consumer.batch_size if self.batch else 1
        units = [messages[at : at + size] for at in range(0, len(messages), size)]
        with self._mutex:
            if self._stopping or not self._consumer.resumed.is_set():
                back = messages
            else:
                back = []
                shared = self._consumer.concurrency is not None
                backlog = self._worker_queues.setdefault(0 if shared else arrival.delivery.partition, _WorkerQueue())
                backlog.units.extend(units)
                self._held += len(messages)
                self._start_workers(backlog)
        release(back)

    def _nack_undecodable(self, lease: Lease, delivery: Delivery, failure: Exception) -> None:
        """Nack an undecodable delivery. It may have been damaged in transit, so it is retried after the back-off."""
        offsets = offsets_of(delivery)
        where = f"{delivery.destination}, partition {delivery.partition}, offsets {offsets.start} to {offsets.stop - 1}"
        logger.error("messages cannot be read, and are tried again later (%s): %s", where, failure)
        try:
            lease.nack(offsets, None, text_of(failure))
        except OMSRuntimeException as late:
            logger.warning("a message will be delivered again: %s", late)

    def _start_workers(self, backlog: _WorkerQueue) -> None:
        """Start as many workers as the queue needs and may have. Called under the mutex."""
        for _ in range(min((self._consumer.concurrency or 1) - backlog.workers, len(backlog.units))):
            backlog.workers += 1
            self._tasks.add(Task(self._work, backlog))

    def _work(self, backlog: _WorkerQueue) -> None:
        try:
            while (unit := self._next(backlog)) is not None:
                try:
                    self._handle(unit)
                finally:
                    with self._mutex:
                        del self._working[id(unit)]
                        self._held -= len(unit)
                    self._room.set()
        except BaseException:  # Ctrl-C or cancellation: replace this worker if the event loop continues
            with self._mutex:
                backlog.workers -= 1
                if not self._is_ending():
                    self._start_workers(backlog)
            raise

    def _next(self, backlog: _WorkerQueue) -> Unit | None:
        """Take the next unit, or unregister the worker and return None."""
        with self._mutex:
            if not backlog.units or self._stopping:
                backlog.workers -= 1
                self._tasks = {task for task in self._tasks if not task.is_done()}
                return None
            unit = backlog.units.popleft()
            self._working[id(unit)] = (unit, monotonic())
        last = unit[-1]
        if not last.lease.per_message:
            last.lease.begin(last.leased_offset + 1)
        return unit

    def _is_ending(self) -> bool:
        """Whether the consumer or its event loop is stopping, so that cancelled workers should exit."""
        return self._stopping or self._main.is_ending()

    def _handle(self, unit: Unit) -> None:
        contexts: list[InterceptContext] = []
        interceptors = self._consumer.interceptors()
        try:
            if unit[0].lease.per_message:
                begin(unit)
            if self._has_qos_1:
                unit = settle_first(unit)
                if not unit:
                    return
            with around(interceptors, "process", unit, self._consumer.group):
                try:
                    contexts.extend(run_pre(interceptors, PRE_RECEIVE, message) for message in unit)
                    self._listen(unit, contexts)
                except BaseException as failure:
                    if not is_failure(failure, ending=self._is_ending()):
                        raise
                    self._failure_handler.fail(unit, failure)
                    for message, context in zip(unit, contexts, strict=False):
                        run_post(interceptors, ON_ERROR, message, context, failure)
        except BaseException as failure:
            if not is_failure(failure, ending=self._is_ending()):
                if not is_interrupt(failure):  # after Ctrl-C the delivery counts: the message may have caused it
                    release(unit)
                raise
            self._failure_handler.fail(unit, failure)  # raised by an interceptor's `around`

    def _listen(self, unit: Unit, contexts: list[InterceptContext]) -> None:
        """Call the listener. A failing batch is bisected until the bad message is isolated."""
        interceptors = self._consumer.interceptors()
        attributes = contexts[0].attributes
        for other in contexts[1:]:
            attributes.update(other.attributes)
        context = ListenerContext(unit, attributes)
        try:
            call(self.listener, unit if self.batch else unit[0], context)
        except BaseException as failure:
            if not is_failure(failure, ending=self._is_ending()):
                raise
            rest = [index for index, message in enumerate(unit) if message.leased_offset in message.lease.pending]
            if self._has_qos_1:
                self._report_lost(unit, contexts, failure)
            for part in halves(rest) if len(rest) > 1 else ():
                self._listen([unit[index] for index in part], [contexts[index] for index in part])
            if len(rest) == 1:
                message = unit[rest[0]]
                self._failure_handler.fail([message], failure)
                run_post(interceptors, ON_ERROR, message, contexts[rest[0]], failure)
            return
        if self._consumer.auto_ack:
            self._settle(unit)
        for message, each in zip(unit, contexts, strict=True):
            run_post(interceptors, POST_RECEIVE, message, each)

    def _report_lost(self, unit: Unit, contexts: list[InterceptContext], failure: BaseException) -> None:
        """Log the qos 1 messages of a failed call, which are not redelivered."""
        interceptors = self._consumer.interceptors()
        for message, context in zip(unit, contexts, strict=True):
            if is_at_most_once(message.record):
                logger.warning("a listener failed on %s, of qos 1: it is lost", message.message_id, exc_info=failure)
                run_post(interceptors, ON_ERROR, message, context, failure)

    def _settle(self, unit: Unit) -> None:
        for lease, offsets in by_lease(unit):
            try:
                if len(offsets) > 1:
                    lease.ack([offset for offset in offsets if offset in lease.pending])
                elif offsets[0] in lease.pending:
                    lease.ack_one(offsets[0])
            except OMSRuntimeException as failure:
                logger.warning("a message will be delivered again: %s", failure)

    def _renew(self) -> None:
        """Renew leases. The messages of a call that exceeds `max_processing` are nacked one `invisible_time` later;
        other messages under the same lease are not affected."""
        alive, overdue = self._leases()
        for unit in overdue:
            self._nack_overdue(unit)
        for lease in alive:
            lease.renew(self._consumer.invisible_time)
        self._failure_handler.log_suppressed()

    def _renew_from_thread(self) -> None:
        """Renew leases from a thread while a listener blocks the event loop. Overdue calls are handled later."""
        for lease in self._leases()[0]:
            lease.renew_anywhere(self._consumer.invisible_time)

    def _leases(self) -> tuple[set[Lease], list[Unit]]:
        """Return the leases to renew and the overdue units."""
        now = monotonic()
        with self._mutex:
            working = list(self._working.values())
            waiting = [
                message for backlog in self._worker_queues.values() for unit in backlog.units for message in unit
            ]
        alive: set[Lease] = {message.lease for message in waiting}
        overdue: list[Unit] = []
        for unit, since in working:
            late = now - since - self._consumer.max_processing
            if late <= 0:
                alive.update([message.lease for message in unit])
            elif late >= self._consumer.invisible_time:
                overdue.append(unit)
        return alive, overdue

    def _nack_overdue(self, unit: Unit) -> None:
        """Nack the messages of an overdue listener call."""
        for lease, offsets in by_lease(unit):
            if pending := [offset for offset in offsets if offset in lease.pending]:
                with suppress(OMSRuntimeException):  # the lease has already expired
                    lease.nack(pending, None, f"the listener took longer than {self._consumer.max_processing:g} s")

    def problems(self) -> list[str]:
        """Current problems; see `PushConsumer.problems`."""
        now = monotonic()
        found = []
        if self._main.is_done() and not self._stopping:
            found.append("it has stopped receiving")
        if self._last_failure is not None and now - self._last_failure[0] < RECENT:
            found.append(f"receiving failed: {self._last_failure[1]}")
        with self._mutex:
            overdue = sum(now - since > self._consumer.max_processing for _, since in self._working.values())
        if overdue:
            found.append(f"{overdue} call(s) of the listener take longer than {self._consumer.max_processing:g} s")
        return found

    def suspend(self) -> None:
        """Pause fetching and release waiting messages; their deliveries do not count."""
        self._fetch.interrupt()
        with self._mutex:
            waiting = [
                message for backlog in self._worker_queues.values() for unit in backlog.units for message in unit
            ]
            for backlog in self._worker_queues.values():
                backlog.units.clear()
            self._held -= len(waiting)
        release(waiting)
        self._room.set()

    def wind_down(self) -> None:
        """Stop starting listener calls, permanently."""
        self._stopping = True
        self.suspend()

    def flush(self) -> None:
        """Wait until every acknowledgement made so far is durable."""
        self._subscription.flush()

    def stop(self, grace: float) -> None:
        """Wait up to `grace` seconds for running listeners, release the rest and close the subscription."""
        self.wind_down()
        deadline = monotonic() + grace
        self._main.join(1.0)
        self._main.cancel()
        end(list(self._tasks), deadline)
        with self._mutex:
            left = [message for unit, _ in self._working.values() for message in unit]
        release(left)
        self._keeper.stop()
        flush_and_close(self._subscription)


def release(messages: Sequence[ReceivedMessage]) -> None:
    """Release messages to the group without counting the delivery."""
    if messages:
        for lease, offsets in by_lease(messages):
            lease.release(offsets)


def halves(indices: Sequence[int]) -> tuple[Sequence[int], Sequence[int]]:
    """Split two or more indices into non-empty halves."""
    middle = len(indices) // 2
    return indices[:middle], indices[middle:]


class FailureHandler:
    """Nacks or rejects the messages that a listener failed on, and logs the failures.

    Args:
        describe: the driver's `describe_group`.
        max_delivery: the consumer's setting, used until the group's is known.
        intervals: says how often suppressed failures are summed up.
    """

    def __init__(
        self,
        describe: Callable[[str, str], Any],
        queue: str,
        group: str,
        max_delivery: int,
        intervals: Intervals = INTERVALS,
    ) -> None:
        self._describe = describe
        self._queue = queue
        self._group = group
        self._max_delivery = max_delivery
        self._is_known = False
        """Whether `_max_delivery` was read from the group."""
        self._limiter = LogLimiter(intervals.log_summary)

    def fail(self, messages: Sequence[ReceivedMessage], failure: BaseException) -> None:
        """Settle the messages of a failed listener call and log the exception."""
        returned = self._settle_failed(messages, failure)
        self.log_suppressed()
        last = isinstance(failure, Reject) or (messages[0].delivery_count or 1) >= self._max_delivery
        if self._limiter.passes((type(failure).__name__, last), monotonic()):
            self._log(messages, failure, returned)

    def _settle_failed(self, messages: Sequence[ReceivedMessage], failure: BaseException) -> bool:
        """Nack or reject messages; return whether the listener had left any unsettled."""
        returned = False
        for lease, offsets in by_lease(messages):
            pending = [offset for offset in offsets if offset in lease.pending]
            try:
                if not pending:
                    continue
                if isinstance(failure, Reject):
                    lease.reject(pending, failure.reason)
                elif isinstance(failure, Retry):
                    lease.nack(pending, failure.delay, failure.reason)
                else:
                    lease.nack(pending, None, text_of(failure))
                returned = True
            except OMSRuntimeException as late:
                logger.warning("a message will be delivered again: %s", late)
        return returned

    def log_suppressed(self) -> None:
        """Log the number of suppressed failures, once per interval."""
        for kind, count in self._limiter.suppressed(monotonic()):
            what = "exceptions of other kinds" if kind is None else kind[0]
            then = (
                f"dead letters are in {queue_of(self._queue, self._group)}" if kind and kind[1] else "they come again"
            )
            text = "the listener of %s (group %s) failed %d more times within %g s with %s; %s"
            logger.error(text, self._queue, self._group, count, self._limiter.interval, what, then)

    def _log(self, messages: Sequence[ReceivedMessage], failure: BaseException, returned: bool) -> None:
        """Log one failure, with its traceback unless it is a deliberate `Retry` or `Reject`."""
        count = messages[0].delivery_count or 1
        dead = returned and (isinstance(failure, Reject) or count >= self._limit(count))
        what = (
            messages[0].message_id
            if len(messages) == 1
            else f"{len(messages)} messages, the first {messages[0].message_id}"
        )
        where = f"in the dead-letter queue {queue_of(self._queue, self._group)}"
        if dead and isinstance(failure, Reject):
            logger.warning(
                "%s of %s is %s, because its listener rejected it: %s", what, self._queue, where, failure.reason
            )
        elif isinstance(failure, Retry) and returned and not dead:
            logger.info("%s of %s comes again, as its listener asked: %s", what, self._queue, failure.reason)
        else:
            then = f"it is {where}" if dead else "it comes again" if returned else "it was settled before"
            text = "the listener of %s (group %s) failed on delivery %d of %d of %s; %s"
            logger.error(text, self._queue, self._group, count, self._max_delivery, what, then, exc_info=failure)

    def _limit(self, count: int) -> int:
        """The group's `max_delivery`, looked up on the first failure and whenever delivery `count` may be the last."""
        if not self._is_known or count >= self._max_delivery:
            try:
                info: GroupInfo = call_within(LOOKUP_TIMEOUT, self._describe, self._queue, self._group)
                self._max_delivery = info.config.backoff.max_delivery
                self._is_known = True
            except Exception:  # fall back to the consumer's setting
                logger.debug("the settings of group %s are not known", self._group, exc_info=True)
        return self._max_delivery
