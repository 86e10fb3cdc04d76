"""Group commit for asyncio: all sends of one event-loop iteration share one sync.

While the disk is fast, the sync runs in the event loop, because a thread switch would cost more. If the disk is slow or
another sync is running, the committer thread does it. A producer that has been alone for several iterations has its
message stored synchronously.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence

from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.broker.receiving import direct
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Done, OutgoingBatch, Placement
from openmessaging.system.loops import call_all

_Queued = tuple[
    Sequence[OutgoingBatch], "asyncio.Future[list[Placement]] | None", Done | None, Sequence[Settled] | None
]
"""Batches, the future of `send` or the callback of `submit`, and the acknowledgements to commit with them."""
_Sent = tuple["asyncio.Future[list[Placement]] | None", Done | None, list[Placement] | Exception]
"""The future or callback of a send, and its placements or why it was refused."""
_LONE_ITERATIONS = 8
"""After this many iterations with one message each, sends stop waiting for others to batch with. An iteration with
several messages lowers the count by the same amount."""
_MAX_ALONE = 4 * _LONE_ITERATIONS
"""The cap on the count of single-message iterations. One short burst then does not switch a sender back to batching."""


class Sender:
    """Batches the sends of one event loop."""

    def __init__(self, runner: Runner, transactor: Transactor, loop: asyncio.AbstractEventLoop) -> None:
        self._runner = runner
        self._loop = loop
        self._transactor = transactor
        self._callbacks: list[Callable[[], object]] = []
        self._queued: list[_Queued] = []
        self._scheduled = False
        self._alone = 0
        """Recent iterations that sent exactly one message."""
        self._crowded = False
        """Whether `send_now` has coincided with another send since the last commit."""
        self._sent_now = False
        """Whether `send_now` was used in this iteration."""

    def send(
        self, batches: Sequence[OutgoingBatch], settled: Sequence[Settled] | None = None
    ) -> asyncio.Future[list[Placement]]:
        """Queue batches until the end of this iteration; with `settled`, for one commit with those acknowledgements."""
        future: asyncio.Future[list[Placement]] = self._loop.create_future()
        self._queued.append((batches, future, None, settled))
        self._schedule()
        return future

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue one batch."""
        self._queued.append(((batch,), None, done, None))
        self._schedule()

    @property
    def has_queued(self) -> bool:
        """Whether batches are queued. Later sends must not overtake them."""
        return bool(self._queued)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously. Does nothing and returns None if other sends are active or the disk is slow."""
        if self._alone < _LONE_ITERATIONS:
            return None
        if self._sent_now or self._scheduled:
            self._crowded = True
            return None
        runner = self._runner
        placement = direct.send(runner, batch, self._loop) if runner.receivers.waiting else runner.send_now(batch)
        if placement is not None:
            self._sent_now = True
            self._loop.call_soon(self._allow_send_now)
        return placement

    def _allow_send_now(self) -> None:
        self._sent_now = False
        if self._alone < _MAX_ALONE:
            self._alone += 1

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this iteration, before queued batches are written."""
        self._callbacks.append(callback)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_iteration)

    def _end_iteration(self) -> None:
        callbacks, self._callbacks = self._callbacks, []
        call_all(self._loop, callbacks)
        self._scheduled = False
        queued, self._queued = self._queued, []
        if queued:
            if self._crowded or not _is_one_message(queued):
                self._alone, self._crowded = max(self._alone - _LONE_ITERATIONS, 0), False
            elif self._alone < _MAX_ALONE:
                self._alone += 1
            if not self._deliver_directly(queued):
                self._commit(queued)

    def _deliver_directly(self, queued: list[_Queued]) -> bool:
        """Store an iteration's only message with the leases of waiting fetches. Returns False if nothing was done."""
        batches, _, done, _ = queued[0]
        if done is None or not self._runner.receivers.waiting or not _is_one_message(queued):
            return False

        try:
            placement = direct.send(self._runner, batches[0], self._loop)
        except Exception as failure:
            done(None, failure)
            return True

        if placement is None:
            return False
        done(placement, None)
        return True

    def _commit(self, queued: list[_Queued]) -> None:
        runner = self._runner
        sent: list[_Sent] = []
        refused: list[_Sent] = []

        def stage() -> bool:
            for batches, future, done, settled in queued:
                if future is not None and future.done():  # cancelled before anything was done
                    continue
                try:
                    if settled is None:
                        placements = runner.stage_send_locked(batches)
                    else:
                        placements = self._transactor.stage_commit_locked(batches, settled)
                except Exception as cause:
                    refused.append((future, done, cause))
                else:
                    sent.append((future, done, placements))
            if refused:
                self._defer_refusals_locked(refused, sent)
            return bool(sent)

        failure: Exception | None = None
        try:
            at_once = runner.submit_soon(stage, lambda error: call_in(self._loop, _complete, sent, error))
        except OMSRuntimeException as cause:
            at_once, failure = True, cause
        if refused:
            _complete(refused, None)
        if at_once:
            _complete(sent, failure)

    def _defer_refusals_locked(self, refused: list[_Sent], sent: list[_Sent]) -> None:
        """In a cluster, report refusals only after the commit too, because they may depend on uncommitted state."""
        try:
            if self._runner.stage_confirmation_locked():
                sent += refused
                refused.clear()
        except OMSRuntimeException as failure:
            refused[:] = [(future, done, failure) for future, done, _ in refused]


def _is_one_message(queued: list[_Queued]) -> bool:
    return len(queued) == 1 and len(queued[0][0]) == 1 and queued[0][0][0].batch.count == 1


def _complete(sent: list[_Sent], error: Exception | None) -> None:
    for future, done, staged in sent:
        outcome = staged if error is None else error
        if isinstance(outcome, list):
            if done is not None:
                done(outcome[0], None)
            elif future is not None and not future.done():
                future.set_result(outcome)
        elif done is not None:
            done(None, outcome)
        elif future is not None and not future.done():
            future.set_exception(outcome)


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *arguments: object) -> None:
    """Schedule a call in an event loop from any thread."""
    with contextlib.suppress(RuntimeError):  # the loop is closed, so nothing is waiting
        loop.call_soon_threadsafe(function, *arguments)
