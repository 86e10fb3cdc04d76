"""Finds the files that were read under another name.

A file takes over an offset if three things hold: the offset's own name no longer has those records; the file has them
all, by their checksum; and it has the same identity, or a name that rotation or compression gives. An offset goes to
one file only. So files that merely begin alike are each read whole.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import closing, suppress
from typing import NamedTuple, TypeVar

from openmessaging.connectors.builtin.files.follow.names import finished_name, generation_of
from openmessaging.connectors.builtin.files.formats import decompressed
from openmessaging.connectors.builtin.files.location import File
from openmessaging.connectors.builtin.files.reading import LINES, START, Batch, Offset, Reader
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

T = TypeVar("T")
Search = Generator[Batch, None, T]
"""Work that yields empty batches while it lasts, so that the task can be stopped."""


class Changes(NamedTuple):
    """The changes to the offsets that follow from a listing of the files."""

    offsets: dict[str, Offset]
    renamed: dict[str, str]
    """The earlier name of each file that was recognized."""


class _Copy(NamedTuple):
    version: str
    original: File
    size: int
    last: bytes


class Renames:
    """Compares listings with the offsets."""

    def __init__(self, reader: Reader, owns: Callable[[str], bool]) -> None:
        self._reader, self._owns = reader, owns
        self.copies: dict[str, _Copy] = {}
        """The files that hold nothing but the start of another, as between the two steps of copytruncate."""
        self._strangers: dict[str, str] = {}  # the versions in which files have matched no offset
        self._lost: tuple[set[str], set[str]] = (set(), set())  # the lost and the differing names at that time
        self._verdicts: dict[str, bool] = {}

    def find(self, files: Mapping[str, File], listed: Collection[str], differing: Collection[str]) -> Search[Changes]:
        """The offsets that pass to other names.

        Args:
            files: what is there.
            listed: the names that `path` matches. The other files lie beside those, and count only as rotated ones.
            differing: the names whose files were found to lack the records of their offsets.
        """
        offsets, changes = self._reader.offsets, Changes({}, {})
        changed = [
            file
            for name, file in files.items()
            if offsets.get(name, START).get("version") != file.version and (name not in listed or self._owns(name))
        ]
        if not changed:
            self.copies.clear()
            return changes
        lost = {name for name in offsets if name not in files or name in differing or self._is_replaced(files[name])}
        if (lost, set(differing)) != self._lost:
            self._lost, self._strangers = (lost, set(differing)), {}
        self._verdicts = dict.fromkeys(lost, True)
        former, self.copies = self.copies, {}
        self.copies = {name: copy for name, copy in former.items() if self._is_still_copy(name, copy, files)}
        changed = [
            file for file in changed if self._strangers.get(file.name) != file.version and file.name not in self.copies
        ]
        for file in changed:  # a rotated file that is being compressed
            twin = files.get(file.name.rpartition(".")[0])
            if twin and generation_of(file.name).packed and generation_of(file.name).mark:
                yield from self._is_copy(file, twin)
        changed = [file for file in changed if file.name not in self.copies]
        changed.sort(key=lambda file: generation_of(file.name).rank, reverse=True)
        yield from self._by_identity(changed, files, listed, differing, changes)
        unknown = yield from self._by_name(changed, files, listed, changes)
        for name, earlier in changes.renamed.items():
            if earlier not in changes.renamed and self._owns(offsets[earlier].get("of", earlier)):
                modified = offsets[earlier].get("modified", files[name].modified)
                changes.offsets[earlier] = START if modified is None else START | {"modified": modified}
        parted = {name for name, copy in former.items() if not generation_of(copy.original.name).mark}
        for file in files.values():  # the generations that came and went between two listings
            if file.name not in listed and file.name not in changes.renamed and file.name not in self.copies:
                base = generation_of(file.name).base
                own = offsets.get(file.name, START)
                is_free = file.name in changes.offsets or file.name in lost or not ("of" in own or own["records"])
                if is_free and (
                    file.name in parted or self._is_newer(file, changes.offsets.get(base, offsets.get(base)))
                ):
                    changes.offsets[file.name] = START | {"of": base}
        settled = changes.offsets.keys() | self.copies.keys()
        self._strangers |= {file.name: file.version for file in unknown if file.name not in settled}
        for name in changes.offsets.keys() - changes.renamed.keys():
            if changes.offsets[name] == offsets.get(name):
                del changes.offsets[name]
        return changes

    def has_changed(self, file: File) -> Search[bool]:
        """Whether a file lacks the records of the offset under its name. Raises FileNotFoundError."""
        if self._reader.offsets[file.name].get("version") == file.version or self._reader.has_tail(file):
            return False
        return not (yield from self._holds(file, file.name))

    def _is_newer(self, file: File, base: Offset | None) -> bool:
        """Whether a rotated file was written after the last that is known of its log."""
        if base is None or base["records"] or not generation_of(file.name).mark:
            return False
        return file.modified is not None and file.modified > base.get("modified", file.modified)

    def _is_replaced(self, file: File) -> bool:
        stored = self._reader.offsets[file.name]
        is_other = file.identity is not None and stored.get("file", file.identity) != file.identity
        return is_other and stored.get("version") != file.version

    def _by_identity(
        self,
        changed: list[File],
        files: Mapping[str, File],
        listed: Collection[str],
        differing: Collection[str],
        changes: Changes,
    ) -> Search[None]:
        """Recognize renamed files. Where there is no identity, the size and the time of change stand for it."""
        offsets = self._reader.offsets
        names: dict[object, list[str]] = defaultdict(list)
        for name, stored in offsets.items():
            if "file" in stored:
                names[stored["file"]].append(name)
            elif self._reader.location.renames and stored.get("version"):
                names[_stamp(stored["version"])].append(name)
            if finished_name(name) != name:
                names["upload", finished_name(name)].append(name)
        for file in changed:
            keys = (file.identity, _stamp(file.version), ("upload", file.name))
            for earlier in [name for key in keys for name in names.get(key, ()) if name != file.name]:
                stored = offsets[earlier]
                # A file that was moved out of `path` is left alone, unless its log goes on without it.
                is_input = file.name in listed or "of" in stored or (earlier in differing and self._has_lines(earlier))
                if not (_is_rotation(earlier, file.name) or (is_input and stored["records"])):
                    continue
                if earlier in changes.renamed.values() or not (yield from self._is_free(file, files)):
                    continue
                if not (yield from self._is_vacated(earlier, files)):
                    continue
                if file.identity == stored.get("file", "") and _stamp(file.version) == _stamp(stored.get("version")):
                    self._take(file, earlier, stored | {"version": file.version}, listed, changes)
                    break
                if (yield from self._holds(file, earlier)):
                    self._take(file, earlier, stored | {"version": None}, listed, changes)
                    break

    def _by_name(
        self, changed: list[File], files: Mapping[str, File], listed: Collection[str], changes: Changes
    ) -> Search[list[File]]:
        """Recognize files that were copied or compressed to a rotated name. Returns those that match nothing."""
        offsets, taken = self._reader.offsets, set(changes.renamed.values())
        families = defaultdict(list)
        for name in offsets:
            families[generation_of(name).base].append(name)
        unknown = []
        vacated: dict[str, list[str]] = {}
        for file in changed:
            generation = generation_of(file.name)
            related = [name for name in families.get(generation.base, ()) if self._may_become(name, file, files)]
            if file.name in changes.renamed or (related and not (yield from self._is_free(file, files))):
                continue
            vacated[file.name] = []
            for earlier in sorted(related, key=lambda name: -offsets[name]["records"]):
                stored = offsets[earlier]
                if earlier in taken:
                    continue
                if (yield from self._is_vacated(earlier, files)):
                    vacated[file.name].append(earlier)
                elif generation_of(earlier).mark not in ("", generation.mark):
                    continue  # numbers are passed on by renaming, never by copying
                elif (yield from self._is_copy(file, files[earlier])):
                    break
                elif not (stored["records"] and self._has_lines(earlier) and not generation_of(earlier).mark):
                    continue  # else it may be a log that was truncated, and begins as it did before
                is_only_packed = "of" in stored and generation.mark == generation_of(earlier).mark
                if (stored["records"] or is_only_packed) and (yield from self._holds(file, earlier)):
                    self._take(file, earlier, stored | {"version": None}, listed, changes)
                    taken.add(earlier)
                    break
            else:
                unknown.append(file)
        for file in unknown:
            for earlier in vacated[file.name]:
                if earlier not in taken and (end := (yield from self._end_within(file, earlier))):
                    self._take(file, earlier, end, listed, changes)
                    taken.add(earlier)
                    break
            # After a rotation that was not seen, the next one may be half done.
            log = files.get(generation_of(file.name).base)
            is_later = log and (log.modified or 0) < (file.modified or 0)
            if log and is_later and log.name in taken and file.name not in changes.renamed:
                yield from self._is_copy(file, log)
        return unknown

    def _may_become(self, name: str, file: File, files: Mapping[str, File]) -> bool:
        """Whether rotation can have made a file of an earlier one. Without their log, numbers may just count files."""
        earlier, offsets = generation_of(name), self._reader.offsets
        if not _is_rotation(name, file.name):
            return False
        if earlier.mark == generation_of(file.name).mark or earlier.base in offsets or earlier.base in files:
            return True
        return file.modified is not None and offsets[name].get("modified") == file.modified

    def _take(self, file: File, earlier: str, offset: Offset, listed: Collection[str], changes: Changes) -> None:
        offset = {key: value for key, value in offset.items() if key not in ("file", "of")}
        if file.identity:
            offset["file"] = file.identity
        if file.name not in listed:
            offset["of"] = self._reader.offsets[earlier].get("of", earlier)
        changes.offsets[file.name], changes.renamed[file.name] = offset, earlier

    def _has_lines(self, name: str) -> bool:
        with suppress(ConnectException):
            return self._reader.format_of(name) in LINES
        return False

    def _is_free(self, file: File, files: Mapping[str, File]) -> Search[bool]:
        """Whether a file is not the one that the offset under its name was taken from."""
        return not self._reader.offsets.get(file.name, START)["records"] or (
            yield from self._is_vacated(file.name, files)
        )

    def _is_vacated(self, name: str, files: Mapping[str, File]) -> Search[bool]:
        """Whether the file of an offset has left its name."""
        if name not in self._verdicts:
            self._verdicts[name] = yield from self.has_changed(files[name])
        return self._verdicts[name]

    def _holds(self, file: File, name: str) -> Search[bool]:
        """Whether a file begins with the records that were read under a name."""
        stored = self._reader.offsets[name]
        if not stored["records"]:
            return True
        count, checksum, _ = yield from self._scan(file, name, {})
        return (
            count == stored["records"] and stored.get("checksum", checksum if file.name == name else None) == checksum
        )

    def _end_within(self, file: File, name: str) -> Search[Offset | None]:
        """The end of a copy that lacks the last records of a log: those that were read just before the truncation."""
        marks = self._reader.marks.get(name)
        if not marks:
            return None
        count, checksum, agrees = yield from self._scan(file, name, marks)
        if agrees and count < self._reader.offsets[name]["records"]:
            return {"records": count, "checksum": checksum, "version": None}
        return None

    def _scan(self, file: File, name: str, marks: Mapping[int, int]) -> Search[tuple[int, int, bool]]:
        """Read a file as far as a name's offset. Returns the count, its checksum, and if the last mark was met."""
        stored = self._reader.offsets[name]
        count, last, agrees = 0, 0, False
        try:
            kind = self._reader.format_of(name if finished_name(name) == name else file.name)
            with closing(self._reader.checksums(file, kind, stored)) as checksums:
                for checksum in checksums:
                    if checksum is not None:
                        count, last = count + 1, checksum
                        agrees = marks[count] == checksum if count in marks else agrees
                        if count == stored["records"]:
                            break
                    if checksum is None or count % 1000 == 0:
                        yield []
        except RetriableException:
            raise
        except ConnectException as error:  # it is reported when the file is read
            _log.debug("%s is not taken for %s: %s", file.name, name, error)
            return 0, 0, False
        return count, last, agrees

    def _is_copy(self, file: File, original: File) -> Search[bool]:
        """Whether all of a file, as far as it is written, is the start of another. If so, it is noted."""
        size, last = 0, b""
        try:
            with self._reader.opened(file) as one, self._reader.opened(original) as other:
                copy, content = decompressed(one), decompressed(other)
                if content is not other:
                    return False
                with suppress(EOFError):  # it is being compressed
                    while chunk := copy.read(1 << 18):
                        if content.read(len(chunk)) != chunk:
                            return False
                        size, last = size + len(chunk), chunk[-1024:]
                        yield []
        except RetriableException:
            raise
        except ConnectException:
            return False
        self.copies[file.name] = _Copy(file.version, original, size, last)
        return True

    def _is_still_copy(self, name: str, copy: _Copy, files: Mapping[str, File]) -> bool:
        if name not in files or files[name].version != copy.version:
            return False
        original = files.get(copy.original.name)
        if original is None or original.identity != copy.original.identity:
            return False
        if original.version == copy.original.version:
            return True
        with self._reader.opened(original) as stream:
            stream.seek(copy.size - len(copy.last))
            return stream.read(len(copy.last)) == copy.last


def _is_rotation(earlier: str, later: str) -> bool:
    return generation_of(later).follows(generation_of(earlier))


def _stamp(version: str | None) -> tuple[str, ...]:
    """The part of a version that a rename leaves as it is."""
    return tuple((version or "").split()[:2])
