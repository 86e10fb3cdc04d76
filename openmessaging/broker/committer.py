"""Group commit: all entries that are staged during one sync of the log share the next sync.

A single caller becomes the *writer*, and syncs on its own thread. Meanwhile, other callers stage their entries and
register callbacks. If any of them are waiting when the sync ends, the committer's thread becomes the writer. One sync
thus covers everything since the last one, from threads and event loops alike.

Ctrl-C or a signal handler may raise at any instruction. `commit` and `commit_soon` then leave the writing to the
committer's thread, so staged entries still become durable and no caller hangs.

Next on a message's path, `openmessaging.storage.log` writes and syncs, and `Engine.set_durable` makes it visible.
"""

from __future__ import annotations

import contextlib
import queue  # not its classes, which gevent may yet replace
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from math import inf

from openmessaging.broker.wakeups import do_nothing
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage.interface import Storage
from openmessaging.system import Clock
from openmessaging.system.interrupts import run_uninterrupted
from openmessaging.system.supervisor import SupervisedThread, report_failure

Release = Callable[[OMSRuntimeException | None], None]
"""A callback that waits for an entry. It gets None once the entry is durable, or the error if it never can be."""

SLOW_SYNC = 0.002
"""Mean duration of recent syncs, in seconds, above which an event loop delegates syncs to the thread."""
LONG_SYNC = 0.02
"""Duration in seconds above which a single flush has the same effect."""
STALLED_SYNC = 1.0
"""Sync duration in seconds above which callers with a timeout do the same."""
RECENT_FLUSH = 0.01
"""Seconds after the last flush from which the disk may have stalled, so callers with a timeout use the thread."""
_DECAY = 0.9
"""The weight that earlier durations keep with each new one."""


class Waiter:
    """Blocks one thread until an entry is durable. Calling it, even twice, ends the wait.

    Threads woken together contend for the GIL and each wakes twice. So a sync wakes only the first waiter, and each
    waiter wakes its `following`.
    """

    __slots__ = ("_abandoned", "_error", "_lock", "_released", "following")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        self._error: OMSRuntimeException | None = None
        self._released = self._abandoned = False
        self.following: Waiter | None = None

    def __call__(self, error: OMSRuntimeException | None) -> None:
        """End the wait."""
        self._error = error
        self._released = True
        with contextlib.suppress(RuntimeError):  # called before
            self._lock.release()
        if self._abandoned:
            self._wake_following()

    @property
    def waiting(self) -> bool:
        """Whether the waiter has not been released yet."""
        return not self._released

    def wait(self, timeout: float = -1) -> None:
        """Block until the waiter is called, for at most `timeout` seconds. A negative timeout means no limit.

        Raises:
            OMSTimeOutException: The timeout has passed.
            OMSRuntimeException: The disk has failed (`Code.STORAGE_SERVICE_ERROR`).
        """
        if not self._lock.acquire(timeout=min(timeout, threading.TIMEOUT_MAX)):
            self.abandon()
            step = "Check the disk; the messages may still be stored when it recovers"
            raise error(Code.REQUEST_TIMEOUT, f"the disk has not answered within {timeout:g} s", next_step=step)

        self._wake_following()
        if self._error is not None:
            raise self._error

    def abandon(self) -> None:
        """Stop waiting without breaking the chain of wake-ups."""
        self._abandoned = True
        if self._released:
            self._wake_following()

    def _wake_following(self) -> None:
        if self.following is not None:
            self.following(self._error)


class Committer:
    """Chooses the thread that syncs the log. Methods ending in `_locked` are called under the owner's lock.

    Args:
        storage: The log.
        lock: The owner's lock.
        on_durable: Called under the lock with the log index that a sync has covered.
        clock: The time source.
        sync: False for `flush=interval` and `flush=never`. Entries are then only written, unless a caller asks for a
            sync.
        replicated: Whether a sync waits for other nodes. One slow sync is then enough to use the thread.
    """

    def __init__(
        self,
        storage: Storage,
        lock: threading.Lock,
        on_durable: Callable[[int], None],
        clock: Clock,
        *,
        sync: bool,
        replicated: bool = False,
    ) -> None:
        self._storage = storage
        self._lock = lock
        self._on_durable = on_durable
        self._clock = clock
        self._sync = sync

        self.writer: object | None = None
        """Token of the current or next writer; None when idle."""
        self._waiting: deque[tuple[int, Release]] = deque()
        """Callbacks, with the log index that each waits for."""
        self._waiting_for_sync: deque[tuple[int, Release]] = deque()
        """The same for callers that need a sync in every flush mode."""

        self._long_sync = SLOW_SYNC if replicated else LONG_SYNC
        self._recent_worst = 0.0
        self._recent_mean = 0.0
        self.answered = 0.0
        """Monotonic time at which the last flush finished."""
        self.covered = -inf
        """Everything that was staged before this monotonic time is as durable as a send."""
        self.observe: Callable[[float], object] | None = None
        """Called by the writer with the duration of each flush, in seconds."""

        self._signals: queue.SimpleQueue[None] = queue.SimpleQueue()
        """The committer's thread sleeps on this queue."""
        self._woken = False
        """Whether that thread has been asked to write."""
        self._stopping = False
        self._thread: threading.Thread | None = None
        self._thread_id = 0
        self._nested_waits = 0
        """The number of callbacks that wait for a commit on the committer's own thread."""

        self.failure: OMSRuntimeException | None = None
        """The error that made the log read-only, after a failed write or sync."""

    @property
    def disk_is_fast(self) -> bool:
        """Whether syncs have lately been short enough to run inside an event loop."""
        return self._recent_mean < SLOW_SYNC and self._recent_worst < self._long_sync

    def commit[T](
        self,
        stage: Callable[..., T | None],
        given: object = None,
        *,
        sync: bool = False,
        timeout: float = -1,
        if_idle: bool = False,
    ) -> T | None:
        """Stage an entry under the lock, and return the result of `stage` once the entry is durable.

        Args:
            stage: Stages the entry. It returns None if there is nothing to wait for. Its exceptions are passed on.
            given: The argument for `stage`, if any. It saves a closure per send.
            sync: Whether to wait for the disk in every flush mode.
            timeout: Seconds to wait for the disk, or a negative value for no limit. It is not enforced if the disk
                stalls during this thread's own write.
            if_idle: Whether to do nothing and return None if there is already a writer.

        Raises:
            OMSTimeOutException: The timeout has passed.
            OMSRuntimeException: The disk has failed (`Code.STORAGE_SERVICE_ERROR`).
        """
        writer_token = waiter = None
        try:
            with self._lock:
                if if_idle and self.writer is not None:
                    return None

                staged = stage() if given is None else stage(given)
                if staged is None:
                    return None

                if self.writer is None and (timeout < 0 or self.idle_now(blocking=True) is not None):
                    writer_token = self.writer = object()
                else:
                    waiter = Waiter()
                    self.wait_locked(self._storage.max_index(), waiter, sync=sync)
            if waiter is None:
                self._write(sync=sync)
            else:
                self._wait(waiter, timeout)
        except OMSRuntimeException:
            raise
        except BaseException:  # Ctrl-C, for example
            if waiter is not None:
                waiter.abandon()
            self._leave(writer_token)
            raise
        return staged

    def commit_soon(
        self, stage: Callable[[], bool | None], release: Release, *, write_only: bool = False, here: bool = True
    ) -> bool:
        """Stage an entry under the lock, without waiting for other writers. Raises as `commit`.

        Args:
            stage: Stages the entry, and returns whether there is something to wait for.
            release: Called later, from any thread, if this method returns False.
            write_only: Whether to write without syncing.
            here: Whether the caller may become the writer, and so wait for the disk, if there is no other.

        Returns:
            True if the entry is already durable.
        """
        writer_token = None
        try:
            with self._lock:
                if not stage():
                    return True
                if here and self.writer is None:
                    writer_token = self.writer = object()
                else:
                    self.wait_locked(self._storage.max_index(), release)
                    return False

            self._write(write_only=write_only)
        except OMSRuntimeException:
            raise
        except BaseException:
            self._leave(writer_token)
            raise

        return True

    def idle_now(self, blocking: bool) -> float | None:
        """Return the monotonic time if the caller may flush on its own thread, otherwise None.

        An event loop needs a fast disk. A `blocking` caller has a timeout to keep, so it needs a disk that has just
        answered. The caller holds the lock.
        """
        if self.writer is not None or self.failure is not None:
            return None

        now = self._clock.monotonic()
        if blocking:
            may_flush = self._recent_worst < STALLED_SYNC and now - self.answered < RECENT_FLUSH
        else:
            may_flush = not self._sync or self.disk_is_fast
        return now if may_flush else None

    def note_flush(self, started: float, write_only: bool = False) -> None:
        """Record the duration of a flush that began at the monotonic time `started` and has just ended."""
        self.answered = now = self._clock.monotonic()
        duration = now - started
        if self.observe is not None:
            self.observe(duration)

        worst = self._recent_worst * _DECAY
        self._recent_worst = duration if duration > worst else worst
        if not write_only:  # A write is quick even on a slow disk.
            self._recent_mean = self._recent_mean * _DECAY + duration * (1 - _DECAY)

    def wait_locked(self, index: int, release: Release, *, sync: bool = False) -> None:
        """Register a callback for an index and ensure there is a writer; `sync` forces a sync in every flush mode."""
        if self.writer is None:
            self._wake_writer()
        (self._waiting_for_sync if sync else self._waiting).append((index, release))

    def _wait(self, waiter: Waiter, timeout: float) -> None:
        """Block on a waiter. A callback that waits on the committer's own thread keeps flushing meanwhile."""
        if threading.get_ident() == self._thread_id:
            self._nested_waits += 1
            while waiter.waiting:
                self._signals.get()
                try:
                    self._write_if_woken()
                except Exception as cause:  # The callback could hide it from the supervisor.
                    report_failure("sync", cause)
                    self.fail(_unexpected(cause))

            self._nested_waits -= 1

        waiter.wait(timeout)

    def _leave(self, writer_token: object | None) -> None:
        """After an interrupted call, pass its staged entries and its waiters to another writer."""
        with self._lock:
            if self.writer is writer_token:
                self.writer = None
            self.wait_locked(self._storage.max_index(), do_nothing)

    def _write(self, *, sync: bool = False, write_only: bool = False) -> None:
        """Flush the log, release the waiters that the flush covers, and wake the next writer if others remain.

        The flush includes a sync if the flush mode, a waiter or `sync` asks for one, unless `write_only` is set. Apart
        from this method, only `fast_path.py` flushes.

        Raises `Code.STORAGE_SERVICE_ERROR` if the disk has failed. Every waiter gets the same error.
        """
        sync = not write_only and (sync or self._sync or bool(self._waiting_for_sync))
        covers_sends = sync or not self._sync

        started = self._clock.monotonic()
        try:
            index = self._storage.flush(sync=sync)
        except OMSRuntimeException as failure:
            run_uninterrupted(partial(self.fail, failure))
            raise
        self.note_flush(started, write_only)

        waiting = self._waiting
        for_sync = self._waiting_for_sync
        with self._lock:
            if covers_sends:
                self.covered = started
                self._on_durable(index)

            if not waiting and not for_sync and not self._nested_waits:
                self.writer = None
                return
            if threading.get_ident() != self._thread_id:  # release waiters only where no signal can interrupt
                self._wake_writer()
                return

            ready: list[Release] = []
            while covers_sends and waiting and waiting[0][0] <= index:
                ready.append(waiting.popleft()[1])
            while sync and for_sync and for_sync[0][0] <= index:
                ready.append(for_sync.popleft()[1])

            if waiting or for_sync:
                self._wake_writer()
            else:
                self.writer = None

        self._release_waiters(ready)

    def fail(self, failure: OMSRuntimeException) -> None:
        """Mark the log as failed and notify all waiters."""
        with self._lock:
            self.failure = failure
            failed = [*self._waiting, *self._waiting_for_sync]
            self._waiting.clear()
            self._waiting_for_sync.clear()
            self.writer = None

        for _, release in failed:
            release(failure)

        if self._nested_waits:
            self._signals.put(None)

    def write_back(self) -> None:
        """Sync written data, concurrently with the writer.

        After an error, the writer's own flush fails too, and later callers find the error in `failure`.
        """
        try:
            self._storage.write_back()
        except OMSRuntimeException as failure:
            with self._lock:
                self.failure = failure

    def _release_waiters(self, ready: list[Release]) -> None:
        """Call the callbacks, and wake the blocked threads as a chain: see `Waiter`."""
        threads: list[Waiter] = []
        for release in ready:
            if isinstance(release, Waiter) and not self._nested_waits:
                threads.append(release)
                continue
            try:
                release(None)
            except BaseException as failure:  # The other waiters' entries are durable all the same.
                report_failure("sync-callback", failure)

        if self._nested_waits:
            self._signals.put(None)
        for waiter, following in pairwise(threads):
            waiter.following = following
        if threads:
            threads[0](None)

    def start(self) -> None:
        """Start the thread now instead of on first use, because Python cannot start a thread while it exits."""
        with self._lock:
            if self._thread is None and not self._stopping:
                self._start()

    def close(self) -> None:
        """Complete pending commits and stop the thread."""
        with self._lock:
            self._stopping = True
            thread = self._thread
        if thread is not None:
            self._signals.put(None)
            thread.join()

    def _wake_writer(self) -> None:
        """Make the committer's thread the writer. Called under the lock; idempotent."""
        if self._thread is None:
            run_uninterrupted(self._start)
        self._woken = True
        self.writer = self._thread
        self._signals.put(None)

    def _start(self) -> None:
        self._thread = SupervisedThread("sync", self._run, on_failure=self._on_thread_failure)
        self._thread.start()

    def _on_thread_failure(self, cause: BaseException) -> None:
        """Make the log read-only, since nobody knows how much of the last write has reached the disk."""
        with self._lock:
            self._thread = None  # A later waiter starts another, and so gets an answer.
            self._thread_id = 0

        self.fail(_unexpected(cause))

    def _run(self) -> None:
        self._thread_id = threading.get_ident()
        while True:
            self._signals.get()
            if not self._write_if_woken() and self._stopping:
                return

    def _write_if_woken(self) -> bool:
        """Flush if the committer's thread has been made the writer, and return whether it had."""
        with self._lock:
            woken, self._woken = self._woken, False
        if woken:
            try:
                self._write()
            except OMSRuntimeException:  # all waiters were notified
                return True
        return woken


def _unexpected(cause: BaseException) -> OMSRuntimeException:
    return OMSRuntimeException(
        Code.STORAGE_SERVICE_ERROR,
        f"writing the log failed: {cause!r}",
        next_step="Open the store again: it recovers what was acknowledged",
    )
