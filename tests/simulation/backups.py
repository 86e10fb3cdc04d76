"""Simulation of backups and point-in-time restore.

Backups go to one directory, interleaved with the broker simulation, and are sometimes killed halfway. At the end,
recorded points are restored and must have the same state and messages.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Callable
from typing import ClassVar

from openmessaging.broker.engine import Engine
from openmessaging.broker.maintenance.backups import BackupAdmin
from openmessaging.broker.maintenance.restore import digest_of
from openmessaging.broker.queue import Partition
from openmessaging.broker.store import StoreOptions, load_state
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.seeds import main
from openmessaging.storage.backup import read_manifest, write_backup
from openmessaging.storage.index import PartitionIndexes
from openmessaging.storage.interface import Storage
from openmessaging.storage.log import Log
from openmessaging.storage.restore import restore_backup
from openmessaging.storage.snapshot import SnapshotStore
from tests.simulation.broker import BrokerRun

CHECKED = 15
"""Points restored per run to compare the state, and as many again to compare messages."""
SMALL = StoreOptions(segment_bytes=16 * 1024)
"""Small segments, so that they are deleted early."""


class Killed(Exception):
    """The backup process was killed."""


class BackupRun(BrokerRun):
    """A run with backups."""

    options: ClassVar[StoreOptions] = SMALL

    def __init__(self, seed: int) -> None:
        self.states: dict[int, str] = {}
        """Digest of the state after an entry."""
        self.contents: dict[int, str] = {}
        """Digest of all readable messages after an entry."""
        self.targets = ["/backup-0"]
        """Backup directories. A new one starts whenever the store has deleted entries that the last one lacks."""
        self.backups = self.killed = self.restored = 0
        super().__init__(seed)

    def run(self, steps: int = 150) -> str:
        """Run random steps, recording digests, then restore and compare."""
        actions = self._actions()
        for _ in range(steps):
            self.random.choice(actions)()
            self._record_digests()
        self.disk.fail_write_in = self.disk.fail_sync_in = 0
        for backup in self.targets:
            self._check_all(backup)
        return self.disk.trace_hash()

    def _actions(self) -> list[Callable[[], None]]:
        return [*super()._actions(), *[self._backup] * 8, *[self._maintain] * 20]

    def _open(self) -> None:
        if hasattr(self, "store"):  # entries that were not durable may have been replaced
            durable = self.store.runner.storage.durable_index()
            for notes in (self.states, self.contents):
                for index in [index for index in notes if index > durable]:
                    del notes[index]
        super()._open()

    def _record_digests(self) -> None:
        runner = self.store.runner
        with runner.lock:
            runner.settle_acks_locked()
            self.states[runner.storage.max_index()] = hashlib.sha256(runner.engine.snapshot()).hexdigest()
        if self.random.random() < 0.1 and self._try(runner.flush):
            runner = self.store.runner
            self.contents[runner.storage.max_index()] = contents_of(runner.storage, runner.engine, runner.indexes)

    def _backup(self) -> None:
        admin = BackupAdmin()
        admin.runner = self.store.runner
        left = self.random.randrange(6) if self.random.random() < 0.3 else -1

        def read(base_position: int, at: int, size: int) -> bytes:
            nonlocal left
            if left == 0:
                raise Killed
            left -= 1
            return admin.read_backup(plan.id, base_position, at, min(size, 20_000))

        try:
            plan = admin.begin_backup()
        except OMSRuntimeException:
            return
        for _ in range(self.random.choice((0, 3, 20))):
            self.random.choice((self._send, self._receive, self._settle, self._maintain))()
        if admin.runner is not self.store.runner:
            return  # the disk failed, and the store was opened again
        try:
            write_backup(self.disk, self.targets[-1], plan, read, lambda _, __: None)
            self.backups += 1
        except Killed:
            self.killed += 1
        except OMSRuntimeException as failure:
            if "already deleted the entries" not in failure.reason:
                raise
            self.targets.append(f"/backup-{len(self.targets)}")
        except OSError:
            pass
        admin.end_backup(plan.id)

    def _read(self, directory: str) -> str:
        found = SnapshotStore(self.disk, os.path.join(directory, "snapshots")).newest()
        storage = Log.open(self.disk, directory, zero_fill=False)
        applier = load_state(self.disk, directory, storage, found, SMALL, self.random)
        applier.replay(storage.max_index())
        digest = contents_of(storage, applier.engine, applier.indexes)
        storage.close()
        applier.indexes.close()
        return digest

    def _check_all(self, backup: str) -> None:
        manifest = read_manifest(self.disk, backup)
        if manifest is None:
            return
        inside = [i for i in sorted(self.states) if manifest.first_index <= i <= manifest.points[-1].index]
        chosen = {
            *self.random.sample(inside, min(CHECKED, len(inside))),
            *[i for i in inside if i in self.contents][-CHECKED:],
        }
        for index in sorted(chosen):
            target = f"{backup}/restored-{index}"
            restored = restore_backup(self.disk, backup, target, index, lambda _, __: None)
            assert restored.index == index, (restored, index)
            digest = digest_of(self.disk, target)
            assert digest == self.states[index], f"another state after entry {index}"
            assert restored.expected in (None, digest)
            if index in self.contents:
                assert self._read(target) == self.contents[index], f"other messages after entry {index}"
            self.restored += 1


def contents_of(storage: Storage, engine: Engine, indexes: PartitionIndexes) -> str:
    """A digest of every message that a store has. Only settled messages that were thinned out may be missing."""
    found = hashlib.sha256()
    for number, partition in sorted(engine.partitions.items()):
        offset = partition.start
        while offset < partition.end:
            entry = indexes.find(number, offset)
            if entry is None:
                was_thinned = offset < partition.compacted and _is_settled(engine, partition, offset)
                assert was_thinned, f"partition {number}: offset {offset} of {partition.end} cannot be found"
                offset += 1
                continue

            found.update(f"{number} {entry.base_offset} {entry.count}".encode())
            found.update(storage.read(entry.position, entry.size))
            offset = entry.base_offset + entry.count
    return found.hexdigest()


def _is_settled(engine: Engine, partition: Partition, offset: int) -> bool:
    """Whether every group of a partition has settled an offset."""
    cursors = [cursor for group in engine.groups.values() for cursor in group.cursors if cursor.partition is partition]
    return all(offset < cursor.next and offset not in cursor.pending for cursor in cursors)


if __name__ == "__main__":
    sys.exit(main(BackupRun))
