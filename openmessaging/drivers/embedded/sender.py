"""The send path of the embedded store under asyncio.

A disk sync is the expensive part of a send, so `Sender` queues the sends of one event-loop iteration and commits them
with one sync (group commit). While the disk is fast, the sync runs in the event loop, because a thread switch would
cost more. If the disk is slow or another sync is running, the committer thread does it.

A producer that sends one message at a time gains nothing from waiting for others. After several such iterations,
`send_now` stores its messages at once.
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
"""A queued send: its batches, the future of `send` or the callback of `submit`, and any acknowledgements to commit."""
_Sent = tuple["asyncio.Future[list[Placement]] | None", Done | None, list[Placement] | Exception]
"""A staged send: its future or callback, and either its placements or the error with which it was refused."""
_SINGLE_SEND_THRESHOLD = 8
"""After this many iterations with one message each, sends stop waiting for others to batch with. An iteration with
several messages lowers the count by the same amount."""
_MAX_SINGLE_SENDS = 4 * _SINGLE_SEND_THRESHOLD
"""The cap on the count of single-message iterations. One short burst then does not switch a sender back to batching."""


class Sender:
    """Collects the sends of one event loop, and commits them together at the end of each iteration."""

    def __init__(self, runner: Runner, transactor: Transactor, loop: asyncio.AbstractEventLoop) -> None:
        self._runner = runner
        self._loop = loop
        self._transactor = transactor
        self._callbacks: list[Callable[[], object]] = []
        self._queued: list[_Queued] = []
        self._scheduled = False
        self._single_sends = 0
        """The number of recent iterations that sent exactly one message."""
        self._had_concurrent_send = False
        """Whether `send_now` has coincided with another send since the last commit."""
        self._sent_now = False
        """Whether `send_now` was used in this iteration."""

    def send(
        self, batches: Sequence[OutgoingBatch], settled: Sequence[Settled] | None = None
    ) -> asyncio.Future[list[Placement]]:
        """Queue batches until the end of this iteration, and return the future of their placements.

        If `settled` is given, those acknowledgements and the batches are committed atomically.
        """
        future: asyncio.Future[list[Placement]] = self._loop.create_future()
        self._queued.append((batches, future, None, settled))
        self._schedule()
        return future

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue one batch. `done` is called with its placement, or with the error."""
        self._queued.append(((batch,), None, done, None))
        self._schedule()

    @property
    def has_queued(self) -> bool:
        """Whether batches are queued. Later sends must not overtake them."""
        return bool(self._queued)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously. Does nothing and returns None if other sends are active or the disk is slow."""
        if self._single_sends < _SINGLE_SEND_THRESHOLD:
            return None
        if self._sent_now or self._scheduled:
            self._had_concurrent_send = True
            return None

        runner = self._runner
        placement = direct.send(runner, batch, self._loop) if runner.receivers.waiting else runner.send_now(batch)

        # Only one send in each iteration takes this path. A second one shows that there is something to batch.
        if placement is not None:
            self._sent_now = True
            self._loop.call_soon(self._allow_send_now)
        return placement

    def _allow_send_now(self) -> None:
        """End an iteration in which `send_now` stored a batch."""
        self._sent_now = False
        if self._single_sends < _MAX_SINGLE_SENDS:
            self._single_sends += 1

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this iteration, before queued batches are written."""
        self._callbacks.append(callback)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_iteration)

    def _end_iteration(self) -> None:
        """Run the callbacks of `soon`, which may queue more batches, and then store everything that is queued."""
        callbacks, self._callbacks = self._callbacks, []
        call_all(self._loop, callbacks)

        self._scheduled = False
        queued, self._queued = self._queued, []
        if not queued:
            return

        if self._had_concurrent_send or not _is_one_message(queued):
            self._single_sends = max(self._single_sends - _SINGLE_SEND_THRESHOLD, 0)
            self._had_concurrent_send = False
        elif self._single_sends < _MAX_SINGLE_SENDS:
            self._single_sends += 1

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
        """Write the queued sends to the log with one sync. A send that is refused does not affect the others."""
        runner = self._runner
        sent: list[_Sent] = []
        refused: list[_Sent] = []

        def stage() -> bool:
            """Append the sends while the runner holds its lock, and return whether there is anything to commit."""
            for batches, future, done, settled in queued:
                if future is not None and future.done():  # The caller cancelled it before anything was written.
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

        # The runner either commits at once, or calls back from the committer thread when the sync has ended.
        failure: Exception | None = None
        try:
            finished = runner.submit_soon(stage, lambda error: call_in(self._loop, _complete, sent, error))
        except OMSRuntimeException as cause:
            finished = True
            failure = cause

        if refused:
            _complete(refused, None)
        if finished:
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
    """Whether the queue holds one send, with one batch of one message."""
    return len(queued) == 1 and len(queued[0][0]) == 1 and queued[0][0][0].batch.count == 1


def _complete(sent: list[_Sent], error: Exception | None) -> None:
    """Give each send its outcome. If the commit failed, `error` replaces the outcomes of all of them."""
    for future, done, staged in sent:
        outcome = staged if error is None else error

        if done is not None:
            if isinstance(outcome, list):
                done(outcome[0], None)
            else:
                done(None, outcome)
        elif future is not None and not future.done():
            if isinstance(outcome, list):
                future.set_result(outcome)
            else:
                future.set_exception(outcome)


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *arguments: object) -> None:
    """Schedule a call in an event loop from any thread."""
    with contextlib.suppress(RuntimeError):  # The loop is closed, so nothing is waiting.
        loop.call_soon_threadsafe(function, *arguments)
