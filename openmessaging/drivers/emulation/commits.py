"""A transactional outbox in the shared state, on which emulated transactions, deduplication and schedules are built.

1. One atomic update, the *decision*, changes the state and stores the batches to send as a pending commit. This is the
   commit point.
2. Its author sends the batches, and renews its claim on the commit while that takes long.
3. A second update deletes the commit.

If a claim lapses, any client takes the commit over, looks for its messages in their queues, and sends the missing ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from openmessaging.drivers.emulation.lookup import missing_part, partitions_of
from openmessaging.drivers.emulation.replica import Undo, View, encoded
from openmessaging.drivers.emulation.state import SharedState, logger
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.spi import Capability, Driver, Durability, OutgoingBatch, Placement
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import detach, supervise

CLAIM_MS = 10_000
"""The duration of a client's claim on a pending commit, after which another client may take it over."""
KEEP = 7 * 86_400.0
"""Seconds after which a commit that could not be sent is given up."""
MAX_COMMIT_BYTES = 8 << 20
UNKNOWN = Placement(-1, -1, -1, Durability.MEMORY)
"""The placement of a batch that another client has sent."""
_LONGEST_PAUSE_MS = 300_000
_LOOK_EVERY, _LOOK_FOR_QUEUE_EVERY = 1.0, 5.0
_GRACE = 5.0
"""Seconds that closing waits for commits that are being sent."""

Decide = Callable[[View, str], Sequence[OutgoingBatch]]
"""A decision: changes the state and returns the batches to send, given the id that their commit will have."""
Note = Callable[[View, list[Placement]], None]
"""A callback that records where the batches were stored. Not called if another client takes the commit over."""


class Pending(msgspec.Struct, frozen=True, array_like=True):
    """A commit whose batches may not all be stored yet."""

    made_ms: int
    parts: int
    """The number of keys that hold its batches."""
    until_ms: int
    """The end of the claim."""
    claim: int = 0
    """The number of takeovers, which identifies the current claim."""
    stored: tuple[int, ...] = ()
    """The positions of the batches that are known to be stored."""
    problem: str | None = None
    """The error of the last attempt."""


_pending = msgspec.msgpack.Decoder(Pending).decode
_batches = msgspec.msgpack.Decoder(list[OutgoingBatch]).decode


class _BusyError(Exception):
    """Aborts a decision that must wait for a pending commit, whose id is in `args`."""


class _LargeError(Exception):
    """Aborts a decision whose encoded batches, in `args`, are too large for one record and must be stored in parts
    first."""


class Commits:
    """The commits of one emulation, under the keys `table/…`, sent through the driver below it."""

    def __init__(self, state: SharedState, table: str, driver: Driver) -> None:
        self.state = state
        self._table = table
        self._driver = driver
        self._part_bytes = state.record_bytes // 2
        self._sending: dict[str, asyncio.Task[object]] = {}
        self._watcher: asyncio.Task[None] | None = None

    async def run(self, decide: Decide, note: Note | None = None) -> list[Placement]:
        """Commit a decision and send its batches; a decision without batches is a plain update.

        Once it is committed, cancelling does not stop the sends. If the system refuses all of them, the decision is
        undone and that error is raised. Raises `Code.FLUSH_TO_DISK_TIMED_OUT` if it is committed but not yet sent.
        """
        commit_id = self.state.new_id().hex()
        staged = b""
        while True:
            try:
                for index, part in enumerate(self._parts(staged)):
                    await self.state.update(partial(View.put, key=self._part(commit_id, index), value=part, ttl=KEEP))
                batches, pending, undo = await self.update(partial(self._commit, decide, commit_id, staged))
                break
            except _LargeError as large:
                staged = large.args[0]
            except OMSRuntimeException as failure:
                if staged and not failure.indefinite:
                    with suppress(OMSRuntimeException):
                        await self.state.update(
                            partial(self._delete, commit_id=commit_id, parts=len(self._parts(staged)))
                        )
                raise
        if not batches:
            return []

        sending = asyncio.create_task(self._send(commit_id, pending, batches, undo, note))
        self._track(commit_id, sending)
        return await shielded(sending)

    def require_sent(self, view: View, commit_id: str) -> None:
        """If a transaction is still being completed, make the running state update wait for it and start again."""
        if commit_id and view.get(self._key(commit_id)) is not None:
            raise _BusyError(commit_id)

    async def update[T](self, decide: Callable[[View], T]) -> T:
        """As `SharedState.update`, for a decision that calls `require_sent`."""
        self.watch()
        while True:
            try:
                return await self.state.update(decide)
            except _BusyError as busy:
                await self.finish(busy.args[0])

    async def finish(self, commit_id: str) -> None:
        """Wait until a commit is sent or undone, taking it over if its claim lapses.

        Raises `Code.SERVICE_NOT_AVAILABLE` if it is stuck.
        """
        attempts = Attempts(longest=0.15)
        while (data := await self.state.get(self._key(commit_id))) is not None:
            pending, now_ms = _pending(data), self.state.now_ms()
            if commit_id in self._sending:
                await asyncio.wait([self._sending[commit_id]])
            elif pending.until_ms <= now_ms:
                await asyncio.wait([self._start_take_over(commit_id)])
                await attempts.pause()  # if the state cannot be written, this loop must not spin
            elif pending.problem is not None and pending.claim:
                text = f"an earlier commit that this depends on cannot be sent yet: {pending.problem}"
                raise error(
                    Code.SERVICE_NOT_AVAILABLE, text, next_step="Fix that error. The commit is retried automatically"
                )
            else:
                await attempts.pause()

    def watch(self) -> None:
        """Start a background task that takes over commits whose claims have expired."""
        if self._watcher is None:
            self._watcher = supervise("commit-watcher", self._watch)

    async def close(self) -> None:
        """Stop the background task, and wait up to `_GRACE` seconds for the commits that are being sent."""
        if self._watcher is not None:
            self._watcher.cancel()
        if self._sending:
            await asyncio.wait(self._sending.values(), timeout=_GRACE)
        tasks = [*self._sending.values(), *([self._watcher] if self._watcher else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.state.close()

    # Decisions

    def _key(self, commit_id: str) -> str:
        return f"{self._table}/{commit_id}"

    def _part(self, commit_id: str, index: int) -> str:
        return f"batches/{commit_id}.{index}"

    def _parts(self, data: bytes) -> list[bytes]:
        return [data[at : at + self._part_bytes] for at in range(0, len(data), self._part_bytes)]

    def _commit(
        self, decide: Decide, commit_id: str, staged: bytes, view: View
    ) -> tuple[Sequence[OutgoingBatch], Pending, Undo]:
        batches = decide(view, commit_id)
        undo = view.undo()
        data = encoded(batches) if batches else b""
        if len(data) > MAX_COMMIT_BYTES:
            text = f"the emulated commit has {len(data):,} bytes, but the limit is {MAX_COMMIT_BYTES:,}"
            raise error(Code.BAD_PARAMETER, text, next_step="Commit fewer messages at a time", kind=ErrorKind.TOO_LARGE)
        parts = len(self._parts(data))
        pending = Pending(view.now_ms, parts, view.now_ms + CLAIM_MS)
        if parts > 1 and data != staged:
            raise _LargeError(data)
        if parts == 1:
            view.put(self._part(commit_id, 0), data, KEEP)
        if parts:
            self._put(view, commit_id, pending)
        for index in range(parts, len(self._parts(staged))):
            view.delete(self._part(commit_id, index))
        return batches, pending, undo

    def _put(self, view: View, commit_id: str, pending: Pending) -> None:
        view.put(self._key(commit_id), encoded(pending), max(KEEP - (view.now_ms - pending.made_ms) / 1000, 0.0))

    def _claimed(self, view: View, commit_id: str, ours: Pending) -> bool:
        data = view.get(self._key(commit_id))
        return data is not None and _pending(data).claim == ours.claim

    def _extend(self, commit_id: str, ours: Pending, by_ms: int, view: View) -> bool:
        claimed = self._claimed(view, commit_id, ours)
        if claimed:
            self._put(view, commit_id, msgspec.structs.replace(ours, until_ms=view.now_ms + by_ms))
        return claimed

    def _claim(self, commit_id: str, view: View) -> tuple[Pending, list[OutgoingBatch]] | None:
        data = view.get(self._key(commit_id))
        if data is None or (found := _pending(data)).until_ms > view.now_ms:
            return None
        parts = [view.get(self._part(commit_id, index)) for index in range(found.parts)]
        if None in parts:  # they expire a moment before the commit
            return None
        ours = Pending(found.made_ms, found.parts, view.now_ms + CLAIM_MS, found.claim + 1, found.stored)
        self._put(view, commit_id, ours)
        return ours, _batches(b"".join(filter(None, parts)))

    def _delete(self, view: View, commit_id: str, parts: int) -> None:
        view.delete(self._key(commit_id))
        for index in range(parts):
            view.delete(self._part(commit_id, index))

    # Sending

    def _track(self, commit_id: str, task: asyncio.Task[object]) -> None:
        def ended(task: asyncio.Task[object]) -> None:
            if self._sending.get(commit_id) is task:
                del self._sending[commit_id]
            if not task.cancelled() and task.exception() is not None:
                logger.debug("the commit %s ended with: %s", commit_id, task.exception())

        self._sending[commit_id] = task
        task.add_done_callback(ended)

    async def _watch(self) -> None:
        while True:
            try:
                for key, data in (await self.state.scan(self._key(""))).items():
                    commit_id = key.partition("/")[2]
                    if commit_id not in self._sending and _pending(data).until_ms <= self.state.now_ms():
                        self._start_take_over(commit_id)
            except OMSRuntimeException as failure:
                logger.debug("%s cannot be read now: %s", self.state.queue, failure)
            await asyncio.sleep(_LOOK_EVERY if self.state.exists else _LOOK_FOR_QUEUE_EVERY)

    def _start_take_over(self, commit_id: str) -> asyncio.Task[None]:
        task = detach("commit-take-over", self._take_over(commit_id))
        self._track(commit_id, task)
        return task

    async def _take_over(self, commit_id: str) -> None:
        try:
            claimed = await self.state.update(partial(self._claim, commit_id))
            if claimed is not None:
                await self._send(commit_id, *claimed, None, None)
        except OMSRuntimeException as failure:  # It is taken over again when the claim has lapsed.
            logger.debug("the commit %s cannot be completed now: %s", commit_id, failure)

    async def _send(
        self, commit_id: str, ours: Pending, batches: Sequence[OutgoingBatch], undo: Undo | None, note: Note | None
    ) -> list[Placement]:
        outcomes = await self._attempt(commit_id, ours, batches)
        placements = [each for each in outcomes if isinstance(each, Placement)]
        failures = [each for each in outcomes if not isinstance(each, Placement)]

        def sent(view: View) -> None:
            if note is not None and self._claimed(view, commit_id, ours):
                note(view, placements)
            self._delete(view, commit_id, ours.parts)

        def undone(view: View) -> bool:
            possible = undo is not None and self._claimed(view, commit_id, ours) and view.restore(undo)
            if possible:
                self._delete(view, commit_id, ours.parts)
            return possible

        if not failures:
            try:
                await self.state.update(sent)
            except OMSRuntimeException as failure:
                raise _unfinished(failure) from failure
            return placements
        refused = not placements and not any(each.retryable for each in failures)  # so nothing was stored
        with suppress(OMSRuntimeException):
            refused = refused and undo is not None and await self.state.update(undone)
            if not refused:
                stored = tuple(index for index, each in enumerate(outcomes) if isinstance(each, Placement))
                failed = msgspec.structs.replace(ours, stored=stored, problem=str(failures[0]))
                pause_ms = min(CLAIM_MS << min(max(ours.claim - 1, 0), 8), _LONGEST_PAUSE_MS)
                await self.state.update(partial(self._extend, commit_id, failed, pause_ms))
                logger.warning("a commit is not fully sent, and is tried again: %s", failures[0])
        if refused and await self.state.get(self._key(commit_id)) is None:
            raise failures[0]
        raise _unfinished(failures[0]) from failures[0]

    async def _attempt(
        self, commit_id: str, ours: Pending, batches: Sequence[OutgoingBatch]
    ) -> list[Placement | OMSRuntimeException]:
        """Send the batches that are not stored yet, while renewing the claim."""
        until_ms = ours.until_ms

        async def renew() -> None:
            nonlocal until_ms
            asked_ms = self.state.now_ms()
            if not await self.state.update(partial(self._extend, commit_id, ours, CLAIM_MS)):
                raise error(Code.FLUSH_TO_DISK_TIMED_OUT, "another client has taken the commit over")
            until_ms = asked_ms + CLAIM_MS

        async def keep_claim() -> None:
            while True:
                await asyncio.sleep(CLAIM_MS / 3000)
                with suppress(OMSRuntimeException):
                    await renew()

        async def send(indexes: Sequence[int]) -> list[Placement | OMSRuntimeException]:
            try:
                left = {index: batches[index] for index in indexes if index not in ours.stored}
                for index, batch in list(left.items()):
                    if not ours.claim:
                        # Cache the queue now, so that the send does not outlast the claim.
                        await partitions_of(self._driver, batch.destination)
                    elif (part := await missing_part(self._driver, batch, ours.made_ms)) is not None:
                        left[index] = part
                    else:
                        del left[index]
                # This process was paused, and the claim may have expired.
                while left and self.state.now_ms() > until_ms - CLAIM_MS // 2:
                    await renew()
                placed = dict(zip(left, await self._driver.send(list(left.values())) if left else (), strict=True))
            except OMSRuntimeException as failure:
                return [failure] * len(indexes)
            return [placed.get(index, UNKNOWN) for index in indexes]

        async def in_order(runs: list[list[int]]) -> dict[int, Placement | OMSRuntimeException]:
            found: dict[int, Placement | OMSRuntimeException] = {}
            for indexes in runs:
                failures = [each for each in found.values() if not isinstance(each, Placement)]
                found.update(zip(indexes, failures[:1] or await send(indexes), strict=True))
            return found

        lines: dict[object, list[list[int]]] = {}
        if Capability.ATOMIC_BATCH in self._driver.capabilities:
            lines[None] = [list(range(len(batches)))]
        else:
            for index, batch in enumerate(batches):
                lines.setdefault((batch.destination, batch.partition), []).append([index])
        keeper = supervise("commit-claim", keep_claim)
        try:
            found = await asyncio.gather(*map(in_order, lines.values()))
        finally:
            keeper.cancel()
        outcomes = {index: outcome for line in found for index, outcome in line.items()}
        return [outcomes[index] for index in range(len(batches))]


def _unfinished(failure: OMSRuntimeException) -> OMSRuntimeException:
    text = f"the transaction is committed, but not all of its messages may be stored yet: {failure.reason}"
    return error(
        Code.FLUSH_TO_DISK_TIMED_OUT, text, next_step="Do not send them again: a connected client completes the commit"
    )
