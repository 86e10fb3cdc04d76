"""Decides which files are read, and when: once, or for as long as they are followed."""

from __future__ import annotations

import os
import re
import time
from collections import defaultdict
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Literal

from openmessaging.connectors.builtin.files.failures import accessing
from openmessaging.connectors.builtin.files.follow.names import Generation, generation_of, is_excluded, is_side_file
from openmessaging.connectors.builtin.files.follow.renames import Renames
from openmessaging.connectors.builtin.files.formats import Format
from openmessaging.connectors.builtin.files.location import File
from openmessaging.connectors.builtin.files.reading import (
    GROWING,
    LINES,
    START,
    Batch,
    CutShort,
    Offset,
    Outcome,
    Reader,
)
from openmessaging.connectors.interface import Checkpoint, ConnectException, RetriableException
from openmessaging.model.message import partition_of_key
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

_MOST_ROUNDS = 20
"""The listings after which a run without `follow` gives up on files that are replaced faster than it opens them."""
_GO_ON = "Add the file to `exclude`, or set `on_error: skip` to set it aside until it is fixed"
_RETRY = 60.0
"""The seconds after which a file that was set aside is tried again, even if it has not changed."""

_Hold = Literal["wait", "gone", "differs"]
"""Why the later generations of a log must not be read yet: a rotated file has to settle first, it was renamed or
removed since the listing, or it lacks the records of its offset."""


@dataclass
class _State:
    """The state of a file besides its offset."""

    version: str
    since: float
    """The time at which this version was first listed."""
    looked: Literal["growing", "settled"] | None = None
    """Whether this version was last read while it grew or after it had settled."""
    retry_at: float = 0
    waiting: float | None = None
    """The time at which a CSV was first seen with unread rows."""
    problem: str | None = None
    """The last reported reason why a part of the file is unread."""


@dataclass
class Watch:
    """Lists the input again and again, and reads what is new. The settings are those of `read_files`."""

    reader: Reader
    exclude: Sequence[str]
    follow: bool
    settle: float
    wait_for_line_end: bool
    on_change: str
    on_error: str
    _states: dict[str, _State] = field(default_factory=dict)
    _differing: dict[str, float] = field(default_factory=dict)
    """For each file, the time at which it was first found to lack the records of its offset."""
    _passed: set[str] = field(default_factory=set)
    """The names that were counted as passed over."""
    _files: dict[str, File] | None = None
    """The files of the last round, with the rotated ones beside them."""

    def __post_init__(self) -> None:
        self._context, self._location = self.reader.context, self.reader.location
        self._offsets = self.reader.offsets
        for name, offset in self._context.offsets.items():
            # Any other is the readers' own, or is refused when its file is listed.
            if isinstance(offset, dict) and isinstance(offset.get("records"), int):
                self._offsets[name] = offset
        self._renames = Renames(self.reader, self._owns)
        self._root = re.split(r"/[^/]*[*?\[]", self._location.path)[0]

    def once(self) -> Iterator[Batch]:
        """Read the files that are there, including what is appended to them or rotated during the run."""
        listed = self._list()
        mine = [file for file in listed.values() if self._owns(file.name)]
        self._context.total = sum(file.size for file in mine)
        self._context.done = 0
        if self.on_error == "fail":
            self._check_formats(mine)

        # There are at least two rounds, so that a change during the first one is noticed.
        families = {generation_of(name).base for name in listed}
        for number in range(_MOST_ROUNDS):
            again = yield from self._round(listed)
            if number and not again:
                break
            listed = {name: file for name, file in self._list().items() if generation_of(name).base in families}
        else:
            reason = f"The files at {self._location.path} are replaced faster than they can be read"
            raise ConnectException(f"{reason}. Set `follow: true`, or run this again")

        if not families and not self._states:
            passed = f", apart from {min(self._passed)} and others that are ignored" if self._passed else ""
            reason = f"There is no file at {self._location.path}{passed}"
            raise ConnectException(f"{reason}. Check `path`, or set `follow: true` to wait")

        self._report_empty(mine)
        self._context.done = self._context.total

    def forever(self, interval: float) -> Iterator[Batch]:
        """Read the files as they come and grow."""
        hurried = False
        while True:
            hurried = (yield from self._round(self._list())) and not hurried
            deadline = self.reader.clock() + (0 if hurried else interval)
            yield []
            while (left := deadline - self.reader.clock()) > 0:
                time.sleep(min(left, 0.25))
                yield []

    def _check_formats(self, files: list[File]) -> None:
        """Raise ConnectException for a file of an unknown format, so that it stops the run at once and not halfway."""
        for file in files:
            try:
                self.reader.format_of(file.name)
            except ConnectException as error:
                self._set_aside(file.name, _State(file.version, 0), error)

    def _report_empty(self, files: list[File]) -> None:
        """Warn of files without records. Raises ConnectException if `path` names an empty file that needs content."""
        for file in files:
            state = self._states.get(file.name)
            has_records = self._offsets.get(file.name, START)["records"]
            if not state or state.problem or has_records or file.name in self._renames.copies:
                continue

            if file.name == self._location.path and not file.size and self._format_of(file.name) not in LINES:
                raise ConnectException(f"{file.name} is empty. Check the program that wrote it")
            _log.warning("%s has no records", file.name)

    def _owns(self, name: str) -> bool:
        """The generations of a log go to one task, which alone knows how far it has read them."""
        tasks = self._context.tasks
        return tasks == 1 or partition_of_key(ascii(generation_of(name).base), tasks) == self._context.task

    def _format_of(self, name: str) -> Format | None:
        with suppress(ConnectException):
            return self.reader.format_of(name)
        return None

    def _list(self) -> dict[str, File]:
        """The files of all tasks that `path` matches, but for those that are passed over."""
        with accessing(self._location.path):
            found = self._location.find()
        wants_side_files = not self._location.is_directory and is_side_file(self._location.path)
        listed, passed = {}, {}
        for file in found:
            if is_excluded(file.name, self._root, self.exclude):
                passed[file.name] = "excluded files"
            elif is_side_file(file.name) and not wants_side_files:
                passed[file.name] = "uploads and side files"
            else:
                listed[file.name] = file
                if file.name not in self._offsets and (odd := self._context.offsets.get(file.name)):
                    raise ConnectException(
                        f'The offset of {file.name} is {odd!r}. Set it to an object such as {{"records": 100}}'
                    )
        passed |= {
            name: "copies of files" for name, copy in self._renames.copies.items() if copy.size and name in listed
        }
        for name in passed.keys() - self._passed:
            if self._owns(name):
                _log.info("%s is ignored (%s)", name, passed[name])
                self._context.skip(passed[name])
        self._passed = set(passed)
        return listed

    def _neighbours(self, listed: dict[str, File]) -> dict[str, File]:
        """The files that `path` does not match, but that a matching log may have been rotated to.

        With `path: app.log`, that is app.log.1, whose last lines may be unread.
        """
        if not self._location.renames:
            return {}

        prefixes = defaultdict(set)  # for each directory, the starts of the names to look for; "" is any name
        for name in self._offsets.keys() | listed.keys():
            if name in listed and name in self._differing:
                # A log behind a link is rotated where the link leads.
                target = self._location.target(name)
                if target != name:
                    prefixes[os.path.dirname(target)].add("")

            log = self._offsets.get(name, START).get("of", name)
            if self._needs_neighbours(name, listed) and self._owns(log) and self._format_of(name) in GROWING:
                directory, base = os.path.split(name)
                prefixes[directory].add("" if name in self._differing else base.partition(".")[0])

        found: list[File] = []
        with accessing(self._location.path):
            for directory, starts in prefixes.items():
                found += self._location.beside(directory, tuple(starts))
        return {file.name: file for file in found if file.name not in listed and self._may_be_rotated(file.name)}

    def _needs_neighbours(self, name: str, listed: dict[str, File]) -> bool:
        """Whether the directory of a known name has to be searched for rotated files."""
        path = self._location.path
        stored = self._offsets.get(name, START)
        if name in listed:
            # The listing of a directory already has the rotated files in it.
            return stored.get("version") != listed[name].version and not self._location.is_directory

        log: str = stored.get("of", name)
        is_rotated = "of" in stored
        if self._location.is_directory:
            inside = (f"{path}/", path + os.sep)
            return is_rotated and log.startswith(inside) and not name.startswith(inside)

        has_just_vanished = self._files is None or name in self._files
        if not (is_rotated or has_just_vanished):
            return False
        pattern = path.replace("**/", "*").replace(f"**{os.sep}", "*")
        return log == path or fnmatchcase(log, pattern)

    def _may_be_rotated(self, name: str) -> bool:
        """Whether a file beside the input can be a generation of one of this task's logs."""
        if is_side_file(name) or is_excluded(name, self._root, self.exclude):
            return False
        base = generation_of(name).base
        log = self._offsets.get(name, START).get("of") or self._offsets.get(base, START).get("of", base)
        return self._owns(log) or log not in self._offsets

    def _round(self, listed: dict[str, File]) -> Generator[Batch, None, bool]:
        """Read what is new in a listing. Returns whether something has to be looked at again at once."""
        files = listed | self._neighbours(listed)
        try:
            if not (yield from self._recognize(files, listed)):
                return True
        except FileNotFoundError:
            return True
        due = self._due(files, listed)
        floors: dict[str, float] = {}
        for name in files.keys() - listed.keys() - self._renames.copies.keys():
            base = generation_of(name).base
            floors[base] = max(floors.get(base, 0), files[name].modified or 0)
        self.reader.readers.listing = [
            (file, kind)
            for name, file in listed.items()
            if (kind := self._format_of(name)) and not (name in self._states and self._states[name].retry_at)
        ]
        held, again = set[str](), False  # a log's generations are read in their order
        for file in due:
            base, done = generation_of(file.name).base, self._context.done + file.size
            if base in held or self._offsets.get(file.name, START).get("version") == file.version:
                pass
            elif (step := (yield from self._step(file, files, floors.get(file.name, 0)))) is not None:
                held.add(base)
                again |= step != "wait"
                if step == "differs":
                    yield from self._compare(due[due.index(file) + 1 :])
                    break
            self._context.done = min(done, self._context.total or 0)
        if self.follow:
            waiting = [file.modified for file in due if self._states[file.name].problem]
            self._context.behind_ms = _age_ms(min(filter(None, waiting), default=None)) if waiting else 0
        return again

    def _recognize(self, files: dict[str, File], listed: dict[str, File]) -> Generator[Batch, None, bool]:
        """Pass offsets to the new names of their files. Returns False if the names have changed again meanwhile."""
        changes = yield from self._renames.find(files, listed, self._differing)
        if not changes.offsets:
            return True
        # A listing is no snapshot. One that was made in the middle of a rotation may lack a file.
        bases, relisted = {generation_of(name).base for name in changes.offsets}, self._list()
        before, after = (
            {(name, file.identity) for name, file in each.items() if generation_of(name).base in bases}
            for each in (files, relisted | self._neighbours(relisted))
        )
        if before != after:
            return False
        for name, earlier in changes.renamed.items():
            _log.info(
                "%s was named %s before. Reading continues after record %d",
                name,
                earlier,
                changes.offsets[name]["records"],
            )
        for name, offset in changes.offsets.items():
            self.reader.move(name, offset)
            self._differing.pop(name, None)
            self._states.pop(name, None)
        yield [Checkpoint(name, offset) for name, offset in changes.offsets.items()]
        return True

    def _due(self, files: dict[str, File], listed: dict[str, File]) -> list[File]:
        """This task's files in their order, with their states brought up to date."""
        due = [
            file
            for name, file in files.items()
            if (self._owns(name) if name in listed else "of" in self._offsets.get(name, START))
            and name not in self._renames.copies
        ]
        self._report_missing(files)
        self._files, now = files, self.reader.clock()
        for file in due:
            state = self._states.setdefault(file.name, _State(file.version, now))
            if state.version != file.version:
                if state.looked and not self.follow:
                    _log.warning("%s changed during the run. Set `follow: true` for files being written", file.name)
                state.version, state.since, state.looked = file.version, now, None

        return sorted(due, key=self._order)

    def _order(self, file: File) -> tuple[str, tuple[object, ...]]:
        """A key that sorts by name, and the generations of a log from the oldest."""
        own = generation_of(file.name)
        log = self._offsets.get(file.name, START).get("of", own.base)
        if log not in (self._files or ()) and log not in self._offsets:
            return file.name, ()
        return log, own.rank if own.base == log else ()

    def _report_missing(self, files: dict[str, File]) -> None:
        """Warn of files that are gone before they were read to the end, and forget all files that are gone."""
        if self._files is None:
            self._report_missing_at_start(files)
            return

        gone = self._states.keys() - files.keys()
        if not gone:
            return

        # A file that was only renamed is still there by its identity, its modification time or its rotated name.
        names_by_identity = {file.identity: name for name, file in files.items() if file.identity}
        times = {file.modified for file in files.values() if file.modified}
        arrived = [generation_of(name) for name in files.keys() - self._states.keys()]

        for name in gone:
            state = self._states.pop(name)
            stored = self._offsets.get(name, START)
            file = self._files[name]
            self._differing.pop(name, None)
            self.reader.forget(name)

            new_name = names_by_identity.get(stored.get("file", ""))
            was_renamed = file.identity in names_by_identity or file.modified in times
            if new_name and not self._owns(new_name) and stored["records"]:
                _log.warning(
                    "%s is now %s, which another task will read from the start. Set `tasks: 1` to avoid these "
                    "duplicates",
                    name,
                    new_name,
                )
            elif file.size and not was_renamed and _is_lost_unread(name, state, stored, arrived):
                _log.warning("%s was removed or renamed after record %d, before its end", name, stored["records"])

    def _report_missing_at_start(self, files: dict[str, File]) -> None:
        """Warn of files that an earlier run read only in part, and that are not in the first listing."""
        for name in self._offsets.keys() - files.keys():
            if "version" not in self._offsets[name] and self._owns(name):
                _log.warning(
                    "%s was read only up to record %s, and is not in this input. Those records were already sent, so "
                    "a copy of it under another name repeats them",
                    name,
                    self._offsets[name]["records"],
                )

    def _compare(self, files: list[File]) -> Iterator[Batch]:
        """Find all files that have changed, so that the next listing serves for them together."""
        for file in files:
            if self._offsets.get(file.name, START)["records"] and self._format_of(file.name) in GROWING:
                with suppress(FileNotFoundError):
                    if (yield from self._renames.has_changed(file)):
                        self._differing.setdefault(file.name, self.reader.clock())

    def _step(self, file: File, files: dict[str, File], floor: float) -> Generator[Batch, None, _Hold | None]:
        """Read a file if it is due. Returns why the later generations of its log must wait, if they must.

        A followed file counts as growing until it has been unchanged for `settle` seconds. Lines are read while the
        file grows, and other formats once it has settled.

        If the file lacks the records of its offset, it was rotated, is being replaced by a longer copy, or was edited.
        The next listing gets a chance to show a rotation, and a copy gets `settle` seconds to catch up. Only then does
        `on_change` apply.
        """
        name = file.name
        state = self._states[name]
        now = self.reader.clock()
        growing = self.follow and now - state.since < self.settle
        kind = self._format_of(name)

        if growing:
            if state.waiting is None:
                state.waiting = now
            if self._must_settle(kind, waited=now - state.waiting):
                return _wait_if_rotated(name)
        if self._is_up_to_date(file, state, growing, now):
            return None

        if self.follow:
            self._context.behind_ms = _age_ms(file.modified)
        whole_lines = self.wait_for_line_end and self._location.appends
        try:
            outcome = yield from self.reader.read(file, growing=growing, whole_lines=whole_lines, floor=floor)
            if outcome.differs:
                may_be_rotated = kind in GROWING and self._location.renames
                if may_be_rotated and name not in self._differing:
                    self._differing[name] = now
                    return "differs"  # the next listing may show where its records went
                if growing and now - self._differing.setdefault(name, now) < self.settle:
                    return None  # it may be a longer copy that has not caught up yet
                self._start_again(file, files)
                outcome = yield from self.reader.read(file, growing=growing, whole_lines=whole_lines, floor=floor)
        except FileNotFoundError:
            return self._on_removed(name, state)
        except RetriableException:
            raise
        except ConnectException as error:
            self._on_unreadable(name, state, error, growing, now)
            return None

        if outcome.unread:
            return _wait_if_rotated(name)
        self._on_read(name, state, outcome, growing)
        return None

    def _must_settle(self, kind: Format | None, waited: float) -> bool:
        """Whether a growing file cannot be read yet, after `waited` seconds."""
        if kind == "csv":
            return waited < self.settle  # it gets time to arrive whole, because its types depend on all rows
        return kind not in GROWING

    def _is_up_to_date(self, file: File, state: _State, growing: bool, now: float) -> bool:
        """Whether this version of a file was read already, and reading it again would bring nothing new."""
        if growing:
            return state.looked is not None and file.name not in self._differing
        if state.looked != "settled":
            return False
        if not self.follow:
            return True

        is_retry_due = 0 < state.retry_at <= now
        return bool(state.problem) and file.reliable and not is_retry_due

    def _on_removed(self, name: str, state: _State) -> _Hold | None:
        """Handle a file that has vanished since the listing."""
        if self._location.renames:
            return "gone"  # the next listing may have it under another name

        _log.warning("%s was removed before it could be read", name)
        state.looked = "settled"
        state.problem = "removed"
        return None

    def _on_unreadable(self, name: str, state: _State, error: ConnectException, growing: bool, now: float) -> None:
        """Set a file aside or raise its error, unless the error may pass when more of the file is written."""
        state.looked = "growing" if growing else "settled"
        may_pass = growing and now - (state.waiting or now) < self.settle
        if not may_pass:
            self._set_aside(name, state, error)

    def _on_read(self, name: str, state: _State, outcome: Outcome, growing: bool) -> None:
        """Update the state of a file that was read, and warn once of a last line without a line end."""
        self._differing.pop(name, None)
        state.looked = "growing" if growing else "settled"
        state.waiting = None
        state.retry_at = 0

        was_reported = state.problem == "open line"
        if outcome.open_line and not was_reported:
            _log.warning(
                "%s: the last line has no line end, and is not read until it gets one. If the file is complete, "
                "set `wait_for_line_end: false`",
                name,
            )
            self._context.skip("last lines that wait for their end")

        # While a file grows, the outcome does not tell whether its last line is still open.
        if not (growing and was_reported):
            state.problem = "open line" if outcome.open_line else None

    def _start_again(self, file: File, files: dict[str, File]) -> None:
        """Take a file whose records have changed from its start, or raise ConnectException."""
        name, stored = file.name, self._offsets[file.name]
        change = f"{name} was replaced or edited after {stored['records']:,} of its records were read"
        is_other = file.identity is None or file.identity != stored.get("file")
        # Rotation passes a number on from file to file, and the one that had it last may be deleted.
        is_reused = generation_of(name).number is not None and generation_of(name).base in self._offsets
        went_to_other_task = is_other and any(
            each.identity == stored.get("file", "") and not self._owns(each.name) for each in files.values()
        )
        if self.on_change == "fail" and not (is_other and is_reused) and not went_to_other_task:
            raise ConnectException(
                f"{change}. To read it again from the start, set `on_change: reread`, or give it a new name"
            )

        loss = ""
        if self._format_of(name) in LINES:
            loss = ". If it was rotated to a place where the source cannot find it, its last lines are missing"
        _log.warning("%s. Reading it again from the start%s", change, loss)
        self.reader.move(name, START | {"of": stored["of"]} if "of" in stored else START)

    def _set_aside(self, name: str, state: _State, error: ConnectException) -> None:
        """Go on without a file until it changes, or raise its error."""
        is_upload = self.follow and isinstance(error, CutShort)
        if isinstance(error.__cause__, ImportError):
            raise error
        if self.on_error == "fail" and not is_upload:
            if name == self._location.path:
                raise error
            raise ConnectException(f"{error}. {_GO_ON}") from error
        if state.problem != str(error):
            _log.warning("%s. It is set aside, and read once it is %s", error, "complete" if is_upload else "fixed")
        if not state.retry_at:
            self._context.skip("incomplete files" if is_upload else "files set aside")
        state.problem, state.retry_at = str(error), self.reader.clock() + _RETRY


def _is_lost_unread(name: str, state: _State, stored: Offset, arrived: list[Generation]) -> bool:
    """Whether a file that is gone had an unread part, and no file that has `arrived` can be its rotated form."""
    has_unread_part = (state.problem or not state.looked) and stored.get("version") != state.version
    if not has_unread_part:
        return False
    return not any(generation.follows(generation_of(name)) for generation in arrived)


def _wait_if_rotated(name: str) -> _Hold | None:
    """A rotated file that cannot be read yet holds back the later generations of its log."""
    return "wait" if generation_of(name).mark else None


def _age_ms(moment: float | None) -> int | None:
    return None if moment is None else max(0, int(1000 * (time.time() - moment)))
