"""Finds the files that were read under another name.

A file takes over an offset if three things hold: the offset's own name no longer has those records; the file has them
all, by their checksum; and it has the same identity, or a name that rotation or compression gives. An offset goes to
one file only. So files that merely begin alike are each read whole.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import closing, suppress
from typing import NamedTuple

from openmessaging.connectors.builtin.files.follow.names import finished_name, generation_of
from openmessaging.connectors.builtin.files.formats import decompressed
from openmessaging.connectors.builtin.files.location import File
from openmessaging.connectors.builtin.files.reading import LINES, START, Batch, Offset, Reader
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

type Search[T] = Generator[Batch, None, T]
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
        self._reader = reader
        self._owns = owns
        self.copies: dict[str, _Copy] = {}
        """The files that hold nothing but the start of another, as between the two steps of copytruncate."""
        self._unmatched: dict[str, str] = {}  # the versions in which files have matched no offset
        self._lost: tuple[set[str], set[str]] = (set(), set())  # the lost and the differing names at that time
        self._vacated: dict[str, bool] = {}  # the answers of `_is_vacated` for the current listing

    def find(self, files: Mapping[str, File], listed: Collection[str], differing: Collection[str]) -> Search[Changes]:
        """Work out which offsets pass to other names. The caller applies the changes.

        A new or changed file is one of the following:

        - A file that was renamed. It has the same identity, and takes over the offset of its earlier name.
        - A file that was copied or compressed to a rotated name. It begins with the same records, and takes over the
          offset once the original has lost them.
        - A copy whose original still has the records. It waits in `copies`, because reading both would double them.
        - A generation of a log that was written and rotated between two listings. It is read from its start.
        - An unrelated file. Its offset stays as it is.

        Args:
            files: All files that are there, by name.
            listed: The names that `path` matches. The other files are neighbours, and count only as rotated files.
            differing: The names whose files were found to lack the records of their offsets.
        """
        changes = Changes({}, {})
        changed = [file for file in files.values() if self._is_new_version(file, listed)]
        if not changed:
            self.copies.clear()
            return changes

        lost = self._find_lost(files, differing)
        former_copies = self.copies
        self.copies = {}  # stays empty if an original is gone when it is opened
        self.copies = {name: copy for name, copy in former_copies.items() if self._is_still_copy(name, copy, files)}
        candidates = yield from self._candidates(changed, files)

        yield from self._by_identity(candidates, files, listed, differing, changes)
        unmatched = yield from self._by_name(candidates, files, listed, changes)
        self._reset_earlier_names(files, changes)
        self._add_unseen_generations(files, listed, lost, former_copies, changes)

        explained = changes.offsets.keys() | self.copies.keys()
        self._unmatched |= {file.name: file.version for file in unmatched if file.name not in explained}

        for name in changes.offsets.keys() - changes.renamed.keys():
            if changes.offsets[name] == self._reader.offsets.get(name):
                del changes.offsets[name]
        return changes

    def has_changed(self, file: File) -> Search[bool]:
        """Whether a file lacks the records of the offset under its name. Raises FileNotFoundError."""
        if self._reader.offsets[file.name].get("version") == file.version or self._reader.has_tail(file):
            return False
        return not (yield from self._holds(file, file.name))

    def _is_new_version(self, file: File, listed: Collection[str]) -> bool:
        """Whether a file can be this task's, and was not read to its end in this version."""
        if self._reader.offsets.get(file.name, START).get("version") == file.version:
            return False
        return file.name not in listed or self._owns(file.name)

    def _find_lost(self, files: Mapping[str, File], differing: Collection[str]) -> set[str]:
        """The names that are known to have lost the file of their offset. Resets what was cached for other names."""
        lost = {
            name
            for name in self._reader.offsets
            if name not in files or name in differing or self._is_replaced(files[name])
        }
        if (lost, set(differing)) != self._lost:
            # Other offsets are available, so a file that matched none before may match one of them.
            self._lost = (lost, set(differing))
            self._unmatched = {}
        self._vacated = dict.fromkeys(lost, True)
        return lost

    def _candidates(self, changed: list[File], files: Mapping[str, File]) -> Search[list[File]]:
        """The changed files that may take over an offset, with the newest generation first."""
        candidates = [
            file for file in changed if self._unmatched.get(file.name) != file.version and file.name not in self.copies
        ]

        # While app.log.1 is being compressed, app.log.1.gz is only a copy of it.
        for file in candidates:
            uncompressed = files.get(file.name.rpartition(".")[0])
            if uncompressed and generation_of(file.name).packed and generation_of(file.name).mark:
                yield from self._is_copy(file, uncompressed)

        candidates = [file for file in candidates if file.name not in self.copies]
        return sorted(candidates, key=lambda file: generation_of(file.name).rank, reverse=True)

    def _reset_earlier_names(self, files: Mapping[str, File], changes: Changes) -> None:
        """Start from zero under each name that gave its offset away and did not get another."""
        for name, earlier in changes.renamed.items():
            stored = self._reader.offsets[earlier]
            if earlier in changes.renamed or not self._owns(stored.get("of", earlier)):
                continue

            # The time is kept, so that `_is_newer` can tell unseen generations from old ones.
            modified = stored.get("modified", files[name].modified)
            changes.offsets[earlier] = START if modified is None else START | {"modified": modified}

    def _add_unseen_generations(
        self,
        files: Mapping[str, File],
        listed: Collection[str],
        lost: set[str],
        former_copies: Mapping[str, _Copy],
        changes: Changes,
    ) -> None:
        """Give an offset of zero to rotated files whose records were never read under the name of their log.

        Such a file was written and rotated between two listings, or it was a copy of a log that was then truncated.
        """
        offsets = self._reader.offsets
        copies_of_logs = {name for name, copy in former_copies.items() if not generation_of(copy.original.name).mark}
        for file in files.values():
            name = file.name
            if name in listed or name in changes.renamed or name in self.copies:
                continue

            stored = offsets.get(name, START)
            has_offset = "of" in stored or stored["records"]
            if has_offset and name not in changes.offsets and name not in lost:
                continue  # it is being read already

            log = generation_of(name).base
            log_offset = changes.offsets.get(log, offsets.get(log))
            if name in copies_of_logs or self._is_newer(file, log_offset):
                changes.offsets[name] = START | {"of": log}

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
        candidates: list[File],
        files: Mapping[str, File],
        listed: Collection[str],
        differing: Collection[str],
        changes: Changes,
    ) -> Search[None]:
        """Recognize renamed files.

        An identity alone proves nothing, because file systems reuse them. So the file's records are compared too,
        unless its size and modification time are also unchanged.
        """
        names = self._names_by_identity()
        for file in candidates:
            keys = (file.identity, _stamp(file.version), ("upload", file.name))
            earlier_names = [name for key in keys for name in names.get(key, ()) if name != file.name]
            for earlier in earlier_names:
                if not self._is_followed_to(earlier, file, listed, differing) or earlier in changes.renamed.values():
                    continue
                if not (yield from self._is_free(file, files)):
                    continue
                if not (yield from self._is_vacated(earlier, files)):
                    continue

                stored = self._reader.offsets[earlier]
                has_same_identity = file.identity == stored.get("file", "")
                if has_same_identity and _stamp(file.version) == _stamp(stored.get("version")):
                    self._take(file, earlier, stored | {"version": file.version}, listed, changes)
                    break
                if (yield from self._holds(file, earlier)):
                    self._take(file, earlier, stored | {"version": None}, listed, changes)
                    break

    def _names_by_identity(self) -> dict[object, list[str]]:
        """The names that have offsets, by what a rename leaves unchanged.

        That is the file's identity, or else its size and modification time. An upload such as a.csv.part is also
        found by the name that it gets when it is complete.
        """
        names: dict[object, list[str]] = defaultdict(list)
        for name, stored in self._reader.offsets.items():
            if "file" in stored:
                names[stored["file"]].append(name)
            elif self._reader.location.renames and stored.get("version"):
                names[_stamp(stored["version"])].append(name)
            if finished_name(name) != name:
                names["upload", finished_name(name)].append(name)
        return names

    def _is_followed_to(self, earlier: str, file: File, listed: Collection[str], differing: Collection[str]) -> bool:
        """Whether reading continues in `file` if it turns out to be the file that was named `earlier`."""
        if _is_rotation(earlier, file.name):
            return True

        # A file that was moved out of `path` is left alone, unless its log goes on without it.
        stored = self._reader.offsets[earlier]
        is_input = file.name in listed or "of" in stored or (earlier in differing and self._has_lines(earlier))
        return is_input and bool(stored["records"])

    def _by_name(
        self, candidates: list[File], files: Mapping[str, File], listed: Collection[str], changes: Changes
    ) -> Search[list[File]]:
        """Recognize files that were copied or compressed to a rotated name.

        Files that have all records of an offset come first. The remaining offsets may then go to copies that lack the
        last records. Returns the files that were left after the first of these two steps.
        """
        offsets = self._reader.offsets
        taken = set(changes.renamed.values())
        families = defaultdict(list)
        for name in offsets:
            families[generation_of(name).base].append(name)

        unmatched: list[tuple[File, list[str]]] = []
        for file in candidates:
            if file.name in changes.renamed:
                continue
            family = families.get(generation_of(file.name).base, ())
            related = [name for name in family if self._may_become(name, file, files)]
            if related and not (yield from self._is_free(file, files)):
                continue

            # The longest offset is tried first, because a shorter one may match the same start by chance.
            available = [name for name in related if name not in taken]
            available.sort(key=lambda name: -offsets[name]["records"])
            earlier = yield from self._find_original(file, available, files)
            if earlier is not None:
                self._take(file, earlier, offsets[earlier] | {"version": None}, listed, changes)
                taken.add(earlier)
            elif file.name not in self.copies:
                unmatched.append((file, [name for name in available if self._vacated[name]]))

        for file, vacated in unmatched:
            for earlier in vacated:
                if earlier in taken:
                    continue
                end = yield from self._end_within(file, earlier)
                if end:
                    self._take(file, earlier, end, listed, changes)
                    taken.add(earlier)
                    break
            else:
                yield from self._compare_with_log(file, files, taken)

        return [file for file, _ in unmatched]

    def _find_original(self, file: File, names: list[str], files: Mapping[str, File]) -> Search[str | None]:
        """The first of `names` whose offset `file` can take over.

        Returns None if there is no such name, or if `file` is only a copy so far. In that case it is added to `copies`.
        """
        mark = generation_of(file.name).mark
        for earlier in names:
            stored = self._reader.offsets[earlier]
            earlier_mark = generation_of(earlier).mark

            if not (yield from self._is_vacated(earlier, files)):
                if earlier_mark not in ("", mark):
                    continue  # numbers are passed on by renaming, never by copying
                if (yield from self._is_copy(file, files[earlier])):
                    return None
                # A log that was truncated can begin with the same lines as before, and so look unchanged.
                may_be_truncated = stored["records"] and self._has_lines(earlier) and not earlier_mark
                if not may_be_truncated:
                    continue

            is_only_compressed = "of" in stored and mark == earlier_mark
            if (stored["records"] or is_only_compressed) and (yield from self._holds(file, earlier)):
                return earlier
        return None

    def _compare_with_log(self, file: File, files: Mapping[str, File], taken: set[str]) -> Search[None]:
        """Add a rotated file to `copies` if it is the start of a log whose offset has just gone to another file.

        That happens when one rotation was not seen, and the next one is half done.
        """
        log = files.get(generation_of(file.name).base)
        if log and log.name in taken and (log.modified or 0) < (file.modified or 0):
            yield from self._is_copy(file, log)

    def _may_become(self, name: str, file: File, files: Mapping[str, File]) -> bool:
        """Whether rotation can have made a file of an earlier one. Without their log, numbers may just count files."""
        earlier, offsets = generation_of(name), self._reader.offsets
        if not _is_rotation(name, file.name):
            return False
        if earlier.mark == generation_of(file.name).mark or earlier.base in offsets or earlier.base in files:
            return True
        return file.modified is not None and offsets[name].get("modified") == file.modified

    def _take(self, file: File, earlier: str, offset: Offset, listed: Collection[str], changes: Changes) -> None:
        """Record that `file` was read under the name `earlier`, and continues at `offset`."""
        offset = {key: value for key, value in offset.items() if key not in ("file", "of")}
        if file.identity:
            offset["file"] = file.identity
        if file.name not in listed:
            offset["of"] = self._reader.offsets[earlier].get("of", earlier)
        changes.offsets[file.name] = offset
        changes.renamed[file.name] = earlier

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
        if name not in self._vacated:
            self._vacated[name] = yield from self.has_changed(files[name])
        return self._vacated[name]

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
            _log.debug("%s cannot be compared with %s: %s", file.name, name, error)
            return 0, 0, False
        return count, last, agrees

    def _is_copy(self, file: File, original: File) -> Search[bool]:
        """Whether all of a file, as far as it is written, is the start of another. If so, add it to `copies`."""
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
