"""Keeps the time for which a store was down or frozen from counting against the leases of clients that can resume.

A deadline moves by the downtime, instead of starting anew, so that a dead client's lease ends even in a store that is
restarted again and again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain

from openmessaging.broker.entry import HEAD, SHARES_DIRECTORY, Entry, Extend
from openmessaging.broker.group import HeldLease
from openmessaging.broker.receiving import deadlines
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.interface import EntryKind, Storage

RESUME_GRACE_MS = 5_000
"""The time to reconnect that even the shortest lease gets. Clients pause for up to two seconds between attempts."""


def extend_leases(runner: Runner, opening_ms: int) -> None:
    """Move deadlines by the downtime. Call it before the first tick; `opening_ms` is when recovery began."""
    with runner.lock:
        if runner.replicated:  # A new leader does not know which prepared messages the producers hold.
            runner.engine.prepared.wait_for_holders(runner.clock.now_ms())
        if not _has_resumable_leases(runner):
            return

    now_ms = runner.clock.now_ms()
    stopped_ms = 0
    with suppress(OMSRuntimeException):  # damage in one entry must not keep the store from opening
        stopped_ms = last_entry_ms(runner.local_log, runner.local_log.max_index())

    # The entry's time does not go back: from it, a later leader tells how far its own clock is behind.
    steps = _extend(runner, lambda lease: _time_left_ms(lease, stopped_ms, opening_ms), now_ms, stopped_ms)
    has_more = True
    while has_more:
        with runner.lock:
            has_more = next(steps, False)


def extend_after_stall_locked(runner: Runner, stalled_ms: int, now_ms: int) -> None:
    """Move deadlines by the time for which a store stood still, as in a paused container or a sleeping machine.

    Each tick moves a batch of them, and no lease expires until all are moved.
    """
    runner.engine.prepared.wait_for_holders(now_ms)
    steps = _extend(runner, lambda lease: lease.deadline_ms - stalled_ms, now_ms, now_ms)
    runner.before_expiry = chain(runner.before_expiry or (), steps)


def wait_for_holders(runner: Runner, opened_ms: int) -> None:
    """Give the producers of a store that opened at `opened_ms` time to renew their holds on prepared messages.

    This is called only for a store that serves other processes. Otherwise no hold can have outlived the previous owner,
    and a program that runs only briefly would never get its transaction checks.
    """
    with runner.lock:
        runner.engine.prepared.wait_for_holders(opened_ms)


def record_stop(runner: Runner) -> None:
    """Log the time at which the store closes, so that the idle time before it is not taken for downtime."""
    if runner.closed:
        return

    with runner.lock, suppress(OMSRuntimeException):  # without the entry, leases only last longer
        if _has_resumable_leases(runner):
            runner.stage_locked(Entry(runner.clock.now_ms()))


def last_entry_ms(log: Storage, last_index: int) -> int:
    """The time of the broker's last entry up to an index; 0 without any."""
    for index in range(last_index, log.min_index() - 1, -1):
        stored = log.get(index)
        if stored.kind == EntryKind.DATA:
            return int(HEAD.unpack_from(stored.body)[3])
    return 0


def _extend(runner: Runner, time_left_ms: Callable[[HeldLease], int], now_ms: int, entry_ms: int) -> Iterator[bool]:
    """Give each lease the time that it had left, from `now_ms` on. Yields True between batches; each needs the lock.

    No entry gets an earlier time than `entry_ms`.
    """
    entries = runner.engine.deadlines.entries()
    while entries:
        # A lease that has ended or was renewed meanwhile no longer matches its entry.
        leases = filter(None, map(runner.engine.deadlines.lease_of, entries[-deadlines.AT_ONCE :]))
        del entries[-deadlines.AT_ONCE :]

        if times := {lease.id: time_left_ms(lease) for lease in leases if lease.remote and lease.holder}:
            _extend_locked(runner, times, now_ms, entry_ms)
        if entries:
            yield True


def _extend_locked(runner: Runner, time_left_ms: dict[int, int], now_ms: int, entry_ms: int) -> None:
    extensions = []
    for lease_id, left_ms in time_left_ms.items():
        if left_ms > 0:
            deadline_ms = runner.engine.leases[lease_id].deadline_ms
            extensions.append(Extend(lease_id, max(deadline_ms, now_ms + left_ms)))

    with suppress(OMSRuntimeException):  # on a full disk, the holders still get the grace period
        runner.stage_locked(Entry(max(entry_ms, runner.clock.now_ms()), extensions))

    for extension in extensions:
        runner.engine.leases[extension.lease_id].grace_until_ms = now_ms + RESUME_GRACE_MS


def _has_resumable_leases(runner: Runner) -> bool:
    return any(lease.remote and lease.holder for lease in runner.engine.leases.values())


def _time_left_ms(lease: HeldLease, stopped_ms: int, opening_ms: int) -> int:
    """What was left of a lease when its holder lost the store. `stopped_ms` is 0 if that time is unknown."""
    if lease.holder & SHARES_DIRECTORY:
        # A living holder would have opened the directory itself, so it has waited only for this recovery.
        return lease.deadline_ms - opening_ms

    if not stopped_ms:
        return int(lease.group.config.invisible_time * 1000)

    return lease.deadline_ms - stopped_ms
