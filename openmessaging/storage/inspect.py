"""Read-only inspection of a store, intact or damaged, without taking its lock.

On a store in use, entries that are just being written may look like a torn tail.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.storage.files import damage_error, read_record
from openmessaging.storage.history import HISTORY, SavedHistory
from openmessaging.storage.index import ENTRY_BYTES, HEADER_BYTES, check_header, entry_is_whole, entry_seed
from openmessaging.storage.interface import SegmentInfo
from openmessaging.storage.lock import holder
from openmessaging.storage.recovery import Scan, SegmentRead, check_clean, judge, read_clean, segment_read
from openmessaging.storage.segment.format import DATA, ENTRY_HEADER_BYTES, FORMAT, damage_prefix, segment_base
from openmessaging.storage.segment.reader import find_entries, walk
from openmessaging.storage.segment.writer import Segment, load_segment
from openmessaging.storage.snapshot import SnapshotStore, check_snapshot, snapshot_name
from openmessaging.system.disk import Disk, SystemDisk


class Finding(msgspec.Struct, frozen=True):
    """A problem found in a store."""

    path: str
    what: str
    acknowledged: bool
    """Whether acknowledged data may be affected."""
    position: int | None = None
    index: int | None = None


class StoreInfo(msgspec.Struct, frozen=True):
    """A summary of a store. `max_index` is known only if the store was closed cleanly."""

    directory: str
    format: int
    size_bytes: int
    """The size of all files, including preallocated space."""
    segments: list[SegmentInfo]
    """The segments, oldest first. The `size_bytes` of the last one includes its preallocated space."""
    min_index: int
    max_index: int | None
    snapshots: list[int]
    index_files: int
    clean: bool
    """Whether it was closed cleanly; False while it is in use."""
    holder: dict[str, Any] | None
    """The lock file's pid, host and started_ms: the last process that opened the store."""


class VerifyReport(msgspec.Struct, frozen=True):
    """The result of `verify`."""

    segments: int
    entries: int
    """The number of valid entries."""
    snapshots: int
    index_files: int
    findings: list[Finding]

    @property
    def whole(self) -> bool:
        """Whether all acknowledged data is intact."""
        return not any(finding.acknowledged for finding in self.findings)


class DumpEntry(msgspec.Struct, frozen=True):
    """An entry, or with `problem` a place where there should be one."""

    path: str
    position: int
    index: int
    size: int
    term: int
    body: bytes
    problem: str | None = None
    kind: int = DATA


class Gap(msgspec.Struct, frozen=True):
    """Invalid bytes between valid entries."""

    position: int
    index: int
    size: int
    next_index: int | None


def info(directory: str, disk: Disk | None = None) -> StoreInfo:
    """Summarize the store in a directory, without opening it.

    Raises:
        OMSUnsupportException: A newer release wrote the store.
        OMSRuntimeException: The directory holds no store (`ErrorKind.BAD_ARGUMENT`), or its segments are damaged
            (`ErrorKind.DAMAGED`).
    """
    disk = disk or SystemDisk()
    logs = log_directory(directory, disk)
    segments, findings = segments_of(disk, logs)
    if findings:
        raise damage_error(f"{findings[0].path}: {findings[0].what}", next_step="Run `oms store verify`")
    mark = read_clean(disk, directory)
    infos = [
        SegmentInfo(segment.base_index, segment.base_position, read.end - segment.base_position, segment.path)
        for segment, read in segments
    ]
    size = sum(
        disk.open(os.path.join(folder, name), read_only=True).size()
        for folder in (logs, *(os.path.join(directory, each) for each in ("index", "snapshots", "jobs")))
        for name in disk.list(folder)
    )
    return StoreInfo(
        directory,
        segments[-1][0].version,
        size,
        infos,
        infos[0].base_index if infos else 0,
        mark.last_index if mark else None,
        SnapshotStore(disk, os.path.join(directory, "snapshots")).indexes(),
        len(_index_names(disk, directory)),
        mark is not None,
        holder(directory) if isinstance(disk, SystemDisk) else None,
    )


def verify(directory: str, disk: Disk | None = None) -> VerifyReport:
    """Read and check every entry, snapshot and index entry of the store in a directory.

    Returns:
        A report with each problem that was found. Its `whole` says whether all acknowledged data is intact.

    Raises:
        OMSUnsupportException: A newer release wrote the store.
        OMSRuntimeException: The directory holds no store (`ErrorKind.BAD_ARGUMENT`).
    """
    disk = disk or SystemDisk()
    segments, findings = segments_of(disk, log_directory(directory, disk))
    entries = 0
    for number, (segment, read) in enumerate(segments):
        following = segments[number + 1][0] if number + 1 < len(segments) else None
        count, found = _verify_segment(segment, read, following)
        entries += count
        findings += found
    findings += _verify_clean(disk, directory, segments)
    if segments and segments[-1][0].version != FORMAT:
        findings += _verify_history(disk, os.path.join(directory, HISTORY))
    begins = segments[0][0].base_index if segments else 0
    snapshots, found = _verify_snapshots(disk, os.path.join(directory, "snapshots"), begins)
    findings += found
    names = _index_names(disk, directory)
    for name in names:
        findings += _verify_index(disk, os.path.join(directory, "index", name), int(name.removesuffix(".idx")))
    return VerifyReport(len(segments), entries, snapshots, len(names), findings)


def dump(directory: str, disk: Disk | None = None, *, from_index: int = 0) -> Iterator[DumpEntry]:
    """Yield the readable entries of a store with their raw bodies, and an item with `problem` for each damaged place.

    Args:
        directory: The store's directory.
        disk: The file system. Default: the real one.
        from_index: The dump begins with the segment that holds this index. Default: 0.

    Raises:
        OMSRuntimeException: The directory holds no store (`ErrorKind.BAD_ARGUMENT`).
    """
    disk = disk or SystemDisk()
    segments, findings = segments_of(disk, log_directory(directory, disk))
    for finding in findings:
        yield DumpEntry(finding.path, finding.position or 0, finding.index or 0, 0, 0, b"", finding.what)
    for number, (segment, read) in enumerate(segments):
        last = number == len(segments) - 1
        if not last:
            if segments[number + 1][0].base_index <= from_index:
                continue
            read.end = min(read.end, segments[number + 1][0].base_position)
        for item in items_of(segment, read, last=last):
            if isinstance(item, DumpEntry):
                yield item
            else:
                problem = _describe(item)
                yield DumpEntry(segment.path, item.position, item.index, item.size, 0, b"", problem)


def _damage(failure: OMSRuntimeException) -> str:
    """The reason of a damage error. Re-raises `Code.UNSUPPORTED_VERSION`: a newer format is not damage."""
    if failure.code == Code.UNSUPPORTED_VERSION:
        raise failure
    return failure.reason


def log_directory(directory: str, disk: Disk) -> str:
    """The path of a store's log. Raises `Code.BAD_PARAMETER` if it is missing."""
    path = os.path.join(directory, "log")
    if not disk.exists(path):
        raise bad_argument(f"{directory} holds no store", next_step="Name the directory that the store was opened with")
    return path


def segments_of(disk: Disk, log_directory: str) -> tuple[list[tuple[Segment, SegmentRead]], list[Finding]]:
    """The segments that can be read, and what is wrong with the others."""
    segments: list[tuple[Segment, SegmentRead]] = []
    findings: list[Finding] = []
    for name in disk.list(log_directory):
        base = segment_base(name)
        if base is None:
            continue
        path = os.path.join(log_directory, name)
        try:
            file = disk.open(path, read_only=True)
            segment = load_segment(file, path)
        except OSError as failure:
            findings.append(Finding(path, f"cannot be read: {failure.strerror or failure}", True, base))
        except OMSRuntimeException as failure:
            what = _damage(failure).removeprefix(damage_prefix(path))
            findings.append(Finding(path, what, True, base))
        else:
            if segment.base_position != base:
                findings.append(Finding(path, f"its header names position {segment.base_position}", True, base))
            segments.append((segment, segment_read(file, segment)))
    if not segments and not findings:
        findings.append(Finding(log_directory, "there is no segment", True))
    return segments, findings


def items_of(segment: Segment, read: SegmentRead, *, last: bool) -> Iterator[DumpEntry | Gap]:
    """Valid entries in order, and the gaps between them."""
    position, index = segment.base_position, segment.base_index
    while True:
        for start, size, _, number, term, kind, chunk, at in walk(read, position, index, segment.seed):
            body = chunk[at : at + size - ENTRY_HEADER_BYTES]
            yield DumpEntry(segment.path, start, number, size, term, body, None, kind)
            position, index = start + ((size + 8) & ~7), number + 1
        rest = read(position, read.end - position)
        if not rest or (last and not rest.strip(b"\0")):
            return
        if last and any(walk(read, position, index, segment.seed)):
            return  # no gap: the store is in use, and these entries were written after the loop above ended
        found = next(find_entries(rest, segment.seed, index), None)
        size = found[0] if found else len(rest.rstrip(b"\0")) if last else len(rest)
        yield Gap(position, index, size, found[1] if found else None)
        if found is None:
            return
        position, index = position + found[0], found[1]


def _verify_segment(segment: Segment, read: SegmentRead, following: Segment | None) -> tuple[int, list[Finding]]:
    findings: list[Finding] = []
    entries, end, index = 0, segment.base_position, segment.base_index
    if following is not None:
        read.end = min(read.end, following.base_position)
    for item in items_of(segment, read, last=following is None):
        if isinstance(item, DumpEntry):
            entries += 1
            end, index = item.position + ((item.size + 8) & ~7), item.index + 1
            continue
        finding = _judged(segment, read, item) if following is None and not findings else None
        if finding is None:
            finding = Finding(segment.path, _describe(item), True, item.position, item.index)
        findings.append(finding)
        if not finding.acknowledged:
            return entries, findings
    if following is not None and not findings and (end, index) != (following.base_position, following.base_index):
        what = f"it does not reach the next segment (position {following.base_position}, index {following.base_index})"
        findings.append(Finding(segment.path, what, True, end, index))
    return entries, findings


def _judged(segment: Segment, read: SegmentRead, gap: Gap) -> Finding | None:
    """Classify the last segment's first gap as a torn tail or as damage."""
    try:
        cut = judge(read, segment, Scan(gap.index, gap.position, gap.position, -1, 0))
    except OMSRuntimeException as failure:
        # The finding has the place in fields of its own, so its text need not repeat it.
        what = _damage(failure).removeprefix(damage_prefix(segment.path, gap.position, gap.index))
        return Finding(segment.path, what, True, gap.position, gap.index)

    if cut is None:
        return None
    what = f"a torn tail of {cut.size_bytes} bytes, never synced: it is cut when the store is opened"
    return Finding(segment.path, what, False, cut.position, cut.index)


def _describe(gap: Gap) -> str:
    what = f"{gap.size} bytes are not a complete entry"
    return f"{what}; entries {gap.index} to {gap.next_index - 1} are missing" if gap.next_index is not None else what


def _verify_clean(disk: Disk, directory: str, segments: list[tuple[Segment, SegmentRead]]) -> list[Finding]:
    path = os.path.join(directory, "clean")
    try:
        mark = read_clean(disk, directory)
        if mark is not None and segments:
            check_clean(segments[-1][1], segments[-1][0], mark)
        elif mark is None and disk.exists(path):
            return [Finding(path, "it is damaged: the log is read when the store is opened", False)]
    except OMSRuntimeException as failure:
        return [Finding(path, _damage(failure), True)]
    return []


def _verify_history(disk: Disk, path: str) -> list[Finding]:
    try:
        return [] if read_record(disk, path, SavedHistory) else [Finding(path, "it is missing", True)]
    except OSError as failure:
        return [Finding(path, f"cannot be read: {failure.strerror or failure}", True)]
    except OMSRuntimeException as failure:
        return [Finding(path, _damage(failure), True)]


def _verify_snapshots(disk: Disk, directory: str, begins: int) -> tuple[int, list[Finding]]:
    findings: list[Finding] = []
    whole: list[int] = []
    for index in SnapshotStore(disk, directory).indexes():
        path = os.path.join(directory, snapshot_name(index))
        try:
            file = disk.open(path, read_only=True)
            problem = check_snapshot(file.read_at(0, file.size()), index, path)
        except OSError as failure:
            problem = f"cannot be read: {failure.strerror or failure}"
        except OMSRuntimeException as failure:
            problem = _damage(failure)
        if problem is None:
            whole.append(index)
        else:
            findings.append(Finding(path, problem, False, index=index))
    if begins > max(whole, default=-1) + 1:
        what = f"the log begins at index {begins}, and no valid snapshot covers the earlier entries"
        findings.append(Finding(directory, what, True))
    return len(whole), findings


def _index_names(disk: Disk, directory: str) -> list[str]:
    names = disk.list(os.path.join(directory, "index"))
    return [name for name in names if name.endswith(".idx") and name.removesuffix(".idx").isdigit()]


def _verify_index(disk: Disk, path: str, partition_id: int) -> list[Finding]:
    """Check an index file. Problems lose no data, since indexes are rebuilt from the log."""
    try:
        file = disk.open(path, read_only=True)
        problem = check_header(file.read_at(0, HEADER_BYTES), partition_id, path)
        if problem is not None:
            return [Finding(path, f"{problem}: it is rebuilt from the log", False)]
        seed, number = entry_seed(partition_id), 0
        while data := file.read_at(HEADER_BYTES + number * ENTRY_BYTES, 1 << 20):
            for at in range(0, len(data), ENTRY_BYTES):
                if not entry_is_whole(data, at, seed):
                    what = f"entry {number} is incomplete or damaged: it will be restored from the log"
                    return [Finding(path, what, False)]
                number += 1
    except OMSRuntimeException as failure:
        return [Finding(path, _damage(failure), False)]
    except OSError as failure:
        return [Finding(path, str(failure), False)]
    return []


__all__ = ["DumpEntry", "Finding", "StoreInfo", "VerifyReport", "dump", "info", "verify"]
