"""Checks a store without changing it: the checksums of its files, and then what opening it would decode and apply."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import cast

import msgspec

from openmessaging.broker import snapshot
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import decode
from openmessaging.broker.stored import Contents
from openmessaging.ledger.config import MEMBERSHIP
from openmessaging.ledger.membership_file import MEMBER, read_member
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.storage import inspect
from openmessaging.storage.inspect import Finding, VerifyReport
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.snapshot import SnapshotStore, snapshot_name
from openmessaging.system import Disk, SystemDisk


def verify(directory: str, disk: Disk | None = None) -> VerifyReport:
    """Check every checksum, decode every entry, and replay the log after the newest snapshot, in memory.

    Raises `Code.BAD_PARAMETER` when there is no store, `Code.UNSUPPORTED_VERSION` when a newer release wrote it.
    """
    disk = disk or SystemDisk()
    report = inspect.verify(directory, disk)
    reading = _Reading(directory, disk)
    reading.run(replay=report.whole)
    return msgspec.structs.replace(report, findings=[*report.findings, *reading.findings.values()])


def replay_engine() -> Engine:
    """An engine that can only apply entries, which reads no stored messages and draws no numbers."""
    return Engine(cast("Contents", None), random.Random(0))  # noqa: S311


class _Reading:
    """One pass over a store. Of equal findings the first is kept."""

    def __init__(self, directory: str, disk: Disk) -> None:
        self._directory = directory
        self._disk = disk
        self.findings: dict[str, Finding] = {}
        self._engine = replay_engine()

    def run(self, *, replay: bool) -> None:
        with self._at(Finding(os.path.join(self._directory, MEMBER), "", True)):
            read_member(self._disk, self._directory)
        is_store = not self._is_ledger()
        applied = self._load_snapshot() if replay and is_store else None
        for item in inspect.dump(self._directory, self._disk):
            if item.problem is not None:  # `inspect.verify` has judged it
                applied = None
                continue
            place = Finding(item.path, "", True, item.position, item.index)
            if follows := applied == item.index - 1:
                applied = None  # until it has succeeded: after a failure the state is of no use
            with self._at(place):
                if item.kind == EntryKind.MEMBERSHIP:
                    MEMBERSHIP.decode(item.body, partial(self._note, place))
                elif item.kind == EntryKind.DATA and is_store:
                    entry, spans = decode(item.body, partial(self._note, place))
                    if follows:
                        self._engine.durable = item.index
                        self._engine.apply_entry(entry, item.index, 0, spans, _no_index, item.body)
                if follows:
                    applied = item.index

    def _is_ledger(self) -> bool:
        """Whether the directory is that of a `Ledger`, whose entries and snapshots only its program can read."""
        if self._disk.exists(os.path.join(self._directory, "index")):
            return False
        entries = (x for x in inspect.dump(self._directory, self._disk) if not x.problem and x.kind == EntryKind.DATA)
        if (first := next(entries, None)) is None:
            return self._disk.exists(os.path.join(self._directory, MEMBER))
        try:
            decode(first.body, str)
        except OMSRuntimeException:
            return first.term > 0
        return False

    def _load_snapshot(self) -> int | None:
        """Load the snapshot that opening would use. Returns its index, -1 without any, None if it cannot be loaded."""
        folder = os.path.join(self._directory, "snapshots")
        found = SnapshotStore(self._disk, folder).newest()
        if found is None:
            return -1
        place = Finding(os.path.join(folder, snapshot_name(found[0])), "", True, index=found[0])
        with self._at(place):
            snapshot.load(self._engine, found[1], partial(self._note, place))
            return found[0]
        return None

    def _note(self, place: Finding, what: str) -> None:
        what = f"{what}: it is converted as it is read"
        self.findings.setdefault(what, msgspec.structs.replace(place, what=what, acknowledged=False))

    @contextmanager
    def _at(self, place: Finding) -> Iterator[None]:
        """Report any failure as damage: it would also keep the store from opening."""
        try:
            yield
        except Exception as failure:
            if isinstance(failure, OMSRuntimeException) and failure.code == Code.UNSUPPORTED_VERSION:
                raise
            what = failure.reason if isinstance(failure, OMSRuntimeException) else f"it cannot be applied: {failure!r}"
            self.findings.setdefault(what, msgspec.structs.replace(place, what=what))


def _no_index(*_: int) -> None:
    """Indexes are caches, which `inspect.verify` checks."""
