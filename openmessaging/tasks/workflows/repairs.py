"""The repair log of a group, which decides when a group with failed members ends, and when it goes on after all.

A member adds to the log when it fails, when it is retried by hand, and when it ends again. A mark in the log says that
every member has ended once. All readers see these notes in one order, so they agree on the one note that settles the
group. The worker that handles that note ends the group, and so no lock is needed.
"""

from __future__ import annotations

import asyncio
import os
from enum import StrEnum

from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.workflow_record import PREFIX
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.interface import JobQueue, JobStore

_COMPLETE = "complete"
_REMEMBERED_LOGS = 256
_READABLE_WITHIN = 60.0
"""Seconds to wait until a stored note can be read. On Kafka, a killed worker's transaction hides it for up to 30."""


class Repair(StrEnum):
    """What a note of the log says about a member."""

    FAILED = "failed"
    OPEN = "open"
    DONE = "done"


def log_subject(group_id: str) -> str:
    """Return the subject of a group's repair log."""
    return f"{PREFIX}{group_id}.repairs"


def repair_key(group_id: str, member: int, repair: Repair) -> str:
    """Return the key of a new note about a member."""
    return f"{log_subject(group_id)}/{member}.{repair}.{os.urandom(8).hex()}"


def completion_key(group_id: str, entry_key: str) -> str:
    """Return the key of the mark which says that the group's entry with `entry_key` has completed it."""
    return f"{log_subject(group_id)}/{_COMPLETE}.{entry_key.rpartition('/')[2]}"


class RepairLog:
    """What follows from the notes of one group's log. Nothing here does I/O."""

    def __init__(self, group_id: str) -> None:
        self.keys: dict[str, int] = {}
        """The offsets of the notes that were added."""
        self.completed_by: str | None = None
        """The key of the group's entry with which every member had ended once."""
        self.settled_by: str | None = None
        """The key of the note after which the group has to end. It is None while a member may still change that."""
        self._group_id = group_id
        self._members: dict[Repair, set[str]] = {repair: set() for repair in Repair}

    @property
    def has_failures(self) -> bool:
        """Whether a member's latest end is a failure."""
        return bool(self._members[Repair.FAILED])

    @property
    def has_open_members(self) -> bool:
        """Whether a member was retried, and has not ended again."""
        return bool(self._members[Repair.OPEN])

    def count_repeated_ends(self) -> int:
        """Count how often members have ended again after a retry. Each such end adds an entry to the group."""
        names = [key.rpartition("/")[2].split(".") for key in self.keys]
        members = [name[0] for name in names if name[1:2] in ([Repair.FAILED], [Repair.DONE])]
        return len(members) - len(set(members))

    def add(self, key: str, offset: int) -> None:
        """Add the next note of the log."""
        self.keys[key] = offset
        member, _, rest = key.rpartition("/")[2].partition(".")
        if member == _COMPLETE:
            is_news = self.completed_by is None
            self.completed_by = self.completed_by or f"group:{self._group_id}/{rest}"
        else:
            is_news = self._change_member(member, rest.partition(".")[0])

        if self.completed_by is None or self.has_open_members:
            self.settled_by = None
        elif is_news:
            self.settled_by = key

    def _change_member(self, member: str, word: str) -> bool:
        """Apply a note about a member, and return whether that may have settled the group."""
        if word not in self._members or member in self._members[Repair.DONE]:  # A result is final.
            return False

        was_open = member in self._members[Repair.OPEN]
        had_failed = member in self._members[Repair.FAILED]
        for members in self._members.values():
            members.discard(member)
        self._members[Repair(word)].add(member)

        is_last_repair = had_failed and not self.has_failures
        return was_open or is_last_repair


class RepairLogs:
    """Reads repair logs. It fetches only their new notes, so that a member costs the same however many have failed."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self._logs: dict[tuple[JobQueue, str], RepairLog] = {}
        self._reading = asyncio.Lock()

    async def read(self, queue: JobQueue, group_id: str) -> RepairLog:
        """Return a group's log. Later calls may add to it."""
        async with self._reading:
            log = self._logs.pop((queue, group_id), None) or RepairLog(group_id)
            while not await self._catch_up(queue, group_id, log):
                log = RepairLog(group_id)

            if log.keys:
                self._logs[queue, group_id] = log
            if len(self._logs) > _REMEMBERED_LOGS:
                del self._logs[next(iter(self._logs))]
            return log

    async def read_with(self, queue: JobQueue, group_id: str, key: str) -> RepairLog:
        """Return a group's log once it has a note that was just stored. Raises `ErrorKind.TIMEOUT`."""
        polls = Attempts(_READABLE_WITHIN, first=0.01, draw=no_jitter)
        while key not in (log := await self.read(queue, group_id)).keys:
            if not await polls.pause():
                text = f"a note of {subject_of(key)} cannot be read {_READABLE_WITHIN:g} s after it was stored"
                raise error(Code.REQUEST_TIMEOUT, text, next_step="Check the broker")

        return log

    async def _catch_up(self, queue: JobQueue, group_id: str, log: RepairLog) -> bool:
        """Add the new notes to a log. Returns False if some that it had before were deleted."""
        had_notes = bool(log.keys)
        while True:
            newest = next(reversed(log.keys.values()), -1)
            page = await self._store.notes(queue, log_subject(group_id), newest)
            for key, offset in page.offsets.items():
                log.keys.pop(key, None)  # A note that is written again may move to the end.
                log.add(key, offset)

            if len(page.offsets) < LARGEST_PAGE:
                return not had_notes or len(log.keys) <= page.total
