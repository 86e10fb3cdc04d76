"""Online backups of a running store.

A backup consists of the log up to one entry and the state after it. The log is append-only, so it is enough to keep
segments from being reclaimed meanwhile.
"""

from __future__ import annotations

import hashlib
import os.path

from openmessaging.broker import snapshot
from openmessaging.broker.maintenance import last_backup
from openmessaging.broker.runner import Runner
from openmessaging.model.driver.backup import STATE, BackupPlan, BackupSegment
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument
from openmessaging.storage.backup import IDENTITY, users_in
from openmessaging.storage.files import STORE_ID
from openmessaging.storage.identity import store_id
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES

MAX_READ_BYTES = 4 << 20


class BackupAdmin:
    """The driver's backup operations."""

    runner: Runner

    def begin_backup(self) -> BackupPlan:
        """Pin the store's current state.

        Raises OMSUnsupportException for a store in memory, `Code.STORAGE_SERVICE_ERROR`, `Code.SERVICE_NOT_AVAILABLE`.
        """
        runner = self.runner
        storage = runner.local_log
        if not isinstance(storage, Log):
            step = "Use a store in a directory"
            raise OMSUnsupportException(Code.BAD_REQUEST, "a store in memory cannot be backed up", next_step=step)
        with runner.reclaiming, runner.lock:
            time_ms = runner.tick_locked()
            index, position = storage.max_index(), storage.max_position()
            segments = storage.segments()
            capture = snapshot.Capture(runner.engine)
            number = runner.backup_pins.begin(b"", runner.clock.monotonic())  # The state follows once it is encoded.

        try:
            state = capture.encode()
            with runner.lock:
                runner.backup_pins.set_state(number, state, runner.clock.monotonic())
        except BaseException:
            self.end_backup(number)
            raise

        runner.flush()
        runner.confirm_leadership()
        return BackupPlan(
            number,
            index,
            position,
            time_ms,
            hashlib.sha256(state).hexdigest(),
            len(state),
            [
                BackupSegment(each.base_index, each.base_position, each.size_bytes + SEGMENT_HEADER_BYTES)
                for each in segments
            ],
            users_in(storage.disk, storage.root),
        )

    def read_backup(self, backup_id: int, base_position: int, at: int, size: int) -> bytes:
        """Read bytes of a pinned segment or state.

        Raises `Code.BAD_PARAMETER` for anything else, `Code.STORAGE_SERVICE_ERROR`.
        """
        runner = self.runner
        if not 0 <= size <= MAX_READ_BYTES or at < 0:
            step = f"Read at most {MAX_READ_BYTES:,} bytes at a time"
            raise bad_argument(f"cannot read {size:,} bytes at byte {at:,}", next_step=step, field="size")
        with runner.lock:
            state = runner.backup_pins.use(backup_id, runner.clock.monotonic())
        if base_position == STATE:
            return state[at : at + size]
        assert isinstance(runner.local_log, Log)
        if base_position == last_backup.COMPLETED:
            last_backup.record(runner.local_log.disk, runner.local_log.root, runner.clock.now_ms())
            return b""
        if base_position == IDENTITY:
            with runner.reclaiming:
                return _identity(runner.local_log)[at : at + size]
        return runner.local_log.raw(base_position, at, size)

    def end_backup(self, backup_id: int) -> None:
        """Release a backup's pin."""
        with self.runner.lock:
            self.runner.backup_pins.end(backup_id)


def _identity(log: Log) -> bytes:
    """A store's id with that of its file, which tells it from a copy; empty if there is no such file."""
    try:
        return b"%s %x\n" % (store_id(log).encode(), log.disk.file_id(os.path.join(log.root, STORE_ID)))
    except OSError:  # a full disk must not keep a store from being backed up
        return b""
