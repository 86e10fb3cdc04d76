"""A store's index of jobs: which groups it covers, and when its file is written, trusted or built again.

The index is a cache of the log. It reads entries that are only staged, but saves nothing before they are durable.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING
from zlib import crc32

import msgspec

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.jobs.database import Database, DatabaseError
from openmessaging.broker.jobs.drops import DropIndex
from openmessaging.broker.jobs.indexer import STEP, Follower, GroupIndex, GroupProgress, Tail
from openmessaging.broker.jobs.keys import NO_GROUP, KeyIndex, is_key_index, key_indexes
from openmessaging.broker.jobs.queues import DEFAULT_GROUP, JobQueues, groups_with_results
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.queue import Queue
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.jobs.call import task_name_of
from openmessaging.model.jobs.keys import INDEXED
from openmessaging.model.jobs.records import DROPS, NOTES, STATES
from openmessaging.storage.interface import Storage
from openmessaging.storage.log import Log
from openmessaging.system import SystemDisk

if TYPE_CHECKING:
    from openmessaging.broker.runner import Runner

_LOG = logging.getLogger("openmessaging.store")

DIRECTORY = "jobs"
FORMAT = 1
"""Raise it when the tables or the rules for states change. A file of another format is built again."""
SAVE_INTERVAL_MS = 30_000
SAVE_ROWS = 20_000
"""So many changed rows are saved at once, since they take memory until then."""
_SAVE_BYTES = 64 << 20
"""The most room that a save is expected to need."""
_UNASKED_MS = 600_000
"""How long after the last question the index of a group without results is kept."""
_ABSENCE_MS = 3_600_000
"""After this time, compaction may have removed deletions that the index has not read. They last for a day."""
_WRONG_CLOCK_MS = 300_000
"""After the clock was corrected by more than this, the index is built again.

Its rows have the times of the wrong clock, and it has dropped the results that seemed to have lapsed.
"""


class IndexBehind(Exception):
    """The index has made a step, but cannot answer yet."""


class _Checkpoint(msgspec.Struct):
    """The progress of the index, and the last entry of the log that it may have read."""

    format: int = FORMAT
    log_index: int = -1
    fingerprint: int = 0
    saved_ms: int = 0
    groups: list[GroupProgress] = []
    dropped: list[GroupProgress] = []
    """Groups whose rows are still being deleted."""
    used_ms: int = 0
    """The time at which the index was last used."""
    fell_from_ms: int = 0
    """The time from which the clock was set back, until it is reached again."""


class JobIndex:
    """The index of all groups, and of the queues at a state URL. It opens its database when it first has either."""

    def __init__(self, log: Storage, contents: StoredContents) -> None:
        self.lock = threading.Lock()
        """Guards the index and every use of SQLite. It is acquired before the runner's lock."""
        self.runner: Runner | None = None
        """None on a follower, where one thread does everything."""
        self.active = False
        """Whether `maintain` has more to do."""
        self.directory = _directory_of(log)
        """None if the index is in memory."""

        self._log = log
        self._state = contents.state
        self._reader = MessageReader(contents)
        self._database: Database | None = None
        self._checkpoint = _Checkpoint()
        self._groups: dict[tuple[str, str], Follower] = {}
        self._round: list[tuple[str, str]] = []
        self._has_tasks: dict[int, bool] = {}
        self._is_torn = False
        """Whether a change was interrupted, so that the index must go back to its checkpoint."""
        self._failures = 0
        self._no_save_before_ms = 0

    @property
    def may_block(self) -> bool:
        """Whether `ask` would have to wait for a file or another thread."""
        return self.directory is not None and (self._database is None or self.lock.locked())

    def ask[T](self, names: Sequence[tuple[str, str]], question: Callable[..., T], *, recheck: bool = False) -> T:
        """Call `question` with the index of each (queue, group), up to date and under the runner's lock.

        Counts and lists need `recheck`. Raises IndexBehind if one step was not enough: call again.
        """
        runner = self.runner
        assert runner is not None
        with self.lock:
            if runner.closed:
                raise runner.closed

            try:
                self._prepare(runner.clock.now_ms())
                with runner.lock:
                    now_ms = runner.tick_locked()
                    groups = [self._group(name) for name in names]
                    for group in groups:
                        group.asked_ms = now_ms
                        if not self._step(group, now_ms, recheck):
                            raise IndexBehind
                    return question(*groups)
            except DatabaseError as failure:
                self._start_over(failure)
                raise IndexBehind from failure

    def maintain(self, now_ms: int) -> None:
        """Do one step of a round over all groups, and begin one unless `active`.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        with self.lock:
            if self.runner is not None and self.runner.closed:
                self.active = False
                return

            is_new_round = not self.active
            self.active = False
            if is_new_round:
                with self._engine_lock():
                    self._round = self._wanted_groups(now_ms)
            if not self._round and self._database is None:
                return

            try:
                self._prepare(now_ms)
                with self._engine_lock():
                    self._advance_round(now_ms, is_new_round)
                self._delete_dropped()
            except DatabaseError as failure:
                self._start_over(failure)
            self.active = bool(self._round or self._checkpoint.dropped)

        self.save_if_due(now_ms)

    def lag(self, queue_name: str) -> int:
        """About how many of a queue's jobs an index on disk has yet to read; 0 for a queue without jobs."""
        queue = self._state.queues.get(queue_name)
        if queue is None or self.directory is None:
            return 0

        with self._engine_lock(), suppress(OMSRuntimeException):
            progress = [group.progress.tails for (name, _), group in list(self._groups.items()) if name == queue_name]
            if not progress and not queue.groups and self.is_for_tasks(queue):  # The next round will find it.
                progress = [{}]
            return max((_unread(queue, tails) for tails in progress), default=0)
        return 0

    def save_if_due(self, now_ms: int) -> None:
        """Save the index if enough has changed. This syncs the log. Raises `Code.STORAGE_SERVICE_ERROR`."""
        with self.lock:
            if self._database is None or now_ms < self._no_save_before_ms:
                return

            changes = self._database.changes
            is_old = abs(now_ms - self._checkpoint.saved_ms) >= SAVE_INTERVAL_MS
            # A checkpoint cannot be verified once its segment is deleted.
            is_in_old_segment = 0 <= self._checkpoint.log_index < self._log.segments()[-1].base_index - 1
            if changes >= SAVE_ROWS or (changes and is_old) or is_in_old_segment:
                self._save(now_ms)

    def save(self, now_ms: int) -> None:
        """Save the index if the log can be synced, as the store closes."""
        with self.lock, suppress(OMSRuntimeException):
            self._save(now_ms)

    def close(self) -> None:
        """Close the database without saving."""
        with self.lock:
            self._close()

    # ---- groups ------------------------------------------------------------------------------------------------------

    def waiting_jobs(self) -> int:
        """Count the unfinished jobs whose results will need disk space."""
        with self._engine_lock():
            return sum(_unfinished(JobQueues(self._state, *name)) for name in self.groups_with_jobs())

    def groups_with_jobs(self) -> list[tuple[str, str]]:
        """Return the queue and the name of each group that has jobs. The caller holds the runner's lock."""
        names = groups_with_results(self._state)
        covered = {queue for queue, _ in names}
        for queue in self._state.queues.values():
            if not queue.groups and queue.name not in covered and self.is_for_tasks(queue):
                names.append((queue.name, DEFAULT_GROUP))
        return names

    def _wanted_groups(self, now_ms: int) -> list[tuple[str, str]]:
        names = self.groups_with_jobs() + key_indexes(self._state)
        names += [(name, NO_GROUP) for name in self._state.queues if name.endswith(DROPS)]
        names += [name for name, group in self._groups.items() if now_ms - group.asked_ms < _UNASKED_MS]
        return list(dict.fromkeys(names))

    def is_for_tasks(self, queue: Queue) -> bool:
        """Whether the first message of a queue calls a task."""
        if queue.id in self._has_tasks:
            return self._has_tasks[queue.id]
        if queue.compact or queue.name.endswith((STATES, NOTES, DROPS, ".dead-letter", *INDEXED)):
            return False

        for partition in (*queue.partitions, *queue.delayed_partitions.values()):
            if partition.start < partition.visible:
                first = self._reader.get(partition.id, partition.start)
                self._has_tasks[queue.id] = first is not None and task_name_of(first) is not None
                return self._has_tasks[queue.id]
        return False

    def _group(self, name: tuple[str, str]) -> Follower:
        if name in self._groups:
            return self._groups[name]

        self._is_torn = True
        if self._is_first_group(name):
            group = self._groups[name] = self._groups.pop((name[0], DEFAULT_GROUP))
            group.progress.group = name[1]
        else:
            known = self._checkpoint.groups + self._checkpoint.dropped
            progress = GroupProgress(max((each.number for each in known), default=0) + 1, *name)
            self._checkpoint.groups.append(progress)
            group = self._add_group(progress)
        self._is_torn = False
        return group

    def _is_first_group(self, name: tuple[str, str]) -> bool:
        """Whether a group can take over the rows that its queue got before any worker started."""
        if (name[0], DEFAULT_GROUP) not in self._groups or JobQueues(self._state, *name).states is None:
            return False

        early = JobQueues(self._state, name[0], DEFAULT_GROUP)
        return not (early.group or early.states or early.letters or early.notes or early.cancellations)

    def _add_group(self, progress: GroupProgress) -> Follower:
        assert self._database is not None
        group: Follower
        if is_key_index(progress.queue, progress.group):
            group = KeyIndex(progress, self._database, self._reader)
        elif progress.group == NO_GROUP and progress.queue.endswith(DROPS):
            group = DropIndex(progress, self._database, self._reader)
        else:
            group = GroupIndex(progress, self._database, self._reader, self._wake_waiters)

        self._groups[progress.queue, progress.group] = group
        return group

    def _with_rows_of_jobs(self) -> list[GroupIndex]:
        return [group for group in self._groups.values() if isinstance(group, GroupIndex)]

    def _wake_waiters(self, job_id: str) -> None:
        if self.runner:
            self.runner.job_waiters.wake(job_id)

    def _step(self, group: Follower, now_ms: int, recheck: bool) -> bool:
        self._is_torn = True
        has_caught_up = group.step(self._state, now_ms, recheck=recheck)
        self._is_torn = False
        return has_caught_up

    def _advance_round(self, now_ms: int, is_new_round: bool) -> None:
        if is_new_round:
            self._keep_only(self._round)

        work_done = 0
        while self._round and work_done < STEP:
            name = self._round.pop(0)
            if group := self._groups.get(name):
                if not self._step(group, now_ms, recheck=True):
                    self._round.append(name)
                work_done += group.work_done

    def _keep_only(self, names: list[tuple[str, str]]) -> None:
        for name in [each for each in names if each not in self._groups]:
            self._group(name)

        for name in sorted(self._groups.keys() - names):
            group = self._groups.pop(name)
            if isinstance(group, GroupIndex):
                group.unwatch()
            self._checkpoint.groups.remove(group.progress)
            self._checkpoint.dropped.append(group.progress)

    def _delete_dropped(self) -> None:
        if self._database is None or not self._checkpoint.dropped:
            return

        progress = self._checkpoint.dropped[-1]
        if not self._database.drop_owner(progress.number, 10 * STEP):
            self._checkpoint.dropped.pop()

    def _engine_lock(self) -> AbstractContextManager[object]:
        return self.runner.lock if self.runner else nullcontext()

    # ---- the file ----------------------------------------------------------------------------------------------------

    def _prepare(self, now_ms: int) -> None:
        """Do the part of a step that does not need the runner's lock."""
        if self._is_torn:
            self._close()

        self._is_torn = True
        if self._database is None:
            self._open(now_ms)
        self._follow_clock(now_ms)
        for group in self._with_rows_of_jobs():
            if len(group.unwritten) >= STEP // 2:
                group.write()
        self._is_torn = False

    def _follow_clock(self, now_ms: int) -> None:
        """Begin again if the clock was set back, or has jumped forward to where it was before that."""
        checkpoint = self._checkpoint
        step_ms = now_ms - (checkpoint.used_ms or checkpoint.saved_ms)
        has_caught_up = 0 < checkpoint.fell_from_ms <= now_ms
        fell_from_ms = 0 if has_caught_up else checkpoint.fell_from_ms

        was_set_back = step_ms < -_WRONG_CLOCK_MS
        if was_set_back:
            fell_from_ms = max(fell_from_ms, now_ms - step_ms)
        if was_set_back or (has_caught_up and step_ms > _WRONG_CLOCK_MS):
            _LOG.info("the index of jobs is built again, because the clock has jumped")
            self._close()
            remove_index(self._log)
            self._open(now_ms)
            self._no_save_before_ms = 0

        self._checkpoint.used_ms = now_ms
        self._checkpoint.fell_from_ms = fell_from_ms

    def _open(self, now_ms: int) -> None:
        self._database = Database(self.directory)
        self._checkpoint = self._database.checkpoint(_Checkpoint) or _Checkpoint(saved_ms=now_ms)
        if self._checkpoint.log_index >= 0 and not self._continues_log(self._checkpoint, now_ms):
            raise DatabaseError("it does not match the log")

        for progress in self._checkpoint.groups:
            self._add_group(progress)

    def _continues_log(self, saved: _Checkpoint, now_ms: int) -> bool:
        """Whether the log is the one that a checkpoint was made from, and has all that has happened since."""
        if saved.format != FORMAT or not self._log.min_index() <= saved.log_index <= self._last_index():
            return False
        if saved.fingerprint != self._fingerprint(saved.log_index):
            return False
        if now_ms - saved.saved_ms < _ABSENCE_MS:
            return True

        for group in saved.groups:
            for partition_id, tail in group.tails.items():
                partition = self._state.partitions.get(partition_id)
                if partition and partition.queue.compact and tail.position < partition.compacted:
                    return False
        return True

    def _last_index(self) -> int:
        return self.runner.storage.max_index() if self.runner else self._state.durable

    def _fingerprint(self, log_index: int) -> int:
        """Tells an entry from that of any other history: its body includes the time of its writing."""
        entry = self._log.get(log_index)
        return crc32(entry.body, crc32(f"{entry.term} {entry.position}".encode()))

    def _save(self, now_ms: int) -> None:
        database = self._database
        if database is None or self._is_torn or self._last_index() < self._log.min_index():
            return

        try:
            if not self._has_room(database):
                return

            checkpoint = msgspec.structs.replace(self._checkpoint, saved_ms=now_ms, log_index=self._last_index())
            if self.runner and self.directory:
                self.runner.flush()
            checkpoint.fingerprint = self._fingerprint(checkpoint.log_index)

            self._is_torn = True
            for group in self._with_rows_of_jobs():
                group.write()
            database.commit(checkpoint)
        except DatabaseError as failure:
            _LOG.warning("the index of jobs cannot be saved, and goes back to its last checkpoint: %s", failure)
            self._no_save_before_ms = now_ms + 10 * SAVE_INTERVAL_MS
            self._close()
            return

        self._checkpoint = checkpoint
        self._is_torn = False
        self._failures = 0

    def _has_room(self, database: Database) -> bool:
        log = self._log
        if self.directory is None or not isinstance(log, Log):
            return True

        try:
            return log.disk.free_bytes(log.root) > log.headroom + min(2 * database.size(), _SAVE_BYTES)
        except OSError:
            return False

    def _start_over(self, failure: DatabaseError) -> None:
        """Delete a database that has failed. If the next one fails too, the index goes on in memory."""
        self._close()
        if self.directory is None:
            step = "Check the free memory, and that Python has SQLite 3.24 or later with its JSON functions"
            raise error(Code.STORAGE_SERVICE_ERROR, f"the index of jobs has failed: {failure}", next_step=step)

        remove_index(self._log)
        self._failures += 1
        if self._failures > 1:
            self.directory = None
        _LOG.warning("the index of jobs is built again in %s: %s", self.directory or "memory", failure)

    def _close(self) -> None:
        self._is_torn = True
        for group in self._with_rows_of_jobs():
            group.unwatch()
        if self._database is not None:
            self._database.close()

        self._groups = {}
        self._checkpoint = _Checkpoint()
        self._database = None


def remove_index(log: Storage) -> None:
    """Delete the files of a store's index, which must be closed."""
    if directory := _directory_of(log):
        with suppress(OSError):
            for name in os.listdir(directory):
                os.remove(os.path.join(directory, name))


def _directory_of(log: Storage) -> str | None:
    """None for a store in memory, or on a simulated disk."""
    if isinstance(log, Log) and isinstance(log.disk, SystemDisk):
        return os.path.join(log.root, DIRECTORY)
    return None


def _unfinished(queues: JobQueues) -> int:
    if queues.queue is None:
        return 0

    delayed = sum(each.pending for each in queues.queue.delayed_partitions.values())
    if queues.group is not None:
        return delayed + queues.group.lag()
    return delayed + sum(each.end - each.start for each in queues.queue.partitions)


def _unread(queue: Queue, tails: dict[int, Tail]) -> int:
    total = 0
    for partition in (*queue.partitions, *queue.delayed_partitions.values()):
        tail = tails.get(partition.id)
        total += partition.stable_end - max(partition.start, tail.position if tail else 0)
    return total
