"""Converts a log between DLedger's files and this package's. Entries keep index, term, kind and body."""

from __future__ import annotations

import os
import secrets
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import chain
from typing import Literal

import msgspec

from openmessaging.ledger.dledger import writer
from openmessaging.ledger.dledger.format import Layout
from openmessaging.ledger.dledger.reader import Reader
from openmessaging.model.errors import bad_argument
from openmessaging.storage import inspect
from openmessaging.storage.files import damage_error, read_record, write_record
from openmessaging.storage.inspect import DumpEntry, Finding
from openmessaging.storage.interface import EntryBatch
from openmessaging.storage.lock import StoreLock
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import ENTRY_HEADER_BYTES, encode_head, encode_tail
from openmessaging.storage.segment.writer import Spare, new_segment
from openmessaging.system import Disk, SystemDisk, ownership

LAYOUT_FILE = "dledger-layout"
"""In a converted log: what is needed to convert it back to the same bytes."""
_FLUSH_BYTES = 4 << 20

Format = Literal["dledger", "openmessaging"]


class Summary(msgspec.Struct):
    """The entry count, index range and findings of a log that was read."""

    format: Format
    entries: int = 0
    first_index: int | None = None
    last_index: int | None = None
    findings: list[Finding] = []

    def add(self, item: DumpEntry | Finding) -> None:
        """Count an entry or keep a finding."""
        if isinstance(item, Finding):
            self.findings.append(item)
            return
        if not self.entries:
            self.first_index = item.index
        self.entries += 1
        self.last_index = item.index


def format_of(disk: Disk, directory: str) -> Format:
    """Whose log a directory holds. Raises `Code.BAD_PARAMETER` if it holds none."""
    if disk.exists(os.path.join(directory, "log")):
        return "openmessaging"
    data = os.path.join(directory, "data")
    if disk.exists(data) and (disk.exists(os.path.join(directory, "index")) or any(map(str.isdigit, disk.list(data)))):
        return "dledger"
    step = "Name a store, or the directory of one DLedger node, such as dledger-n0, which has data/ and index/"
    raise bad_argument(f"{directory} holds no log", next_step=step)


def read(disk: Disk, directory: str) -> Iterable[DumpEntry | Finding]:
    """The entries of a log of either format, and what is wrong with it. Raises as `format_of`, and OSError."""
    return Reader(disk, directory) if format_of(disk, directory) == "dledger" else _read_log(disk, directory)


def convert(source: str, target: str, advance: Callable[[int], None]) -> Summary:
    """Write a log in the other format. `target` appears only when it is complete; `advance` counts entries.

    Raises `Code.BAD_PARAMETER` if there is no source or the target exists, `Code.STORAGE_SERVICE_ERROR` for damage,
    `Code.SERVICE_NOT_AVAILABLE` for a store that is in use, `Code.MESSAGE_BODY_TOO_LARGE` for an entry that is too
    large for DLedger; OSError.
    """
    disk = SystemDisk()
    items = read(disk, source)
    if os.path.lexists(target):
        raise bad_argument(f"{target} exists already", next_step="Name a new directory")
    summary = Summary("openmessaging" if isinstance(items, Reader) else "dledger")
    entries = _intact(items, summary, advance)
    parent, name = os.path.split(os.path.abspath(target))
    disk.make_directory(parent)
    with ExitStack() as stack:
        temporary = tempfile.mkdtemp(prefix=f"{name}.partial-", dir=parent)
        stack.callback(shutil.rmtree, temporary, ignore_errors=True)
        ownership.hand_over(temporary, parent, stat.S_IFDIR, 0o700)
        partial = os.path.join(temporary, name)  # unlike `temporary`, with the usual permissions
        if isinstance(items, Reader):
            _write_log(disk, partial, entries)
            write_record(disk, os.path.join(partial, LAYOUT_FILE), items.layout)
        else:
            stack.callback(StoreLock.acquire(source).release)
            layout = read_record(disk, os.path.join(source, LAYOUT_FILE), Layout)
            writer.write(disk, partial, entries, layout or Layout())
        disk.rename(partial, os.path.join(parent, name))
        disk.sync_directory(parent)
    return summary


def _intact(items: Iterable[DumpEntry | Finding], seen: Summary, advance: Callable[[int], None]) -> Iterator[DumpEntry]:
    for item in items:
        seen.add(item)
        if isinstance(item, DumpEntry):
            advance(1)
            yield item
        elif item.acknowledged:
            step = "Convert another node's copy; `oms ledger verify` lists the damage, and `dump` reads past it"
            raise damage_error(f"the log is damaged: {item.path}: {item.what}", next_step=step)


def _read_log(disk: Disk, directory: str) -> Iterator[DumpEntry | Finding]:
    yield from (entry for entry in inspect.dump(directory, disk) if entry.problem is None)
    snapshots = os.path.join(directory, "snapshots")  # a store needs one for its deleted entries, a mere log does not
    yield from (finding for finding in inspect.verify(directory, disk).findings if finding.path != snapshots)


def _write_log(disk: Disk, directory: str, entries: Iterator[DumpEntry]) -> None:
    salt = secrets.randbits(64)
    if first := next(entries, None):
        _begin_at(disk, os.path.join(directory, "log"), first.index, salt)
        entries = chain([first], entries)
    with closing(Log.open(disk, directory, zero_fill=False, salt=salt)) as log:
        flushed = 0
        for entry in entries:  # as a follower gets them, which is the only way to append any kind in any term
            tail = encode_tail(entry.index, entry.term, entry.body)
            head = encode_head(0, ENTRY_HEADER_BYTES + len(entry.body), entry.kind, 0, tail)
            log.append_batch(EntryBatch(entry.index, entry.index, log.max_position(), 0, head + tail))
            if log.max_position() - flushed >= _FLUSH_BYTES:
                log.flush(sync=False)
                flushed = log.max_position()


def _begin_at(disk: Disk, directory: str, index: int, salt: int) -> None:
    """Create an empty log whose first entry will have an index."""
    disk.make_directory(directory)
    spare = Spare(disk, directory, "spare-0", _FLUSH_BYTES)
    spare.make(zero_fill=False)
    spare.publish(*new_segment(directory, index, 0, spare.capacity, salt)).close()
