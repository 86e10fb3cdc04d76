# Generated from openmessaging/runtime/aio/consuming/dispatcher.py by scripts/unasync.py: change that file instead.
"""The engine of a push consumer: fetches from one queue, calls the listener, renews leases and settles messages.

Fetched messages wait in worker queues: one per partition with one worker each, which keeps order, or a single one
shared by `concurrency` workers. Leases are renewed while messages wait or run; suspend and stop release waiting ones.

A batch is filled with what has been fetched, however it was sent, and never waits for more. Its messages have the same
partition and delivery count, but may be under several leases.

A call that exceeds its time limit is cancelled. If it does not end, it is abandoned and its worker replaced.

A quick listener in a thread takes its messages in `Runs`. With asyncio, that thread also runs the worker's code between
two calls, so each step that needs the event loop comes after a `come_back`.

If the consumer shares slots with others, each worker holds one.

A message that may have crashed a process waits in the `Quarantine`, so that it runs apart from others that may have.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Container, Sequence
from contextvars import ContextVar
from functools import partial
from itertools import islice
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from openmessaging.model.batch import is_at_most_once
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Delivery
from openmessaging.runtime.calls import CLEANUP, MAX_COPIES, Abandoned, Call
from openmessaging.runtime.failures import is_interrupt, text_of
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
from openmessaging.runtime.lease import Lease, leased, offsets_of
from openmessaging.runtime.listener import NOT_RUN, not_run
from openmessaging.runtime.prefetch import MAX_BYTES, Prefetch
from openmessaging.runtime.slots import Share
from openmessaging.runtime.state import STOPPED_RECEIVING
from openmessaging.runtime.threads.consuming.failure_handler import LOOKUP_TIMEOUT, FailureHandler
from openmessaging.runtime.threads.consuming.message import (
    ReceivedMessage,
    begin,
    by_lease,
    flush_and_close,
    release,
    settle_first,
)
from openmessaging.runtime.threads.consuming.quarantine import Quarantine
from openmessaging.runtime.threads.consuming.reception import Reception
from openmessaging.runtime.threads.consuming.results import ResultSender
from openmessaging.runtime.threads.consuming.runs import Runs, acknowledge, is_quick
from openmessaging.runtime.threads.consuming.workers import Unit, Worker, WorkerQueue
from openmessaging.runtime.threads.lifecycle import end
from openmessaging.runtime.threads.primitives import (
    Alarm,
    Event,
    Fetcher,
    Heartbeat,
    Interruptible,
    Subscription,
    SupervisedTask,
    Task,
    call_within,
    is_failure,
    isolated,
    sleep,
)
from openmessaging.system.fork import exit_if_forked
from openmessaging.system.user_threads import left_running, still_running

if TYPE_CHECKING:
    from openmessaging.runtime.threads.consuming.push import PushConsumer

PATIENCE = 0.5
"""Seconds after which fetched messages that no call has taken go back to the group."""

make_way: ContextVar[Callable[[], None]] = ContextVar("make_way", default=lambda: None)
"""In a listener, the function that lets the next call begin, because this one only waits for its commit from now on."""


class Dispatcher:
    """Serves one queue of a push consumer.

    Args:
        queue: its full name.
        partitioned: whether the queue may have several partitions.
        hands_back: whether a release is cheap and keeps both the order and the count of deliveries.
        owns_partitions: whether no other consumer could have the messages that wait here.
        describe: looks the group up.
    """

    def __init__(
        self,
        consumer: PushConsumer,
        subscription: Subscription,
        reception: Reception,
        failure_handler: FailureHandler,
        listener: Callable[..., Any],
        batch: bool,
        *,
        queue: str,
        partitioned: bool,
        hands_back: bool,
        owns_partitions: bool,
        describe: Callable[[], Any],
    ) -> None:
        self.listener = listener
        self.batch = batch
        self._failure_handler = failure_handler
        self._describe = describe
        self._consumer = consumer
        self._subscription = subscription
        self._pid = os.getpid()
        self._mutex = threading.Lock()
        self._worker_queues: dict[int, WorkerQueue] = {}
        self._held = 0
        self.received = 0
        """The number of messages that have come for the listener so far."""
        self._workers: dict[Worker, None] = {}
        self._tasks: set[Task] = set()
        """The workers' tasks, and those that settle the messages of abandoned calls."""
        self._abandoned = Abandoned()
        self._abandoned_tasks: list[Task] = []
        self._room = Event()
        self._stopping = False
        self._has_qos_1 = False
        """Whether a qos 1 message has arrived; from then on every unit is checked for them."""
        self._reception = reception
        self._size = consumer.batch_size if batch else 1
        self._concurrency = consumer.concurrency or 1
        self._looks_across = partitioned and consumer.concurrency is None
        """Whether it runs a call per partition. A fetch cannot name one, so only fetching ahead finds work for all."""
        may_grow = consumer._has_default_prefetch and (hands_back or owns_partitions)
        self._prefetch = Prefetch(
            consumer.prefetch, self._size, self._concurrency, looks_across=self._looks_across, may_grow=may_grow
        )
        most_held = (self._concurrency + self._prefetch.most_calls) * self._size
        self._to_report = 0 if subscription.reported is None else most_held
        """Messages still to be reported one by one: as many as a process that crashed can have held. The server asks
        that of the first fetch, which here is small."""
        self._pace: float | None = None
        """Seconds per call, as a moving average."""
        self._hand_back_at = 0.0 if hands_back else inf
        """When to check for messages that have waited too long."""
        self._alarm = Alarm(self._check_calls)
        self._now = self._alarm.now
        self._quarantine = Quarantine(failure_handler, self._alarm, keeps_order=self._concurrency == 1)
        self._runs = Runs(self._alarm)
        self._has_runs = consumer._has_runs and not batch
        self._results = ResultSender(queue, consumer.group, consumer.intervals.retry, self._now)
        self._fetch = Fetcher(self._on_fetched)
        self._share = None if consumer._slots is None else Share(consumer._slots, self._wake, self._fetch.interrupt)
        self._keeper = Heartbeat(consumer.invisible_time / 3, self._renew, self._renew_from_thread)
        subscription.on_revoke(self._release_partitions)
        subscription.on_lost(self._on_lost)
        with self._mutex:  # workers read `_main`, so they must not start before it is set
            self._main = SupervisedTask("listener-fetcher", self._run)

    def _run(self) -> None:
        while not self._stopping:
            if not self._consumer.resumed.is_set():
                self._consumer.resumed.wait_within(0.5)
                continue
            try:
                self._fetch_or_wait()
            except BaseException as failure:
                if self._stopping and isinstance(failure, Exception):
                    return
                if not is_failure(failure, ending=True):
                    raise
                self._reception.fetch_failed(failure)
                sleep(self._consumer.intervals.retry)

    def _fetch_or_wait(self) -> None:
        self._room.clear()
        wait = self._consumer.intervals.fetch
        share = self._share
        waiting = 0 if share is None else sum(len(each.units) for each in self._worker_queues.values())
        if (waiting or self._held > self._concurrency) and self._hand_back_at < inf:
            now = self._now()
            if now >= self._hand_back_at:
                self._hand_back(now)
                return
            wait = min(wait, self._hand_back_at - now)
            self._alarm.ring_by(self._hand_back_at)
        if self._prefetch.has_turned_slow(self._pace):
            self._release_buffered()
            return
        ahead = self._prefetch.calls(self._pace)
        room = (self._concurrency + ahead) * self._size - self._held + self._quarantine.room()
        if self._size > 1 and not self._looks_across:
            room -= self._unused_places()
        if share is not None and room > 0:
            has_enough = waiting > ahead // 2 and not self._looks_across  # a fetch costs more than a quick call
            room = 0 if has_enough else min(room, share.room(ahead, waiting) * self._size)
        if self._stopping or not self._consumer.resumed.is_set():
            return
        if self._abandoned.is_full():
            self._room.wait_within(self._consumer.intervals.retry)
        elif room <= 0:
            self._room.wait()
        else:
            self._fetch.run([(None, partial(self._subscription.fetch, room, MAX_BYTES))], wait)

    def _unused_places(self) -> int:
        """The number of messages by which the running batches are short. Fetching just that many would make the next
        batch short too, and so on through a whole backlog."""
        with self._mutex:
            batches = [worker.unit for worker in self._workers if worker.unit and not worker.has_made_way]
            for backlog in self._worker_queues.values():
                starting = sum(worker.backlog is backlog and not worker.unit for worker in self._workers)
                batches += [unit for unit, _ in islice(backlog.units, starting)]
            return sum(self._size - len(batch) for batch in batches)

    def _hand_back(self, now: float) -> None:
        """Release the waiting messages if the first has waited too long, as when a quick listener has become slow.

        No fetch may run meanwhile: what it brings would overtake them.
        """
        with self._mutex:
            oldest = min((each.units[0][1] for each in self._worker_queues.values() if each.units), default=now)
            busy = now - max((worker.since for worker in self._workers if worker.unit), default=now)
        patience = max(PATIENCE, min(busy / 2, self._consumer.invisible_time / 3))  # less often during a long call
        if now < oldest + patience:
            self._hand_back_at = oldest + patience
            return
        if self._share is not None and now < (next_turn := oldest + self._turn_seconds()):
            self._hand_back_at = min(next_turn, now + self._consumer.invisible_time / 3)  # the limit may be lifted
            return
        self._hand_back_at = now + patience
        self._pace = max(self._pace or 0.0, busy)
        self._release_waiting()
        if self._share is not None:
            self._share.keep_place()
        try:
            self._subscription.flush()
        except OMSRuntimeException as failure:
            logger.warning("a message will be delivered again: %s", failure)
        self._release_buffered()
        self._room.wait_within(PATIENCE / 2)  # idle consumers get the first chance, unless a call ends

    def _release_buffered(self) -> None:
        """Release what the driver holds. After large fetches, it has received the next one in advance."""
        if self._subscription.release_buffered is not None:
            self._subscription.release_buffered()

    def _turn_seconds(self) -> float:
        """The time between two deliveries under the group's rate limit, which a released message would wait again."""
        try:
            rate: float | None = (call_within(LOOKUP_TIMEOUT, self._describe)).rate_limit
        except OMSRuntimeException, TimeoutError:  # the right to receive may not include this
            return 0.0
        return 1 / rate if rate else 0.0

    def _on_fetched(self, _source: None, deliveries: list[Delivery]) -> None:
        before = None
        fetched: list[Unit] = []
        if self._share is not None and deliveries:
            self._share.has_fetched()
        for lease, delivery in leased(self._subscription, deliveries, forgives_loss=True):
            try:
                messages = lease.decode(delivery, ReceivedMessage, before)
            except Exception as failure:  # only this batch is affected
                self._nack_undecodable(lease, delivery, failure)
                continue
            if self._to_report > 0:
                self._to_report -= len(messages)
                lease.per_message = True
                if self._share is not None:  # The messages may have to wait for a slot.
                    lease.announce_reports()
            before = messages[0].arrival
            self._has_qos_1 |= before.at_most_once and not self._consumer.transacts
            fetched.append(messages)

        if fetched:
            self._note_fetch(fetched)
            self._enqueue(fetched)

    def _note_fetch(self, fetched: list[Unit]) -> None:
        # Where a crash counts against all fetched messages, few should wait beside a suspect or on their last attempt.
        if all(map(self._quarantine.is_exempt, fetched)):
            self._prefetch.grow([len(message.record.data) for messages in fetched for message in messages])
        elif self._subscription.in_flight_tracker is None and any(map(self._quarantine.may_be_last_crash, fetched)):
            self._prefetch.pause()
        else:
            self._prefetch.shrink()

    def _enqueue(self, fetched: list[Unit]) -> None:
        """Append the messages of each delivery to their worker queue, or release them if no call may start."""
        now = self._now()
        is_shared = self._consumer.concurrency is not None

        with self._mutex:  # held for the whole fetch, so that no worker takes a batch that is still being filled
            if not self._stopping and self._consumer.resumed.is_set() and not self._abandoned.is_full():
                grown: dict[int, WorkerQueue] = {}
                for messages in fetched:
                    key = 0 if is_shared else messages[0].arrival.delivery.partition
                    if key not in grown:
                        grown[key] = self._worker_queues.setdefault(key, WorkerQueue())
                    self._append(grown[key], messages, now)

                for backlog in grown.values():
                    self._start_workers(backlog)
                return

        for messages in fetched:
            release(messages)

    def _append(self, backlog: WorkerQueue, messages: Unit, now: float) -> None:
        """Divide the messages of one delivery into units. Called under the mutex."""
        self._held += len(messages)
        self.received += len(messages)
        size = self._size
        if size > 1 and self._has_hung(messages):
            size = 1  # that is probably the fault of only one

        if size > 1 and (batch := self._batch_to_fill(backlog, messages[0].arrival.delivery)):
            free = size - len(batch)
            batch.extend(messages[:free])
            messages = messages[free:]

        for at in range(0, len(messages), size):
            backlog.units.append((messages[at : at + size], now))

    def _batch_to_fill(self, backlog: WorkerQueue, delivery: Delivery) -> Unit | None:
        """The waiting batch that a delivery may join, if any. Called under the mutex."""
        # A message that crashes the process would take its whole batch with it to the dead-letter queue.
        has_failed_often = delivery.attempt > max(self._failure_handler.max_delivery // 2, 1)
        if has_failed_often:
            return None

        batch = backlog.last_unit(delivery.partition)
        if batch is None or batch[0].arrival.delivery.attempt != delivery.attempt or self._has_hung(batch):
            return None
        return batch

    def _has_hung(self, messages: Unit) -> bool:
        """Whether one of the messages is in an abandoned call that still runs."""
        return bool(self._abandoned) and any(self._abandoned.copies(message.message_id) for message in messages)

    def _nack_undecodable(self, lease: Lease, delivery: Delivery, failure: Exception) -> None:
        """Nack an undecodable delivery. It may have been damaged in transit, so it is retried after the back-off."""
        offsets = offsets_of(delivery)
        where = f"{delivery.destination}, partition {delivery.partition}, offsets {offsets.start} to {offsets.stop - 1}"
        logger.error("messages cannot be read, and are tried again later (%s): %s", where, failure)
        try:
            lease.nack(offsets, None, text_of(failure))
        except OMSRuntimeException as late:
            logger.warning("a message will be delivered again: %s", late)

    def _start_workers(self, backlog: WorkerQueue) -> None:
        """Start as many workers as the queue needs and may have. Called under the mutex."""
        if backlog.is_blocked:
            return

        for _ in range(min(self._concurrency - backlog.workers, len(backlog.units))):
            if self._share is not None and not self._share.take():
                return
            backlog.workers += 1
            worker = Worker(backlog)
            self._workers[worker] = None
            worker.task = Task(self._work, worker)
            self._tasks.add(worker.task)

    def _wake(self) -> None:
        with self._mutex:
            self._start_in_turn()
        self._room.set()

    def _start_in_turn(self) -> None:
        """Start workers for the slots that can be had, first where none has had one lately. Called under the mutex."""
        for key, backlog in list(self._worker_queues.items()) if not self._is_ending() else ():
            before = backlog.workers
            self._start_workers(backlog)
            if backlog.workers > before:
                self._worker_queues[key] = self._worker_queues.pop(key)

    def _work(self, worker: Worker) -> None:
        worker.thread, worker.waits = threading.get_ident(), Interruptible()
        left_running.set(worker.threads)
        make_way.set(partial(self._make_way, worker))
        try:
            worker.visitor.run(self._make_calls, worker)
        except BaseException:  # Ctrl-C or cancellation: replace this worker if the event loop continues
            with self._mutex:
                if not worker.is_abandoned:
                    self._remove(worker)
                    if not self._is_ending():
                        self._start_workers(worker.backlog)
            raise
        finally:
            # Tasks that the listener started keep the worker in their context. The collector does not look into
            # messages, so it could never free a driver that reaches one of its own.
            if not worker.is_abandoned:
                worker.unit, worker.part, worker.contexts, worker.call = [], [], [], None

    def _make_calls(self, worker: Worker) -> None:
        while unit := self._next(worker):
            if worker.run_until is None:
                isolated(self._handle, worker, unit)
                continue

            try:
                self._make_run(worker, unit)
            finally:
                self._runs.end([worker])

    def _make_run(self, worker: Worker, unit: Unit) -> None:
        try:
            while unit:
                isolated(self._handle, worker, unit)
                unit = self._next_in_run(worker)
        finally:
            worker.visitor.come_back()

    def _next(self, worker: Worker) -> Unit:
        """Finish a worker's unit and take the next. If there is none, the worker is removed."""
        now = self._now()
        with self._mutex:
            if worker.is_abandoned:
                return []
            if worker.unit and not worker.has_made_way:
                self._note_pace(now - worker.since)
            done, share = len(worker.unit), self._share
            self._quarantine.forget(worker.unit)
            must_end = (
                not worker.backlog.units
                or self._stopping
                or (share is not None and done and not share.keeps(in_turn=len(self._worker_queues) > 1))
            )
            unit = [] if must_end else self._quarantine.take(worker.backlog)
            if not unit:
                self._remove(worker)
                return []
            self._held -= done
            worker.unit = unit
            worker.since = now
            if self._has_runs and self._is_worth_a_run(unit, worker.backlog):
                self._runs.begin(worker, self._consumer.max_processing)
        if done or share is not None:
            self._room.set()
        if len(unit) > 1:
            for lease, offsets in by_lease(unit):
                if not lease.per_message:
                    lease.begin(offsets[-1] + 1)
        elif not (lease := unit[0].lease).per_message:
            lease.begin(unit[0].leased_offset + 1)
        return unit

    def _is_worth_a_run(self, unit: Unit, backlog: WorkerQueue) -> bool:
        """Whether another call will probably follow that of a unit within a run. Called under the mutex."""
        return is_quick(self._pace) and bool(backlog.units) and self._may_be_in_run(unit)

    def _may_be_in_run(self, unit: Unit) -> bool:
        """Whether a unit may be acknowledged late. If a crash could make it a suspect or a dead letter, it may not."""
        return not unit[0].lease.per_message and self._quarantine.is_exempt(unit)

    def _next_in_run(self, worker: Worker) -> Unit:
        """Finish a worker's unit and take the next, unless its run ends here. Any thread may call this."""
        now = self._now()
        with self._mutex:
            backlog, until = worker.backlog, worker.run_until
            if until is None or now >= until or self._stopping:
                return []
            if not backlog.units or backlog.is_blocked or not self._may_be_in_run(backlog.units[0][0]):
                return []

            self._note_pace(now - worker.since)
            self._held -= 1
            unit = worker.unit = backlog.units.popleft()[0]
            worker.since = now

        unit[0].lease.begin(unit[0].leased_offset + 1)
        return unit

    def _note_pace(self, took: float) -> None:
        """Add the duration of a call to the moving average. Called under the mutex."""
        pace = self._pace
        self._pace = took if pace is None else pace + (took - pace) / 8

    def _end_runs(self) -> None:
        """End all runs. No thread then starts a call by itself, and all finished messages are acknowledged."""
        if self._has_runs:
            with self._mutex:
                workers = list(self._workers)
            self._runs.end(workers)

    def _make_way(self, worker: Worker) -> None:
        """Give a worker's place to another, and let it end after its call. A batch may yet be tried again in halves,
        so it keeps its place."""
        with self._mutex:
            if len(worker.unit) > 1 or worker.has_made_way or worker.is_abandoned:
                return
            self._note_pace(self._now() - worker.since)
            backlog, worker.backlog = worker.backlog, WorkerQueue()
            worker.has_made_way = True
            worker.backlog.workers += 1
            backlog.workers -= 1
            if self._share is not None:
                self._share.give()
                self._start_in_turn()
            elif not self._stopping:
                self._start_workers(backlog)
        self._room.set()

    def _remove(self, worker: Worker) -> None:
        """Forget a worker and its unit. Called under the mutex."""
        del self._workers[worker]
        self._quarantine.forget(worker.unit)
        worker.backlog.workers -= 1
        self._held -= len(worker.unit)
        if len(self._tasks) > 2 * len(self._workers):  # not for each worker, or short jobs would cost a pass each
            self._tasks = {task for task in self._tasks if not task.is_done()}
        if self._share is not None and not worker.has_made_way:
            self._share.give()
            self._start_in_turn()
        self._room.set()

    def _is_ending(self) -> bool:
        """Whether the consumer or its event loop is stopping, so that cancelled workers should exit."""
        return self._stopping or self._main.is_ending()

    def _handle(self, worker: Worker, unit: Unit) -> None:
        contexts: list[InterceptContext] = []
        interceptors = self._consumer.interceptors()
        try:
            if unit[0].lease.per_message or (self.batch and any(message.lease.per_message for message in unit)):
                worker.visitor.come_back()
                begin(unit)
            if self._has_qos_1:
                worker.visitor.come_back()
                unit = settle_first(unit)
                if not unit:
                    return
            with around(interceptors, "process", unit, self._consumer.group):
                try:
                    contexts.extend(run_pre(interceptors, PRE_RECEIVE, message) for message in unit)
                    if self._abandoned and (copies := self._abandoned.copies(unit[0].message_id)) >= MAX_COPIES:
                        raise TimeoutError(f"{copies} earlier calls with this message hang, so no more are started")
                    self._listen(worker, unit, contexts)
                except BaseException as failure:
                    worker.visitor.come_back()
                    if not is_failure(failure, ending=self._is_ending()):
                        raise
                    self._fail(unit, contexts, failure)
        except BaseException as failure:
            worker.visitor.come_back()
            self._runs.end([worker])  # If the listener has returned, its message must count as handled.
            if not is_failure(failure, ending=self._is_ending()):
                if not is_interrupt(failure):  # after Ctrl-C the delivery counts: the message may have caused it
                    release(unit)
                raise
            # Raised by an interceptor's `around`.
            self._failure_handler.fail(unit, failure)

    def _listen(self, worker: Worker, unit: Unit, contexts: list[InterceptContext]) -> None:
        """Call the listener and settle the messages."""
        attributes = contexts[0].attributes
        for other in contexts[1:]:
            attributes.update(other.attributes)
        call = Call(unit, attributes)
        call.since, call.wake, call.results = self._now(), self._alarm.ring_soon, self._results
        call.limit, call.now = self._consumer.max_processing, self._now
        call.beside_driver = worker.visitor.call_at_home
        worker.part, worker.contexts, worker.call = unit, contexts, call
        # A visiting thread cannot set the alarm, which rings at the end of its run anyway.
        if (deadline := call.since + call.limit) < self._alarm.at and not worker.visitor.is_away:
            self._alarm.ring_by(deadline)
        try:
            call.awaited = self.listener(unit if self.batch else unit[0], call)
            result = worker.waits.run(call.awaited)
            if result is not None and isinstance(result, NOT_RUN):
                raise not_run(result)
        except BaseException as failure:
            worker.call = None
            exit_if_forked(self._pid, failure)
            worker.visitor.come_back()
            if not is_failure(failure, ending=self._is_ending()):
                raise
            if not call.cancelled:
                self._bisect(worker, unit, contexts, failure)
                return
        worker.call = call.awaited = None
        if call.cancelled:
            worker.visitor.come_back()
            self._after_cancellation(worker, call)
        elif worker.run_until is not None and self._consumer.auto_ack:
            self._runs.finished.append(unit[0])
            self._succeed(unit, contexts, ack=False)
        else:
            self._succeed(unit, contexts, ack=self._consumer.auto_ack)

    def _bisect(self, worker: Worker, unit: Unit, contexts: list[InterceptContext], failure: BaseException) -> None:
        """Handle a failed call. A batch is tried in halves until the bad message is isolated."""
        rest = [index for index, message in enumerate(unit) if message.leased_offset in message.lease.pending]
        if self._has_qos_1:
            self._report_lost(unit, contexts, failure)
        if len(rest) == 1:
            self._fail([unit[rest[0]]], [contexts[rest[0]]], failure)
        for part in halves(rest) if len(rest) > 1 else ():
            if not worker.is_abandoned:
                self._listen(worker, [unit[index] for index in part], [contexts[index] for index in part])

    def _succeed(self, unit: Unit, contexts: list[InterceptContext], *, ack: bool) -> None:
        if unit[0].lease.has_returns:  # The listener may have nacked a message itself.
            self._note_returns(unit)
        if ack:
            acknowledge(unit)
        if interceptors := self._consumer.interceptors():
            for message, context in zip(unit, contexts, strict=True):
                run_post(interceptors, POST_RECEIVE, message, context)

    def _fail(self, unit: Unit, contexts: list[InterceptContext], failure: BaseException) -> None:
        self._note_returns(unit, has_failed=True)
        self._failure_handler.fail(unit, failure)
        for message, context in zip(unit, contexts, strict=False):
            run_post(self._consumer.interceptors(), ON_ERROR, message, context, failure)

    def _note_returns(self, unit: Unit, *, has_failed: bool = False) -> None:
        with self._mutex:
            self._quarantine.note_returns(unit, has_failed=has_failed)

    def _report_lost(self, unit: Unit, contexts: list[InterceptContext], failure: BaseException) -> None:
        """Log the qos 1 messages of a failed call, which are not redelivered."""
        interceptors = self._consumer.interceptors()
        for message, context in zip(unit, contexts, strict=True):
            if is_at_most_once(message.record):
                logger.warning(
                    "a listener failed on %s, which has qos 1: it is lost", message.message_id, exc_info=failure
                )
                run_post(interceptors, ON_ERROR, message, context, failure)

    def _check_calls(self) -> None:
        """Interrupt the calls that are cancelled or over their time limit, and abandon those that go on."""
        self._end_runs()

        now = self._now()
        with self._mutex:
            for backlog in self._quarantine.readmit():
                self._start_workers(backlog)

            for worker in list(self._workers):
                if (call := worker.call) is None:
                    continue
                if now >= call.give_up_at:
                    self._abandon(worker, call)
                    continue
                limit = call.limit = self._consumer.max_processing
                if not call.is_timed:
                    call.since = now
                elif not call.cancelled and now >= call.since + limit:
                    call.time_out(limit, worker.thread)
                if call.cancelled and call.give_up_at == inf:
                    call.give_up_at = now + min(max(limit, CLEANUP[0]), CLEANUP[1])
                    worker.waits.interrupt()
                self._alarm.ring_by(call.give_up_at if call.cancelled else call.since + limit)
        self._room.set()

    def _abandon(self, worker: Worker, call: Call) -> None:
        """Replace a worker whose call does not end, and settle its messages. Called under the mutex."""
        worker.is_abandoned = True
        self._remove(worker)
        self._tasks.discard(worker.task)
        self._abandoned_tasks = [task for task in self._abandoned_tasks if not task.is_done()] + [worker.task]
        self._leave_running(worker.part, call, lambda: not worker.task.is_done())
        self._tasks.add(Task(self._settle_abandoned, worker, call))

    def _settle_abandoned(self, worker: Worker, call: Call) -> None:
        part = worker.part
        release([message for message in worker.unit if not any(message is each for each in part)])
        self._settle_cancelled(part, worker.contexts, call)
        with self._mutex:
            self._start_workers(worker.backlog)

    def _after_cancellation(self, worker: Worker, call: Call) -> None:
        """Settle the messages of a cancelled call that has returned, unless that is done."""
        unit, contexts = worker.part, worker.contexts
        with self._mutex:
            if worker.is_abandoned:
                return
            threads = list(still_running(worker.threads))
            worker.threads.clear()
            if threads:
                call.hangs_in(threads[0].thread)
                self._leave_running(unit, call, lambda: any(each.running for each in threads))
        if call.failure is not None and len(unit) > 1 and not threads:
            logger.warning("a batch of %d messages is tried in halves: %s", len(unit), call.failure)
            self._bisect(worker, unit, contexts, call.failure)
        else:
            self._settle_cancelled(unit, contexts, call)

    def _settle_cancelled(self, unit: Unit, contexts: list[InterceptContext], call: Call) -> None:
        if self._abandoned.is_full():
            self.suspend()
        if call.failure is None:
            self._succeed(unit, contexts, ack=True)
        else:
            self._fail(unit, contexts, call.failure)

    def _leave_running(self, unit: Unit, call: Call, is_running: Callable[[], bool]) -> None:
        """Put a call on record that cannot be ended. Called under the mutex."""
        self._abandoned.add([message.message_id for message in unit], call.since, call.limit, is_running)
        subject = f"the call with {unit[0].message_id} of {unit[0].destination} (group {self._consumer.group})"
        self._abandoned.log(subject, "context.cancelled", timed_out=call.timed_out)

    def _renew(self) -> None:
        for lease in self._leases():
            lease.renew(self._consumer.invisible_time)
        self._failure_handler.log_suppressed()

    def _renew_from_thread(self) -> None:
        """Renew leases from a thread while a listener blocks the event loop, which no time limit can interrupt. Once it
        is overdue, all messages are left to other consumers."""
        now = self._now()
        with self._mutex:
            if any((call := worker.call) is not None and call.since + call.limit < now for worker in self._workers):
                return
        for lease in self._leases():
            lease.renew_anywhere(self._consumer.invisible_time)

    def _leases(self) -> list[Lease]:
        """The leases of the running and the waiting messages, in an order that a simulation can replay."""
        with self._mutex:
            messages = (*self._runs.finished.copy(), *self._running(), *self._waiting(), *self._quarantine.messages())
            return list(dict.fromkeys(message.lease for message in messages))

    def _running(self) -> Unit:
        return [message for worker in self._workers for message in worker.unit]

    def _waiting(self) -> Unit:
        return [message for backlog in self._worker_queues.values() for unit, _ in backlog.units for message in unit]

    def has_messages(self) -> bool:
        """Return whether a listener runs, or a message waits for one."""
        return bool(self._leases())

    def problems(self, *, outages: bool) -> list[str]:
        """Current problems; see `PushConsumer.problems`."""
        found = []
        if self._main.is_done() and not self._stopping:
            found.append(STOPPED_RECEIVING)
        if self._consumer.resumed.is_set():
            found += self._reception.problems(outages=outages)
        if outages:
            found += self._results.problems()
        return found + self._abandoned.problems(self._now())

    def suspend(self) -> None:
        """Pause fetching and release waiting messages; their deliveries do not count."""
        self._fetch.interrupt()
        with self._mutex:
            self._quarantine.recall(lambda _: True)
        self._release_waiting()
        self._end_runs()
        self._room.set()

    def _release_waiting(self) -> None:
        with self._mutex:
            waiting = self._waiting()
            for backlog in self._worker_queues.values():
                backlog.units.clear()
            self._held -= len(waiting)
            self._quarantine.forget(waiting)
        release(waiting)

    def _release_partitions(self, partitions: Container[int]) -> None:
        """Release the waiting messages of partitions that go to another consumer."""
        self._release_if(lambda message: message.arrival.delivery.partition in partitions)

    def _on_lost(self, lease_ids: Container[int]) -> None:
        """Drop the waiting messages whose leases are lost, and tell the calls that are running with such messages."""

        def is_lost(message: ReceivedMessage) -> bool:
            return message.lease.id in lease_ids and message.leased_offset in message.lease.pending

        self._release_if(is_lost)

        with self._mutex:
            running = [(worker.call, worker.part) for worker in self._workers]
        for call, part in running:
            lost = next(filter(is_lost, part), None)
            if call is not None and lost is not None and not call.lease_lost:
                call.lose_lease()
                text = "the call with %s of %s (group %s) has lost its lease, so the message may be handled twice"
                logger.warning(text, lost.message_id, lost.destination, self._consumer.group)

    def _release_if(self, is_chosen: Callable[[ReceivedMessage], bool]) -> None:
        """Release some of the waiting messages."""
        self._end_runs()

        leaving: Unit = []
        with self._mutex:
            recalled = self._quarantine.recall(is_chosen)
            for backlog in self._worker_queues.values():
                units, backlog.units = backlog.units, deque()
                for unit, since in units:
                    staying: Unit = []
                    for message in unit:
                        (leaving if is_chosen(message) else staying).append(message)
                    if staying:
                        backlog.units.append((staying, since))
            self._held -= len(leaving)
            self._quarantine.forget(leaving)
            for backlog in recalled:
                self._start_workers(backlog)
        release(leaving)
        self._room.set()

    def wind_down(self) -> None:
        """Stop starting listener calls, permanently."""
        self._stopping = True
        self._reception.stop()
        if self._share is not None:
            self._share.close()
        self.suspend()

    def flush(self) -> None:
        """Wait until every acknowledgement made so far is durable."""
        self._end_runs()
        self._subscription.flush()

    def stop(self, grace: float) -> None:
        """Wait up to `grace` seconds for running listeners, release the rest and close the subscription."""
        self.wind_down()
        deadline = monotonic() + grace
        self._main.join(1.0)
        self._main.cancel()
        while (task := self._busy()) is not None and monotonic() < deadline:
            task.join(min(deadline - monotonic(), CLEANUP[0]))  # it may be abandoned meanwhile
        with self._mutex:
            late = [each.unit[0] for each in self._workers if each.unit and not each.task.is_current()]
        if late:
            text = "%d running call(s) of the listener of %s are given up, and their messages will be delivered again. "
            logger.warning(text + "Give a longer `grace`", len(late), late[0].arrival.delivery.destination)
        end(list(self._tasks), deadline)
        self._alarm.stop()
        for task in self._abandoned_tasks:
            task.cancel()
        with self._mutex:
            left = self._running()
            self._quarantine.forget(left)
        release(left)
        self._keeper.stop()
        flush_and_close(self._subscription)

    def _busy(self) -> Task | None:
        with self._mutex:
            return next((task for task in self._tasks if not task.is_done() and not task.is_current()), None)


def halves(indices: Sequence[int]) -> tuple[Sequence[int], Sequence[int]]:
    """Split two or more indices into non-empty halves."""
    middle = len(indices) // 2
    return indices[:middle], indices[middle:]
