"""Base class and helpers for drivers that implement part of the interface in `openmessaging.model.spi`.

A subclass defines `capabilities`, `max_body_bytes`, `put`, `subscribe` and whatever else its system supports. All other
methods raise OMSUnsupportException.

Sends are collected until the end of the event-loop iteration. Each queue has at most one `put` in progress, and batches
that arrive meanwhile share the next one. An unresponsive queue delays only its own messages.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import pairwise
from typing import Any, cast

from openmessaging.drivers.interface import CORE_AND_CAPABILITIES, refuse
from openmessaging.model.batch import encode_own
from openmessaging.model.driver.partly_refused import PartlyRefused
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Done,
    DriverDefaults,
    Durability,
    OutgoingBatch,
    Placement,
    SubscriptionSpec,
    missing_capability,
)
from openmessaging.system.caller import Caller
from openmessaging.system.loops import call_all
from openmessaging.system.supervisor import detach

Outcome = Placement | OMSRuntimeException
"""The result of storing one batch."""
_Waiting = tuple[list[OutgoingBatch], list[Done], list[float]]
"""Batches, their callbacks, and the loop's times since which their senders have been waiting."""
LONG = 0.05
"""Seconds after which batches for other queues stop waiting for a slow `put`."""


class PartialDriver(DriverDefaults):
    """The base class of drivers for other messaging systems.

    A subclass sets `capabilities` and `max_body_bytes`, and implements `put`, `partition_count`, `subscribe` and
    `disconnect`. This class batches the sends. Any method of the driver interface that the subclass leaves out raises
    `OMSUnsupportException`.

    A driver belongs to the event loop in which it was created.
    """

    capabilities: frozenset[Capability]
    """The features that the system itself provides, without emulation."""
    max_body_bytes: int
    """The size of the largest message body that the system accepts."""
    one_answer = False
    """Set this if one server response covers all queues; their batches then share one `put`."""

    redrives_by_sending = True
    """Whether REDRIVE comes with KEEP and DEAD_LETTER: the runtime sends a dead letter back, then acknowledges it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._submitted: dict[str, _Waiting] = {}
        """What waits for a `put`, by queue; with `one_answer`, all under the empty name."""
        self._last: list[Callable[[], object]] = []
        self._busy: set[str] = set()
        """Queues with a `put` in progress."""
        self._sending: asyncio.Task[None] | None = None
        """The task that sends the next submitted batches."""
        self._late: set[asyncio.Task[None]] = set()
        """Earlier send tasks that are still waiting for a response."""
        self._slow: asyncio.TimerHandle | None = None
        """Set only while something waits behind a `put`: a timer for each would slow every send."""
        self._closed = False

    def __getattr__(self, name: str) -> Any:
        if name not in CORE_AND_CAPABILITIES:
            raise AttributeError(name)
        return partial(refuse, name)

    async def put(self, batches: Sequence[OutgoingBatch]) -> Sequence[Outcome]:
        """Store batches in the messaging system, in order. A subclass must implement this.

        The batches are independent: if one is refused, the others may still be stored.

        Args:
            batches: The batches to store. They all go to one queue, unless `one_answer` is set.

        Returns:
            For each batch, its `Placement` or the error that kept it from being stored.
        """
        raise NotImplementedError

    async def disconnect(self) -> None:
        """Close the connection to the system. A subclass must implement this. It is called after the last send."""
        raise NotImplementedError

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches, and return their placements.

        The send is not atomic. A driver with the capability `ATOMIC_BATCH` overrides this method.

        Raises:
            OMSRuntimeException: The error of the first batch that was not stored.
        """
        arrived = [self._loop.create_future() for _ in batches]
        for batch, future in zip(batches, arrived, strict=True):
            self.submit(batch, partial(_set_outcome, future))
        outcomes = [await future for future in arrived]  # `gather` would cost an event-loop iteration
        for each in outcomes:
            if isinstance(each, BaseException):
                raise each
        return cast("list[Placement]", outcomes)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for the next `put`, and return at once.

        Args:
            batch: The batch to send.
            done: Called in this event loop with the placement and None, or with None and the error.
        """
        key = "" if self.one_answer else batch.destination
        batches, callbacks, times = self._submitted.setdefault(key, ([], [], []))
        batches.append(batch)
        callbacks.append(done)
        times.append(self._loop.time())
        self._begin()

    def send_now(self, _: OutgoingBatch) -> Placement | None:
        """Return None: a network send cannot complete synchronously."""
        return None

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this event-loop iteration, before submitted batches are sent."""
        self._last.append(callback)
        self._begin()

    def _begin(self) -> None:
        if self._sending is None:
            self._sending = detach("driver-send", self._send_all())
        elif self._busy and self._slow is None:
            self._slow = self._loop.call_later(LONG, self._detach_slow_put)

    async def _send_all(self) -> None:
        """Send until nothing is left. The task starts in the next iteration, which lets batches accumulate."""
        this = asyncio.current_task()
        try:
            while self._sending is this:
                while self._last:
                    last, self._last = self._last, []
                    call_all(self._loop, last)
                if self._slow is not None:
                    self._slow.cancel()
                    self._slow = None
                if not (sendable := self._take_sendable()):
                    break
                if len(sendable) == 1:
                    key, waiting = sendable.popitem()
                    await self._send(key, waiting)
                else:
                    await asyncio.gather(*map(self._send, sendable, sendable.values(), strict=False))
                if not self._submitted and not self._last:
                    # The senders that were just answered run first. Their next sends then need no new task, and go out
                    # in the same iteration.
                    await asyncio.sleep(0)
        finally:
            if self._sending is this:
                self._sending = None
            self._late.discard(this)
            if self._last or (self._submitted and not self._busy):  # left behind by an exception
                self._begin()

    def _detach_slow_put(self) -> None:
        self._slow = None
        if self._sending is not None:
            self._late.add(self._sending)
            self._sending = None
            self._begin()

    def _take_sendable(self) -> dict[str, _Waiting]:
        """Take the submitted batches, except for queues with a `put` in progress."""
        sendable, self._submitted = self._submitted, {}
        for key in self._busy:
            if key in sendable:
                self._submitted[key] = sendable.pop(key)
        self._busy.update(sendable)
        return sendable

    async def _send(self, key: str, waiting: _Waiting) -> None:
        batches, callbacks, times = waiting
        outcomes: Sequence[Outcome]
        try:
            with Caller(self._loop.time, times[0]) as first_sender:
                outcomes = [closed()] * len(batches) if self._closed else await self.put(batches)
        except Exception as failure:
            outcomes = [unexpected(failure)] * len(callbacks)
        finally:
            self._busy.discard(key)
            if self._submitted:
                self._begin()

        if first_sender.is_out_of_time:
            ended = self._keep_later_sends(key, waiting, outcomes)
            callbacks, outcomes = callbacks[:ended], outcomes[:ended]

        for done, outcome in zip(callbacks, outcomes, strict=True):
            if isinstance(outcome, Placement):
                done(outcome, None)
            else:
                done(None, outcome)

    def _keep_later_sends(self, key: str, waiting: _Waiting, outcomes: Sequence[Outcome]) -> int:
        """After a `put` that used up its first sender's time, submit the batches again whose senders have more.

        Only the last batches qualify, and only if they were not stored, so nothing is doubled or reordered. Returns the
        number of batches before them.
        """
        batches, callbacks, times = waiting
        # Those who came just after the first fail with it, or an outage would cost a `put` for every batch.
        just_after = times[0] + min((self._loop.time() - times[0]) / 10, 1.0)

        ended = len(batches)
        while times[ended - 1] > just_after and _may_send_again(outcomes[ended - 1]):
            ended -= 1

        if ended < len(batches):
            newer = self._submitted.get(key, ([], [], []))
            self._submitted[key] = batches[ended:] + newer[0], callbacks[ended:] + newer[1], times[ended:] + newer[2]
            self._begin()
        return ended

    async def close(self) -> None:
        """Wait for pending sends, then disconnect. If cancelled, disconnect in the background."""
        try:
            while sending := [*self._late, *([self._sending] if self._sending else ())]:
                await asyncio.wait(sending)
        except asyncio.CancelledError:
            if not self._closed:
                self._closed = True
                detach("driver-disconnect", self.disconnect())
            raise
        if not self._closed:
            self._closed = True
            await self.disconnect()


def closed() -> OMSRuntimeException:
    """Build the error for a call on a closed driver (`ErrorKind.CLOSED`)."""
    return error(
        Code.SERVICE_NOT_AVAILABLE, "the access point is closed", next_step="Connect again", kind=ErrorKind.CLOSED
    )


def unexpected(failure: BaseException) -> OMSRuntimeException:
    """Wrap an exception of a client library in an `OMSRuntimeException` (`ErrorKind.INTERNAL`).

    An exception that already is an `OMSRuntimeException` is returned unchanged.
    """
    if isinstance(failure, OMSRuntimeException):
        return failure
    wrapped = error(
        Code.SERVER_ERROR, f"{type(failure).__name__}: {failure}", next_step="Check the messaging system's log"
    )
    wrapped.__cause__ = failure
    return wrapped


def check_partition(queue: str, partition: int, count: int) -> None:
    """Check that a queue has a partition.

    Args:
        queue: The queue's name, for the error message.
        partition: The partition's number, counted from 0.
        count: The number of partitions that the queue has.

    Raises:
        OMSRuntimeException: The queue has no such partition (`ErrorKind.BAD_ARGUMENT`).
    """
    if not 0 <= partition < count:
        step = f"The queue has {count} partition(s), numbered from 0"
        raise bad_argument(f"{queue} has no partition {partition}", next_step=step, field="partition")


def check_spec(spec: SubscriptionSpec, **able: bool) -> None:
    """Refuse a subscription that asks for a feature which the driver lacks.

    ```python
    async def subscribe(self, spec):
        check_spec(spec, broadcast=True)  # Refuses order="key" and filters.
        ...
    ```

    Args:
        spec: The subscription that a consumer asks for.
        **able: `order=True`, `filter=True` or `broadcast=True` for each feature that the driver has. Default: none.

    Raises:
        OMSUnsupportException: The consumer asks for a feature that `able` does not name (`ErrorKind.UNSUPPORTED`).
    """
    asked = {
        "order": (Capability.KEY_ORDER, spec.config.order != "none"),
        "filter": (Capability.FILTER, bool(spec.config.filter)),
        "broadcast": (Capability.BROADCAST, spec.broadcast),
    }
    for feature, (capability, wanted) in asked.items():
        if wanted and not able.get(feature, False):
            raise missing_capability(capability, feature)


def check_start(start: str) -> None:
    """Check a group's start position, for a system that supports only `earliest` and `latest`.

    Raises:
        OMSUnsupportException: The position is an offset or a time (`ErrorKind.UNSUPPORTED`).
        OMSRuntimeException: The position is invalid (`ErrorKind.BAD_ARGUMENT`).
    """
    step = "Use `earliest` or `latest`"
    if start.startswith(("offset:", "ts:")):
        raise unsupported(f"start={start}", next_step=step)
    if start not in ("earliest", "latest"):
        raise bad_argument(f"start: {start!r} is not a valid position", next_step=step, field="start")


async def dead_letter(
    put: Callable[[Sequence[OutgoingBatch]], Awaitable[Sequence[Outcome]]], queue: str, records: list[Record]
) -> None:
    """Store dead letters through a driver's `put`.

    Give `functools.partial(dead_letter, self.put)` to `ForeignSubscription`.

    Args:
        put: The driver's `put` method.
        queue: The full name of the dead-letter queue. The records go to its first partition.
        records: The dead letters. Their delay and expiry headers are removed, so that they can be read at any time.

    Raises:
        OMSRuntimeException: The error that `put` returned.
    """
    for record in records:
        headers = record.headers or {}
        record.headers = {name: value for name, value in headers.items() if name not in ("expireTime", "delayTime")}
    (outcome,) = await put([OutgoingBatch(queue, 0, encode_own(records, time.time_ns() // 1_000_000))])
    if isinstance(outcome, OMSRuntimeException):
        raise outcome


bury = dead_letter
"""The name of `dead_letter` up to 0.2, for drivers that import it."""


async def put_singly[Native](
    batches: Sequence[OutgoingBatch],
    make: Callable[[OutgoingBatch, int], Awaitable[tuple[int, list[Native]]]],
    publish: Callable[[list[Native]], Awaitable[Sequence[OMSRuntimeException | None]]],
) -> list[Outcome]:
    """Implement `put` for a system that confirms each message separately. A batch fails if any of its messages does.

    Args:
        batches: The batches that `put` was given.
        make: Takes a batch and the time in milliseconds, and returns its partition and the system's own messages.
        publish: Sends the system's own messages, and returns an error or None for each of them.

    Returns:
        For each batch, its `Placement` or its error.
    """
    now_ms = time.time_ns() // 1_000_000
    outcomes: list[Outcome] = []
    messages: list[Native] = []
    ends = [0]
    for batch in batches:
        try:
            partition, made = await make(batch, now_ms)
        except OMSRuntimeException as failure:
            outcomes.append(failure)
        else:
            messages += made
            outcomes.append(Placement(partition, -1, now_ms, Durability.FSYNC))
        ends.append(len(messages))
    answers = list(await publish(messages))
    if len(answers) != ends[-1]:
        raise ValueError(f"`publish` returned {len(answers)} results for {ends[-1]} messages")
    if any(answers):
        for at, (begin, end) in enumerate(pairwise(ends)):
            if failures := [each for each in answers[begin:end] if each is not None]:
                is_refused_whole = len(failures) == end - begin
                outcomes[at] = failures[-1] if is_refused_whole else _in_part(outcomes[at], answers[begin:end])
    return outcomes


def _in_part(placement: Outcome, answers: Sequence[OMSRuntimeException | None]) -> OMSRuntimeException:
    """Return the error for a batch of which some messages are stored, with the outcome of each if a queue is full."""
    failures = [each for each in answers if each is not None]
    failure = stored_in_part(failures[-1])
    if not isinstance(placement, Placement) or any(each.kind != ErrorKind.QUEUE_FULL for each in failures):
        return failure

    detailed = PartlyRefused(failure.code, failure.reason, next_step=failure.next_step)
    detailed.placement = placement
    detailed.refusals = answers
    return detailed


def stored_in_part(failure: OMSRuntimeException) -> OMSRuntimeException:
    """The error for a partly stored batch. It is indefinite, so that senders do not assume that nothing was stored."""
    if failure.indefinite:
        return failure
    reason = f"only some of the messages that were sent together are stored: {failure.reason}"
    return error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step=f"This one may be among them. {failure.next_step}")


def _may_send_again(outcome: Outcome) -> bool:
    return isinstance(outcome, OMSRuntimeException) and outcome.retryable and not outcome.indefinite


def _set_outcome(future: asyncio.Future[Any], placement: Placement | None, failure: BaseException | None) -> None:
    if not future.done():
        future.set_result(placement if failure is None else failure)
