"""The tables of the index of jobs, in SQLite.

Python's `sqlite3` releases the GIL for each row, and may then wait milliseconds for it. So a statement takes many
rows, and returns them as one text. Ids, tasks and keys are indexed by their digests, for small B-trees.
"""

# ruff: noqa: S608 - statements are put together from constants, and every value is bound

from __future__ import annotations

import os
from collections.abc import Iterable
from hashlib import blake2b
from itertools import chain
from typing import Any
from zlib import crc32

import msgspec

from openmessaging.broker.jobs.states import QUEUED, IndexedJob, Status
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import Intervals, JobCount, JobState
from openmessaging.system.fork import never_free_in_child

LARGEST = (1 << 63) - 1
"""SQLite's largest integer."""

# Without spilling, nothing is written between two commits. The index therefore goes on when the disk is full.
_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA auto_vacuum = FULL;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA secure_delete = OFF;
PRAGMA cache_spill = OFF;
PRAGMA cache_size = -16000;
PRAGMA temp_store = MEMORY;
BEGIN;
CREATE TABLE IF NOT EXISTS checkpoint (number INTEGER PRIMARY KEY, data);

CREATE TABLE IF NOT EXISTS jobs (
    number INTEGER PRIMARY KEY, owner, id, task, state, since_ms, tie, until_ms, partition_id, position, data
);
CREATE INDEX IF NOT EXISTS by_id ON jobs (owner, id);
CREATE INDEX IF NOT EXISTS by_state ON jobs (owner, state, since_ms, tie);
CREATE INDEX IF NOT EXISTS by_task ON jobs (owner, task, state, since_ms, tie);
CREATE INDEX IF NOT EXISTS by_anchor ON jobs (owner, partition_id, position);
CREATE INDEX IF NOT EXISTS by_lapse ON jobs (owner, until_ms) WHERE until_ms > 0;

CREATE TABLE IF NOT EXISTS deadlines (number INTEGER PRIMARY KEY, owner, deadline_ms);
CREATE INDEX IF NOT EXISTS by_deadline ON deadlines (owner, deadline_ms);

CREATE TABLE IF NOT EXISTS notes (owner, key, subject, partition_id, position, data);
CREATE INDEX IF NOT EXISTS by_key ON notes (owner, partition_id, key);
CREATE INDEX IF NOT EXISTS by_subject ON notes (subject, position);
CREATE INDEX IF NOT EXISTS by_position ON notes (owner, partition_id, position);

CREATE TABLE IF NOT EXISTS drops (
    owner, partition_id, position, id, PRIMARY KEY (owner, partition_id, position, id)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_dropped_id ON drops (id);

CREATE TABLE IF NOT EXISTS subjects (subject INTEGER PRIMARY KEY, total);
CREATE TRIGGER IF NOT EXISTS note_added AFTER INSERT ON notes BEGIN
    INSERT INTO subjects VALUES (new.subject, 1) ON CONFLICT (subject) DO UPDATE SET total = total + 1;
END;
CREATE TRIGGER IF NOT EXISTS note_deleted AFTER DELETE ON notes BEGIN
    UPDATE subjects SET total = total - 1 WHERE subject = old.subject;
    DELETE FROM subjects WHERE subject = old.subject AND total = 0;
END;
"""
_ROWS_PER_INSERT = (64, 32, 16, 8, 4, 2, 1)
"""Few sizes, so that the statements stay prepared. SQLite before 3.32 binds at most 999 values."""
_LISTED = "(SELECT value FROM json_each(?))"

_encode = msgspec.json.Encoder().encode
_JOBS = msgspec.json.Decoder(list[IndexedJob])
_COUNTS = msgspec.json.Decoder(list[tuple[int, int]])
_NUMBERS = msgspec.json.Decoder(list[int])
_NOTES = msgspec.json.Decoder(list[tuple[int, str]])


class DatabaseError(Exception):
    """The database is damaged, or its disk has failed."""


class Database:
    """A connection that is always in a transaction, to a file in `directory` or else to memory.

    It is not thread-safe. An `owner` is the number of a `Follower`. Every method may raise DatabaseError.
    """

    def __init__(self, directory: str | None) -> None:
        import sqlite3

        self.changes = 0
        """The rows that were written or deleted since the last commit."""
        self._pid = os.getpid()
        self.path = ":memory:"
        try:
            if directory is not None:
                os.makedirs(directory, exist_ok=True)
                self.path = os.path.join(directory, "index.sqlite")
            self._connection = sqlite3.connect(self.path, timeout=0, isolation_level=None, check_same_thread=False)
        except (OSError, sqlite3.Error) as failure:
            raise DatabaseError(failure) from failure

        never_free_in_child(self)  # Closing the connection there would change its parent's files.
        try:
            self._connection.executescript(_SCHEMA)
            self._last_number: int = self._value("SELECT max(number) FROM jobs") or 0
        except (sqlite3.Error, DatabaseError, UnicodeDecodeError) as failure:
            self.close()
            raise DatabaseError(failure) from failure

    def checkpoint[T](self, kind: type[T]) -> T | None:
        """What the last commit has stored."""
        found: list[T] = self._rows(msgspec.json.Decoder(list[kind]), "SELECT data FROM checkpoint")  # type: ignore[valid-type]
        return found[0] if found else None

    def commit(self, checkpoint: object) -> None:
        """Write all changes to the disk, together with a checkpoint."""
        self._change("REPLACE INTO checkpoint VALUES (1, ?)", _json(checkpoint))
        for statement in ("COMMIT", "PRAGMA wal_checkpoint(TRUNCATE)", "BEGIN"):
            self._value(statement)
        self.changes = 0

    def size(self) -> int:
        """The bytes that the file has after a commit, at most."""
        return int(self._value("PRAGMA page_count") * self._value("PRAGMA page_size"))

    def close(self) -> None:
        """Drop the changes since the last commit."""
        if self._pid == os.getpid():
            self._connection.close()

    # ---- jobs --------------------------------------------------------------------------------------------------------

    def new_job(self, job_id: str) -> IndexedJob:
        """Return an empty row, which is not stored yet."""
        self._last_number += 1
        return IndexedJob(job_id, self._last_number)

    def put_jobs(self, owner: int, jobs: Iterable[IndexedJob]) -> None:
        """Store rows, and delete those without a status."""
        rows = []
        deleted = []
        with_deadline = []
        for job in jobs:
            if job.deadline_ms:
                with_deadline.append(job)

            status = job.status
            if status is None:
                deleted.append(job.number)
                continue

            keys = (job.number, owner, _digest(job.id), _digest(job.task or ""), status.state.value)
            validity = (min(status.until_ms, LARGEST), status.anchor.partition_id, status.anchor.offset)
            rows.append((*keys, *sort_key(job.id, status), *validity, _json(job)))

        self._insert("REPLACE INTO jobs", rows)
        if deleted:
            self._change(f"DELETE FROM jobs WHERE number IN {_LISTED}", _json(deleted))
        if with_deadline:
            self._put_deadlines(owner, with_deadline)

    def _put_deadlines(self, owner: int, jobs: list[IndexedJob]) -> None:
        self._drop_deadlines([job.number for job in jobs if not _may_expire(job)])
        self._insert(
            "REPLACE INTO deadlines", [(job.number, owner, job.deadline_ms) for job in jobs if _may_expire(job)]
        )

    def _drop_deadlines(self, numbers: list[int]) -> None:
        if numbers:
            self._change(f"DELETE FROM deadlines WHERE number IN {_LISTED}", _json(numbers))

    def jobs_expired(self, owner: int, now_ms: int, limit: int) -> list[IndexedJob]:
        """Some waiting and retrying rows whose ttl has passed."""
        query = "SELECT number AS data FROM deadlines WHERE owner = ? AND deadline_ms <= ? ORDER BY deadline_ms LIMIT ?"
        numbers = self._rows(_NUMBERS, query, owner, now_ms, limit)
        if not numbers:
            return []

        query = f"SELECT data FROM jobs NOT INDEXED WHERE owner = ? AND number IN {_LISTED}"
        jobs = self._rows(_JOBS, query, owner, _json(numbers))
        expired = {job.number: job for job in jobs if _may_expire(job) and job.deadline_ms <= now_ms}

        # A row may have lost its ttl, or have been changed by 0.5.0, which knows no deadlines.
        self._drop_deadlines([number for number in numbers if number not in expired])
        return [expired[number] for number in numbers if number in expired]

    def jobs_by_id(self, owner: int, ids: Iterable[str]) -> list[IndexedJob]:
        """The rows of those ids that have one."""
        return self._jobs("by_id", owner, f"id IN {_LISTED}", _json([_digest(each) for each in ids]))

    def jobs_anchored(self, owner: int, partition_id: int, start: int, end: int, limit: int) -> list[IndexedJob]:
        """The first rows whose anchors are in `[start, end)` of a partition."""
        condition = "partition_id = ? AND position >= ? AND position < ? ORDER BY position LIMIT ?"
        return self._jobs("by_anchor", owner, condition, partition_id, start, end, limit)

    def jobs_lapsed(self, owner: int, now_ms: int, limit: int) -> list[IndexedJob]:
        """Some rows whose status no longer holds."""
        return self._jobs("by_lapse", owner, "until_ms > 0 AND until_ms <= ? LIMIT ?", now_ms, limit)

    def newest_jobs(
        self, owner: int, state: JobState, task: str | None, before: tuple[int, int], limit: int
    ) -> list[IndexedJob]:
        """The rows in a state with the greatest sort keys below `before`, in any order."""
        condition = "state = ? AND (since_ms, tie) < (?, ?) ORDER BY since_ms DESC, tie DESC LIMIT ?"
        if task is None:
            return self._jobs("by_state", owner, condition, state.value, *before, limit)
        return self._jobs("by_task", owner, f"task = ? AND {condition}", _digest(task), state.value, *before, limit)

    def count_by_interval(
        self, owner: int, series: JobCount, intervals: Intervals, from_ms: int, limit: int
    ) -> tuple[list[tuple[int, int]], int]:
        """Count about `limit` rows of a task and state. Returns intervals with counts, and the next `from_ms`."""
        rows = "jobs INDEXED BY by_task WHERE owner = ? AND task = ? AND state = ? AND since_ms BETWEEN ? AND ?"
        lower = (owner, _digest(series.task or ""), series.state.value, from_ms)

        last_ms = intervals.end_ms - 1
        boundary = f"SELECT since_ms FROM {rows} ORDER BY since_ms LIMIT 1 OFFSET ?"
        last_ms = self._value(boundary, *lower, last_ms, limit) or last_ms

        numbered = f"SELECT (since_ms - ?) / ? AS interval FROM {rows}"
        query = f"SELECT json_array(interval, count(*)) AS data FROM ({numbered}) GROUP BY interval"
        return self._rows(_COUNTS, query, intervals.start_ms, intervals.step_ms, *lower, last_ms), last_ms + 1

    def drop_owner(self, owner: int, limit: int) -> int:
        """Delete some of an owner's rows, and return how many."""
        deleted = sum(self._drop(table, "owner = ?", owner, limit) for table in ("jobs", "deadlines", "notes"))
        return deleted + self._delete_drops("owner = ?", owner, limit)

    # ---- notes -------------------------------------------------------------------------------------------------------

    def put_notes(self, owner: int, partition_id: int, offsets: dict[str, int | None]) -> None:
        """Store the offsets of notes by key. None deletes one."""
        deletion = f"DELETE FROM notes INDEXED BY by_key WHERE owner = ? AND partition_id = ? AND key IN {_LISTED}"
        self._change(deletion, owner, partition_id, _json([_digest(key) for key in offsets]))

        rows = []
        for key, offset in offsets.items():
            if offset is not None:
                rows.append(_note_row(owner, partition_id, subject_of(key), key, offset))
        self._insert("INSERT INTO notes", rows)

    def notes(self, owner: int, partition_id: int, subject: str, after: int, limit: int) -> dict[str, int]:
        """The offsets of a subject's first notes after an offset, by key."""
        return {key: offset for offset, key in self._of_subject(owner, partition_id, subject, after, limit)}

    def _of_subject(self, owner: int, partition_id: int, subject: str, after: int, limit: int) -> list[tuple[int, str]]:
        query = "SELECT data FROM notes WHERE subject = ? AND position > ? ORDER BY position LIMIT ?"
        return sorted(self._rows(_NOTES, query, _subject(owner, partition_id, subject), min(after, LARGEST), limit))

    def note(self, owner: int, partition_id: int, key: str) -> int | None:
        """The offset of the note with a key, if there is one."""
        query = "SELECT data FROM notes INDEXED BY by_key WHERE owner = ? AND partition_id = ? AND key = ?"
        found = self._rows(_NOTES, query, owner, partition_id, _digest(key))
        return max((offset for offset, found_key in found if found_key == key), default=None)

    def count_notes(self, owner: int, partition_id: int, subject: str) -> int:
        """How many notes a subject has."""
        return self._value("SELECT total FROM subjects WHERE subject = ?", _subject(owner, partition_id, subject)) or 0

    def count_all_notes(self, owner: int, places: list[tuple[int, str]]) -> list[int]:
        """Count the notes of several subjects. Each place is the id of a partition and a subject in it."""
        subjects = [_subject(owner, partition_id, subject) for partition_id, subject in places]
        query = f"SELECT json_array(subject, total) AS data FROM subjects WHERE subject IN {_LISTED}"
        totals = dict(self._rows(_COUNTS, query, _json(subjects)))
        return [totals.get(subject, 0) for subject in subjects]

    def drop_notes(self, owner: int, partition_id: int, end: int, limit: int) -> int:
        """Delete some of the notes below an offset, and return how many."""
        return self._drop("notes", "owner = ? AND partition_id = ? AND position < ?", owner, partition_id, end, limit)

    # ---- records at a state URL --------------------------------------------------------------------------------------

    def add_records(self, owner: int, partition_id: int, offsets: Iterable[tuple[str, int]]) -> None:
        """Store the keys and offsets of records. Each is a note whose subject is its key, and which none replaces."""
        rows = [_note_row(owner, partition_id, key, key, offset) for key, offset in offsets]
        self._insert("INSERT INTO notes", rows)

    def records(self, owner: int, partition_id: int, key: str, start: int, limit: int) -> list[int]:
        """The first offsets of a key's records from `start` on."""
        found = self._of_subject(owner, partition_id, key, start - 1, limit)
        return [offset for offset, found_key in found if found_key == key]

    # ---- dropped jobs ------------------------------------------------------------------------------------------------

    def add_drops(self, owner: int, partition_id: int, offset: int, ids: Iterable[str]) -> None:
        """Index a list of dropped jobs, so that each job's id leads to the offset at which the list is stored."""
        # A statement that cannot fail on a constraint needs no journal of the pages that it changes.
        statement = "INSERT OR IGNORE INTO drops SELECT ?, ?, ?, value FROM json_each(?)"
        self._change(statement, owner, partition_id, offset, _json(sorted(map(_digest, ids))))

    def drops(self, owner: int, partition_id: int, job_id: str, limit: int) -> list[int]:
        """Return the offsets of the lists of dropped jobs that may contain an id, the newest first."""
        rows = "drops INDEXED BY by_dropped_id WHERE id = ? AND owner = ? AND partition_id = ?"
        query = f"SELECT position AS data FROM {rows} ORDER BY position DESC LIMIT ?"
        return sorted(self._rows(_NUMBERS, query, _digest(job_id), owner, partition_id, limit), reverse=True)

    def delete_drops(self, owner: int, partition_id: int, end: int, limit: int) -> int:
        """Delete some rows of the lists below an offset, and return how many."""
        return self._delete_drops("owner = ? AND partition_id = ? AND position < ?", owner, partition_id, end, limit)

    def _delete_drops(self, condition: str, *arguments: object) -> int:
        key = "owner, partition_id, position, id"
        some = f"SELECT {key} FROM drops WHERE {condition} LIMIT ?"
        return self._change(f"DELETE FROM drops WHERE ({key}) IN ({some})", *arguments)

    # ---- statements --------------------------------------------------------------------------------------------------

    def _jobs(self, index: str, owner: int, condition: str, *arguments: object) -> list[IndexedJob]:
        query = f"SELECT data FROM jobs INDEXED BY {index} WHERE owner = ? AND {condition}"
        return self._rows(_JOBS, query, owner, *arguments)

    def _rows[T](self, decoder: msgspec.json.Decoder[list[T]], query: str, *arguments: object) -> list[T]:
        items = self._value(f"SELECT group_concat(data) FROM ({query})", *arguments)
        try:
            return decoder.decode(f"[{items}]") if items else []
        except msgspec.DecodeError as failure:
            raise DatabaseError(failure) from failure

    def _value(self, query: str, *arguments: object) -> Any:
        try:
            rows = self._connection.execute(query, arguments).fetchall()
        except self._connection.Error as failure:
            raise DatabaseError(failure) from failure
        return rows[0][0] if rows else None

    def _drop(self, table: str, condition: str, *arguments: object) -> int:
        some = f"SELECT rowid FROM {table} WHERE {condition} LIMIT ?"
        return self._change(f"DELETE FROM {table} WHERE rowid IN ({some})", *arguments)

    def _insert(self, command: str, rows: list[Any]) -> None:
        at = 0
        for count in _ROWS_PER_INSERT:
            while len(rows) - at >= count:
                marks = f"({','.join('?' * len(rows[0]))})"
                values = chain.from_iterable(rows[at : at + count])
                self._change(f"{command} VALUES {','.join([marks] * count)}", *values)
                at += count

    def _change(self, statement: str, *arguments: object) -> int:
        try:
            count = self._connection.execute(statement, arguments).rowcount
        except self._connection.Error as failure:
            raise DatabaseError(failure) from failure

        self.changes += count
        return count


def sort_key(job_id: str, status: Status) -> tuple[int, int]:
    """A job's place in lists, which is the same on every node. Within a millisecond, the offset decides."""
    return status.since_ms, (status.anchor.offset % (1 << 30)) << 32 | crc32(job_id.encode())


def _may_expire(job: IndexedJob) -> bool:
    return job.deadline_ms > 0 and job.status is not None and job.status.state in QUEUED


def _note_row(owner: int, partition_id: int, subject: str, key: str, offset: int) -> tuple[object, ...]:
    return owner, _digest(key), _subject(owner, partition_id, subject), partition_id, offset, _json((offset, key))


def _digest(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(errors="replace"), digest_size=8).digest(), signed=True)


def _subject(owner: int, partition_id: int, subject: str) -> int:
    return _digest(f"{owner}/{partition_id}/{subject}")


def _json(value: object) -> str:
    return _encode(value).decode()
