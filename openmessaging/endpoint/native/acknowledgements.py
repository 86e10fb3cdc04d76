"""Settlement of messages (ack, nack, reject, release, extend) and its confirmation to the client."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.spi import Subscription
from openmessaging.transport.connection import MOMENT
from openmessaging.wire import Kind, Refusal, Settled, Verb
from openmessaging.wire.bodies import RETURNED, Done, Step

_MAX_ENTRIES = 100_000
Failures = list[tuple[int, Refusal]]
"""The failed steps of a SETTLE frame: index and error."""


class ReleasedLeases:
    """Leases that the server released because their client disconnected. The client may still have the messages, and
    must not mistake the error for "already settled"."""

    def __init__(self) -> None:
        self._leases: OrderedDict[int, None] = OrderedDict()

    def add(self, lease_id: int) -> None:
        """Record a lease, evicting the oldest if there are too many."""
        self._leases[lease_id] = None
        if len(self._leases) > _MAX_ENTRIES:
            self._leases.popitem(last=False)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases


def settle(subscription: Subscription, steps: Sequence[Step], returned: ReleasedLeases) -> Failures:
    """Apply the steps in order and return those that failed."""
    failures: Failures = []
    for index, step in enumerate(steps):
        try:
            _settle(subscription, step)
        except OMSRuntimeException as failure:
            refusal = Refusal.of(failure)
            if step.lease_id in returned:
                refusal.field = RETURNED
            failures.append((index, refusal))
    return failures


def _settle(subscription: Subscription, step: Step) -> None:
    match step.verb:
        case Verb.ACK:
            subscription.ack(step.lease_id, step.offsets)
        case Verb.NACK:
            _nack(subscription, step)
        case Verb.REJECT:
            subscription.reject(step.lease_id, step.offsets, step.reason)
        case Verb.RELEASE:
            subscription.release(step.lease_id, step.offsets)
        case Verb.EXTEND if step.seconds is not None:
            subscription.extend(step.lease_id, step.seconds)
        case _:
            raise bad_argument(f"unknown settlement verb {step.verb}", field="verb")


def _nack(subscription: Subscription, step: Step) -> None:
    """Nack messages. If their delay is refused, they are retried after the group's back-off.

    The client does not wait for the answer. Left in the lease, they would be acknowledged with the rest of it.
    """
    try:
        subscription.nack(step.lease_id, step.offsets, step.seconds, step.reason)
    except OMSRuntimeException as refusal:
        if refusal.field == "delay":
            subscription.nack(step.lease_id, step.offsets, None, step.reason)
        raise


class Confirmations:
    """Batches a connection's non-urgent confirmations into one frame: settlements written, RPC requests accepted,
    replies delivered.

    Args:
        answer: sends a frame.
        refuse: sends an error.
        written: as `Driver.written`; None: do not wait for writes.
        on_sent: called after confirmations were sent.
    """

    def __init__(
        self,
        answer: Callable[..., None],
        refuse: Callable[[int, BaseException], None],
        written: Callable[[], Awaitable[object] | None] | None,
        on_sent: Callable[[], object],
    ) -> None:
        self._answer = answer
        self._refuse = refuse
        self._written = written
        self._on_sent = on_sent
        self._loop = asyncio.get_running_loop()
        self._writing: set[asyncio.Future[object]] = set()
        self._done: list[int] = []
        self._settled: list[tuple[int, Failures]] = []
        """SETTLE requests with their failed steps."""
        self._scheduled = False
        """Whether the flush timer is running."""

    @property
    def waiting(self) -> bool:
        """Whether confirmations are pending."""
        return bool(self._done or self._settled)

    def done(self, request: int) -> None:
        """Queue the confirmation of a request."""
        self._done.append(request)
        if not self._scheduled:
            self._schedule()

    def settled(self, request: int, failures: Failures) -> None:
        """Queue the confirmation of settlements, to be sent once they are written."""
        self._settled.append((request, failures))
        if not self._scheduled:
            self._schedule()

    def take(self) -> list[tuple[int, Failures]]:
        """Remove and return the pending settlements. The caller confirms them once they are written."""
        settled, self._settled = self._settled, []
        return settled

    def confirm(self, settled: Sequence[tuple[int, Failures]]) -> None:
        """Confirm written settlements, along with all other pending requests."""
        done, self._done = self._done, []
        for request, failures in settled:
            if failures:
                self._answer(Kind.SETTLED, request, Settled(failures).encoded())
            else:
                done.append(request)
        if done:
            self._answer(Kind.DONE, 0, Done(done).encoded())
        self._on_sent()

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_later(MOMENT, self._write)

    def _write(self) -> None:
        self._scheduled = False
        settled = self.take()
        try:
            writing = None if self._written is None or not settled else self._written()
        except OMSRuntimeException as failure:
            for request, _ in settled:
                self._refuse(request, failure)
            writing, settled = None, []
        if writing is None:
            self.confirm(settled)
            return
        task = asyncio.ensure_future(writing)
        self._writing.add(task)
        task.add_done_callback(self._writing.discard)
        task.add_done_callback(lambda _: self._answer_written(task, settled))

    def _answer_written(self, writing: asyncio.Future[object], settled: Sequence[tuple[int, Failures]]) -> None:
        failure = error(Code.REQUEST_TIMEOUT, "cancelled") if writing.cancelled() else writing.exception()
        if failure is not None:
            for request, _ in settled:
                self._refuse(request, failure)
        self.confirm(settled if failure is None else ())
